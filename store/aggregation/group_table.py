"""Hash aggregation (GROUP BY): the table into which blocks, summaries and partial aggregates are folded."""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

import msgspec
import numpy as np

from ..errors import InvalidQueryError
from ..limits.nonblocking import reserve_memory
from ..model.blocks import Block, BoolArray, Column, Int32Array, Int64Array
from ..model.double_keys import decode_doubles, encode_doubles
from ..model.events import TimeRange
from ..model.queries import Function, Measure
from ..model.schema import AttributeType
from ..model.summaries import Summary
from .accumulators import STATE_WORDS
from .attribute_state import AttributeRows, AttributeState
from .event_references import EventReferences
from .fold import FoldInput, fold_blocks, get_columns, select_rows
from .group_index import GroupIndex
from .string_numbers import StringNumbers
from .value_buffer import ValueBudget
from .windows import FixedWindows, Windows

GROUPS_MAX: Final = 1_000_000
EXPORT_COPIES: Final = 4
"""Exported groups are copied this many times on their way to another node."""
STRING_BYTES: Final = 128
"""The assumed size of a group's key as a Python object in a collection."""
# The functions that need all values of a group at once.
BUFFERING_FUNCTIONS: Final = frozenset((Function.QUANTILE, Function.DISTINCT))
# Calendar windows are listed for the whole range of some blocks if there are at most this many.
LISTED_WINDOWS_MAX: Final = 16_384


class Grouping(msgspec.Struct, frozen=True):
    """The shape of an aggregate query: its windows, and the types of its `by` columns and measured attributes."""

    windows: Windows | None
    by: Mapping[str, AttributeType]
    kinds: Mapping[str, AttributeType]
    measures: Sequence[Measure]


@dataclass(frozen=True, slots=True)
class GroupRows:
    """Groups with their states, independent of any table or block.

    `keys` are distinct and laid out as in `GroupIndex`. The value of a string is an index into its column's `strings`.
    """

    keys: Int64Array
    strings: Mapping[str, Sequence[str]]
    counts: Int64Array
    attributes: Mapping[str, AttributeRows]


class GroupTable:
    """A query's groups with their counts and per-attribute aggregates. Events may be added in any order.

    `capacity` is how many events always fit between calls of `finalize`, or None if no measure buffers values. Only a
    portable table may be exported to another process. The methods raise QueryTooLargeError if there are more than
    GROUPS_MAX groups, if their keys and accumulators take more than `bytes_max`, or if too many values are buffered.
    """

    def __init__(self, grouping: Grouping, *, is_portable: bool = False, bytes_max: int | None = None) -> None:
        self.grouping = grouping
        measures = grouping.measures
        self.attributes = {
            name: AttributeState(
                name, kind, [one for one in measures if one.attribute == name], is_portable=is_portable
            )
            for name, kind in grouping.kinds.items()
        }
        buffers = [buffer for attribute in self.attributes.values() for buffer in attribute.buffers]
        self._budget = ValueBudget(buffers, measures)
        self.capacity = self._budget.capacity
        state_words = sum([STATE_WORDS[one] for attribute in self.attributes.values() for one in attribute.states])
        self._group_bytes = group_bytes = 8 * (2 + 2 * len(grouping.by) + state_words)
        groups_max = GROUPS_MAX if bytes_max is None else min(GROUPS_MAX, max(1, bytes_max // group_bytes))
        self._index = GroupIndex(len(grouping.by), groups_max, group_bytes)
        self._strings = {name: StringNumbers() for name, kind in grouping.by.items() if kind.is_text}
        self._references = EventReferences()
        self.has_edges = any(one.edges for one in self.attributes.values())
        self.is_count_only = grouping.windows is None and not grouping.by and not self.attributes
        if grouping.windows is None and not grouping.by:
            # Such a query has one row even without events.
            self._index.number_keys(np.zeros((1, 1), np.int64))
        self._reserve()

    def __len__(self) -> int:
        return self._index.size

    @property
    def counts(self) -> Int64Array:
        return self._index.counts[: len(self)]

    @property
    def window_starts(self) -> Int64Array:
        return self._index.keys[: len(self), 0]

    def list_by_columns(self) -> list[Column]:
        """Return the value of each `by` column for every group."""
        keys, columns = self._index.keys[: len(self)], list[Column]()
        for i, (name, kind) in enumerate(self.grouping.by.items()):
            is_null = keys[:, 1 + 2 * i] == 0
            values = decode_doubles(keys[:, 2 + 2 * i]) if kind is AttributeType.DOUBLE else keys[:, 2 + 2 * i]
            strings = self._strings[name].strings if name in self._strings else None
            columns.append(Column(values, is_null if is_null.any() else None, strings))
        return columns

    def fold(
        self, blocks: Sequence[Block], masks: Sequence[BoolArray | None], span: TimeRange, *, is_resident: bool = False
    ) -> None:
        """Add the events in `span` that the masks select. Resident blocks stay in memory during the query anyway.

        Raises InvalidQueryError if a calendar window is outside the supported years.
        """
        if not blocks or span.is_empty:
            return
        windows = self.grouping.windows
        if windows is not None and not isinstance(windows, FixedWindows):
            windows = _list_windows(windows, blocks, masks, span)
        by = [self._prepare_column(name, blocks, masks, span) for name in self.grouping.by]
        numbers = None if self.capacity is None else [np.full(len(block), -1, np.int32) for block in blocks]
        first_serial = self._references.add(blocks, is_resident=is_resident) if self.has_edges else 1
        attributes = list(self.attributes.values())
        source = FoldInput(blocks, masks, span, windows, by, numbers, first_serial)
        fold_blocks(source, self._index, attributes, self._references)
        for attribute in attributes:
            attribute.number_new_strings(self._references, first_serial, len(self))
            if numbers is not None:
                for column, own in zip(get_columns(blocks, attribute.name), numbers, strict=True):
                    attribute.buffer_values(column, own)
                self._budget.check()
        self._release_blocks()

    def add_count(self, event_count: int) -> None:
        """Add events to a table that `is_count_only`."""
        self._index.counts[0] += event_count

    def fold_summaries(self, summaries: Mapping[int, Summary]) -> None:
        """Add precomputed summaries by window start (0 without windows). The query must have no `by` columns."""
        if not summaries:
            return
        counts = [one.count for one in summaries.values()]
        attributes = {
            name: state.convert_summaries(counts, [one.attributes[name] for one in summaries.values()])
            for name, state in self.attributes.items()
        }
        self.merge(GroupRows(np.array(list(summaries), np.int64)[:, None], {}, np.array(counts, np.int64), attributes))

    def merge(self, other: GroupRows) -> None:
        """Add the groups of other events, which were exported for the same grouping."""
        keys = other.keys.copy()
        for i, name in enumerate(self.grouping.by):
            if name in self._strings:
                rows = np.flatnonzero(keys[:, 1 + 2 * i])
                keys[rows, 2 + 2 * i] = self._strings[name].number_codes(other.strings[name], keys[rows, 2 + 2 * i])
        groups = self._index.number_keys(keys)
        self._reserve()
        self._index.counts[groups] += other.counts
        for name, attribute in self.attributes.items():
            attribute.merge(groups, other.counts, other.attributes[name], self._references)
            self._budget.check()
        self._release_blocks()

    def export(self) -> GroupRows:
        """Return all groups for `merge`. The table must not have been finalized, and cannot be used afterwards."""
        self._budget.check(is_complete=True)
        reserve_memory(len(self) * (EXPORT_COPIES * self._group_bytes + STRING_BYTES * len(self._strings)))
        keys, strings = self._index.keys[: len(self)].copy(), dict[str, list[str]]()
        for i, name in enumerate(self.grouping.by):
            if name in self._strings:
                known, rows = self._strings[name].strings, np.flatnonzero(keys[:, 1 + 2 * i])
                used, keys[rows, 2 + 2 * i] = np.unique(keys[rows, 2 + 2 * i], return_inverse=True)
                strings[name] = [known[number] for number in used.tolist()]
        attributes = {name: one.export(len(self), self._references) for name, one in self.attributes.items()}
        return GroupRows(keys, strings, self.counts.copy(), attributes)

    def finalize(self) -> None:
        """Finish quantiles and distinct counts for the groups seen so far. Only new groups may follow."""
        self._budget.check(is_complete=True)
        for attribute in self.attributes.values():
            attribute.finalize(len(self))

    def _prepare_column(
        self, name: str, blocks: Sequence[Block], masks: Sequence[BoolArray | None], span: TimeRange
    ) -> tuple[list[Column], list[Int32Array] | None]:
        columns = get_columns(blocks, name)
        if self.grouping.by[name] is AttributeType.DOUBLE:
            return [Column(encode_doubles(column.values), column.is_null) for column in columns], None

        def find_codes(number: int) -> Int32Array:
            column, rows = columns[number], select_rows(blocks[number], masks[number], span)
            present = rows if column.is_null is None else rows[~column.is_null[rows]]
            return column.values[present].astype(np.int32, copy=False)

        return columns, self._strings[name].translate(columns, find_codes) if name in self._strings else None

    def _reserve(self) -> None:
        for attribute in self.attributes.values():
            attribute.reserve(self._index.capacity)

    def _release_blocks(self) -> None:
        if self.has_edges:
            states = [one.states[edge][: len(self)] for one in self.attributes.values() for edge in one.edges]
            self._references.release_unused(states)


def _list_windows(
    windows: Windows, blocks: Sequence[Block], masks: Sequence[BoolArray | None], span: TimeRange
) -> Int64Array:
    """Return the ascending starts of at least the calendar windows that contain selected events."""
    first_ms = max(span.first_ms, min(int(block.timestamps[0]) for block in blocks))
    last_ms = min(span.end_ms - 1, max(int(block.timestamps[-1]) for block in blocks))
    if 0 <= (last_ms - first_ms) // windows.nominal_ms <= LISTED_WINDOWS_MAX:
        # An event that the query does not select may be outside the supported years.
        with suppress(InvalidQueryError):
            return np.array(windows.between(first_ms, last_ms), np.int64)
    parts = [block.timestamps[select_rows(block, mask, span)] for block, mask in zip(blocks, masks, strict=True)]
    timestamps = np.concatenate(parts)
    return np.unique(windows.window_starts(timestamps)) if len(timestamps) else timestamps
