"""The limits and timeouts of the PostgreSQL listener."""

from dataclasses import dataclass
from typing import Final

LOGIN_BYTES_MAX: Final = 10_000
"""The size limit of a message before the login, as in PostgreSQL."""
MESSAGE_BYTES_MAX: Final = 4 << 20
"""The size limit of a message after the login, such as a statement or its parameter values."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PostgresSettings:
    """Limits of the PostgreSQL listener. `queries_max` bounds the running queries and open cursors of all clients.

    A connection is closed if its login takes longer than `login_s`, or if its client reads nothing or does not finish
    a message for `stall_s`. It is also closed after `idle_s` without a message. Statements in progress have `close_s`
    to finish when the node stops.
    """

    connections_max: int = 1_024
    queries_max: int = 66
    login_s: float = 10.0
    stall_s: float = 60.0
    idle_s: float = 600.0
    close_s: float = 3.0
    strict: bool | None = None
    dialect: str = "postgresql"
