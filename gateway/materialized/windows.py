"""Finds the time window among the groups of a materialized view. Pure."""

from collections.abc import Sequence
from datetime import UTC
from typing import Final

from sharding.api.materialized import TimeGrid
from store.errors import InvalidQueryError
from store.model.time_zones import DAY_MS, find_transitions

from ..sql.expressions import get_function
from ..sql.pushdown.binding import bind_window
from ..sql.pushdown.constants import Constants
from ..sql.pushdown.plans import NotPushableError, Scope, SelectItem, WindowWidth
from ..sql.pushdown.windows import START_FUNCTIONS, find_window
from ..sql.syntax_tree import (
    Json,
    fold_name,
    to_canonical_json,
)
from .errors import UnsupportedQueryError

_ZONE_YEARS: Final = range(1990, 2040)
_WINDOW_EXAMPLE: Final = "SELECT time_bucket(INTERVAL 1 minute, _ts) AS began, ... GROUP BY began"


def find_grid(
    groups: Sequence[Json], items: Sequence[SelectItem], scope: Scope, constants: Constants
) -> tuple[str, TimeGrid]:
    windows = {
        to_canonical_json(one): window
        for one in groups
        if get_function(one) in START_FUNCTIONS and (window := find_window(one, scope)) is not None
    }
    name = next((one.name for one in items if to_canonical_json(one.expression) in windows), None)
    for number, (alias, expression) in enumerate(() if windows else items, 1):
        if (
            get_function(expression) in START_FUNCTIONS
            and find_window(expression, scope)
            and any(fold_name(alias) == fold_name(one.name) for one in scope.columns)
        ):
            raise InvalidQueryError(
                f"In GROUP BY, {alias!r} means the source's column of that name, and not the window. Write GROUP BY"
                f" ALL, or use the window's position, {number}."
            )
    if name is None or len(windows) > 1:
        raise InvalidQueryError(
            "A materialized view with aggregates must select and group by exactly one time_bucket, date_bin or"
            f" date_trunc of _ts, because other groups never become final: {_WINDOW_EXAMPLE}."
            " For sessions and sliding windows, use a cep app (docs/cep/windows.md)."
        )
    (window,) = windows.values()
    is_shifted = False
    if (
        window.is_local
        and (zone := constants.inputs.zone) is not UTC
        and isinstance(width := window.width, WindowWidth)
    ):
        offsets_ms = (one for year in _ZONE_YEARS for _, one in find_transitions(zone, year))
        is_shifted = any(one % (width.ms or DAY_MS) for one in offsets_ms)
    if is_shifted or window.zone.upper() not in {"", "UTC"}:
        advice = "Store hours or quarter hours with time_bucket, and combine them to local days when you query."
        raise UnsupportedQueryError("a time zone", "its windows are in UTC", advice)
    try:
        bound = bind_window(window._replace(zone="", is_local=False), constants)
    except NotPushableError:
        raise InvalidQueryError(
            "The window of a materialized view needs a literal width in whole milliseconds, with an optional literal"
            f" TIMESTAMPTZ as its origin, or a number of months that divides 360: {_WINDOW_EXAMPLE}"
        ) from None
    return name, TimeGrid(bound.get("every_ms", 1), bound.get("origin_ms", 0), bound.get("every_months", 0))
