"""Errors that are specific to SQL queries."""

from collections.abc import Generator
from contextlib import contextmanager
from enum import StrEnum
from typing import Final

from oscompat.pinned_paths import RealPathError
from store.errors import InvalidQueryError, QueryTooLargeError
from store.extras import describe_extra

DELETE_HINT: Final = "To delete the records of a time range, run `timesplit delete TOPIC --from TIME --to TIME`."
MORE_MEMORY: Final = "raise sql_memory_bytes, and memory_bytes_max to at least four times that"


class SqlMissingError(Exception):
    """DuckDB is not installed."""

    def __init__(self) -> None:
        super().__init__(f"SQL support is not installed. It needs {describe_extra('sql')}.")


class SqlEndedError(Exception):
    """The SQL worker process exited or dropped the connection. The next statement gets a running worker."""

    def __init__(self, reason: str = "") -> None:
        reason = reason or "The SQL worker process has ended, because of this statement or a concurrent one"
        super().__init__(f"{reason}. Retry the query.")


class SqlMemoryError(QueryTooLargeError):
    """A statement has run out of memory in the SQL worker."""


class SqlFault(StrEnum):
    """The category of a DuckDB error."""

    STATEMENT = "statement"
    MEMORY = "memory"
    SIZE = "size"
    """A single row is too large."""
    INTERRUPTED = "interrupted"
    OWN = "own"


class DuckDbError(RealPathError):
    """An error in the SQL worker, with DuckDB's original message and its category."""

    def __init__(self, fault: SqlFault, message: str) -> None:
        super().__init__(message)
        self.fault = fault


@contextmanager
def reject_deep_statements() -> Generator[None]:
    """Blame a RecursionError on the statement, because the client chooses the depth of its syntax tree."""
    try:
        yield
    except RecursionError:
        raise InvalidQueryError(
            "The statement is nested too deeply. Shorten long chains of operators, subqueries or UNIONs, for example by"
            " grouping their terms in parentheses."
        ) from None
