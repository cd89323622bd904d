"""Proposes attributes and a time field from the fields of sampled records (`store.inspection.field_inference`)."""

import re
from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace
from typing import Final

import msgspec

from ..decoding.decode_failures import NEEDS_LINE_FORMAT
from ..decoding.markers import is_marker
from ..decoding.stated_types import NUMBERS, OWN_TYPES
from ..errors import InvalidSchemaError
from ..model.declarations import Declaration, expand_names, implied_path
from ..model.field_paths import FieldPath, RecordPart
from ..model.fields import AttributeType, Field
from ..model.schema import ATTRIBUTE_COUNT_MAX, Schema
from ..model.time_formats import TimeFormat, infer_time_format
from ..model.timestamps import parse_timestamp_ms
from .causes import Unreadable
from .change_records import RecordLayout, are_change_fields, find_newest_layout
from .column_facts import LONG_DECIMAL, CellKind, ColumnFacts
from .column_types import choose_declaration, is_text_for_numbers
from .documents import as_number, is_declarable, to_printable
from .field_inference import (
    AGREEMENT_MIN,
    SAMPLE_RULES,
    FoundField,
    describe_sample,
    find_fields,
    guess_field,
    has_time_name,
    is_document,
)
from .fix_commands import (
    LINE_FORMAT_OPTIONS,
    choose_time_format,
    copy_command,
    declare,
    fix_command,
    format_text_number_options,
    is_assignable,
    topics_command,
)
from .samples import Sample
from .value_counts import list_decoded

# A copy is suggested if more than this share of the records have a timestamp that differs from the time field.
MISTIMED_SHARE_MAX: Final = 0.01
EXACT_INTEGER_MAX: Final = 1 << 53
# A sample of this many points within this time may be only a part of one round of a metrics agent.
DENSE_POINTS_MIN: Final = 900
AGENT_INTERVAL_MS: Final = 60_000
SERIES_COUNT_MIN: Final = 10
DISTINCT_SHARE_MAX: Final = 3 / 4
INDEX_COST: Final = "It adds about a tenth to the Parquet files of wide events, and up to half to those of narrow ones."

# Best first. In a Debezium event, `source.ts_ms` is the time of the change, and `ts_ms` that of its capture.
_EVENT_TIME_NAMES: Final = ("source.ts_ms", "event_time", "eventTime", "timestamp", "@timestamp", "time", "ts", "ts_ms")
# The headers of a CloudEvent in binary mode.
_CLOUD_EVENT_TIME: Final = "ce_time"
_CLOUD_EVENT_ATTRIBUTES: Final = ("ce_type", "ce_source", "ce_subject")
# Faust adds this member, with the name of the class, to each Record, including nested ones.
_FAUST_METADATA: Final = "__faust"
_LONG_DECIMAL: Final = re.compile(LONG_DECIMAL)
_NUMBER: Final = re.compile(r"-?[0-9]+(\.[0-9]+)?([eE][+-]?[0-9]{1,3})?")
_DECODED_FIELDS_MAX: Final = 32
_PROPOSAL_RULES: Final = replace(SAMPLE_RULES, zeros_are_doubles=True, leading_zeros_are_codes=True)
_LATEST_OPTIONS: Final = ("--config", "sql.latest.listed=true")
_TEXT_SUFFIX: Final = "_text"
_DATE_CHARACTERS: Final = len("2026-01-05")


class ProposedAttribute(msgspec.Struct, frozen=True):
    """A new attribute. `count` is the number of sampled records that have a value for it."""

    name: str
    declaration: str
    count: int


class ProposedTime(msgspec.Struct, frozen=True):
    """A field that could be the event time, and the command that makes it so for new records.

    `copy_command` gives the stored records that time too. It is null if their timestamps are close to it already.
    """

    path: str
    format: TimeFormat
    command: str
    copy_command: str | None = None


class ProposedIndex(msgspec.Struct, frozen=True):
    """An attribute that seems to identify a series, with its number of sampled values, and what its index costs."""

    name: str
    value_count: int
    cost: str
    command: str


class Proposal(msgspec.Struct, frozen=True, kw_only=True):
    """Attributes that a topic does not have yet, and a time field, from `sampled` records.

    `value_format` is `line` if most values are line protocol and the topic lacks that setting, and otherwise null.
    `command` applies all of this, and is null if there is nothing to apply. `omitted` counts the fields that exceed
    the limit on attributes or whose names cannot be declared. `unreadable` counts the values that could not be decoded,
    and `unreadable_cause` explains the last one. `notes` say where values may be rounded or omitted. `index` is a
    suggestion for a topic without indexes, which `command` leaves out because of its cost. `text_numbers` names the
    attributes that are strings although their fields have numbers. `lists_latest` says that the records are changes of
    a table, and that catalogs list `__latest` only with the setting `sql.latest.listed`. `omits_metadata` confirms that
    Debezium's metadata was left out on request.
    """

    sampled: int
    attributes: list[ProposedAttribute]
    time: ProposedTime | None
    command: str | None
    omitted: int
    unreadable: int
    unreadable_cause: str | None
    value_format: str | None = None
    notes: tuple[str, ...] = ()
    index: ProposedIndex | None = None
    text_numbers: tuple[str, ...] = ()
    lists_latest: bool = False
    omits_metadata: bool = False


def propose(  # noqa: PLR0913 - the topic's facts and the request's options
    topic: str,
    schema: Schema | None,
    sample: Sample,
    *,
    needs_time: bool = True,
    may_set_time: bool = True,
    may_index: bool = True,
    may_list_latest: bool = False,
    omits_metadata: bool = False,
    marked: Collection[str] = (),
) -> Proposal:
    """Propose the attributes that `schema` lacks and, with `needs_time`, a time field.

    Without `may_set_time`, the topic rejects a time field, so a note suggests a copy if its timestamps differ from one.
    `marked` has the topic's `schema.text.numbers`, which the commands keep.
    """
    rows = range(len(sample))
    format_options = LINE_FORMAT_OPTIONS if needs_line_format(sample) else ()
    if format_options:
        sample = sample.as_lines()
    unreadable = [one for one in map(sample.read, rows) if isinstance(one, Unreadable)]
    layout = find_newest_layout(sample)
    found = _refine_numbers(sample, _list_candidates(sample, layout))
    metadata = {one.field.path for one in found if layout is not None and layout.is_metadata(one.field.path)}
    wanted = [one for one in found if not (omits_metadata and one.field.path in metadata)]
    headers = [_read_header(sample, rows, name) for name in _CLOUD_EVENT_ATTRIBUTES]
    header_fields = [FoundField(Field(AttributeType.STRING, path), values) for path, values in headers if values]
    attributes, omitted = _name_attributes(schema, [*wanted, *header_fields], metadata)
    options = [*format_options]
    options += [word for one in attributes for word in ("--attribute", f"{one.name}={one.declaration}")]
    text_numbers = _list_text_numbers(attributes, found)
    mark_options = format_text_number_options({*marked, *text_numbers}) if text_numbers else []
    longs = [one.name for one in attributes if one.declaration.startswith(AttributeType.LONG)]
    if longs:  # They widen with their first fraction.
        options += ["--config", f"schema.guessed={msgspec.json.encode(sorted(longs)).decode()}"]
    options += mark_options
    is_change = layout is not None and layout.is_change
    lists_latest = may_list_latest and is_change and not _declares_changes(schema, attributes)
    if lists_latest:
        options += _LATEST_OPTIONS
    time = None
    time_notes: list[str] = []
    if (
        needs_time
        and (chosen := _find_header_time(sample, rows) or _choose_time(found, _count_documents(sample, rows)))
        is not None
    ):
        time_format = choose_time_format(*chosen, reads_lines=sample.reads_lines)
        time_options = ["--time", chosen[0].text, "--time-format", time_format]
        is_mistimed = sample.find_mistimed(sample.read_event_times(*chosen)).sum() > MISTIMED_SHARE_MAX * len(sample)
        copy = copy_command(topic, chosen[0].text, time_format, format_options) if is_mistimed else None
        if may_set_time:
            time = ProposedTime(chosen[0].text, chosen[1], topics_command("alter", topic, time_options), copy)
            options += time_options
        elif copy is not None:
            time_notes.append(
                f"The records' timestamps differ from {chosen[0].text}, which looks like the event time, but this topic"
                f" cannot take its timestamps from a field. To copy the records to a topic that does, run:\n{copy}"
            )
    return Proposal(
        sampled=len(sample),
        attributes=attributes,
        time=time,
        command=topics_command("alter", topic, options) if options else None,
        omitted=omitted,
        unreadable=len(unreadable),
        unreadable_cause=to_printable(unreadable[-1].reason) if unreadable else None,
        value_format="line" if format_options else None,
        notes=(*_iter_notes(topic, attributes, found), *_iter_coverage_notes(topic, sample, found), *time_notes),
        index=_propose_index(topic, schema, sample, attributes, [*format_options, *mark_options])
        if may_index
        else None,
        text_numbers=text_numbers,
        lists_latest=lists_latest,
        omits_metadata=omits_metadata,
    )


def propose_time(sample: Sample, rows: Sequence[int]) -> tuple[FieldPath, TimeFormat] | None:
    """Return the time field that `propose` would choose for these rows, and its format."""
    return _find_header_time(sample, rows) or _choose_time(find_fields(sample, rows), _count_documents(sample, rows))


def needs_line_format(sample: Sample) -> bool:
    """Return whether most values are line protocol, although the sample does not read them as that."""
    documents = [document for row in range(len(sample)) if (document := sample.read(row)) is not None]
    return 2 * documents.count(Unreadable(NEEDS_LINE_FORMAT)) > len(documents)


def _list_candidates(sample: Sample, layout: RecordLayout | None) -> list[FoundField]:
    """Return the fields that have had a value, and the columns of the row whose type a schema states."""
    candidates: list[FoundField] = []
    for found in find_fields(sample):
        path = found.field.path
        # A record that is still whole here is recursive. With a value, its members would be proposed instead.
        has_type = found.stated is not None and found.stated.kind is not None and not found.stated.members
        is_column = has_type and layout is not None and layout.stated is not None and layout.is_in_row(path)
        if not (found.values or is_column) or _FAUST_METADATA in path.steps:
            continue
        if layout is not None and layout.is_snapshot_state(path) and found.field.kind is not AttributeType.STRING:
            # Nearly all values of a snapshot are "true", but later ones are words such as "last" or "incremental".
            candidates.append(found._replace(field=_as_text(found.field)))
        else:
            candidates.append(found)
    return candidates


def _declares_changes(schema: Schema | None, attributes: Sequence[ProposedAttribute]) -> bool:
    paths = [] if schema is None else [schema.field(column).path for column in schema.attributes]
    added = expand_names({one.name: one.declaration for one in attributes})
    paths += [Declaration.parse(name, text).to_field(name).path for name, text in added.items()]
    return are_change_fields(paths)


def _propose_index(
    topic: str, schema: Schema | None, sample: Sample, attributes: Sequence[ProposedAttribute], options: Sequence[str]
) -> ProposedIndex | None:
    """Choose the tag with the most values, or in other formats such a string or integer id whose values recur."""
    added = {one.name: one.declaration for one in attributes}
    if not (added or schema) or (schema and schema.indexes):
        return None
    schema = Schema.of({**(schema.declared() if schema else {}), **expand_names(added)}).with_lines(
        is_read=sample.reads_lines
    )
    tags = b"".join(
        (one.record.value or b"").replace(b"\\ ", b"").split(b" ")[0] for one in sample.records if sample.reads_lines
    )
    counts: dict[str, int] = {}
    for column, cells in sample.decode(schema).columns.items():
        name, kind = schema.key_of(column), schema.attributes[column]
        is_id = kind is AttributeType.LONG and name.endswith(("_id", ".id", "Id", "ID"))
        if (kind is AttributeType.STRING or is_id) and "," not in name:
            values = (cells.values if cells.is_null is None else cells.values[~cells.is_null]).tolist()
            is_series = f",{name}=".encode() in tags if tags else len({*values}) <= DISTINCT_SHARE_MAX * len(values)
            counts[name] = len({*values}) if is_series else 0
    if max(counts.values(), default=0) < SERIES_COUNT_MIN:
        return None
    name = max(counts, key=counts.__getitem__)
    options = [*options, *(("--attribute", f"{name}={added[name]}") if name in added else ()), "--indexes", name]
    return ProposedIndex(name, counts[name], INDEX_COST, topics_command("alter", topic, options))


def _count_documents(sample: Sample, rows: Sequence[int]) -> int:
    return sum(is_document(sample.read(row)) for row in rows)


def _list_text_numbers(attributes: Sequence[ProposedAttribute], found: Sequence[FoundField]) -> tuple[str, ...]:
    names = {_choose_name(one.field.path) for one in found if _is_text_for_numbers(one)}
    return tuple(one.name for one in attributes if one.name in names)


def _is_text_for_numbers(found: FoundField) -> bool:
    if found.field.kind is not AttributeType.STRING:
        return False
    facts = found.facts
    if facts is None and found.stated is None:
        facts = describe_sample(found.field.path, found.values)
    return facts is not None and is_text_for_numbers(facts, _PROPOSAL_RULES)


def _iter_notes(topic: str, attributes: Sequence[ProposedAttribute], found: Sequence[FoundField]) -> Iterator[str]:
    """Yield a note for each proposed attribute that does not keep all values, with the attribute that does."""
    proposed = {one.name for one in attributes}
    for one in found:
        if (name := _choose_name(one.field.path)) not in proposed:
            continue
        if _has_text_too(one) and name + _TEXT_SUFFIX in proposed:
            yield (
                f"The field {name} is a number in some points and not in others. The attribute {name} has the numbers,"
                f" and {name}{_TEXT_SUFFIX} has every value as text."
            )
        elif one.field.kind is AttributeType.DOUBLE and _may_round(one):
            exact = "_".join([*re.findall("[A-Za-z0-9]+", name), "exact"])
            note = f"The attribute {name} is a double, which rounds numbers with more than 15 digits."
            if command := fix_command(topic, None, exact, _as_text(one.field)):
                note += f" For exact values, also read the field as text, and cast that to DECIMAL in SQL:\n{command}"
            yield note


def _iter_coverage_notes(topic: str, sample: Sample, found: Sequence[FoundField]) -> Iterator[str]:
    if not sample.reads_lines or len(sample) < DENSE_POINTS_MIN:
        return
    measurements = {str(value) for one in found if one.field.path.steps == ("measurement",) for value in one.values}
    if len(measurements) > 1 and sample.timestamps.max() - sample.timestamps.min() < AGENT_INTERVAL_MS:
        command = topics_command("alter", topic, ["--attribute", "NAME=double"])
        yield (
            f"The {len(sample):,} sampled points cover less than a minute, so whole measurements may be missing. SQL"
            f" still reads their fields. Declare those that you query often with: {command}"
        )


def _may_round(found: FoundField) -> bool:
    is_decimal = found.stated is not None and found.stated.may_round
    is_rounded = found.facts is not None and found.facts.rounds_fraction
    has_large_integer = any(isinstance(value, int) and abs(value) > EXACT_INTEGER_MAX for value in found.values)
    return is_decimal or is_rounded or has_large_integer


def _refine_numbers(sample: Sample, found: Sequence[FoundField]) -> list[FoundField]:
    """Choose the types of the numeric fields again, with the facts that only proposals use."""
    texts = _read_number_texts(sample, [one.field for one in found if one.field.kind is AttributeType.DOUBLE])
    refined: list[FoundField] = []
    for one in found:
        if one.field.kind not in NUMBERS:
            refined.append(one)
            continue
        path = one.field.path
        if one.stated is None:
            facts = describe_sample(path, one.values)
        else:
            is_double = one.field.kind is AttributeType.DOUBLE
            facts = ColumnFacts(counts=Counter([CellKind.NUMBER]), has_point=is_double, has_fraction=is_double)
        for text in texts.get(path, ()):
            facts.add_digits(text)
        kind = choose_declaration(facts, _PROPOSAL_RULES).kind
        field = replace(one.field, kind=kind) if kind in NUMBERS else _as_text(one.field)
        refined.append(one._replace(field=field, facts=facts))
    return refined


def _read_number_texts(sample: Sample, fields: Sequence[Field]) -> dict[FieldPath, list[str]]:
    """Return the long numbers of each field. The sampled values are rounded, so the digits come from the decoder."""
    declared = [(field.path, declare("digits", _as_text(field))) for field in fields]
    declared = [(path, declaration) for path, declaration in declared if _is_valid("digits", declaration)]
    texts: dict[FieldPath, list[str]] = {}
    for first in range(0, len(declared), _DECODED_FIELDS_MAX):
        named = {f"digits{at}": entry for at, entry in enumerate(declared[first : first + _DECODED_FIELDS_MAX])}
        schema = Schema.of({name: declaration for name, (_, declaration) in named.items()})
        columns = sample.decode(schema.with_lines(is_read=sample.reads_lines)).columns
        for name, (path, _) in named.items():
            long_texts = filter(_LONG_DECIMAL.match, columns[name].dictionary or ())
            texts[path] = [text for text in long_texts if _NUMBER.fullmatch(text)]
    return texts


def _has_text_too(found: FoundField) -> bool:
    """Return whether a numeric field of line protocol has other values too, as in another measurement."""
    is_numeric = found.stated is OWN_TYPES and found.field.kind in NUMBERS
    return is_numeric and any(as_number(one) is None for one in found.values)


def _as_text(field: Field) -> Field:
    return replace(field, kind=AttributeType.STRING)


def _choose_name(path: FieldPath) -> str:
    first, *rest = path.steps
    return first if isinstance(first, str) and not rest else path.text


def _read_header(sample: Sample, rows: Sequence[int], name: str) -> tuple[FieldPath, Sequence[object]]:
    path = FieldPath((name,), RecordPart.HEADERS)
    return path, [value for row in rows if (value := path.find(sample.read_for(row, path))) is not None]


def _find_header_time(sample: Sample, rows: Sequence[int]) -> tuple[FieldPath, TimeFormat] | None:
    rows = [row for row in rows if sample.records[row].record.value is not None]
    path, values = _read_header(sample, rows, _CLOUD_EVENT_TIME)
    return _choose_time([FoundField(guess_field(path, values), values)], len(rows)) if values else None


def _name_attributes(
    schema: Schema | None, found: Sequence[FoundField], metadata: Collection[FieldPath]
) -> tuple[list[ProposedAttribute], int]:
    """Return the fields that the schema does not read as attributes, and the number that cannot become one.

    At the limit on attributes, `metadata` is left out first, and then the rarest fields.
    """
    names = set[str]() if schema is None else set(schema.members)
    declared = [] if schema is None else [*map(schema.field, list_decoded(schema))]
    paths = {"": {one.path for one in declared}, _TEXT_SUFFIX: {one.path for one in declared if one.kind.is_text}}
    room = ATTRIBUTE_COUNT_MAX - len(names)
    attributes: list[ProposedAttribute] = []
    omitted = 0
    candidates = [(_choose_name(one.field.path), "", one.field, len(one.values)) for one in found]
    candidates += [
        (_choose_name(one.field.path), _TEXT_SUFFIX, _as_text(one.field), len(one.values))
        for one in filter(_has_text_too, found)
    ]
    for stem, suffix, one, count in candidates:
        # A flat member such as "a.b" wins over the path that it spells, so it needs no `from`.
        name, path = stem + suffix, one.path if len(one.path.steps) > 1 else implied_path(stem) or one.path
        if name in names or path in paths[suffix] or one.path in paths[suffix]:
            continue
        declaration = declare(name, replace(one, path=path))
        if _is_valid(name, declaration):
            names.add(name)
            attributes.append(ProposedAttribute(name, declaration, count))
        else:
            omitted += 1
    metadata_names = {*map(_choose_name, metadata)}
    frequent = set(sorted(attributes, key=lambda one: (one.name in metadata_names, -one.count))[:room])
    return [one for one in attributes if one in frequent], omitted + len(attributes) - len(frequent)


def _is_valid(name: str, declaration: str) -> bool:
    try:
        Schema.of({name: declaration})
    except InvalidSchemaError:
        return False
    return is_assignable(name, declaration)


def _choose_time(found: Sequence[FoundField], record_count: int) -> tuple[FieldPath, TimeFormat] | None:
    count_min = max(1, AGREEMENT_MIN * record_count)
    frequent = (one for one in map(_without_markers, found) if len(one.values) >= count_min)
    candidates = [
        # Avro and Protobuf times are sampled as milliseconds, whatever their precision.
        (one.path, form if one.unit is None or form is TimeFormat.RFC3339 else TimeFormat(one.unit.value))
        for one, values in map(_as_time, frequent)
        if one is not None and one.kind is AttributeType.TIMESTAMP
        if is_declarable(one.path) and not all(map(_is_date, values)) and (form := infer_time_format(values))
    ]
    return min(candidates, key=lambda one: _rank_time(one[0]), default=None)


def _without_markers(found: FoundField) -> FoundField:
    values = [value for value in found.values if not (isinstance(value, str) and is_marker(value))]
    return found._replace(values=values)


def _as_time(found: FoundField) -> tuple[Field | None, Sequence[object]]:
    """Return how a field would be read as the event time, with its values.

    Schemas often state a time as a plain number or string, such as Debezium's `source.ts_ms`. Its name then counts.
    """
    field, values, stated, _ = found
    if stated is None or stated is OWN_TYPES or field.kind is AttributeType.TIMESTAMP:
        return None if stated is not None and stated.is_date else field, values
    return guess_field(field.path, values) if not stated.name and has_time_name(field.path) else None, values


def _is_date(value: object) -> bool:
    return isinstance(value, str) and len(value) == _DATE_CHARACTERS and parse_timestamp_ms(value) is not None


def _rank_time(path: FieldPath) -> tuple[int, int]:
    """Rank a time field by its name, and then by its depth. Lower is better."""
    ranks = (rank for rank, name in enumerate(_EVENT_TIME_NAMES) if f".{path.text}".endswith(f".{name}"))
    return next(ranks, len(_EVENT_TIME_NAMES)), len(path.steps)
