"""Finds the rows of a materialized view that rest on deleted events (docs/decisions/0161). Pure.

A position notes the latest deletion that it has seen in the ledger of each topic below the view. Any replica can
therefore add the later ones from its catalog alone, without waiting for a step of this view or of those below it.
"""

import re
from collections.abc import Iterable, Iterator
from typing import Final

from msgspec.structs import replace

from store.model.events import TIMESTAMP_MS_MAX, TIMESTAMP_MS_MIN
from store.model.timestamps import format_timestamp_ms

from ..api.materialized import QueryKind, Ranges, StepQuery, ViewPosition
from ..api.range_sets import intersect_ranges, merge_ranges, widen_to_windows
from ..api.time_grids import END_MS, FIRST_MS
from ..cluster.catalog import Catalog

_PLAIN_NAME: Final = re.compile(r"[a-z_][a-z0-9_]*")


def mark_deletions(catalog: Catalog, query: StepQuery, position: ViewPosition) -> ViewPosition:
    """Mark the written rows that the deletions after those of a position affect, and note them as seen."""
    seen = dict(position.deletion_numbers)
    queries = [query]
    deleted: list[tuple[int, int]] = []
    for topic_id, source_query in _iter_sources(catalog, position.source_id):
        entries = catalog.get_ledger(topic_id).list_deletions(seen.get(topic_id, 0))
        ranges = tuple((entry.scope.first_ms, entry.scope.end_ms) for entry in entries if entry.scope is not None)
        if ranges:
            for reader in reversed(queries):
                ranges = find_affected(reader, ranges)
            deleted += ranges
        if source_query is not None:
            queries.append(source_query)
    if not deleted:
        return position
    return note_deletions(catalog, add_marks(position, query, deleted), position.source_id)


def note_deletions(catalog: Catalog, position: ViewPosition, source_id: bytes) -> ViewPosition:
    """Note all deletions below a view as seen. No number falls, because this node's catalog may be behind."""
    seen = dict(position.deletion_numbers)
    numbers = [
        (topic_id, max(catalog.get_ledger(topic_id).deletion_number, seen.get(topic_id, 0)))
        for topic_id, _ in _iter_sources(catalog, source_id)
    ]
    return replace(position, deletion_numbers=tuple((topic_id, number) for topic_id, number in numbers if number))


def find_affected(query: StepQuery, ranges: Iterable[tuple[int, int]]) -> Ranges:
    """Return the times of the rows that may be computed from events of these times."""
    extended = ((first_ms, min(end_ms + query.lookback_ms, TIMESTAMP_MS_MAX)) for first_ms, end_ms in ranges)
    return widen_to_windows(query.grid, ((first_ms, end_ms) for first_ms, end_ms in extended if first_ms < END_MS))


def add_marks(position: ViewPosition, query: StepQuery, ranges: Iterable[tuple[int, int]]) -> ViewPosition:
    """Mark the part of these times that the view has written."""
    # A row query also writes the events that have outlived the history before its start.
    is_aggregated = query.kind in {QueryKind.WINDOW, QueryKind.PATTERN}
    first_ms = position.start_ms if is_aggregated else TIMESTAMP_MS_MIN
    written = intersect_ranges(merge_ranges(ranges), ((first_ms, position.written_before_ms),))
    return replace(position, outdated=merge_ranges(position.outdated + written))


def format_refresh(name: str, first_ms: int, end_ms: int) -> str:
    """Return the statement that refreshes a range of a materialized view."""
    quoted = name if _PLAIN_NAME.fullmatch(name) else f'"{name}"'  # A topic's name has no quotes.
    first, end = (format_timestamp_ms(min(max(time_ms, FIRST_MS), END_MS)) for time_ms in (first_ms, end_ms))
    return f"REFRESH MATERIALIZED VIEW {quoted} FROM '{first}' TO '{end}'"


def _iter_sources(catalog: Catalog, source_id: bytes) -> Iterator[tuple[bytes, StepQuery | None]]:
    """Yield a source and the topics below it, each with its query if it is a materialized view."""
    visited: set[bytes] = set()
    while source_id in catalog.topics and source_id not in visited:
        visited.add(source_id)
        definition = catalog.topics[source_id].materialized
        if definition is None:
            yield source_id, None
            return
        yield source_id, definition.query
        source_id = definition.source_id
