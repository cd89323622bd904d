"""Formats rows as JSON or CSV through Python objects, for every Arrow type.

This is the reference implementation for `store/native/result_rows.c`, and it formats the columns that the C code does
not. `text_rows` chooses between the two.

In JSON, integers are exact, bytes are strings if they are UTF-8 and {"base64": …} otherwise, event times are epoch
milliseconds, and NaN and infinity are null.
"""
# pyarrow carries partial types:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

import base64
import re
from collections.abc import Iterable, Sequence
from datetime import date, datetime, time
from enum import IntEnum
from typing import TYPE_CHECKING, Any, Final, cast

import orjson

from ..files.records import BASE64_OBJECT
from ..python_values import column_to_list, to_json_value

if TYPE_CHECKING:
    import pyarrow as pa

UNSETTLED_COLUMN: Final = "_unsettled"
"""This column flags events that are not final. It is true or null, and JSON omits it when it is null."""
# Types that orjson serializes without conversion.
_NATIVE_TYPES: Final = frozenset((bool, int, float, str, date, datetime, time))
_NEEDS_QUOTES: Final = re.compile(r'[",\r\n]|^\s|\s$')
# What makes a spreadsheet evaluate a cell (CWE-1236), including the full-width signs of East Asian locales.
_FORMULA: Final = re.compile(r"[\t\r\n]|\s*[=+\-@\uff1d\uff0b\uff0d\uff20]")
# In many locales, spreadsheets split cells at semicolons or tabs, so a formula can also begin inside a value.
_INNER_FORMULA: Final = re.compile(rb'([;\t])(?=[ "]*+[=+\-@])')


class RowStyle(IntEnum):
    """The layout of rows as text. The C code uses the same numbers."""

    JSON_LINES = 0
    """One object per row, each followed by a newline."""
    JSON_ITEMS = 1
    """One object per row, each preceded by a comma."""
    CSV = 2
    """RFC 4180. Null is an empty field, an empty string is `""`, and nested values are JSON."""
    SPREADSHEET_CSV = 3
    """CSV in which no text is a formula. Numbers are unchanged, also negative ones."""

    @property
    def is_json(self) -> bool:
        return self < RowStyle.CSV


def format_rows_in_python(batch: "pa.RecordBatch", style: RowStyle) -> bytes:
    """Format all rows of a batch. Raises InvalidQueryError for a nested time that is out of range."""
    rows = zip(*(_convert_column(column, style) for column in batch.columns), strict=True)
    if not style.is_json:
        return format_csv(rows, style)
    names = batch.schema.names
    objects = (dict(zip(names, row, strict=True)) for row in rows)
    if UNSETTLED_COLUMN in names:
        objects = (_drop_null_flag(row) for row in objects)
    if style is RowStyle.JSON_ITEMS:
        return b"".join(b"," + orjson.dumps(row, option=orjson.OPT_UTC_Z) for row in objects)
    return b"".join(orjson.dumps(row, option=orjson.OPT_APPEND_NEWLINE | orjson.OPT_UTC_Z) for row in objects)


def format_cells(column: "pa.Array[Any]", style: RowStyle) -> list[bytes]:
    """Format each value of a column. Spreadsheet rows that are made of them still need `escape_inner_formulas`."""
    values = _convert_column(column, style)
    if style.is_json:
        # A result of orjson keeps a buffer of several KiB, so only a copy is retained.
        return [bytes(memoryview(orjson.dumps(value, option=orjson.OPT_UTC_Z))) for value in values]
    return [_format_cell(value, style).encode() for value in values]


def format_csv(rows: Iterable[Sequence[object]], style: RowStyle = RowStyle.CSV) -> bytes:
    """Format rows of Python values in one of the CSV styles."""
    text = "".join(",".join([_format_cell(value, style) for value in row]) + "\r\n" for row in rows).encode()
    return escape_inner_formulas(text) if style is RowStyle.SPREADSHEET_CSV else text


def escape_inner_formulas(text: bytes) -> bytes:
    return _INNER_FORMULA.sub(rb"\1'", text) if b";" in text or b"\t" in text else text


def _drop_null_flag(row: dict[str, object]) -> dict[str, object]:
    if row[UNSETTLED_COLUMN] is None:
        del row[UNSETTLED_COLUMN]
    return row


def _convert_column(column: "pa.Array[Any]", style: RowStyle) -> Sequence[object]:
    values = column_to_list(column)
    first = next((value for value in values if value is not None), None)
    if first is None or type(first) in _NATIVE_TYPES:
        return values
    return list(map(to_json_value if style.is_json else _to_csv_value, values))


def _to_csv_value(value: object) -> object:
    """Convert a value for CSV like `to_json_value`, but also base64-encode bytes that look like base64 output.

    Otherwise they would be decoded into different bytes when the CSV is loaded again.
    """
    found = to_json_value(value)
    is_mistakable = isinstance(value, bytes) and isinstance(found, str) and BASE64_OBJECT.fullmatch(found) is not None
    return {"base64": base64.b64encode(cast("bytes", value)).decode()} if is_mistakable else found


def _format_cell(value: object, style: RowStyle) -> str:
    match value:
        case None:
            return ""
        case str():
            return _quote(f"'{value}" if style is RowStyle.SPREADSHEET_CSV and _FORMULA.match(value) else value)
        case bool():
            return str(value).lower()
        case datetime():
            return value.isoformat().replace("+00:00", "Z")
        case list() | dict() | orjson.Fragment():
            return _quote(orjson.dumps(value).decode())
        case _:
            return str(value)


def _quote(text: str) -> str:
    return text if text and not _NEEDS_QUOTES.search(text) else '"' + text.replace('"', '""') + '"'
