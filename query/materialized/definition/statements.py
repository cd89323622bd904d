"""Parser for CREATE, DROP and REFRESH MATERIALIZED VIEW, which DuckDB does not know. Pure."""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import tzinfo
from itertools import islice, pairwise
from typing import Final

from store.errors import InvalidQueryError, InvalidTimeError
from store.model.events import TimeRange
from store.model.identifiers import unquote_name
from store.model.time_arguments import NS_PER_MS, parse_time_ns

from ...sql.syntax.lexer import tokenize

CHARACTERS_MAX: Final = 1 << 14
DIALECT_COMMENT: Final = re.compile(r"\s*/\* postgres_dialect=postgresql TimeZone=(\S+) \*/\s*")
"""Precedes the listed query, because a backup has only that text, and any listener may define the view from it."""
_VERBS: Final = frozenset(("create", "drop", "alter", "refresh"))
_CREATE_SYNTAX: Final = (
    "CREATE [OR REPLACE] MATERIALIZED VIEW [IF NOT EXISTS] name [WITH ('setting' = 'value', ...)] AS SELECT ..."
)
_DROP_SYNTAX: Final = "DROP MATERIALIZED VIEW [IF EXISTS] name [CASCADE | RESTRICT]"
_REFRESH_SYNTAX: Final = "REFRESH MATERIALIZED VIEW name FROM '2026-01-06' TO '2026-01-07'"
_TIME_TYPES: Final = ("timestamptz", "timestamp", "date")


@dataclass(frozen=True, slots=True, kw_only=True)
class CreateView:
    path: tuple[str, ...]
    settings: Mapping[str, str]
    query: str
    may_replace: bool
    may_exist: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class DropView:
    path: tuple[str, ...]
    may_be_missing: bool
    drops_dependents: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class RefreshView:
    path: tuple[str, ...]
    first: str
    end: str

    def to_range(self, zone: tzinfo) -> TimeRange:
        """Return the half-open range. `zone` applies to a time that names none. Raises: InvalidQueryError."""
        span = TimeRange(first_ms=_parse_time_ms(self.first, zone), end_ms=_parse_time_ms(self.end, zone))
        if span.is_empty:
            raise InvalidQueryError(
                f"The range from {self.first!r} to {self.end!r} is empty. TO is excluded, and must be later than FROM."
            )
        return span


ViewStatement = CreateView | DropView | RefreshView


def is_view_statement(text: str) -> bool:
    """Return whether a statement would change a materialized view. This reads only its first words."""
    words = (one.text.lower() for one in tokenize(text))
    return next(words, "") in _VERBS and ("materialized", "view") in pairwise(islice(words, 4))


def parse_view_statement(text: str, *, has_parameters: bool = False) -> ViewStatement | None:
    """Return None for any other statement. Raises: InvalidQueryError."""
    if not is_view_statement(text):
        return None
    if has_parameters:
        raise InvalidQueryError(
            "The statement of a materialized view takes no parameters. Write the values as literals."
        )
    if len(text) > CHARACTERS_MAX:
        raise InvalidQueryError(
            f"The statement has {len(text)} characters, but that of a materialized view may have {CHARACTERS_MAX}."
        )
    parser = _StatementParser(text)
    if parser.accept("create"):
        return parser.parse_create()
    if parser.accept("drop"):
        return parser.parse_drop()
    if parser.accept("refresh"):
        return parser.parse_refresh()
    raise InvalidQueryError(
        "A materialized view does not support ALTER. To change its query or its settings, use CREATE OR REPLACE"
        " MATERIALIZED VIEW."
    )


def _parse_time_ms(text: str, zone: tzinfo) -> int:
    """Round up, because a bound between two milliseconds compares like the later one."""
    try:
        return -(-parse_time_ns(text, zone=zone) // NS_PER_MS)
    except InvalidTimeError as error:
        raise InvalidQueryError(str(error)) from error


class _StatementParser:
    def __init__(self, text: str) -> None:
        self._text = text
        self._tokens = [*tokenize(text)]
        while self._tokens[-1].text == ";":
            self._tokens.pop()
        self._at = 0
        syntaxes = {"drop": _DROP_SYNTAX, "refresh": _REFRESH_SYNTAX}
        self._syntax = syntaxes.get(self._tokens[0].text.lower(), _CREATE_SYNTAX)

    def accept(self, *words: str) -> bool:
        is_next = tuple(one.text.lower() for one in self._tokens[self._at : self._at + len(words)]) == words
        self._at += len(words) * is_next
        return is_next

    def parse_create(self) -> CreateView:
        may_replace = self.accept("or", "replace")
        self._expect("materialized", "view")
        may_exist = not may_replace and self.accept("if", "not", "exists")
        path, settings = self._parse_path(), self._parse_settings() if self.accept("with", "(") else {}
        self._expect("as")
        if self._at == len(self._tokens):
            raise self._make_error()
        comment = DIALECT_COMMENT.match(self._text, self._tokens[self._at - 1].end)
        query = self._text[comment.start() if comment else self._tokens[self._at].start : self._tokens[-1].end].lstrip()
        return CreateView(path=path, settings=settings, query=query, may_replace=may_replace, may_exist=may_exist)

    def parse_drop(self) -> DropView:
        self._expect("materialized", "view")
        may_be_missing, path = self.accept("if", "exists"), self._parse_path()
        drops_dependents = self.accept("cascade")
        if not drops_dependents:
            self.accept("restrict")
        if self._at < len(self._tokens):
            raise self._make_error()
        return DropView(path=path, may_be_missing=may_be_missing, drops_dependents=drops_dependents)

    def parse_refresh(self) -> RefreshView:
        self._expect("materialized", "view")
        path = self._parse_path()
        if self._at == len(self._tokens):
            raise InvalidQueryError(
                "A materialized view updates itself, so REFRESH only computes a time range again. Write"
                f" {_REFRESH_SYNTAX}"
            )
        self._expect("from")
        first = self._parse_time()
        self._expect("to")
        end = self._parse_time()
        if self._at < len(self._tokens):
            raise self._make_error()
        return RefreshView(path=path, first=first, end=end)

    def _parse_time(self) -> str:
        """Parse quoted text. A type may precede it, or follow it as the cast that drivers add."""
        self._skip_type()
        text = self._tokens[self._at].text if self._at < len(self._tokens) else ""
        if not re.fullmatch(r"'[^']*'", text):
            raise self._make_error()
        self._at += 1
        self._skip_type(":", ":")
        return text[1:-1]

    def _skip_type(self, *prefix: str) -> None:
        for name in _TIME_TYPES:
            if self.accept(*prefix, name):
                return

    def _parse_path(self) -> tuple[str, ...]:
        path: list[str] = []
        while not path or self.accept("."):
            if self._at == len(self._tokens) or not self._tokens[self._at].is_name:
                raise self._make_error()
            path.append(unquote_name(self._tokens[self._at].text))
            self._at += 1
        return tuple(path)

    def _parse_settings(self) -> dict[str, str]:
        settings: dict[str, str] = {}
        while not settings or self.accept(","):
            if (name := self._parse_word()) in settings:
                raise InvalidQueryError(f"WITH has the setting {name!r} twice.")
            self._expect("=")
            settings[name] = self._parse_word()
        self._expect(")")
        return settings

    def _parse_word(self) -> str:
        """Parse quoted text, or adjacent tokens such as `delay.ms` and `-1`."""
        first, tokens = self._at, self._tokens
        while self._at < len(tokens) and tokens[self._at].text not in {"=", ",", ")"}:
            if self._at > first and tokens[self._at].start > tokens[self._at - 1].end:
                break
            self._at += 1
        if not (word := "".join(one.text for one in tokens[first : self._at])):
            raise self._make_error()
        is_quoted = self._at == first + 1 and word[0] in "'\""
        return word[1:-1].replace(2 * word[0], word[0]) if is_quoted else word

    def _expect(self, *words: str) -> None:
        if not self.accept(*words):
            raise self._make_error()

    def _make_error(self) -> InvalidQueryError:
        rest = self._text[self._tokens[self._at].start :][:30] if self._at < len(self._tokens) else ""
        return InvalidQueryError(
            f"Syntax error at {repr(rest) if rest else 'the end of the statement'}. Put a name with a dash in double"
            f" quotes, and write {self._syntax}"
        )
