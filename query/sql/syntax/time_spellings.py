"""PostgreSQL's spellings of times and intervals that DuckDB rejects, such as '20260105' and '1 month - 1 day'. Pure."""

import re
from collections.abc import Mapping
from typing import Final, NamedTuple

from .iso_intervals import parse_iso_interval


class Spelling(NamedTuple):
    """`shape` matches the whole texts to which the `repairs` apply. Python and RE2 read all patterns alike."""

    shape: str
    repairs: Mapping[str, str]


_FRACTION: Final = r"(\.[0-9]{1,6})?"
_CLOCK: Final = f"[0-9][0-9]?:[0-9][0-9](:[0-9][0-9]{_FRACTION})?"
_COMPACT_CLOCK: Final = f"[0-9]{{4}}([0-9][0-9]{_FRACTION})?"
_OFFSET: Final = "(Z| ?[-+][0-9][0-9](:?[0-9][0-9])?)?"
_DATE: Final = "([0-9]{8}|[0-9]{4}-[0-9][0-9]-[0-9][0-9])"
_TIMESTAMP: Final = Spelling(
    f" *([0-9]{{8}}([ T]{_CLOCK}{_OFFSET})?|{_DATE}[ T]{_COMPACT_CLOCK}{_OFFSET}) *",
    {
        "^ *([0-9]{4})-?([0-9][0-9])-?([0-9][0-9])": r"\1-\2-\3",
        "^(.{11}[0-9][0-9])([0-9][0-9])([0-9][0-9])": r"\1:\2:\3",
        "^(.{11}[0-9][0-9])([0-9][0-9])": r"\1:\2:00",
    },
)
_TIME: Final = Spelling(
    f" *T?{_COMPACT_CLOCK} *",
    {"^ *T?([0-9][0-9])([0-9][0-9])([0-9][0-9])": r"\1:\2:\3", "^ *T?([0-9][0-9])([0-9][0-9])": r"\1:\2"},
)
TWELVE_HOURS: Final = (
    r" *((?:[0-9]{4}-?[0-9][0-9]-?[0-9][0-9][ T])?)(0?[0-9]|1[0-2])(:[0-9][0-9](?::[0-9][0-9](?:[.][0-9]{1,6})?)?)"
    " *([aApP])[mM] ??((?:[-+][0-9][0-9](?::?[0-9][0-9])?| [a-zA-Z]+/[a-zA-Z_/]+| UTC)?) *"
)
"""A time with AM or PM. Its groups are the date, the hour, the rest of the clock, `A` or `P`, and the zone."""
_SIGN: Final = "([-+] *)?"
_QUANTITY: Final = rf"{_SIGN}[0-9]+(\.[0-9]+)? *[a-zA-Z]+"
_DURATION: Final = f"{_SIGN}[0-9]+:[0-9][0-9](:[0-9][0-9]{_FRACTION})?"
_INTERVAL: Final = Spelling(
    f" *({_QUANTITY} +)*({_QUANTITY}( +ago)?|{_DURATION}) *",
    {r"\+ *": "", "- +": "-"},
)
SPELLINGS: Final = {
    **dict.fromkeys(("TIMESTAMPTZ", "TIMESTAMP_NS", "TIMESTAMP", "DATE"), _TIMESTAMP),
    "TIME": _TIME,
    "INTERVAL": _INTERVAL,
}
"""The spelling of each type. Text beside operands of several types gets the first of these."""


def respell_time(text: str, kind: str) -> str:
    """Return a text as DuckDB accepts it for one of the types in `SPELLINGS`. Any other text stays as it is."""
    iso_interval = parse_iso_interval(text) if kind == "INTERVAL" else None
    if iso_interval is not None:
        return iso_interval.spell()
    found = None if kind == "INTERVAL" else re.fullmatch(TWELVE_HOURS, text)
    if found is not None:
        date, hour, rest, half, zone = found.groups()
        seconds = ":00" if rest.count(":") == 1 else ""  # DuckDB needs them before a zone.
        text = f"{date}{int(hour) % 12 + 12 * (half in 'pP'):02}{rest}{seconds}{zone}"
    spelling = SPELLINGS[kind]
    if re.fullmatch(spelling.shape, text):
        for pattern, replacement in spelling.repairs.items():
            text = re.sub(pattern, replacement, text)
    return text
