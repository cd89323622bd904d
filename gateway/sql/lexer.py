"""A lexer that knows just enough SQL to split a query at its semicolons, and to read the first words of a statement."""

import re
from collections.abc import Iterator
from typing import Final

_NAME: Final = r"[^\W\d]"
_QUOTED: Final = rf"""
    (?<![\w$])[eE]'(?>[^'\\]++|\\.|'')*+'? | '(?>[^']++|'')*+'? | "(?>[^"]++|"")*+"?
    | (?<![\w$])(?P<tag>\$(?:{_NAME}\w*+)?\$) (?:.*?(?P=tag)|.*+)
"""
"""Strings and quoted names. One without an end reaches to the end of the text, and DuckDB reports it."""
_COMMENT: Final = r"(?P<line>--[^\n\r]*+) | (?P<block>/\*)"
_TOKEN: Final = re.compile(rf"{_COMMENT} | {_QUOTED} | {_NAME}[\w$]*+ | [-+]?\d[\w.]*+ | \S", re.VERBOSE | re.DOTALL)
_SEPARATOR: Final = re.compile(rf"{_COMMENT} | {_QUOTED} | ;", re.VERBOSE | re.DOTALL)
_COMMENT_MARK: Final = re.compile(r"/\*|\*/")


def iter_tokens(text: str) -> Iterator[re.Match[str]]:
    """Yield the words, numbers, strings and symbols of a statement, without its comments."""
    return _scan(_TOKEN, text)


def split_statements(text: str) -> Iterator[str]:
    """Yield the statements of a query, each from its first token. Empty ones are left out."""
    start = 0
    for end in _iter_ends(text):
        part = text[start:end]
        if (first := next(iter_tokens(part), None)) is not None:
            yield part[first.start() :]
        start = end + 1


def _iter_ends(text: str) -> Iterator[int]:
    if ";" in text:
        yield from (one.start() for one in _scan(_SEPARATOR, text) if one[0] == ";")
    yield len(text)


def _scan(pattern: re.Pattern[str], text: str) -> Iterator[re.Match[str]]:
    position = 0
    while (found := pattern.search(text, position)) is not None:
        position = found.end()
        if found["block"]:
            if (end := _find_comment_end(text, position)) is None:
                yield found  # A comment without an end must not hide the rest of the query in silence.
                return
            position = end
        elif not found["line"]:
            yield found


def _find_comment_end(text: str, start: int) -> int | None:
    depth = 1
    for mark in _COMMENT_MARK.finditer(text, start):
        if not (depth := depth + (1 if mark[0] == "/*" else -1)):
            return mark.end()
    return None
