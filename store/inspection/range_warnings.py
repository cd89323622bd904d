"""Warnings about the mistyped values in the time range that a query reads. They replace those of the sample."""

from collections.abc import Collection, Sequence
from typing import NamedTuple

from ..model.schema import Schema
from .attribute_warnings import advise_on_mistyped, find_range_cause
from .causes import diagnose, explain_mistyped
from .documents import to_printable
from .fix_commands import fix_command
from .samples import Sample
from .topic_warnings import TopicWarning, format_percent
from .value_counts import list_affected


class Example(NamedTuple):
    """A mistyped value, and the commands that would read it.

    `widening` keeps the attribute's other values. `replacement` may not, so it suits only an attribute without any.
    """

    timestamp_ms: int
    partition: int
    offset: int
    cause: str
    widening: str | None
    replacement: str | None


class MistypedValues(NamedTuple):
    """An attribute's mistyped values in some events. Unless `is_complete`, not all events were examined."""

    attribute: str
    found_count: int
    is_complete: bool
    example: Example | None


def explain_examples(topic: str, schema: Schema, name: str, sample: Sample) -> Example:
    """Diagnose a sample in which every value of an attribute is mistyped, and prefer its newest records."""
    field, rows = schema.field(name), range(len(sample))[::-1]
    documents = [sample.read_for(row, field.path) for row in rows]
    index, cause = diagnose(field, documents, has_values=True)
    cause = find_range_cause(field, sample, rows[index]) or explain_mistyped(field, cause)
    widening, replacement = (
        None if fix is None else fix_command(topic, schema, schema.key_of(name), fix)
        for fix in (cause.fix, diagnose(field, documents)[1].fix)
    )
    partition, record = sample.records[rows[index]]
    return Example(record.timestamp_ms, partition, record.offset, to_printable(cause.text), widening, replacement)


def merge_warnings(
    sampled: Sequence[TopicWarning],
    found: Sequence[MistypedValues],
    *,
    topic: str,
    schema: Schema,
    columns: Collection[str] | None,
    total: int,
) -> list[TopicWarning]:
    """Return a query's warnings, given those of the sample and what the parts of its `total` events have.

    Like a sparse attribute, one that may well have no mistyped value concerns only queries that name it.
    """
    by_name: dict[str, list[MistypedValues]] = {name: [] for name in schema.attributes}
    for one in found:
        by_name[one.attribute].append(one)
    commands = {one.command for one in sampled if one.problem == "mistyped"}
    counted: list[TopicWarning] = []
    unchecked: list[str] = []
    for name, parts in by_name.items():
        if any(one.found_count for one in parts):
            counted.append(_make_warning(topic, schema, parts, total, commands))
        elif parts and columns is not None:
            unchecked.append(name)
    if unchecked:
        counted.append(_make_unchecked_warning(topic, schema, unchecked))
    others = [one for one in sampled if one.problem != "mistyped"]
    return sorted([*counted, *others], key=lambda one: one.attribute is not None)


def _make_warning(
    topic: str, schema: Schema, parts: Sequence[MistypedValues], total: int, sampled_commands: Collection[str | None]
) -> TopicWarning:
    name, count = parts[0].attribute, sum(one.found_count for one in parts)
    total = max(total, count)
    share = f"{count:,} of {total:,} records ({format_percent(count, total)})" if total > 1 else "the only record"
    bound = "" if all(one.is_complete for one in parts) else "at least "
    summary = f"Attribute {name!r} is null because of its type in {bound}{share} in the queried range of topic {topic}."
    example = max((one.example for one in parts if one.example), key=lambda one: one[:3], default=None)
    if example is None:
        example = Example(0, -1, -1, "no example was read", None, None)
        detail, command = "To see an example from the object store, query a shorter time range.", None
    else:
        command = example.replacement if example.replacement in sampled_commands else None
        command = example.widening or command
        advice = advise_on_mistyped(schema, name) if command is None else f"To fix this, run: {command}"
        detail = f"At offset {example.offset} of partition {example.partition}: {example.cause}. {advice}"
    return TopicWarning(
        topic=topic,
        problem="mistyped",
        attribute=name,
        columns=list_affected(schema, [name]),
        count=count,
        total=total,
        partition=example.partition,
        offset=example.offset,
        cause=example.cause,
        command=command,
        message=f"{summary} {detail}",
    )


def _make_unchecked_warning(topic: str, schema: Schema, names: Sequence[str]) -> TopicWarning:
    cause = "their types were not counted when they were stored"
    return TopicWarning(
        topic=topic,
        problem="unchecked",
        columns=list_affected(schema, names),
        count=0,
        total=0,
        partition=-1,
        offset=-1,
        cause=cause,
        message=f"Some records in the queried range of topic {topic} have not been checked for values of the wrong type"
        f" in {', '.join(map(repr, names))}, because {cause}. Such values would be null. A later query gets further,"
        " but checks records in the object store only if it has a shorter time range.",
    )
