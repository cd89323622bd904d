"""Keeps the values of an undeclared field unchanged (docs/decisions/0113).

The decoder of attributes rounds to the declared type, which the user chose. The type of an undeclared field is
inferred, so the field is also decoded as *probes*: as text, and in finer units. Python examines only the rows in which
a probe shows something unusual.

A reader decodes the field and those of `Fidelity.list_probes`, and passes the columns to `Fidelity.restore`. That
returns either the corrected column, or a `Loss` that names a wider field with which to start again.
"""

# pyarrow carries partial types:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

import json
import math
import re
from collections import Counter
from collections.abc import Callable, Hashable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from decimal import Decimal
from typing import Final, NamedTuple, cast

import numpy as np

from store.decoding.connect_types import INFINITE_DATES, INFINITE_TIMES
from store.decoding.json_document import BLANKS
from store.decoding.markers import MARKERS
from store.decoding.part_readers import overlay_column
from store.decoding.python_json_fields import INT64_MAX
from store.decoding.stated_types import EXACT_DIGITS_MAX, NUMBERS, StatedType
from store.inspection.column_facts import LONG_DECIMAL, CellKind, ColumnFacts, is_rounded_by
from store.inspection.column_types import TypeRules, choose_declaration
from store.inspection.field_inference import has_label_name
from store.inspection.time_units import choose_unit
from store.model.blocks import BoolArray, Column
from store.model.dictionaries import expand_strings
from store.model.fields import AttributeType, Field, TimeUnit
from store.query.column_arrays import to_arrow_array

from ..number_texts import NUMBER
from .field_uses import Use

SPELLINGS_MAX: Final = 100_000
"""The most numbers of a field whose spellings are remembered."""

# The causes of a loss. An error message continues most of them with the value.
DIFFERENT: Final = "its values have different types, such as"
ROUNDED: Final = "a double would round its long numbers, such as"
_RESPELLED: Final = "it has text that would change as a number, such as"
CUT: Final = "no timestamp has both the range and the precision of its values, such as"
UNKNOWN_UNIT: Final = "its unit is ambiguous"

_JSON: Final = json.JSONDecoder(parse_int=str, parse_constant=int)  # It accepts any integer, and rejects NaN.
_RULES: Final = TypeRules()
# Programs print a double with up to 17 digits, and not always with the closest ones.
_LONG_NUMBER: Final = r"^([-+0. ]*[1-9](\.?[0-9]){17}|-?[0-9]{16,}$)"
_LEADING_ZERO: Final = "^0[0-9]"
_LEADING_OR_TRAILING_ZERO: Final = r"^0[0-9]|\.[0-9]*0$"
_MARKER: Final = f"(?i)^[{BLANKS}]*({'|'.join(map(re.escape, MARKERS))})[{BLANKS}]*$"


class Loss(NamedTuple):
    """A row whose value a field would change, and the field to try next, if there is one."""

    row: int
    cause: str
    wider: Field | None


@dataclass(eq=False)
class Fidelity:
    """The facts about one field of one statement that its `Field` cannot express."""

    stated: StatedType | None = None
    """The type that the writer's schema gives the field."""
    number_unit: TimeUnit | None = None
    """The usual unit of a time's numbers."""
    use: Use = Use.NONE
    rounded: str | None = None
    """A number that a double cannot hold. If it is a fraction that is only computed with, the field stays a double."""
    longest: str | None = None
    """The longest known number, if most values are numbers."""
    is_identifier: bool = False
    has_labels: bool = False
    """Whether words are usual beside the numbers, as in "1", "2" and "3+"."""
    has_mostly_words: bool = False
    """Whether such labels outnumber the numbers. "NA" may then be one of them."""
    has_quoted: bool = False
    """Whether a field of numbers is known to have some in quotes."""
    shape: str | None = None
    """A pattern that all numbers of a text field have matched since it was set."""
    watches_words: bool = False
    word: str | None = None
    """A value of a text field that is neither a number nor null, if one was read while it `watches_words`."""
    has_far_time: bool = False
    """Whether a finite time is beyond the range of nanoseconds."""

    def __post_init__(self) -> None:
        self._was_long = False
        # For each number, the text in which it was written, and whether that has ever been in quotes.
        self._spellings: dict[float, tuple[str, bool]] = {}

    @property
    def is_numeric(self) -> bool:
        """Whether the statement needs numbers, rather than the way in which they are written."""
        needs_numbers = bool(self.use & (Use.ARITHMETIC | Use.NUMBER))
        is_only_ordered = self.use is Use.ORDER
        return needs_numbers or is_only_ordered

    @property
    def _is_decimal(self) -> bool:
        """Whether the writer's schema has a logical type for the numbers, so that each of their digits is meant."""
        return self.stated is not None and self.stated.kind in NUMBERS and bool(self.stated.name)

    @property
    def is_only_computed(self) -> bool:
        """Whether the statement computes with the values, and neither returns, casts nor spells them."""
        other_uses = self.use & ~(Use.ORDER | Use.NUMBER | Use.OPERAND)
        return other_uses is Use.ARITHMETIC

    @property
    def needs_text(self) -> bool:
        """Whether the statement asks for markers and strays as they are written, as `qty = 'N/A'` does."""
        needs_type = bool(self.use & (Use.ARITHMETIC | Use.NUMBER | Use.ORDER))
        return bool(self.use & (Use.TEXT | Use.DOCUMENT)) and not needs_type

    @property
    def accepts_nulls(self) -> bool:
        """Whether the statement reads the field only through TRY_CAST."""
        return self.use & ~(Use.TEXT | Use.WORD) is Use.TRY_CAST

    def keeps_type(self, field: Field) -> bool:
        """Return whether a value without a reading is null. Otherwise, it makes the field text or JSON."""
        if field.kind is AttributeType.STRING:
            # As JSON, one object would come to be the greatest value.
            return Use.ORDER in self.use and Use.DOCUMENT not in self.use
        return field.kind is not AttributeType.JSON and not self.needs_text

    def hides_words(self, field: Field) -> bool:
        """Return whether the statement looks for a word that would be null, because it also needs the numbers."""
        is_inferred_number = field.kind in NUMBERS and self.stated is None
        return is_inferred_number and Use.WORD in self.use and self.keeps_type(field)

    def clears_markers(self, field: Field) -> bool:
        """Return whether markers are null in a field of text, where "N/A" would be counted and be the greatest."""
        return self._holds_numbers(field) and not self.use & (Use.TEXT | Use.DOCUMENT)

    def _holds_numbers(self, field: Field) -> bool:
        has_numbers = field.kind is AttributeType.STRING and self.longest is not None
        return has_numbers and not self.is_identifier and not self.has_mostly_words

    def _checks_quoted(self, field: Field) -> bool:
        return self.has_quoted and field.kind in NUMBERS and not self.is_numeric

    def _compares_spellings(self, field: Field) -> bool:
        """Return whether "9.50" and 9.5 are different values. In a quantity, they are the same."""
        if not self._checks_quoted(field):
            return False
        return self.is_identifier or Use.SPELLING in self.use or has_label_name(field.path)

    def describe_state(self, field: Field) -> Hashable:
        """Return all that a reading depends on or changes if it finds no loss, or None if that includes other rows."""
        is_json = field.kind is AttributeType.JSON
        watches_json_shape = is_json and bool(self.shape)
        if self._compares_spellings(field) or watches_json_shape:
            return None
        is_document = is_json and Use.DOCUMENT in self.use
        stated = self.stated and (self.stated.is_date, self._is_decimal)
        # The use decides whether a rounded number is a loss. Without one, statements with any use share the result.
        rounded = self.rounded and (self.rounded, self.use)
        other_types = self.has_quoted, self._checks_quoted(field), self.keeps_type(field), self.clears_markers(field)
        return field, stated, self.number_unit, self.has_far_time, is_document, rounded, other_types

    def observe(self, field: Field, load: Callable[[], Column]) -> None:
        """Note a column that the statement has read, also from the cache."""
        if field.kind is AttributeType.LONG:
            self._was_long = True
        if self.shape:
            other_shapes = _iter_matches(load(), NUMBER, excluded=self.shape)
            if any(other_shapes):
                self.shape = None
        if self.watches_words and self.word is None and self._holds_numbers(field):
            expected = f"({NUMBER})|({_MARKER})" if self.clears_markers(field) else NUMBER
            words = _iter_matches(load(), "", excluded=expected)
            self.word = next((text for _, text in words), None)

    def list_probes(self, field: Field) -> list[Field]:
        """Return the other ways in which a field must be decoded. `restore` expects their columns in this order."""
        if field.kind is AttributeType.TIMESTAMP:
            raw_text = replace(to_text(field), is_logical=False)
            return [raw_text, *_list_finer(field)]
        is_decimal_as_long = field.kind is AttributeType.LONG and self._is_decimal
        may_round = field.kind is AttributeType.DOUBLE or is_decimal_as_long
        return [to_text(field)] if may_round or self._checks_quoted(field) else []

    def restore(
        self, field: Field, column: Column, probes: Sequence[Column], is_quoted: BoolArray | None = None
    ) -> Column | Loss:
        """Return the column with the values that the records have, or a value that its type cannot hold."""
        if field.kind is AttributeType.TIMESTAMP:
            return self._restore_times(field, column, probes[0], probes[1:])

        self.observe(field, lambda: column)
        is_json_as_text = field.kind is AttributeType.JSON and Use.DOCUMENT not in self.use
        if is_json_as_text and _has_json_string(column):
            return _unquote_strings(column)
        if self.clears_markers(field):
            return _clear_markers(column)

        loss = None
        if probes:
            loss = self._find_rounded(field, column, probes[0])
        if loss is None and self._checks_quoted(field):
            is_quoted = np.zeros(len(column.values), np.bool_) if is_quoted is None else is_quoted
            loss = self._find_respelled(field, column, probes[0], is_quoted)
        return column if loss is None else loss

    def _restore_times(self, field: Field, column: Column, texts: Column, finer: Sequence[Column]) -> Column | Loss:
        loss = _find_cut(field, column, finer)
        if loss is not None:
            return loss
        if self.stated is None:
            times = self._restore_units(field, column, texts)
        else:
            # The writer's schema has settled the unit.
            times = _restore_infinities(column, texts, is_date=self.stated.is_date)
        if isinstance(times, Column) and _has_far_time(field, times):
            self.has_far_time = True
        return times

    def _restore_units(self, field: Field, column: Column, texts: Column) -> Column | Loss:
        """Read each number of a time in its own unit. The decoder has read all of them in the field's unit."""
        column, usual_pattern = self._rescale_usual(field, column, texts)
        cells_per_second = field.cell_unit.per_second
        cells: dict[int, int] = {}
        for row, text in _iter_matches(texts, NUMBER, excluded=usual_pattern):
            number = Decimal(text)
            unit = choose_unit(number, self.number_unit)
            if unit is None:
                return Loss(row, UNKNOWN_UNIT, None)
            if self.number_unit is None and number:  # Zero is the same time in every unit.
                self.number_unit = unit

            is_printed_double = number % 1 and Decimal(repr(float(number))) == number
            if is_printed_double:
                # A double resolves no finer digit of a recent time, and nanoseconds would cost the type its zone.
                microseconds = round(number * 1_000_000 / unit.per_second, 0)
                number = microseconds * unit.per_second / 1_000_000

            exact = number * cells_per_second / unit.per_second
            cell = math.floor(exact)
            if abs(cell) > INT64_MAX:
                return Loss(row, CUT, _widen_for_times(field, TimeUnit.ns, has_far_time=True))
            if cell != exact:
                finer_fields = _list_finer(field)
                if finer_fields:
                    return Loss(row, CUT, _widen_for_times(field, finer_fields[0].cell_unit))
            cells[row] = cell
        return _set_cells(column, cells)

    def _rescale_usual(self, field: Field, column: Column, texts: Column) -> tuple[Column, str | None]:
        """Convert the numbers that clearly have the usual unit all at once, so that Python sees only the others.

        Return the column, and the pattern of the numbers that are now right, if there is one.
        """
        if self.number_unit is None:
            return column, None
        cells_per_unit = field.cell_unit.per_second // self.number_unit.per_second
        if cells_per_unit == 0:  # The cells are coarser than the numbers, so any number may lose digits.
            return column, None

        # These are the times from 2001 to 2255, with no more decimals than a cell holds.
        digit_count = len(str(10**8 * self.number_unit.per_second))
        scale = len(str(cells_per_unit)) - 1
        pattern = rf"^[1-8][0-9]{{{digit_count}}}(\.[0-9]{{0,{scale}}})?$"
        if field.unit is not self.number_unit:
            column = _rescale(column, texts, pattern, scale)
        return column, pattern

    def _find_rounded(self, field: Field, column: Column, texts: Column) -> Loss | None:
        """Find a number with more digits than the column has kept."""
        # Most columns have only short numbers, which their lengths show faster than a pattern does.
        edges, _ = expand_strings(texts.dictionary or (), texts.values, texts.is_null)
        length_max = np.diff(edges).max(initial=0)
        if length_max <= EXACT_DIGITS_MAX:
            return None

        is_decimal = self._is_decimal
        for row, text in _iter_matches(texts, LONG_DECIMAL if is_decimal else _LONG_NUMBER):
            number = cast("float", column.values[row].item())
            if not number:  # A null is stored as zero, and its text may be no number at all.
                continue
            written = Decimal(text)
            if not is_rounded_by(written, number, is_decimal=is_decimal):
                continue

            self.rounded = text
            self.longest = max(text, self.longest or "", key=len)
            self.is_identifier = False
            is_whole = written == written.to_integral_value()
            facts = ColumnFacts(
                counts=Counter([CellKind.NUMBER]),
                has_point=True,
                # A field that has been a long has values that did not fit one, so it must not become one again.
                has_fraction=not is_whole or self._was_long,
                exceeds_long=abs(written) > INT64_MAX,
                rounds_integer=is_whole,
                rounds_fraction=not is_whole,
            )
            # The result of a computation would be a double anyway.
            wider = _widen(field, facts, TypeRules(keeps_all_digits=not self.is_only_computed))
            if wider.kind is not AttributeType.DOUBLE:
                return Loss(row, ROUNDED, wider)
        return None

    def _find_respelled(self, field: Field, column: Column, texts: Column, is_quoted: BoolArray) -> Loss | None:
        """Find quoted text that is more than a number: "007", or "2.10" as an identifier or beside a version 2.1."""
        padding = _LEADING_OR_TRAILING_ZERO if self.is_identifier else _LEADING_ZERO
        padded_rows = (row for row, _ in _iter_matches(texts, padding) if is_quoted[row])
        row = next(padded_rows, None)
        if row is None and self._compares_spellings(field):
            row = self._find_second_spelling(column, texts, is_quoted)
        return None if row is None else Loss(row, _RESPELLED, _widen_for_codes(field))

    def _find_second_spelling(self, column: Column, texts: Column, quoted_mask: BoolArray) -> int | None:
        """Return the first row that spells a number differently than an earlier row, if either of them has quotes."""
        numbers = cast("list[float]", column.values.tolist())
        spellings = self._spellings
        for row, text in _iter_matches(texts, NUMBER):
            number = numbers[row]
            spelling = text.removesuffix(".0")
            is_quoted = bool(quoted_mask[row])
            current = (spelling, is_quoted)
            earlier = spellings.get(number, current)
            earlier_spelling, was_quoted = earlier

            is_respelled = spelling != earlier_spelling and (is_quoted or was_quoted)
            if is_respelled and number:  # Producers often abbreviate zero.
                return row
            if len(spellings) < SPELLINGS_MAX:
                # Of two equal spellings, this keeps the quoted one.
                spellings[number] = max(current, earlier)
        return None


def to_text(field: Field) -> Field:
    """Return the field that reads any value at the same path as text."""
    return replace(field, kind=AttributeType.STRING, unit=None)


def _widen(field: Field, facts: ColumnFacts, rules: TypeRules = _RULES) -> Field:
    """Return the field that keeps a value with these facts."""
    chosen = choose_declaration(facts, rules)
    return to_text(field) if chosen.kind.is_text else replace(field, kind=chosen.kind, unit=chosen.unit)


def _widen_for_codes(field: Field) -> Field:
    return _widen(field, ColumnFacts(counts=Counter([CellKind.NUMBER]), has_codes=True))


def _widen_for_times(field: Field, unit: TimeUnit, *, has_far_time: bool = False) -> Field:
    return _widen(field, ColumnFacts(counts=Counter([CellKind.TIME]), time_unit=unit, has_far_time=has_far_time))


def _clear_markers(texts: Column) -> Column:
    import pyarrow.compute as pc

    is_marker = pc.fill_null(pc.match_substring_regex(to_arrow_array(texts), _MARKER), False)
    if not pc.any(is_marker).as_py():
        return texts
    is_null = np.asarray(is_marker, np.bool_)
    if texts.is_null is not None:
        is_null = is_null | texts.is_null
    codes = texts.values.copy()
    codes[is_null] = 0
    return Column(codes, is_null, texts.dictionary)


def _has_json_string(column: Column) -> bool:
    return any(_iter_matches(column, '^"'))


def _unquote_strings(column: Column) -> Column:
    texts = [_unquote(text) if text[:1] == '"' else text for text in column.dictionary or ()]
    return Column(column.values, column.is_null, texts)


def _unquote(quoted: str) -> str:
    """Return the text of a JSON string. It keeps its quotes if it would otherwise equal another JSON value."""
    text: str = json.loads(quoted)
    try:
        with suppress(RecursionError):  # Text that is nested too deeply to check may be JSON.
            _JSON.decode(text)
    except ValueError:
        return text
    return quoted


def _list_finer(field: Field) -> list[Field]:
    """Return a time field in each unit that is finer than its cells."""
    units = [unit for unit in TimeUnit if unit.per_second > field.cell_unit.per_second]
    return [replace(field, unit=unit) for unit in units]


def _find_cut(field: Field, column: Column, probes: Sequence[Column]) -> Loss | None:
    """Find a time that has more digits in a finer unit than the column has kept."""
    cells = column.values.view(np.int64)
    for finer, probe in zip(_list_finer(field), probes, strict=True):
        factor = finer.cell_unit.per_second // field.cell_unit.per_second
        whole, rest = np.divmod(probe.values.view(np.int64), factor)
        # A probe reads a plain number in its own unit, so it has another time or the very same cell. Both are ignored.
        is_same_time = whole == cells
        is_other_cell = probe.values != cells
        is_cut = is_same_time & is_other_cell & (rest != 0)
        if is_cut.any():
            return Loss(int(is_cut.argmax()), CUT, _widen_for_times(field, finer.cell_unit))
    return None


def _restore_infinities(column: Column, texts: Column, *, is_date: bool) -> Column:
    """Replace the numbers that stand for an infinite time in a connector's records by DuckDB's infinities."""
    signs = INFINITE_DATES if is_date else INFINITE_TIMES
    pattern = f"^({'|'.join(signs)})$"
    cells = {row: signs[text] * INT64_MAX for row, text in _iter_matches(texts, pattern)}
    return _set_cells(column, cells)


def _has_far_time(field: Field, times: Column) -> bool:
    """Return whether a finite time is too far from 1970 for 64 bits of nanoseconds."""
    distances = np.abs(times.values.view(np.int64))
    distance_max = INT64_MAX * field.cell_unit.per_second // 10**9
    is_far = distances > distance_max
    is_finite = distances < INT64_MAX
    return bool((is_far & is_finite).any())


def _iter_matches(texts: Column, pattern: str, excluded: str | None = None) -> Iterator[tuple[int, str]]:
    """Return the number and the text of each row that matches `pattern` but not `excluded`. Arrow does the search."""
    import pyarrow.compute as pc

    array = to_arrow_array(texts)
    is_match = pc.match_substring_regex(array, pattern)
    if excluded is not None:
        is_excluded = pc.match_substring_regex(array, excluded)
        is_match = pc.and_not(is_match, is_excluded)
    rows = pc.indices_nonzero(is_match)
    matches = zip(rows.to_pylist(), array.take(rows).to_pylist(), strict=True)
    return cast("Iterator[tuple[int, str]]", matches)


def _rescale(column: Column, texts: Column, pattern: str, scale: int) -> Column:
    """Set the cells whose text matches a pattern to that number times `10**scale`."""
    import pyarrow as pa
    import pyarrow.compute as pc

    array = to_arrow_array(texts)
    rows = pc.indices_nonzero(pc.match_substring_regex(array, pattern))
    # Arrow stores a decimal as that very product, in two 64-bit words. The lower one comes first, and holds all of it.
    decimals = array.take(rows).cast(pa.decimal128(38, scale))
    data = decimals.buffers()[1]
    words = np.frombuffer(cast("bytes", data or b""), np.int64)
    cells = words[: 2 * len(rows) : 2]
    return overlay_column(column, np.array(rows.to_pylist(), np.int64), Column(cells))


def _set_cells(column: Column, cells: Mapping[int, int]) -> Column:
    rows = np.array(list(cells), np.int64)
    values = np.array(list(cells.values()), np.int64)
    return overlay_column(column, rows, Column(values))
