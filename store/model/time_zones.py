"""IANA time zones and their UTC offset transitions, such as daylight saving time."""

from contextlib import suppress
from datetime import UTC, datetime, timedelta, tzinfo
from functools import lru_cache
from importlib.resources import files
from itertools import pairwise
from pathlib import Path
from typing import Final
from zoneinfo import TZPATH, ZoneInfo, ZoneInfoNotFoundError

from ..errors import InvalidTimeError

DAY_MS: Final = 86_400_000
# The years of Python's datetime, except the first and last, where local time could overflow.
YEARS: Final = range(2, 9_999)
# The number of cached (zone, year) pairs, at a few hundred bytes each.
CACHED_YEARS: Final = 4_096
CACHED_ZONES: Final = 1_024
# No zone has ever had two transitions within three days; the closest were four days apart.
PROBE_INTERVAL_MS: Final = 3 * DAY_MS

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_MILLISECOND: Final = timedelta(milliseconds=1)


class _PackagedZone(ZoneInfo):
    def __reduce__(self) -> tuple[object, ...]:
        return load_zone, (self.key,)


@lru_cache(maxsize=CACHED_ZONES)
def load_zone(name: str) -> tzinfo:
    """Load a time zone by its IANA name, from the system or the package `tzdata`, whichever is newer.

    DuckDB has a database of its own, with which an outdated system would disagree. Raises: InvalidTimeError.
    """
    try:
        zone, packaged = ZoneInfo(name), Path(str(files("tzdata")), "zoneinfo")
        system = next(filter(None, (_read_version(Path(one)) for one in TZPATH)), None)
        if system is None or system >= _read_version(packaged) or not (packaged / name).is_file():
            return zone
        with (packaged / name).open("rb") as file:
            return _PackagedZone.from_file(file, key=name)
    except (ZoneInfoNotFoundError, ValueError, OSError) as error:
        raise InvalidTimeError(f"Unknown time zone {name!r}. Use an IANA name such as Europe/Berlin.") from error


def _read_version(database: Path) -> bytes:
    with suppress(OSError), (database / "tzdata.zi").open("rb") as file:
        return file.readline()
    return b""


def try_year(timestamp_ms: int) -> int | None:
    """Return the UTC year of a timestamp, or None if it is outside `YEARS`."""
    try:
        year = (_EPOCH + timestamp_ms * _MILLISECOND).year
    except OverflowError:
        return None
    return year if year in YEARS else None


@lru_cache(maxsize=CACHED_YEARS)
def find_transitions(zone: tzinfo, year: int) -> tuple[tuple[int, int], ...]:
    """Return a zone's UTC offsets during a year as (start time, offset) in ms, beginning at January 1 UTC."""
    first_ms, end_ms = (_to_ms(datetime(one, 1, 1, tzinfo=UTC)) for one in (year, year + 1))
    transitions = [(first_ms, _utc_offset_ms(zone, first_ms))]
    for before_ms, at_ms in pairwise([*range(first_ms, end_ms, PROBE_INTERVAL_MS), end_ms - 1]):
        if (offset_ms := _utc_offset_ms(zone, at_ms)) != transitions[-1][1]:
            transitions.append((_find_transition(zone, before_ms, at_ms), offset_ms))
    return tuple(transitions)


def _find_transition(zone: tzinfo, before_ms: int, at_ms: int) -> int:
    """Find by binary search the first millisecond after `before_ms` that has the UTC offset of `at_ms`."""
    offset_ms = _utc_offset_ms(zone, at_ms)
    while at_ms - before_ms > 1:
        middle_ms = (before_ms + at_ms) // 2
        if _utc_offset_ms(zone, middle_ms) == offset_ms:
            at_ms = middle_ms
        else:
            before_ms = middle_ms
    return at_ms


def _utc_offset_ms(zone: tzinfo, at_ms: int) -> int:
    offset = (_EPOCH + at_ms * _MILLISECOND).astimezone(zone).utcoffset()
    assert offset is not None, f"{zone} has no UTC offset"
    return offset // _MILLISECOND


def _to_ms(value: datetime) -> int:
    return (value - _EPOCH) // _MILLISECOND
