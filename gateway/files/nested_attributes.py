"""Proposes attributes such as `device.id` for the members of the objects in a file's columns.

Types are inferred from all record values as they will be stored, so they are the same for every file format, except
that only JSON has quoted numbers. Lists and maps are left out.
"""

from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import replace
from itertools import islice
from typing import NamedTuple

from store.inspection.column_facts import CellKind, ColumnFacts
from store.inspection.column_types import QuotedNumbers, TypeRules, is_text_for_numbers
from store.inspection.documents import is_declarable
from store.inspection.field_inference import FieldSurvey, FoundField, fit_known_numbers
from store.model.declarations import Declaration
from store.model.schema import ATTRIBUTE_COUNT_MAX, NAME_CHARACTERS_MAX, AttributeType

from .arrow_facts import try_parse_exactly
from .nested_fields import parse_nested_path
from .options import ReadOptions, fold_name
from .reader import FileRecords, JsonColumns, try_parse_value
from .time_names import TIME_NAMES
from .type_inference import OBJECT_PLACEHOLDER


class NestedAttributes(NamedTuple):
    """The declarations by path, and the paths that have none because their values have several types."""

    declarations: dict[str, str]
    untyped: list[str]
    text_numbers: list[str]
    """The paths that are strings although their values are numbers."""


def propose_nested(
    files: Sequence[FileRecords],
    flat: Collection[str],
    options: ReadOptions,
    on_count: Callable[[int], None],
    *,
    records_max: int | None = None,
) -> NestedAttributes:
    """Return as many nested attributes as fit beside those in `flat`. This reads the files again."""

    def iter_values() -> Iterable[bytes | None]:
        for piece in (piece for file in files if has_objects(file) for piece in file.records()):
            yield from piece.values
            on_count(len(piece.values))

    times = {parse_nested_path(file.time or "") for file in files}
    declarations: dict[str, str] = {}
    untyped: list[str] = []
    text_numbers: list[str] = []
    is_json = any(column.may_quote_numbers for file in files for column in file.columns)
    rules = TypeRules(quoted_numbers=QuotedNumbers.UNLESS_SORTABLE if is_json else QuotedNumbers.BESIDE_NUMBERS)
    for field, _, stated, found_facts in _find_nested(islice(iter_values(), records_max), rules):
        name = field.path.text
        facts = found_facts or ColumnFacts()
        if name in flat or field.path in times or facts.kinds <= {CellKind.CONTAINER}:
            continue
        chosen = field
        has_several_types = len(facts.kinds) > 1 and not facts.has_only_strings
        if field.kind is AttributeType.JSON or (field.kind is AttributeType.STRING and has_several_types):
            chosen = fit_known_numbers(field.path, facts) if name in options.mixed else None
        elif options.tz not in {None, "UTC"} and field.kind is AttributeType.TIMESTAMP and stated is None:
            # Nested times are stored without the local offset, so a timestamp attribute would read them as UTC.
            chosen = replace(field, kind=AttributeType.STRING, unit=None)
        if chosen is None:
            untyped.append(name)
        elif len(flat) + len(declarations) < ATTRIBUTE_COUNT_MAX:
            declarations[name] = Declaration.of(chosen, chosen.path).text
            if chosen.kind is AttributeType.STRING and is_text_for_numbers(facts, rules):
                text_numbers.append(name)
    return NestedAttributes(declarations, untyped, text_numbers)


def suggest_time_paths(file: FileRecords) -> list[str]:
    """Return the nested fields that `time` accepts and that look like event times in the first records of a file."""
    values = [value for piece in islice(file.records(), int(has_objects(file))) for value in piece.values]
    scalars = (one.field for one in _find_nested(values, TypeRules()) if one.field.kind is not AttributeType.JSON)
    paths = {one.path.text: one.path for one in islice(scalars, ATTRIBUTE_COUNT_MAX)}
    columns = JsonColumns(str, ReadOptions())
    columns.observe([{name: path.find(one) for name, path in paths.items()} for one in map(try_parse_value, values)], 0)
    return [
        column.name
        for column in columns.finalize(ReadOptions())
        if column.has_times
        and (column.kind is AttributeType.TIMESTAMP or fold_name(column.name.rpartition(".")[2]) in TIME_NAMES)
    ]


def has_objects(file: FileRecords) -> bool:
    return any(column.sample == OBJECT_PLACEHOLDER for column in file.columns)


def _find_nested(values: Iterable[bytes | None], rules: TypeRules) -> list[FoundField]:
    survey = FieldSurvey(file_rules=rules)
    for document in map(try_parse_exactly, values):
        objects: dict[str, object] = {name: one for name, one in (document or {}).items() if isinstance(one, dict)}
        survey.add(objects)
    return [
        one
        for one in survey.list_fields()
        if len((path := one.field.path).steps) > 1 and len(path.text) <= NAME_CHARACTERS_MAX and is_declarable(path)
    ]
