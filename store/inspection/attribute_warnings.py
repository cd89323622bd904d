"""Turns a sample of records into warnings about attributes that are null or in the wrong unit.

- A value of the wrong type always gives a warning, and so does a record whose value cannot be decoded at all.
- So does a record of line protocol with further lines, because only its first point is an event.
- A missing value gives one if the record has the field under another spelling, or if over half of the values are
  missing. Explicit nulls and tombstones are the producer's intent, so they count only if no record has a value.
  The same holds for absent fields of line protocol, where each measurement has its own.
- Timestamps give one if over 5% look like another unit. A few can be real, such as dates of birth in early 1970.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Final

import msgspec
import numpy as np

from ..decoding.decode_failures import NEEDS_LINE_FORMAT
from ..decoding.documents import find_record_frame
from ..decoding.lenient_json import strip_prefix, try_parse_object
from ..model.blocks import BoolArray
from ..model.field_paths import FieldPath, RecordPart
from ..model.fields import AttributeType, Field, TimeUnit
from ..model.schema import Schema
from .causes import Cause, CauseKind, Unreadable, diagnose, explain_mistyped
from .documents import to_printable
from .fix_commands import LINE_FORMAT_OPTIONS, fix_command, topics_command
from .samples import Sample
from .time_units import find_other_units
from .topic_warnings import Problem, TopicWarning, format_share
from .value_counts import Faults, ValueCounts, count_faults, list_affected, list_decoded, list_value_columns

MISSING_SHARE_MAX: Final = 0.5
# A field that fewer records than this all lack may still be optional.
CONCLUSIVE_RECORDS_MIN: Final = 10
WRONG_UNIT_SHARE_MAX: Final = 0.05
# The unit is changed only if at least this share of the timestamps needs that.
UNIT_CHANGE_SHARE_MIN: Final = 0.9
# The records that are diagnosed for one warning, and for all warnings together.
EXAMPLES_MAX: Final = 20
ALL_EXAMPLES_MAX: Final = 400

_STATES: Final[dict[Problem, str]] = {
    "mistyped": "is null because of its type",
    "missing": "is missing",
    "sparse": "is missing",
    "wrong_unit": "seems to have the wrong unit",
    "unreadable": "is unreadable",
    "multiline": "has more than one line",
}


@dataclass(frozen=True, slots=True)
class Inspection:
    """The warnings about a sample, the counts of its values, and the size of those."""

    warnings: Sequence[TopicWarning]
    counts: ValueCounts
    columns: Sequence[str] = ()
    size_bytes: int = 0


NOTHING_INSPECTED: Final = Inspection((), ValueCounts())


def inspect_sample(topic: str, schema: Schema, sample: Sample) -> Inspection:
    """Decode a sample with a schema, count the values, and explain those that are unusable."""
    counts = ValueCounts()
    if not len(sample):
        return Inspection((), counts, list_decoded(schema))
    inspector = _Inspector(topic, schema, sample)
    counts.add(len(sample), inspector.faults)
    return Inspection([*inspector.find_warnings()], counts, list_decoded(schema), sample.size_bytes)


def measure_sample(sample: Sample) -> Inspection:
    """Return the inspection of a topic without a schema, which has only the sample's size."""
    counts = ValueCounts()
    counts.add(len(sample), {})
    return Inspection((), counts, (), sample.size_bytes)


def advise_on_mistyped(schema: Schema, name: str) -> str:
    """Return the advice on mistyped values that no command fixes. Another attribute may read them as text."""
    fields = {one: schema.field(one) for one in list_decoded(schema) if one != name}
    for other, field in fields.items():
        if field.path == schema.field(name).path and field.kind is AttributeType.STRING and field.is_lenient:
            return f"To read such values as text, use the attribute {other!r}."
    return "No declaration reads all of the values, so correct the producer."


def find_range_cause(field: Field, sample: Sample, row: int) -> Cause | None:
    """Explain a mistyped value if it is a valid time that nanoseconds cannot express."""
    if field.unit is not TimeUnit.ns:
        return None
    wider = replace(field, unit=TimeUnit.us)
    schema = Schema({"time": wider.column_type}, (), fields={"time": wider}, reads_lines=sample.reads_lines)
    is_null = sample.decode(schema).columns["time"].is_null
    text = "the time is outside the years 1678 to 2261, which nanoseconds cover"
    return Cause(CauseKind.WRONG_TYPE, text, wider) if is_null is None or not is_null[row] else None


class _Inspector:
    def __init__(self, topic: str, schema: Schema, sample: Sample) -> None:
        self._topic = topic
        self._schema = schema
        self._sample = sample
        self._decoded = sample.decode(schema)
        columns, is_mistyped, _, multiline_rows = self._decoded
        self.faults: Final = count_faults(schema, columns, is_mistyped, len(multiline_rows))
        self._taken = {schema.field(name).path for name in list_decoded(schema)}
        self._example_count = max(2, min(EXAMPLES_MAX, ALL_EXAMPLES_MAX // max(1, len(self.faults))))

    def find_warnings(self) -> Iterator[TopicWarning]:
        if (unreadable := self._check_readable()) is not None:
            yield unreadable
        if rows := self._decoded.multiline_rows:
            cause = Cause(CauseKind.UNREADABLE, "further lines follow the first point")
            advice = "Only the first point of a record is an event, so make the producer send one point per record."
            names = list_value_columns(self._schema)
            yield self._make_warning("multiline", None, names, len(rows), rows[-1], cause, advice)
        for name, faults in self.faults.items():
            checks = (self._check_types, self._check_units, self._check_presence)
            yield from (warning for check in checks if (warning := check(name, faults)) is not None)

    def _check_readable(self) -> TopicWarning | None:
        """Report values that cannot be decoded once, rather than for each attribute."""
        names = list_value_columns(self._schema)
        if not names or not self._decoded.not_json_count:
            return None
        has_value = self._sample.has_value
        count = self._decoded.not_json_count - int(np.count_nonzero(~has_value))
        is_empty = np.logical_and.reduce([has_value, *map(self._find_nulls, names)])
        for row in _spread(is_empty, ALL_EXAMPLES_MAX) if count > 0 else ():
            if isinstance(
                document := self._find_ignored_id(row, RecordPart.VALUE) or self._sample.read(row), Unreadable
            ):
                cause = Cause(CauseKind.UNREADABLE, document.reason)
                advice = "All attributes of such a value are null."
                return self._make_warning("unreadable", None, names, count, row, cause, advice)
        return None

    def _find_ignored_id(self, row: int, part: RecordPart) -> Unreadable | None:
        """Explain a value or key that is not JSON and has its schema id in a header, if the topic ignores those."""
        record = self._sample.records[row].record
        data = record.key if part is RecordPart.KEY else record.value
        if self._schema.reads_header_ids or part is RecordPart.HEADERS or data is None:
            return None
        frame = find_record_frame(data, record.headers, part)
        if frame is None or frame.header_rest is None or try_parse_object(strip_prefix(data)) is not None:
            return None
        command = topics_command("alter", self._topic, ["--config", "schema.ids.headers=true"])
        return Unreadable(f"written with a schema id in a header, which this topic ignores until you run `{command}`")

    def _check_types(self, name: str, faults: Faults) -> TopicWarning | None:
        if not faults.mistyped:
            return None
        row, cause = self._diagnose(name, self._decoded.is_mistyped[name], has_values=self._count_set(faults) > 0)
        field = self._schema.field(name)
        cause = find_range_cause(field, self._sample, row) or explain_mistyped(field, cause)
        return self._make_warning(
            "mistyped", name, [name], faults.mistyped, row, cause, advise_on_mistyped(self._schema, name)
        )

    def _check_units(self, name: str, faults: Faults) -> TopicWarning | None:
        if not faults.wrong_unit or (share := faults.wrong_unit / self._count_set(faults)) <= WRONG_UNIT_SHARE_MAX:
            return None
        is_wrong = find_other_units(self._schema.field(name), self._decoded.columns[name])
        assert is_wrong is not None, "The faults were counted with this mask."
        row, cause = self._diagnose(name, is_wrong, has_values=share < UNIT_CHANGE_SHARE_MIN)
        if cause.kind is not CauseKind.WRONG_UNIT:  # Text states its time exactly, however unlikely it is.
            return None
        advice = "The records use different units, so correct the producer."
        return self._make_warning("wrong_unit", name, [name], faults.wrong_unit, row, cause, advice)

    def _check_presence(self, name: str, faults: Faults) -> TopicWarning | None:
        if not faults.missing:
            return None
        is_missing = self._find_nulls(name)
        if faults.mistyped:
            is_missing = is_missing & ~self._decoded.is_mistyped[name]
        has_values = faults.missing < len(self._sample)
        row, cause = self._diagnose(name, is_missing, has_values=has_values)
        problem: Problem = "missing"
        advice = f"To see the fields that the records have, run: {topics_command('propose', self._topic)}"
        if cause.kind is CauseKind.UNREADABLE and self._schema.field(name).path.part is RecordPart.VALUE:
            return None
        if cause.fix is None:
            is_intended = has_values and (cause.kind is CauseKind.NULL or self._schema.reads_lines)
            if is_intended or faults.missing <= MISSING_SHARE_MAX * len(self._sample):
                return None
            if has_values:
                problem, advice = "sparse", "If the field is optional, nothing is wrong."
            elif len(self._sample) < CONCLUSIVE_RECORDS_MIN:
                problem = "sparse"
        warning = self._make_warning(problem, name, [name], faults.missing, row, cause, advice)
        # Null is the right value of a field that the records do not have under any name.
        return msgspec.structs.replace(warning, affects_result=cause.kind not in {CauseKind.ABSENT, CauseKind.NULL})

    def _diagnose(self, name: str, is_faulty: BoolArray, *, has_values: bool) -> tuple[int, Cause]:
        field, rows = self._schema.field(name), _spread(is_faulty, self._example_count)
        documents = [
            self._find_ignored_id(row, field.path.part) or self._sample.read_for(row, field.path) for row in rows
        ]
        index, cause = diagnose(field, documents, has_values=has_values, taken=self._taken)
        return rows[index], cause

    def _make_warning(  # noqa: PLR0913, PLR0917 - the parts of a warning
        self, problem: Problem, name: str | None, names: Sequence[str], count: int, row: int, cause: Cause, advice: str
    ) -> TopicWarning:
        """Build a warning about the columns `names`. `advice` is given if no command fixes the problem."""
        partition, record = self._sample.records[row]
        command = None
        if name is not None:
            command, advice = self._find_fix(problem, name, cause) or (None, advice)
        elif cause.text == NEEDS_LINE_FORMAT:
            command = topics_command("alter", self._topic, LINE_FORMAT_OPTIONS)
            advice = f"To fix this, run: {command}"
        subject = ("The value " if name is None else f"Attribute {name!r} ") + _STATES[problem]
        text = to_printable(cause.text)
        return TopicWarning(
            topic=self._topic,
            problem=problem,
            attribute=name,
            columns=list_affected(self._schema, names),
            count=count,
            total=len(self._sample),
            partition=partition,
            offset=record.offset,
            cause=text,
            command=command,
            message=f"{subject} in {format_share(count, len(self._sample))} of topic {self._topic}. At offset"
            f" {record.offset} of partition {partition}: {text}. {advice}",
        )

    def _find_fix(self, problem: Problem, name: str, cause: Cause) -> tuple[str, str] | None:
        """Return the command that fixes a problem, and the sentence that presents it."""
        if cause.fix is None:
            return None
        key, purpose = self._schema.key_of(name), "To fix this"
        if problem == "missing" and self.faults[name].missing < len(self._sample):
            # A new path would lose the records that have the old one.
            key, purpose = self._choose_name(cause.fix.path), "To read it as a second attribute"
        command = fix_command(self._topic, self._schema, key, cause.fix)
        return None if command is None else (command, f"{purpose}, run: {command}")

    def _choose_name(self, path: FieldPath) -> str:
        name = path.text
        while name in self._schema.members:
            name += "_2"
        return name

    def _find_nulls(self, name: str) -> BoolArray:
        is_null = self._decoded.columns[name].is_null
        return np.zeros(len(self._sample), np.bool_) if is_null is None else is_null

    def _count_set(self, faults: Faults) -> int:
        return len(self._sample) - faults.missing - faults.mistyped


def _spread(mask: BoolArray, count: int) -> list[int]:
    """Return up to `count` evenly spaced rows of a mask, last first."""
    rows = np.flatnonzero(mask)[::-1]
    return rows[np.linspace(0, len(rows) - 1, min(count, len(rows))).astype(np.intp)].tolist()
