"""Reports the facts of Arrow arrays and of JSON text, from which a column's type is chosen."""
# The stubs of pyarrow know few of its functions, and not what they take:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false
# pyright: reportUnknownParameterType=false, reportMissingTypeArgument=false, reportCallIssue=false
# pyright: reportArgumentType=false, reportAttributeAccessIssue=false

from collections.abc import Iterator, Sequence
from typing import Final

import msgspec
import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from store.decoding.python_json_fields import EXACT_DOUBLE_MAX, INT64_MAX
from store.decoding.stated_types import EXACT_DIGITS_MAX
from store.inspection.column_facts import (
    LONG_DECIMAL,
    LONG_NUMBER,
    NANOSECOND_RANGE_MS,
    CellKind,
    ColumnFacts,
    WrittenFloat,
)
from store.inspection.documents import as_object
from store.model.fields import TimeUnit

NANOSECOND_DIGITS: Final = r"[.,]\d{6}\d*[1-9]"
# The numbers that a JSON parser rounds: integers beyond 64 bits, and 18 digits with a point or an exponent.
_ROUNDED_NUMBERS: Final = "|".join(
    [
        r"\d{20}|9\d{18}|\d{18,19}[.eE]|0\.0*[1-9]\d{17}",
        *(rf"[1-9]\d{{{count - 1}}}\.\d{{{18 - count}}}" for count in range(1, 18)),
    ]
)
# A pattern that could begin at any digit would need a state for each sequence of digits, which is many times slower.
_ROUNDED_IN_JSON: Final = rf":\s*-?(?:{_ROUNDED_NUMBERS})"
_EXACT_JSON: Final = msgspec.json.Decoder(
    float_hook=lambda text: WrittenFloat(text) if len(text) > EXACT_DIGITS_MAX else float(text)
)


def classify_type(kind: pa.DataType) -> CellKind:
    """Return the kind of an Arrow type's values. Those that no attribute can read count as containers."""
    types = pa.types
    if types.is_integer(kind) or types.is_floating(kind) or types.is_decimal(kind):
        return CellKind.NUMBER
    if types.is_string(kind) or types.is_large_string(kind) or types.is_string_view(kind):
        return CellKind.TEXT
    if types.is_boolean(kind):
        return CellKind.BOOLEAN
    return CellKind.TIME if types.is_timestamp(kind) or types.is_date(kind) else CellKind.CONTAINER


def add_cells(facts: ColumnFacts, cells: pa.Array) -> None:
    """Add an array that is not dictionary-encoded. An empty one reports what its type states."""
    kind = classify_type(cells.type)
    facts.counts[kind] += max(1, len(cells) - cells.null_count)
    if pa.types.is_integer(cells.type):
        _add_integers(facts, cells.drop_null())
    elif kind is CellKind.NUMBER:
        _add_fractions(facts, cells.drop_null())
    elif pa.types.is_timestamp(cells.type):
        add_times(facts, cells.cast(pa.int64()), TimeUnit(cells.type.unit))


def add_times(facts: ColumnFacts, times: pa.Array, unit: TimeUnit) -> None:
    """Add the precision and the range of times, given as integers of a unit."""
    cells = np.asarray(times.drop_null())
    if not len(cells):
        return
    distance_ms = max(-int(cells.min()), int(cells.max())) * 1_000 // unit.per_second
    facts.has_far_time |= unit is not TimeUnit.ns and distance_ms >= NANOSECOND_RANGE_MS
    for coarser, finer in ((TimeUnit.ms, TimeUnit.us), (TimeUnit.us, TimeUnit.ns)):
        factor = unit.per_second // coarser.per_second
        if factor > 1 and (cells % factor).any():
            facts.add_time_unit(finer)


def add_time_texts(facts: ColumnFacts, texts: pa.Array, times_us: pa.Array) -> None:
    """Add the precision and the range of texts that have been parsed to microseconds."""
    add_times(facts, times_us, TimeUnit.us)
    if facts.time_unit is TimeUnit.ns or times_us.null_count == len(times_us):
        return
    has_nanoseconds = pc.and_(pc.match_substring_regex(texts, NANOSECOND_DIGITS), times_us.is_valid())
    if pc.any(has_nanoseconds).as_py():
        facts.add_time_unit(TimeUnit.ns)


def add_number_texts(facts: ColumnFacts, texts: pa.Array, *, is_decimal: bool = False) -> None:
    """Add what a double would do to the long numbers among these."""
    if not facts.needs_digits or (pc.max(pc.binary_length(texts)).as_py() or 0) <= EXACT_DIGITS_MAX:
        return
    is_long = pc.match_substring_regex(texts, LONG_DECIMAL if is_decimal else LONG_NUMBER)
    for text in texts.filter(is_long).unique():
        facts.add_digits(text.as_py(), is_decimal=is_decimal)
        if not facts.needs_digits:
            return


def iter_rounded_members(contents: Sequence[bytes | None]) -> Iterator[tuple[str, str]]:
    """Yield the name and the digits of the top-level numbers of JSON objects that parsing may have rounded."""
    is_suspect = pc.match_substring_regex(pa.array(contents, pa.large_binary()), _ROUNDED_IN_JSON)
    for row in pc.indices_nonzero(is_suspect).to_pylist():
        for name, value in (try_parse_exactly(contents[row]) or {}).items():
            if isinstance(value, WrittenFloat):
                yield name, value.text
            elif isinstance(value, int) and abs(value) > INT64_MAX:
                yield name, str(value)


def try_parse_exactly(content: bytes | None) -> dict[str, object] | None:
    """Parse a JSON object into values for `ColumnFacts.add_exact_value`."""
    try:
        members = None if content is None else as_object(_EXACT_JSON.decode(content))
    except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
        return None
    return None if members is None else dict(members)


def _add_integers(facts: ColumnFacts, cells: pa.Array) -> None:
    if not len(cells):
        return
    bounds = pc.min_max(cells).as_py()
    facts.exceeds_long |= bounds["max"] > INT64_MAX
    if facts.needs_digits and max(bounds["max"], -bounds["min"]) > EXACT_DOUBLE_MAX:
        add_number_texts(facts, cells.cast(pa.string()))


def _add_fractions(facts: ColumnFacts, cells: pa.Array) -> None:
    facts.has_point = True
    doubles = np.asarray(cells.cast(pa.float64(), safe=False))
    facts.has_gap |= bool(np.isnan(doubles).any())
    doubles = doubles[np.isfinite(doubles)]
    size_max = np.abs(doubles).max(initial=0)
    is_decimal = pa.types.is_decimal(cells.type)
    if is_decimal and cells.type.scale == 0:
        facts.exceeds_long |= bool(size_max >= INT64_MAX)
    else:
        # A long reads a number that is written with a point only as far as a double is exact.
        facts.has_fraction |= bool(size_max >= EXACT_DOUBLE_MAX or (doubles != np.floor(doubles)).any())
    if is_decimal and cells.type.precision > EXACT_DIGITS_MAX and facts.needs_digits:
        # Zeros at the end only fill the scale.
        texts = pc.replace_substring_regex(cells.cast(pa.string()), r"(\.\d*?)0+$", r"\1")
        add_number_texts(facts, texts, is_decimal=True)
