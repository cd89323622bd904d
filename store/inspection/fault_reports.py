"""The causes and remedies of faults (`store.decoding.faults`), for samples, time ranges and undeclared fields alike."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Final

from ..decoding.decode_failures import NEEDS_LINE_FORMAT
from ..decoding.documents import find_record_frame
from ..decoding.faults import Fault, split_key, toggle_envelope
from ..decoding.lenient_json import strip_prefix, try_parse_object
from ..decoding.stated_types import NUMBERS
from ..decoding.untimed import UNTIMED
from ..model.declarations import Declaration
from ..model.events import Record
from ..model.field_paths import FieldPath, RecordPart
from ..model.fields import AttributeType, Field, TimeUnit
from ..model.schema import Schema
from .causes import Cause, CauseKind, Unreadable, diagnose, explain_mistyped
from .fix_commands import LINE_FORMAT_OPTIONS, fix_command, topics_command
from .samples import Sample
from .topic_warnings import TopicWarning
from .value_counts import list_affected, list_decoded, list_value_columns
from .warning_codes import WarningCode

REPORTS: Final[Mapping[Fault, tuple[WarningCode, str]]] = {
    Fault.MISTYPED: (WarningCode.MISTYPED_VALUE, "is null because of its type"),
    Fault.UNREADABLE: (WarningCode.UNREADABLE_VALUE, "is unreadable"),
    Fault.MULTILINE: (WarningCode.MULTILINE_VALUE, "has more than one line"),
    Fault.PARENT: (WarningCode.MISTYPED_PARENT, "is null because a parent has another type"),
    Fault.ENVELOPE: (WarningCode.SWITCHED_ENVELOPE, "is null because Kafka Connect's envelope is switched on or off"),
    Fault.WRONG_UNIT: (WarningCode.WRONG_UNIT, "seems to have the wrong unit"),
    Fault.NARROW: (WarningCode.NARROW_TYPE, "is null because its type is too narrow"),
}
"""The code of each fault, and the words that follow the subject of its message."""

_RAW: Final = "Read such records from _value, or limit _ts to a range without them."
_ADVICE: Final = {
    Fault.MISTYPED: f"No similar type reads all of the values. {_RAW}",
    Fault.UNREADABLE: f"All fields of such a value are null. {_RAW}",
    Fault.MULTILINE: f"Only the first point is an event, so a producer must send one point per record. {_RAW}",
    Fault.PARENT: f"No path reads all of the values. {_RAW}",
    Fault.ENVELOPE: "To read all records, use the field with and without `payload.` in SQL's coalesce().",
    Fault.WRONG_UNIT: "If the records use different units, declare it as `double`, and convert it in the query.",
    Fault.NARROW: "To read all records, declare it as `double`, or as `string` if it is an identifier.",
}


def name_subject(name: str) -> str:
    return f"Attribute {name!r}" if name else "The value"


def quote_column(name: str) -> str:
    """Quote a column's name for SQL, in which it may be a keyword."""
    escaped = name.replace('"', '""')
    return f'"{escaped}"'


def list_columns(schema: Schema, name: str) -> list[str]:
    """Return the columns that a fault of a column affects, or one of the whole value if `name` is empty."""
    return list_affected(schema, [name] if name else list_value_columns(schema))


def find_fault_key(warning: TopicWarning) -> str | None:
    """Return the key of the fault that a warning about attributes counts. Its problem alone is ambiguous."""
    if UNTIMED in warning.columns:
        return UNTIMED
    name = warning.attribute or ""
    keys = (one + name for one in Fault if warning.message.startswith(f"{name_subject(name)} {REPORTS[one][1]} in "))
    return next(keys, None)


def diagnose_fault(
    topic: str, schema: Schema, key: str, sample: Sample, rows: Sequence[int], *, has_values: bool
) -> tuple[int, str, str | None]:
    """Return a typical one of some rows that have a fault, its cause, and a command that reads it.

    With `has_values`, the command must keep the values of other records.
    """
    fault, name = split_key(key)
    if fault is Fault.MULTILINE:
        return rows[0], "further lines follow the first point", None
    field = schema.field(name or list_value_columns(schema)[0])
    documents = read_documents(topic, schema, field.path, sample, rows)
    if fault is Fault.UNREADABLE:
        text = documents[0].reason if isinstance(documents[0], Unreadable) else "not an object or a record"
        return rows[0], text, topics_command("alter", topic, LINE_FORMAT_OPTIONS) if text == NEEDS_LINE_FORMAT else None
    others = {schema.field(one).path for one in list_decoded(schema)}
    if fault is Fault.ENVELOPE and (path := toggle_envelope(field.path)) is not None:
        target = choose_name(schema, path) if has_values else schema.key_of(name)
        command = None if path in others else fix_command(topic, schema, target, replace(field, path=path))
        return rows[0], f"the field is at {path.text}", command
    index, cause = diagnose(field, documents, has_values=has_values, taken=others)
    is_of_type = fault in {Fault.MISTYPED, Fault.NARROW}
    if is_of_type:
        cause = _find_range_cause(field, sample, rows[index]) or explain_mistyped(field, cause)
    fix = None if has_values and not is_of_type else cause.fix
    return rows[index], cause.text, fix and fix_command(topic, schema, schema.key_of(name), fix)


def advise(schema: Schema, key: str, command: str | None) -> str:
    """Return the remedy for a fault."""
    fault, name = split_key(key)
    if command is not None:
        is_second = fault is Fault.ENVELOPE and f"'{schema.key_of(name)}=" not in command
        return f"{_ADVICE[fault]} First run: {command}" if is_second else f"To fix this, run: {command}"
    for other in [one for one in list_decoded(schema) if one != name and fault is Fault.MISTYPED]:
        field = schema.field(other)
        if field.path == schema.field(name).path and field.kind is AttributeType.STRING:
            return f"To read such values as text, use the attribute {other!r}."
    if fault is Fault.MISTYPED and (field := schema.field(name)).kind in NUMBERS:
        text = Declaration.of(replace(field, kind=AttributeType.STRING), field.path).text
        second = f"a second attribute, of the type json for objects and lists, or `{text}` for text"
        return f"{_ADVICE[fault]} To read the other values too, add {second}."
    return _ADVICE[fault].replace("_value", schema.field(name).path.part) if name else _ADVICE[fault]


def choose_name(schema: Schema, path: FieldPath) -> str:
    """Return a name for a new attribute. SQL ignores case, so it must differ from the others in more than that."""
    taken = {name.lower() for name in (*schema.members, *schema.attributes)}
    name = path.text
    while name.lower() in taken:
        name += "_2"
    return name


def read_documents(topic: str, schema: Schema, path: FieldPath, sample: Sample, rows: Sequence[int]) -> list[object]:
    """Return the documents of some rows as the topic reads them, in the form that `diagnose` takes."""
    command = topics_command("alter", topic, ["--config", "schema.ids.headers=true"])
    ignored = Unreadable(f"written with a schema id in a header, which this topic ignores until you run `{command}`")
    return [
        sample.read_for(row, path)
        if schema.reads_header_ids or not _needs_header(sample.records[row].record, path.part)
        else ignored
        for row in rows
    ]


def _needs_header(record: Record, part: RecordPart) -> bool:
    """Return whether a value or key is not JSON and has its schema id in a header."""
    data = record.key if part is RecordPart.KEY else record.value
    if part is RecordPart.HEADERS or data is None or (frame := find_record_frame(data, record.headers, part)) is None:
        return False
    return frame.header_rest is not None and try_parse_object(strip_prefix(data)) is None


def _find_range_cause(field: Field, sample: Sample, row: int) -> Cause | None:
    """Explain a mistyped value if it is a valid time that nanoseconds cannot express."""
    if field.unit is not TimeUnit.ns:
        return None
    wider = replace(field, unit=TimeUnit.us)
    schema = Schema({"time": wider.column_type}, (), fields={"time": wider}, reads_lines=sample.reads_lines)
    is_null = sample.decode(schema).columns["time"].is_null
    text = "the time is outside the years 1678 to 2261, which nanoseconds cover"
    return Cause(CauseKind.WRONG_TYPE, text, wider) if is_null is None or not is_null[row] else None
