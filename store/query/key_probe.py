"""Finds the records of those keys that have had one of some values, in a topic with too many keys for a `KeyIndex`.

Each piece of the topic's packs and log has cached *fingerprints*: a hash of 32 bits of each record's key, and one of
its value in the probed column. The values select keys, and the keys select all of their records, so the choice of the
last one is exact. A collision only adds a key. Only the pieces with such a record are read.
"""

# pyarrow's type stubs are incomplete, so these checks are off. This module's own signatures are fully typed.
# pyright: reportUnknownArgumentType=false, reportUnknownMemberType=false, reportUnknownVariableType=false

from collections.abc import Hashable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Final, NamedTuple, cast

import numpy as np
from numpy.typing import NDArray

from ..decoding.change_marks import mark_changes
from ..decoding.record_parts import EncodedRecords
from ..decoding.registry_framing import SCHEMA_ID_HEADERS
from ..limits.nonblocking import before_long_work, reserve_memory
from ..model.block_merge import take_rows
from ..model.blocks import Block, BoolArray, Column
from ..model.dictionaries import encode_spans, make_table
from ..model.events import ALL_TIME
from ..model.field_paths import RecordPart
from ..model.sources import Source
from ..packs.time_scan import PackSource
from ..records.picker import Part
from ..runs.format import str_to_key
from ..runs.predicate_pushdown import KEY, Conditions
from .key_scan import KEY_SCHEMAS_MAX, KeyFacts, KeyScan
from .planner import ScanPlan
from .prefix_cache import PrefixCache
from .version_samples import SAMPLE_ENTRY_BYTES, SampledPiece, find_version_keys, sample_versions

FILTER_BITS: Final = 20
FACTS_BYTES: Final = 512
NULL_FINGERPRINT: Final = np.uint32(0x9E3779B9)
_MULTIPLIER: Final = np.uint64(0x9E3779B97F4A7C15)

Fingerprints = NDArray[np.uint32]


class Probe(NamedTuple):
    """States that a statement needs only the rows whose `column` has a value with one of these fingerprints."""

    column: str
    fingerprints: Fingerprints

    def add_nulls(self) -> "Probe":
        return Probe(self.column, np.append(self.fingerprints, NULL_FINGERPRINT))


class _PieceKeys(NamedTuple):
    """The fingerprints of a piece's keys in event order, the facts about these keys, and the first of them.

    `versions` has the schema versions of the records at some positions.
    """

    fingerprints: Fingerprints
    facts: KeyFacts
    sample: bytes | None
    versions: Mapping[int, int]


class _FingerprintSet:
    """A set with a table of its members' low bits, which rejects most others without a search."""

    def __init__(self, parts: Sequence[Fingerprints]) -> None:
        reserve_memory(3 * sum(part.nbytes for part in parts))
        self._members = np.unique(np.concatenate([np.zeros(0, np.uint32), *parts]))
        self._is_possible = np.zeros(1 << FILTER_BITS, np.bool_)
        self._is_possible[self._members & ((1 << FILTER_BITS) - 1)] = True

    def contains(self, fingerprints: Fingerprints) -> BoolArray:
        mask = self._is_possible.take(fingerprints & ((1 << FILTER_BITS) - 1))
        possible = fingerprints[mask]
        mask[mask] = self._members.take(self._members.searchsorted(possible), mode="clip") == possible
        return mask


def can_probe(plan: ScanPlan) -> bool:
    return plan.remote is None and all(isinstance(source, PackSource) for source in plan.sources)


def compute_fingerprints(column: Column) -> Fingerprints:
    """Hash each value of a column of strings or integers. They are valid in one process, and arbitrary for nulls."""
    if column.dictionary is None:
        return ((column.values.astype(np.uint64) * _MULTIPLIER) >> np.uint64(32)).astype(np.uint32)
    strings, codes = column.dictionary, cast("NDArray[np.int32]", column.values)
    if not len(strings):
        return np.zeros(len(codes), np.uint32)
    # A dictionary may be shared with other blocks, and so be much larger than the column.
    used, positions = np.unique(codes.clip(0, len(strings) - 1), return_inverse=True)
    return _hash_bytes([str_to_key(strings[code]) for code in used.tolist()])[positions]


class ProbeScan(KeyScan):
    """A scan of the keys that a probe selects, in a plan for which `can_probe` holds. Blocks.

    `topic_facts` describes all records, as the facts of a complete scan do.
    """

    def __init__(self, plan: ScanPlan, probe: Probe, cache: PrefixCache) -> None:
        super().__init__(plan)
        self._cache = cache
        self.topic_facts: Final = KeyFacts()
        values = _FingerprintSet([probe.fingerprints])
        selected: list[Fingerprints] = []
        pieces: list[SampledPiece] = []
        for source in cast("Sequence[PackSource]", plan.sources):
            for row, _, _ in source.list_pieces(ALL_TIME):
                before_long_work()
                keys = self._load_keys(source, row)
                _add_facts(self.topic_facts, keys)
                probed = keys.fingerprints if probe.column == KEY else self._load_values(source, row, probe.column)
                selected.append(keys.fingerprints[values.contains(probed)])
                pieces.append(SampledPiece(keys.fingerprints, keys.versions))
        self._keys = _FingerprintSet([*selected, find_version_keys(pieces)])

    def read_keys(self, stored: Source, after: Sequence[int], conditions: Conditions) -> Iterator[Block]:
        del after, conditions
        source = cast("PackSource", stored)
        for row, _, _ in reversed(source.list_pieces(ALL_TIME)):
            before_long_work()
            is_selected = self._keys.contains(self._load_keys(source, row).fingerprints)
            if is_selected.any():
                block, read_parts = source.read_piece(row, None)
                block = take_rows(block, is_selected)
                keys = encode_spans(make_table(), read_parts(block.offsets, [Part.KEY]))
                yield replace(block, columns={KEY: keys})

    def _load_keys(self, source: PackSource, row: int) -> _PieceKeys:
        name = _name_entry(source, row, KEY)
        cached = cast("_PieceKeys | None", self._cache.get(name))
        if cached is not None:
            return cached

        block, read_parts = source.read_piece(row, None)
        keys: Sequence[bytes | None] = []
        versions: dict[int, int] = {}
        if len(block):
            key_spans, values, headers = read_parts(block.offsets, [Part.KEY, Part.VALUE, Part.HEADERS])
            keys = key_spans.to_list()
            schema_ids = EncodedRecords([values], None, [headers]).find_header(SCHEMA_ID_HEADERS[RecordPart.VALUE])
            versions = sample_versions(mark_changes(values, schema_ids))
        present = [key for key in keys if key is not None]
        facts = KeyFacts(len(keys), len(keys) - len(present))
        if facts.keyless_count:
            facts.keyless_at = source.partition, int(block.offsets[[key is None for key in keys]].max())
        if present:
            facts.compare_keys(present)
        found = _PieceKeys(_hash_bytes(keys), facts, present[0] if present else None, versions)
        samples_bytes = 3 * len(found.sample or b"") + SAMPLE_ENTRY_BYTES * len(versions)
        self._cache.put(name, found, found.fingerprints.nbytes + FACTS_BYTES + samples_bytes)
        return found

    def _load_values(self, source: PackSource, row: int, column: str) -> Fingerprints:
        name = _name_entry(source, row, column)
        cached = cast("Fingerprints | None", self._cache.get(name))
        if cached is not None:
            return cached

        block, _ = source.read_piece(row, source.make_decoder([column]))
        found = compute_fingerprints(block.columns[column]) if len(block) else np.zeros(0, np.uint32)
        is_null = block.columns[column].is_null if len(block) else None
        if is_null is not None:
            found[is_null] = NULL_FINGERPRINT
        # Only decoding the records reports missing schemas, and requests them again.
        if not source.missing_schemas:
            self._cache.put(name, found, found.nbytes)
        return found


def _name_entry(source: PackSource, row: int, column: str) -> Hashable:
    return "fingerprints", column, source.identify_joined_piece(row)


def _hash_bytes(values: Sequence[bytes | None]) -> Fingerprints:
    return np.fromiter(map(hash, values), np.int64, len(values)).astype(np.uint32)


def _add_facts(total: KeyFacts, keys: _PieceKeys) -> None:
    facts = keys.facts
    total.read_count += facts.read_count
    total.keyless_count += facts.keyless_count
    total.keyless_at = max(total.keyless_at, facts.keyless_at)
    total.has_mixed_forms |= facts.has_mixed_forms
    total.has_mixed_key_schemas |= facts.has_mixed_key_schemas
    total.key_prefixes = sorted({*total.key_prefixes, *facts.key_prefixes})[:KEY_SCHEMAS_MAX]
    if keys.sample is not None:
        total.compare_keys([keys.sample])
