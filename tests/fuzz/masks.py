"""Fuzz cases for query conditions: the C kernel, its numpy twin and a row-by-row evaluation must agree."""

import math
import operator
import random
from collections.abc import Iterator, Sequence
from contextlib import suppress
from types import ModuleType

import numpy as np
import pytest

from store import kernel
from store.model.blocks import Block, Column
from store.model.events import TimeRange
from store.model.queries import AnyOf, Condition, Filter
from store.model.schema import Schema
from store.runs.predicate_pushdown import Conditions

SCHEMA = Schema.of({"d": "double", "n": "long", "s": "string", "b": "boolean"})
DOUBLES = (*(k / 2 for k in range(-20, 20)), -0.0, 5e-324, 1e308, -1e308, math.inf, -math.inf, math.nan)
LONGS = (*range(-20, 20), -(1 << 63), (1 << 63) - 1, (1 << 53) + 1, 1 << 32)
STRINGS = (*(f"h{k}" for k in range(40)), "", "é", "\U0001f600", "\uffff")
INTEGER_CONSTANTS = (*LONGS, 0.5, -3.5, 2.0, 2.0**53, 2.0**63, 1 << 70, -1e30, math.inf, math.nan)
CONSTANTS = {
    "d": DOUBLES, "s": STRINGS, "b": (True, False),
    **dict.fromkeys(("n", "_ts", "_partition", "_offset"), INTEGER_CONSTANTS),
}  # fmt: skip
COMPARE = {
    "=": operator.eq,
    "!=": operator.ne,
    "<": operator.lt,
    "<=": operator.le,
    ">": operator.gt,
    ">=": operator.ge,
}


def mask_differences(rng: random.Random, compiled: ModuleType | None, query_count: int = 12) -> Iterator[str]:
    # The second dictionary has duplicates, and is too large to be translated for a few events.
    dictionaries = [rng.sample(STRINGS, rng.randint(1, len(STRINGS))), rng.choices(STRINGS, k=2000)]
    sizes = [*rng.choices((0, 1, 7, 33, 100), k=3), rng.choice((64, 1024, 1100))]
    blocks = [random_block(rng, size, rng.choice(dictionaries)) for size in sizes]
    rows = [list_rows(block) for block in blocks]
    for _ in range(query_count):
        filters = random_filters(rng, 3)
        span = TimeRange(first_ms=rng.randint(-25, 5), end_ms=rng.randint(-5, 25))
        expected = [[passes(row, filters) for row in block_rows] for block_rows in rows]
        for module in (compiled, None):
            with pytest.MonkeyPatch.context() as patch:
                patch.setattr(kernel, "compiled", module)
                conditions = Conditions(filters, SCHEMA)
                whole = [conditions.evaluate(block).tolist() for block in blocks]
                masks, counts = conditions.match(blocks, span)
            is_equal = whole == expected
            for block, mask, count, wanted in zip(blocks, masks, counts, expected, strict=True):
                inside = (block.timestamps >= span.first_ms) & (block.timestamps < span.end_ms)
                part = np.array(wanted, np.bool_)[inside]
                is_equal &= count == np.count_nonzero(part)
                is_equal &= bool(part.all()) if mask is None else np.array_equal(mask[inside], part) and not part.all()
            if not is_equal:
                yield f"masks {'in Python' if module is None else 'in C'}: {filters} in {span}"
    if compiled is not None:
        _pass_invalid_arguments(rng, compiled)


def random_block(rng: random.Random, size: int, dictionary: Sequence[str]) -> Block:
    def column(choices, dtype, strings=None) -> Column:
        values = np.array(rng.choices(choices, k=size), dtype)
        is_null = np.array(rng.choices((True, False), (1, 4), k=size), np.bool_) if rng.random() < 0.5 else None
        if is_null is not None:
            values[is_null] = 0
        # The kernel leaves an array that is not contiguous to the twin.
        return Column(values.repeat(2)[::2] if rng.random() < 0.02 else values, is_null, strings)

    columns = {
        "d": column(DOUBLES, np.float64),
        "n": column(LONGS, np.int64),
        "s": column(range(len(dictionary)), np.int32, dictionary),
        "b": column((True, False), np.bool_),
    }
    timestamps = np.array(sorted(rng.choices(range(-20, 20), k=size)), np.int64)
    return Block(timestamps, np.array(rng.choices(range(4), k=size), np.int32), np.arange(size), columns)


def random_filters(rng: random.Random, depth: int) -> list[Filter]:
    return [
        AnyOf([random_filters(rng, depth - 1) for _ in range(rng.choice((0, 1, 2, 2, 2, 3, 3)))])
        if depth and rng.random() < 0.35
        else _random_condition(rng)
        for _ in range(rng.choice((0, *[1] * 12, *[2] * 6, 3)))
    ]


def _random_condition(rng: random.Random) -> Condition:
    name = rng.choice([*CONSTANTS, "s", "s", "d"])
    sign = rng.choice(["in", "not in", "=", "!=", *(() if name == "b" else COMPARE)])
    if sign in COMPARE:
        is_null = sign in {"=", "!="} and rng.random() < 0.2
        return Condition(name, sign, None if is_null else rng.choice(CONSTANTS[name]))
    return Condition(name, sign, tuple(rng.choices([*CONSTANTS[name], None], k=rng.choice((1, 2, 5, 12, 70)))))


def list_rows(block: Block) -> list[dict[str, object]]:
    cells = {
        "_ts": block.timestamps.tolist(),
        "_partition": block.partitions.tolist(),
        "_offset": block.offsets.tolist(),
    }
    for name, column in block.columns.items():
        nulls = [False] * len(block) if column.is_null is None else column.is_null.tolist()
        cells[name] = [
            None if is_null else value if column.dictionary is None else column.dictionary[value]
            for value, is_null in zip(column.values.tolist(), nulls, strict=True)
        ]
    return [dict(zip(cells, row, strict=True)) for row in zip(*cells.values(), strict=True)]


def passes(row: dict[str, object], filters: Sequence[Filter]) -> bool:
    """Evaluate filters for one event, as the documentation defines them."""
    return all(
        any(passes(row, part) for part in one.alternatives)
        if isinstance(one, AnyOf)
        else _compare(row[one.attribute], one.operator, one.value)
        for one in filters
    )


def _compare(cell, sign, constant) -> bool:
    if sign == "in":
        return any(_compare(cell, "=", one) for one in constant)
    if sign == "not in":
        return all(_compare(cell, "!=", one) for one in constant)
    if constant is None:
        return (cell is None) == (sign == "=")
    return cell is not None and COMPARE[sign](cell, constant)


def _pass_invalid_arguments(rng: random.Random, compiled: ModuleType) -> None:
    """Call the kernel with inconsistent arguments, for which it must not touch memory outside them."""

    def number(high: int) -> int:
        return rng.randint(0, high) if rng.random() < 0.9 else rng.choice((-1, high + 1, 1 << 62))

    def array(dtype) -> np.ndarray:
        count = size if rng.random() < 0.95 else rng.randint(0, 50)
        return np.frombuffer(rng.randbytes(count * np.dtype(dtype).itemsize), dtype).copy()

    for _ in range(100):
        size, node_count, cell_type = rng.randint(0, 40), rng.randint(1, 4), number(3)
        nodes = [(rng.randint(1, 2), node_count), *((number(1), number(at)) for at in range(node_count - 1))]
        values = array((np.uint8, np.int32, np.int64, np.float64)[cell_type % 4])
        comparison = (cell_type, number(6), number(1), rng.randbytes(rng.choice((0, 3, 8, 40, 300))))
        operands = [(values, rng.choice((None, array(np.uint8))), comparison)] * rng.randint(0, 2)
        with suppress(ValueError):
            compiled.fill_masks(nodes, operands, [array(np.int64)], -number(9), 1 << 62, array(np.uint8))
