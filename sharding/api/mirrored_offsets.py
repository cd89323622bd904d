"""The group offsets of mirrored topics with their origins, which `timesplit mirror` reads and changes.

The nodes only record origins and apply conditional changes. `timesplit.mirrors.offset_rules` decides the changes.
"""

from collections.abc import Sequence
from enum import Enum
from typing import Annotated, Final, Protocol

import msgspec

from .mirrors import Offset

NO_OFFSET: Final = -1
UNKNOWN_WRITER_CLIENT_ID: Final = "timesplit-backup"
"""Release 0.3 commits under this client id both for its mirror and for an operator, so the writer is not known."""

OptionalOffset = Annotated[int, msgspec.Meta(ge=NO_OFFSET, le=(1 << 63) - 1)]


class OffsetWriter(Enum):
    """Who last set or deleted an offset. `LOCAL` is a client or an operator of this cluster."""

    UNKNOWN = "unknown"
    MIRROR = "mirror"
    LOCAL = "local"
    GROUP_DELETION = "group_deletion"


class OffsetOrigin(msgspec.Struct, frozen=True):
    """`source_offset` is the offset in Kafka when the two sides were last reconciled, or null if that is not known.

    It is -1 if the mirror has never copied an offset of this group and partition. `has_conflict` means that both sides
    have changed since, which stays true even if Kafka returns to `source_offset`.
    """

    writer: OffsetWriter = OffsetWriter.UNKNOWN
    source_offset: OptionalOffset | None = None
    has_conflict: bool = False


UNKNOWN_ORIGIN: Final = OffsetOrigin()


class MirroredOffset(msgspec.Struct, frozen=True):
    """A group's offset in one partition of a mirror. `offset` is -1 if the group has none, as after a deletion."""

    topic: str
    partition: Offset
    offset: OptionalOffset = NO_OFFSET
    metadata: str = ""
    origin: OffsetOrigin = UNKNOWN_ORIGIN


class OffsetChange(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Replaces the origin of an offset, and commits `offset` with `metadata` unless it is null.

    The change applies only if the origin, and for a commit also the offset, are still those of `expected`.
    """

    expected: MirroredOffset
    origin: OffsetOrigin
    offset: Offset | None = None
    metadata: str = ""


class MirroredGroup(msgspec.Struct, frozen=True):
    """A group's offsets in mirrored and promoted topics. If `is_applied` is false, none of the changes were made.

    An open transaction with offsets for the group counts as a member.
    """

    offsets: list[MirroredOffset]
    has_members: bool = False
    is_applied: bool = True


class MirroredOffsetsApi(Protocol):
    """Any node serves these operations, and all may be repeated."""

    async def list_groups(self) -> list[str]:
        """Return the groups that have origins, including those that were deleted."""
        ...

    async def change(self, group_id: str, changes: Sequence[OffsetChange]) -> MirroredGroup:
        """Apply all of the changes or none, and return the group afterwards. Without changes, this only reads."""
        ...
