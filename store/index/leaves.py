"""The leaves of the time index: sorted blocks of one partition with their aggregates, and a level of inner nodes.

These are the two lower levels of a TAB+ tree (Seidemann et al., "ChronicleDB"), with one node per 64 leaves, stored in
flat arrays. Below about 1e8 events, reducing an array is faster than walking a deeper tree. A range summary uses
complete nodes where they fit, and single leaves at both ends. The root is the reduction over all nodes.

The arrays are append-only, so a `LeavesView` of the first n rows never changes.
"""

import math
from bisect import bisect_left
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

from .. import kernel
from ..model.blocks import Block
from ..model.events import EventKey, TimeRange
from ..model.segment_sums import LOW_BITS, Sums, sum_column
from ..model.summaries import (
    EMPTY_ATTRIBUTE,
    AttributeSummary,
    Edge,
    Value,
    merge_attribute,
    summarize_column,
    two_sum,
)
from ..model.time_agreement import TimeProfile

NODE_LEAVES: Final = 64
ROWS_MIN: Final = 16
# Up to this many leaves, one pass over their aggregates is faster than combining nodes with the leaves at both ends.
FLAT_LEAVES_MAX: Final = 1_024

BOUNDS: Final = np.dtype(
    [("count", "i8"), ("first_ms", "i8"), ("last_ms", "i8"), ("first_offset", "i8"), ("last_offset", "i8")]
)
Rows = NDArray[np.void]


class LeafStrings(NamedTuple):
    """The dictionaries, by id, of a string attribute in the first `leaf_count` leaves, and whether it has nulls."""

    leaf_count: int
    dictionaries: Mapping[int, Sequence[str]]
    has_nulls: bool

    def including(self, blocks: Sequence[Block], name: str) -> "LeafStrings":
        dictionaries, has_nulls = dict(self.dictionaries), self.has_nulls
        for block in blocks:
            column = block.columns[name]
            if column.dictionary is not None:
                dictionaries[id(column.dictionary)] = column.dictionary
            has_nulls = has_nulls or (column.is_null is not None and bool(np.count_nonzero(column.is_null)))
        return LeafStrings(self.leaf_count + len(blocks), dictionaries, has_nulls)


class LeafExtents(NamedTuple):
    """Each leaf's first and last timestamp, and the number of events before each leaf and after the last.

    They repeat `bounds` as append-only lists, because a lookup in a list costs a fraction of a numpy call.
    """

    firsts_ms: list[int]
    lasts_ms: list[int]
    starts: list[int]


@dataclass(frozen=True, slots=True)
class LeavesView:
    """An immutable view of the first `count` leaves, which are in event order, and of the nodes above them."""

    blocks: Sequence[Block]
    count: int
    bounds: Rows
    leaves: Mapping[str, Rows]
    nodes: Mapping[str, Rows]
    # Filled on demand, and shared by all views of the same leaves.
    known_strings: dict[str, LeafStrings]
    known_times: dict[str, tuple[int, TimeProfile]]
    extents: LeafExtents

    @property
    def event_count(self) -> int:
        return self.extents.starts[self.count]

    def overlapping_rows(self, span: TimeRange) -> tuple[int, int]:
        """Return the range [first, end) of the leaves whose time bounds overlap `span`."""
        first = bisect_left(self.extents.lasts_ms, span.first_ms, 0, self.count)
        return first, bisect_left(self.extents.firsts_ms, span.end_ms, first, self.count)

    def strings(self, name: str) -> LeafStrings:
        """Return the dictionaries of a string attribute in these leaves, and possibly in those appended since."""
        known = self.known_strings.get(name) or LeafStrings(0, {}, has_nulls=False)
        if known.leaf_count < self.count:
            known = self.known_strings[name] = known.including(self.blocks[known.leaf_count : self.count], name)
        return known

    def count_events(self, first: int, end: int) -> int:
        return self.extents.starts[end] - self.extents.starts[first]

    def summarize(self, attribute: str, partition: int, first: int, end: int) -> AttributeSummary:
        """Aggregate an attribute over the leaves [first, end), using nodes if there are many."""
        leaves, nodes = self.leaves[attribute], self.nodes[attribute]
        first_node, end_node = -(-first // NODE_LEAVES), end // NODE_LEAVES
        if first_node >= end_node or end - first <= FLAT_LEAVES_MAX:
            return reduce_rows(leaves[first:end], partition)
        parts = (
            reduce_rows(leaves[first : first_node * NODE_LEAVES], partition),
            reduce_rows(nodes[first_node:end_node], partition),
            reduce_rows(leaves[end_node * NODE_LEAVES : end], partition),
        )
        return merge_attribute(merge_attribute(parts[0], parts[1]), parts[2])


class Leaves:
    """An append-only sequence of leaf blocks. One thread owns it, but any thread may read its views."""

    __slots__ = (
        "_blocks",
        "_bounds",
        "_count",
        "_extents",
        "_leaves",
        "_node_count",
        "_nodes",
        "_partition",
        "_strings",
        "_times",
        "_view",
    )

    def __init__(self, partition: int, dtypes: Mapping[str, np.dtype[np.void]], rows: int = ROWS_MIN) -> None:
        """Create an empty sequence. `dtypes` has the `row_dtype` of each attribute to aggregate."""
        self._partition = partition
        self._blocks: list[Block] = []
        self._count = 0
        self._node_count = 0
        self._view: LeavesView | None = None
        self._strings: dict[str, LeafStrings] = {}
        self._times: dict[str, tuple[int, TimeProfile]] = {}
        self._bounds = np.zeros(rows, BOUNDS)
        self._extents = LeafExtents([], [], [0])
        self._leaves: dict[str, Rows] = {name: np.zeros(rows, dtype) for name, dtype in dtypes.items()}
        self._nodes: dict[str, Rows] = {
            name: np.zeros(rows // NODE_LEAVES + 1, dtype) for name, dtype in dtypes.items()
        }

    def __len__(self) -> int:
        return self._count

    @property
    def blocks(self) -> Sequence[Block]:
        return self._blocks

    def view(self) -> LeavesView:
        count, nodes = self._count, self._node_count
        if self._view is not None and self._view.count == count:
            return self._view
        self._view = LeavesView(
            self._blocks,
            count,
            self._bounds[:count],
            {name: rows[:count] for name, rows in self._leaves.items()},
            {name: rows[:nodes] for name, rows in self._nodes.items()},
            self._strings,
            self._times,
            self._extents,
        )
        return self._view

    def append(self, block: Block) -> None:
        """Append a block as a new leaf. Its events must all follow those of the last leaf."""
        row = self._count
        ts, offsets = block.timestamps, block.offsets
        assert len(block), "a leaf must not be empty"
        assert row == 0 or ts[0] >= self._bounds[row - 1]["last_ms"], (
            "a leaf must not begin before the previous one ends"
        )
        self._reserve(row + 1)
        self._blocks.append(block)
        self._bounds[row] = (len(block), ts[0], ts[-1], offsets.min(), offsets.max())
        self._add_extents(self._bounds[row : row + 1])
        for name, rows in self._leaves.items():
            rows[row] = _to_row(summarize_column(block, block.columns[name]), rows.dtype)
        self._count = row + 1
        self._complete_nodes(self._count // NODE_LEAVES)

    def extend(self, other: "Leaves", first: int, end: int) -> None:
        """Append the leaves [first, end) of `other`, reusing their aggregates."""
        row = self._count
        view = other.view()
        self._reserve(row + end - first)
        self._blocks += view.blocks[first:end]
        self._count = row + end - first
        self._bounds[row : self._count] = view.bounds[first:end]
        self._add_extents(view.bounds[first:end])
        for name, rows in self._leaves.items():
            rows[row : self._count] = view.leaves[name][first:end]
        first_node, end_node = -(-first // NODE_LEAVES), end // NODE_LEAVES
        self._complete_nodes(first_node)
        if row == first and self._node_count < end_node:
            # The leaves keep their row numbers, so their nodes can be copied too.
            for name, rows in self._nodes.items():
                rows[first_node:end_node] = view.nodes[name][first_node:end_node]
            self._node_count = end_node
        self._complete_nodes(self._count // NODE_LEAVES)

    def _add_extents(self, bounds: Rows) -> None:
        firsts_ms, lasts_ms, starts = self._extents
        firsts_ms += bounds["first_ms"].tolist()
        lasts_ms += bounds["last_ms"].tolist()
        starts += (bounds["count"].cumsum() + starts[-1]).tolist()

    def _reserve(self, count: int) -> None:
        while count > len(self._bounds):
            self._bounds = _grow(self._bounds)
            self._leaves = {name: _grow(rows) for name, rows in self._leaves.items()}
            self._nodes = {name: _grow(rows) for name, rows in self._nodes.items()}

    def _complete_nodes(self, limit: int) -> None:
        """Compute the aggregates of the nodes below index `limit` whose leaves are all present."""
        for node in range(self._node_count, min(limit, self._count // NODE_LEAVES)):
            leaves = slice(node * NODE_LEAVES, (node + 1) * NODE_LEAVES)
            for name, rows in self._leaves.items():
                self._nodes[name][node] = _to_row(reduce_rows(rows[leaves], self._partition), rows.dtype)
            self._node_count = node + 1


def row_dtype(*, is_double: bool) -> np.dtype[np.void]:
    """Return the numpy row type that holds one attribute's aggregates for a leaf or node.

    For doubles, `sum` is the rounded sum and `rest` its error. For longs, they are the sum shifted right by 32 and its
    lower 32 bits, so that sums of up to 2^31 events cannot overflow.
    """
    value = "f8" if is_double else "i8"
    return np.dtype(
        [
            ("count", "i8"), ("sum", value), ("rest", value), ("squares", "f8"), ("least", value), ("greatest", value),
            ("first_ms", "i8"), ("first_offset", "i8"), ("first", value),
            ("last_ms", "i8"), ("last_offset", "i8"), ("last", value),
        ]
    )  # fmt: skip


def reduce_rows(rows: Rows, partition: int) -> AttributeSummary:
    """Merge rows of aggregates, which must be in event order, into one attribute summary."""
    is_double = rows.dtype["sum"].kind == "f"
    merged = _sum_leaves(rows, is_double) if kernel.compiled is None else kernel.compiled.sum_leaves(rows, is_double)
    if merged is None:
        return EMPTY_ATTRIBUTE
    count, first_row, last_row, (total, rest, squares, least, greatest) = merged
    if isinstance(total, int):
        total, rest = (total << LOW_BITS) + rest, 0.0
    elif math.isfinite(total):
        total, rest = two_sum(total, rest)
    first_ms, first_offset, first = rows.item(first_row)[-6:-3]
    last_ms, last_offset, last = rows.item(last_row)[-3:]
    return AttributeSummary(
        count,
        total,
        rest,
        squares,
        least,
        greatest,
        Edge(EventKey(first_ms, partition, first_offset), first),
        Edge(EventKey(last_ms, partition, last_offset), last),
    )


def _sum_leaves(rows: Rows, is_double: bool) -> tuple[int, int, int, Sums] | None:
    """Return the count, the first and last row with values, and the sums. This is the twin of C's `sum_leaves`."""
    present: list[int] = np.flatnonzero(rows["count"]).tolist()
    if not present:
        return None
    rows = rows[present]
    with np.errstate(over="ignore"):
        total, rest = sum_column(rows["sum"])[:2] if is_double else (int(rows["sum"].sum()), 0)
        if math.isfinite(total):
            rest += rows["rest"].sum().item()
        sums = total, rest, float(rows["squares"].sum()), rows["least"].min().item(), rows["greatest"].max().item()
    return int(rows["count"].sum()), present[0], present[-1], sums


def _to_row(summary: AttributeSummary, dtype: np.dtype[np.void]) -> tuple[Value, ...]:
    if summary.first is None or summary.last is None:
        return (0,) * len(dtype.names or ())
    if isinstance(summary.sum, int):
        total, rest = summary.sum >> 32, summary.sum & 0xFFFFFFFF
    else:
        total, rest = summary.sum, summary.sum_error
    first, last = summary.first, summary.last
    return (
        summary.count, total, rest, summary.sum_of_squares, summary.min or 0, summary.max or 0,
        first.key.timestamp_ms, first.key.offset, first.value,
        last.key.timestamp_ms, last.key.offset, last.value,
    )  # fmt: skip


def _grow(rows: Rows) -> Rows:
    grown = np.zeros(2 * len(rows), rows.dtype)
    grown[: len(rows)] = rows
    return grown
