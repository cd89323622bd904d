"""Finds attributes that an app names but cannot read, in a sample of records, with the cause and the fixing command."""

from collections.abc import Collection, Mapping, Sequence
from typing import Final

from store.inspection.attribute_warnings import inspect_sample
from store.inspection.causes import Cause, CauseKind, diagnose, infer_field
from store.inspection.documents import show_value
from store.inspection.fix_commands import fix_command
from store.inspection.located_records import SampledRecord
from store.inspection.samples import Sample
from store.model.field_paths import FieldPath
from store.model.fields import AttributeType, Field
from store.model.name_suggestions import find_closest_name
from store.model.schema import Schema

from ..model.conversions import find_parser
from ..model.events import Attributes
from .app_warnings import NEW_VERSION, QuotingWarning
from .attribute_usage import AttributeUsage
from .column_types import get_operand_types
from .columns import Columns
from .input_decoder import InputDecoder, to_rows
from .pins import Pin

SAMPLE_RECORDS: Final = 1_000
DIAGNOSED_MAX: Final = 20


class InputSample:
    """Decoded records of one input. `schema` is the topic's current schema, to which fixing commands refer."""

    def __init__(self, topic: str, schema: Schema | None, decoder: InputDecoder) -> None:
        self.topic = topic
        self.schema = schema
        self.decoder = decoder
        self.records: list[SampledRecord] = []
        self.attributes: list[Attributes] = []

    def __len__(self) -> int:
        return len(self.records)

    def add(self, decoded: Columns, count_max: int = SAMPLE_RECORDS) -> None:
        """Add records until the sample has `count_max` of them."""
        assert decoded.attributes is not None, "The records have not been decoded."
        count = min(len(decoded), count_max - len(self))
        self.records += [SampledRecord(decoded.partition, record) for _, record in decoded.iter_records(range(count))]
        self.attributes += decoded.attributes[:count]

    def as_stored(self) -> Sample:
        return Sample(self.records, self.decoder.registered, reads_lines=self.decoder.reads_lines)

    def has_value(self, name: str) -> bool:
        return any(one.get(name) is not None for one in self.attributes)

    def explain_null(self, name: str) -> str:
        """Explain why an attribute is null in the whole sample, with the command that fixes it if there is one."""
        where = (
            f"{'the only sampled record' if len(self) == 1 else f'all {len(self):,} sampled records'} of {self.topic}"
        )
        schema = self.schema
        if schema is None or name not in schema.attributes:
            cause, subject = self.diagnose(name), f"{name!r} is not an attribute and is null in {where}"
            if cause.kind is CauseKind.OTHER_PATH:
                return f"{subject}: {self._describe(name, cause)}"
            similar = None if schema is None else find_closest_name(name, schema.attributes)
            return f"{subject}: {cause.text}." if similar is None else f"{subject}. Did you mean {similar!r}?"
        if (computed := schema.computed.get(name)) is None:
            cause = self._diagnose(schema.field(name))
            return f"{name!r} is null in {where}: {self._describe(schema.key_of(name), cause)}"
        operands = {schema.key_of(one): one for one in schema.attributes if schema.key_of(one) in computed.parts}
        rows = self.decode_as_server(operands.values())
        for key, column in operands.items():
            if all(row[column] is None for row in rows):
                cause = self._diagnose(schema.field(column))
                return f"{name!r} is null in {where}, because its operand {key!r} is: {self._describe(key, cause)}"
        return f"{name!r} is null in {where}: its formula {computed.formula.text} has no result."

    def diagnose(self, name: str) -> Cause:
        """Explain why the records have no top-level member with this name."""
        cause = self._diagnose(Field(AttributeType.JSON, FieldPath((name,))))
        if cause.fix is None:
            return cause
        path = cause.fix.path
        value = next(found for one in self._read_documents(path) if (found := path.find(one)) is not None)
        return self._diagnose(Field(infer_field(path, value).kind, FieldPath((name,))))

    def decode_as_server(self, columns: Collection[str], schema: Schema | None = None) -> list[Attributes]:
        """Return the values that a query gives for these columns, by default of the topic's current schema."""
        schema = schema or self.schema
        if schema is None or (selected := schema.only(columns)) is None:
            return [{}] * len(self)
        return to_rows(self.as_stored().decode(selected).columns)

    def _diagnose(self, field: Field) -> Cause:
        return diagnose(field, self._read_documents(field.path))[1]

    def _read_documents(self, path: FieldPath) -> list[object]:
        stored = self.as_stored()
        return [stored.read_for(row, path) for row in range(len(self))[-DIAGNOSED_MAX:]]

    def _describe(self, key: str, cause: Cause) -> str:
        command = None if cause.fix is None else fix_command(self.topic, self.schema, key, cause.fix)
        return f"{cause.text}." if command is None else f"{cause.text}. Fix: {command}"


def find_null_attributes(usage: AttributeUsage, samples: Sequence[InputSample]) -> tuple[list[str], list[str]]:
    """Check that every required attribute has a value in the samples, which are indexed by input.

    Return an explanation for each one that has none, and the topics without records that prevent a decision.
    """
    problems: list[str] = []
    empty: set[str] = set()
    for candidates in usage.required:
        if any(samples[stream].has_value(name) for stream, name in candidates):
            continue
        if unknown := {samples[stream].topic for stream, _ in candidates if not samples[stream]}:
            empty |= unknown
            continue
        declared = [
            one for one in candidates if (schema := samples[one.stream].schema) and one.name in schema.attributes
        ]
        problems += [samples[stream].explain_null(name) for stream, name in declared or candidates]
    return list(dict.fromkeys(problems)), sorted(empty)


def find_warnings(
    sample: InputSample, usage: AttributeUsage, stream: int, optional: Collection[str]
) -> Mapping[str, str | QuotingWarning]:
    """Return the warnings about one input's attributes, by subject."""
    decoder, names = sample.decoder, usage.get_names(stream)
    schema = sample.schema if decoder.pin is None else decoder.schema
    warnings: dict[str, str | QuotingWarning] = {}
    if unreadable := _find_unreadable(sample):
        warnings[""] = unreadable
    elif schema is not None:
        for one in inspect_sample(sample.topic, schema, sample.as_stored()).warnings:
            used = names.intersection(one.columns)
            if used.difference(optional) or (used and one.problem not in {"missing", "sparse"}):
                shown = ", ".join(map(repr, sorted(used)))
                redacted = f"Sampled records of {sample.topic} have no usable value for {shown}. See the worker's log."
                warnings[f"{one.problem} {one.attribute}"] = QuotingWarning(one.message, redacted)
    if schema is not None and not decoder.is_strict:
        warnings |= _find_differences(sample, schema, names, decoder.pin)
    return warnings


def _find_unreadable(sample: InputSample) -> str | None:
    """Warn of records that have a writer schema, but no attributes because the app does not use a registry."""
    pin = sample.decoder.pin
    if (pin is not None and pin.has_registry) or not sample.decoder.is_used:
        return None
    count = sum(
        not attributes and record.value is not None and record.value.startswith(b"\0")
        for (_, record), attributes in zip(sample.records, sample.attributes, strict=True)
    )
    if not count:
        return None
    return (
        f"{count:,} of {len(sample):,} sampled records of {sample.topic} seem to be Avro or Protobuf, and have no"
        " attributes because the app was started without a schema registry. Set schema_registry_url on the nodes or"
        f" pass merge(schema_registry=…), and {NEW_VERSION}."
    )


def _find_differences(
    sample: InputSample, schema: Schema, names: Collection[str], pin: Pin | None
) -> dict[str, QuotingWarning]:
    """Warn of attributes whose values differ from a query's, other than text that the app's operators parse."""
    warnings: dict[str, QuotingWarning] = {}
    types = get_operand_types(schema if pin is not None and pin.is_corrected else None, pin)
    for own, row in zip(sample.attributes, sample.decode_as_server(names, schema), strict=True):
        for name, value in row.items():
            if value is None or (found := own.get(name)) == value or name in warnings:
                continue
            if (parse := find_parser(types.get(name))) is not None and parse(found) == value:
                continue
            kind = schema.attributes[name]
            if found is None or not (kind is AttributeType.JSON or (kind.time_unit and isinstance(found, str))):
                shown = "null" if found is None else show_value(found)
                subject = f"The app reads {name!r} of {sample.topic}"
                advice = f"To get the values of queries, {NEW_VERSION}, and do not pass strict=False."
                warnings[name] = QuotingWarning(
                    f"{subject} as {shown} where queries read {show_value(value)}. {advice}",
                    f"{subject} differently from queries. {advice}",
                )
    return warnings
