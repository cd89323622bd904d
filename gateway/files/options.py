"""Options for reading a file. Anything that the user does not specify is detected from the file."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from datetime import tzinfo
from typing import Final

from store.decoding.stated_types import NUMBERS
from store.model.field_paths import RecordPart
from store.model.fields import AttributeType, TimeUnit
from store.model.schema import Schema

NOW: Final = "now"
DAY_FIRST: Final = "day-first"
MONTH_FIRST: Final = "month-first"
YEAR_FIRST: Final = "year-first"
BEFORE: Final = "before"
AFTER: Final = "after"
TICKS: Final = "ticks"
UNITS: Final = {"ns": 1_000_000.0, "us": 1_000.0, "ms": 1.0, "s": 0.001, TICKS: 10_000.0, "filetime": 10_000.0}
"""The units of numeric times, each with the number of units in a millisecond."""
ORIGINS_MS: Final = {TICKS: -62_135_596_800_000, "filetime": -11_644_473_600_000}
"""The ticks of .NET count from the year 1, and the FILETIME of Windows from 1601. Other units count from 1970."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ReadOptions:
    """How to read a file as records.

    - `time`, `key`: the columns with the event time and the key. `time` may be `now`, or several columns.
    - `time_format`: a `strptime` pattern for the event time.
    - `text`: columns that are read as strings, whatever they look like.
    - `mixed`: columns in which a value that does not fit the column's type is kept unchanged.
    - `unit`: the unit of numeric timestamps.
    - `is_unit_known`: the format rules out ticks and FILETIMEs.
    - `tz`: the zone of times that have none, instead of UTC, or the column with the zone of each row.
    - `clock_change`: `BEFORE` or `AFTER`, for the offset of times that a clock change skips, and of repeated times that
      the order of the rows does not decide.
    - `has_more`: the content is a part of a file that continues.
    - `decimal`: the decimal mark, `.` or `,`.
    - `dates`: `DAY_FIRST`, `MONTH_FIRST` or `YEAR_FIRST`.
    - `types`: the types that the topic's attributes require of columns (`required_types`).
    - `stored_types`: the types of all attributes that read each column (`list_stored_types`), for warnings.
    - `text_numbers`: the columns whose string attributes hold numbers (`schema.text.numbers`).
    - `guessed`: the columns whose `long` attributes widen, so that they also take fractions (`schema.guessed`).
    - `keeps_lines`: points of line protocol are stored as they are written instead of as JSON (`value.format=line`).
    - `bytes_max`, `rows_max`: limits on the decompressed size and on the number of records.
    - `on_position`, `on_count`: progress callbacks, which receive the bytes read and the records scanned. An exception
      from them aborts the read.
    """

    time: str | None = None
    time_format: str | None = None
    key: str | None = None
    encoding: str | None = None
    decimal: str | None = None
    dates: str | None = None
    sheet: str | None = None
    unit: str | None = None
    is_unit_known: bool = False
    tz: str | tzinfo | None = None
    clock_change: str | None = None
    has_more: bool = False
    text: frozenset[str] = frozenset()
    mixed: frozenset[str] = frozenset()
    types: Mapping[str, AttributeType] = field(default_factory=dict[str, AttributeType])
    stored_types: Mapping[str, list[AttributeType]] = field(default_factory=dict[str, list[AttributeType]])
    text_numbers: frozenset[str] = frozenset()
    guessed: frozenset[str] = frozenset()
    keeps_lines: bool = False
    bytes_max: int | None = None
    decoded_bytes_max: int | None = None
    """The limit on the decoded size of a table's values, which `sizes` enforces."""
    rows_max: int | None = None
    on_position: Callable[[int], None] | None = None
    on_count: Callable[[int], None] | None = None


def required_types(schema: Schema | None) -> dict[str, AttributeType]:
    """Return the type that a schema requires of each top-level member of a value, which is a column of a file.

    Logical and json attributes accept several types, so they require none. TIMESTAMP_NS stands for every timestamp
    whose numbers are not milliseconds.
    """
    if schema is None:
        return {}
    types: dict[str, AttributeType] = {}
    for column in schema.attributes:
        source = schema.field(column)
        name = (source.path.flat_name or source.path.steps[0]) if source.path.part is RecordPart.VALUE else None
        if not isinstance(name, str) or (source.is_logical and source.unit is None):
            continue
        if source.unit not in {None, TimeUnit.ms}:
            types[name] = AttributeType.TIMESTAMP_NS
        elif source.kind is not AttributeType.JSON:
            types.setdefault(name, source.kind)
    # A long would reject the fractions that the double reads, and a double would round the digits of the long.
    read_twice = {name for name, kinds in list_stored_types(schema).items() if NUMBERS.issubset(kinds)}
    return {name: kind for name, kind in types.items() if not (name in read_twice and kind in NUMBERS)}


def list_stored_types(schema: Schema | None) -> dict[str, list[AttributeType]]:
    """Return the types of all attributes that read each column of a file."""
    if schema is None:
        return {}
    types: dict[str, list[AttributeType]] = {}
    for column in schema.attributes:
        source = schema.field(column)
        if source.path.part is RecordPart.VALUE and source.path.steps:
            name = source.path.flat_name or source.path.steps[0]
            if isinstance(name, str):
                types.setdefault(name, []).append(source.column_type)
    return types


def fold_name(name: str) -> str:
    """Normalize a column name for comparison, ignoring case and surrounding whitespace."""
    return name.strip().casefold()
