"""Reduces a topic to the last record of each key, in log order, without the keys that a tombstone has deleted.

One scan of all keys chooses the records. The result is a `ScanPlan` that has only those, so every query runs on it
unchanged, and its filters apply after the choice.

Offsets order the records of a partition. If a key is in several partitions, the last records of these compete in event
order. Keys are compared by a digest of 128 bits, so their length does not matter. If there are more than `KEYS_MAX`,
each of several scans takes a range of the digests.
"""

# pyarrow's type stubs are incomplete, so these checks are off. This module's own signatures are fully typed.
# pyright: reportUnknownArgumentType=false, reportUnknownMemberType=false, reportUnknownVariableType=false

from collections.abc import Iterator, Sequence
from dataclasses import replace
from hashlib import blake2b
from typing import Any, Final, NamedTuple, cast

import numpy as np
from numpy.typing import NDArray

from ..decoding.lenient_json import REGISTRY_PREFIX_BYTES
from ..errors import QueryTooLargeError
from ..index.filtered_source import FilteredSource
from ..limits.nonblocking import before_long_work
from ..model.blocks import Block, BoolArray, Int32Array, Int64Array
from ..model.events import Record, TimeRange
from ..model.queries import EventsQuery
from ..model.sources import Source
from ..runs.format import to_int64
from ..runs.predicate_pushdown import EVENT_KEY_COLUMNS, KEY
from .arrow_results import EventsStream
from .planner import ScanPlan
from .prefetch import iter_prefetched
from .remote_source import RemoteSource, read_event_keys

KEYS_MAX: Final = 1 << 21
RESULT_KEYS_MAX: Final = 10_000_000
"""The chosen records take 24 bytes each, and about three times that while they are sorted."""
BUFFERED_MIN: Final = 1 << 17
DIGEST_BYTES: Final = 16
WORD_MAX: Final = (1 << 64) - 1
KEY_SCHEMAS_MAX: Final = 16
_CONNECT_START: Final = b'{"schema":{'
_CONNECT_PAYLOAD: Final = b',"payload":'
_QUERY: Final = EventsQuery(columns=(*EVENT_KEY_COLUMNS, KEY, "_value"))
_PLACE: Final = np.dtype([("source", "i4"), ("partition", "i4"), ("offset", "i8"), ("time_ms", "i8")])
_CANDIDATE: Final = np.dtype([("high", "u8"), ("low", "u8"), ("is_deleted", "?"), ("place", _PLACE)])

Rows = NDArray[np.void]


class LatestRecords(NamedTuple):
    """The chosen records. Of `read_count` records, `keyless_count` had no key, such as the one at `keyless_at`.

    `has_mixed_key_schemas` means that keys in Kafka Connect's JSON state different schemas. `key_schema_ids` has
    some registry ids with which keys seem to begin. Binary numbers can look the same.
    """

    plan: ScanPlan
    read_count: int
    keyless_count: int
    keyless_at: tuple[int, int]
    has_mixed_key_schemas: bool
    key_schema_ids: Sequence[int]


def select_latest(plan: ScanPlan) -> LatestRecords:
    """Choose the last record of each key. The plan must cover all time. Blocks."""
    chosen: list[Rows] = []
    scan, first = _KeyScan(plan), 0
    while first <= WORD_MAX:
        rows, last = scan.find_last_records(first)
        rows = _keep_last(rows, [rows["high"], rows["low"]], [rows["place"]["time_ms"], rows["place"]["partition"]])
        chosen.append(rows["place"][~rows["is_deleted"]])
        if sum(map(len, chosen)) > RESULT_KEYS_MAX:
            raise QueryTooLargeError(
                f"The topic has more than {RESULT_KEYS_MAX:,} current keys, which is the limit of __latest. Query the"
                " topic itself, with a filter on _key or _ts."
            )
        first = last + 1
    places = np.concatenate(chosen)
    places = places[np.lexsort((places["offset"], places["partition"], places["source"]))]
    sources = [SelectedSource(plan.sources[one["source"][0]], one) for one in _split_by(places, "source")]
    return LatestRecords(
        replace(plan, sources=sources),
        scan.read_count,
        scan.keyless_count,
        scan.keyless_at,
        scan.has_mixed_key_schemas,
        [int.from_bytes(one) for one in scan.key_prefixes],
    )


class _KeyScan:
    """Reads the keys of a plan. The counts are those of the last scan."""

    def __init__(self, plan: ScanPlan) -> None:
        self._plan = plan
        self.read_count = self.keyless_count = 0
        self.keyless_at = -1, -1
        self.has_mixed_key_schemas = False
        self.key_prefixes: list[bytes] = []
        self._key_schema = b""

    def find_last_records(self, first: int) -> tuple[Rows, int]:
        """Return the last record of each key in each partition, for the digests from `first` to the returned one."""
        kept, last = np.empty(0, _CANDIDATE), WORD_MAX
        buffered: list[Rows] = []
        buffered_count = 0
        for rows in self._read_candidates():
            buffered.append(rows[(rows["high"] >= first) & (rows["high"] <= last)])
            buffered_count += len(buffered[-1])
            if buffered_count > max(BUFFERED_MIN, len(kept) // 2):
                kept, buffered, buffered_count = _keep_highest_offsets([kept, *buffered]), [], 0
                if len(kept) > KEYS_MAX:
                    last = int(kept["high"][KEYS_MAX * 3 // 4])
                    kept = kept[kept["high"] <= last]
        return _keep_highest_offsets([kept, *buffered]), last

    def _read_candidates(self) -> Iterator[Rows]:
        self.read_count = self.keyless_count = 0
        for number, source in enumerate(iter_prefetched(self._plan.sources)):
            for batch in EventsStream(replace(self._plan, sources=[source]), _QUERY):
                before_long_work()
                self.read_count += len(batch)
                if batch[KEY].null_count:
                    keyless = batch.filter(batch[KEY].is_null())
                    self.keyless_count += len(keyless)
                    self.keyless_at = keyless["_partition"][-1].as_py(), keyless["_offset"][-1].as_py()
                keyed = batch.filter(batch[KEY].is_valid()) if batch[KEY].null_count else batch
                keys = cast("Any", keyed[KEY]).dictionary_encode()
                distinct: list[bytes] = keys.dictionary.to_pylist()
                if digests := [blake2b(key, digest_size=DIGEST_BYTES).digest() for key in distinct]:
                    self._compare_key_schemas(distinct)
                    rows = np.empty(len(keyed), _CANDIDATE)
                    words = np.frombuffer(b"".join(digests), np.uint64).reshape(-1, 2)
                    rows["high"], rows["low"] = words[to_int64(keys.indices)].T
                    rows["is_deleted"] = to_int64(keyed["_value"].is_null())
                    place = rows["place"]
                    place["time_ms"], place["partition"], place["offset"] = read_event_keys(keyed)
                    place["source"] = number
                    yield rows

    def _compare_key_schemas(self, keys: Sequence[bytes]) -> None:
        """Note a change of schema. Other kinds of keys cost two comparisons for each batch."""
        if keys[0].startswith(b"\0") and len(self.key_prefixes) < KEY_SCHEMAS_MAX:
            found = {key[:REGISTRY_PREFIX_BYTES] for key in keys if len(key) > REGISTRY_PREFIX_BYTES and not key[0]}
            self.key_prefixes = sorted(found.union(self.key_prefixes))[:KEY_SCHEMAS_MAX]
        if not self._key_schema and keys[0].startswith(_CONNECT_START) and _CONNECT_PAYLOAD in keys[0]:
            self._key_schema = keys[0].partition(_CONNECT_PAYLOAD)[0]
        if self._key_schema and not self.has_mixed_key_schemas:
            self.has_mixed_key_schemas = not all(key.startswith(self._key_schema) for key in keys)


def _keep_highest_offsets(parts: Sequence[Rows]) -> Rows:
    rows = np.concatenate(parts)
    return _keep_last(rows, [rows["high"], rows["low"], rows["place"]["partition"]], [rows["place"]["offset"]])


def _keep_last(rows: Rows, groups: Sequence[NDArray[Any]], ranks: Sequence[NDArray[Any]]) -> Rows:
    """Return the row with the highest rank in each group, in the order of the groups."""
    order = np.lexsort([*groups, *ranks][::-1])
    is_last = np.zeros(len(rows), np.bool_)
    is_last[-1:] = True
    for column in groups:
        ordered = column[order]
        is_last[:-1] |= ordered[:-1] != ordered[1:]
    return rows[order[is_last]]


def _split_by(places: Rows, field: str) -> list[Rows]:
    return np.split(places, np.flatnonzero(np.diff(places[field])) + 1) if len(places) else []


class SelectedSource(FilteredSource):
    """The events of a source at some places, which are sorted by partition and offset."""

    def __init__(self, source: Source, places: Rows) -> None:
        super().__init__(source, ())
        parts = {int(one["partition"][0]): one for one in _split_by(places, "partition")}
        self._offsets: dict[int, Int64Array] = {number: one["offset"].copy() for number, one in parts.items()}
        self._times_ms: dict[int, Int64Array] = {number: one["time_ms"].copy() for number, one in parts.items()}
        self._count, self._span = len(places), _cover(places["time_ms"])

    @property
    def count(self) -> int:
        return self._count

    @property
    def span(self) -> TimeRange:
        return self._span

    def is_visible(self, block: Block) -> BoolArray:
        return self._has_any(block.partitions, block.offsets, block.offsets)

    def classify(self, partitions: Int64Array, firsts: Int64Array, lasts: Int64Array) -> tuple[BoolArray, BoolArray]:
        return np.zeros(len(partitions), np.bool_), ~self._has_any(partitions, firsts, lasts)

    def records(self, partitions: Int32Array, offsets: Int64Array) -> list[Record]:
        if not isinstance(self.unfiltered, RemoteSource) or not len(offsets):
            return self.unfiltered.records(partitions, offsets)
        # Without their time range, the other nodes would scan the whole topic for each batch of records.
        times_ms = [
            self._times_ms[one][own.searchsorted(offsets[partitions == one])] for one, own in self._offsets.items()
        ]
        return self.unfiltered.records(partitions, offsets, _cover(np.concatenate(times_ms)))

    def _has_any(self, partitions: Int32Array | Int64Array, firsts: Int64Array, lasts: Int64Array) -> BoolArray:
        """Return a mask of the partitions' offset ranges [first, last] that contain a selected event."""
        has_any = np.zeros(len(partitions), np.bool_)
        for partition, offsets in self._offsets.items():
            rows = partitions == partition
            has_any[rows] = offsets.searchsorted(firsts[rows], "left") < offsets.searchsorted(lasts[rows], "right")
        return has_any


def _cover(times_ms: Int64Array) -> TimeRange:
    return TimeRange(first_ms=int(times_ms.min()), end_ms=int(times_ms.max()) + 1)
