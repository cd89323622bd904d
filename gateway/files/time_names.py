"""What the names of columns say about times: the usual names of an event time, and of its parts, such as `year`."""

import re
from collections.abc import Sequence
from typing import Final

from .options import fold_name

# A numeric column with one of these names is taken to contain timestamps.
TIME_NAMES: Final = frozenset(("time", "timestamp", "ts", "datetime", "date", "epoch", "event_time", "eventtime"))
PARTS: Final = ("year", "month", "day", "hour", "minute", "second", "millisecond")
TIME_OF_DAY: Final = "time"
"""The part that stands for the hour and everything below it, as in 09:30."""
DAY_OF_YEAR: Final = "day of the year"
"""The part that stands for the month and the day."""

_TIME_WORDS: Final = frozenset((
    "ts", "t", "dt", "at", "when", "utc", "gmt", "iso", "index", "created", "updated", "modified", "recorded", "logged",
    "received", "sent", "measured", "observed", "occurred", "published", "zeit", "zeitstempel", "datum", "fecha",
))  # fmt: skip
_TIME_STEM: Final = re.compile(r"time|^date|date$|stamp")
# Names such as birth_date and expires_at describe the subject of an event instead of the event.
_OTHER_STEM: Final = re.compile(r"birth|^born$|^dob$|^expir|signup|^regist|^due$|deadline|^until$")
_WORD: Final = re.compile(r"[A-Z]+(?![a-z])|[A-Z]?[a-z]+")
_SPELLINGS: Final = {
    "year": ("year", "yr", "yyyy", "yy", "y"),
    "month": ("month", "mon", "mo", "mth"),
    "day": ("day", "dy", "da", "dd", "d", "dom", "mday", "dayofmonth"),
    "hour": ("hour", "hours", "hr", "hh", "h", "hourofday"),
    "minute": ("minute", "minutes", "min", "mi", "mn"),
    "second": ("second", "seconds", "sec", "ss", "s"),
    "millisecond": ("millisecond", "milliseconds", "msec", "ms"),
    DAY_OF_YEAR: ("doy", "yday", "jday", "dayofyear", "yearday", "julianday"),
    TIME_OF_DAY: ("time", "timeofday"),
}
_PART_BY_SPELLING: Final = {spelling: part for part, spellings in _SPELLINGS.items() for spelling in spellings}
_PART_BY_SUFFIX: Final = {"dayofmonth": "day", "dayofyear": DAY_OF_YEAR}
_ORDINAL_PARTS: Final = ("year", DAY_OF_YEAR, *PARTS[3:])
_PERIOD_NAMES: Final = frozenset(("year", "month", "period", "year_month", "yearmonth", "yyyymm"))
_WEEK_WORDS: Final = frozenset(("week", "wk", "weekday", "dow"))
_QUARTER_WORDS: Final = frozenset(("quarter", "qtr", "q"))
_MONTH_OR_MINUTE: Final = ("m", "mm")
_FILLERS: Final = frozenset(("utc", "gmt", "local", "name", "num", "number"))
_OTHER_CALENDAR_WORDS: Final = frozenset(("week", "julian", "fiscal", "of", "per", *PARTS))
# Power markets abbreviate "hour ending" as HE.
_HOUR_WORDS: Final = frozenset((
    "hour", "hr", "hh", "he", "hourending", "hourbeginning", "hourofday", "stunde", "hora", "heure", "ora", "uur",
))  # fmt: skip
_CLOCK_WORDS: Final = _HOUR_WORDS | {"time", "hhmm", "hhmmss", "hrmn", "timeofday", "tod", "zeit", "uhrzeit", "tijd"}
_CLOCK_QUALIFIERS: Final = frozenset((
    "of", "day", "ending", "beginning", "starting", "start", "begin", "end", "event", "obs", "clock", "mm", "ss", "h",
    "lst", "est", "cst", "mst", "pst", "edt", "cdt", "mdt", "pdt", "cet", "cest", *_FILLERS,
))  # fmt: skip
# With one of these words, an hour is a duration or a class of hours.
_OTHER_HOUR_WORDS: Final = frozenset(("per", "rush", "peak", "happy", "is", "last", "avg", "max", "min", "total"))
_UNIT_NOTE: Final = re.compile(r"\(.*\)|\[.*\]")


def is_time_of_day_name(name: str, date_name: str = "") -> bool:
    """Return whether a name, such as `Hour Ending` or `HHMM`, stands for the time of day of a column with dates.

    `order_time` does so only beside `order_date`, because `response_time` would be a duration.
    """
    ignored = (_CLOCK_QUALIFIERS | set(split_words(date_name))) - _CLOCK_WORDS
    words = [word for word in split_words(_UNIT_NOTE.sub("", name)) if word not in ignored]
    if words and _CLOCK_WORDS.issuperset(words):
        return True
    return words[-1:] in (["hour"], ["hhmm"]) and _OTHER_HOUR_WORDS.isdisjoint(words)


def has_hour_word(name: str) -> bool:
    """Return whether a small number in a column with this name is an hour. In a column `time`, 15 may be 00:15."""
    words = split_words(name)
    return not _HOUR_WORDS.isdisjoint(words) and {"mm", "hhmm"}.isdisjoint(words)


def has_clock_word(name: str) -> bool:
    """Return whether `is_time_of_day_name` could be true beside some column with dates."""
    return not _CLOCK_WORDS.isdisjoint(split_words(name))


def is_usual_time_name(name: str) -> bool:
    words = split_words(name)
    if any(_OTHER_STEM.search(word) for word in words):
        return False
    return fold_name(name) in TIME_NAMES or any(word in _TIME_WORDS or _TIME_STEM.search(word) for word in words)


def may_name_time(name: str) -> bool:
    """Return whether a name is usual for a time, or for a period such as a month."""
    return is_usual_time_name(name) or fold_name(name) in _PERIOD_NAMES


def is_utc_name(name: str) -> bool:
    """Return whether a name, such as `time_utc` or `post_date_gmt`, says that the column's times are in UTC."""
    # A digit may be an offset, as in `Time (UTC+1)`.
    if any(map(str.isdecimal, name)):
        return False
    # By a widespread convention for MySQL tables, `gmt_create` and `gmt_modified` have local times.
    words = split_words(name)
    return "utc" in words or words[-1:] == ["gmt"]


def is_week_or_quarter(name: str) -> bool:
    return not (_WEEK_WORDS | _QUARTER_WORDS).isdisjoint(split_words(name))


def has_finer_column(others: Sequence[str], *, has_month: bool) -> bool:
    """Return whether one of the other columns seems to subdivide a time that has only a year, or also a month."""
    finer = {"day", "julian", *_SPELLINGS[DAY_OF_YEAR], *_WEEK_WORDS}
    if not has_month:
        finer |= {"month", *_QUARTER_WORDS}
    return any(not finer.isdisjoint(split_words(name)) for name in others)


def match_parts(names: Sequence[str]) -> list[str] | None:
    """Return the part of a time that each column has, or None unless they run from the year down without a gap."""
    parts = [find_part(name) for name in names]
    # In `YY MM DD hh mm`, the capitals are the month.
    unclear = [at for at, name in enumerate(names) if fold_name(name) in _MONTH_OR_MINUTE]
    if len(unclear) == 1:
        parts[unclear[0]] = "minute" if "month" in parts or DAY_OF_YEAR in parts else "month"
    else:
        for at in unclear:
            parts[at] = "month" if names[at].isupper() else "minute"
    known = [part for part in parts if part is not None]
    complete = (
        PARTS[: len(names)],
        _ORDINAL_PARTS[: len(names)],
        (*PARTS[:3], TIME_OF_DAY),
        (*_ORDINAL_PARTS[:2], TIME_OF_DAY),
    )
    is_complete = sorted(known) in map(sorted, complete)
    return known if is_complete and len(known) == len(names) > 1 else None


def find_part_columns(names: Sequence[str]) -> list[str]:
    """Return the columns of a file whose names are the parts of one time, from the year down, if it has any."""
    for parts in (PARTS, _ORDINAL_PARTS):
        found = _find_leading_parts(names, parts)
        date_count = parts.index("hour")
        if len(found) == date_count:
            found += [name for name in names if find_part(name) == TIME_OF_DAY][:1]
        if len(found) >= date_count:
            return found
    found = _find_leading_parts(names, PARTS)
    others = [name for name in names if name not in found]
    return found if len(found) > 1 and not has_finer_column(others, has_month=True) else []


def _find_leading_parts(names: Sequence[str], parts: Sequence[str]) -> list[str]:
    found: list[str] = []
    for part in parts:
        # A column `min` beside `max` is a measurement.
        fitting = [
            name
            for name in names
            if name not in found
            and (match_parts([*found, name] if found else ["month", name]) or [None])[-1] == part
            and not (fold_name(name) == "min" and "max" in map(fold_name, names))
        ]
        if part == "month" and len(fitting) > 1:
            fitting = [name for name in fitting if name not in _MONTH_OR_MINUTE]
        if len(fitting) != 1:
            break
        found += fitting
    return found


def find_part(name: str) -> str | None:
    words = [word for word in split_words(name) if word not in _FILLERS]
    if part := _PART_BY_SPELLING.get("".join(words)):
        return part
    if part := _PART_BY_SUFFIX.get("".join(words[-3:])):
        return part
    # A prefix is allowed, as in obs_year, unless it changes the meaning, as in week_day.
    is_prefixed = bool(words) and words[-1] in PARTS and _OTHER_CALENDAR_WORDS.isdisjoint(words[:-1])
    return words[-1] if is_prefixed else None


def split_words(name: str) -> list[str]:
    return [word.lower() for word in _WORD.findall(name)]
