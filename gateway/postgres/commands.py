"""The parser of the statements that a session handles itself: transactions, settings, cursors and DDL."""

import re
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from itertools import islice
from typing import Final

from query.materialized.definition.statements import (
    CreateView,
    DropView,
    RefreshView,
    ViewStatement,
    parse_view_statement,
)
from query.sql.syntax.lexer import iter_tokens, tokenize

from .errors import READ_ONLY_MESSAGE, PostgresError, SqlState

TOKENS_MAX: Final = 64
COPY_TOKENS_MAX: Final = 4_096
WRITES: Final = frozenset({
    "alter", "comment", "create", "delete", "drop", "grant", "import", "insert", "merge", "refresh", "revoke",
    "truncate", "update",
})  # fmt: skip
UNSUPPORTED: Final = frozenset(
    {"analyze", "call", "checkpoint", "do", "execute", "listen", "lock", "notify", "prepare", "reindex", "vacuum"}
)
_ESCAPED_STRING: Final = re.compile(r"[eE]'(?>[^'\\]|''|\\(?:[\\'bfnrt01]|x[0-7][0-9a-fA-F]|u00[0-9a-fA-F]{2}))*+'")
_SETTING_PHRASES: Final = {
    "time zone": "timezone",
    "names": "client_encoding",
    "schema": "search_path",
    "transaction isolation level": "transaction_isolation",
    **dict.fromkeys(("session authorization", "authorization"), "session_authorization"),
}


class Verb(StrEnum):
    """The kinds of commands. Most are also the tag of the CommandComplete message."""

    BEGIN = "BEGIN"
    COMMIT = "COMMIT"
    ROLLBACK = "ROLLBACK"
    SAVEPOINT = "SAVEPOINT"
    RELEASE = "RELEASE"
    ROLLBACK_TO = "ROLLBACK TO"
    SET = "SET"
    RESET = "RESET"
    SHOW = "SHOW"
    DISCARD = "DISCARD ALL"
    DEALLOCATE = "DEALLOCATE"
    DECLARE = "DECLARE CURSOR"
    FETCH = "FETCH"
    COPY = "COPY"
    MOVE = "MOVE"
    CLOSE = "CLOSE CURSOR"
    CREATE_VIEW = "CREATE MATERIALIZED VIEW"
    DROP_VIEW = "DROP MATERIALIZED VIEW"
    REFRESH_VIEW = "REFRESH MATERIALIZED VIEW"
    NOTHING = "NOTHING"
    """A command that has no effect here, such as UNLISTEN. Its name is its tag."""


_VIEW_VERBS: Final = {CreateView: Verb.CREATE_VIEW, DropView: Verb.DROP_VIEW, RefreshView: Verb.REFRESH_VIEW}


@dataclass(frozen=True, slots=True)
class Command:
    """`name` is None for ALL. `value` is an inner query, or the value of a setting, which is None for DEFAULT."""

    verb: Verb
    name: str | None = None
    value: str | None = None
    row_count: int | None = None
    """The number of rows to fetch, or None for all."""
    is_local: bool = False
    is_held: bool = False
    change: ViewStatement | None = None
    options: Mapping[str, Sequence[str]] | None = None


def check_isolation(level: str) -> None:
    if level.lower() not in {"read committed", "read uncommitted"}:
        raise PostgresError(
            SqlState.NOT_SUPPORTED,
            f"The isolation level {level.upper()} is not supported, because each statement has its own snapshot. Use"
            " READ COMMITTED.",
        )


def parse_command(text: str) -> Command | None:
    """Parse one statement, or return None if it is for the SQL service. Raises: PostgresError, InvalidQueryError."""
    first = next(iter_tokens(text), None)
    word = "" if first is None else first[0].lower()
    if first is not None and word in WRITES:
        if (change := parse_view_statement(text[first.start() :])) is not None:
            return Command(_VIEW_VERBS[type(change)], change=change)
        raise PostgresError(SqlState.READ_ONLY, READ_ONLY_MESSAGE)
    if word in UNSUPPORTED:
        raise PostgresError(SqlState.NOT_SUPPORTED, f"{word.upper()} is not supported. Send a query.")
    if (parse := _PARSERS.get(word)) is None:
        return None
    words = _Words(text)
    words.accept(word)
    if (command := parse(words)) is not None and words.rest:
        raise words.make_error()
    return command


class _Words:
    """The tokens of a command that have not been read yet."""

    def __init__(self, text: str, tokens_max: int = TOKENS_MAX) -> None:
        self.rest: deque[re.Match[str]] = deque(islice(iter_tokens(text), tokens_max))

    def accept(self, *phrases: str) -> str | None:
        """Consume and return the first of these phrases that comes next."""
        for phrase in phrases:
            words = phrase.split()
            if [one[0].lower() for one in islice(self.rest, len(words))] == words:
                for _ in words:
                    self.rest.popleft()
                return phrase
        return None

    def expect(self, *phrases: str) -> str:
        if (found := self.accept(*phrases)) is None:
            raise self.make_error()
        return found

    def read_word(self) -> str:
        """Consume a name, a number or a string. Unless it is quoted, it is converted to lower case."""
        word = self.rest[0][0] if self.rest else " "
        if word[0] in "'\"" and len(word) > 1 and word[-1] == word[0]:
            word = word[1:-1].replace(word[0] * 2, word[0])
        elif _ESCAPED_STRING.fullmatch(word):
            word = word[2:-1].replace("''", "'").encode("latin-1", "backslashreplace").decode("unicode_escape")
        elif re.fullmatch(r"[-+]?\w[\w.$]*", word):
            word = word.lower()
        else:
            raise self.make_error()
        self.rest.popleft()
        return word

    def read_name_or_all(self) -> str | None:
        return None if self.accept("all") else self.read_word()

    def read_setting(self) -> str:
        if phrase := self.accept(*_SETTING_PHRASES):
            return _SETTING_PHRASES[phrase]
        name = self.read_word()
        while self.accept("."):
            name += f".{self.read_word()}"
        return name.lower()

    def make_error(self) -> PostgresError:
        place = f'or near "{self.rest[0][0][:100]}"' if self.rest else "end of input"
        return PostgresError(SqlState.SYNTAX, f"syntax error at {place}")


def _read_modes(words: _Words) -> bool | None:
    """Consume the modes of a transaction. Return whether it is read-only, or None if they do not say."""
    is_read_only = None
    while words.rest:
        if words.accept("isolation level"):
            check_isolation(words.expect("read committed", "read uncommitted", "repeatable read", "serializable"))
        elif mode := words.accept("read only", "read write"):
            is_read_only = mode == "read only"
        else:
            words.expect("deferrable", "not deferrable", ",")
    return is_read_only


def _parse_begin(words: _Words) -> Command:
    words.accept("work", "transaction")
    _read_modes(words)
    return Command(Verb.BEGIN)


def _parse_commit(words: _Words) -> Command:
    words.accept("work", "transaction")
    return Command(Verb.COMMIT)


def _parse_rollback(words: _Words) -> Command:
    words.accept("work", "transaction")
    if words.accept("to savepoint", "to"):
        return Command(Verb.ROLLBACK_TO, words.read_word())
    return Command(Verb.ROLLBACK)


def _parse_release(words: _Words) -> Command:
    words.accept("savepoint")
    return Command(Verb.RELEASE, words.read_word())


def _parse_set(words: _Words) -> Command:
    if scope := words.accept("transaction", "session characteristics as transaction"):
        if (is_read_only := _read_modes(words)) is None:
            return Command(Verb.NOTHING, "SET")
        is_local = scope == "transaction"
        name = "transaction_read_only" if is_local else "default_transaction_read_only"
        return Command(Verb.SET, name, "on" if is_read_only else "off", is_local=is_local)
    is_local = words.accept("session", "local") == "local"
    name = words.read_setting()
    words.accept("to", "=")
    if words.accept("default", "local"):
        return Command(Verb.SET, name, is_local=is_local)
    if name == "timezone" and words.accept("interval"):
        offset = f"{words.read_word()} {words.accept('hour to minute', 'hour') or ''}".strip()
        if (found := re.fullmatch(r"([-+]?)(\d+(?= hours?$)|\d+:[\d:]+)(?: hours?| hour to minute)?", offset)) is None:
            raise PostgresError(SqlState.INVALID_VALUE, "Write the offset as INTERVAL '+02:00' HOUR TO MINUTE.")
        east, west = "-+" if found[1] == "-" else "+-"
        return Command(
            Verb.SET,
            name,
            "<{0}{2}>{1}{2}".format(east, west, found[2].removesuffix(":00").zfill(2)),
            is_local=is_local,
        )
    values = [words.read_word()]
    while words.accept(","):
        values.append(words.read_word())
    return Command(Verb.SET, name, ", ".join(values), is_local=is_local)


def _parse_show(words: _Words) -> Command | None:
    """Leave `SHOW ALL TABLES` and the like to the SQL service. The session does so for names that are no settings."""
    try:
        name = None if words.accept("all") else words.read_setting()
    except PostgresError:
        return None
    return None if words.rest else Command(Verb.SHOW, name)


def _parse_discard(words: _Words) -> Command:
    what = words.expect("all", "plans", "sequences", "temp", "temporary")
    return Command(Verb.DISCARD) if what == "all" else Command(Verb.NOTHING, f"DISCARD {what.upper()}")


def _parse_deallocate(words: _Words) -> Command:
    words.accept("prepare")
    return Command(Verb.DEALLOCATE, words.read_name_or_all())


def _parse_unlisten(words: _Words) -> Command:
    if not words.accept("*"):
        words.read_word()
    return Command(Verb.NOTHING, "UNLISTEN")


def _parse_declare(words: _Words) -> Command:
    name = words.read_word()
    while words.accept("insensitive", "asensitive", "no scroll"):
        pass
    if option := words.accept("scroll", "binary"):
        raise PostgresError(SqlState.NOT_SUPPORTED, f"{option.upper()} cursors are not supported. Omit the option.")
    words.expect("cursor")
    is_held = words.accept("with hold", "without hold") == "with hold"
    words.expect("for")
    if not words.rest:
        raise words.make_error()
    query = words.rest[0].string[words.rest[0].start() :]
    words.rest.clear()
    return Command(Verb.DECLARE, name, query, is_held=is_held)


def _parse_fetch(words: _Words, verb: Verb) -> Command:
    words.accept("forward", "next")
    count: int | None = 1
    if words.accept("all"):
        count = None
    elif words.rest and re.fullmatch(r"[-+]?[0-9]{1,18}", words.rest[0][0]):
        count = int(words.read_word())
    # FETCH 0 returns the current row again.
    goes_back = count is not None and (count < 0 or (count == 0 and verb is Verb.FETCH))
    if goes_back or words.accept("backward", "prior", "first", "last", "absolute", "relative"):
        raise PostgresError(SqlState.NOT_SUPPORTED, "A cursor can only move forward. Fetch one row or more.")
    words.accept("from", "in")
    return Command(verb, words.read_word(), row_count=count)


def _parse_copy(words: _Words) -> Command:
    text = words.rest[0].string if words.rest else ""
    end = next((one for one in tokenize(text) if not one.depth and one.text.lower() in {"to", "from"}), None)
    if end is not None and end.is_word("from"):
        raise PostgresError(SqlState.READ_ONLY, READ_ONLY_MESSAGE)
    if end is None or not (tail := _Words(text[end.end :], COPY_TOKENS_MAX)).accept("stdout"):
        raise PostgresError(SqlState.NOT_SUPPORTED, r"Write COPY (query) TO STDOUT, or use psql's \copy for a file.")
    options = {"format": ["binary"]} if words.accept("binary") else {}
    source = text[words.rest[0].start() : end.start]
    words.rest.clear()
    match [*islice((one for one in tokenize(source) if not one.depth), TOKENS_MAX)]:
        case [*table, left, right] if (left.text, right.text) == ("(", ")"):
            inner, source = source[left.end : right.start], source[: left.start]
        case table:
            inner = "*"
    if any(not one.is_name if at % 2 == 0 else one.text != "." for at, one in enumerate(table)) or not inner.strip():
        raise PostgresError(SqlState.SYNTAX, "COPY takes a table, or a query in parentheses.")
    query = f"SELECT {inner} FROM {source}" if table else inner  # noqa: S608 - the client's own statement
    return Command(Verb.COPY, value=query, options=_read_copy_options(tail, options))


def _read_copy_options(words: _Words, options: dict[str, list[str]]) -> dict[str, list[str]]:
    """Add the options in parentheses, or those of the older syntax, such as `CSV HEADER NULL AS ''`."""
    words.accept("with")
    is_listed = words.accept("(")
    while words.rest:
        name, values = "force_quote" if words.accept("force quote") else words.read_word(), list[str]()
        if not is_listed and name in {"binary", "csv"}:
            name, values = "format", [name]
        elif name != "header" or (is_listed and words.rest and words.rest[0][0] not in {",", ")"}):
            is_nested = words.accept("as", "(") == "("
            while not values or ((is_nested or not is_listed) and words.accept(",")):
                values.append(words.accept("*") or words.read_word())
            if is_nested:
                words.expect(")")
        if options.setdefault(name, values) is not values:
            raise PostgresError(SqlState.SYNTAX, f"COPY has the option {name[:100].upper()} twice.")
        if is_listed and (words.expect(",", ")") == ",") != bool(words.rest):
            raise words.make_error()
    return options


_PARSERS: Final[dict[str, Callable[[_Words], Command | None]]] = {
    "begin": _parse_begin,
    "start": _parse_begin,
    "commit": _parse_commit,
    "end": _parse_commit,
    "rollback": _parse_rollback,
    "abort": _parse_rollback,
    "savepoint": lambda words: Command(Verb.SAVEPOINT, words.read_word()),
    "release": _parse_release,
    "set": _parse_set,
    "reset": lambda words: Command(Verb.RESET, None if words.accept("all") else words.read_setting()),
    "show": _parse_show,
    "discard": _parse_discard,
    "deallocate": _parse_deallocate,
    "declare": _parse_declare,
    "fetch": lambda words: _parse_fetch(words, Verb.FETCH),
    "move": lambda words: _parse_fetch(words, Verb.MOVE),
    "close": lambda words: Command(Verb.CLOSE, words.read_name_or_all()),
    "unlisten": _parse_unlisten,
    "copy": _parse_copy,
}
