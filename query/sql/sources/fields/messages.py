"""The errors and warnings about undeclared fields. They quote records, which the requester may read."""

from collections.abc import Collection, Iterator, Mapping
from dataclasses import replace
from difflib import get_close_matches
from typing import Final

import msgspec

from sharding.topics.configs import reads_lines
from store.decoding.connect_types import ENVELOPE_PAYLOAD
from store.decoding.faults import NO_READING_FAULTS, Fault, split_key, toggle_envelope
from store.errors import InvalidSchemaError
from store.inspection.causes import Unreadable
from store.inspection.documents import show_value, to_printable
from store.inspection.fault_reports import REPORTS, advise, diagnose_fault
from store.inspection.fix_commands import LINE_FORMAT_OPTIONS, declare, is_assignable, topics_command
from store.inspection.located_records import SampledRecord
from store.inspection.topic_warnings import TopicWarning, make_warning
from store.inspection.warning_codes import WarningCode
from store.model.field_paths import FieldPath
from store.model.fields import AttributeType, Field
from store.model.name_suggestions import NAME_CHARACTERS_MAX, SIMILARITY_MIN
from store.model.schema import alter_schema

from ....decoding.decoder import FaultCount, Misfit, RecordDecoder, add_attributes
from ....decoding.fidelity import ROUNDED, UNKNOWN_UNIT, to_text
from ....decoding.field_uses import CASTS, Use
from ....number_texts import choose_cast
from ...binding.bindings import HiddenName
from ...syntax.column_hints import TIME_HINT, TIME_NAMES, WINDOW_TIME, WINDOW_TIME_HINT
from ...syntax.quoting import quote_name
from .search import FieldSearch, join_path

SIMILAR_MAX: Final = 5
LISTED_MAX: Final = 20
_CASTS: Final = {
    AttributeType.BOOLEAN: ("booleans", "BOOLEAN"),
    AttributeType.DOUBLE: ("numbers", "DOUBLE"),
    AttributeType.LONG: ("numbers", "DOUBLE"),
    AttributeType.TIMESTAMP: ("times", "TIMESTAMPTZ"),
}
_STRINGS: Final = ("strings", "VARCHAR")


def to_attribute(decoder: RecordDecoder, field: Field) -> Field:
    """An attribute has one unit for its numbers and for its precision."""
    unit = decoder.fidelities[field.path].number_unit if field.kind is AttributeType.TIMESTAMP else None
    return replace(field, unit=unit or field.unit)


def make_command(decoder: RecordDecoder, fields: Mapping[str, Field]) -> str | None:
    """Return the command that declares these fields, or None if the topic's schema cannot have them."""
    topic = decoder.topic
    declarations = {name: declare(name, to_attribute(decoder, one)) for name, one in fields.items()}
    try:
        alter_schema(topic.schema, declarations, should_expand_names=True)
    except InvalidSchemaError:
        return None
    options = [*LINE_FORMAT_OPTIONS] if decoder.reads_lines and not reads_lines(topic.configs) else []
    options += [word for name, text in declarations.items() for word in ("--attribute", f"{name}={text}")]
    return (
        topics_command("alter", topic.name, options)
        if all(is_assignable(*one) for one in declarations.items())
        else None
    )


def describe_unknown(name: str, searches: Collection[FieldSearch]) -> str:
    """Say that none of these topics has a field, and list the most similar ones."""
    sentences: list[str] = []
    for search in searches:
        topic = search.decoder.topic
        known = [*dict.fromkeys([*(() if topic.schema is None else topic.schema.attributes), *search.seen])]
        where = (
            ""
            if search.is_exhausted
            else f" in its newest {search.searched_count:,} records or in a sample of the others"
        )
        sentences.append(
            f"Referenced column {quote_name(to_printable(name))} not found: topic {topic.name!r} has no such"
            f" attribute or field{where}."
        )
        if similar := _list_similar(name, known):
            sentences.append(f"Similar fields: {', '.join(similar)}.")
        elif known:
            more = f" and {len(known) - LISTED_MAX:,} more" if len(known) > LISTED_MAX else ""
            sentences.append(f"Its fields are {', '.join(known[:LISTED_MAX])}{more}.")
        elif not search.searched_count:
            sentences.append(
                "It has no records yet. To query it before they arrive, add attributes with `timesplit topics alter`."
            )
        if (fault := search.decoder.faults.get(Fault.UNREADABLE)) is not None and fault.record is not None:
            document = search.decoder.make_sample([fault.record]).read(0)
            if isinstance(document, Unreadable):
                sentences.append(f"The value {_locate(fault)} is unreadable: {to_printable(document.reason)}.")
        if not search.is_exhausted:
            sentences.append("If only a few older records have it, limit _ts to their time, or declare it.")
    if name.lower() in TIME_NAMES:
        sentences.append(TIME_HINT)
    if name.lower() == WINDOW_TIME:
        sentences.append(WINDOW_TIME_HINT)
    return " ".join(sentences)


def describe_misfit(decoder: RecordDecoder, field: Field, misfit: Misfit) -> str:
    name, (partition, record) = misfit.name, misfit.record
    message = (
        f"The field {name} of topic {decoder.topic.name!r} is read as {field.column_type}, but its value at offset"
    )
    message += f" {record.offset} of partition {partition} is "
    if misfit.cause == UNKNOWN_UNIT:
        message += f"{misfit.value}, and {misfit.cause}."
        advice, field = "Declare the field with a unit, or as text that you convert yourself", to_text(field)
    elif misfit.wider is None:
        message += "too large, not valid UTF-8 or of no supported type."
        advice = "Select only its members, or declare the field to accept a null there"
    else:
        message += f"{show_value(misfit.value)}."
        advice = "Declare a type that fits all of its values"
    command = make_command(decoder, {name: misfit.wider or field})
    return f"{message} {advice}{'.' if command is None else f': {command}'}"


def warn_type(search: FieldSearch, name: str) -> TopicWarning | None:
    """Warn of a field that is text for lack of another type, or that is rounded. A cast makes that mere advice.

    So does any other use of mixed values for which text is right: returning, grouping, counting and equating them.
    """
    (column, field), mixed = search.found[name], search.mixed.get(name)
    fidelity, message = (
        search.decoder.fidelities[field.path],
        f"The field {column} of topic {search.decoder.topic.name!r}",
    )
    if mixed is not None:
        kind, cause = "JSON text" if field.kind is AttributeType.JSON else "text", to_printable(mixed.cause)
        message += f" is read as {kind}, because {cause}."
    elif fidelity.rounded is not None and field.kind is AttributeType.DOUBLE:
        cause = f"a double rounds its long numbers, such as {show_value(fidelity.rounded)}"
        message += f" is not exact in arithmetic, because {cause}."
    else:
        return None
    is_rounded = mixed is None or cause.startswith(ROUNDED)
    if mixed is None or is_rounded:
        message += f" To compute with all digits, write CAST({quote_name(column)} AS {choose_cast(fidelity.rounded)})."
    elif cast := next((one for held, one in _CASTS.items() if held in mixed.kinds), None):
        message += f" For the order of text, write CAST({quote_name(column)} AS VARCHAR)."
        message += f" To compute with its {cast[0]}, write TRY_CAST({quote_name(column)} AS {cast[1]})."
    else:
        message += f" To accept that, write CAST({quote_name(column)} AS VARCHAR)."
    code = WarningCode.ROUNDED_NUMBERS if is_rounded else WarningCode.MIXED_TYPES
    warning = _make_warning(search.decoder, code, [column], FaultCount(cause=cause), message)
    if is_rounded:
        affects_result = fidelity.use not in CASTS | Use.DOCUMENT
    else:
        affects_result = bool(fidelity.use & (Use.ARITHMETIC | Use.ORDER))
    return warning if affects_result else warning.to_advice()


def iter_spelling_warnings(search: FieldSearch, names: Collection[str]) -> Iterator[TopicWarning]:
    """Yield a warning for each other spelling of these fields that is not among them."""
    paths = {search.found[one].field.path for one in names}
    for name in names:
        for path, fault in search.spellings.get(name, {}).items():
            if path in paths:
                continue
            column, other = search.found[name].name, to_printable(join_path(path))
            cause = f"it is spelled {other} there"
            message = (
                f"The field {column} is missing in {fault.count:,} of {fault.total:,} records of topic"
                f" {search.decoder.topic.name!r}, such as the one {_locate(fault)}, because {cause}. If these are"
                f" different fields, declare {other} as an attribute. To read both as one, write"
                f" coalesce({quote_name(column)}, {quote_name(other)})."
            )
            yield _make_warning(
                search.decoder, WarningCode.MISSING_FIELD, [column], replace(fault, cause=cause), message
            )


def warn_hidden(topic: str, hidden: HiddenName) -> TopicWarning:
    name = hidden.name
    cause = f"{name} refers to an alias or to a column of another table, but topic {topic!r} also has such a field"
    message = (
        f"The name {cause}. For the field, write {quote_name(hidden.qualifier or 'SUBQUERY')}.{name}. Otherwise, rename"
        " the alias or qualify the column."
    )
    return make_warning(WarningCode.HIDDEN_FIELD, topic=topic, columns=[name], cause=cause, message=message)


def warn_unsearched(topic: str, hidden: HiddenName, error: str) -> TopicWarning:
    cause = f"{hidden.name} reads the attribute {hidden.attribute}, but topic {topic!r} may also have such a field"
    message = f"The name {cause}. The search failed ({error}). For the attribute, write {quote_name(hidden.attribute)}."
    return make_warning(
        WarningCode.UNCHECKED_SPELLING, topic=topic, columns=[hidden.name], cause=cause, message=message
    )


def describe_other_case(topic: str, hidden: HiddenName) -> str:
    command = topics_command("alter", topic, ["--attribute", f"NAME=TYPE from {hidden.name}"])
    return (
        f"Topic {topic!r} has the field {hidden.name}, but that name would read the attribute {hidden.attribute},"
        f" because SQL ignores case. Write {quote_name(hidden.attribute)}, or give the field another name: {command}"
    )


def warn_slow(decoder: RecordDecoder, fields: Mapping[str, Field]) -> TopicWarning:
    command = make_command(decoder, fields)
    cause = f"{', '.join(fields)} must be decoded from all uncached records of topic {decoder.topic.name!r}"
    advice = "Attributes are faster, but these cannot be added. A schema has at most 256, so remove unused ones first."
    if any(one.is_logical and one.kind is AttributeType.JSON for one in fields.values()):
        advice = "An attribute cannot convert a whole list of decimals, so declare its elements."
    advice = advice if command is None else f"To store them as attributes, run: {command}"
    message = f"This can be slow, because {cause}. {advice}"
    warning = _make_warning(decoder, WarningCode.SLOW_FIELDS, [*fields], FaultCount(cause=cause), message, command)
    return msgspec.structs.replace(warning, affects_result=False)


def iter_fault_warnings(
    decoder: RecordDecoder,
    fields: Mapping[str, Field],
    reported: Collection[TopicWarning],
    attribute_paths: Collection[FieldPath],
) -> Iterator[TopicWarning]:
    """Yield a warning for each fault, unless a `reported` one about whole values already counts as many records.

    `attribute_paths` are the other paths that the statement reads.
    """
    about_values = [one for one in reported if one.topic == decoder.topic.name and one.attribute is None]
    counts = {one.problem: one.count for one in about_values if one.affects_result}
    schema, topic = add_attributes(None, fields), decoder.topic.name
    for key, found in decoder.collect_faults().items():
        (fault, name), command = split_key(key), None
        code, state = REPORTS[fault]
        if found.record is None or (name not in fields if name else found.count <= counts.get(code.problem, 0)):
            continue
        if fault is Fault.MISTYPED:
            cause, advice = _explain_mistyped(decoder, name, fields[name], found.record)
        else:
            cause = diagnose_fault(topic, schema, key, decoder.make_sample([found.record]), [0], has_values=True)[1]
            cause, advice = to_printable(cause), advise(schema, key, None)
        if fault is Fault.ENVELOPE and (path := toggle_envelope((field := fields[name]).path)) is not None:
            has_own_payload = field.path.steps[0] == ENVELOPE_PAYLOAD and not decoder.is_enveloped.get(name, True)
            if has_own_payload or path in attribute_paths or any(one.path == path for one in fields.values()):
                continue
            command = make_command(decoder, {one.path.text: one for one in (field, replace(field, path=path))})
            advice += "" if command is None else f" First run: {command}"
        affected = {name: fields[name]} if name else fields
        if fault in NO_READING_FAULTS:
            casts = " and ".join(_format_try_cast(*item) for item in affected.items())
            advice += f" To accept the nulls, write {casts}."
        message = (
            f"{f'The field {name}' if name else 'The value'} {state} in {found.count:,} of {found.total:,} records of"
            f" topic {topic!r}, such as the one {_locate(found)}: {cause}. {advice}"
        )
        warning = _make_warning(decoder, code, [name] if name else [], replace(found, cause=cause), message, command)
        is_cast = all(decoder.fidelities[field.path].accepts_nulls for field in affected.values())
        yield warning.to_advice() if is_cast and fault in NO_READING_FAULTS else warning


def _explain_mistyped(decoder: RecordDecoder, name: str, field: Field, record: SampledRecord) -> tuple[str, str]:
    """Return the cause and the remedy for a value that has no reading."""
    held, _ = _CASTS.get(field.kind, _STRINGS)
    value = to_printable(show_value(decoder.read_value(record, field)))
    advice = "Correct the producer."
    if not field.kind.is_text:
        advice += f" To see such values, select CAST({quote_name(name)} AS VARCHAR) alone."
    return f"it is {value}, and the other values are {held}", advice


def _format_try_cast(name: str, field: Field) -> str:
    _, type_name = _CASTS.get(field.kind, _STRINGS)
    return f"TRY_CAST({quote_name(name)} AS {type_name})"


def _make_warning(
    decoder: RecordDecoder,
    code: WarningCode,
    columns: list[str],
    fault: FaultCount,
    message: str,
    command: str | None = None,
) -> TopicWarning:
    return make_warning(
        code,
        topic=decoder.topic.name,
        columns=columns,
        count=fault.count,
        total=fault.total,
        partition=fault.partition,
        offset=fault.offset,
        cause=fault.cause,
        command=command,
        message=message,
    )


def _locate(fault: FaultCount) -> str:
    return f"at offset {fault.offset} of partition {fault.partition}"


def _list_similar(name: str, known: Collection[str]) -> list[str]:
    """Return the names that end with `name` or resemble it."""
    wanted, folded = name[:NAME_CHARACTERS_MAX].casefold(), {one.casefold(): one for one in known}
    nested = [one for one in folded if one.endswith(f".{wanted}")]
    close = get_close_matches(wanted, folded, SIMILAR_MAX, SIMILARITY_MIN)
    return [folded[one] for one in dict.fromkeys([*nested, *close])][:SIMILAR_MAX]
