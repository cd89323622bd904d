"""Parses and formats the times of commands, in UTC or, with --local, in this machine's time zone."""

import re
import time
from collections.abc import Callable, Mapping
from datetime import UTC, datetime, tzinfo
from typing import Any, Final, TypeVar

import click

from store.errors import InvalidTimeError
from store.model import time_arguments as times
from store.model.durations import parse_duration_ms
from store.model.fields import TIMESTAMPS
from store.model.grammar import TEXT
from store.model.identifiers import QUOTED, unquote_name

LOCAL: Final = "timesplit.is_local"
UNITS_PER_MS: Final = {kind.value: kind.cells_per_ms for kind in TIMESTAMPS}
"""The number of units in a millisecond for each column type that is a timestamp."""
_CONDITION: Final = re.compile(
    rf"(?P<name>{QUOTED}|[\w.\[\]-]+)"
    rf"(?:\s*[<>=!]+\s*(?P<value>{TEXT}|[^\s'()]+)|\s*(?:\bnot\s+)?\bin\s*\((?P<list>(?>{TEXT}|[^')])*+)(?=\))"
    rf"|\s*(?:\bnot\s+)?\bbetween\b\s*(?P<range>(?:{TEXT}|[^\s'()]+)\s*and\s*(?:{TEXT}|[^\s'()]+)))",
    re.IGNORECASE,
)
_LIST_VALUE: Final = re.compile(rf"{TEXT}|[^\s',]+")

F = TypeVar("F", bound=Callable[..., Any])  # the same bound as click's own decorators


def zone_option(command: F) -> F:
    """Add --utc/--local. The choice is stored in the click context, where the functions of this module read it."""

    def remember(ctx: click.Context, _: click.Parameter, is_utc: bool) -> None:
        ctx.meta[LOCAL] = not is_utc

    return click.option(
        "--utc/--local",
        default=True,
        expose_value=False,
        callback=remember,
        help="Time zone for displayed times, and for given times that have none. Default: UTC.",
    )(command)


def format_timestamp(count: int, units_per_ms: int = 1) -> str:
    """Format epoch milliseconds, or finer units, as a date and time. A value outside the calendar is shown as it is."""
    ms, rest = divmod(count, units_per_ms)
    try:
        instant = datetime.fromtimestamp(ms / 1000, UTC)
        if is_local():
            instant = instant.astimezone()
    except OverflowError, ValueError, OSError:
        return str(count)
    text = instant.isoformat(sep=" ", timespec="milliseconds")
    digits = str(units_per_ms + rest)[1:] if rest else ""
    date_time, zone = (text[:23] + digits).removesuffix(".000"), text[23:]
    return date_time + ("Z" if zone == "+00:00" else zone)


def parse_time_options(**given: str | None) -> dict[str, str]:
    """Validate time options and return them as HTTP query parameters, omitting those that are None.

    Raises UsageError if a time is invalid, or if `from` is later than `to`.
    """
    now_ms = int(time.time() * 1000)
    found = {name: text for name, text in given.items() if text is not None}
    values = {name: parse_time_ms(text, f"--{name}", now_ms) for name, text in found.items()}
    if {"from", "to"} <= values.keys() and values["from"] > values["to"]:
        relative = [found[name].startswith("now") for name in ("from", "to")]
        # If only one end is relative to now, the order depends on the node's clock, so the node checks it.
        if relative[0] == relative[1]:
            raise click.UsageError("--from must not be later than --to.")
    return {name: times.add_utc_offset(text, _get_zone()) for name, text in found.items()}


def parse_time_ms(text: str, option: str, now_ms: int | None = None) -> int:
    """Parse the time given for an option into epoch milliseconds. Raises UsageError if it is invalid."""
    if now_ms is None:
        now_ms = int(time.time() * 1000)
    try:
        return times.parse_time_ms(text, now_ms, _get_zone())
    except InvalidTimeError as error:
        raise click.UsageError(f"Invalid {option}: {error}") from error


def parse_duration_option_ms(text: str, option: str) -> int:
    """Parse the duration given for an option. Raises BadParameter if it is invalid."""
    try:
        return parse_duration_ms(text)
    except InvalidTimeError as error:
        raise click.BadParameter(f"{error}.", param_hint=option) from error


def localize_conditions(where: str, types: Mapping[str, str]) -> str:
    """Add the local UTC offset to the times in `--where` that are compared with `_ts` or a timestamp attribute."""

    def localize_value(written: str) -> str:
        value = written.strip("'")
        try:
            zoned = times.add_utc_offset(value, None)
        except InvalidTimeError as error:
            raise click.UsageError(f"Invalid --where: {error}") from error
        return written if zoned == value else f"'{zoned}'"

    def localize(condition: re.Match[str]) -> str:
        name = unquote_name(condition["name"])
        if name != "_ts" and types.get(name) not in UNITS_PER_MS:
            return condition[0]
        if (value := condition["value"]) is not None:
            return condition[0].removesuffix(value) + localize_value(value)
        values = condition["range"] or condition["list"]
        return condition[0].removesuffix(values) + _LIST_VALUE.sub(lambda one: localize_value(one[0]), values)

    return _CONDITION.sub(localize, where)


def _get_zone() -> tzinfo | None:
    """Return the zone of the given times that name none, where None is this machine's."""
    return None if is_local() else UTC


def is_local() -> bool:
    context = click.get_current_context(silent=True)
    return context is not None and context.meta.get(LOCAL, False)
