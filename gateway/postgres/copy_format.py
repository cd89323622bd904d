"""The options of `COPY … TO STDOUT`, and the framing of its rows. Clients expect one CopyData message for each row."""

# pyarrow has incomplete type stubs:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false
# pyright: reportCallIssue=false, reportArgumentType=false

from __future__ import annotations

import re
import struct
from collections.abc import Mapping, Sequence
from typing import Final, cast

import pyarrow as pa
import pyarrow.compute as pc

from .cells import Cells, concatenate, get_bytes, measure_cells, pack_numbers
from .errors import PostgresError, SqlState
from .messages import build_message
from .rows import frame_cells

NULL_CHARACTERS_MAX: Final = 64
_CHARACTERS: Final = ("delimiter", "quote", "escape")
_SIGNATURE: Final = b"PGCOPY\n\xff\r\n\0" + bytes(8)
_TEXT_ESCAPES: Final = dict(zip("\\\b\f\n\r\t\v", "\\bfnrtv", strict=True))
_DEFAULTS: Final[Mapping[str, Mapping[str, str]]] = {
    "binary": {},
    "text": {"delimiter": "\t", "null": "\\N"},
    "csv": {"delimiter": ",", "null": "", "quote": '"', "escape": '"', "force_quote": ""},
}
_BOOLEANS: Final = {"": True, "true": True, "on": True, "1": True, "false": False, "off": False, "0": False}


class CopyFormat:
    """Frames one result with these column names. Raises: PostgresError, for invalid options."""

    def __init__(self, options: Mapping[str, Sequence[str]], names: Sequence[str]) -> None:
        given = {name: ",".join(values) for name, values in options.items()}
        kind, self._has_header = given.pop("format", "text"), _BOOLEANS.get(given.pop("header", "off").lower())
        encoding, values = given.pop("encoding", "utf8"), {**_DEFAULTS["csv"], **_DEFAULTS.get(kind, {}), **given}
        self.is_binary, self._is_csv, self._names = kind == "binary", kind == "csv", names
        self._delimiter, self._null, self._quote = values["delimiter"], values["null"], values["quote"]
        self._escape = given.get("escape", self._quote)
        self._forced = names if values["force_quote"] == "*" else options.get("force_quote", ())
        self._prefix = _SIGNATURE if self.is_binary else b""
        reserved = {"\r", "\n", *self._quote * self._is_csv}
        for problem, is_found in {
            "the format must be text, csv or binary": kind not in _DEFAULTS,
            **{f"the format {kind} has no option {one.upper()}": one not in _DEFAULTS.get(kind, ()) for one in given},
            "the encoding must be UTF8": encoding.lower() not in {"utf8", "utf-8", "unicode"},
            "HEADER must be true or false": self._has_header is None,
            "the format binary has no HEADER": self.is_binary and self._has_header,
            **{f"{one.upper()} must be one byte": len(values[one].encode()) != 1 for one in _CHARACTERS},
            "DELIMITER must not be a line break, a quote or part of NULL": self._delimiter in {*reserved, *self._null},
            "DELIMITER must not look like an escape": kind == "text" and re.match(r"[a-z0-9.\\]", self._delimiter),
            "NULL must not contain a line break or a quote": reserved & {*self._null},
            f"NULL can have {NULL_CHARACTERS_MAX} characters": len(self._null) > NULL_CHARACTERS_MAX,
            **{f"FORCE_QUOTE names the unknown column {one!r}": one not in names for one in self._forced},
        }.items():
            if is_found:
                raise PostgresError(SqlState.INVALID_VALUE, f"COPY has invalid options: {problem}.")

    def build_start(self) -> bytes:
        count = len(self._names)
        start = build_message(b"H", struct.pack(f"!?H{count}H", self.is_binary, count, *[self.is_binary] * count))
        header = (pa.array([one.encode()]) for one in self._names)
        return start + self._frame_lines([*header], ()) if self._has_header else start

    def frame(self, columns: Sequence[Cells]) -> bytes:
        if not self.is_binary:
            return self._frame_lines(columns, self._forced)
        # ADBC and rust-postgres expect the signature in the message of the first row.
        rows, prefix, self._prefix = frame_cells(columns, b"d"), self._prefix, b""
        return struct.pack("!ci", b"d", int.from_bytes(rows[1:5]) + len(prefix)) + prefix + rows[5:] if prefix else rows

    def build_end(self) -> bytes:
        return (build_message(b"d", self._prefix + b"\xff\xff") if self.is_binary else b"") + build_message(b"c")

    def _frame_lines(self, columns: Sequence[Cells], forced: Sequence[str]) -> bytes:
        parts: list[Cells | bytes] = []
        for name, cells in zip(self._names, columns, strict=True):
            escaped = self._quote_csv(cells, is_forced=name in forced) if self._is_csv else self._escape_text(cells)
            parts += (escaped.fill_null(self._null.encode()), self._delimiter.encode())
        lines = concatenate(*parts[:-1], b"\n")
        return get_bytes(concatenate(b"d", pack_numbers((measure_cells(lines) + 4).astype(">i4")), lines))

    def _escape_text(self, cells: Cells) -> Cells:
        return _escape(cells, "\\", _TEXT_ESCAPES | {self._delimiter: self._delimiter} | _TEXT_ESCAPES)

    def _quote_csv(self, cells: Cells, *, is_forced: bool) -> Cells:
        special = rf"[\r\n\x{ord(self._delimiter):02x}\x{ord(self._quote):02x}]"
        special += r"|^\\\.$" if len(self._names) == 1 else ""  # Such a line would end the data.
        is_quoted = is_forced or pc.or_(pc.match_substring_regex(cells, special), pc.equal(cells, self._null.encode()))
        escaped = _escape(cells, self._escape, {one: one for one in (self._escape, self._quote)})
        quoted = concatenate(self._quote.encode(), escaped, self._quote.encode())
        return cast("Cells", pc.if_else(is_quoted, quoted, cells))


def _escape(cells: Cells, escape: str, letters: Mapping[str, str]) -> Cells:
    """Replace characters by the escape character, which must be the first of them, and their letters."""
    data = get_bytes(cells)
    for character, letter in letters.items():
        if character.encode() in data:
            cells = pc.replace_substring(cells, character, escape + letter)
    return cells
