"""Prints results as text tables. Their lines are never wrapped, because a program may read them.

On a terminal, a table is fitted to the width: text is truncated, and columns that still do not fit are omitted and
listed. Times and numbers are never truncated.
"""

import json
import shutil
import sys
import textwrap
from collections.abc import Collection, Mapping, Sequence
from decimal import Decimal
from typing import cast
from unicodedata import east_asian_width

import click
import orjson

from ..clients.node_client import Row
from .time_options import format_timestamp

TABLE_ROWS_MAX = 500  # per table; --json prints all rows
CELL_CHARACTERS_MAX = 200
TEXT_COLUMNS_MIN = 16  # text is never truncated below this width
GAP = "   "
TIMES: Mapping[str, int] = dict.fromkeys(("_ts", "first_ms", "last_ms", "opened_ms", "watermark"), 1)


def show_json(value: object) -> None:
    sys.stdout.buffer.write(orjson.dumps(value, option=orjson.OPT_INDENT_2 | orjson.OPT_APPEND_NEWLINE))


def show_table(
    rows: Sequence[Row],
    columns: Sequence[str] | None = None,
    *,
    times: Mapping[str, int] = TIMES,
    drop_first: Sequence[str] = (),
    null_text: str = "",
) -> None:
    """Print rows as a table, with numbers aligned to the right.

    `times` has the columns that hold epoch times, each with its number of units in a millisecond. The columns in
    `drop_first` are omitted first if the table does not fit. `null_text` stands for null, and a string that equals it
    is quoted.
    """
    if not rows:
        click.secho("No results.", dim=True)
        return
    head, *lines = format_table(
        rows[:TABLE_ROWS_MAX], columns, get_terminal_width(), times=times, drop_first=drop_first, null_text=null_text
    )
    click.secho(head, bold=True)
    for line in lines:
        click.echo(line)
    if len(rows) > TABLE_ROWS_MAX:
        click.secho(f"… and {len(rows) - TABLE_ROWS_MAX:,} more rows. Use --json to get all of them.", dim=True)


def show_properties(properties: Row, in_full: Collection[str] = ()) -> None:
    """Print a table of names and values for a pipe, in which the properties in `in_full` are not truncated.

    If such a value does not fit, a mapping gets a row for each entry, and a text follows the table.
    """
    width = CELL_CHARACTERS_MAX - 1  # A truncated cell is longer than this.
    rows: list[Row] = []
    texts: list[str] = []
    for name, value in properties.items():
        needs_space = name in in_full and _measure_text(format_cell(value, is_time=False)) > width
        if needs_space and isinstance(value, dict):
            entries = cast("Row", value).items()
            rows += [{"property": name, "value": f"{key}={entry}"} for key, entry in entries]
            continue
        rows.append({"property": name, "value": value})
        if needs_space:
            texts.append(_escape(str(value)))
    for line in [*format_table(rows), *texts]:
        click.echo(line)


def show_fields(fields: Row) -> None:
    """Print names and their complete values for a person. A mapping gets a line for each entry."""
    name_width = max(map(len, fields))
    terminal_width = get_terminal_width()
    for name, value in fields.items():
        lines = _format_field(value)
        if terminal_width is not None:
            value_width = max(TEXT_COLUMNS_MIN, terminal_width - name_width - len(GAP))
            lines = [part for line in lines for part in _wrap(line, value_width)]
        label = name
        for line in lines:
            click.echo(click.style(label.ljust(name_width), bold=True) + GAP + line)
            label = ""


def _format_field(value: object) -> list[str]:
    if not isinstance(value, dict):
        return [format_text(value)]
    lines = [f"{format_text(key)}={format_text(entry)}" for key, entry in cast("Row", value).items()]
    return lines or ["{}"]


def _wrap(text: str, width: int) -> list[str]:
    """Break a text at spaces only, so that names and ids can be copied."""
    return textwrap.wrap(text, width, break_long_words=False, break_on_hyphens=False) or [""]


def format_table(
    rows: Sequence[Row],
    columns: Sequence[str] | None = None,
    max_width: int | None = None,
    *,
    times: Mapping[str, int] = TIMES,
    drop_first: Sequence[str] = (),
    null_text: str = "",
) -> list[str]:
    """Format rows as a header and one line per row, within `max_width` characters unless that is None.

    If columns had to be omitted, a last line lists them.
    """
    # Rows may have different columns. For example, `_unsettled` is present only where it is true.
    names = list(columns or dict.fromkeys(name for row in rows for name in row))
    table = {
        name: [
            name,
            *(
                format_cell(row.get(name), is_time=name in times, units_per_ms=times.get(name, 1), null_text=null_text)
                for row in rows
            ),
        ]
        for name in names
    }
    examples = {name: next((row[name] for row in rows if row.get(name) is not None), None) for name in names}
    numbers = {name for name in names if isinstance(examples[name], int | float | Decimal)}
    widths = {name: max(map(_measure_text, cells)) for name, cells in table.items()}
    omitted: list[str] = []
    if max_width is not None:
        texts = {name for name in names if isinstance(examples[name], str | list | dict)}
        widths = fit_columns(widths, texts, [*drop_first, *reversed(names)], max_width)
        omitted = [name for name in names if name not in widths]
    lines = [
        GAP.join(_align(table[name][at], width, is_right=name in numbers) for name, width in widths.items()).rstrip()
        for at in range(1 + len(rows))
    ]
    return [*lines, f"Too narrow for {', '.join(omitted)}. Use --json for all columns."] if omitted else lines


def get_terminal_width() -> int | None:
    """Return the width of the terminal, or None if standard output is not a terminal."""
    return shutil.get_terminal_size().columns if sys.stdout.isatty() else None


def fit_columns(
    widths: Mapping[str, int], texts: Collection[str], drop_first: Sequence[str], max_width: int
) -> dict[str, int]:
    """Return the widths of the columns that fit into `max_width`.

    Text columns are narrowed first. Then columns are dropped in the order of `drop_first`, but at least one remains.
    """
    fitted = {name: min(width, TEXT_COLUMNS_MIN) if name in texts else width for name, width in widths.items()}
    for name in drop_first:
        if len(fitted) == 1 or _measure_line(fitted) <= max_width:
            break
        fitted.pop(name, None)
    spare = max(0, max_width - _measure_line(fitted))
    for name, width in fitted.items():
        extra = min(widths[name] - width, spare)
        fitted[name], spare = width + extra, spare - extra
    return fitted


def _measure_line(widths: Mapping[str, int]) -> int:
    return sum(widths.values()) + len(GAP) * (len(widths) - 1)


def _align(cell: str, width: int, *, is_right: bool) -> str:
    if (space := width - _measure_text(cell)) < 0:
        while _measure_text(cell) > width - 1:
            cell = cell[:-1]
        cell += "…"
        space = width - _measure_text(cell)
    return " " * space + cell if is_right else cell + " " * space


def _measure_text(text: str) -> int:
    """Return the number of terminal cells that the text occupies."""
    return len(text) if text.isascii() else sum(1 + (east_asian_width(character) in "WF") for character in text)


def format_cell(value: object, *, is_time: bool, units_per_ms: int = 1, null_text: str = "") -> str:
    """Format a value as a single line of at most `CELL_CHARACTERS_MAX` characters."""
    if value is None:
        return null_text
    if isinstance(value, float):
        return f"{value:.0f}" if value.is_integer() and abs(value) < 1e15 else f"{value:.12g}"
    if isinstance(value, Decimal):
        return f"{value:f}"
    if is_time and isinstance(value, int):
        return format_timestamp(value, units_per_ms)
    text = orjson.dumps(value, _to_fragment).decode() if isinstance(value, list | dict) else str(value)
    text = json.dumps(text) if null_text and text == null_text else _escape(text)
    return text if len(text) <= CELL_CHARACTERS_MAX else text[: CELL_CHARACTERS_MAX - 1] + "…"


def _to_fragment(value: Decimal) -> orjson.Fragment:
    return orjson.Fragment(f"{value:f}")


def format_text(value: object) -> str:
    """Format a value as a single line, however long it is."""
    if value is None:
        return ""
    return _escape(json.dumps(value, ensure_ascii=False) if isinstance(value, list | dict) else str(value))


def _escape(text: str) -> str:
    """Quote a text that has control characters, which a terminal would interpret."""
    return text if text.isprintable() else json.dumps(text)
