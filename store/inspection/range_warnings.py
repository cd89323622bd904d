"""Warnings about the faults in the time range that a query reads. They replace those of the sample."""

from collections.abc import Collection, Sequence
from typing import Final, NamedTuple

from ..decoding.faults import Fault, split_key
from ..model.schema import Schema
from .attribute_warnings import UNIT_CHANGE_SHARE_MIN
from .documents import to_printable
from .fault_reports import REPORTS, advise, diagnose_fault, find_fault_key, list_columns, name_subject
from .samples import Sample
from .topic_warnings import TopicWarning, format_percent, make_warning
from .value_counts import list_affected, list_sources
from .warning_codes import WarningCode

NOT_COUNTED: Final = "their types were not counted when they were stored"
"""The cause of unchecked records for which a materialized view takes shorter steps."""
PARTLY_COUNTED: Final = "data format 8 counted only some of their faults"
"""A materialized view ignores this cause, because it would mark the valid rows from before an upgrade for good."""


class Example(NamedTuple):
    """A value with a fault, and the commands that would read it.

    `widening` keeps the attribute's other values. `replacement` may not, so it suits only an attribute without any.
    """

    timestamp_ms: int
    partition: int
    offset: int
    cause: str
    widening: str | None
    replacement: str | None


class MistypedValues(NamedTuple):
    """The events that have the fault with this key. Unless `is_complete`, not all events were examined."""

    key: str
    found_count: int
    is_complete: bool
    example: Example | None


def explain_examples(topic: str, schema: Schema, key: str, sample: Sample) -> Example:
    """Diagnose a sample in which every record has a fault, and prefer its newest records."""
    rows = range(len(sample))[::-1]
    row, cause, widening = diagnose_fault(topic, schema, key, sample, rows, has_values=True)
    replacement = diagnose_fault(topic, schema, key, sample, rows, has_values=False)[2]
    partition, record = sample.records[row]
    return Example(record.timestamp_ms, partition, record.offset, to_printable(cause), widening, replacement)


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
    by_key: dict[str, list[MistypedValues]] = {}
    for one in found:
        by_key.setdefault(one.key, []).append(one)
    samples = {find_fault_key(one): one for one in sampled}
    counted: list[TopicWarning] = []
    unchecked: list[str] = []
    for key, parts in by_key.items():
        if any(one.found_count for one in parts):
            counted.append(_make_warning(topic, schema, parts, total, samples.get(key)))
        elif key in samples and key not in schema.attributes:
            counted.append(samples[key])
        else:
            unchecked.append(key)
    if unchecked and columns is not None:
        names = [key for key in unchecked if key in schema.attributes]
        cause = NOT_COUNTED if names else PARTLY_COUNTED
        counted.append(_make_unchecked_warning(topic, schema, names or sorted(list_sources(schema, columns)), cause))
    others = [one for one in sampled if find_fault_key(one) is None]
    return sorted([*counted, *others], key=lambda one: one.attribute is not None)


def _make_warning(
    topic: str, schema: Schema, parts: Sequence[MistypedValues], total: int, sampled: TopicWarning | None
) -> TopicWarning:
    (fault, name), count = split_key(key := parts[0].key), sum(one.found_count for one in parts)
    code, state = REPORTS[fault]
    total = max(total, count)
    share = f"{count:,} of {total:,} records ({format_percent(count, total)})" if total > 1 else "the only record"
    bound = "" if all(one.is_complete for one in parts) else "at least "
    summary = f"{name_subject(name)} {state} in {bound}{share} in the queried range of topic {topic}."
    example = max((one.example for one in parts if one.example), key=lambda one: one[:3], default=None)
    if example is None:
        example = Example(0, -1, -1, "no example was read", None, None)
        detail, command = "To see an example from the object store, query a shorter time range.", None
    else:
        command = example.widening
        # A replacement suits the newest records, but would lose older values that the range shows to be right.
        if sampled and sampled.command == example.replacement and not (command and fault is Fault.MISTYPED):
            is_throughout = count / total >= UNIT_CHANGE_SHARE_MIN * sampled.count / sampled.total
            command = sampled.command if is_throughout or fault is Fault.MISTYPED else command
        advice = advise(schema, key, command)
        detail = f"At offset {example.offset} of partition {example.partition}: {example.cause}. {advice}"
    return make_warning(
        code,
        topic=topic,
        attribute=name or None,
        columns=list_columns(schema, name),
        count=count,
        total=total,
        partition=example.partition,
        offset=example.offset,
        cause=example.cause,
        command=command,
        message=f"{summary} {detail}",
    )


def warn_uncounted(topic: str, schema: Schema | None, columns: Collection[str] | None) -> list[TopicWarning]:
    """Return the warning for a query of these columns whose count has failed."""
    if schema is None or not (names := sorted(list_sources(schema, columns))):
        return []
    return [_make_unchecked_warning(topic, schema, names, "reading them failed, as the node's log explains")]


def _make_unchecked_warning(topic: str, schema: Schema, names: Sequence[str], cause: str) -> TopicWarning:
    return make_warning(
        WarningCode.UNCHECKED_VALUES,
        topic=topic,
        columns=list_affected(schema, names),
        cause=cause,
        message=f"Some records in the queried range of topic {topic} have not been checked for unusable values"
        f" in {', '.join(map(repr, names))}, because {cause}. Such values would be null. A later query gets further,"
        " but checks records in the object store only if it has a shorter time range.",
    )
