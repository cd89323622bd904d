"""Reduces a topic to the last record of each key, in log order, without the keys that a tombstone has deleted.

One scan of all keys chooses the records. The result is a `ScanPlan` that has only those, so every query runs on it
unchanged, and its filters apply after the choice. Those on the key also apply before it, which has the same result.

Offsets order the records of a partition. If a key is in several partitions, the last records of these compete in event
order. Keys are compared by a digest of 128 bits, so their length does not matter. The digests fall into buckets,
which are sorted one at a time. If the node lacks the memory for all buckets, each of several scans fills some of them.

If the keys are not all written in one form, `find_spellings` scans them again and compares their contents.
"""

# pyarrow's type stubs are incomplete, so these checks are off. This module's own signatures are fully typed.
# pyright: reportUnknownArgumentType=false, reportUnknownMemberType=false, reportUnknownVariableType=false

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from hashlib import blake2b
from itertools import groupby
from typing import Any, Final, NamedTuple, cast

import numpy as np
from numpy.typing import NDArray

from ..decoding.key_spellings import KEY_HEADER, compile_form, list_key_texts, read_key
from ..decoding.lenient_json import REGISTRY_PREFIX_BYTES
from ..decoding.schema_cache import SchemaCache, SchemaId
from ..errors import DamagedValueError, MissingSchemaError, QueryTooLargeError, UnreadableSchemaError
from ..index.filtered_source import FilteredSource
from ..limits.nonblocking import before_long_work, measure_room, reserve_memory
from ..model.blocks import Block, BoolArray, Int32Array, Int64Array
from ..model.events import Record, TimeRange
from ..model.queries import AnyOf, EventsQuery, Filter
from ..model.sources import Source
from ..runs.format import to_int64
from ..runs.predicate_pushdown import EVENT_KEY_COLUMNS, KEY
from .arrow_results import EventsStream
from .planner import ScanPlan
from .prefetch import iter_prefetched
from .remote_source import RemoteSource, read_event_keys

KEYS_MAX: Final = 1 << 23
"""The candidates that one scan may hold, however much memory is free."""
RESULT_KEYS_MAX: Final = 10_000_000
BUCKET_COUNT: Final = 32
SORTED_COPIES: Final = 3
BUFFERED_MIN: Final = 1 << 16
DIGEST_BYTES: Final = 16
KEY_SCHEMAS_MAX: Final = 16
_CONNECT_START: Final = b'{"schema":{'
_CONNECT_PAYLOAD: Final = b',"payload":'
_QUERY: Final = EventsQuery(columns=(*EVENT_KEY_COLUMNS, KEY, "_value"))
_PLACE: Final = np.dtype([("source", "i4"), ("partition", "i4"), ("offset", "i8"), ("time_ms", "i8")])
_CANDIDATE: Final = np.dtype([("high", "u8"), ("low", "u8"), ("is_deleted", "?"), ("place", _PLACE)])

Rows = NDArray[np.void]


class Conflicts(NamedTuple):
    """The keys that have several last records, not all of them tombstones, and the place of one such record."""

    key_count: int = 0
    at: tuple[int, int] = (-1, -1)

    def add(self, rows: Rows) -> "Conflicts":
        """Add the conflicts among last records that are sorted by the high half of their digests."""
        digests = rows["high"]
        found = rows[np.isin(digests, digests[1:][digests[1:] == digests[:-1]]) & ~rows["is_deleted"]]
        if not len(found):
            return self
        place = found["place"][0]
        return Conflicts(
            self.key_count + len(np.unique(found["high"])), (int(place["partition"]), int(place["offset"]))
        )


class LatestRecords(NamedTuple):
    """The chosen records. Of `read_count` records, `keyless_count` had no key, such as the one at `keyless_at`.

    `has_mixed_key_schemas` means that keys in Kafka Connect's JSON state different schemas. `key_schema_ids` has
    some registry ids with which keys seem to begin. Binary numbers can look the same. `spread` counts the keys
    that are in several partitions.
    """

    plan: ScanPlan
    read_count: int
    keyless_count: int
    keyless_at: tuple[int, int]
    has_mixed_key_schemas: bool
    key_schema_ids: Sequence[int]
    spread: Conflicts
    has_mixed_forms: bool


def select_latest(plan: ScanPlan, conditions: Sequence[Filter] = ()) -> LatestRecords:
    """Choose the last record of each key. The plan must cover all time. Blocks.

    Keys that cannot meet the `conditions` may be omitted. The caller still applies all of them to the result.
    """
    chosen: list[Rows] = []
    scan, spread = _KeyScan(plan, conditions), Conflicts()
    for rows in scan.iter_buckets():
        spread, last = spread.add(rows), _keep_newest(rows)
        places = last["place"][~last["is_deleted"]]
        chosen.append(places[_number_logs(places).argsort()])
        if sum(map(len, chosen)) > RESULT_KEYS_MAX:
            raise QueryTooLargeError(
                f"The topic has more than {RESULT_KEYS_MAX:,} current keys, which is the limit of __latest. Filter by"
                " _key, or query the topic itself."
            )
    return LatestRecords(
        replace(plan, sources=[*_select_sources(plan.sources, chosen)]),
        scan.read_count,
        scan.keyless_count,
        scan.keyless_at,
        scan.has_mixed_key_schemas,
        [int.from_bytes(one) for one in scan.key_prefixes],
        spread,
        scan.has_mixed_forms,
    )


def find_spellings(
    plan: ScanPlan, conditions: Sequence[Filter], registered: SchemaCache
) -> tuple[Conflicts, set[SchemaId]]:
    """Count the keys whose content has several spellings. Also return some schemas that keys needed. Blocks."""
    scan, found = _ContentScan(plan, conditions, registered), Conflicts()
    for rows in scan.iter_buckets():
        found = found.add(_keep_newest(rows))
    return found, scan.missing_schemas


def _select_key_conditions(conditions: Sequence[Filter]) -> list[Filter]:
    """Return what the conditions require of the key alone. That holds for all records of a key or for none."""
    selected: list[Filter] = []
    for one in conditions:
        if not isinstance(one, AnyOf):
            selected += [one] if one.attribute == KEY else []
            continue
        alternatives = [_select_key_conditions(alternative) for alternative in one.alternatives]
        if all(alternatives):
            selected += alternatives[0] if len(alternatives) == 1 else [AnyOf(alternatives)]
    return selected


def _select_sources(sources: Sequence[Source], chosen: Sequence[Rows]) -> Iterator[Source]:
    """Restrict the sources to the chosen places. Each array of those is sorted by source and partition."""
    logs = np.unique(np.concatenate([np.unique(_number_logs(one)) for one in chosen]))
    bounds = [_number_logs(one).searchsorted(np.append(logs, np.iinfo(np.int64).max)) for one in chosen]
    for number, own in groupby(enumerate(cast("list[int]", logs.tolist())), lambda log: log[1] >> 32):
        places = {
            log & 0xFFFF_FFFF: [
                one[at[i] : at[i + 1]] for one, at in zip(chosen, bounds, strict=True) if at[i] < at[i + 1]
            ]
            for i, log in own
        }
        yield SelectedSource(sources[number], places)


def _number_logs(places: Rows) -> Int64Array:
    return places["source"].astype(np.int64) << 32 | places["partition"]


class _KeyScan:
    """Reads the keys of a plan. The counts are those of the last scan."""

    def __init__(self, plan: ScanPlan, conditions: Sequence[Filter]) -> None:
        self._plan = plan
        self._query = replace(_QUERY, conditions=_select_key_conditions(conditions))
        self.read_count = self.keyless_count = 0
        self.keyless_at = -1, -1
        self.has_mixed_key_schemas = False
        self.key_prefixes: list[bytes] = []
        self._key_schema = b""
        self.has_mixed_forms = False
        self._form: re.Pattern[bytes] | None = None

    def iter_buckets(self) -> Iterator[Rows]:
        """Yield the last record of each key in each partition, sorted by digest within each bucket."""
        buckets: list[list[Rows]] = []
        for number in range(BUCKET_COUNT):
            buckets = buckets or self._fill_buckets(number)
            yield _keep_highest_offsets(buckets.pop(0))

    def _fill_buckets(self, first: int) -> list[list[Rows]]:
        """Return the candidates of the buckets from number `first` on, for as many as fit in memory."""
        buckets: list[list[Rows]] = [[np.empty(0, _CANDIDATE)] for _ in range(first, BUCKET_COUNT)]
        for rows in self._read_buffered():
            numbers = (rows["high"] % BUCKET_COUNT).astype(np.uint8)
            for number, parts in enumerate(buckets, first):
                parts.append(rows[numbers == number])
                if sum(map(len, parts[1:])) > len(parts[0]) // 2:
                    parts[:] = [_keep_highest_offsets(parts)]
            count = sum(len(one) for parts in buckets for one in parts)
            # The rest of the room is for the chosen records, and for other queries.
            if count > BUFFERED_MIN and (count > KEYS_MAX or measure_room() < count * _CANDIDATE.itemsize // 2):
                del buckets[max(1, len(buckets) * 3 // 4) :]
        return buckets

    def _read_buffered(self) -> Iterator[Rows]:
        buffered: list[Rows] = []
        count = 0
        for rows in self._read_candidates():
            buffered.append(rows)
            if (count := count + len(rows)) > BUFFERED_MIN:
                reserve_memory(2 * count * _CANDIDATE.itemsize)
                yield np.concatenate(buffered)
                buffered, count = [], 0
        if buffered:
            yield np.concatenate(buffered)

    def _read_candidates(self) -> Iterator[Rows]:
        self.read_count = self.keyless_count = 0
        for number, source in enumerate(iter_prefetched(self._plan.sources)):
            for batch in EventsStream(replace(self._plan, sources=[source]), self._query):
                before_long_work()
                self.read_count += len(batch)
                if batch[KEY].null_count:
                    keyless = batch.filter(batch[KEY].is_null())
                    self.keyless_count += len(keyless)
                    self.keyless_at = keyless["_partition"][-1].as_py(), keyless["_offset"][-1].as_py()
                keyed = batch.filter(batch[KEY].is_valid()) if batch[KEY].null_count else batch
                if len(keyed):
                    rows = np.empty(len(keyed), _CANDIDATE)
                    rows["high"], rows["low"] = self._digest_keys(keyed).T
                    rows["is_deleted"] = to_int64(keyed["_value"].is_null())
                    place = rows["place"]
                    place["time_ms"], place["partition"], place["offset"] = read_event_keys(keyed)
                    place["source"] = number
                    yield rows

    def _digest_keys(self, batch: Any) -> NDArray[np.uint64]:  # noqa: ANN401 - pyarrow's types are incomplete
        keys = batch[KEY].dictionary_encode()
        distinct: list[bytes] = keys.dictionary.to_pylist()
        self._compare_key_schemas(distinct)
        self._form = self._form or compile_form(distinct[0])
        self.has_mixed_forms = self.has_mixed_forms or not all(map(self._form.fullmatch, distinct))
        return _digest(distinct)[to_int64(keys.indices)]

    def _compare_key_schemas(self, keys: Sequence[bytes]) -> None:
        """Note a change of schema. Other kinds of keys cost two comparisons for each batch."""
        if keys[0].startswith(b"\0") and len(self.key_prefixes) < KEY_SCHEMAS_MAX:
            found = {key[:REGISTRY_PREFIX_BYTES] for key in keys if len(key) > REGISTRY_PREFIX_BYTES and not key[0]}
            self.key_prefixes = sorted(found.union(self.key_prefixes))[:KEY_SCHEMAS_MAX]
        if not self._key_schema and keys[0].startswith(_CONNECT_START) and _CONNECT_PAYLOAD in keys[0]:
            self._key_schema = keys[0].partition(_CONNECT_PAYLOAD)[0]
        if self._key_schema and not self.has_mixed_key_schemas:
            self.has_mixed_key_schemas = not all(key.startswith(self._key_schema) for key in keys)


class _ContentScan(_KeyScan):
    """A scan in which the high half of a digest stands for the key's content, as an erasure compares it."""

    def __init__(self, plan: ScanPlan, conditions: Sequence[Filter], registered: SchemaCache) -> None:
        super().__init__(plan, conditions)
        self._query = replace(self._query, columns=(*(_QUERY.columns or ()), "_headers"))
        self._registered = registered
        self.missing_schemas: Final = set[SchemaId]()

    def _digest_keys(self, batch: Any) -> NDArray[np.uint64]:  # noqa: ANN401 - pyarrow's types are incomplete
        ids = [{one["key"]: one["value"] for one in own or ()}.get(KEY_HEADER) for own in batch["_headers"].to_pylist()]
        pairs = [*zip(batch[KEY].to_pylist(), ids, strict=True)]
        contents, digests = {one: self._normalize(*one) for one in dict.fromkeys(pairs)}, super()._digest_keys(batch)
        digests[:, 0] = _digest([contents[one] for one in pairs])[:, 0]
        return digests

    def _normalize(self, key: bytes, header: bytes | None) -> bytes:
        try:
            content = read_key(key, header, self._registered)
        except (MissingSchemaError, DamagedValueError, UnreadableSchemaError) as error:
            if isinstance(error, MissingSchemaError) and len(self.missing_schemas) < KEY_SCHEMAS_MAX:
                self.missing_schemas.add(error.schema_id)
            return key
        return key if content is None else next(iter(list_key_texts(content)), key)


def _digest(keys: Sequence[bytes]) -> NDArray[np.uint64]:
    digests = [blake2b(key, digest_size=DIGEST_BYTES).digest() for key in keys]
    return np.frombuffer(b"".join(digests), np.uint64).reshape(-1, 2)


def _keep_newest(rows: Rows) -> Rows:
    return _keep_last(rows, [rows["high"], rows["low"]], [rows["place"]["time_ms"], rows["place"]["partition"]])


def _keep_highest_offsets(parts: Sequence[Rows]) -> Rows:
    reserve_memory(SORTED_COPIES * sum(one.nbytes for one in parts))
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


class SelectedSource(FilteredSource):
    """The events of a source at some places. Each partition has those in several non-empty arrays."""

    def __init__(self, source: Source, places: Mapping[int, Sequence[Rows]]) -> None:
        super().__init__(source, ())
        self._offsets: dict[int, Int64Array] = {}
        self._times_ms: dict[int, Int64Array] = {}
        edges_ms: list[int] = []
        for partition, parts in places.items():
            is_remote = isinstance(self.unfiltered, RemoteSource)
            reserve_memory(sum(one["offset"].nbytes for one in parts) * (SORTED_COPIES if is_remote else 1))
            times_ms = np.concatenate([one["time_ms"] for one in parts])
            edges_ms += times_ms.min(), times_ms.max()
            if is_remote:
                self._times_ms[partition] = times_ms[np.concatenate([one["offset"] for one in parts]).argsort()]
            del times_ms
            self._offsets[partition] = np.concatenate([one["offset"] for one in parts])
            self._offsets[partition].sort()
        self._count, self._span = sum(map(len, self._offsets.values())), _cover(np.array(edges_ms))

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
