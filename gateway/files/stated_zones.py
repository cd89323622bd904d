"""Finds the time zone that a file states apart from its times: in a header, above it, or in a column such as `tz`."""
# The stubs of pyarrow know few of its functions, and not what they take:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false
# pyright: reportUnknownParameterType=false, reportMissingTypeArgument=false, reportCallIssue=false
# pyright: reportArgumentType=false, reportAttributeAccessIssue=false

import re
from collections.abc import Iterator, Sequence
from datetime import UTC, timedelta, timezone, tzinfo
from functools import lru_cache
from typing import Final

import pyarrow.compute as pc

from .bad_rows import CellReader
from .composed_times import ComposedTime
from .errors import UNKNOWN_VALUE, FileError
from .local_times import format_offset, parse_zone
from .time_names import split_words
from .time_sources import TimeSource
from .type_inference import FileColumn

_CACHED_CELLS: Final = 1_024
_QUARTER_HOUR_S: Final = 900
_OFFSET_HOURS_MAX: Final = 14
_ZONE_NAME: Final = re.compile(
    r"(?:tz|timezone)(?:name|id|cd|code|info|offset)?(?:hours?|h|minutes?|mins?|seconds?|secs?|s)?"
    r"|(?:(?:utc|gmt|zone|time)offset|offset(?:from)?(?:utc|gmt)|gmtoff)(?:hours?|h|minutes?|mins?|seconds?|secs?|s)?"
)
# These names have other meanings too, so their values must be unmistakable.
_VAGUE_NAMES: Final = frozenset(("offset", "zone", "utc", "gmt"))
_UNMISTAKABLE: Final = re.compile(r"[+-]\d\d:\d\d|(?:UTC|GMT)[+-].+|[A-Z][a-z]+/[A-Z].+")
_IN_HEADER: Final = re.compile(
    r"(?i:UTC|GMT) ?[+\u2212-] ?\d[\d:]*|[+\u2212-]\d\d:?\d\d\b|[A-Z][a-z]+(?:/[A-Z][\w-]+)+"
)
# An abbreviation does not say whether the clocks are changed, and some have several meanings.
_ABBREVIATION: Final = re.compile(
    r"(?<![A-Za-z])(?:[ECMP][SD]T|[EP]T|AK[SD]T|HST|[CEW]ES?T|MES?Z|BST|IST|JST|KST|SGT|HKT|MSK|A[ECW][SD]T|NZ[SD]T)"
    r"(?![A-Za-z])"
)
_UTC_REMEDY: Final = ("tz", "UTC")


@lru_cache(maxsize=_CACHED_CELLS)
def parse_zone_cell(text: str) -> tzinfo | None:
    """Parse a zone as the option `tz` takes it, or an offset in hours or in seconds.

    Minutes are not read, because JavaScript counts them westward and other programs eastward.
    """
    if zone := parse_zone(text):
        return zone
    try:
        number = float(text.replace(",", "."))
    except ValueError:
        return None
    offset_s = number * 3_600 if abs(number) <= _OFFSET_HOURS_MAX else number
    is_offset = abs(number) <= _OFFSET_HOURS_MAX or 3_600 <= abs(number) <= _OFFSET_HOURS_MAX * 3_600
    if not is_offset or offset_s % _QUARTER_HOUR_S:
        return None
    return timezone(timedelta(seconds=offset_s))


def check_stated_zone(
    time: TimeSource, columns: Sequence[FileColumn], read_cells: CellReader, title_rows: Sequence[Sequence[str]] = ()
) -> None:
    """Raise FileError if the event times lack a zone, and the file states one other than UTC elsewhere."""
    error = next(_find_stated_zones(time, columns, read_cells, title_rows), None)
    if error is None:
        return
    for cells in read_cells(time.columns):
        if pc.any(time.lacks_zone(cells.columns, len(cells.rows))).as_py():
            raise error


def is_named_like_zone(name: str, time_names: Sequence[str]) -> bool:
    """Return whether the name of a column alone shows that it has the zone of the times in these columns."""
    return _ZONE_NAME.fullmatch(_drop_time_words(name, time_names)) is not None


def _drop_time_words(name: str, time_names: Sequence[str]) -> str:
    # start_tz belongs to start_time, but user_tz may have nothing to do with it.
    own_words = {word for time_name in time_names for word in split_words(time_name)} - {"time"}
    return "".join(word for word in split_words(name) if word not in own_words)


def _find_stated_zones(
    time: TimeSource, columns: Sequence[FileColumn], read_cells: CellReader, title_rows: Sequence[Sequence[str]]
) -> Iterator[FileError]:
    # A pattern matches a zone such as EST as plain text, which `strptime` then ignores.
    labels = [("the time format", time.pattern or ""), *(("the header", name) for name in time.columns)]
    for label, name in labels:
        for text in _IN_HEADER.findall(name):
            if (zone := parse_zone(text)) is None:
                continue
            if not _is_utc(zone):
                yield _make_error(f"{label} {name!r} states {text}", _format_zone(zone))
            return
        if found := _ABBREVIATION.search(name):
            yield _make_error(f"{label} {name!r} states {found[0]}", UNKNOWN_VALUE)
        if not {"utc", "gmt"}.isdisjoint(split_words(name)):
            return
    for column in columns:
        if column.name in time.columns or column.sample is None:
            continue
        name = _drop_time_words(column.name, time.columns)
        is_zone = _ZONE_NAME.fullmatch(name) or (name in _VAGUE_NAMES and _UNMISTAKABLE.fullmatch(column.sample))
        if is_zone and (error := _examine_column(column.name, read_cells)):
            yield error
    if error := _examine_titles(title_rows):
        yield error


def _examine_titles(rows: Sequence[Sequence[str]]) -> FileError | None:
    """Examine the first field above the header that has a zone. Open-Meteo has its offset before the zone's name."""
    for name, texts in _list_zone_fields(rows):
        zones = {zone: text for text in texts if (zone := parse_zone_cell(text)) is not None}
        if not zones:
            continue
        stated = next((zone for zone in zones if not _is_utc(zone)), None)
        if stated is None:
            return None
        remedy = _format_zone(stated) if len(zones) == 1 else UNKNOWN_VALUE
        return _make_error(f"{name!r} above the header states {zones[stated]!r}", remedy)
    return None


def _list_zone_fields(rows: Sequence[Sequence[str]]) -> Iterator[tuple[str, list[str]]]:
    """Yield each label such as `Time zone`, with the texts after its colon, to its right and below it."""
    for number, cells in enumerate(rows):
        for at, cell in enumerate(cells):
            name, _, after_colon = cell.partition(":")
            if is_named_like_zone(name, []):
                below = [row[at] for row in rows[number + 1 :] if at < len(row)]
                texts = [after_colon, *cells[at + 1 : at + 2], *below]
                yield name.strip("# "), [text.strip() for text in texts]


def _examine_column(name: str, read_cells: CellReader) -> FileError | None:
    stated, is_readable = None, True
    for cells in read_cells([name]):
        (texts,) = ComposedTime([name]).list_texts(cells.columns, len(cells.rows))
        for text in texts.drop_null().unique().to_pylist():
            zone = parse_zone_cell(text)
            if zone is None and _is_measurement(text):
                return None
            is_readable &= zone is not None
            if stated is None and (zone is None or not _is_utc(zone)):
                stated = text
    if stated is None:
        return None
    return _make_error(f"the column {name} states {stated[:60]!r}", name if is_readable else UNKNOWN_VALUE)


def _is_measurement(text: str) -> bool:
    """Return whether a text is a number that is no offset in minutes either, such as the tz of a position."""
    try:
        return float(text.replace(",", ".")) % 15 != 0
    except ValueError:
        return False


def _is_utc(zone: tzinfo) -> bool:
    # Only a zone that never changes has an offset without a date.
    return zone.utcoffset(None) == UTC.utcoffset(None)


def _format_zone(zone: tzinfo) -> str:
    if isinstance(zone, timezone):
        return format_offset(int(zone.utcoffset(None).total_seconds()))
    return str(zone)


def _make_error(statement: str, remedy: str) -> FileError:
    cause = f"the event times have no time zone, but {statement}"
    if remedy == UNKNOWN_VALUE:
        cause += ", which must be given as a name such as America/New_York or an offset such as -05:00"
    return FileError(cause, remedies=[("tz", remedy), _UTC_REMEDY])
