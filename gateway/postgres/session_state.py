"""The settings and the transaction status of a session. It does no I/O.

A transaction holds no snapshot and no lock. It is only a status, and the scope of cursors and of changes to the
settings. Without BEGIN, a simple query or the messages up to a Sync are a transaction.
"""

import re
from collections.abc import Mapping
from typing import Final, NamedTuple

from ..sql.postgres.dialect import DEFAULT_SETTINGS, SCHEMA, PostgresDialect
from ..strict_mode import REJECTION
from .commands import check_isolation
from .errors import PostgresError, SqlState

SAVEPOINTS_MAX: Final = 1_024
VALUE_CHARACTERS_MAX: Final = 1_024
REPORTED: Final = (
    *("application_name", "client_encoding", "DateStyle", "integer_datetimes", "IntervalStyle", "is_superuser"),
    *("server_encoding", "server_version", "standard_conforming_strings", "TimeZone"),
)
"""The settings that are sent as ParameterStatus."""
STRICT: Final = "timesplit.strict"
_DEFAULTS: Final = {STRICT: "off", "idle_in_transaction_session_timeout": "0", "lock_timeout": "0", **DEFAULT_SETTINGS}
_ZONE: Final = _DEFAULTS["TimeZone"]
_NAMES: Final = {name.lower(): name for name in _DEFAULTS}
_TRUE: Final = ("on", "1", "t", "tr", "tru", "true", "y", "ye", "yes")
_BOOLEAN: Final = "|".join((*_TRUE, "off?|0|fa?|fals?|false|no?"))
_DURATION: Final = r"([0-9]{1,10}) ?(ms|s|min|h|d)?"
_OPTION: Final = re.compile(r"(?<!\S)(?:-c\s*|--)([\w.-]+)=((?:\\.|\S)*)")
_UNITS_S: Final = {"ms": 0.001, "s": 1, "min": 60, "h": 3_600, "d": 86_400}
_VARIABLE: Final = {
    "application_name": "(?s).*",
    "client_min_messages": "debug[1-5]?|log|info|notice|warning|error",
    "extra_float_digits": "[123]",
    "search_path": rf'(.*, *)?"?{SCHEMA}"?( *,.*)?',
    **dict.fromkeys(("default_transaction_read_only", "transaction_read_only", "jit", STRICT), _BOOLEAN),
    **dict.fromkeys(("statement_timeout", "lock_timeout", "idle_in_transaction_session_timeout"), _DURATION),
}
"""The settings that can change, with the values under which the listener behaves as PostgreSQL would."""
_SPELLINGS: Final = {
    "client_encoding": "'?(utf-?8|unicode)'?",
    "DateStyle": "iso(, *(mdy|us))?",
    "standard_conforming_strings": "on|true|yes|1",
    "TimeZone": r"(etc/)?(utc|gmt|uct|universal|zulu|z)|(utc|gmt)?[-+]?00?(:00)?",
}
"""The ways to write the only value of a setting."""


class _Savepoint(NamedTuple):
    name: str | None
    portal_count: int
    values: Mapping[str, str]
    local_values: Mapping[str, str]


class SessionState:
    """The mappings of values are replaced and never changed, so that savepoints can share them.

    They have the time zone that the client requested, whereas `settings` has the one in effect.
    """

    def __init__(self, user: str, *, is_strict: bool = False) -> None:
        self.is_failed = False
        self.process_id = 0
        self._user = user
        self._initial: Mapping[str, str] = {**_DEFAULTS, STRICT: "on"} if is_strict else _DEFAULTS
        self._committed = self._values = self._initial
        self._local_values: Mapping[str, str] = {}
        self._savepoints: list[_Savepoint] = []
        """The first one is the start of the transaction."""

    @property
    def is_in_transaction(self) -> bool:
        return bool(self._savepoints)

    @property
    def status(self) -> bytes:
        return b"E" if self.is_failed else b"T" if self._savepoints else b"I"

    @property
    def settings(self) -> Mapping[str, str]:
        if self._local_values or self._values["TimeZone"] != _ZONE:
            return {**self._values, **self._local_values, "TimeZone": _ZONE}
        return self._values

    @property
    def dialect(self) -> PostgresDialect:
        return PostgresDialect(self._user, self.settings, self.process_id)

    @property
    def timeout_s(self) -> float | None:
        return self.get_duration_s("statement_timeout")

    def is_on(self, name: str) -> bool:
        return self.settings[name].lower() in _TRUE

    def check_time_zone(self) -> None:
        """Raise PostgresError if a strict client expects its days to begin in another time zone."""
        zone = self._local_values.get("TimeZone", self._values["TimeZone"])
        if zone != _ZONE and self.is_on(STRICT):
            raise PostgresError(
                SqlState.DATA_EXCEPTION,
                f"{REJECTION} The connection requested the time zone {zone[:100]!r}, but statements run"
                " in UTC. Connect with UTC or send SET TIME ZONE 'UTC', and convert times with AT TIME ZONE.",
            )

    def get_duration_s(self, name: str) -> float | None:
        """Return the value of a timeout, or None if it is off."""
        found = re.fullmatch(_DURATION, self.settings[name].lower())
        return (found and int(found[1]) * _UNITS_S[found[2] or "ms"]) or None

    def apply_startup(self, startup: Mapping[str, str]) -> list[str]:
        """Apply the settings of the startup message, and return notices. Raises: PostgresError."""
        if rest := _OPTION.sub("", startup.get("options", "")).strip():
            raise PostgresError(SqlState.SYNTAX, f"The option {rest[:100]!r} is not supported. Use -c name=value.")
        options = _OPTION.findall(startup.get("options", ""))
        given = {name.replace("-", "_"): re.sub(r"\\(.)", r"\1", value) for name, value in options} | {**startup}
        notices: list[str] = []
        for name, value in given.items():
            if name in {"user", "database", "options"}:
                continue
            try:
                self.set_value(name, value)
            except PostgresError as error:
                # Drivers send these from their environment, and follow the values that the server reports.
                if name.lower() not in {"timezone", "client_encoding", "datestyle"}:
                    raise
                if name.lower() == "timezone" and value:
                    self._values = {**self._values, "TimeZone": value}
                if value.upper() != "SQL_ASCII":
                    notices.append(str(error))
        self._initial = self._committed = self._values
        return notices

    def find_name(self, name: str) -> str | None:
        """Return the usual spelling of a setting's name, or None if there is no such setting."""
        return _NAMES.get(name.lower())

    def set_value(self, name: str, value: str | None, *, is_local: bool = False) -> None:
        """Change a setting. None stands for its value at the start of the session. Raises: PostgresError."""
        if (known := self.find_name(name)) is None:
            raise PostgresError(SqlState.UNKNOWN_SETTING, f"There is no setting {name!r}. SHOW ALL lists the settings.")
        value = self._initial[known] if value is None else _check_value(known, value)
        if not is_local:
            self._values = {**self._values, known: value}
            self._local_values = {one: other for one, other in self._local_values.items() if one != known}
        else:
            self._local_values = {**self._local_values, known: value}

    def reset_values(self) -> None:
        self._values, self._local_values = self._initial, {}

    def add_savepoint(self, name: str | None, portal_count: int = 0) -> None:
        """Add a savepoint, or begin a transaction if `name` is None. `portal_count` counts all portals so far."""
        if name is not None:
            self.require_transaction("SAVEPOINT")
            if len(self._savepoints) > SAVEPOINTS_MAX or len(name) > VALUE_CHARACTERS_MAX:
                raise PostgresError(
                    SqlState.LIMIT_EXCEEDED,
                    f"A transaction can have {SAVEPOINTS_MAX} savepoints, with names of {VALUE_CHARACTERS_MAX}"
                    " characters. Release some, or use a shorter name.",
                )
        self._savepoints.append(_Savepoint(name, portal_count, self._values, self._local_values))

    def release(self, name: str | None) -> None:
        del self._savepoints[self._find_savepoint(name) :]

    def roll_back_to(self, name: str | None) -> int:
        """Return to a savepoint, and return its count of portals."""
        del self._savepoints[self._find_savepoint(name) + 1 :]
        _, portal_count, self._values, self._local_values = self._savepoints[-1]
        self.is_failed = False
        return portal_count

    def end_transaction(self, *, is_committed: bool) -> None:
        self._values = self._committed = self._values if is_committed else self._committed
        self._savepoints, self._local_values, self.is_failed = [], {}, False

    def require_transaction(self, action: str) -> None:
        if not self._savepoints:
            raise PostgresError(SqlState.NO_TRANSACTION, f"{action} needs a transaction. Send BEGIN first.")

    def check_may_change(self, action: str) -> None:
        """Raise PostgresError unless the session allows a change that cannot be rolled back."""
        for name in ("default_transaction_read_only", "transaction_read_only"):
            if self.is_on(name):
                raise PostgresError(SqlState.READ_ONLY, f"{action} cannot run while {name} is on. Set it to off.")
        if self.is_in_transaction:
            raise PostgresError(
                SqlState.ACTIVE_TRANSACTION,
                f"{action} cannot run inside a transaction block, because it cannot be rolled back. Turn on autocommit,"
                " as in psycopg.connect(..., autocommit=True).",
            )

    def _find_savepoint(self, name: str | None) -> int:
        self.require_transaction("A savepoint")
        for index in reversed(range(len(self._savepoints))):
            if self._savepoints[index].name == name:
                return index
        raise PostgresError(SqlState.UNKNOWN_SAVEPOINT, f"There is no savepoint {name!r}.")


def _check_value(name: str, value: str) -> str:
    """Return the value to store for a setting. Raises: PostgresError."""
    default = _DEFAULTS[name]
    if name.endswith("transaction_isolation"):
        check_isolation(value)
        return default
    if name in _VARIABLE:
        if len(value) <= VALUE_CHARACTERS_MAX and re.fullmatch(_VARIABLE[name], value, re.IGNORECASE):
            return value if name != STRICT else "on" if value.lower() in _TRUE else "off"
        raise PostgresError(
            SqlState.INVALID_VALUE,
            f"The value {value[:100]!r} is not supported for {name}. Its default is {default!r}.",
        )
    if re.fullmatch(_SPELLINGS.get(name, re.escape(default)), value, re.IGNORECASE):
        return default
    advice = " Convert times with AT TIME ZONE." if name == "TimeZone" else ""
    raise PostgresError(
        SqlState.NOT_SUPPORTED, f"{name} is always {default!r}, and cannot be set to {value[:100]!r}.{advice}"
    )
