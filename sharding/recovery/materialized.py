"""Suspends a recovered materialized view, and moves its position past all the rows that it keeps.

A position is in the same log entry as its rows, but runs and uploaded packs may be ahead of the surviving log. Its
offsets are never trusted, because the source's surviving log may be shorter, or have other records in its tail.
"""

from typing import Final

from msgspec.structs import replace

from store.model.events import TIMESTAMP_MS_MIN
from store.model.timestamps import format_timestamp_ms

from ..api.materialized import ViewPosition
from ..api.time_grids import FIRST_MS
from ..cluster.catalog import Catalog
from ..streams.deletion_marks import mark_deletions, note_deletions
from .topics import SurvivingTopic

RECOVERED: Final = "The cluster was recovered. To continue, run CREATE OR REPLACE MATERIALIZED VIEW."


def reconcile_view(catalog: Catalog, topic: SurvivingTopic) -> None:
    """Change the topic's record and position, and add the consequences to its report."""
    chain, report = topic.partitions[0].chain, topic.report
    if (definition := topic.record.materialized) is None:
        chain.view_position = None
        return
    position = _derive_position(topic, chain.view_position or ViewPosition())
    position = _record_lost_refreshes(catalog, topic, position)
    position = mark_deletions(catalog, definition.query, position)
    # The surviving catalog may be older than the position, and will then use the position's numbers again.
    position = note_deletions(catalog, replace(position, deletion_numbers=()), position.source_id)
    chain.view_position = position
    epoch = max(definition.offsets_epoch, position.offsets_epoch) + 1
    topic.record = replace(topic.record, materialized=replace(definition, suspension=RECOVERED, offsets_epoch=epoch))
    sequel = (
        f"skips the events of {definition.source!r} before {format_timestamp_ms(position.complete_before_ms)} that it"
        " has not read, and sets skipped_before"
        if position.has_started
        else f"computes all rows from what is left of {definition.source!r}"
    )
    report.notes.append(
        f"The materialized view is blocked until you run CREATE OR REPLACE MATERIALIZED VIEW. It then {sequel}."
    )


def _record_lost_refreshes(catalog: Catalog, topic: SurvivingTopic, position: ViewPosition) -> ViewPosition:
    """Record a gap where the ledger deletes the old rows of a refresh whose new rows the surviving log may lack."""
    gaps = position.gaps
    for entry in catalog.get_ledger(topic.record.topic_id).list_deletions():
        is_refresh = entry.record_count == 0  # A client's deletion has a count.
        if entry.scope is not None and is_refresh and entry.to_erasure(0).end_offset >= topic.partitions[0].end_offset:
            gaps = gaps.add(1, max(entry.scope.first_ms, FIRST_MS), entry.scope.end_ms)
    return replace(position, gaps=gaps)


def _derive_position(topic: SurvivingTopic, position: ViewPosition) -> ViewPosition:
    """The result may be inside a window, whose rest the next step skips."""
    sealed = (one.manifest.span.end_ms - 1 for one in topic.history.kept if one.manifest.row_count)
    last_ms = max(topic.partitions[0].chain.newest.greatest_ms, topic.last_tick.watermark_ms, *sealed)
    end_ms = max(position.complete_before_ms + bool(position.partial_offsets), last_ms + 1)
    lacks_rows = topic.holes or topic.has_lost_start or topic.is_log_behind(0)
    if last_ms == TIMESTAMP_MS_MIN or (end_ms == position.complete_before_ms and not lacks_rows):
        return position
    first_ms = min(topic.boundary.watermark_ms + 1, end_ms - 1)
    since = f" from {format_timestamp_ms(first_ms)}" if topic.boundary.number else ""
    topic.report.losses.append(
        f"The position of the materialized view does not match its kept rows. Rows{since} up to"
        f" {format_timestamp_ms(end_ms - 1)} may be missing, and missed_count may be too low. To compute them again,"
        " drop and create it."
    )
    return replace(
        position,
        complete_before_ms=end_ms,
        partial_offsets=(),
        skipped_before_ms=max(position.skipped_before_ms, end_ms),
        gaps=position.gaps.add(1, first_ms, end_ms),
    )
