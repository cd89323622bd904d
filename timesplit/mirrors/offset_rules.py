"""Decides what becomes of a group's offset in one partition, given its offset in Kafka. This module does no I/O.

It is a three-way merge. The common base is the origin's `source_offset`, and the origin's writer says whether this
side has changed. The order of the two offsets cannot show that, because a reset moves an offset in either direction.
"""

from dataclasses import dataclass
from enum import Enum, auto

from sharding.api.mirrored_offsets import (
    NO_OFFSET,
    MirroredGroup,
    MirroredOffset,
    OffsetChange,
    OffsetOrigin,
    OffsetWriter,
)

from ..clients.kafka import Commit


class Resolution(Enum):
    """The operator's choice for a group."""

    NONE = auto()
    KEEP_HERE = auto()
    COPY_KAFKA = auto()


class Outcome(Enum):
    """How the two sides relate after a decision, in ascending order of urgency."""

    SETTLED = auto()
    # The offset was set here, and Kafka's has not changed since.
    KEPT = auto()
    # The offset follows Kafka, where it is beyond the copied records.
    CAPPED = auto()
    # The offset would follow Kafka, but the group has members here.
    BLOCKED = auto()
    # The topic was promoted, and the group has committed in Kafka since.
    UNMOVED = auto()
    CONFLICT = auto()


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupFacts:
    """With `renews_copies`, an offset that follows Kafka is committed even if it is unchanged."""

    has_members_here: bool
    has_members_in_kafka: bool
    is_deleted_here: bool
    resolution: Resolution
    renews_copies: bool = False


@dataclass(frozen=True, slots=True)
class Decision:
    """`would_skip` means that the group would continue here beyond a record that it has yet to read in Kafka."""

    outcome: Outcome
    change: OffsetChange | None = None
    would_skip: bool = False


def is_deleted(group: MirroredGroup) -> bool:
    """Return whether a group was deleted here, and has no offset in a mirror since."""
    has_deletion = any(row.origin.writer is OffsetWriter.GROUP_DELETION for row in group.offsets)
    return has_deletion and all(row.offset == NO_OFFSET for row in group.offsets)


def decide_offset(here: MirroredOffset, kafka: Commit, copied_end: int, group: GroupFacts) -> Decision:
    """Decide for a partition of a mirror whose records are copied up to `copied_end`."""
    if group.resolution is Resolution.COPY_KAFKA or _follows_kafka(here, kafka, group):
        return _copy(here, kafka, copied_end, group)
    if here.offset == kafka.offset:
        return Decision(Outcome.SETTLED, _acknowledge(here, kafka))
    is_new_to_deleted_group = group.is_deleted_here and here.origin.writer is OffsetWriter.UNKNOWN
    is_unchanged_in_kafka = here.origin.source_offset in {None, kafka.offset} and not here.origin.has_conflict
    if is_unchanged_in_kafka and not is_new_to_deleted_group:
        return Decision(Outcome.KEPT, _acknowledge(here, kafka))
    if group.resolution is Resolution.KEEP_HERE:
        return _keep(here, kafka, group)
    origin = OffsetOrigin(here.origin.writer, here.origin.source_offset, has_conflict=True)
    return Decision(Outcome.CONFLICT, _change_origin(here, origin), _would_skip(here, kafka, copied_end))


def decide_promoted_offset(here: MirroredOffset, kafka: Commit, seen_offset: int | None, group: GroupFacts) -> Decision:
    """Decide for a promoted topic, whose offsets are never copied. This process last saw `seen_offset` in Kafka."""
    base = seen_offset if here.origin.source_offset is None else here.origin.source_offset
    # Kafka does not report the time of a commit. Without a base, only a higher offset shows that it is recent.
    has_committed = kafka.offset > here.offset if base is None else kafka.offset != base
    if has_committed and group.resolution is not Resolution.KEEP_HERE:
        return Decision(Outcome.UNMOVED)
    return Decision(Outcome.SETTLED, _acknowledge(here, kafka))


def _follows_kafka(here: MirroredOffset, kafka: Commit, group: GroupFacts) -> bool:
    if group.is_deleted_here or here.origin.has_conflict:
        return False
    if here.origin.writer is OffsetWriter.UNKNOWN:
        # Release 0.3 recorded no origins. A group that is ahead here and inactive in Kafka has probably moved.
        return here.offset <= kafka.offset or group.has_members_in_kafka
    return here.origin.writer is OffsetWriter.MIRROR


def _copy(here: MirroredOffset, kafka: Commit, copied_end: int, group: GroupFacts) -> Decision:
    offset = min(kafka.offset, copied_end)
    if offset < here.offset <= kafka.offset:
        # The cap alone lowers nothing, because another mirror may have copied more.
        offset = here.offset
    outcome = Outcome.SETTLED if offset == kafka.offset else Outcome.CAPPED
    origin = OffsetOrigin(OffsetWriter.MIRROR, kafka.offset)

    needs_refresh = kafka.metadata != here.metadata or group.renews_copies
    needs_commit = offset != here.offset or (needs_refresh and not group.has_members_here)
    if not needs_commit:
        return Decision(outcome, _change_origin(here, origin))
    if not group.has_members_here:
        return Decision(outcome, OffsetChange(here, origin, offset, kafka.metadata))
    if group.resolution is Resolution.KEEP_HERE:
        return _keep(here, kafka, group)
    return Decision(Outcome.BLOCKED, would_skip=_would_skip(here, kafka, copied_end))


def _keep(here: MirroredOffset, kafka: Commit, group: GroupFacts) -> Decision:
    writer = OffsetWriter.GROUP_DELETION if group.is_deleted_here else OffsetWriter.LOCAL
    return Decision(Outcome.KEPT, OffsetChange(here, OffsetOrigin(writer, kafka.offset)))


def _acknowledge(here: MirroredOffset, kafka: Commit) -> OffsetChange | None:
    """Make Kafka's offset the base, so that only a later commit there counts as a change."""
    return _change_origin(here, OffsetOrigin(here.origin.writer, kafka.offset))


def _change_origin(here: MirroredOffset, origin: OffsetOrigin) -> OffsetChange | None:
    return None if origin == here.origin else OffsetChange(here, origin)


def _would_skip(here: MirroredOffset, kafka: Commit, copied_end: int) -> bool:
    # A consumer without an offset starts at the end by default.
    start = copied_end if here.offset == NO_OFFSET else here.offset
    return start > kafka.offset
