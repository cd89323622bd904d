"""Seeded cases for the aggregate loop: random blocks and queries, folded in C, in Python and by brute force."""

import math
import random
import statistics
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from types import ModuleType, SimpleNamespace

import numpy as np
import pytest

from store import kernel
from store.aggregation.group_table import GroupTable
from store.aggregation.partial_aggregate import Coverage
from store.model.blocks import Block, Column
from store.model.events import ALL_TIME, TimeRange
from store.model.queries import AggregateQuery, Complete, Function, Measure
from store.model.schema import Schema
from store.model.time_zones import load_zone
from store.query.aggregate_executor import build_result, plan_grouping
from store.query.arrow_results import to_aggregate_table

SCHEMA = Schema.of({"n": "long", "x": "double", "s": "string", "b": "boolean", "g": "long", "h": "string"})
DTYPES = {"n": np.int64, "x": np.float64, "s": np.int32, "b": np.bool_, "g": np.int64, "h": np.int32}
EDGE_FUNCTIONS = (Function.FIRST, Function.LAST)
NUMBER_FUNCTIONS = (Function.SUM, Function.MEAN, Function.MIN, Function.MAX, Function.VAR)
MEASURES = [
    Measure(Function.COUNT),
    *(Measure(function, name) for function in (Function.COUNT, Function.DISTINCT, *EDGE_FUNCTIONS) for name in "nxsb"),
    *(Measure(function, name) for function in NUMBER_FUNCTIONS for name in "nx"),
    *(Measure(function, "_ts") for function in (Function.MIN, Function.MAX, *EDGE_FUNCTIONS)),
    Measure(Function.QUANTILE, "x", "median", 0.5),
]
LONG_MIN, LONG_MAX = -(1 << 63), (1 << 63) - 1
HOUR_MS = 3_600_000


@dataclass
class Case:
    query: AggregateQuery
    # Each block is a list of events, which are dictionaries by column. `is_selected` is the event's mask.
    blocks: list[list[dict]]


def fold_differences(rng: random.Random, compiled: ModuleType | None) -> Iterator[str]:
    case = random_case(rng)
    expected = brute_force(case)
    for module in dict.fromkeys((compiled, None)):
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(kernel, "compiled", module)
            patch.setattr("store.aggregation.string_numbers.SMALL_DICTIONARY", rng.choice((0, 256)))
            patch.setattr("store.aggregation.event_references.RETAINED_VALUES_MAX", rng.choice((0, 1 << 23)))
            found = _fold(rng, case)
        if len(found) != len(expected):
            yield f"{case.query} with kernel {module}: {len(found)} rows instead of {len(expected)}"
            continue
        for row, other in zip(found, expected, strict=True):
            if not all(_is_same(name, value, wanted) for (name, value), wanted in zip(row.items(), other, strict=True)):
                yield f"{case.query} with kernel {module}: {row} instead of {other}"
                break


def pass_invalid_arguments(rng: random.Random, compiled: ModuleType) -> None:
    """Repeat valid calls of the kernel with one damaged argument. It may raise, but must stay within its buffers."""

    def damage_and_call(function):
        def call(*arguments):
            for _ in range(10):
                with suppress(ValueError, TypeError, IndexError, OverflowError, BufferError, SystemError):
                    function(*_damage(rng, _copy(arguments)))
            return function(*arguments)

        return call

    functions = {name: damage_and_call(getattr(compiled, name)) for name in ("fold_groups", "number_groups")}
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(kernel, "compiled", SimpleNamespace(**{**vars(compiled), **functions}))
        _fold(rng, random_case(rng))


def random_case(rng: random.Random) -> Case:
    count = rng.choice((0, 3, 40, 40, 300, 300, 2500))
    step_ms = rng.choice((1, 1, HOUR_MS // 2))
    base_ms = rng.choice((-20, 1_698_530_400_000))
    time_count, density = rng.choice((1, 4, 60)), rng.choice((1, 1, 0.5, 0.02))
    longs = rng.choice(((-9, 9), (LONG_MIN, LONG_MAX), (LONG_MAX - 9, LONG_MAX)))
    groups = rng.choice(((0, 3), (-500, 500), (LONG_MIN, LONG_MIN + 2), (LONG_MIN, LONG_MAX)))
    strings = ["", "é", "\U0001f600", "\uffff", *(f"w{i}" for i in range(rng.choice((0, 400))))]
    null_shares = {name: rng.choice((0, 0, 0.2, 0.95)) for name in DTYPES}
    blocks = [[] for _ in range(rng.choice((1, 2, 6)))]
    for offset in rng.sample(range(count), count):
        values = {
            "n": rng.randint(*longs),
            "x": rng.choice((rng.uniform(-1e6, 1e6), rng.random(), 0.0)),
            "s": rng.choice(strings),
            "b": rng.random() < 0.5,
            "g": rng.randint(*groups),
            "h": rng.choice(strings[:3]),
        }
        event = {name: None if rng.random() < null_shares[name] else value for name, value in values.items()}
        event |= {"_ts": base_ms + step_ms * rng.randrange(time_count), "_partition": rng.randrange(3)}
        rng.choice(blocks).append(event | {"_offset": offset, "is_selected": rng.random() < density})
    first_ms, end_ms = sorted(base_ms + step_ms * rng.randint(-1, time_count + 1) for _ in range(2))
    windows = rng.choice((
        {},
        {"every_ms": step_ms * rng.choice((1, 7, 1000)), "origin_ms": rng.randint(-50, 50)},
        {"every_ms": rng.choice((1, 6, 24)) * HOUR_MS, "zone": load_zone("Europe/Berlin")},
    ))  # fmt: skip
    query = AggregateQuery(
        span=rng.choice((ALL_TIME, TimeRange(first_ms=first_ms, end_ms=end_ms))),
        measures=rng.sample(MEASURES, rng.choice((1, 3, 12))),
        by=rng.sample(["s", "b", "g", "h", "_partition"], rng.choice((0, 0, 1, 1, 2, 3))),
        complete=Complete.WATERMARK,
        **windows,
    )
    return Case(query, [sorted(events, key=_event_key) for events in blocks if events])


def brute_force(case: Case) -> list[list]:
    query = case.query
    events = sorted((event for block in case.blocks for event in block), key=_event_key)
    events = [one for one in events if one["is_selected"] and query.span.first_ms <= one["_ts"] < query.span.end_ms]
    bounds = [()] * len(events)
    if (windows := plan_grouping(query, SCHEMA).windows) is not None and events:
        starts = windows.window_starts(np.array([event["_ts"] for event in events])).tolist()
        bounds = zip(starts, windows.window_ends(starts), strict=True)
    groups = {(): []} if windows is None and not query.by else {}
    for event, window in zip(events, bounds, strict=True):
        groups.setdefault((*window, *(event[name] for name in query.by)), []).append(event)
    keys = sorted(groups, key=lambda key: [(value is not None, value) for value in key])
    return [[*key, *(_compute(measure, groups[key]) for measure in query.measures)] for key in keys]


def make_block(events: list[dict], dictionary: list[str]) -> Block:
    codes = {word: code for code, word in enumerate(dictionary)}
    columns = {}
    for name, dtype in DTYPES.items():
        is_text = dtype is np.int32
        values = [0 if event[name] is None else codes[event[name]] if is_text else event[name] for event in events]
        is_null = np.array([event[name] is None for event in events])
        columns[name] = Column(
            np.array(values, dtype), is_null if is_null.any() else None, dictionary if is_text else None
        )
    timestamps, partitions, offsets = np.array([_event_key(event) for event in events], np.int64).T
    return Block(timestamps, partitions.astype(np.int32), offsets, columns)


def _event_key(event: dict) -> tuple[int, int, int]:
    return event["_ts"], event["_partition"], event["_offset"]


def _compute(measure: Measure, events: list[dict]):
    if measure.attribute is None:
        return len(events)
    values = [event[measure.attribute] for event in events if event[measure.attribute] is not None]
    if measure.function in {Function.COUNT, Function.DISTINCT}:
        return len(values if measure.function is Function.COUNT else set(values))
    if len(values) < (2 if measure.function is Function.VAR else 1):
        return None
    add = math.fsum if measure.attribute == "x" else sum
    return {
        Function.SUM: add,
        Function.MEAN: lambda values: add(values) / len(values),
        Function.MIN: min,
        Function.MAX: max,
        Function.FIRST: lambda values: values[0],
        Function.LAST: lambda values: values[-1],
        Function.VAR: statistics.variance,
        Function.QUANTILE: statistics.median,
    }[measure.function](values)


def _is_same(name: str, found, expected) -> bool:
    """Compare exactly, except where the result depends on the order of rounding."""
    # The twin adds doubles in extended precision, which is not always correctly rounded.
    if name in {"var(n)", "var(x)", "median(x)", "sum(x)", "mean(x)"} and None not in {found, expected}:
        return math.isclose(found, expected, rel_tol=1e-9, abs_tol=1e-9)
    return found == expected and isinstance(found, bool) == isinstance(expected, bool)


def _fold(rng: random.Random, case: Case) -> list[dict]:
    """Fold the blocks in random lists and order, some of them through another table."""
    grouping = plan_grouping(case.query, SCHEMA)
    table = GroupTable(grouping)
    words = sorted({event[name] for block in case.blocks for event in block for name in "sh"} - {None})
    dictionaries = [rng.sample(words, len(words)), rng.sample(words * 2, 2 * len(words))]
    left = rng.sample(case.blocks, len(case.blocks))
    while left:
        some = [left.pop() for _ in range(rng.randint(1, len(left)))]
        masks = [np.array([event["is_selected"] for event in events]) for events in some]
        target = GroupTable(grouping) if rng.random() < 0.3 else table
        blocks = [make_block(events, rng.choice(dictionaries)) for events in some]
        target.fold(blocks, [None if mask.all() else mask for mask in masks], case.query.span)
        if target is not table:
            table.merge(target.export())
    table.finalize()
    coverage = Coverage(case.query.span, ALL_TIME, 0, frozenset())
    return to_aggregate_table(build_result(case.query, table, coverage)).to_pylist()


def _copy(value):
    if isinstance(value, tuple):
        return tuple(map(_copy, value))
    return value.copy() if isinstance(value, np.ndarray) else value


def _damage(rng: random.Random, value):
    if isinstance(value, tuple) and value and rng.random() < 0.95:
        at = rng.randrange(len(value))
        return (*value[:at], _damage(rng, value[at]), *value[at + 1 :])
    if isinstance(value, np.ndarray):
        noise = np.frombuffer(rng.randbytes(value.nbytes), np.uint8).copy()
        return rng.choice((noise, noise, noise[1:], value[1:].copy(), value[::-1].copy(), None))
    if isinstance(value, int):
        return rng.choice((-1, 0, value + 1, value - 1, 1 << 30, LONG_MIN, LONG_MAX))
    return rng.choice((None, (), 1, np.zeros(3, np.int32), value and value[1:]))
