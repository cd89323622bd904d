"""Finds the time window among the groups of a materialized view. Pure.

A window is one truncation of the event time, between any shifts, casts and changes of the zone. Its syntax gives only
the width. DuckDB evaluates it for the origin, and then around sample boundaries, which must be those of the grid.
"""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from copy import deepcopy
from datetime import UTC
from typing import Final, NamedTuple, cast
from zoneinfo import ZoneInfo

from sharding.api.materialized import Ranges, TimeGrid
from sharding.api.time_grids import (
    HOUR_MS,
    SAMPLE_TIMES,
    compute_longest_ms,
    from_month,
    is_window_start,
    list_history_times,
    list_sample_times,
    round_down,
    to_local,
    to_month,
)
from store.errors import InvalidQueryError
from store.model.events import TIMESTAMP_MS_MAX, TIMESTAMP_MS_MIN
from store.model.time_zones import DAY_MS

from ...sql.binding.postgres.zones import parse_zone
from ...sql.pushdown.constants import Constants
from ...sql.pushdown.plans import NotPushableError, Scope, SelectItem, WindowWidth, find_column
from ...sql.pushdown.windows import START_FUNCTIONS, UNITS, find_window
from ...sql.syntax.constant_times import fold_months, get_arguments, get_cast_type
from ...sql.syntax.expressions import (
    get_function,
    get_string,
    is_constant,
    iter_expressions,
    make_call,
    make_cast,
    make_reference,
    replace_node,
    wrap,
)
from ...sql.syntax.syntax_tree import Json, get_nodes, walk
from ...sql.syntax.time_macros import LOCAL_HOUR

_FUNCTIONS: Final = START_FUNCTIONS | {"+", "-", "timezone"}
_TYPES: Final = frozenset(("DATE", "TIMESTAMP", "TIMESTAMPTZ", "TIMESTAMP WITH TIME ZONE"))
_EXAMPLE: Final = "SELECT time_bucket(INTERVAL 1 minute, _ts) AS began, ... GROUP BY began"
_STARTS: Final = "string_agg(epoch_ms(CAST({} AS TIMESTAMPTZ))::VARCHAR ORDER BY _ts)"


class SourceWindow(NamedTuple):
    """The column in which a source repeats `_ts`, and its windows, if it is a materialized view that has them."""

    column: str = "_ts"
    grid: TimeGrid | None = None
    gaps: Mapping[str, Ranges] | None = None
    shifts_ms: Mapping[str, int] = {}
    is_view: bool = False


def make_group_error() -> InvalidQueryError:
    return InvalidQueryError(
        "A materialized view with aggregates must group by a time_bucket, date_bin or date_trunc of _ts, or by the"
        f" window_start of tumble or hop, because other groups never become final: {_EXAMPLE}."
        " For sessions and sliding windows, use a cep app (docs/cep/windows.md)."
    )


def find_grid(
    chosen: Sequence[SelectItem], scope: Scope, constants: Constants, source: SourceWindow
) -> tuple[str, TimeGrid]:
    """Choose the time column among some windows, and return its grid. A local date or time is cast to an instant."""
    # Any of several windows would give correct rows, but a replacement must find the one that is stored.
    direct = [one for one in chosen if get_function(one[1]) in START_FUNCTIONS and find_window(one[1], scope)]
    fitted = [(one, grid) for one in direct or chosen if (grid := _fit_grid(one.expression, constants, source))]
    if not fitted:
        if _is_date_of_shorter_window(chosen[0].expression, constants):
            raise InvalidQueryError(
                f"The column {chosen[0].name!r} is the date of a window that is shorter than a day, which a"
                " materialized view cannot use as its window. Cast _ts instead of the window, as in _ts::date."
            )
        zone = _find_zone([*map(get_string, walk(chosen[0].expression))]) or "Europe/Berlin"
        raise InvalidQueryError(
            f"The column {chosen[0].name!r} must be the instant at which its window begins, also when clocks change,"
            " with a constant width of whole milliseconds or months. For local days, write"
            f" date_trunc('day', _ts AT TIME ZONE '{zone}') AT TIME ZONE '{zone}', and for an offset,"
            " time_bucket(INTERVAL 1 day, _ts, INTERVAL 6 hours). If DuckDB and the system disagree about the"
            " zone, store time_bucket(INTERVAL 15 minutes, _ts), and combine those windows when you query."
        )
    item, grid = min(fitted, key=lambda one: compute_longest_ms(one[1]))
    if constants.inputs.zone is not UTC and "ZONE" not in _evaluate("typeof({})", item.expression, [0], constants):
        _cast_to_instant(item, scope)
    return item.name, grid


def _is_date_of_shorter_window(expression: Json, constants: Constants) -> bool:
    truncation = _find_truncation(expression)
    if truncation is None or get_cast_type(expression) != "DATE":
        return False
    width = _read_width(truncation, constants)
    return width is not None and (width.ms or DAY_MS) < DAY_MS


def _list_operations(expression: Json) -> list[Json]:
    return [one for one in iter_expressions(expression, is_constant) if not is_constant(one)]


def _find_truncation(expression: Json) -> Json | None:
    parts = _list_operations(expression)
    calls = [one for one in parts if get_function(one) in START_FUNCTIONS]
    return next(iter(calls or (one for one in parts if get_cast_type(one) == "DATE")), None)


def is_window(expression: Json, scope: Scope, source: SourceWindow) -> bool:
    def is_time(one: Json) -> bool:
        return (column := find_column(one, scope)) is not None and column.stored in {"_ts", source.column}

    if _find_truncation(expression) is None:
        return source.grid is not None and is_time(expression)
    parts = _list_operations(expression)
    return all(is_time(one) or get_function(one) in _FUNCTIONS or get_cast_type(one) in _TYPES for one in parts)


def starts_window(expression: Json, scope: Scope, constants: Constants, source: SourceWindow) -> bool:
    """Return whether an expression has the form of a window, and also gives the instant at which that begins."""
    return is_window(expression, scope, source) and _fit_grid(expression, constants, source) is not None


def _fit_grid(expression: Json, constants: Constants, source: SourceWindow) -> TimeGrid | None:
    def find_starts(times: Sequence[int]) -> list[int]:
        return [int(one) for one in _evaluate(_STARTS, expression, times, constants).split(",") if one]

    if (truncation := _find_truncation(expression)) is None:
        return source.grid
    if not (width := _read_width(truncation, constants)) or not (known := find_starts(SAMPLE_TIMES[:1])):
        return None
    is_absolute = get_function(truncation) == "time_bucket" and truncation is expression
    is_absolute = is_absolute and len(_list_operations(expression)) == 2
    zone = _find_zone([*map(get_string, walk(expression)), None if is_absolute else str(constants.inputs.zone)])

    def find_last_misfit_ms(grid: TimeGrid, samples: Sequence[int]) -> int:
        """Return the last time around the samples at which DuckDB's window is not the grid's, or the lowest time."""
        times = sorted({one - back for ms in samples for one in (ms, round_down(grid, ms)) for back in (0, 1)})
        starts = find_starts(times)
        if len(starts) != len(times):
            return TIMESTAMP_MS_MAX
        misfits = (ms for ms, start_ms in zip(times, starts, strict=True) if not _is_start_of(grid, start_ms, ms))
        return max(misfits, default=TIMESTAMP_MS_MIN)

    samples = list_sample_times(zone)
    grids = (one for one in _list_grids(width, zone, known[0]) if find_last_misfit_ms(one, samples) == TIMESTAMP_MS_MIN)
    preferred = next(grids, None)
    if preferred is None or preferred.zone or not zone:
        return preferred
    # The zone makes no difference today, but its clocks may have changed in the past.
    history = list_history_times(zone)
    if not history or find_last_misfit_ms(preferred, history) == TIMESTAMP_MS_MIN:
        return preferred
    return min((preferred, *grids), key=lambda grid: find_last_misfit_ms(grid, history))


def _is_start_of(grid: TimeGrid, start_ms: int, time_ms: int) -> bool:
    own_ms = round_down(grid, time_ms)
    return start_ms == own_ms or (round_down(grid, start_ms) == own_ms and is_window_start(grid, start_ms))


def _read_width(truncation: Json, constants: Constants) -> WindowWidth | None:
    first = next(iter(get_arguments(truncation)), None)
    if first is None or get_function(truncation) != "time_bucket":
        unit = UNITS.get("day" if first is None else (get_string(first) or "").lower().removesuffix("s"))
        return unit and cast("WindowWidth", unit.width)
    with suppress(NotPushableError):
        months = fold_months(first)
        return WindowWidth(months=months) if months else constants.evaluate_width(first, has_zone=False)
    return None


def _find_zone(texts: Sequence[str | None]) -> str:
    """Return the first text that names an IANA zone. A fixed offset is part of the origin."""
    for text in filter(None, texts):
        with suppress(InvalidQueryError):
            if isinstance(zone := parse_zone(text, is_setting=True), ZoneInfo):
                return zone.key
    return ""


def _list_grids(width: WindowWidth, zone: str, start_ms: int) -> Iterator[TimeGrid]:
    """Yield the grids that have this boundary. Days prefer the zone, whose clocks may change in other years."""
    for name in sorted({"", zone}, reverse=(width.ms or DAY_MS) >= DAY_MS):
        local_ms = to_local(name, start_ms)
        if width.months:
            for month in (to_month(local_ms), to_month(local_ms) + 1):
                yield TimeGrid(1, local_ms - from_month(month), width.months, month % width.months, name)
        elif width.ms and (not name or width.ms >= HOUR_MS):
            yield TimeGrid(width.ms, local_ms % width.ms, zone=name)


def _evaluate(result: str, expression: Json, times: Sequence[int], constants: Constants) -> str:
    """Compute a text from the values that a step would give the expression at these times. It is empty on an error."""
    for one in _list_operations(expression := deepcopy(expression)):
        if one["class"] == "COLUMN_REF":
            replace_node(one, make_reference("_ts"))
        elif (own := get_arguments(one)) and (get_string(own[0]) or "").lower() in {"hour", "hours"}:
            replace_node(one, make_call(LOCAL_HOUR, *own))
    assert constants.compute is not None, "A definition has a connection."
    table = f"(SELECT make_timestamptz(1000 * unnest('{[*times]}'::BIGINT[])) AS _ts)"
    expression.pop("alias", None)
    return str(constants.compute(f"SELECT {result} FROM {table}", expression) or "")  # noqa: S608 - these are numbers


def _cast_to_instant(item: SelectItem, scope: Scope) -> None:
    """Change the stored column, and let its alias and its position keep their meaning in the rest of the query."""
    select = scope.binding.queries[0].node
    original = {name: one for name, one in item.expression.items() if name != "alias"}
    for node in [*walk(select)]:
        if (result := scope.binding.results.get(id(node))) is not None and result.name == item.name:
            replace_node(node, original)
    for node in get_nodes(select, "select_list"):
        if node["alias"] == item.name:
            wrap(node, lambda one: make_cast(one, "TIMESTAMPTZ"))
