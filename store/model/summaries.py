"""Mergeable aggregates (count, sum, min, max, first, last) of the events in a block, run, split or result.

Sums of long and timestamp attributes are exact integers of any size. Sums of doubles are kept as an unevaluated pair
(sum, error), so that the merge order barely affects the result (Knuth's two-sum; Ogita, Rump and Oishi, "Accurate sum
and dot product"). First and last follow event order: (timestamp, partition, offset).
"""

import math
from collections.abc import Container, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

import msgspec
import numpy as np
from numpy.typing import NDArray

from .. import kernel
from ..errors import DamagedIndexError
from .events import EventKey
from .segment_sums import LOW_BITS, sum_column

if TYPE_CHECKING:
    from .blocks import Block, Column

Value = int | float | str | bool

# numpy may sum more than 8,192 values in pieces, in an order that the C extension does not follow.
COMPILED_SUM_VALUES_MAX = 16_384
EXACT_BOUND = 1 << 63


class Edge(NamedTuple):
    """The first or last non-null value of an attribute, with the key of its event."""

    key: EventKey
    value: Value


class AttributeSummary(msgspec.Struct, frozen=True):
    """The aggregates of one attribute's non-null values. If `count` is 0, the sums are 0 and the rest is None.

    `sum` is an int for long and timestamp. For double the sum is `sum + sum_error`. Strings and booleans have no sums.
    """

    count: int = 0
    sum: int | float = 0
    sum_error: float = 0.0
    sum_of_squares: float = 0.0
    min: Value | None = None
    max: Value | None = None
    first: Edge | None = None
    last: Edge | None = None

    @property
    def total(self) -> int | float:
        """The sum, including the rounding error term for doubles."""
        return self.sum if isinstance(self.sum, int) else self.sum + self.sum_error

    @property
    def mean(self) -> float | None:
        return self.total / self.count if self.count else None


EMPTY_ATTRIBUTE = AttributeSummary()


class Summary(msgspec.Struct, frozen=True):
    """The number of events in a set, and the aggregates of each requested attribute."""

    count: int
    attributes: Mapping[str, AttributeSummary]

    def pack(self) -> list[object]:
        """Serialize to lists, numbers and strings that msgpack and JSON can carry. `unpack` reverses this."""
        rows = [_pack_attribute(name, summary) for name, summary in self.attributes.items()]
        return msgspec.to_builtins(_PackedSummary(self.count, rows))

    @staticmethod
    def unpack(packed: object, attributes: Container[str] | None = None) -> "Summary":
        """Deserialize the output of `pack`, or only some attributes. Raises DamagedIndexError for anything else."""
        try:
            rows = msgspec.convert(packed, _PackedSummary)
        except msgspec.ValidationError as error:
            raise DamagedIndexError(f"Cannot decode a stored summary: {error}") from error
        wanted = [row for row in rows.attributes if attributes is None or row.name in attributes]
        return Summary(rows.count, {row.name: _unpack_attribute(row) for row in wanted})


def empty(attributes: Iterable[str]) -> Summary:
    return Summary(0, dict.fromkeys(attributes, EMPTY_ATTRIBUTE))


def merge(left: Summary, right: Summary) -> Summary:
    """Merge the summaries of two disjoint sets of events. The result has the attributes of both."""
    names = {**left.attributes, **right.attributes}
    merged = {
        name: merge_attribute(left.attributes.get(name, EMPTY_ATTRIBUTE), right.attributes.get(name, EMPTY_ATTRIBUTE))
        for name in names
    }
    return Summary(left.count + right.count, merged)


def merge_all(summaries: Iterable[Summary], attributes: Iterable[str]) -> Summary:
    merged = empty(attributes)
    for summary in summaries:
        merged = merge(merged, summary)
    return merged


def merge_attribute(left: AttributeSummary, right: AttributeSummary) -> AttributeSummary:
    if left.count == 0:
        return right
    if right.count == 0:
        return left
    total, error = _add(left, right)
    return AttributeSummary(
        left.count + right.count,
        total,
        error,
        left.sum_of_squares + right.sum_of_squares,
        _least(left.min, right.min),
        _greatest(left.max, right.max),
        _first(left.first, right.first),
        _last(left.last, right.last),
    )


def summarize_block(block: "Block", attributes: Iterable[str]) -> Summary:
    """Summarize all events of a block, which must have a column for each of `attributes`."""
    return Summary(len(block), {name: summarize_column(block, block.columns[name]) for name in attributes})


def summarize_column(block: "Block", column: "Column") -> AttributeSummary:
    """Summarize one column of a block. The result is bit-for-bit the same on every machine."""
    values = column.values if column.is_null is None else column.values[~column.is_null]
    if not len(values):
        return EMPTY_ATTRIBUTE
    return with_edges(AttributeSummary(len(values), *_sums(values, column.dictionary)), block, column)


def with_edges(summary: AttributeSummary, block: "Block", column: "Column") -> AttributeSummary:
    """Add the first and last value to the summary of one column of a block."""
    if not summary.count:
        return summary
    rows = (0, len(column) - 1) if column.is_null is None else np.flatnonzero(~column.is_null)[[0, -1]].tolist()
    first, last = (Edge(_event_key(block, row), value_at(column, row)) for row in rows)
    return msgspec.structs.replace(summary, first=first, last=last)


def summarize_numbers(column: "Column") -> AttributeSummary:
    """Summarize an int64 or float64 column for a query result, without its first and last value."""
    values = column.values if column.is_null is None else column.values[~column.is_null]
    if not len(values):
        return EMPTY_ATTRIBUTE
    total, rest, squares, least, greatest = sum_column(values)
    if isinstance(total, int):
        return AttributeSummary(len(values), (total << LOW_BITS) + rest, 0.0, squares, least, greatest)
    return AttributeSummary(len(values), total, rest, squares, least, greatest)


def exact_sum(values: NDArray[np.int64], least: int, greatest: int) -> int:
    """Sum int64 values exactly, without overflow. All values must be in [least, greatest]."""
    if max(-least, greatest) * len(values) < EXACT_BOUND:
        return int(values.sum())
    return (int((values >> 32).sum()) << 32) + int((values & 0xFFFFFFFF).sum())


def compensated_sum(values: NDArray[np.float64]) -> tuple[float, float]:
    """Sum doubles and return (sum, rounding error), together accurate to about 1e-32 * sum(|v|).

    It uses a tree of vectorized two-sums at about 2 ns per value; `math.fsum` is ten times slower.
    """
    if kernel.compiled is not None and len(values) <= COMPILED_SUM_VALUES_MAX:
        total, error = kernel.compiled.sum_tree(np.require(values, np.float64, ("C", "A")))
    else:
        total, error = _sum_tree(values)
    if not (math.isfinite(total) and math.isfinite(error)):
        return total, 0.0
    return two_sum(total, error)


def _sum_tree(values: NDArray[np.float64]) -> tuple[float, float]:
    error = 0.0
    # A sum that overflows a double is infinite, which is the intended result and needs no warning.
    with np.errstate(over="ignore", invalid="ignore"):
        while len(values) > 1:
            half = len(values) // 2
            left, right = values[:half], values[half : 2 * half]
            total = left + right
            part = total - left
            error += float(((left - (total - part)) + (right - part)).sum())
            values = np.append(total, values[-1]) if len(values) % 2 else total
    return float(values[0]) if len(values) else 0.0, error


def two_sum(left: float, right: float) -> tuple[float, float]:
    """Add two doubles and return (rounded sum, rounding error), which together equal the exact sum."""
    total = left + right
    if not math.isfinite(total):
        return total, 0.0
    part = total - left
    return total, (left - (total - part)) + (right - part)


Sums = tuple[int | float, float, float, Value | None, Value | None]


def _sums(values: NDArray[Any], dictionary: Sequence[str] | None) -> Sums:
    """Return (sum, error, sum of squares, min, max) of a non-empty array of non-null values."""
    if dictionary is not None:
        used = [dictionary[int(code)] for code in np.unique(values)]
        return 0, 0.0, 0.0, min(used), max(used)
    least, greatest = values.min().item(), values.max().item()
    if values.dtype == np.bool_:
        return 0, 0.0, 0.0, least, greatest
    if values.dtype == np.float64:
        doubles = values.astype(np.float64, copy=False)
        with np.errstate(over="ignore"):
            return *compensated_sum(doubles), _sum_of_squares(doubles), least, greatest
    integers = values.astype(np.int64, copy=False)
    squares = _sum_of_squares(integers.astype(np.float64))
    return exact_sum(integers, least, greatest), 0.0, squares, least, greatest


def _sum_of_squares(doubles: NDArray[np.float64]) -> float:
    # np.dot would start BLAS threads from 10,000 values on, which costs milliseconds when the cores are busy.
    return float((doubles * doubles).sum())


def value_at(column: "Column", row: int) -> Value:
    """Return a column's value at a non-null row as a Python object."""
    value = column.values[row].item()
    return value if column.dictionary is None else column.dictionary[int(value)]


def _event_key(block: "Block", row: int) -> EventKey:
    return EventKey(int(block.timestamps[row]), int(block.partitions[row]), int(block.offsets[row]))


def _add(left: AttributeSummary, right: AttributeSummary) -> tuple[int | float, float]:
    if isinstance(left.sum, int) and isinstance(right.sum, int):
        return left.sum + right.sum, 0.0
    total, error = two_sum(float(left.sum), float(right.sum))
    if not math.isfinite(total):
        return total, 0.0
    return two_sum(total, error + left.sum_error + right.sum_error)


def _least(left: Value | None, right: Value | None) -> Value | None:
    if left is None or right is None:
        return right if left is None else left
    return min(left, right)  # pyright: ignore[reportOperatorIssue] - an attribute has one type


def _greatest(left: Value | None, right: Value | None) -> Value | None:
    if left is None or right is None:
        return right if left is None else left
    return max(left, right)  # pyright: ignore[reportOperatorIssue] - an attribute has one type


def _first(left: Edge | None, right: Edge | None) -> Edge | None:
    return right if left is None or (right is not None and right.key < left.key) else left


def _last(left: Edge | None, right: Edge | None) -> Edge | None:
    return right if left is None or (right is not None and right.key > left.key) else left


def _pack_attribute(name: str, summary: AttributeSummary) -> "_PackedAttribute":
    return _PackedAttribute(
        name,
        summary.count,
        _pack_sum(summary.sum),
        summary.sum_error,
        summary.sum_of_squares,
        summary.min,
        summary.max,
        _pack_edge(summary.first),
        _pack_edge(summary.last),
    )


def _unpack_attribute(packed: "_PackedAttribute") -> AttributeSummary:
    return AttributeSummary(
        packed.count,
        _unpack_sum(packed.sum),
        packed.sum_error,
        packed.sum_of_squares,
        packed.min,
        packed.max,
        _unpack_edge(packed.first),
        _unpack_edge(packed.last),
    )


def _pack_sum(total: int | float) -> "_PackedSum":
    # An exact sum can exceed msgpack's 64 bits, so it is stored as two numbers.
    return (total >> 32, total & 0xFFFFFFFF) if isinstance(total, int) else total


def _unpack_sum(packed: "_PackedSum") -> int | float:
    return (packed[0] << 32) + packed[1] if isinstance(packed, tuple) else packed


def _pack_edge(edge: Edge | None) -> "_PackedEdge":
    return None if edge is None else (edge.key.timestamp_ms, edge.key.partition, edge.key.offset, edge.value)


def _unpack_edge(packed: "_PackedEdge") -> Edge | None:
    return None if packed is None else Edge(EventKey(packed[0], packed[1], packed[2]), packed[3])


_PackedSum = tuple[int, int] | float
_PackedEdge = tuple[int, int, int, Value] | None


class _PackedAttribute(msgspec.Struct, array_like=True, frozen=True):
    name: str
    count: int
    sum: _PackedSum
    sum_error: float
    sum_of_squares: float
    min: Value | None
    max: Value | None
    first: _PackedEdge
    last: _PackedEdge


class _PackedSummary(msgspec.Struct, array_like=True, frozen=True):
    count: int
    attributes: list[_PackedAttribute]
