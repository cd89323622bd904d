"""The settings and the transaction status of a session. It does no I/O.

A transaction holds no snapshot and no lock. It is only a status, and the scope of cursors and of changes to the
settings. Without BEGIN, a simple query or the messages up to a Sync are a transaction.
"""

import re
from collections.abc import Callable, Mapping
from typing import Final, NamedTuple

from query.sql.binding.postgres.dialect import DEFAULT_SETTINGS, DIALECT, SCHEMA, PostgresDialect
from query.sql.binding.postgres.zones import spell_setting
from sharding.api.standby_roles import make_standby_error
from store.errors import InvalidQueryError

from ..strict_mode import ResultPolicy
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
_STRICT_WORDS: Final = {True: "on", False: "off", None: "auto"}
_POLICIES: Final = {word: ResultPolicy(strict, f"send SET {STRICT} = off") for strict, word in _STRICT_WORDS.items()}
SETTINGS_MAX: Final = 256
_HARMLESS: Final = {
    "check_function_bodies": "on", "default_transaction_deferrable": "off", "effective_cache_size": "4GB",
    "enable_seqscan": "on", "escape_string_warning": "on", "lc_messages": "C", "max_parallel_workers_per_gather": "2",
    "plan_cache_mode": "auto", "row_security": "on", "ssl_renegotiation_limit": "0", "synchronize_seqscans": "on",
    "synchronous_commit": "on", "temp_buffers": "8MB", "work_mem": "4MB", "xmloption": "content",
}  # fmt: skip
"""Settings that cannot change a result, and so take any value."""
_HARMLESS_FAMILIES: Final = re.compile(
    r"(enable|geqo|jit|log|track|tcp|m(ax|in)_parallel)_\w+|geqo|default_(table|statistics)\w+|constraint_exclusion"
    r"|\w+_(cost|collapse_limit|work_mem|tuple_fraction)|(?!timesplit\.)\w+\.[\w.]+"
)
"""Further such settings, including an application's own. They exist once they are set."""
_TIMEOUTS: Final = ("statement_timeout", "lock_timeout", "idle_in_transaction_session_timeout")
_FIXED: Final = {"idle_session_timeout": "0", "in_hot_standby": "off", "role": "none", "transaction_timeout": "0"}
_STANDBY: Final = {"in_hot_standby": "on", "transaction_read_only": "on"}
"""The settings by which drivers recognize a standby, for `target_session_attrs`."""
_DEFAULTS: Final = {STRICT: "auto", **dict.fromkeys(_TIMEOUTS, "0"), **_HARMLESS, **_FIXED, **DEFAULT_SETTINGS}
_ZONE: Final = _DEFAULTS["TimeZone"]
_NAMES: Final = {name.lower(): name for name in _DEFAULTS} | {f"timesplit.{DIALECT}": DIALECT}
_TRUE: Final = ("on", "1", "t", "tr", "tru", "true", "y", "ye", "yes")
_BOOLEAN: Final = "|".join((*_TRUE, "off?|0|fa?|fals?|false|no?"))
_DURATION: Final = r"([0-9]{1,10}) ?(ms|s|min|h|d)?"
_OPTION: Final = re.compile(r"(?<!\S)(?:-c\s*|--)([\w.-]+)=((?:\\.|\S)*)")
_UNITS_S: Final = {"ms": 0.001, "s": 1, "min": 60, "h": 3_600, "d": 86_400}
_VARIABLE: Final = {
    **dict.fromkeys(("application_name", *_HARMLESS), "(?s).*"),
    DIALECT: "duckdb|postgresql",
    "client_min_messages": "debug[1-5]?|log|info|notice|warning|error",
    "extra_float_digits": "[123]",
    "search_path": rf'(.*, *)?"?{SCHEMA}"?( *,.*)?',
    **dict.fromkeys(("default_transaction_read_only", "transaction_read_only", "jit"), _BOOLEAN),
    STRICT: f"auto|{_BOOLEAN}",
    **dict.fromkeys(_TIMEOUTS, _DURATION),
}
"""The settings that can change, with the values under which the listener behaves as PostgreSQL would."""
_SPELLINGS: Final = {
    "client_encoding": "'?(utf-?8|unicode)'?",
    "DateStyle": "iso(, *(mdy|us))?",
    "standard_conforming_strings": "on|true|yes|1",
    **dict.fromkeys(("lc_monetary", "lc_numeric", "lc_time"), r"posix|c(\.utf-?8)?"),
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

    def __init__(
        self,
        user: str,
        *,
        strict: bool | None = None,
        dialect: str = "postgresql",
        is_standby: Callable[[], bool] = lambda: False,
    ) -> None:
        self._is_standby = is_standby
        self.is_failed = False
        self.process_id = 0
        self._user = user
        own = {STRICT: _STRICT_WORDS[strict], DIALECT: dialect, "session_authorization": user}
        self._initial: Mapping[str, str] = {**_DEFAULTS, **own}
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
        values = {**self._values, **self._local_values} if self._local_values else self._values
        if self._is_standby():
            values = {**values, **_STANDBY}
        return {**values, "TimeZone": _ZONE} if values["TimeZone"] != _ZONE and values[DIALECT] == "duckdb" else values

    @property
    def dialect(self) -> PostgresDialect:
        return PostgresDialect(self._user, self.settings, self.process_id)

    @property
    def timeout_s(self) -> float | None:
        return self.get_duration_s("statement_timeout")

    @property
    def policy(self) -> ResultPolicy:
        return _POLICIES[self.settings[STRICT]]

    def is_on(self, name: str) -> bool:
        return self.settings[name].lower() in _TRUE

    def check_time_zone(self) -> None:
        """Raise PostgresError if the client expects its days to begin in another time zone than they would."""
        notice = self._find_zone_notice()
        if notice is not None and self.policy.strict is not False:
            raise PostgresError(SqlState.DATA_EXCEPTION, notice)

    def _find_zone_notice(self) -> str | None:
        if (zone := self._local_values.get("TimeZone", self._values["TimeZone"])) == self.settings["TimeZone"]:
            return None
        return (
            f"The connection requested the time zone {zone[:100]!r}, but the dialect duckdb runs in UTC. Send"
            f" SET TIME ZONE 'UTC' and convert times with AT TIME ZONE, or send SET {DIALECT} = postgresql."
        )

    def get_duration_s(self, name: str) -> float | None:
        """Return the value of a timeout, or None if it is off."""
        text = self.settings[name]
        found = None if text == "0" else re.fullmatch(_DURATION, text.lower())
        return (found and int(found[1]) * _UNITS_S[found[2] or "ms"]) or None

    def apply_startup(self, startup: Mapping[str, str]) -> list[str]:
        """Apply the settings of the startup message, and return notices. Raises: PostgresError."""
        if rest := _OPTION.sub("", startup.get("options", "")).strip():
            raise PostgresError(SqlState.SYNTAX, f"The option {rest[:100]!r} is not supported. Use -c name=value.")
        options = _OPTION.findall(startup.get("options", ""))
        given = {name.replace("-", "_"): re.sub(r"\\(.)", r"\1", value) for name, value in options} | {**startup}
        notices: list[str] = []
        for name, value in sorted(given.items(), key=lambda one: self.find_name(one[0]) != DIALECT):
            if name in {"user", "database", "options"}:
                continue
            try:
                self.set_value(name, value)
            except PostgresError as error:
                # Drivers send these from their environment, and follow the values that the server reports.
                if name.lower() not in {"timezone", "client_encoding", "datestyle"}:
                    raise
                if name.lower() == "timezone" and value:
                    if self.dialect.is_postgresql:
                        raise
                    self._values = {**self._values, "TimeZone": value}
                elif value.upper() != "SQL_ASCII":
                    notices.append(str(error))
        self._initial = self._committed = self._values
        return [*filter(None, [*notices, self._find_zone_notice()])]

    def find_name(self, name: str) -> str | None:
        """Return the usual spelling of a setting's name, or None if there is no such setting."""
        return _NAMES.get(name := name.lower(), name if name in self.settings else None)

    def set_value(self, name: str, value: str | None, *, is_local: bool = False) -> str | None:
        """Change a setting, and return any notice. None stands for its initial value. Raises: PostgresError."""
        known = self.find_name(name) or name.lower()
        if known not in self.settings and (len(name) > VALUE_CHARACTERS_MAX or not _HARMLESS_FAMILIES.fullmatch(known)):
            raise PostgresError(SqlState.UNKNOWN_SETTING, f"There is no setting {name!r}. SHOW ALL lists the settings.")
        if len({known, *self.settings}) > SETTINGS_MAX:
            raise PostgresError(SqlState.LIMIT_EXCEEDED, f"A session can have {SETTINGS_MAX} settings. Send RESET ALL.")
        if known in {"role", "session_authorization"}:
            if value in {None, self._user, self._initial[known]}:
                return None
            raise PostgresError(SqlState.NOT_SUPPORTED, "A session cannot change its user. Connect as the other user.")
        value = self._initial.get(known, "") if value is None else _check_value(known, value)
        if not is_local:
            self._values = {**self._values, known: value}
            self._local_values = {one: other for one, other in self._local_values.items() if one != known}
        else:
            self._local_values = {**self._local_values, known: value}
        return self._find_zone_notice() if known in {"TimeZone", DIALECT} else None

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
        if self._is_standby():
            raise PostgresError(SqlState.READ_ONLY, str(make_standby_error(f"run {action}")))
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
    default = _DEFAULTS.get(name, "")
    if name == "TimeZone":
        try:
            return spell_setting(value[:VALUE_CHARACTERS_MAX])
        except InvalidQueryError as error:
            raise PostgresError(SqlState.INVALID_VALUE, str(error)) from error
    if name.endswith("transaction_isolation"):
        check_isolation(value)
        return default
    if name in _VARIABLE or name not in _DEFAULTS:
        if len(value) <= VALUE_CHARACTERS_MAX and re.fullmatch(_VARIABLE.get(name, "(?s).*"), value, re.IGNORECASE):
            if name == STRICT and value.lower() != "auto":
                return _STRICT_WORDS[value.lower() in _TRUE]
            return value.lower() if name in {STRICT, DIALECT} else value
        raise PostgresError(
            SqlState.INVALID_VALUE,
            f"The value {value[:100]!r} is not supported for {name}. Its default is {default!r}."
            + (" The other dialect is 'duckdb'." if name == DIALECT else ""),
        )
    if re.fullmatch(_SPELLINGS.get(name, re.escape(default)), value, re.IGNORECASE):
        return default
    raise PostgresError(SqlState.NOT_SUPPORTED, f"{name} is always {default!r}, and cannot be set to {value[:100]!r}.")
