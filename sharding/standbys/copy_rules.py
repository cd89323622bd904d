"""The rules that stop a copy which is not, or would not stay, a prefix of its source. Pure."""

from collections.abc import Sequence
from uuid import UUID

from msgspec.structs import replace

from ..api.mirrors import MirrorProblem
from ..api.standby_remedies import advise_accepting_loss, advise_discard, format_spans
from ..api.standbys import LISTED_SPANS_MAX, TopicProblem
from ..cluster.catalog import TopicRecord
from ..topics.configs import becomes_stream, get_int_config, is_compacted, makes_runs
from .context import GONE_BACK
from .messages import TopicRound
from .returned_erasures import is_promoted_from
from .tick_copies import VIEWS_DIFFER

Spans = dict[int, tuple[int, int]]


def make_divergence(name: str, cause: str) -> TopicProblem:
    return TopicProblem(f"{cause} {advise_discard([name])}")


def make_loss(name: str, cause: str) -> TopicProblem:
    return TopicProblem(f"{cause} {advise_accepting_loss([name])}", is_loss=True)


def make_surplus(name: str, subject: str, source_ends: Sequence[int], ends: Sequence[int]) -> TopicProblem:
    """Return the problem of a copy with records beyond its source's ends. `subject` precedes "lacks"."""
    firsts = [*source_ends, *[0] * len(ends)]
    spans = {index: (firsts[index], end) for index, end in enumerate(ends) if firsts[index] < end}
    offsets = format_spans(spans, LISTED_SPANS_MAX) or "its partitions, which are empty"
    return replace(make_divergence(name, f"{subject} lacks {offsets}."), spans=spans)


def make_expiry(spans: Spans) -> TopicProblem | None:
    if not spans:
        return None
    cause = f"Records have expired on the primary before they were copied: {format_spans(spans, len(spans))}."
    return TopicProblem(cause, is_loss=True, is_expiry=True)


def find_binding_problem(
    copy: TopicRecord, ends: Sequence[int], tick: int, source: TopicRecord | None, cluster_id: str
) -> TopicProblem | None:
    """Return why a topic of a former primary cannot continue as a copy of the new primary's topic of its name."""
    is_successor = source is not None and is_promoted_from(source, cluster_id, str(UUID(bytes=copy.topic_id)))
    if source is None or source.mirror is None or not is_successor:
        owner = "has never had this topic" if source is None else "has another topic of this name"
        return make_surplus(copy.name, f"The primary {owner}, or has deleted it, and so", (), ends)
    promoted = [*source.mirror.promoted_ends, *[0] * len(ends)][: max(len(ends), len(source.mirror.promoted_ends))]
    if any(end > known for end, known in zip(ends, promoted, strict=False)):
        return make_surplus(copy.name, "The primary", promoted, ends)
    if [*ends] != promoted or len(ends) != len(source.mirror.promoted_ends):
        return make_divergence(copy.name, "It has no more records than the primary, but other partitions or ends.")
    if tick != source.mirror.promoted_tick:
        return make_divergence(copy.name, "Only its watermarks differ, so it has no records to save.")
    return None


def find_divergence(copy: TopicRecord, ends: Sequence[int], tick: int, source: TopicRound) -> TopicProblem | None:
    """Compare a copy's ends with those of a later cut of its source."""
    if not source.cut:
        return None
    source_ends = [reading.offsets.end_offset for reading in source.cut]
    if len(ends) > len(source_ends) or any(end > known for end, known in zip(ends, source_ends, strict=False)):
        return make_surplus(copy.name, f"{GONE_BACK}, because it", source_ends, ends)
    if tick > source.cut_tick:
        return make_divergence(copy.name, f"{GONE_BACK}, because it lacks the ticks after number {source.cut_tick}.")
    return None


def find_loss(copy: TopicRecord, tick: int, source: TopicRound, behind_ms: int) -> TopicProblem | None:
    """Return what the primary has removed before it was copied. The copy was last complete `behind_ms` ago."""
    if tick < source.expired_tick:
        cause = "Retention or DeleteRecords has removed a part of its history on the primary before it was copied."
        return TopicProblem(cause, is_loss=True, is_expiry=True)
    lost = {one.index: (one.offset, one.lost_end) for one in source.records if one.offset < one.lost_end}
    if lost:
        return make_expiry(lost)
    configs = source.record.configs
    may_miss_tombstones = is_compacted(configs) and behind_ms >= get_int_config(configs, "delete.retention.ms")
    if may_miss_tombstones and any(records.has_removed for records in source.records):
        cause = "The copy is older than delete.retention.ms, so compaction may have removed tombstones that it needs."
        return make_loss(copy.name, cause)
    return None


def find_lasting_problem(stored: MirrorProblem | None, *, is_discarded: bool) -> TopicProblem | None:
    """Return a problem that an earlier round has found while it wrote, if this one must act on it before it writes.

    Views that differ stay so, even if the next round cannot compare them.
    """
    if stored is None or not stored.is_copy_in_doubt:
        return None
    return TopicProblem(stored.text) if is_discarded or stored.text.startswith(VIEWS_DIFFER) else None


def hold_log_start(source: TopicRound, sealed_tick: int) -> TopicRound:
    """Keep the records of a plain topic until its copy has sealed them too. The loader does that for a stream."""
    if makes_runs(source.record.configs) or sealed_tick >= source.sealed_tick:
        return source
    return replace(source, cut=[replace(reading, retained_from=0) for reading in source.cut])


def find_loss_before_stream(copy: TopicRecord, ends: Sequence[int], source: TopicRound) -> TopicProblem | None:
    """Return the records that expired before a plain topic became a stream, which its runs therefore lack."""
    if source.start is None or not becomes_stream(copy.configs, source.record.configs):
        return None
    lost: Spans = {}
    for index, (end, first, reading) in enumerate(zip(ends, source.start.first_offsets, source.cut, strict=False)):
        lost_end = min(first, reading.retained_from)
        if max(end, reading.deleted_end) < lost_end:
            lost[index] = end, lost_end
    return make_expiry(lost)
