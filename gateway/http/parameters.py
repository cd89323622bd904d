"""Parsers for query parameters: times, aggregates and filter conditions.

Invalid input raises HttpError 400 with a message that names the parameter and its valid values.
"""

import re
from collections.abc import Generator, Iterable, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from datetime import UTC, tzinfo
from enum import StrEnum
from functools import lru_cache
from typing import Final, TypeAlias, TypeVar

from sharding.api.topics import Topic
from sharding.topics.text_numbers import list_text_numbers
from store.errors import InvalidQueryError, InvalidTimeError
from store.model import time_arguments as times
from store.model.durations import try_parse_months
from store.model.events import TIMESTAMP_MS_MAX, TIMESTAMP_MS_MIN, TimeRange
from store.model.filter_times import check_time_numbers
from store.model.identifiers import QUOTED, split_at_commas, unquote_name
from store.model.name_suggestions import find_closest_name
from store.model.queries import AggregateQuery, Complete, Condition, EventsQuery, Fill, Filter, Function, Measure, Order
from store.model.time_zones import load_zone
from store.model.weeks import choose_origin_ms
from store.model.where_parser import parse_where
from store.runs.predicate_pushdown import TEXT

from .problems import HttpError

QueryParams: TypeAlias = Mapping[str, str]
"""The parameters of a request, or a dict from the Python library, which must not import Starlette."""

# The input is untrusted, so the quantifiers are possessive, which keeps matching linear in the length of the text.
_MEASURE = re.compile(rf"\s*+([\w.]++)\s*+(?>\(\s*+({QUOTED}|[^()]*+)\s*+\))?+\s*+")
_FUNCTION_ALIASES = {"avg": "mean"}
# The 99th percentile is p99. The 99.9th is p99.9, or p999 as in monitoring tools.
_PERCENTILE = re.compile(r"p(?:(99)(99?)|(\d{1,2}(?:\.\d{1,9})?))", re.ASCII)
_FUNCTIONS = (*(function for function in Function if function is not Function.QUANTILE), "median", "p99")
QueryT = TypeVar("QueryT", EventsQuery, AggregateQuery)
LIMIT_MAX = 10_000_000
WAIT_MS_MAX = 60_000
TEXT_CHARACTERS_MAX = 8_192
_TOKEN_NAMES: Final = frozenset(("after", "as_of", "consistency"))
"""These grow with the number of partitions, and only the size of a query string limits them."""
MEASURES_MAX = 64
MEASURES_CACHE_SIZE = 128
NAMES_MAX = 256

Choice = TypeVar("Choice", bound=StrEnum)


def parse_time_ms(text: str, name: str, now_ms: int, zone: tzinfo = UTC) -> int:
    """Parse RFC 3339, epoch milliseconds, `now` or `now-15m` into epoch milliseconds. `name` is used in errors."""
    with _naming_parameter(name):
        return times.parse_time_ms(text, now_ms, zone)


def parse_duration_ms(text: str, name: str) -> int:
    """Parse a duration such as 250ms, 15m or 1h into milliseconds. It must be at least 1 ms."""
    with _naming_parameter(name):
        return times.parse_positive_duration_ms(text)


@contextmanager
def _naming_parameter(name: str) -> Generator[None]:
    """Convert an InvalidTimeError into an HttpError 400 that names the parameter."""
    try:
        yield
    except InvalidTimeError as error:
        raise HttpError(400, f"{name}: {error}") from error


def parse_time_range(parameters: QueryParams, now_ms: int) -> TimeRange:
    """Parse `from` and `to` into the range [from, to). A missing bound is unlimited.

    A range that ends before it starts is empty rather than invalid, because programs compute such ranges.
    """
    first = parameters.get("from")
    end = parameters.get("to")
    return TimeRange(
        first_ms=TIMESTAMP_MS_MIN if first is None else parse_time_ms(first, "from", now_ms),
        end_ms=TIMESTAMP_MS_MAX if end is None else parse_time_ms(end, "to", now_ms),
    )


def parse_deletion_range(parameters: QueryParams, now_ms: int) -> TimeRange:
    """Parse `from` and `to`, which must both be present, more strictly than those of a query."""
    zone = parse_default_zone(parameters)
    bounds: list[int] = []
    for name in ("from", "to"):
        with _naming_parameter(name):
            bounds.append(times.parse_deletion_bound_ms(parameters[name], now_ms, zone))
    return TimeRange(first_ms=bounds[0], end_ms=bounds[1])


def parse_default_zone(parameters: QueryParams) -> tzinfo:
    """Parse `tz` as the zone of the times that name none."""
    return _parse_zone(parameters["tz"]) if "tz" in parameters else UTC


def parse_events_query(parameters: QueryParams, now_ms: int) -> EventsQuery:
    _check_parameters(parameters, EVENTS_NAMES)
    return EventsQuery(
        span=parse_time_range(parameters, now_ms),
        columns=_parse_names(parameters.get("columns", ""), "columns") or None,
        conditions=parse_conditions(parameters),
        order=_parse_choice(Order, parameters, "order", Order.TIME),
        limit_count=parse_limit(parameters),
        cursor=parameters.get("cursor"),
        complete=parse_complete(parameters),
    )


def parse_latest_query(parameters: QueryParams, now_ms: int) -> EventsQuery:
    """Parse a query for the newest event of each group, as of `at` and no older than `from`."""
    _check_parameters(parameters, LATEST_NAMES)
    at = parameters.get("at")
    end_ms = TIMESTAMP_MS_MAX if at is None else min(parse_time_ms(at, "at", now_ms) + 1, TIMESTAMP_MS_MAX)
    if not (by := _parse_names(parameters.get("by", ""), "by")):
        raise HttpError(400, "by: specify the attributes to group by, such as by=symbol or by=_key.")
    return EventsQuery(
        span=TimeRange(first_ms=parse_time_range(parameters, now_ms).first_ms, end_ms=end_ms),
        columns=_parse_names(parameters.get("columns", ""), "columns") or None,
        conditions=parse_conditions(parameters),
        order=Order.TIME_DESCENDING,
        limit_count=parse_limit(parameters),
        complete=parse_complete(parameters),
        newest_by=by,
    )


def parse_after_and_wait(parameters: QueryParams) -> tuple[str | None, float]:
    """Return the `after=` token, which is the X-As-Of of an earlier response, and the `wait=` time in seconds."""
    after, wait = parameters.get("after"), parameters.get("wait")
    if after is None:
        if wait is not None:
            raise HttpError(400, "wait requires the after parameter.")
        return None, 0.0
    # The next response starts at this one's snapshot, so any event left out here would never be returned.
    if "limit" in parameters or "cursor" in parameters or parameters.get("complete") == Complete.WATERMARK:
        raise HttpError(
            400, "after cannot be combined with limit, cursor or complete=watermark, because it returns all new events."
        )
    wait_ms = 0 if wait is None else parse_duration_ms(wait, "wait")
    if wait_ms > WAIT_MS_MAX:
        raise HttpError(400, f"wait: the maximum is {WAIT_MS_MAX // 1000}s. Repeat the request to wait longer.")
    return after, wait_ms / 1000


def parse_aggregate_query(parameters: QueryParams, now_ms: int) -> AggregateQuery:
    _check_parameters(parameters, AGGREGATE_NAMES)
    every, origin, zone = (parameters.get(name) for name in ("every", "origin", "tz"))
    if every is None and (origin is not None or zone is not None or "fill" in parameters):
        raise HttpError(400, "origin, tz and fill require the every parameter.")
    months = None if every is None else try_parse_months(every)
    if origin is not None and (zone is not None or months is not None):
        raise HttpError(
            400,
            "origin: not allowed with tz or with month, quarter or year windows, which follow the calendar.",
        )
    every_ms = None if every is None or months is not None else _parse_window_ms(every)
    origin_ms = 0
    if origin is not None:
        origin_ms = parse_time_ms(origin, "origin", now_ms)
    elif every_ms is not None and zone is None:
        origin_ms = choose_origin_ms(every_ms)
    return AggregateQuery(
        span=parse_time_range(parameters, now_ms),
        measures=parse_measures(parameters.get("agg", "count")),
        every_ms=every_ms,
        every_months=months,
        origin_ms=origin_ms,
        zone=None if zone is None else _parse_zone(zone),
        by=_parse_names(parameters.get("by", ""), "by"),
        conditions=parse_conditions(parameters),
        fill=_parse_choice(Fill, parameters, "fill", Fill.NONE),
        complete=parse_complete(parameters),
    )


def _parse_window_ms(text: str) -> int:
    try:
        return times.parse_positive_duration_ms(text)
    except InvalidTimeError as error:
        raise HttpError(
            400, f"every: expected a duration or a calendar window such as 1mo, 1q or 1y. {error}"
        ) from error


def _parse_zone(name: str) -> tzinfo:
    with _naming_parameter("tz"):
        return load_zone(name)


def parse_range_query(parameters: QueryParams, now_ms: int) -> TimeRange:
    _check_parameters(parameters, SPAN_NAMES)
    return parse_time_range(parameters, now_ms)


def parse_group_and_range(parameters: QueryParams, now_ms: int) -> tuple[str | None, TimeRange]:
    """Return the `group=` parameter and the time range of the requested lag history."""
    _check_parameters(parameters, GROUP_SPAN_NAMES)
    if "group" not in parameters and parameters:
        raise HttpError(400, "from and to require the group parameter.")
    return parameters.get("group"), parse_time_range(parameters, now_ms)


def parse_windows_query(parameters: QueryParams, now_ms: int, windows_max: int) -> tuple[TimeRange, int]:
    """Parse `from`, `to` (default now) and `every` into a window-aligned range and the window size in ms."""
    _check_parameters(parameters, WINDOWS_NAMES)
    if missing := [name for name in ("from", "every") if name not in parameters]:
        raise HttpError(400, f"The {missing[0]} parameter is required.")
    every_ms = parse_duration_ms(parameters["every"], "every")
    first_ms = parse_time_ms(parameters["from"], "from", now_ms) // every_ms
    end_ms = -(-parse_time_ms(parameters.get("to", "now"), "to", now_ms) // every_ms)
    if not 0 < end_ms - first_ms <= windows_max:
        raise HttpError(
            400,
            f"The time range has {max(0, end_ms - first_ms)} windows, but 1 to {windows_max} are allowed. Change"
            " from, to or every.",
        )
    return TimeRange(first_ms=first_ms * every_ms, end_ms=end_ms * every_ms), every_ms


def parse_seal_watermark_ms(parameters: QueryParams, now_ms: int) -> int | None:
    """Parse the `watermark=` of a seal request, by which the caller asserts that event time has reached it."""
    _check_parameters(parameters, SEAL_NAMES)
    text = parameters.get("watermark")
    return None if text is None else parse_time_ms(text, "watermark", now_ms)


def parse_sealed_only(parameters: QueryParams) -> bool:
    """Parse the `sealed=` of a request that lists splits. Other parameters are ignored."""
    return parse_flag(parameters, "sealed")


def parse_flag(parameters: QueryParams, name: str) -> bool:
    if (text := parameters.get(name, "false")) not in {"true", "false"}:
        raise HttpError(400, f"{name}: {text[:40]!r} must be true or false.")
    return text == "true"


def read_parameters(parameters: QueryParams, known: frozenset[str]) -> dict[str, str]:
    """Return the query parameters as strings, after rejecting unknown, repeated and overlong ones."""
    _check_parameters(parameters, known)
    return dict(parameters)


def parse_after_tick(parameters: QueryParams) -> int:
    """Parse the `after=` tick number of a request that lists ticks. The default is 0."""
    _check_parameters(parameters, TICKS_NAMES)
    text = parameters.get("after", "0")
    if re.fullmatch(r"\d{1,18}", text) is None:
        raise HttpError(400, f"after: {text!r} is not a tick number.")
    return int(text)


def parse_measures(text: str) -> list[Measure]:
    """Parse a list of aggregates such as `count,sum(qty),ohlc(price)`."""
    return list(_parse_measures_cached(text))


@lru_cache(MEASURES_CACHE_SIZE)
def _parse_measures_cached(text: str) -> Sequence[Measure]:
    """Parse a list of aggregates. Results are cached, because programs repeat the same queries."""
    found: list[Measure] = []
    for part in split_at_commas(text):
        matched = _MEASURE.fullmatch(part)
        word = "" if matched is None else matched[1].lower()
        rank = _try_parse_quantile(word)
        name = _FUNCTION_ALIASES.get(word, word) if rank is None else Function.QUANTILE
        if matched is None or (rank is None and name not in _FUNCTIONS):
            raise HttpError(
                400,
                f"agg: {part!r} is not a valid aggregate. Use function(attribute) with one of {', '.join(_FUNCTIONS)}.",
            )
        function = Function(name)
        named = (matched[2] or "").strip()
        # As in SQL, count(*) counts all events.
        attribute = None if function is Function.COUNT and named == "*" else unquote_name(named) or None
        if attribute is None and function is not Function.COUNT:
            raise HttpError(400, f"agg: {word} requires an attribute, as in {word}(name).")
        found.append(Measure(function, attribute, None if name == word else word, rank))
    if len(found) > MEASURES_MAX or len(set(found)) != len(found):
        raise HttpError(400, f"agg: list at most {MEASURES_MAX} aggregates, without duplicates.")
    return tuple(found)


def _try_parse_quantile(word: str) -> float | None:
    """Return the quantile in (0, 1) for `median` or a percentile such as `p99`, otherwise None.

    p0 and p100 are not accepted, since they are `min` and `max`.
    """
    if word == "median":
        return 0.5
    if (matched := _PERCENTILE.fullmatch(word)) is None:
        return None
    # The number is parsed from text because 99.9 / 100 is not exactly 0.999 in floating point.
    return float(f"0.{matched[1]}{matched[2]}" if matched[1] else f"{matched[3]}e-2") or None


def compare_text_numbers(query: QueryT, parameters: QueryParams, topic: Topic | None) -> QueryT:
    """Return a parsed query with a filter that compares the topic's numbers in text as numbers, and check its times."""
    if _collect_text_numbers([topic]):
        return replace(query, conditions=parse_conditions(parameters, [topic]))
    check_time_numbers(query.conditions, None if topic is None else topic.schema)
    return query


def _collect_text_numbers(topics: Iterable[Topic | None]) -> list[str]:
    """Return the string attributes that hold numbers in any of these topics."""
    return [column for topic in topics if topic for column in list_text_numbers(topic.configs, topic.schema)]


def parse_conditions(parameters: QueryParams, topics: Sequence[Topic | None] = ()) -> list[Filter]:
    """Parse the filter parameters into conditions on these topics.

    They are `where=origin='JFK' and dep_delay>=60`, `key=AA` (short for `_key='AA'`), and `find=`, which searches for
    text anywhere in the record.
    """
    try:
        found = parse_where(parameters["where"], _collect_text_numbers(topics)) if "where" in parameters else []
    except InvalidQueryError as error:
        raise HttpError(400, str(error)) from error
    for topic in topics:
        check_time_numbers(found, None if topic is None else topic.schema)
    if (key := parameters.get("key")) is not None:
        found.append(Condition("_key", "=", key))
    if (text := parameters.get("find")) is not None:
        found.append(Condition(TEXT, "~", text))
    return found


def parse_limit(parameters: QueryParams) -> int | None:
    text = parameters.get("limit")
    if text is None:
        return None
    if not re.fullmatch(r"\d{1,12}", text) or not 0 < int(text) <= LIMIT_MAX:
        raise HttpError(400, f"limit: {text!r} must be an integer from 1 to {LIMIT_MAX}.")
    return int(text)


def parse_complete(parameters: QueryParams) -> Complete:
    return _parse_choice(Complete, parameters, "complete", Complete.NOW)


def _parse_names(text: str, name: str) -> list[str]:
    names = [unquote_name(part.strip()) for part in split_at_commas(text) if part.strip()]
    if len(names) > NAMES_MAX or len(set(names)) != len(names):
        raise HttpError(400, f"{name}: list at most {NAMES_MAX} names, without duplicates.")
    return names


def _parse_choice(choices: type[Choice], parameters: QueryParams, name: str, default: Choice) -> Choice:
    text = parameters.get(name, default.value)
    if text not in set(choices):
        raise HttpError(400, f"{name}: {text!r} must be one of {', '.join(choices)}.")
    return choices(text)


SPAN_NAMES: Final = frozenset(("from", "to", "consistency", "as_of"))
_QUERY_NAMES: Final = SPAN_NAMES | {"where", "key", "find", "complete", "format", "formulas", "strict"}
EVENTS_NAMES: Final = _QUERY_NAMES | {"columns", "order", "limit", "cursor", "after", "wait", "follow"}
LATEST_NAMES: Final = _QUERY_NAMES - {"to"} | {"by", "at", "columns", "limit"}
AGGREGATE_NAMES: Final = _QUERY_NAMES | {"agg", "every", "origin", "tz", "by", "fill", "follow", "emit", "after"}
SEAL_NAMES: Final = frozenset(("watermark",))
SPLITS_NAMES: Final = frozenset(("sealed",))
TICKS_NAMES: Final = frozenset(("after",))
GROUP_SPAN_NAMES: Final = frozenset(("group", "from", "to"))
WINDOWS_NAMES: Final = frozenset(("from", "to", "every"))


def _check_parameters(parameters: QueryParams, known: frozenset[str]) -> None:
    """Reject unknown, repeated and overlong parameters, so that a misspelt `form=` does not select all time."""
    list_items = getattr(parameters, "multi_items", parameters.items)  # Only a request can repeat a name.
    names = [name for name, _ in list_items()]
    for name in names:
        if name not in known:
            near = find_closest_name(name, known)
            suggestion = f"Valid parameters: {', '.join(sorted(known))}." if near is None else f"Did you mean {near}?"
            raise HttpError(400, f"Unknown parameter {name!r}. {suggestion}")
        if names.count(name) > 1:
            raise HttpError(400, f"The {name} parameter is given {names.count(name)} times, but is allowed only once.")
        if name not in _TOKEN_NAMES and len(parameters[name]) > TEXT_CHARACTERS_MAX:
            raise HttpError(400, f"{name}: the value is longer than {TEXT_CHARACTERS_MAX} characters.")
