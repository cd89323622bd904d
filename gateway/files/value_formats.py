"""Vectorized parsers for the text formats of numbers, timestamps and booleans.

A format parses a column of strings at once, and returns null where a string does not match. Numbers are returned as
canonical strings such as `1234.5`, so that no digit is lost. Times are returned as epoch microseconds, and a time
without a zone is in UTC.
"""
# The stubs of pyarrow know few of its functions, and not what they take:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false
# pyright: reportUnknownParameterType=false, reportMissingTypeArgument=false, reportCallIssue=false
# pyright: reportArgumentType=false, reportAttributeAccessIssue=false

from collections.abc import Callable
from enum import StrEnum
from typing import Final, NamedTuple

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from numpy.typing import NDArray

from store.decoding.markers import MARKERS

from .options import DAY_FIRST, MONTH_FIRST, YEAR_FIRST

Int64Array = NDArray[np.int64]

# JSON has no infinity, so it is loaded as null. It must not turn a column of numbers into one of strings.
_INFINITIES: Final = ("inf", "+inf", "-inf", "infinity", "+infinity", "-infinity", "\u221e", "-\u221e")
# Strings that mean "no value" in a column of numbers or times. In a string column, "NA" stays a string.
NULL_STRINGS: Final = pa.array([*MARKERS, *_INFINITIES])


class ValueKind(StrEnum):
    NUMBER = "number"
    TIME = "time"
    BOOLEAN = "true or false"
    UNIT = "number with a unit"


class ValueFormat(NamedTuple):
    """A text format and its parser. If a column fits several formats, `option` set to `value` selects this one."""

    kind: ValueKind
    read: Callable[[pa.Array], pa.Array]
    option: str = ""
    value: str = ""


_GROUPS = r"'\x{2019}\x{a0}\x{202f}\x{2009} "
_EXPONENT = r"(?:[eE][+-]?\d+)?"
# Spreadsheets and typeset text use the Unicode minus sign.
_SIGN = r"[+\x{2212}-]?"
_POINT = rf"{_SIGN}(?:(?:\d+|[1-9]\d{{0,2}}(?:[,{_GROUPS}]\d{{3}})+)(?:\.\d*)?|\.\d+){_EXPONENT}"
_COMMA = rf"{_SIGN}(?:(?:\d+|[1-9]\d{{0,2}}(?:[.{_GROUPS}]\d{{3}})+)(?:,\d*)?|,\d+){_EXPONENT}"
_SIGNS = r"[$\x{20ac}\x{a3}\x{a5}\x{20b9}%\x{2030}]"
_WITH_UNIT = (
    rf"^(?:{_SIGNS} ?(?:{_POINT}|{_COMMA})|(?:{_POINT}|{_COMMA})(?: ?{_SIGNS}| [\pL\x{{b0}}\x{{b5}}/]{{1,5}}))$"
)


def _keep_matching(texts: pa.Array, pattern: str) -> pa.Array:
    return pc.if_else(pc.match_substring_regex(texts, pattern), texts, pa.scalar(None, texts.type))  # pyright: ignore[reportReturnType] - arrays give an array


def _parse_decimal_point(texts: pa.Array) -> pa.Array:
    if _are_plain(texts, pa.float64()):
        return texts
    return _canonicalize(_keep_matching(texts, f"^{_POINT}$"), f"[,{_GROUPS}]")


def _parse_decimal_comma(texts: pa.Array) -> pa.Array:
    if _are_plain(texts, pa.int64()):
        return texts
    return pc.replace_substring(_canonicalize(_keep_matching(texts, f"^{_COMMA}$"), f"[.{_GROUPS}]"), ",", ".")


def _are_plain(texts: pa.Array, kind: pa.DataType) -> bool:
    """Return whether all strings are plain numbers. This fast path takes a tenth of the time of the patterns."""
    try:
        # The cast to double also rejects non-decimal integers such as 0x1F.
        doubles = texts.cast(pa.float64())
        if kind != pa.float64():
            texts.cast(kind)
    except pa.ArrowInvalid:
        return False
    return bool(pc.all(pc.is_finite(doubles)).as_py())


def _canonicalize(numbers: pa.Array, groups: str) -> pa.Array:
    """Remove thousands separators, and replace the Unicode minus sign with a hyphen."""
    if not _any_match(numbers, f"{groups}|\\x{{2212}}"):
        return numbers
    return pc.replace_substring(pc.replace_substring_regex(numbers, groups, ""), "\u2212", "-")


def _match_with_unit(texts: pa.Array) -> pa.Array:
    return _keep_matching(texts, _WITH_UNIT)


def _any_match(texts: pa.Array, pattern: str) -> bool:
    return bool(pc.any(pc.match_substring_regex(texts, pattern)).as_py())


def _parse_boolean(texts: pa.Array) -> pa.Array:
    lower = pc.ascii_lower(texts)
    is_known = pc.is_in(lower, value_set=pa.array(["true", "false"]))
    return pc.if_else(is_known, pc.equal(lower, "true"), pa.scalar(None, pa.bool_()))  # pyright: ignore[reportReturnType] - arrays give an array


_CLOCK = (
    r"(?:(?:[Tt:]|,? +)(?P<H>\d{1,2}):(?P<M>\d{2})(?::(?P<S>\d{2})(?:[.,](?P<f>\d{1,9}))?)?"
    r"(?: ?(?P<p>[AaPp])\.?[Mm]\.?)?(?: ?(?P<z>[Zz]|UTC|GMT|[+-]\d{2}(?::?\d{2})?))?)?"
)
MONTHS: Final = pa.array(["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"])
_YEAR = r"(?P<y>\d{4}|\d{2})"
_WEEKDAY = r"(?:(?:[Mm]on|[Tt]ue|[Ww]ed|[Tt]hu|[Ff]ri|[Ss]at|[Ss]un)[a-z]*,? +)?"
_PROBED_TEXTS: Final = 16
_PATTERNS = {
    "iso": rf"^(?P<y>\d{{4}})[-/.](?P<m>\d{{1,2}})[-/.](?P<d>\d{{1,2}}){_CLOCK}$",
    "compact": (
        r"^(?P<y>\d{4})(?P<m>\d{2})(?P<d>\d{2})[Tt](?P<H>\d{2})(?P<M>\d{2})(?P<S>\d{2})?"
        r"(?:[.,](?P<f>\d{1,9}))?(?P<p>)(?P<z>[Zz]|[+-]\d{2}(?::?\d{2})?)?$"
    ),
    "day": rf"^(?P<d>\d{{1,2}})(?:\.(?P<m>\d{{1,2}})\.|[/-](?P<n>\d{{1,2}})[/-]){_YEAR}{_CLOCK}$",
    "month": rf"^(?P<m>\d{{1,2}})[/-](?P<d>\d{{1,2}})[/-]{_YEAR}{_CLOCK}$",
    "day name": rf"^{_WEEKDAY}(?P<d>\d{{1,2}})[ ./-]+(?P<b>[A-Za-z]{{3}})[a-z]*[ .,/-]+{_YEAR}{_CLOCK}$",
    "month name": rf"^{_WEEKDAY}(?P<b>[A-Za-z]{{3}})[a-z]*\.? +(?P<d>\d{{1,2}}),? +(?P<y>\d{{4}}){_CLOCK}$",
    # The format of the `date` command and of older logs: Mon Jan  5 09:30:00 UTC 2026.
    "year last": (
        rf"^{_WEEKDAY}(?P<b>[A-Za-z]{{3}}) +(?P<d>\d{{1,2}}) (?P<H>\d{{2}}):(?P<M>\d{{2}}):(?P<S>\d{{2}})(?P<f>)(?P<p>)"
        r"(?: (?P<z>UTC|GMT|[+-]\d{4}))? (?P<y>\d{4})$"
    ),
    "year": rf"^(?P<y>\d{{2}})[-/.](?P<m>\d{{1,2}})[-/.](?P<d>\d{{1,2}}){_CLOCK}$",
    "year name": rf"^(?P<y>\d{{2}})[ ./-](?P<b>[A-Za-z]{{3}})[a-z]*[ ./-](?P<d>\d{{1,2}}){_CLOCK}$",
    "spaced": (
        rf"^{_YEAR} (?P<m>\d{{1,2}}) (?P<d>\d{{1,2}}) (?P<H>\d{{1,2}}) (?P<M>\d{{1,2}}) (?P<S>\d{{1,2}})"
        r"(?:[.,](?P<f>\d+))?(?P<p>)(?P<z>)$"
    ),
}


def _make_time_parser(
    name: str, *, has_long_year: bool = False, has_hour_24: bool = False
) -> Callable[[pa.Array], pa.Array]:
    pattern = _PATTERNS[name].replace(_YEAR, r"(?P<y>\d{4})") if has_long_year else _PATTERNS[name]

    def read(texts: pa.Array) -> pa.Array:
        found = pc.extract_regex(texts, pattern)
        if found.null_count == len(found):
            return pa.nulls(len(texts), pa.int64())
        parts = {field.name: pc.struct_field(found, field.name) for field in found.type}
        return _to_epoch_us(parts, np.asarray(found.is_valid()), has_hour_24=has_hour_24)

    return read


def _parse_iso(texts: pa.Array) -> pa.Array:
    """Parse ISO 8601 times, trying Arrow's own parser first because it is many times faster."""
    for zone in ("UTC", None):
        kind = pa.timestamp("us", zone)
        try:
            # A cast that fails builds a message for every text, so a few texts go first.
            texts[:_PROBED_TEXTS].cast(kind)
            return texts.cast(kind).cast(pa.int64())
        except pa.ArrowInvalid:
            pass
    return _make_time_parser("iso")(texts)


def count_non_times(texts: pa.Array) -> int:
    """Count the texts that cannot be a time or a time of day, and that do not stand for a missing value."""
    counted = texts.drop_null().value_counts()
    distinct = counted.field("values")
    may_be_time = pc.match_substring_regex(distinct, r"^(?: *\d|[A-Za-z]{3,}[.,]? )")
    # Tags often hold an IP address or a small number.
    may_be_time = pc.and_not(may_be_time, pc.match_substring_regex(distinct, r"^(?:\d+(?:\.\d+){3}|\d{1,4})$"))
    is_null = pc.is_in(pc.utf8_lower(distinct), value_set=NULL_STRINGS)
    return pc.sum(counted.field("counts").filter(pc.invert(pc.or_(may_be_time, is_null)))).as_py() or 0


def parse_times_of_day(texts: pa.Array) -> pa.Array:
    """Parse times of day such as 9:30, 09:30:00.5, 9:30 PM and 093000 to microseconds since midnight."""
    with_colons = pc.replace_substring_regex(texts, r"^(\d{1,2})(\d\d)(\d\d)$", r"\1:\2:\3")
    return _make_time_parser("iso", has_hour_24=True)(pc.binary_join_element_wise("1970-01-01", with_colons, " "))


def parse_spaced_parts(texts: pa.Array) -> pa.Array:
    """Parse the year, month, day, hour, minute and second, as in `2026 1 5 9 30 0.5`, to epoch microseconds."""
    return _make_time_parser("spaced", has_hour_24=True)(texts)


def _to_epoch_us(parts: dict[str, pa.Array], is_valid: NDArray[np.bool_], *, has_hour_24: bool) -> pa.Array:
    """Combine the matched date and time fields into epoch microseconds. An invalid date or time gives null.

    If `has_hour_24`, 24:00:00 is midnight at the end of the day.
    """

    def number(name: str) -> Int64Array:
        if name not in parts:
            return np.zeros(len(is_valid), np.int64)
        text = pc.fill_null(parts[name], "")
        return np.asarray(pc.if_else(pc.equal(text, ""), "0", text).cast(pa.int64()))

    year, month, day = number("y"), number("m") + number("n"), number("d")
    if "b" in parts:
        month = np.asarray(pc.fill_null(pc.index_in(pc.ascii_lower(parts["b"]), value_set=MONTHS), -1)) + 1
    # Two-digit years are interpreted as in strptime.
    year = np.where(year < 69, year + 2000, np.where(year < 100, year + 1900, year))
    hour, minute, second = number("H"), number("M"), number("S")
    meridiem = pc.ascii_lower(pc.fill_null(parts["p"], ""))
    has_meridiem = np.asarray(pc.not_equal(meridiem, ""))
    fraction = pc.utf8_slice_codeunits(pc.utf8_rpad(pc.fill_null(parts["f"], ""), 6, "0"), 0, 6).cast(pa.int64())
    is_clock = (hour < 24) & (minute < 60) & (second < 60)
    if has_hour_24:
        is_clock |= (hour == 24) & (minute == 0) & (second == 0) & (np.asarray(fraction) == 0)
    is_in_range = is_valid & (month >= 1) & (month <= 12) & (day >= 1) & is_clock
    is_in_range &= ~has_meridiem | ((hour >= 1) & (hour <= 12))
    hour = np.where(has_meridiem, hour % 12 + 12 * np.asarray(pc.equal(meridiem, "p")), hour)
    months = ((year - 1970) * 12 + np.where(is_in_range, month, 1) - 1).astype("datetime64[M]")
    days = months.astype("datetime64[D]") + (day - 1).astype("timedelta64[D]")
    is_in_range &= days.astype("datetime64[M]") == months
    seconds = days.astype(np.int64) * 86_400 + hour * 3_600 + minute * 60 + second - _zone_seconds(parts["z"])
    return pa.array(seconds * 1_000_000 + np.asarray(fraction), mask=~is_in_range)


def _zone_seconds(zones: pa.Array) -> Int64Array:
    """Convert zone offsets such as `+05:30`, `+0530` and `+05` to seconds east of UTC."""
    found = pc.extract_regex(pc.fill_null(zones, ""), r"^(?P<s>[+-])(?P<h>\d{2}):?(?P<m>\d{2})?$")
    sign = np.where(np.asarray(pc.equal(pc.fill_null(pc.struct_field(found, "s"), ""), "-")), -1, 1)
    hours, minutes = (pc.fill_null(pc.struct_field(found, name), "") for name in ("h", "m"))
    hour, minute = (np.asarray(pc.if_else(pc.equal(text, ""), "0", text).cast(pa.int64())) for text in (hours, minutes))
    return sign * (hour * 3_600 + minute * 60)


POINT: Final = ValueFormat(ValueKind.NUMBER, _parse_decimal_point, "decimal", ".")
COMMA: Final = ValueFormat(ValueKind.NUMBER, _parse_decimal_comma, "decimal", ",")
ISO: Final = ValueFormat(ValueKind.TIME, _parse_iso)
YEAR: Final = ValueFormat(ValueKind.TIME, _make_time_parser("year"), "dates", YEAR_FIRST)
YEAR_AND_NAME: Final = ValueFormat(ValueKind.TIME, _make_time_parser("year name"))
_LONG_YEAR_FORMATS: Final = (
    ValueFormat(ValueKind.TIME, _make_time_parser("month name")),
    ValueFormat(ValueKind.TIME, _make_time_parser("year last")),
    ValueFormat(ValueKind.TIME, _make_time_parser("compact")),
)
_TIME_FORMATS: Final = (
    ISO,
    ValueFormat(ValueKind.TIME, _make_time_parser("day"), "dates", DAY_FIRST),
    ValueFormat(ValueKind.TIME, _make_time_parser("month"), "dates", MONTH_FIRST),
    ValueFormat(ValueKind.TIME, _make_time_parser("day name")),
    *_LONG_YEAR_FORMATS,
)
# A date whose year may lead is never read in another order, even if that would make an invalid date valid.
_YEAR_FIRST_FORMATS: Final = (
    ISO,
    YEAR,
    YEAR_AND_NAME,
    ValueFormat(ValueKind.TIME, _make_time_parser("day", has_long_year=True), "dates", DAY_FIRST),
    ValueFormat(ValueKind.TIME, _make_time_parser("month", has_long_year=True), "dates", MONTH_FIRST),
    ValueFormat(ValueKind.TIME, _make_time_parser("day name", has_long_year=True)),
    *_LONG_YEAR_FORMATS,
)
_OTHER_FORMATS: Final = (ValueFormat(ValueKind.BOOLEAN, _parse_boolean), ValueFormat(ValueKind.UNIT, _match_with_unit))


def get_time_formats(dates: str | None) -> tuple[ValueFormat, ...]:
    """Return the formats of times for a value of the option `dates`."""
    return _YEAR_FIRST_FORMATS if dates == YEAR_FIRST else _TIME_FORMATS


def list_value_formats(dates: str | None) -> tuple[ValueFormat, ...]:
    return (POINT, COMMA, *get_time_formats(dates), *_OTHER_FORMATS)
