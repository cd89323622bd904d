"""Tests which written windows `view.__current` may compute again (docs/decisions/0120).

A closed window may differ from its stored rows only by its own late events. So it is computed again only if it has
such events, and if one of these shows that nothing else would change it:

- The position says that the query and the lookup tables have not changed since the window was written.
- The window's earlier events, without the late ones, give the stored rows again with today's query and tables.

The second test also passes if only other keys of a table have changed. It needs `mergeable_results`. Any other
window keeps its stored rows, and the warning about missed events.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC

from sharding.access.interfaces import Requester
from sharding.api.materialized import Ranges, StepQuery
from sharding.api.range_sets import cover_span, intersect_ranges, list_windows, since, subtract_ranges
from sharding.api.streams import StreamSnapshot
from sharding.api.topics import Topic
from sharding.api.turns import VIEWS
from store.errors import InvalidQueryError, QueryTooLargeError
from store.index.selected_source import OffsetLimits, RangeSelection
from store.model.events import TIMESTAMP_MS_MAX

from ...sql.binding.overlays import SelectedEvents, SnapshotChange
from ...sql.binding.tables import list_columns
from ...sql.service import SqlService
from ...sql.syntax.quoting import quote_name
from ..step_sql import format_range_query, read_zone
from .computed_rows import ComputedRows
from .late_events import WrittenEvents
from .mergeable_results import has_mergeable_results
from .row_comparison import find_differing_times


@dataclass(frozen=True, slots=True)
class PinnedTable:
    """Lets several queries read the same state of a lookup table."""

    snapshot: StreamSnapshot

    def apply(self, snapshot: StreamSnapshot) -> StreamSnapshot:
        del snapshot
        return self.snapshot


@dataclass(frozen=True, slots=True, kw_only=True)
class RowCheck:
    """Tests whether today's query and lookup tables still give a view's stored rows."""

    sql: SqlService
    requester: Requester | None
    view: Topic
    end_offset: int
    query: StepQuery
    source: str
    tables: Mapping[str, SnapshotChange]

    async def confirm(self, ranges: Ranges, written: WrittenEvents) -> Ranges:
        """Return the part of some written ranges that passes the test."""
        ranges = intersect_ranges(ranges, since(written.known_ms))
        # An event can be late for one of its hopping windows and in time for the next, which `written` cannot say.
        if not ranges or self.query.overlap_ms or not await self._has_mergeable_results(ranges):
            return ()
        try:
            computed = await self._compute_without_late_events(ranges, written)
            stored = await self._read_stored(ranges)
            differing = await computed.run(lambda: find_differing_times(computed.convert(), stored.convert()))
        except QueryTooLargeError:
            raise
        except InvalidQueryError:
            return ()  # A new query need not accept the earlier events.
        return subtract_ranges(ranges, list_windows(self.query.grid, differing))

    async def _has_mergeable_results(self, ranges: Ranges) -> bool:
        with self.sql.admission.open(VIEWS):
            analyzed = await self.sql.analyze(format_range_query(self.query, cover_span(ranges)), self.requester, None)
        return all(has_mergeable_results(query.node, analyzed.binding) for query in analyzed.binding.queries)

    async def _compute_without_late_events(self, ranges: Ranges, written: WrittenEvents) -> ComputedRows:
        # In a cascade, this reads the stored rows of the view below, as the step did.
        overlays = {**self.tables, self.source: SelectedEvents(RangeSelection(ranges, written.limits))}
        text = format_range_query(self.query, cover_span(ranges))
        rows = self._make_rows()
        await rows.add(
            await self.sql.query(text, (), self.requester, step_zone=read_zone(self.query), overlays=overlays)
        )
        return rows

    async def _read_stored(self, ranges: Ranges) -> ComputedRows:
        schema = self.view.schema
        assert schema is not None, "A materialized view always has a schema."
        # The query's name of each column, by its name in SQL.
        names = {"_ts": "_ts"}
        if "_key" in self.query.columns:
            names["_key"] = "_key"
        for column in list_columns(schema):
            if column.stored in schema.attributes:
                names[column.name] = schema.key_of(column.stored)

        limits = OffsetLimits([(TIMESTAMP_MS_MAX, [self.end_offset])])
        overlays = {self.view.name: SelectedEvents(RangeSelection(ranges, limits))}
        # The order lets the store compute the statement without DuckDB.
        text = f"SELECT {', '.join(map(quote_name, names))} FROM {quote_name(self.view.name)} ORDER BY _ts"  # noqa: S608 - all are quoted
        rows = self._make_rows()
        await rows.add(
            await self.sql.query(text, (), self.requester, step_zone=UTC, overlays=overlays), [*names.values()]
        )
        return rows

    def _make_rows(self) -> ComputedRows:
        assert self.view.schema is not None, "A materialized view always has a schema."
        return ComputedRows(self.view.name, self.query, self.view.schema)
