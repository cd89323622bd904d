"""Aggregates of which only the newest or oldest windows are wanted, as in `ORDER BY minute DESC LIMIT 5`."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Final

from ..aggregation.windows import make_windows
from ..limits.nonblocking import before_long_work
from ..model.events import TimeRange
from ..model.queries import AggregateQuery, Fill
from .arrow_results import aggregate_table
from .planner import ScanPlan, data_span, intersect

if TYPE_CHECKING:
    import pyarrow as pa

GROWTH: Final = 4
# The number of time ranges that are tried on the event loop.
INLINE_ATTEMPTS_MAX: Final = 2


def aggregate_edge_windows(scan_plan: ScanPlan, query: AggregateQuery, row_count: int, *, descending: bool) -> pa.Table:
    """Return the rows of `aggregate_table` for its last or first windows, at least `row_count` if it has that many.

    The rows keep their ascending order. The time range starts at `row_count` windows, or at one if there are groups,
    and grows until it has enough rows. Raises InvalidQueryError or QueryTooLargeError.
    """
    windows = make_windows(query)
    if windows is None or query.fill is not Fill.NONE:
        return aggregate_table(scan_plan, query)
    if not scan_plan.has_summaries:
        before_long_work()
    span = scan_plan.effective_span(query.span, query.complete)
    data = intersect(span, data_span(scan_plan.sources_in(span)))
    width_ms = windows.nominal_ms * (1 if query.by else max(1, row_count))
    attempt_count = 0
    while width_ms < data.end_ms - data.first_ms:
        if attempt_count == INLINE_ATTEMPTS_MAX:
            before_long_work()
        # This lies in the innermost of the wanted windows.
        inner_ms = width_ms - windows.nominal_ms
        inner_ms = data.end_ms - 1 - inner_ms if descending else data.first_ms + inner_ms
        start_ms = windows.between(inner_ms, inner_ms)[0]
        part = TimeRange(first_ms=start_ms) if descending else TimeRange(end_ms=windows.window_ends([start_ms])[0])
        table = aggregate_table(scan_plan, replace(query, span=intersect(query.span, part)))
        if len(table) >= row_count:
            return table
        width_ms *= GROWTH
        attempt_count += 1
    return aggregate_table(scan_plan, query)
