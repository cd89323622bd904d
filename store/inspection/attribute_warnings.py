"""Turns a sample of records into warnings about attributes that are null or in the wrong unit.

- Every fault (`store.decoding.faults`) gives a warning. A query replaces these by the counts of its range.
- Any other missing value gives one if the record has the field under another spelling, or if over half of the values
  are missing. Tombstones never count. Explicit nulls are the producer's intent, so they count only if no record has a
  value. The same holds for absent fields of line protocol, where each measurement has its own.
- Explicit nulls never count in the changes of a table, or in a field that a schema of Avro or Connect states.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final

import numpy as np
from msgspec.structs import replace

from ..decoding.faults import Fault, split_key
from ..model.blocks import BoolArray
from ..model.field_paths import FieldPath, RecordPart
from ..model.schema import Schema
from .causes import CauseKind, diagnose
from .change_records import find_layout
from .documents import to_printable
from .fault_reports import REPORTS, advise, choose_name, diagnose_fault, list_columns, name_subject, read_documents
from .fix_commands import fix_command, topics_command
from .samples import Sample
from .topic_warnings import TopicWarning, format_share, make_warning
from .value_counts import Faults, ValueCounts, count_faults, list_decoded, map_fault_keys
from .warning_codes import WarningCode

MISSING_SHARE_MAX: Final = 0.5
# A field that fewer records than this all lack may still be optional.
CONCLUSIVE_RECORDS_MIN: Final = 10
# The unit is changed only if at least this share of the timestamps needs that.
UNIT_CHANGE_SHARE_MIN: Final = 0.9
# The records that are diagnosed for one warning, and for all warnings together.
EXAMPLES_MAX: Final = 20
ALL_EXAMPLES_MAX: Final = 400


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


class _Inspector:
    def __init__(self, topic: str, schema: Schema, sample: Sample) -> None:
        self._topic = topic
        self._schema = schema
        self._sample = sample
        self._decoded = sample.decode(schema)
        self.faults: Final = count_faults(schema, self._decoded.columns, self._decoded.faults)
        self._taken = {schema.field(name).path for name in list_decoded(schema)}
        self._example_count = max(2, min(EXAMPLES_MAX, ALL_EXAMPLES_MAX // max(1, len(self.faults))))

    def find_warnings(self) -> Iterator[TopicWarning]:
        keys = map_fault_keys(self._schema, list_decoded(self._schema))
        found = [self._report_fault(key) for key in keys if key in self._decoded.faults]
        yield from sorted(found, key=lambda one: one.attribute is not None)
        yield from filter(None, map(self._check_presence, self.faults))

    def _report_fault(self, key: str) -> TopicWarning:
        (fault, name), mask = split_key(key), self._decoded.faults[key]
        count, set_count = int(np.count_nonzero(mask)), len(self._sample) - sum(self.faults.get(name, Faults())[:2])
        has_values = count < UNIT_CHANGE_SHARE_MIN * set_count if fault is Fault.WRONG_UNIT else set_count > 0
        rows = _spread(mask, self._example_count)
        row, cause, command = diagnose_fault(self._topic, self._schema, key, self._sample, rows, has_values=has_values)
        return self._make_warning(REPORTS[fault], name, count, row, cause, advise(self._schema, key, command), command)

    def _check_presence(self, name: str) -> TopicWarning | None:
        field, is_missing = self._schema.field(name), self._decoded.columns[name].is_null
        if is_missing is None:
            return None
        is_missing = is_missing & self._sample.has_value
        whole = [Fault.UNREADABLE] if field.path.part is RecordPart.VALUE else []
        for key in self._decoded.faults.keys() & {
            name,
            Fault.NARROW + name,
            Fault.PARENT + name,
            Fault.ENVELOPE + name,
            *whole,
        }:
            is_missing &= ~self._decoded.faults[key]
        if not (count := int(np.count_nonzero(is_missing))):
            return None
        has_values, rows = self.faults[name].missing < len(self._sample), _spread(is_missing, self._example_count)
        documents = read_documents(self._topic, self._schema, field.path, self._sample, rows)
        index, cause = diagnose(field, documents, has_values=has_values, taken=self._taken)
        code = WarningCode.MISSING_FIELD
        advice, command = (
            f"To see the fields that the records have, run: {topics_command('propose', self._topic)}",
            None,
        )
        if cause.fix is None:
            is_intended = has_values and (cause.kind is CauseKind.NULL or self._schema.reads_lines)
            is_intended |= cause.kind is CauseKind.NULL and self._is_nullable(field.path, rows[index])
            if is_intended or count <= MISSING_SHARE_MAX * len(self._sample):
                return None
            if has_values:
                code, advice = WarningCode.SPARSE_FIELD, "If the field is optional, nothing is wrong."
            elif len(self._sample) < CONCLUSIVE_RECORDS_MIN:
                code = WarningCode.SPARSE_FIELD
        else:
            # A new path would lose the records that have the old one.
            key = choose_name(self._schema, cause.fix.path) if has_values else self._schema.key_of(name)
            if command := fix_command(self._topic, self._schema, key, cause.fix):
                advice = f"To {'read it as a second attribute' if has_values else 'fix this'}, run: {command}"
        warning = self._make_warning((code, "is missing"), name, count, rows[index], cause.text, advice, command)
        # Null is the right value of a field that a record does not have in any form.
        return replace(warning, affects_result=cause.fix is not None or cause.kind is CauseKind.UNREADABLE)

    def _is_nullable(self, path: FieldPath, row: int) -> bool:
        layout = find_layout(self._sample, row)
        if layout is None or path.part is not RecordPart.VALUE:
            return False
        return layout.is_change if layout.stated is None else layout.stated.find_descendant(path.steps) is not None

    def _make_warning(  # noqa: PLR0913, PLR0917 - the parts of a warning
        self,
        report: tuple[WarningCode, str],
        name: str,
        count: int,
        row: int,
        cause: str,
        advice: str,
        command: str | None,
    ) -> TopicWarning:
        (code, state), (partition, record), text = report, self._sample.records[row], to_printable(cause)
        return make_warning(
            code,
            topic=self._topic,
            attribute=name or None,
            columns=list_columns(self._schema, name),
            count=count,
            total=len(self._sample),
            partition=partition,
            offset=record.offset,
            cause=text,
            command=command,
            message=f"{name_subject(name)} {state} in {format_share(count, len(self._sample))} of topic {self._topic}."
            f" At offset {record.offset} of partition {partition}: {text}. {advice}",
        )


def _spread(mask: BoolArray, count: int) -> list[int]:
    """Return up to `count` evenly spaced rows of a mask, last first."""
    rows = np.flatnonzero(mask)[::-1]
    return rows[np.linspace(0, len(rows) - 1, min(count, len(rows))).astype(np.intp)].tolist()
