"""A client's session after its login: the simple and the extended query protocol, with errors and cancellation."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from contextlib import AbstractContextManager, nullcontext
from dataclasses import replace
from typing import Final

import anyio.to_thread

from query.sql.service import SqlService
from sharding.access.interfaces import Requester
from store.errors import UnreliableResultError

from . import messages
from .errors import PostgresError, SqlState, StaleStatementError, describe_error
from .executor import ChangeView, PortalExecutor
from .parameters import UNKNOWN_OIDS
from .portals import Portal, Portals
from .session_state import REPORTED, SessionState
from .statements import PreparedStatement, PreparedStatements, parse_statements

INLINE_CHARACTERS_MAX: Final = 1 << 13
"""The size up to which a query is split, and values are decoded, on the event loop."""


class Session:
    """Handles one connection's messages, one at a time.

    `send` applies backpressure, and cancels the caller if the connection ends. `admit` is entered for as long as a
    query is planned or holds a result, and may raise to reject it. `on_error` sees each error that the client receives.
    A result that the client does not read for `stall_s` is closed. `change_view` executes the statement of a
    materialized view.
    """

    def __init__(  # noqa: PLR0913 - a client and the hooks of its connection
        self,
        sql: SqlService,
        requester: Requester,
        startup: Mapping[str, str],
        send: Callable[[bytes], Awaitable[None]],
        *,
        change_view: ChangeView,
        admit: Callable[[], AbstractContextManager[object]] = nullcontext,
        on_error: Callable[[Exception], None] = lambda _: None,
        stall_s: float = 60.0,
        strict: bool | None = None,
        dialect: str = "postgresql",
        is_standby: Callable[[], bool] = lambda: False,
    ) -> None:
        self._startup = startup
        self._on_error = on_error
        self._stall_s = stall_s
        self._send = send
        self._state = SessionState(startup.get("user", ""), strict=strict, dialect=dialect, is_standby=is_standby)
        self._statements = PreparedStatements()
        self._portals = Portals()
        self._executor = PortalExecutor(
            sql,
            requester,
            self._state,
            self._statements,
            self._portals,
            send=send,
            admit=admit,
            change_view=change_view,
        )
        self._reported: dict[str, str] = {}
        self._deadline: asyncio.Timeout | None = None
        self._is_cancelled = False
        self._awaits_sync = False
        self._handlers: Mapping[bytes, Callable[[bytes], Awaitable[None]]] = {
            b"Q": self._query,
            b"P": self._parse,
            b"B": self._bind,
            b"D": self._describe,
            b"E": self._execute,
            b"C": self._close,
        }

    @property
    def idle_timeout_s(self) -> float | None:
        """How long the client allows itself to be idle now."""
        state = self._state
        return state.get_duration_s("idle_in_transaction_session_timeout") if state.is_in_transaction else None

    async def start(self, process_id: int = 0) -> None:
        """Apply and report the settings. Raises: PostgresError, for a setting that the client may not have."""
        self._state.process_id = process_id
        notices = self._state.apply_startup(self._startup)
        await self._report_settings()
        for text in notices:
            await self._executor.warn(SqlState.WARNING, text)

    async def handle(self, kind: bytes, body: bytes) -> None:
        """Handle any message but Terminate. Raises: ProtocolError, which ends the session."""
        if kind in b"dcf":
            return  # A client may send the data of a COPY before it sees the error.
        if kind not in self._handlers and kind not in (b"S", b"H"):
            raise messages.ProtocolError(f"The message type {kind!r} is not supported.")
        if kind == b"S":
            self._awaits_sync = False
        elif self._awaits_sync:
            return
        elif kind != b"H":
            self._awaits_sync = not await self._run(self._handlers[kind], body) and kind != b"Q"
        if kind in (b"S", b"Q"):
            self._is_cancelled = False
            if not self._state.is_in_transaction:
                await self._executor.end_transaction()  # The messages up to here were an implicit transaction.
            await self._report_settings()
            await self._send(messages.build_ready(self._state.status))
        self._portals.expire_after(self._stall_s)

    def cancel(self) -> None:
        """Fail the statement that is running, if there is one."""
        if self._deadline is not None and not self._deadline.expired():
            self._is_cancelled = True
            self._deadline.reschedule(0)

    async def aclose(self) -> None:
        await self._portals.close_all()

    async def _run(self, handler: Callable[[bytes], Awaitable[None]], body: bytes) -> bool:
        """Run a handler under the statement timeout. Report its error, and return whether it had none."""
        # A cancel request that came as the previous message ended is meant for the rest of its query.
        deadline = self._deadline = asyncio.timeout(0 if self._is_cancelled else self._state.timeout_s)
        try:
            async with deadline:
                await handler(body)
        except Exception as raised:  # noqa: BLE001 - every error becomes an ErrorResponse
            self._deadline = None  # It cannot be rescheduled while the error is being sent.
            error = raised
            if deadline.expired():
                # Clients look for PostgreSQL's words.
                cause = "user request" if self._is_cancelled else "statement timeout"
                error = PostgresError(SqlState.CANCELLED, f"canceling statement due to {cause}")
            self._state.is_failed = True
            self._on_error(error)
            routine = error.ROUTINE if isinstance(error, StaleStatementError) else ""
            code = error.code if isinstance(error, UnreliableResultError) else None
            await self._send(messages.build_error(*describe_error(error), routine=routine, warning_code=code))
            return False
        finally:
            self._deadline = None
        return True

    async def _query(self, body: bytes) -> None:
        self._statements.remove("")
        for index, statement in enumerate(statements := await self._parse_text(messages.parse_query(body))):
            if index:
                await asyncio.sleep(0)  # Commands never wait, and would keep the event loop from other clients.
                self._restart_timeout()
            await self._portals.add("", portal := Portal(statement))
            await self._executor.describe_portal(portal, reports_no_data=False)
            await self._executor.execute(portal, None, is_alone=len(statements) == 1)

    async def _parse(self, body: bytes) -> None:
        parse = messages.parse_parse(body)
        previous = None if parse.name else self._statements.remove("")
        statement, *others = await self._parse_text(parse.text)
        if others:
            raise PostgresError(
                SqlState.SYNTAX, "A prepared statement must be a single statement. Send them separately."
            )
        statement.declared_oids = oids = tuple(0 if one in UNKNOWN_OIDS else one for one in parse.oids)
        if previous is not None and (previous.text, previous.declared_oids) == (statement.text, oids):
            # Without its statement cache, asyncpg parses a statement again, and relies on the earlier description.
            statement = replace(previous, is_described=False)
        self._statements.add(parse.name, statement)
        await self._send(messages.PARSE_COMPLETE)

    async def _bind(self, body: bytes) -> None:
        bind = messages.parse_bind(body)
        statement = self._statements.get(bind.statement)
        self._executor.check_runnable(statement)
        statement.is_replaceable = statement.command is None and bool(statement.text)
        types = (
            await self._executor.find_types(statement, bind)
            if statement.needs_types(bind)
            else statement.inferred_types
        )
        if len(body) <= INLINE_CHARACTERS_MAX:
            values = statement.decode_values(bind, types, self._state.dialect)
        else:
            values = await anyio.to_thread.run_sync(statement.decode_values, bind, types, self._state.dialect)
        await self._portals.add(bind.portal, Portal(statement, values, bind.result_formats))
        await self._send(messages.BIND_COMPLETE)

    async def _describe(self, body: bytes) -> None:
        target = messages.parse_target(body)
        if target.is_portal:
            await self._executor.describe_portal(self._portals.get(target.name))
            return
        statement = self._statements.get(target.name)
        try:
            await self._executor.describe_statement(statement)
        finally:
            if statement.columns is None and not statement.is_described:
                self._statements.remove(target.name)  # For the client, the statement has not been prepared.

    async def _execute(self, body: bytes) -> None:
        execute = messages.parse_execute(body)
        await self._executor.execute(self._portals.get(execute.portal), execute.rows_max or None)

    async def _close(self, body: bytes) -> None:
        target = messages.parse_target(body)
        if target.is_portal:
            await self._portals.close(target.name)
        else:
            self._statements.remove(target.name)
        await self._send(messages.CLOSE_COMPLETE)

    async def _parse_text(self, text: str) -> list[PreparedStatement]:
        if len(text) <= INLINE_CHARACTERS_MAX:
            return parse_statements(text, self._state.find_name)
        return await anyio.to_thread.run_sync(parse_statements, text, self._state.find_name)

    def _restart_timeout(self) -> None:
        if self._deadline is not None and not self._is_cancelled and not self._deadline.expired():
            timeout_s = self._state.timeout_s
            self._deadline.reschedule(timeout_s and asyncio.get_running_loop().time() + timeout_s)

    async def _report_settings(self) -> None:
        settings = self._state.settings
        if len(self._reported) == len(REPORTED) and self._reported.items() <= settings.items():
            return
        for name in REPORTED:
            if self._reported.get(name) != settings[name]:
                self._reported[name] = settings[name]
                await self._send(messages.build_parameter_status(name, settings[name]))
