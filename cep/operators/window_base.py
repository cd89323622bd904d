"""Parts that all window operators share: the aggregation plan, the row format and the memory limits."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from ..errors import BufferFullError
from ..model.aggregates import Aggregate, check_aggregates
from ..model.events import Event, Value, make_result_event
from ..model.group_keys import SortKey, get_labels
from .window_state import WindowAggregator, WindowState

OPEN_WINDOWS_MAX: Final = 5_000_000
HELD_EVENTS_MAX: Final = 5_000_000
WINDOW_COLUMNS: Final = ("window_start", "window_end")


@dataclass(frozen=True, slots=True, kw_only=True)
class AggregationPlan:
    """The aggregates to compute per window and group. `name` makes row ids unique among the results of an app."""

    name: str
    aggregates: tuple[Aggregate, ...]
    by: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        check_aggregates(self.aggregates, (*WINDOW_COLUMNS, *self.by))

    @property
    def columns(self) -> Sequence[Sequence[str]]:
        return [one.settings for one in self.aggregates]


class RowBuilder:
    """Builds the result rows of a plan. The row of the window [start, end) has the timestamp end - 1."""

    def __init__(self, plan: AggregationPlan, aggregator: WindowAggregator) -> None:
        self._name = plan.name
        self._aggregator = aggregator
        self._columns = (*WINDOW_COLUMNS, *plan.by, *aggregator.columns)

    def build(self, start: int, end: int, state: WindowState, window_id: object = None) -> Event:
        """Build a window's row. `window_id` identifies the window within its group and defaults to `start`."""
        names = get_labels(state.group)
        values: list[Value] = [start, end, *names.values, *self._aggregator.get_results(state)]
        row_id = f"{self._name}/{start if window_id is None else window_id}/{names.identity}"
        return make_result_event(end - 1, dict(zip(self._columns, values, strict=True)), names.key, row_id)


def get_sort_key(state: WindowState) -> SortKey:
    """Return the key that sorts the rows of windows with the same end by group."""
    return get_labels(state.group).order


def check_window_limits(
    aggregator: WindowAggregator, open_count: int, buffered_count: int, open_max: int = OPEN_WINDOWS_MAX
) -> None:
    """Raise BufferFullError if too many windows are open or if they buffer too many values."""
    if open_count > open_max:
        raise BufferFullError(
            f"There are {open_count} open windows, but the limit is {open_max}. Use fewer groups or shorter windows."
        )
    if aggregator.buffers_values and buffered_count > HELD_EVENTS_MAX:
        raise BufferFullError(
            f"Open windows buffer {buffered_count} events for {', '.join(aggregator.columns)}, but the limit is"
            f" {HELD_EVENTS_MAX}. Medians, percentiles and distinct counts need all values. Use shorter windows."
        )


def check_buffered_events(name: str, event_count: int) -> None:
    """Raise BufferFullError if the operator `name` buffers too many events for future windows."""
    if event_count > HELD_EVENTS_MAX:
        raise BufferFullError(
            f"{name} buffers {event_count} events for future windows, but the limit is {HELD_EVENTS_MAX}. Use"
            " shorter windows."
        )


def format_event_id(event: Event) -> str:
    """Return an id that identifies the event in row ids: its own row id, or its timestamp and source position."""
    return event.row_id or f"{event[0]}.{event[1]}.{event[2]}.{event[3]}"
