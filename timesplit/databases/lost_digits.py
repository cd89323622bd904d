"""Warns about inserted values of which the attributes of an existing topic lose digits (docs/decisions/0135).

The records keep the digits, but a query does not check a type that the user has chosen. A table is checked by column.
Rows are checked as JSON text, and only if that has a large integer, a long Decimal or a time below a millisecond.
"""
# pyarrow carries partial types:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from decimal import Decimal
from typing import TYPE_CHECKING, Any, Final

import orjson

from sharding.topics.batch_builder import NewRecord, RecordColumns
from store.decoding.stated_types import EXACT_DIGITS_MAX
from store.inspection.column_facts import LONG_DECIMAL, CellKind, ColumnFacts
from store.inspection.fix_commands import declare
from store.model.field_paths import FieldPath, RecordPart
from store.model.fields import AttributeType, Field
from store.model.schema import Schema

from .records import to_serializable

if TYPE_CHECKING:
    import pyarrow as pa

BATCH_ROWS: Final = 10_000
# For a larger part, it is cheaper to ask whether the schema can lose digits than to search the part first.
SEARCHED_BYTES_MAX: Final = 64 << 10

_SEPARATOR: Final = b"\0"  # JSON text cannot contain it.
# With this table, substring searches find the shapes of values, many times faster than a regular expression.
_SHAPES: Final = bytes.maketrans(b'123456789-"[, ', b"000000000:::::")
_LARGE_INTEGER_SHAPE: Final = b":" + b"0" * (EXACT_DIGITS_MAX + 1)
_FINE_TIME_SHAPE: Final = b":00.0000"
_LARGE_INTEGER: Final = r"[0-9]{16}"
_LONG_NUMBER: Final = r"[0-9.]{16}"
_FINER_FRACTIONS: Final = {
    AttributeType.TIMESTAMP: r":[0-9]{2}\.[0-9]{3}0*[1-9]",
    AttributeType.TIMESTAMP_US: r":[0-9]{2}\.[0-9]{6}0*[1-9]",
}
_LOSSES: Final = {
    AttributeType.DOUBLE: "rounds its long numbers",
    AttributeType.TIMESTAMP: "keeps only the milliseconds of its times",
    AttributeType.TIMESTAMP_US: "keeps only the microseconds of its times",
}


class LostDigitsCheck:
    """Checks the input of one insert call, and has at most one warning for each column.

    `find_fields` returns the result of `select_lossy_fields` for the topic, which may take a request.
    """

    def __init__(self, topic: str, find_fields: Callable[[], Mapping[str, Field]]) -> None:
        self._topic = topic
        self._find_fields = find_fields
        self._has_long_decimal = False
        self._warnings: dict[FieldPath, str] = {}

    @property
    def warnings(self) -> list[str]:
        return list(self._warnings.values())

    def serialize(self, value: object) -> object:
        """Do what `to_serializable` does, and note a long Decimal, which looks like a float in JSON."""
        if isinstance(value, Decimal) and len(str(value)) > EXACT_DIGITS_MAX:
            self._has_long_decimal = True
        return to_serializable(value)

    def check_rows(self, part: Sequence[NewRecord]) -> None:
        """Check records that were converted with `serialize`."""
        values = part.values if isinstance(part, RecordColumns) else [record.value for record in part]
        text = _SEPARATOR.join(filter(None, values))
        if len(text) > SEARCHED_BYTES_MAX and not self._list_unreported():
            return
        shapes = text.translate(_SHAPES)
        # A search from the end is faster, because it looks for the colon first instead of a digit.
        has_long_number = self._has_long_decimal or shapes.rfind(_LARGE_INTEGER_SHAPE) >= 0
        has_fine_time = shapes.rfind(_FINE_TIME_SHAPE) >= 0
        if not has_long_number and not has_fine_time:
            return
        for key, field in self._list_unreported():
            if field.kind is AttributeType.DOUBLE and has_long_number:
                start = _LONG_NUMBER if self._has_long_decimal else _LARGE_INTEGER
                self._report(key, field, _iter_values(text, field, f"-?{start}"))
            elif field.kind is AttributeType.TIMESTAMP and has_fine_time:
                self._report(key, field, _iter_values(text, field, f'[^"]{{16}}{_FINER_FRACTIONS[field.column_type]}'))

    def check_table(self, table: "pa.Table") -> None:
        for key, field in self._list_unreported():
            self._report(key, field, _iter_cells(table, field))

    def _list_unreported(self) -> list[tuple[str, Field]]:
        fields = self._find_fields()
        return [(key, field) for key, field in fields.items() if field.path not in self._warnings]

    def _report(self, key: str, field: Field, found: Iterator[ColumnFacts]) -> None:
        """Add a warning if the attribute loses digits of any of the values."""
        for facts in found:
            exact = _choose_exact_field(field, facts)
            if exact is None:
                continue
            name = f"{key}_exact"
            schema = {name: declare(name, exact)}
            self._warnings[field.path] = (
                f"The attribute for the column {field.path.text!r} of topic {self._topic!r} has the type"
                f" {field.column_type}, which {_LOSSES[field.column_type]}. The records have all digits. To query them,"
                f" call database.alter_topic({self._topic!r}, schema={schema!r})."
            )
            return


def select_lossy_fields(schema: Schema) -> dict[str, Field]:
    """Return the attributes that can lose digits, unless another attribute reads the same field more exactly."""
    fields = {
        schema.key_of(column): schema.field(column) for column in schema.attributes if column not in schema.computed
    }
    return {
        key: field
        for key, field in fields.items()
        if field.column_type in _LOSSES
        and field.path.part is RecordPart.VALUE
        and not any(_is_more_exact(other, field) for other in fields.values())
    }


def _is_more_exact(other: Field, field: Field) -> bool:
    if other.path != field.path:
        return False
    is_finer_time = other.cell_unit.per_second > field.cell_unit.per_second
    return other.kind.is_text or is_finer_time


def _choose_exact_field(field: Field, facts: ColumnFacts) -> Field | None:
    """Return a field that keeps the digits of some values, or None if `field` does."""
    if field.kind is AttributeType.DOUBLE:
        is_rounded = facts.rounds_integer or facts.rounds_fraction
        return Field(AttributeType.STRING, field.path) if is_rounded else None
    is_cut = facts.time_unit.per_second > field.cell_unit.per_second
    return Field(AttributeType.TIMESTAMP, field.path, facts.time_unit) if is_cut else None


def _iter_values(text: bytes, field: Field, start: str) -> Iterator[ColumnFacts]:
    """Yield the facts of a field for each record in which its value may begin with the pattern `start`."""
    last_step = field.path.steps[-1]
    before = re.escape(orjson.dumps(last_step)[1:]) + b" ?:" if isinstance(last_step, str) else rb"[\[,]"
    pattern = re.compile(before + b' ?"?(' + start.encode() + b"[0-9.]*)")
    end = 0
    for match in pattern.finditer(text):
        if match.start() < end or _is_printed_float(match[1]):
            continue
        from gateway.files.arrow_facts import try_parse_exactly  # loads Arrow's compute functions

        first = text.rfind(_SEPARATOR, 0, match.start()) + 1
        end = text.find(_SEPARATOR, match.start())
        end = len(text) if end < 0 else end
        facts = ColumnFacts()
        facts.add_exact_value(field.path.find(try_parse_exactly(text[first:end])))
        yield facts


def _is_printed_float(text: bytes) -> bool:
    try:
        return repr(float(text)).encode() == text
    except ValueError:
        return False


def _iter_cells(table: "pa.Table", field: Field) -> Iterator[ColumnFacts]:
    """Yield the facts of a field for each slice of a table."""
    import pyarrow as pa

    name, steps = field.path.steps[0], field.path.steps[1:]
    if field.path.flat_name in table.schema.names:
        name, steps = field.path.flat_name, ()
    if name not in table.schema.names or pa.types.is_floating(table[name].type):
        return
    from gateway.files.arrow_paths import select_nested  # loads Arrow's compute functions

    for chunk in table[name].chunks:
        for first in range(0, len(chunk), BATCH_ROWS):
            try:
                yield from _iter_facts(select_nested(chunk.slice(first, BATCH_ROWS), steps), field)
            except pa.ArrowException:
                # The rows are already stored, and Arrow lacks functions for some nested and extension types.
                return


def _iter_facts(cells: "pa.Array[Any]", field: Field) -> Iterator[ColumnFacts]:
    import pyarrow as pa
    import pyarrow.compute as pc

    from gateway.files.arrow_facts import add_cells, classify_type

    if pa.types.is_dictionary(cells.type) or pa.types.is_run_end_encoded(cells.type):
        cells = pa.array(cells.to_pylist(), cells.type.value_type)
    facts = ColumnFacts()
    if classify_type(cells.type) is not CellKind.TEXT:
        add_cells(facts, cells)
        yield facts
    else:
        texts = cells.cast(pa.large_string())
        pattern = _FINER_FRACTIONS.get(field.column_type, LONG_DECIMAL)
        for text in texts.filter(pc.match_substring_regex(texts, pattern)).to_pylist():
            facts.add_exact_value(text)
            yield facts
