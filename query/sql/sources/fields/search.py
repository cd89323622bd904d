"""Finds the fields that names mean in a topic's records, and types that fit their values. It blocks.

A sample of the newest records and of others across the time range gives most fields. The decoder searches more records
for the remaining names. It then checks the types, because a sample proves nothing.
"""

# pyarrow carries partial types:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from copy import copy
from dataclasses import replace
from functools import cache, partial
from hashlib import blake2b
from itertools import pairwise
from typing import Any, Final, NamedTuple

import numpy as np

from store.decoding.connect_types import ENVELOPE_PAYLOAD, find_envelope_type, holds_decimals, parse_decimal
from store.decoding.faults import VALUE_FAULTS
from store.decoding.stated_types import NUMBERS, combine_types
from store.inspection.causes import infer_kind, normalize_steps
from store.inspection.documents import as_object, is_declarable, show_value
from store.inspection.field_binder import bind_field
from store.inspection.field_inference import (
    FoundField,
    apply_type,
    find_number_unit,
    fit_numbers,
    has_identifier_name,
)
from store.inspection.located_records import SampledRecord
from store.inspection.samples import Sample
from store.inspection.verdicts import are_strays
from store.model.blocks import BoolArray, Column
from store.model.declarations import implied_path
from store.model.events import ALL_TIME, TimeRange
from store.model.field_paths import PATH_STEPS_MAX, FieldPath, Step
from store.model.fields import AttributeType, Field
from store.model.queries import Order
from store.query.planner import ScanPlan, data_span, intersect
from store.query.range_samples import spread
from store.query.record_blocks import RecordBlock

from ....decoding.decoder import FaultCount, FaultCounts, Misfit, RecordDecoder, SchemaUses, Tally
from ....decoding.edge_scan import SEARCHED, UNLIMITED, EdgeScan, Limit, read_batches, scan_edge
from ....decoding.fidelity import DIFFERENT, Fidelity, to_text
from ....decoding.field_uses import Use
from ....decoding.reader import Reading
from ....number_texts import NUMBER
from ...syntax.syntax_tree import fold_name
from .rewriting import NamedField
from .usual_types import (
    ValueCounts,
    choose_usual_field,
    has_labels,
    has_mostly_words,
    is_really_mixed,
    is_word,
    list_mixed_examples,
    needs_numbers,
    needs_text,
    omit_markers,
)


class Mixed(NamedTuple):
    """Why a field is text, and the types of values that it is known to have."""

    cause: str
    kinds: Collection[AttributeType]


class _SampledText(NamedTuple):
    """What the sample of a text field has, in case that the statement needs numbers."""

    numbers: Field
    has_words: bool
    has_only_markers: bool


NEWEST: Final = Limit(200, 2 << 20)
GAP_RECORDS_MAX: Final = 32
"""The number of records without a field in which its other spellings are sought, besides those of the sample."""
SLICE_COUNT: Final = 8
SLICE: Final = Limit(25, 256 << 10)
VERIFIED: Final = Limit(100_000, 64 << 20)
COUNTED: Final = Limit(10_000_000, float("inf"))
"""The most records in which faults are counted, so that a lookup does not become a scan of a large topic."""
HITS_MAX: Final = 20
"""The number of records from which the type of a field is inferred that only the search has found."""
LISTED_NAMES_MAX: Final = 4_096
OUTCOME_BYTES: Final = 4_096
SPELLINGS_MAX: Final = 8
_ANY_FIELD: Final = {"any": Field(AttributeType.LONG, FieldPath(("",)))}


class FieldSearch:
    """The fields of one topic for one statement.

    `found` has them by the names that the statement uses. After a failed search, `seen` has the names of all sampled
    fields. `mixed` has the reason for each field that is text only because no other type holds its values.
    `searched_count` is the length of the longest search, and `is_exhausted` is false if one has ended at its limit.
    """

    def __init__(self, decoder: RecordDecoder) -> None:
        self.decoder: Final = decoder
        self.declared: Final = {
            *map(fold_name, () if decoder.topic.schema is None else decoder.topic.schema.attributes)
        }
        self.found: Final[dict[str, NamedField]] = {}
        self.seen: Final[dict[str, None]] = {}
        self.mixed: Final[dict[str, Mixed]] = {}
        self.spellings: Final[dict[str, dict[FieldPath, FaultCount]]] = {}
        """The other spellings of each field, with the sampled records that have them in its place."""
        self.partly_converted: Final = set[str]()
        """The fields of text that have any number or boolean, even a stray."""
        self.searched_count = 0
        self.is_exhausted = True
        self.is_verified = False
        """Whether the types have been checked against every record of the time range."""
        self._load_sample: Callable[[], Sample] | None = None
        self._load_own_sample: Callable[[], Sample] | None = None
        self._texts: dict[str, _SampledText] = {}
        self._gaps: dict[str, Reading] = {}
        """For each field that is often null, the checked records that have the most nulls."""
        self._may_have_exact = False
        self._null_only: dict[str, NamedField] = {}
        self._prefixes: dict[tuple[Step, ...], None] = {(): None}

    def sample(self, scan: ScanPlan, span: TimeRange, names: Collection[str]) -> None:
        """Look for the names in a sample of a time range."""
        parts, decoder = [*_list_sampled_parts(scan, span)], self.decoder
        uses: SchemaUses = {}
        # Only the outcome of a statement's first sample depends on nothing but the key.
        shared, key = None if self._load_sample else scan.cache, None
        self._load_sample = cache(partial(_read_sample, decoder, scan, parts, uses))
        self._load_own_sample = self._load_own_sample or self._load_sample
        outcome = (
            self.found, self.mixed, self.spellings, self._texts, self._null_only, self._prefixes, decoder.fidelities
        )  # fmt: skip
        settings = decoder.describe_settings()
        if shared is not None:
            blocks = [[one.identify() for one in scan_edge(scan, *part)] for part in parts]
            key = blake2b(repr((blocks, sorted(names), sorted(self.declared), settings)).encode()).digest()
            if (cached := shared.get_many([key])[0]) and decoder.try_repeat(cached[0]):
                for own, known in zip(outcome, _copy_outcome(cached[1]), strict=True):
                    own.update(known)
                return
        self._infer(sample := self._load_sample(), names)
        if shared is not None and not sample.missing_schemas and settings == decoder.describe_settings():
            shared.put(key, (uses, _copy_outcome(outcome)), OUTCOME_BYTES * (len(names) + len(uses)))

    def search(self, scan: ScanPlan, span: TimeRange, names: Collection[str]) -> None:
        """Look for the names, as they are spelled, in the newest records of a time range."""
        probes = {
            f"{number} {name}": (name, path)
            for name in names
            for number, path in enumerate(
                self._list_paths(self._null_only[name].name if name in self._null_only else name)
            )
        }
        fields = {key: Field(AttributeType.JSON, one[1]) for key, one in probes.items()}
        faults: FaultCounts = {}
        for reading in (edge := EdgeScan(self.decoder, scan, span, SEARCHED)).read(fields):
            self.decoder.count_faults(reading.verdicts, faults)
            if not reading.misfits and not _list_present(reading):
                continue
            decoded = self.decoder.decode(batch := reading.fetch_newest_first(), fields)
            for key, (name, path) in probes.items():
                is_null = decoded.columns[key].is_null
                is_hit = np.ones(len(batch), np.bool_) if is_null is None else ~is_null
                rows = np.flatnonzero(is_hit | decoded.is_mistyped.get(key, False))[:HITS_MAX].tolist()
                if rows and name not in self.found:
                    hits = self.decoder.make_sample([*self.decoder.iter_records(batch, rows)])
                    self._infer(hits, {one for one, _ in probes.values()})
                    self.found.setdefault(name, NamedField(name, Field(AttributeType.DOUBLE, path)))
            for key in [key for key, one in probes.items() if one[0] in self.found]:
                del probes[key], fields[key]
        if self._load_sample and not self.found.keys() >= {*names}:
            paths = (one.field.path for one in self.decoder.find_fields(self._load_sample()))
            self.seen.update((join_path(path), None) for path in paths if is_declarable(path))
        self.searched_count = max(self.searched_count, min(edge.count, SEARCHED.event_count or 0))
        self.is_exhausted &= edge.is_complete

    def list_untyped(self) -> list[str]:
        """Return the names whose sampled values are all markers, which a field of any type may have."""
        return [name for name, text in self._texts.items() if text.has_only_markers]

    def disregard_other_ranges(self, names: Collection[str]) -> None:
        """Base the warnings about some fields on the statement's own range, although others have given their types."""
        if not names or self._load_own_sample is None:
            return
        for name in names:
            self.mixed.pop(name, None)
            self.spellings.pop(name, None)
        self._find_spellings_in(self._load_own_sample(), names)

    def list_respelled(self) -> list[str]:
        """Return the names that have been found only in another case."""
        return [name for name, one in (self._null_only | self.found).items() if one.name != name]

    def list_unsearched(self) -> list[FieldPath]:
        """Return the exact paths of the names that mean a field in another case, if older records may have them."""
        return [path for name in self.list_respelled() for path in self._list_paths(name) if self._may_have_exact]

    def prefer_exact(self, scan: ScanPlan, span: TimeRange, *, is_exhaustive: bool) -> None:
        """Replace each field that has been found in another case, if the records have the name as it is."""
        probes = {path.text: (name, path) for name in self.list_respelled() for path in self._list_paths(name)}
        fields = {key: Field(AttributeType.JSON, path) for key, (_, path) in probes.items()}
        readings = (edge := EdgeScan(self.decoder, scan, span, UNLIMITED if is_exhaustive else SEARCHED)).read(fields)
        for batch in map(Reading.fetch_newest_first, filter(_list_present, readings)):
            for key, column in self.decoder.decode(batch, fields).columns.items():
                rows = range(len(batch)) if column.is_null is None else np.flatnonzero(~column.is_null).tolist()
                if rows and (name := probes[key][0]) in self.list_respelled():
                    for known in (self.found, self.mixed, self.spellings, self._texts):
                        known.pop(name, None)
                    self._infer(self.decoder.make_sample([*self.decoder.iter_records(batch, rows[:HITS_MAX])]), [name])
            if not self.list_respelled():
                break
        self._may_have_exact = not edge.is_complete

    def adopt_types(self, other: FieldSearch, scan: ScanPlan, names: Collection[str], *, is_exhaustive: bool) -> None:
        """Infer the types of some mixed fields again from fewer records, with a search that has seen no others."""
        other.sample(scan, ALL_TIME, names)
        other.search(scan, ALL_TIME, {*names} - other.found.keys())
        for name in names:
            path = (known := self.found[name]).field.path
            if name not in other.found or other.found[name].field.path != path:
                has_numbers = name in self.mixed and not NUMBERS.isdisjoint(self.mixed[name].kinds)
                other.found[name] = known._replace(field=Field(AttributeType.LONG, path)) if has_numbers else known
                other.mixed.pop(name, None)
            other.set_use(name, self.decoder.fidelities[path].use)
        other.verify(scan, ALL_TIME, names, is_exhaustive=is_exhaustive)
        for name in {*names} - other.mixed.keys():
            self.found[name], path = other.found[name], other.found[name].field.path
            self.decoder.fidelities[path] = other.decoder.fidelities[path]
            self.mixed.pop(name, None)

    def accept_null_fields(self) -> None:
        """Take the fields that the records have, but only with the value null, as text."""
        self.found.update(self._null_only | self.found)

    def set_use(self, name: str, use: Use) -> None:
        """Record what the statement does with a field."""
        self.decoder.fidelities[self.found[name].field.path].use |= use

    def verify(self, scan: ScanPlan, span: TimeRange, names: Collection[str], *, is_exhaustive: bool) -> None:
        """Correct the types of these fields by the newest records of a time range, or by all of them.

        They are also bound to the writer schemas, as attributes are when they are declared.
        """
        check = partial(self._check, scan, span, is_exhaustive=is_exhaustive)
        counts = check(names)
        # Text is the last resort, so a field that has just become numbers can still return to it.
        for retype in (self._try_numbers, self._try_text):
            retyped = [name for name in names if retype(name, counts[name])]
            if retyped:
                counts |= check(retyped)
        for name in names:
            self._note_mixture(name, counts[name])

    def count_spellings(self, scan: ScanPlan, span: TimeRange, names: Collection[str]) -> None:
        """Count the other spellings of these fields in a time range, since a sample cannot show them to be strays."""
        for name in (self._gaps.keys() & names) - self.spellings.keys():
            self._search_gap(name, self._gaps.pop(name), scan)
        used_paths = {self.found[name].field.path for name in names}
        for name in self.spellings.keys() & names:
            counts = {path: 0 for path in self.spellings[name] if path not in used_paths}
            if not counts:
                continue
            own = self.found[name].field.path
            fields = {path.text: Field(AttributeType.JSON, path) for path in (own, *counts)}
            edge = EdgeScan(self.decoder, scan, span, COUNTED)
            for reading in edge.read(fields):
                is_set = {key: _mask_values(column) for key, column in reading.columns.items()}
                for path in counts:
                    counts[path] += int(np.count_nonzero(is_set[path.text] & ~is_set[own.text]))
            for path, count in counts.items():
                sampled = self.spellings[name][path]
                if count >= sampled.count:
                    self.spellings[name][path] = replace(sampled, count=count, total=edge.count)

    def _search_gap(self, name: str, reading: Reading, scan: ScanPlan) -> None:
        """Seek other spellings where a field is null, because the sample can miss the time in which they were used."""
        records = reading.records
        if scan.cache is None or not isinstance(records, RecordBlock):
            self._find_spellings_in_nulls(name, reading)
            return
        key = records.identify(), "one spelling", self.found[name].field.path, self.decoder.describe_settings()
        if scan.cache.get_many([key])[0]:
            return
        self._find_spellings_in_nulls(name, reading)
        if name not in self.spellings:
            scan.cache.put(key, True, OUTCOME_BYTES)

    def _find_spellings_in_nulls(self, name: str, reading: Reading) -> None:
        null_rows = np.flatnonzero(~_mask_values(reading.columns[name]))
        rows: list[int] = null_rows[spread(len(null_rows), GAP_RECORDS_MAX)].tolist()
        batch = reading.records.fetch() if isinstance(reading.records, RecordBlock) else reading.records
        records = [*self.decoder.iter_records(batch, rows)]
        self._find_spellings_in(self.decoder.make_sample(records), [name])
        if self.spellings.pop(name, None) is None:
            return
        # Only the other records can show that these are two fields.
        sampled = () if self._load_own_sample is None else self._load_own_sample().records
        unique = {(one.partition, one.record.offset): one for one in (*sampled, *records)}
        self._find_spellings_in(self.decoder.make_sample([*unique.values()]), [name])

    def _find_spellings_in(self, sample: Sample, names: Collection[str]) -> None:
        documents = [*map(sample.read, range(len(sample)))]
        self._find_spellings([*names], self._find_leaves(sample, names), sample.records, documents)

    def _check(
        self, scan: ScanPlan, span: TimeRange, names: Collection[str], *, is_exhaustive: bool
    ) -> dict[str, ValueCounts]:
        """Widen the types of these fields until no value is a misfit, and count their values."""
        self._bind(names)
        changed = set[str]()
        faults: FaultCounts = {}
        tallies = dict.fromkeys(names, Tally())
        gaps: dict[str, tuple[int, Reading]] = {}
        # The search for the names may have left the range, and an earlier check has had other types.
        self.decoder.forget_faults([*VALUE_FAULTS, *names])
        edge = EdgeScan(self.decoder, scan, span, UNLIMITED if is_exhaustive else VERIFIED)
        fields, writer_count = self._get_fields(names), self.decoder.writer_count
        unquoted = [name for name in names if not self._get_fidelity(name).has_quoted]
        for first in edge.read(fields):
            readings: Iterable[Reading] = [first]
            if self.decoder.writer_count > writer_count:
                self._bind(names)
                fields.update(self._get_fields(names))
                readings, writer_count = edge.reader.read(first.records, fields), self.decoder.writer_count
            for reading in readings:
                changed |= {one.name for one in reading.misfits if one.wider is not None}
                for one in reading.misfits:
                    self._widen(one)
                fields.update(self._get_fields(names))
                self.decoder.count_faults(reading.verdicts, faults)
                for verdict in reading.verdicts:
                    tallies |= {name: tallies[name].add(tally) for name, tally in verdict.tallies.items()}
                    for name, tally in verdict.tallies.items():
                        null_count = verdict.record_count - tally.value_count
                        if name not in gaps or null_count > gaps[name][0]:
                            gaps[name] = null_count, reading
        self.is_verified = edge.is_complete
        counts = {name: ValueCounts(edge.count, *tallies[name], faults.get(name, FaultCount()).count) for name in names}
        for name, (_, reading) in gaps.items():
            if not are_strays(edge.count - tallies[name].value_count, edge.count):
                self._gaps[name] = reading

        # An integer that fitted a long may not fit a double, a time may not fit a finer unit, and a number in quotes
        # may be another spelling of an earlier one.
        changed.update(name for name in unquoted if self._get_fidelity(name).has_quoted)
        if changed:
            counts |= self._check(scan, span, sorted(changed), is_exhaustive=is_exhaustive)
        return counts

    def _try_numbers(self, name: str, counts: ValueCounts) -> bool:
        """Make numbers of a field that its sample has made text, if the statement or the other records call for it."""
        text = self._texts.pop(name, None)
        if text is None:
            return False
        is_mixed = name in self.mixed and not NUMBERS.isdisjoint(self.mixed[name].kinds)
        is_counter = self.decoder.reads_lines and counts.converted_count > 0
        fidelity = self._get_fidelity(name)
        if not is_counter and not needs_numbers(fidelity, counts, has_words=text.has_words, is_mixed=is_mixed):
            return False
        self._set_field(name, text.numbers)
        return True

    def _try_text(self, name: str, counts: ValueCounts) -> bool:
        """Make text of a field that has too many values without a reading."""
        field, fidelity = self.found[name].field, self._get_fidelity(name)
        is_stated = fidelity.stated is not None and fidelity.stated.kind is field.kind
        is_counter = self.decoder.reads_lines and field.kind in NUMBERS
        if field.kind.is_text or is_stated or is_counter or not needs_text(fidelity, counts):
            return False
        record = self.decoder.faults[name].record
        assert record is not None, "A fault that has been counted has an example."
        self._widen(Misfit(name, record, self.decoder.read_value(record, field), to_text(field)))

        text_counts = ValueCounts(
            counts.record_count, counts.value_count + counts.mistyped_count, counts.value_count, 0
        )
        if self.is_verified and not is_really_mixed(text_counts):
            del self.mixed[name]
        return True

    def _note_mixture(self, name: str, counts: ValueCounts) -> None:
        is_text = self.found[name].field.kind is AttributeType.STRING
        if is_text and counts.converted_count:
            self.partly_converted.add(name)
        if is_text and name not in self.mixed and is_really_mixed(counts):
            cause = f"{counts.converted_count:,} of its {counts.value_count:,} values have no quotes"
            self.mixed[name] = Mixed(cause, {AttributeType.STRING, AttributeType.DOUBLE})

    def _widen(self, misfit: Misfit) -> None:
        """Take the wider type. A value that no type reads fails the statement only if that reads the record."""
        if (wider := misfit.wider) is not None:
            kinds = {self.found[misfit.name].field.kind, infer_kind(misfit.value)}
            self._set_field(misfit.name, wider)
            if wider.kind.is_text:
                place = f"offset {misfit.record.record.offset} of partition {misfit.record.partition}"
                self.mixed[misfit.name] = Mixed(f"{misfit.cause} {show_value(misfit.value)} at {place}", kinds)

    def _set_field(self, name: str, field: Field) -> None:
        self.found[name] = self.found[name]._replace(field=field)
        self.mixed.pop(name, None)

    def _get_fidelity(self, name: str) -> Fidelity:
        return self.decoder.fidelities[self.found[name].field.path]

    def _get_fields(self, names: Collection[str]) -> dict[str, Field]:
        return {name: self.found[name].field for name in names}

    def _bind(self, names: Collection[str]) -> None:
        if roots := [*self.decoder.load_roots().values()]:
            for name, field in self._get_fields(names).items():
                self.found[name] = self.found[name]._replace(field=bind_field(field, roots))

    def _infer(self, sample: Sample, names: Collection[str]) -> None:
        documents = [*map(sample.read, range(len(sample)))]
        if len(self._prefixes) == 1 and any(find_envelope_type(as_object(one) or {}) for one in documents):
            self._prefixes[ENVELOPE_PAYLOAD,] = None
        leaves = self._find_leaves(sample, names)
        members, sparse = _Members(documents), list[str]()
        untyped = self.list_untyped()
        for name in [one for one in names if one not in self.found or one in untyped]:
            paths = [_match_case(path, members) or path for path in self._list_paths(name)]
            if name in untyped:  # Only the type is sought.
                paths = [self.found[name].field.path]
            for path in paths:
                values = [value for one in documents if (value := path.find(one)) is not None]
                if (leaf := leaves.get(path)) is None and not values:
                    continue
                field = self._choose_field(leaf or _find_element(sample, path, values))
                self.found[name] = NamedField(_respell(name, path), field)
                self._texts.pop(name, None)
                if field.kind.is_text:
                    self._describe_text(name, path, values)
                sparse += [name] if len(values) < len(documents) else []
                break
            else:
                for path in filter(None, (_match_case(one, members) for one in paths)):
                    self._null_only.setdefault(
                        name, NamedField(_respell(name, path), Field(AttributeType.STRING, path))
                    )
        self._find_spellings(sparse, leaves, sample.records, documents)

    def _find_leaves(self, sample: Sample, names: Collection[str]) -> dict[FieldPath, FoundField]:
        """Return the fields of a sample that have these names in any spelling."""
        wanted = {word for name in names for path in self._list_paths(name) for word in normalize_steps(path.steps)}
        found = self.decoder.find_fields(sample, lambda step: wanted.issuperset(normalize_steps([step])))
        return {one.field.path: one for one in found}

    def _describe_text(self, name: str, path: FieldPath, values: Sequence[object]) -> None:
        if examples := list_mixed_examples(values):
            cause = f"{DIFFERENT} {' and '.join(map(show_value, examples))}"
            self.mixed[name] = Mixed(cause, {*map(infer_kind, examples)})
        stated = self._get_fidelity(name).stated
        if stated is not None and stated.kind in NUMBERS:  # The base64 of a decimal can consist of digits.
            return
        known = omit_markers(values)
        numbers = fit_numbers(path, known) or Field(AttributeType.LONG, path)
        has_only_markers = stated is None and not known
        self._texts[name] = _SampledText(numbers, any(map(is_word, known)), has_only_markers)

    def _choose_field(self, found: FoundField) -> Field:
        field, values, stated, _ = found
        if stated is None:
            field = choose_usual_field(field.path, values)
        unit = find_number_unit(values) if stated is None and field.kind is AttributeType.TIMESTAMP else None
        fidelity = Fidelity(
            stated, unit, longest=_find_longest_number(values), is_identifier=has_identifier_name(field.path)
        )
        if fidelity.longest is not None:
            fidelity.has_labels = has_labels(values)
            fidelity.has_mostly_words = has_mostly_words(values)
        self.decoder.fidelities[field.path] = fidelity
        return replace(field, is_logical=True) if stated is not None and holds_decimals(stated) else field

    def _find_spellings(
        self,
        names: Sequence[str],
        paths: Iterable[FieldPath],
        records: Sequence[SampledRecord],
        documents: Sequence[object],
    ) -> None:
        """Count the records that lack a field but have it in another case or with other separators."""
        alike: dict[tuple[str, ...], list[FieldPath]] = {}
        for path in filter(is_declarable, paths) if names else ():
            if fold_name(join_path(path)) not in self.declared:
                alike.setdefault(tuple(normalize_steps(path.steps)), []).append(path)
        for name in names:
            path = self.found[name].field.path
            similar = alike.get(tuple(normalize_steps(path.steps)), [])[:SPELLINGS_MAX]
            for other in [one for one in similar if one != path and len(one.steps) == len(path.steps)]:
                pairs = [(path.find(document), other.find(document)) for document in documents]
                rows = [at for at, (own, moved) in enumerate(pairs) if own is None and moved is not None]
                are_different_fields = any(None not in pair and pair[0] != pair[1] for pair in pairs)
                if rows and not are_different_fields:
                    partition, record = records[rows[-1]]
                    fault = FaultCount(len(rows), len(records), partition, record.offset)
                    self.spellings.setdefault(name, {})[other] = fault

    def _list_paths(self, name: str) -> list[FieldPath]:
        return list_paths(name, self._prefixes)


def _read_sample(
    decoder: RecordDecoder, scan: ScanPlan, parts: Sequence[tuple[TimeRange, Limit, Order]], uses: SchemaUses
) -> Sample:
    records: dict[tuple[int, int], SampledRecord] = {}
    for part, limit, order in parts:
        size_bytes = 0
        for batch in read_batches(scan, part, limit, order):
            decoder.decode(batch, _ANY_FIELD, uses)
            for one in decoder.iter_records(batch, range(len(batch))):
                if size_bytes < limit.size_bytes:
                    records[one.partition, one.record.offset] = one
                    size_bytes += one.size_bytes
        if order is Order.TIME_DESCENDING and not limit.is_reached(len(records), size_bytes):
            break
    ordered = sorted(records.values(), key=lambda one: (one.record.timestamp_ms, one.record.offset))
    return decoder.make_sample(ordered)


def _copy_outcome(parts: Iterable[dict[Any, Any]]) -> list[dict[Any, Any]]:
    return [{at: replace(one) if isinstance(one, Fidelity) else copy(one) for at, one in own.items()} for own in parts]


def list_paths(name: str, prefixes: Iterable[tuple[Step, ...]]) -> list[FieldPath]:
    """Return the paths that a name may stand for. In Kafka Connect's JSON, `payload.` can be left out."""
    spelled = FieldPath((0,)) if name == "[0]" else implied_path(name)
    steps = spelled.steps if spelled is not None else tuple(name.split("."))
    paths = (FieldPath((*prefix, *one)) for prefix in prefixes for one in (steps, (name,)))
    return [one for one in dict.fromkeys(paths) if len(one.steps) <= PATH_STEPS_MAX and is_declarable(one)]


def find_any_path(edge: EdgeScan, paths: Iterable[FieldPath]) -> FieldPath | None:
    """Return one of these paths at which the records of a scan have a value."""
    fields = {one.text: Field(AttributeType.JSON, one) for one in paths}
    return next((fields[key].path for one in edge.read(fields) for key in _list_present(one)), None)


def _mask_values(column: Column) -> BoolArray:
    return np.ones(len(column.values), np.bool_) if column.is_null is None else ~column.is_null


def _list_present(reading: Reading) -> list[str]:
    return [key for key, one in reading.columns.items() if one.is_null is None or not one.is_null.all()]


def list_newest_names(decoder: RecordDecoder, scan: ScanPlan, span: TimeRange) -> set[str]:
    """Return the names of the fields in the newest records of a time range, without waiting for writer schemas."""
    records = [
        one for batch in read_batches(scan, span, NEWEST) for one in decoder.iter_records(batch, range(len(batch)))
    ]
    sample, paths = decoder.make_sample(records), set[tuple[str, ...]]()
    documents = [as_object(sample.read(at)) or {} for at in range(len(sample))]
    payloads = [one.get(ENVELOPE_PAYLOAD) if find_envelope_type(one) else one for one in documents]
    pending: list[tuple[tuple[str, ...], object]] = [((), one) for one in payloads]
    while pending and len(paths) < LISTED_NAMES_MAX:
        path, value = pending.pop()
        paths.add(path)
        pending += [((*path, name), one) for name, one in (as_object(value) or {}).items()]
    return {join_path(FieldPath(one)) for one in paths if one}


def _list_sampled_parts(scan: ScanPlan, span: TimeRange) -> Iterator[tuple[TimeRange, Limit, Order]]:
    yield span, NEWEST, Order.TIME_DESCENDING
    data = intersect(span, data_span(scan.sources_in(span)))
    edges = [data.first_ms + (data.end_ms - data.first_ms) * at // SLICE_COUNT for at in range(SLICE_COUNT + 1)]
    for first_ms, end_ms in pairwise(dict.fromkeys(edges)):
        yield TimeRange(first_ms=first_ms, end_ms=end_ms), SLICE, Order.TIME


class _Members:
    """The members that some objects have, by their folded names. Those of the members are merged on demand."""

    def __init__(self, values: Sequence[object]) -> None:
        self._objects = [*filter(None, map(as_object, values))]
        self._spellings: dict[str, list[str]] = {}
        self._children: dict[str, _Members] = {}
        for name in set[str]().union(*self._objects):
            self._spellings.setdefault(fold_name(name), []).append(name)

    def match(self, name: str) -> str | None:
        """Return a member's name as it is spelled, or else the first one that differs from it only in case."""
        spellings = self._spellings.get(fold_name(name), [])
        return name if name in spellings else min(spellings, default=None)

    def enter(self, name: str) -> _Members:
        if name not in self._children:
            self._children[name] = _Members([one.get(name) for one in self._objects])
        return self._children[name]


def _match_case(path: FieldPath, members: _Members) -> FieldPath | None:
    """Return a path with the spelling of the records, or None if they lack it or it enters a list."""
    steps: list[str] = []
    for step in path.steps:
        members = members.enter(steps[-1]) if steps else members
        if not isinstance(step, str) or (name := members.match(step)) is None:
            return None
        steps.append(name)
    return FieldPath(tuple(steps))


def _find_element(sample: Sample, path: FieldPath, values: Sequence[object]) -> FoundField:
    """Return a field inside a list or map, with its type if that is a decimal or a time."""
    roots = {
        sample.find_writer_type(row) or find_envelope_type(as_object(sample.read(row)) or {})
        for row in range(len(sample))
    }
    stated = combine_types(filter(None, (one and one.find_descendant(path.steps) for one in roots)))
    if not (holds_decimals(stated) or stated.may_round or stated.kind is AttributeType.TIMESTAMP):
        return FoundField(Field(AttributeType.JSON, path), values)
    return FoundField(apply_type(path, [parse_decimal(one, stated) for one in values], stated), values, stated)


def _find_longest_number(values: Sequence[object]) -> str | None:
    """Return the longest number, quoted or not, if at least half of the distinct values are numbers."""
    texts = {str(one) for one in omit_markers(values) if isinstance(one, str | int | float)}
    numbers = sorted(one for one in texts if re.match(NUMBER, one))
    return max(numbers, key=len) if numbers and 2 * len(numbers) >= len(texts) else None


def join_path(path: FieldPath) -> str:
    is_plain = all(isinstance(one, str) and ("." not in one or len(path.steps) == 1) for one in path.steps)
    return ".".join(map(str, path.steps)) if is_plain else path.text


def _respell(name: str, path: FieldPath) -> str:
    return join_path(path)[-len(name) :] if fold_name(join_path(path)).endswith(fold_name(name)) else name
