"""Wall-clock times: their zones, their UTC offsets, and their conversion to UTC."""
# The stubs of pyarrow know few of its functions, and not what they take:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false
# pyright: reportUnknownParameterType=false, reportMissingTypeArgument=false, reportCallIssue=false
# pyright: reportArgumentType=false, reportAttributeAccessIssue=false

import re
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta, timezone, tzinfo
from typing import Final, NamedTuple, override

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from store.errors import InvalidTimeError
from store.model.time_zones import DAY_MS, find_transitions, load_zone

from .value_formats import Int64Array

# Files use the ends of the calendar for "never" and "forever". Such times get the offset of the nearest of these years.
_FIRST_YEAR: Final = 1850
_LAST_YEAR: Final = 2200
_OFFSET_MAX: Final = timedelta(hours=14)
_OFFSET: Final = re.compile(r"(?:UTC|GMT)? ?([+\u2212-]) ?(\d\d?)(?::?([0-5]\d)(?::00)?)?", re.IGNORECASE)
# In every format that `value_formats` reads, a zone follows a time of day.
_ZONED: Final = r"(?::\d\d|\d[Tt ]\d{2,6})(?:[.,]\d+)?(?: ?[AaPp]\.?[Mm]\.?)? ?(?:[Zz]|UTC|GMT|[+-]\d\d)"


class MachineZone(tzinfo):
    """The time zone of this machine, which has no name on some systems. It only converts times from UTC."""

    @override
    def fromutc(self, dt: datetime, /) -> datetime:
        return dt.replace(tzinfo=UTC).astimezone()

    @override
    def utcoffset(self, dt: datetime | None, /) -> None:
        return None

    @override
    def dst(self, dt: datetime | None, /) -> None:
        return None

    @override
    def tzname(self, dt: datetime | None, /) -> None:
        return None

    @override
    def __str__(self) -> str:
        return "the time zone of this machine"


class Offsets(NamedTuple):
    """The UTC offsets of wall-clock times before and after the last clock change that affects or precedes each.

    A time is repeated if `before_ms` is greater than `after_ms`, and skipped if it is less. Otherwise they are equal.
    """

    before_ms: Int64Array
    after_ms: Int64Array


def parse_zone(text: str) -> tzinfo | None:
    """Parse an IANA name or an offset such as -05:00 or UTC+2, which is east of Greenwich if it is positive."""
    text = text.strip()
    if text.upper() in {"Z", "UTC", "GMT"}:
        return UTC
    if found := _OFFSET.fullmatch(text):
        sign, hours, minutes = found.groups()
        # -300 is more often a number of minutes than three hours.
        is_number = len(hours) == 1 and minutes is not None and ":" not in text
        offset = timedelta(hours=int(hours), minutes=int(minutes or 0))
        if is_number or offset > _OFFSET_MAX:
            return None
        return timezone(offset if sign == "+" else -offset)
    # Many systems have this link among their zones, and a node must not read a file in its own zone.
    if text == "localtime":
        return None
    try:
        return load_zone(text)
    except InvalidTimeError:
        return None


def format_offset(offset_s: int) -> str:
    hours, minutes = divmod(abs(offset_s) // 60, 60)
    sign = "-" if offset_s < 0 else "+"
    return f"{sign}{hours:02}:{minutes:02}"


def find_offsets(zone: tzinfo, wall_ms: Int64Array) -> Offsets:
    """Return the offsets of wall-clock times, of which there must be at least one."""
    if isinstance(zone, timezone):
        fixed_ms = np.full(len(wall_ms), zone.utcoffset(None) // timedelta(milliseconds=1))
        return Offsets(fixed_ms, fixed_ms)
    starts_ms, before_ms, after_ms = list_changes(zone, wall_ms)
    at = np.maximum(np.searchsorted(starts_ms, wall_ms, "right") - 1, 0)
    is_affected = wall_ms < (starts_ms + np.abs(after_ms - before_ms))[at]
    return Offsets(np.where(is_affected, before_ms[at], after_ms[at]), after_ms[at])


def list_changes(zone: tzinfo, wall_ms: Int64Array) -> tuple[Int64Array, Int64Array, Int64Array]:
    """Return the clock changes around these times: the first time that each affects, and its old and new offset.

    The first entry changes nothing, and has the offset that applies before all others.
    """
    bounds = np.array([wall_ms.min() - DAY_MS, wall_ms.max() + DAY_MS], "datetime64[ms]")
    years = bounds.astype("datetime64[Y]").astype(np.int64) + 1970
    first, last = np.clip(years, _FIRST_YEAR, _LAST_YEAR).tolist()
    transitions: list[tuple[int, int]] = []
    for year in range(first, last + 1):
        transitions += find_transitions(zone, year)
    instants_ms, after_ms = np.array(transitions, np.int64).T
    before_ms = np.concatenate([after_ms[:1], after_ms[:-1]])
    is_listed = before_ms != after_ms
    is_listed[0] = True
    starts_ms = instants_ms + np.minimum(before_ms, after_ms)
    return starts_ms[is_listed], before_ms[is_listed], after_ms[is_listed]


def lacks_zone(texts: pa.Array) -> pa.Array:
    return pc.invert(pc.match_substring_regex(texts, _ZONED))


def subtract_offsets(times_ms: Sequence[int | None], offsets_s: pa.Array | None) -> Sequence[int | None]:
    """Convert wall-clock times to UTC. A time without an offset is in UTC already."""
    if offsets_s is None:
        return times_ms
    offsets_ms = pc.multiply(pc.fill_null(offsets_s, 0), 1_000)
    return pc.subtract(pa.array(times_ms, pa.int64()), offsets_ms).to_pylist()


def localize_times(times: pa.Array, offsets_s: pa.Array | None) -> pa.Array:
    """Convert Arrow timestamps that have no zone. Others are returned unchanged."""
    if offsets_s is None or times.type.tz is not None:
        return times
    return pc.subtract(times, offsets_s.cast(pa.duration("s"))).cast(pa.timestamp(times.type.unit, "UTC"))


def append_offsets(texts: pa.Array, offsets_s: pa.Array | None) -> Sequence[str | None]:
    """Append its UTC offset to each text that has one."""
    if offsets_s is None:
        return texts.to_pylist()
    encoded = offsets_s.dictionary_encode()
    suffixes = pa.array(map(format_offset, encoded.dictionary.to_pylist()), pa.string()).take(encoded.indices)
    midnights = pc.if_else(pc.match_substring_regex(texts, "[:Tt]"), "", "T00:00:00")
    return pc.coalesce(pc.binary_join_element_wise(texts, midnights, suffixes, ""), texts).to_pylist()
