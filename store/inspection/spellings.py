"""Finds the records that have an attribute's field under another spelling or path, as `userId` for `user_id`."""

from collections.abc import Collection, Hashable, Iterable
from functools import lru_cache
from typing import Final

import numpy as np

from ..decoding.faults import toggle_envelope
from ..model.field_paths import FieldPath, Step
from ..model.fields import Field
from ..model.schema import Schema
from .causes import Cause, diagnose, normalize_steps
from .documents import iter_members, to_printable
from .fault_reports import choose_name, quote_column
from .fix_commands import fix_command
from .range_findings import Example, SampledFault
from .samples import Sample
from .topic_warnings import TopicWarning
from .value_counts import list_decoded
from .warning_codes import WarningCode

JOINED_PATHS_MAX: Final = 4_096
_MOVE_CODES: Final = frozenset((WarningCode.MISSING_FIELD.text, WarningCode.SWITCHED_ENVELOPE.text))


def find_spellings(topic: str, schema: Schema, column: str, sample: Sample, *, is_lacking: bool) -> list[SampledFault]:
    """Count the records that have a column's field at each other path. The `detail` of a fault is that path.

    With `is_lacking`, the newest records all lack the field, so a name that is merely similar counts too.
    """
    field = schema.field(column)
    decoded = sample.decode(schema.only([column]) or schema)
    is_null = decoded.columns[column].is_null
    if is_null is None or not field.path.steps:
        return []
    is_missing = is_null.copy()
    for is_faulty in decoded.faults.values():
        is_missing &= ~is_faulty

    declared = {schema.field(name).path: name for name in list_decoded(schema)}
    diagnoser = _Diagnoser(field, declared.keys() if is_lacking else (), is_lacking=is_lacking)
    rows_by_path: dict[FieldPath, list[int]] = {}
    causes: dict[FieldPath, Cause] = {}
    missing_rows: list[int] = np.flatnonzero(is_missing).tolist()
    for row in missing_rows:
        cause = diagnoser.explain(sample.read_for(row, field.path))
        if cause is not None and cause.fix is not None:
            rows_by_path.setdefault(cause.fix.path, []).append(row)
            causes[cause.fix.path] = cause

    faults: list[SampledFault] = []
    for path, rows in rows_by_path.items():
        cause = causes[path]
        if cause.fix is None or path == toggle_envelope(field.path) or _is_other_field(sample, field.path, path):
            continue
        second = None if path in declared else fix_command(topic, schema, choose_name(schema, path), cause.fix)
        replacement = fix_command(topic, schema, schema.key_of(column), cause.fix)
        partition, record = sample.records[rows[-1]]
        example = Example(record.timestamp_ms, partition, record.offset, to_printable(cause.text), second, replacement)
        faults.append(SampledFault(WarningCode.MISSING_FIELD.text, column, path.text, len(rows), len(rows), example))
    return faults


def advise_spelling(schema: Schema, fault: SampledFault, *, may_replace: bool) -> tuple[str | None, str]:
    """Return the command and the remedy for another spelling. With `may_replace`, no record has the declared one."""
    example = fault.example
    if may_replace and example.replacement is not None:
        return example.replacement, f"To fix this, run: {example.replacement}"

    path = FieldPath.parse(fault.detail)
    declared = (name for name in list_decoded(schema) if schema.field(name).path == path)
    second = next(declared, None) or choose_name(schema, path)
    advice = f"To read both spellings, use coalesce({quote_column(fault.attribute)}, {quote_column(second)}) in SQL."
    if example.widening is not None:
        advice += f" First run: {example.widening}"
    return example.widening, advice


def omit_read_spellings(
    warnings: Iterable[TopicWarning], topic: str, paths: Collection[FieldPath]
) -> list[TopicWarning]:
    """Omit the warnings that records have an attribute's field at a path which the statement reads as well."""
    texts = {to_printable(path.text) for path in paths}
    causes = {cause for text in texts for cause in (f"the field is at {text}", f"the record has {text} instead")}
    return [
        warning
        for warning in warnings
        if warning.topic != topic or warning.code not in _MOVE_CODES or warning.cause not in causes
    ]


class _Diagnoser:
    """Explains why documents lack a field. A diagnosis takes long, so it is made once for each set of members."""

    def __init__(self, field: Field, taken: Collection[FieldPath], *, is_lacking: bool) -> None:
        self._field = field
        self._taken = taken
        self._is_lacking = is_lacking
        self._name = _join_names(field.path.steps)
        self._causes: dict[Hashable, Cause] = {}

    def explain(self, document: object) -> Cause | None:
        """Return None if the document is known to have no other spelling of the field."""
        members = tuple(
            (steps, value is None)
            for steps, value in iter_members(document)
            if self._is_lacking or _join_names(steps) == self._name
        )
        # A marker for a missing value is null too, although the field is there.
        if not members or self._field.path.find(document) is not None:
            return None
        if members not in self._causes:
            _, cause = diagnose(self._field, [document], has_values=not self._is_lacking, taken=self._taken)
            self._causes[members] = cause
        return self._causes[members]


@lru_cache(maxsize=JOINED_PATHS_MAX)
def _join_names(steps: tuple[Step, ...]) -> str:
    return "".join(normalize_steps(steps))


def _is_other_field(sample: Sample, own: FieldPath, other: FieldPath) -> bool:
    """Return whether a record has different values at both paths, as market data has in `t` and `T`."""
    for row in range(len(sample)):
        document = sample.read_for(row, own)
        own_value, other_value = own.find(document), other.find(document)
        if own_value is not None and other_value is not None and own_value != other_value:
            return True
    return False
