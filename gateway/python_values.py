"""Converts Arrow columns to Python values, and those to values that JSON can hold.

Dates outside the range of `datetime` become text such as `+20000-01-01T00:00:00Z`. A record may have any timestamp, and
one such record must not make the entire query fail.
"""

# pyarrow carries partial types:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

import base64
from collections.abc import Iterable, Sequence
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from typing import TYPE_CHECKING, Any, Final, cast

import orjson

from store.errors import InvalidQueryError

if TYPE_CHECKING:
    import pyarrow as pa

ERA_YEARS: Final = 400
"""The Gregorian calendar repeats after this many years."""
ERA_DAYS: Final = 146_097
INFINITE: Final = {sign * ((1 << bits) - 1): f"{'-' * (sign < 0)}infinity" for bits in (31, 63) for sign in (1, -1)}
"""DuckDB's sentinel values for infinite dates (in days) and timestamps (in microseconds), with their names."""
_FIRST: Final = date(2000, 1, 1)
_MIDNIGHT: Final = datetime(2000, 1, 1, tzinfo=UTC)
_FIRST_DAY: Final = (_FIRST - date(1970, 1, 1)).days
_UNITS_PER_DAY: Final = {"s": 86_400, "ms": 86_400_000, "us": 86_400_000_000, "ns": 86_400_000_000_000}


def column_to_list(column: "pa.Array[Any]") -> Sequence[object]:
    """Convert a column to Python values, with out-of-range dates and timestamps as text.

    Raises InvalidQueryError if such a value is nested, for example in a list.
    """
    import pyarrow as pa

    if column.type == pa.timestamp("ns"):  # Arrow needs pandas to convert nanoseconds.
        return [None if count is None else _format_nanoseconds(count) for count in column.cast(pa.int64()).to_pylist()]
    if column.type == pa.time64("us"):  # Python has no 24:00:00, and Arrow would return the start of the day.
        cells = zip(column.cast(pa.int64()).to_pylist(), column.to_pylist(), strict=True)
        return ["24:00:00" if count == _UNITS_PER_DAY["us"] else value for count, value in cells]
    if column.type.num_fields and "time64[us]" in str(column.type) and _has_end_of_day(column):
        raise InvalidQueryError(
            f"24:00:00 in a value of type {column.type} cannot be written as JSON or CSV. Cast it to text."
        )
    try:
        return column.to_pylist()
    except OverflowError:
        return [_to_python(cell) for cell in column]


def _has_end_of_day(cells: Iterable[Any]) -> bool:
    import pyarrow as pa

    def is_found(cell: Any) -> bool:  # noqa: ANN401 - a scalar of any type
        if isinstance(cell, pa.StructScalar):
            return _has_end_of_day(cast("Any", cell)[index] for index in range(len(cell)))
        if isinstance(cell, pa.ListScalar):  # This includes maps.
            return _has_end_of_day(cell.values or ())
        if isinstance(cell, pa.UnionScalar):
            return _has_end_of_day([cell.value])
        return cell.type == pa.time64("us") and cell.value == _UNITS_PER_DAY["us"]

    return any(is_found(cell) for cell in cells if cell.is_valid)


def to_json_value(value: object) -> object:
    """Convert a value for JSON: bytes to text or base64, intervals to ISO 8601, and decimals to exact numbers."""
    match value:
        case bytes():
            try:
                return value.decode()
            except UnicodeDecodeError:
                return {"base64": base64.b64encode(value).decode()}
        case Decimal():
            return orjson.Fragment(f"{value:f}")  # JSON numbers have unlimited precision
        case datetime():
            return value.isoformat()  # a subclass with nanoseconds
        case tuple() if hasattr(value, "nanoseconds"):
            return _format_interval(*cast("tuple[int, int, int]", value))
        case list() | tuple():
            return [to_json_value(item) for item in value]  # pyright: ignore[reportUnknownVariableType] - a list of anything
        case dict():
            return {str(name): to_json_value(item) for name, item in value.items()}  # pyright: ignore[reportUnknownVariableType, reportUnknownArgumentType] - a map of anything
        case _:
            return value


def _format_interval(months: int, days: int, nanoseconds: int) -> str:
    seconds = Decimal(nanoseconds) / 10**9
    return f"P{months}M{days}DT{seconds.normalize():f}S"


def _to_python(cell: "pa.Scalar[Any]") -> object:
    import pyarrow as pa

    kind = cell.type
    try:
        return cell.as_py()
    except OverflowError as error:
        is_date = pa.types.is_date32(kind)
        if not is_date and not pa.types.is_timestamp(kind):
            raise InvalidQueryError(
                f"A value of type {kind} cannot be written as JSON or CSV ({error}). Cast it to text."
            ) from error
        count = cell.cast(pa.int32() if is_date else pa.int64()).as_py()
        if is_date or count in INFINITE:
            return INFINITE.get(count) or _format_date(count)
        days, rest = divmod(count, _UNITS_PER_DAY[kind.unit])
        time = (_MIDNIGHT + timedelta(microseconds=rest * _UNITS_PER_DAY["us"] // _UNITS_PER_DAY[kind.unit])).time()
        return f"{_format_date(days)}T{time.isoformat()}{'' if kind.tz is None else 'Z'}"


def _format_nanoseconds(count: int) -> str:
    """Format nanoseconds since 1970 as an ISO 8601 time without a zone, with 0, 6 or 9 digits of fraction."""
    if abs(count) == (1 << 63) - 1:
        return INFINITE[count]
    us, ns = divmod(count, 1_000)
    time = (_MIDNIGHT + timedelta(days=-_FIRST_DAY, microseconds=us)).replace(tzinfo=None)
    return f"{time.isoformat(timespec='microseconds')}{ns:03}" if ns else time.isoformat()


def _format_date(days: int) -> str:
    """Format a number of days since 1970 as an ISO 8601 date, for any year."""
    eras, within = divmod(days - _FIRST_DAY, ERA_DAYS)
    found = _FIRST + timedelta(days=within)
    year = found.year + eras * ERA_YEARS
    return f"{year:{'04' if 0 <= year <= 9_999 else '+05'}}-{found:%m-%d}"
