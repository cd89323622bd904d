"""Scans a topic's keys for the candidates of `__latest`: records that may be the last of their key in a partition.

The scan goes backwards, so that most records are rejected by their key and offset, and their values are never read.
Candidates have a digest of 128 bits in place of their key, so its length does not matter.
"""

# pyarrow's type stubs are incomplete, so these checks are off. This module's own signatures are fully typed.
# pyright: reportUnknownArgumentType=false, reportUnknownMemberType=false, reportUnknownVariableType=false

import re
from collections.abc import Callable, Container, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from hashlib import blake2b
from typing import Any, Final, cast

import numpy as np
from numpy.typing import NDArray

from ..decoding.change_marks import CONNECTOR_HEADER, ChangeMarks, mark_changes
from ..decoding.key_spellings import KEY_HEADER, compile_form, list_key_texts, read_key
from ..decoding.lenient_json import REGISTRY_PREFIX_BYTES
from ..decoding.registry_framing import SCHEMA_ID_HEADERS
from ..decoding.schema_cache import SchemaCache, SchemaId
from ..encoding.arrow_buffers import find_nulls
from ..errors import DamagedValueError, MissingSchemaError, UnreadableSchemaError
from ..index.filtered_source import FilteredSource, get_stored
from ..limits.nonblocking import before_long_work, reserve_memory
from ..model.block_merge import slice_block, take_rows
from ..model.blocks import Block, BoolArray, Int64Array
from ..model.dictionaries import add_strings, make_table
from ..model.events import ALL_TIME
from ..model.field_paths import RecordPart
from ..model.queries import EventsQuery, Filter
from ..model.sources import Source
from ..packs.time_scan import PackSource
from ..runs.format import ROW_GROUP_EVENTS, column_to_spans, to_int64
from ..runs.predicate_pushdown import EVENT_KEY_COLUMNS, KEY, Conditions
from ..runs.reader import RunFile
from ..runs.run_records import RunRecords
from ..runs.schema_evolution import EvolvedRun
from .arrow_results import EventsStream
from .block_access import scan_source_by_time
from .payloads import fetch_pieces, read_arrays
from .planner import ScanPlan
from .prefetch import iter_prefetched
from .remote_source import read_event_keys

BUFFERED_MIN: Final = 1 << 16
DIGEST_BYTES: Final = 16
KEY_SCHEMAS_MAX: Final = 16
_CONNECT_START: Final = b'{"schema":{'
_CONNECT_PAYLOAD: Final = b',"payload":'
SORTED_COPIES: Final = 3
REMEMBERED_BYTES_MAX: Final = 24 << 20
PLACE: Final = np.dtype([("time_ms", "i8"), ("partition", "i4"), ("offset", "i8")])
CANDIDATE: Final = np.dtype(
    [
        ("high", "u8"),
        ("low", "u8"),
        ("place", PLACE),
        ("version", "u4"),
        ("hints", "u1"),
        ("is_deleted", "?"),
        ("is_chosen", "?"),
        ("is_conflict", "?"),
    ]
)
"""`version`, `hints` and `is_deleted` are the record's `ChangeMarks`."""

Rows = NDArray[np.void]


@dataclass(slots=True)
class KeyFacts:
    """Of `read_count` records, `keyless_count` had no key, such as the one at `keyless_at`.

    `has_mixed_key_schemas` means that keys in Kafka Connect's JSON state different schemas. `key_prefixes` has some
    registry ids with which keys seem to begin. Binary numbers can look the same.
    """

    read_count: int = 0
    keyless_count: int = 0
    keyless_at: tuple[int, int] = (-1, -1)
    has_mixed_key_schemas: bool = False
    key_prefixes: Sequence[bytes] = ()
    has_mixed_forms: bool = False
    missing_schemas: frozenset[SchemaId] = frozenset()
    _key_schema: bytes = b""
    _form: re.Pattern[bytes] | None = None

    def compare_keys(self, keys: Sequence[bytes]) -> None:
        """Note a change of form or schema."""
        self._form = self._form or compile_form(keys[0])
        self.has_mixed_forms = self.has_mixed_forms or not all(map(self._form.fullmatch, keys))
        if keys[0].startswith(b"\0") and len(self.key_prefixes) < KEY_SCHEMAS_MAX:
            found = {key[:REGISTRY_PREFIX_BYTES] for key in keys if len(key) > REGISTRY_PREFIX_BYTES and not key[0]}
            self.key_prefixes = sorted(found.union(self.key_prefixes))[:KEY_SCHEMAS_MAX]
        if not self._key_schema and keys[0].startswith(_CONNECT_START) and _CONNECT_PAYLOAD in keys[0]:
            self._key_schema = keys[0].partition(_CONNECT_PAYLOAD)[0]
        if self._key_schema and not self.has_mixed_key_schemas:
            self.has_mixed_key_schemas = not all(key.startswith(self._key_schema) for key in keys)


class KeyScan:
    """Reads the keys that meet some conditions. `facts` describes the records so far."""

    columns: Sequence[str] = KEY, "_value", "_headers"
    cache_name = "_keys"

    def __init__(self, plan: ScanPlan, conditions: Sequence[Filter] = ()) -> None:
        self.plan: Final = plan
        self.facts = KeyFacts()
        self.conditions: Final = conditions

    def read_candidates(self, after: Sequence[int] = (), known_runs: Container[object] = ()) -> Iterator[Rows]:
        """Yield the candidates from the offsets `after` on. The `known_runs` have only earlier records."""
        buffered: list[Rows] = []
        count = 0
        for events, arrays in self._read_records(after, known_runs):
            before_long_work()
            buffered.append(self._make_candidates(events, arrays))
            if (count := count + len(events)) > BUFFERED_MIN:
                reserve_memory(2 * count * CANDIDATE.itemsize)
                yield concat_rows(buffered)
                buffered, count = [], 0
        yield concat_rows(buffered)

    def reduce(self, parts: Sequence[Rows]) -> Rows:
        """Return the last record of each key in each partition.

        Each key's newest one is marked as chosen, unless it is a deletion. Where several compete that are not all
        deletions, one is marked as a conflict.
        """
        reserve_memory(SORTED_COPIES * sum(one.nbytes for one in parts))
        rows = concat_rows(parts)
        rows = rows.take(rows["high"].argsort())
        rows["is_chosen"], rows["is_conflict"] = ~rows["is_deleted"], False
        is_repeated = _find_repeated(rows["high"])
        last = rows.compress(is_repeated)
        last = last.take(_find_last([last["high"], last["low"], last["place"]["partition"]], [last["place"]["offset"]]))
        is_newest, place = np.zeros(len(last), np.bool_), last["place"]
        is_newest[_find_last([last["high"], last["low"]], [place["time_ms"], place["partition"]])] = True
        last["is_chosen"] &= is_newest
        rivals = np.flatnonzero(is_newest | (not isinstance(self, ContentScan)))
        rivals = rivals[_find_repeated(last["high"][rivals]) & ~last["is_deleted"][rivals]]
        last["is_conflict"][rivals[np.unique(last["high"][rivals], return_index=True)[1]]] = True
        return concat_rows([rows.compress(~is_repeated), last])

    def _read_records(self, after: Sequence[int], known_runs: Container[object]) -> Iterator[tuple[Block, list[Any]]]:
        if self.plan.remote is not None:
            query = EventsQuery(columns=(*EVENT_KEY_COLUMNS, *self.columns), conditions=self.conditions)
            for batch in EventsStream(self.plan, query):
                self.facts.read_count += len(batch)
                yield Block(*read_event_keys(batch)), [batch[name] for name in self.columns]
            return
        conditions, highest = Conditions(self.conditions, None), _HighestRanks(self._get_ranks)
        for source in iter_prefetched([one for one in self.plan.sources[::-1] if identify_run(one) not in known_runs]):
            for found in self.read_keys(get_stored(source), after, conditions):
                before_long_work()
                block = take_rows(found, source.is_visible(found)) if isinstance(source, FilteredSource) else found
                if len(block := take_rows(block, conditions.evaluate(block)) if conditions and block else block):
                    self.facts.read_count += len(block)
                    block = take_rows(block, highest.add(block))
                    yield from fetch_pieces(len(block), partial(self._fetch, source, block), ROW_GROUP_EVENTS)

    def _get_ranks(self, block: Block) -> Int64Array:
        """Return the numbers by which the records of a key compete within a partition."""
        return block.offsets

    def read_keys(self, stored: Source, after: Sequence[int], conditions: Conditions) -> Iterator[Block]:
        if isinstance(stored, PackSource):
            return stored.iter_keys(after[stored.partition] if after else 0)
        newer = FilteredSource(stored, after) if after else stored
        return (one.load([KEY]) for one in scan_source_by_time(self.plan, newer, ALL_TIME, conditions, descending=True))

    def _fetch(self, source: Source, block: Block, at: slice) -> tuple[Block, list[Any]]:
        events = slice_block(block, at.start, at.stop)
        return events, read_arrays(source, events, self.columns)

    def _make_candidates(self, events: Block, arrays: Sequence[Any]) -> Rows:
        rows = np.zeros(len(events), CANDIDATE)
        rows["is_deleted"], rows["version"], rows["hints"] = mark_values(arrays[1], arrays[2])
        place = rows["place"]
        place["time_ms"], place["partition"], place["offset"] = events.timestamps, events.partitions, events.offsets
        if (is_keyless := find_nulls(arrays[0])) is not None:
            self.facts.keyless_count += arrays[0].null_count
            self.facts.keyless_at = max(self.facts.keyless_at, place[is_keyless][-1].item()[1:])
            rows, arrays = rows.compress(~is_keyless), [one.filter(arrays[0].is_valid()) for one in arrays]
        if len(rows):
            rows["high"], rows["low"] = self._digest_keys(arrays).T
        return rows

    def _digest_keys(self, arrays: Sequence[Any]) -> NDArray[np.uint64]:
        keys = arrays[0].dictionary_encode()
        self.facts.compare_keys(distinct := cast("list[bytes]", column_to_spans(keys.dictionary).to_list()))
        return digest_keys(distinct)[to_int64(keys.indices)]


class ContentScan(KeyScan):
    """A scan in which the high half of a digest stands for the key's content, as an erasure compares it.

    The spellings of a content compete, instead of the partitions of a key.
    """

    def __init__(self, plan: ScanPlan, conditions: Sequence[Filter], registered: SchemaCache) -> None:
        super().__init__(plan, conditions)
        self.cache_name = f"_contents {hash(frozenset(registered.kinds))}"
        self._registered = registered

    def _digest_keys(self, arrays: Sequence[Any]) -> NDArray[np.uint64]:
        ids = [{one["key"]: one["value"] for one in own or ()}.get(KEY_HEADER) for own in arrays[2].to_pylist()]
        pairs = [*zip(arrays[0].to_pylist(), ids, strict=True)]
        contents, digests = {one: self._normalize(*one) for one in dict.fromkeys(pairs)}, super()._digest_keys(arrays)
        digests[:, 0] = digest_keys([contents[one] for one in pairs])[:, 0]
        return digests

    def _normalize(self, key: bytes, header: bytes | None) -> bytes:
        try:
            content = read_key(key, header, self._registered)
        except (MissingSchemaError, DamagedValueError, UnreadableSchemaError) as error:
            if isinstance(error, MissingSchemaError) and len(self.facts.missing_schemas) < KEY_SCHEMAS_MAX:
                self.facts.missing_schemas |= {error.schema_id}
            return key
        return key if content is None else next(iter(list_key_texts(content)), key)


class NewestScan(KeyScan):
    """A scan of the same keys as another one, which finds each key's newest record by time instead of its last."""

    cache_name = "_newest"

    def __init__(self, scan: KeyScan) -> None:
        super().__init__(scan.plan, scan.conditions)
        self._scan = scan

    def reduce(self, parts: Sequence[Rows]) -> Rows:
        reserve_memory(SORTED_COPIES * sum(one.nbytes for one in parts))
        return select_newest(concat_rows(parts))

    def read_keys(self, stored: Source, after: Sequence[int], conditions: Conditions) -> Iterator[Block]:
        return self._scan.read_keys(stored, after, conditions)

    def _get_ranks(self, block: Block) -> Int64Array:
        return block.timestamps


class _HighestRanks:
    """The highest rank so far of each key in each partition. It forgets all of them when it is full."""

    def __init__(self, get_ranks: Callable[[Block], Int64Array]) -> None:
        self._get_ranks = get_ranks
        self._clear()

    def _clear(self) -> None:
        self._keys, self._slots, self._ranks = make_table(), make_table(), np.zeros(0, np.int64)

    def add(self, block: Block) -> BoolArray:
        """Return a mask of the block's records that no known one replaces. Those without a key are among them."""
        if self._keys.size_bytes + self._slots.size_bytes > REMEMBERED_BYTES_MAX:
            self._clear()
        keys = block.columns[KEY]
        codes, is_null = add_strings(self._keys, keys.dictionary or (), keys.values, keys.is_null), keys.is_null
        pairs = np.column_stack([codes if is_null is None else np.where(is_null, -1, codes), block.partitions])
        edges = np.arange(len(block) + 1) * pairs.strides[0]
        slots = np.frombuffer(self._slots.add_spans(pairs.tobytes(), edges[:-1], edges[1:]), np.int32).astype(np.intp)
        if len(self._slots) > len(self._ranks):
            reserve_memory(self._keys.size_bytes + self._slots.size_bytes)
            self._ranks = np.append(self._ranks, np.full(len(self._slots), np.iinfo(np.int64).min))
        ranks = self._get_ranks(block)
        np.maximum.at(self._ranks, slots, ranks)
        return (self._ranks[slots] == ranks) | (False if is_null is None else is_null)


def mark_values(values: Any, headers: Any) -> ChangeMarks:  # noqa: ANN401 - Arrow arrays
    import pyarrow as pa

    if not len(headers.values):
        return mark_changes(column_to_spans(values))
    records = RunRecords(len(headers), lambda _: pa.chunked_array([headers]))
    schema_ids = records.find_header(SCHEMA_ID_HEADERS[RecordPart.VALUE])
    return mark_changes(column_to_spans(values), schema_ids, records.find_header(CONNECTOR_HEADER))


def digest_keys(keys: Sequence[bytes]) -> NDArray[np.uint64]:
    digests = [blake2b(key, digest_size=DIGEST_BYTES).digest() for key in keys]
    return np.frombuffer(b"".join(digests), np.uint64).reshape(-1, 2)


def identify_run(source: Source) -> str | None:
    run = stored.file if isinstance(stored := get_stored(source), EvolvedRun) else stored
    return run.description.sha256 if isinstance(run, RunFile) else None


def concat_rows(parts: Sequence[Rows]) -> Rows:
    """Concatenate contiguous candidates. NumPy would copy them field by field."""
    return np.frombuffer(bytearray().join([one.view(np.uint8).data for one in parts]), CANDIDATE)


def select_newest(rows: Rows) -> Rows:
    """Return the last of each key's rows in event order. The result is sorted by digest."""
    place = rows["place"]
    return rows.take(_find_last([rows["high"], rows["low"]], [place["time_ms"], place["partition"], place["offset"]]))


def _find_repeated(ordered: NDArray[np.uint64]) -> BoolArray:
    is_repeated = np.zeros(len(ordered), np.bool_)
    is_repeated[1:] = ordered[1:] == ordered[:-1]
    return is_repeated | np.roll(is_repeated, -1)


def _find_last(groups: Sequence[NDArray[Any]], ranks: Sequence[NDArray[Any]]) -> NDArray[np.intp]:
    """Return the row with the highest rank in each group, in the order of the groups."""
    order = np.lexsort([*groups, *ranks][::-1])
    is_last = np.zeros(len(order), np.bool_)
    is_last[-1:] = True
    for column in groups:
        ordered = column[order]
        is_last[:-1] |= ordered[:-1] != ordered[1:]
    return order[is_last]
