"""Warnings about the faults in the time range that a query reads. They replace those of the newest records.

A query fails on some of them (`verdicts`), so each message names a remedy for the records that are already stored.
"""

from collections.abc import Collection, Iterable, Sequence
from typing import Final, NamedTuple

from msgspec import UNSET
from msgspec.structs import replace

from ..decoding.faults import NO_READING_FAULTS, Fault, split_key
from ..decoding.untimed import UNTIMED
from ..model.events import ALL_TIME, TimeRange
from ..model.field_paths import RecordPart
from ..model.fields import AttributeType
from ..model.schema import Schema
from ..records.digests import BORROWED_HEADER
from .attribute_warnings import UNIT_CHANGE_SHARE_MIN
from .documents import to_printable
from .evolution_warnings import EvolutionWarning, add_evolution_warnings
from .fault_reports import REPORTS, advise, diagnose_fault, find_fault_key, list_columns, name_subject, quote_column
from .range_findings import Example, MistypedValues, RangeFindings, SampledFault, Suspicions
from .samples import Sample
from .spellings import advise_spelling
from .time_inspector import BORROWED, advise_copy, advise_time
from .topic_warnings import TopicWarning, format_percent, make_warning
from .verdicts import CHANGED_PRODUCER_RECORDS_MIN, STRAY_PERCENT_MAX, are_strays
from .warning_codes import WarningCode

# A time that seems to have another unit may be a real one of 1970.
_ACCEPTED_FAULTS: Final = NO_READING_FAULTS | {Fault.WRONG_UNIT}
_ACCEPTED_CODES: Final = frozenset(REPORTS[fault][0].text for fault in _ACCEPTED_FAULTS)
# No record has two of these faults in one attribute, so their counts can be added.
_EXCLUSIVE_FAULTS: Final = (Fault.MISTYPED, Fault.PARENT, Fault.ENVELOPE, Fault.WRONG_UNIT)
_SQL_TYPES: Final = {
    # A long may widen, and a cast to BIGINT would then round its fractions.
    AttributeType.LONG: "DOUBLE",
    AttributeType.DOUBLE: "DOUBLE",
    AttributeType.BOOLEAN: "BOOLEAN",
    AttributeType.STRING: "VARCHAR",
    AttributeType.JSON: "JSON",
    AttributeType.TIMESTAMP: "TIMESTAMPTZ",
}
_TOO_MANY: Final = (
    f"At least {CHANGED_PRODUCER_RECORDS_MIN} records and over {STRAY_PERCENT_MAX}% of the range are affected, which"
    " suggests that a producer has changed."
)
_NO_EXAMPLE: Final = Example(0, -1, -1, "no example was read", None, None)
_TO_SEE_EXAMPLE: Final = "To see an example from the object store, query a shorter time range."
_EMPTY_RANGE: Final = "The queried range is empty, but records without a usable time may belong to it."
_STALLED_RANGE: Final = (
    "The newest records of a partition have no usable time, and are stored before the queried range, to which they may"
    " belong."
)
_TO_OMIT_UNTIMED: Final = (
    f"To leave them out, query with SQL, and add the condition _headers->>'{BORROWED_HEADER}' IS NULL."
)


class QueriedRange(NamedTuple):
    """The range of a topic that a query reads, which has `total` events."""

    topic: str
    schema: Schema | None
    total: int
    is_whole_topic: bool = False
    span: TimeRange = ALL_TIME


def explain_examples(topic: str, schema: Schema, key: str, sample: Sample) -> Example:
    """Diagnose a sample in which every record has a fault, and prefer its newest records."""
    rows = range(len(sample))[::-1]
    row, cause, widening = diagnose_fault(topic, schema, key, sample, rows, has_values=True)
    replacement = diagnose_fault(topic, schema, key, sample, rows, has_values=False)[2]
    partition, record = sample.records[row]
    return Example(record.timestamp_ms, partition, record.offset, to_printable(cause), widening, replacement)


def list_suspicions(newest: Iterable[TopicWarning], evolved: Iterable[EvolutionWarning]) -> Suspicions:
    """Return what a query must look for in its range, given the warnings about the newest records and the writers."""
    lacking = [
        warning.attribute
        for warning in newest
        if warning.code == WarningCode.MISSING_FIELD.text and warning.command and warning.attribute
        if warning.count >= UNIT_CHANGE_SHARE_MIN * warning.total
    ]
    return Suspicions(lacking, [*{writer for change in evolved for writer in change.affected}])


def needs_total(found: RangeFindings, newest: Iterable[TopicWarning]) -> bool:
    """Return whether `merge_warnings` needs the number of events in the range."""
    return found.has_faults or any(map(_stops_time, newest))


def merge_warnings(
    queried: QueriedRange,
    found: RangeFindings,
    newest: Sequence[TopicWarning] = (),
    evolved: Sequence[EvolutionWarning] = (),
) -> list[TopicWarning]:
    """Return a query's warnings. Those about the `newest` records and the `evolved` writers need proof in its range."""
    warnings = [*_warn_of_counted(queried, found.counted, newest), *_warn_of_sampled(queried, found.sampled)]
    reported = {(warning.problem, warning.attribute) for warning in warnings}
    for warning in newest:
        is_reported = (warning.problem, warning.attribute) in reported
        if _stops_time(warning) and not queried.total and not is_reported:
            warnings.append(_extend_to_range(warning, _EMPTY_RANGE))
        elif _stalls_before(warning, queried.span):
            warnings.append(_extend_to_range(warning, _STALLED_RANGE))
        elif _is_advice_for_any_range(warning) and not is_reported:
            warnings.append(warning.to_advice())
    warnings.sort(key=lambda warning: warning.attribute is not None)

    if not queried.is_whole_topic:
        evolved = [change for change in evolved if not change.affected.isdisjoint(found.writers)]
    return add_evolution_warnings(warnings, evolved)


def omit_accepted(
    warnings: Iterable[TopicWarning], topic: str, used: Collection[str] | None, cast_only: Collection[str]
) -> list[TopicWarning]:
    """Omit the warnings about the faulty values of columns that a statement uses only as the operand of TRY_CAST."""

    def is_accepted(warning: TopicWarning) -> bool:
        if used is None or warning.topic != topic or warning.code not in _ACCEPTED_CODES:
            return False
        affected = [column for column in warning.columns if column in used]
        return bool(affected) and all(column in cast_only for column in affected)

    return [warning for warning in warnings if not is_accepted(warning)]


def _stops_time(warning: TopicWarning) -> bool:
    """Return whether nearly all of the newest records have no usable time, so that the timestamps no longer advance."""
    is_unusable = warning.code == WarningCode.UNUSABLE_EVENT_TIME.text
    return is_unusable and warning.count >= UNIT_CHANGE_SHARE_MIN * warning.total


def _stalls_before(warning: TopicWarning, span: TimeRange) -> bool:
    """Return whether a partition's newest records are stored before a range, but were sent after its start."""
    if warning.stalled_ms is UNSET or span.is_empty:
        return False
    stored_ms, sent_ms = warning.stalled_ms
    return stored_ms < span.first_ms <= sent_ms


def _extend_to_range(warning: TopicWarning, reason: str) -> TopicWarning:
    """Let the newest records fail a query of a range, such as the last hour, to which they may belong."""
    return replace(warning, columns=[UNTIMED], message=f"{reason} {_TO_OMIT_UNTIMED} {warning.message}")


def _is_advice_for_any_range(warning: TopicWarning) -> bool:
    """Return whether a warning about the newest records is of use to a query whose range does not have its fault."""
    # Records with a wrong time may belong to the range, although they are stored outside it.
    if warning.problem == "event_time":
        return True
    return warning.code == WarningCode.MISSING_FIELD.text and warning.command is None


def _warn_of_counted(
    queried: QueriedRange, found: Sequence[MistypedValues], newest: Sequence[TopicWarning]
) -> list[TopicWarning]:
    if not found:
        return []
    schema = queried.schema
    by_key: dict[str, list[MistypedValues]] = {}
    for part in found:
        by_key.setdefault(part.key, []).append(part)
    counts = {key: sum(part.found_count for part in parts) for key, parts in by_key.items()}
    samples = {find_fault_key(warning): warning for warning in newest}

    warnings: list[TopicWarning] = []
    for key, parts in by_key.items():
        example = max((part.example for part in parts if part.example), key=lambda one: one[:3], default=None)
        if key == UNTIMED:
            warnings.append(_make_untimed_warning(queried, counts[key], example))
        elif schema is not None:
            other_count = _count_other_faults(schema, key, counts, queried.total)
            warnings.append(_make_warning(queried, key, counts[key], other_count, example, samples.get(key)))
    return warnings


def _count_other_faults(schema: Schema, key: str, counts: dict[str, int], total: int) -> int:
    """Count an attribute's other faults if only their sum is too large for strays, and `key` is the most frequent."""
    name = split_key(key)[1]
    own_keys = [fault + name for fault in _EXCLUSIVE_FAULTS if fault + name in counts]
    if key not in own_keys or key != max(own_keys, key=counts.__getitem__):
        return 0
    kinds = [counts[own] for own in own_keys]
    if schema.field(name).path.part is RecordPart.VALUE:
        kinds.append(counts.get(Fault.UNREADABLE, 0))
    is_split = are_strays(max(kinds), total) and not are_strays(sum(kinds), total)
    return sum(kinds) - counts[key] if is_split else 0


def _make_warning(
    queried: QueriedRange, key: str, count: int, other_count: int, example: Example | None, newest: TopicWarning | None
) -> TopicWarning:
    schema = queried.schema
    assert schema is not None, "Only attributes have faults."
    fault, name = split_key(key)
    code, state = REPORTS[fault]
    total = max(queried.total, count + other_count)

    sentences = [f"{name_subject(name)} {state} in {_format_share(count, total, queried.topic)}."]
    command = None
    if example is None:
        example = _NO_EXAMPLE
        sentences.append(_TO_SEE_EXAMPLE)
    else:
        command = _choose_command(fault, example, count / total, newest)
        sentences.append(_quote(example))
    if other_count:
        sentences.append(f"It has other faults in {other_count:,} more records.")
    if fault is not Fault.NARROW and not are_strays(count + other_count, total):
        sentences.append(_TOO_MANY)
        if fault in _ACCEPTED_FAULTS:
            sentences.append(_explain_acceptance(schema, fault, name))
    sentences.append(advise(schema, key, command))
    return make_warning(
        code,
        topic=queried.topic,
        attribute=name or None,
        columns=list_columns(schema, name),
        count=count + other_count,
        total=total,
        partition=example.partition,
        offset=example.offset,
        cause=example.cause,
        command=command,
        message=" ".join(sentences),
    )


def _make_untimed_warning(queried: QueriedRange, count: int, example: Example | None) -> TopicWarning:
    total = max(queried.total, count)
    sentences = [f"The event time is unusable in {_format_share(count, total, queried.topic)}."]
    sentences.append(_TO_SEE_EXAMPLE if example is None else _quote(example))
    sentences.append(BORROWED)
    if not are_strays(count, total):
        sentences.append(_TOO_MANY)
    sentences.append(_TO_OMIT_UNTIMED)

    example = example or _NO_EXAMPLE
    command = example.widening
    # Another field would not give the other records their times.
    if count >= UNIT_CHANGE_SHARE_MIN * total and example.replacement:
        command = example.replacement
    if command is not None:
        sentences.append(advise_copy(command, WarningCode.UNUSABLE_EVENT_TIME.text))
    return make_warning(
        WarningCode.UNUSABLE_EVENT_TIME,
        topic=queried.topic,
        columns=[UNTIMED],
        count=count,
        total=total,
        partition=example.partition,
        offset=example.offset,
        cause=example.cause,
        command=command,
        message=" ".join(sentences),
    )


def _choose_command(fault: Fault, example: Example, share: float, newest: TopicWarning | None) -> str | None:
    """Prefer the replacement only if neither the newest records nor the range have values that it would lose."""
    if newest is None or newest.command != example.replacement:
        return example.widening
    if example.widening and fault in {Fault.MISTYPED, Fault.NARROW}:
        return example.widening
    is_throughout = share >= UNIT_CHANGE_SHARE_MIN * newest.count / newest.total
    return example.replacement if is_throughout else example.widening


def _explain_acceptance(schema: Schema, fault: Fault, name: str) -> str:
    if name:
        cast = f"write TRY_CAST({quote_column(name)} AS {_SQL_TYPES[schema.field(name).kind]}) for each use of it"
    else:
        cast = "write TRY_CAST(attribute AS its type) for each use of an attribute"
    accepted = "these times as they are read" if fault is Fault.WRONG_UNIT else "the loss of these values"
    advice = f"To accept {accepted}, query with SQL, and {cast}, also in place of *."
    if name and schema.field(name).kind is AttributeType.LONG:
        advice += " For an identifier, cast to BIGINT instead."
    return advice


def _warn_of_sampled(queried: QueriedRange, found: Sequence[SampledFault]) -> list[TopicWarning]:
    groups: dict[tuple[str, str, str], list[SampledFault]] = {}
    for fault in found:
        groups.setdefault((fault.code, fault.attribute, fault.detail), []).append(fault)
    warnings = [_make_sampled_warning(queried, parts) for parts in groups.values()]
    return [warning for warning in warnings if not _is_rare_time_fault(warning)]


def _is_rare_time_fault(warning: TopicWarning) -> bool:
    return warning.problem == "event_time" and 100 * warning.count <= STRAY_PERCENT_MAX * warning.total


def _make_sampled_warning(queried: QueriedRange, parts: Sequence[SampledFault]) -> TopicWarning:
    fault = max(parts, key=lambda part: (part.estimated_count, part.example[:3]))
    found_count = sum(part.found_count for part in parts)
    estimated_count = sum(part.estimated_count for part in parts)
    # A few sampled records may be the only ones, and must not fail a query by being extrapolated.
    is_significant = found_count >= CHANGED_PRODUCER_RECORDS_MIN
    total = max(queried.total, found_count)
    count = min(estimated_count, total) if is_significant else found_count
    bound = "" if estimated_count == found_count else "about " if is_significant else "at least "
    share = bound + _format_share(count, total, queried.topic)

    code = WarningCode[fault.code.upper()]
    is_throughout = count >= UNIT_CHANGE_SHARE_MIN * total
    if code is WarningCode.MISSING_FIELD:
        assert queried.schema is not None, "Only attributes have other spellings."
        subject = f"{name_subject(fault.attribute)} is missing"
        columns = list_columns(queried.schema, fault.attribute)
        command, advice = advise_spelling(queried.schema, fault, may_replace=is_throughout and queried.is_whole_topic)
    else:
        subject, columns = fault.detail, []
        command, advice = advise_time(fault, may_replace=is_throughout)
    return make_warning(
        code,
        topic=queried.topic,
        attribute=fault.attribute or None,
        columns=columns,
        count=count,
        total=total,
        partition=fault.example.partition,
        offset=fault.example.offset,
        cause=fault.example.cause,
        command=command,
        message=f"{subject} in {share}. {_quote(fault.example)} {advice}",
    )


def _format_share(count: int, total: int, topic: str) -> str:
    share = f"{count:,} of {total:,} records ({format_percent(count, total)})" if total > 1 else "the only record"
    return f"{share} in the queried range of topic {topic}"


def _quote(example: Example) -> str:
    return f"At offset {example.offset} of partition {example.partition}: {example.cause}."
