"""The state of a PostgreSQL session that its statements can read."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import UTC, tzinfo
from typing import Final

from .zones import parse_zone

DATABASE: Final = "timesplit"
SCHEMA: Final = "public"
SERVER_VERSION: Final = "14.0"
"""Clients choose their catalog queries by this version."""
DIALECT: Final = "postgres_dialect"
DEFAULT_SETTINGS: Final[Mapping[str, str]] = {
    "application_name": "",
    "bytea_output": "hex",
    "client_encoding": "UTF8",
    "client_min_messages": "notice",
    "DateStyle": "ISO, MDY",
    "default_transaction_isolation": "read committed",
    "default_transaction_read_only": "off",
    "extra_float_digits": "1",
    "integer_datetimes": "on",
    "IntervalStyle": "postgres",
    "is_superuser": "off",
    "jit": "off",
    **dict.fromkeys(("lc_collate", "lc_ctype", "lc_monetary", "lc_numeric", "lc_time"), "C.UTF-8"),
    "max_identifier_length": "255",
    "max_index_keys": "32",
    DIALECT: "postgresql",
    "search_path": '"$user", public',
    "server_encoding": "UTF8",
    "server_version": SERVER_VERSION,
    "server_version_num": "140000",
    "standard_conforming_strings": "on",
    "statement_timeout": "0",
    "TimeZone": "UTC",
    "transaction_isolation": "read committed",
    "transaction_read_only": "off",
}
"""The settings of a new session, spelled as PostgreSQL reports them. Their names are case-insensitive."""


@dataclass(frozen=True, slots=True)
class PostgresDialect:
    """Makes `SqlService` treat a statement as one from a PostgreSQL client.

    `settings` has the session's values, which take precedence over `DEFAULT_SETTINGS`.
    """

    user: str
    settings: Mapping[str, str] = field(default_factory=dict[str, str])
    process_id: int = 0

    @property
    def is_postgresql(self) -> bool:
        """Whether the expressions of docs/reference/postgres-expressions.md must give PostgreSQL's results."""
        return self.settings.get(DIALECT) != "duckdb"

    @property
    def zone(self) -> tzinfo:
        return UTC if (name := self.settings.get("TimeZone", "UTC")) == "UTC" else parse_zone(name, is_setting=True)

    def list_settings(self) -> dict[str, str]:
        """Return all settings by name."""
        names = {name.lower(): name for name in DEFAULT_SETTINGS}
        return {**DEFAULT_SETTINGS, **{names.get(name.lower(), name): one for name, one in self.settings.items()}}
