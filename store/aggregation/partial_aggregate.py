"""Partial aggregates: the unfinished result of a query over some sources, and its encoding for other nodes.

A partial aggregate holds values instead of dictionary codes, and event positions instead of references to blocks. Its
encoding is the CRC-32 of the rest (4 bytes, big-endian), followed by a MessagePack `_Packed` whose arrays are raw
little-endian numbers. Decoding validates everything that merging relies on, so a damaged value raises an error.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final
from zlib import crc32

import msgspec
import numpy as np

from ..errors import DamagedPartialError, InvalidQueryError
from ..model.blocks import Int64Array
from ..model.events import TimeRange
from ..model.schema import AttributeType
from .accumulators import EDGES, STATE_WORDS, Accumulator
from .attribute_state import EXPORTED_EDGE_WORDS, AttributeRows, AttributeState
from .group_table import GROUPS_MAX, Grouping, GroupRows, GroupTable
from .value_buffer import VALUES_MAX, BufferedValues, make_limit_error
from .variance import COUNT

FORMAT: Final = 1
CRC_BYTES: Final = 4
# Far more events than a group can have, and little enough that merging cannot overflow a count.
EVENTS_MAX: Final = 1 << 50


class Coverage(msgspec.Struct, frozen=True):
    """What a result needs to know about its sources, besides their groups.

    `span` is the query's time range, clipped to the settled events under `complete=watermark`. `data_span` covers the
    sources that overlap it. `settled_ms` is the watermark, and `late_windows` are the starts of the windows (0 without
    windows) that have events at or below it that no tick has emitted yet.
    """

    span: TimeRange
    data_span: TimeRange
    settled_ms: int
    late_windows: frozenset[int]


@dataclass(frozen=True, slots=True)
class PartialAggregate:
    """The groups of some sources, which merging never changes. `signature` identifies the query and its types."""

    signature: bytes
    coverage: Coverage
    groups: GroupRows


class _PackedBuffer(msgspec.Struct, array_like=True, forbid_unknown_fields=True):
    groups: bytes
    counts: bytes
    values: bytes
    sketches: dict[int, bytes]
    """The groups that a node of release 0.5 has estimated. This release sends none, and accepts none."""


class _PackedAttribute(msgspec.Struct, array_like=True, forbid_unknown_fields=True):
    states: dict[Accumulator, bytes]
    strings: list[bytes]
    quantiles: _PackedBuffer | None
    distinct: _PackedBuffer | None


class _Packed(msgspec.Struct, array_like=True, forbid_unknown_fields=True):
    """`times` has the bounds of both spans, `settled_ms`, and the late windows."""

    format: int
    signature: bytes
    times: bytes
    keys: bytes
    strings: dict[str, list[bytes]]
    counts: bytes
    attributes: dict[str, _PackedAttribute]


def merge_coverage(parts: Sequence[Coverage]) -> Coverage:
    """Combine the coverage of disjoint sets of sources for one query."""
    spans = [one.data_span for one in parts if not one.data_span.is_empty] or [parts[0].data_span]
    return Coverage(
        TimeRange(first_ms=parts[0].span.first_ms, end_ms=max(one.span.end_ms for one in parts)),
        TimeRange(first_ms=min(one.first_ms for one in spans), end_ms=max(one.end_ms for one in spans)),
        min(one.settled_ms for one in parts),
        frozenset[int]().union(*(one.late_windows for one in parts)),
    )


def encode_partial(partial: PartialAggregate) -> bytes:
    coverage, groups = partial.coverage, partial.groups
    bounds = [time_ms for span in (coverage.span, coverage.data_span) for time_ms in (span.first_ms, span.end_ms)]
    attributes = {
        name: _PackedAttribute(
            {accumulator: _pack_words(state) for accumulator, state in one.states.items()},
            _pack_strings(one.strings),
            _pack_buffer(one.quantiles),
            _pack_buffer(one.distinct),
        )
        for name, one in groups.attributes.items()
    }
    packed = _Packed(
        FORMAT,
        partial.signature,
        _pack_words(np.array([*bounds, coverage.settled_ms, *sorted(coverage.late_windows)], np.int64)),
        _pack_words(groups.keys),
        {name: _pack_strings(strings) for name, strings in groups.strings.items()},
        _pack_words(groups.counts),
        attributes,
    )
    body = msgspec.msgpack.encode(packed)
    return crc32(body).to_bytes(CRC_BYTES) + body


def unpack_partial(data: bytes, grouping: Grouping, signature: bytes) -> PartialAggregate:
    """Decode a partial aggregate of the query with this grouping and signature.

    Raises DamagedPartialError or QueryTooLargeError.
    """
    try:
        body = memoryview(data)[CRC_BYTES:]
        _require(crc32(body).to_bytes(CRC_BYTES) == data[:CRC_BYTES], "the checksum does not match")
        packed = msgspec.msgpack.decode(body, type=_Packed)
        _require(packed.format == FORMAT, f"it has format {packed.format} instead of {FORMAT}")
        _require(packed.signature == signature, "it belongs to another query or schema")
        first_ms, end_ms, data_first_ms, data_end_ms, settled_ms, *late = _unpack_words(packed.times).tolist()
        span, data_span = (
            TimeRange(first_ms=first_ms, end_ms=end_ms),
            TimeRange(first_ms=data_first_ms, end_ms=data_end_ms),
        )
        coverage = Coverage(span, data_span, settled_ms, frozenset(late))
        return PartialAggregate(signature, coverage, _unpack_groups(packed, grouping))
    except (ValueError, msgspec.DecodeError, InvalidQueryError) as error:
        raise DamagedPartialError(
            f"Cannot decode a partial aggregate of {len(data)} bytes: {error}. Run the query again."
        ) from error


def _require(is_true: object, fault: str) -> None:
    if not is_true:
        raise ValueError(fault)


def _is_within(numbers: Int64Array, end: int) -> bool:
    return bool(((numbers >= 0) & (numbers < end)).all())


def _pack_words(words: Int64Array) -> bytes:
    return words.astype("<i8", copy=False).tobytes()


def _unpack_words(data: bytes) -> Int64Array:
    return np.frombuffer(data, "<i8").astype(np.int64)


def _pack_strings(strings: Sequence[str]) -> list[bytes]:
    # A record key that is not UTF-8 has surrogates.
    return [one.encode("utf-8", "surrogateescape") for one in strings]


def _unpack_strings(strings: Sequence[bytes], name: str) -> list[str]:
    errors = "surrogateescape" if name == "_key" else "strict"
    return [one.decode("utf-8", errors) for one in strings]


def _pack_buffer(buffer: BufferedValues | None) -> _PackedBuffer | None:
    if buffer is None:
        return None
    groups, counts = buffer.groups.astype(np.int64), buffer.counts.astype(np.int64)
    return _PackedBuffer(_pack_words(groups), _pack_words(counts), _pack_words(buffer.values.view(np.int64)), {})


def _unpack_buffer(packed: _PackedBuffer, group_count: int, dtype: type[np.generic]) -> BufferedValues:
    groups, counts, values = (_unpack_words(one) for one in (packed.groups, packed.counts, packed.values))
    _require(len(values) <= VALUES_MAX and len(groups) == len(counts), "a buffer has the wrong size")
    _require(_is_within(counts, VALUES_MAX + 1) and counts.sum() == len(values), "a buffer's counts do not add up")
    _require(_is_within(groups, group_count), "a buffer names an unknown group")
    return BufferedValues(groups.astype(np.int32), counts.cumsum() - counts, values.view(dtype))


def _unpack_groups(packed: _Packed, grouping: Grouping) -> GroupRows:
    counts = _unpack_words(packed.counts)
    _require(len(counts) <= GROUPS_MAX and _is_within(counts, EVENTS_MAX), "the counts are out of range")
    keys = _unpack_words(packed.keys).reshape(len(counts), 1 + 2 * len(grouping.by))
    strings = {name: _unpack_strings(own, name) for name, own in packed.strings.items()}
    _check_keys(keys, strings, grouping)
    expected = GroupTable(grouping).attributes
    _require(packed.attributes.keys() == expected.keys(), "it has other attributes than the query")
    buffers = [buffer for own in packed.attributes.values() for buffer in (own.quantiles, own.distinct)]
    if any(buffer is not None and buffer.sketches for buffer in buffers):
        raise make_limit_error(grouping.measures)
    attributes = {name: _unpack_attribute(own, expected[name], counts) for name, own in packed.attributes.items()}
    return GroupRows(keys, strings, counts, attributes)


def _check_keys(keys: Int64Array, strings: Mapping[str, Sequence[str]], grouping: Grouping) -> None:
    texts = {name for name, kind in grouping.by.items() if kind.is_text}
    _require(set(strings) == texts, "it has other group columns than the query")
    _require(all(len(set(own)) == len(own) for own in strings.values()), "a string occurs twice")
    starts = keys[:, 0]
    if grouping.windows is None or not len(keys):
        _require(not starts.any(), "it has windows, but the query has none")
    else:
        _require((grouping.windows.window_starts(starts) == starts).all(), "a window is not aligned")
    for i, (name, kind) in enumerate(grouping.by.items()):
        is_present, values = keys[:, 1 + 2 * i], keys[:, 2 + 2 * i]
        _require(_is_within(is_present, 2) and not values[is_present == 0].any(), f"a null of {name} is invalid")
        if kind.is_text or kind is AttributeType.BOOLEAN:
            is_valid = _is_within(values[is_present == 1], len(strings[name]) if kind.is_text else 2)
            _require(is_valid, f"a value of {name} is out of range")
    in_order = keys[np.lexsort(keys.T)]
    _require((in_order[1:] != in_order[:-1]).any(axis=1).all(), "a group occurs twice")


def _unpack_attribute(packed: _PackedAttribute, expected: AttributeState, counts: Int64Array) -> AttributeRows:
    name, size = expected.name, len(counts)
    has_same_buffers = (packed.quantiles is None, packed.distinct is None) == (
        expected.quantiles is None,
        expected.distinct is None,
    )
    _require(packed.states.keys() == expected.states.keys() and has_same_buffers, f"{name} has other aggregates")
    states = {
        one: _unpack_words(data).reshape(size, EXPORTED_EDGE_WORDS if one in EDGES else STATE_WORDS[one])
        for one, data in packed.states.items()
    }
    nulls, strings = states[Accumulator.NULLS][:, 0], _unpack_strings(packed.strings, name)
    _require(((nulls >= 0) & (nulls <= counts)).all(), f"{name} has more nulls than events")
    if Accumulator.VARIANCE in states:
        _require((states[Accumulator.VARIANCE][:, COUNT] == counts - nulls).all(), f"the counts of {name} differ")
    if expected.kind.is_text:
        for edge in expected.edges:
            _require(_is_within(states[edge][counts > nulls, -1], len(strings)), f"a value of {name} is out of range")
    quantiles, distinct = packed.quantiles, packed.distinct
    return AttributeRows(
        states,
        strings,
        None if quantiles is None else _unpack_buffer(quantiles, size, np.float64),
        None if distinct is None else _unpack_buffer(distinct, size, np.int64),
    )
