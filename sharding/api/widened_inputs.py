"""The note in a materialized view's template that lists its widened inputs (docs/decisions/0136). Pure.

The note is a line of JSON in a SQL comment, before the statement and after any time zone. The template therefore runs
unchanged.
"""

import json
import re
from typing import Final

import msgspec

from .materialized import ZONE_PREFIX

SOURCE: Final = ""
"""Stands for the source, which a replacement may give another name."""
_PREFIX: Final = "-- timesplit_step_widened "
_NOTE: Final = re.compile(f"(?:{ZONE_PREFIX}.*\n)?{_PREFIX}(.*)\n")


class WidenedInputs(msgspec.Struct, frozen=True):
    """The columns that have gone from `long` to `double` under a view whose results depend on that difference."""

    columns: dict[str, tuple[str, ...]] = {}
    """Their folded names, for `SOURCE` and for each lookup table."""
    uncorrected: tuple[str, ...] = ()
    """The names in the query whose whole values no longer give their former results."""


def format_note(inputs: WidenedInputs) -> str:
    """Return the line for a template, or an empty text if no column has widened."""
    return f"{_PREFIX}{json.dumps(msgspec.to_builtins(inputs), sort_keys=True)}\n" if inputs.columns else ""


def parse_note(template: str) -> WidenedInputs:
    """Read the note of a template. An invalid one, which only a restore can send, counts as none."""
    found = _NOTE.match(template)
    if found is None:
        return WidenedInputs()
    try:
        return msgspec.json.decode(found[1], type=WidenedInputs)
    except msgspec.DecodeError, RecursionError:
        return WidenedInputs()


def extract_note(template: str) -> str:
    """Return a template without its SQL."""
    return format_note(parse_note(template))
