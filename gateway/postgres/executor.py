"""Describes and runs portals: queries through the SQL service, and the commands of the session itself."""

# pyarrow has incomplete type stubs:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import AbstractContextManager, aclosing
from dataclasses import replace
from functools import partial
from itertools import zip_longest
from typing import TYPE_CHECKING, Final

import anyio.to_thread

from query.batched_result import BatchedResult, UnsentWarnings
from query.materialized.definition.statements import DropView, ViewStatement
from query.sql.binding.parameter_types import ParameterType
from query.sql.binding.postgres.dialect import PostgresDialect
from query.sql.binding.postgres.types import TEXT
from query.sql.binding.result_schema import Parameters, SqlPlan
from query.sql.service import SqlService
from sharding.access.interfaces import Requester
from sharding.api.admission import get_ticket
from sharding.errors import NotLeaderError, TimedOutError
from store.errors import InvalidQueryError
from store.inspection.topic_warnings import TopicWarning

from ..exact_numbers import has_decimals, keep_doubles, query_exactly, restore_fractions
from . import messages
from .commands import Command, Verb, parse_command
from .copy_format import CopyFormat
from .errors import PostgresError, SqlState, StaleStatementError
from .portals import Portal, Portals
from .rows import Framer, encode_rows, try_encode_rows_quickly
from .session_state import SessionState
from .statements import Column, PreparedStatement, PreparedStatements, list_columns

if TYPE_CHECKING:
    import pyarrow as pa

INLINE_BYTES_MAX: Final = 1 << 12
"""The largest batch that is encoded on the event loop."""
RECOVERING_VERBS: Final = frozenset((Verb.COMMIT, Verb.ROLLBACK, Verb.ROLLBACK_TO))

ChangeView = Callable[[ViewStatement, PostgresDialect], Awaitable[list[str]]]


class PortalExecutor:
    def __init__(  # noqa: PLR0913 - the parts of a session
        self,
        sql: SqlService,
        requester: Requester,
        state: SessionState,
        statements: PreparedStatements,
        portals: Portals,
        *,
        send: Callable[[bytes], Awaitable[None]],
        admit: Callable[[], AbstractContextManager[object]],
        change_view: ChangeView,
    ) -> None:
        self._sql = sql
        self._requester = requester
        self._state = state
        self._statements = statements
        self._portals = portals
        self._send = send
        self._admit = admit
        self._change_view = change_view
        self._change_count = 0
        """The statements of the implicit transaction that may have changed a materialized view."""

    def check_runnable(self, statement: PreparedStatement) -> None:
        verb = statement.command and statement.command.verb
        if self._state.is_failed and statement.text and verb not in RECOVERING_VERBS:
            raise PostgresError(
                SqlState.FAILED_TRANSACTION, "The transaction has failed, and runs no more statements. Send ROLLBACK."
            )

    async def warn(self, state: SqlState, text: str, detail: str = "", warning_code: str | None = None) -> None:
        if self._state.settings["client_min_messages"].lower() != "error":
            await self._send(messages.build_notice(state, text, detail=detail, warning_code=warning_code))

    async def plan(self, query: str, values: Parameters) -> SqlPlan:
        with self._admit():
            dialect, infers = self._state.dialect, isinstance(values, dict)
            return await self._sql.plan(query, values, self._requester, infer_types=infers, dialect=dialect)

    async def find_types(self, statement: PreparedStatement, bind: messages.Bind) -> Sequence[ParameterType] | None:
        """Return the parameter types of a statement that was not described, or None if it needs its values for that."""
        cache = self._sql.typed_plans
        key = self._requester, self._state.dialect.is_postgresql, statement.text, statement.declared_oids
        if (plan := cache.get(key)) is not None:
            if self._sql.has_current_types(plan):
                return plan.parameter_types
            cache.remove_if(lambda other: other == key)
        try:
            plan = await statement.plan_types(self.plan)
        except InvalidQueryError:
            if any(is_binary and not oid for is_binary, oid in zip_longest(bind.parameter_formats, key[-1])):
                raise
            return None
        if self._sql.has_current_types(plan):
            cache.put(key, replace(plan, schema=None), 1_024 + 32 * (len(statement.text) + len(key[-1])))
        return plan.parameter_types

    async def describe_statement(self, statement: PreparedStatement) -> None:
        self.check_runnable(statement)
        columns = await statement.infer_types(self.plan)
        if statement.command is not None:
            columns = self._list_command_columns(statement.command)
        elif statement.text and columns is None:
            raise PostgresError(
                SqlState.UNKNOWN_PARAMETER_TYPE,
                "The statement's columns depend on the values of its parameters. Cast them, as in $1::bigint.",
            )
        statement.columns, statement.is_described = columns, True
        await self._send(messages.build_parameter_description(statement.list_oids(statement.inferred_types or ())))
        await self._send(messages.NO_DATA if columns is None else _describe_columns(columns, ()))

    async def describe_portal(self, portal: Portal, *, reports_no_data: bool = True) -> None:
        """Start a portal's query, because only its result has the exact types."""
        statement = portal.statement
        await self._start(portal, statement.columns if statement.is_described else None)
        if portal.columns is not None:
            statement.columns = portal.columns
            await self._send(_describe_columns(portal.columns, portal.formats))
        elif reports_no_data:
            await self._send(messages.NO_DATA)

    async def execute(self, portal: Portal, rows_max: int | None, *, is_alone: bool = True) -> None:
        statement, command = portal.statement, portal.statement.command
        if command is None and statement.columns is None and any(portal.formats):
            # The client decodes by the description of an earlier statement with this text, as asyncpg does.
            statement.columns = await statement.infer_types(self.plan)
        await self._start(portal, statement.columns)
        if command is not None and command.row_count == rows_max:
            rows_max = None  # The FETCH completes, because closing a suspended one would close its cursor.
        if portal.columns is not None:
            if (count := await self._send_rows(portal, portal.columns, rows_max)) == rows_max:
                await self._send(messages.PORTAL_SUSPENDED)
                return
            tag = f"SELECT {count}" if command is None else "SHOW" if command.verb is Verb.SHOW else f"FETCH {count}"
        elif command is not None and command.verb is Verb.COPY:
            tag = f"COPY {await self._copy(command, portal.values)}"
        elif command is not None and command.change is not None:
            await self._run_change(tag := command.verb, command.change, portal)
        elif command is not None:
            if command.is_local and is_alone and not self._state.is_in_transaction:
                await self.warn(SqlState.NO_TRANSACTION, "This SET needs a transaction. Send BEGIN first.")
            tag = await self._run_command(command, portal)
        else:
            await self._send(messages.EMPTY_QUERY_RESPONSE)
            return
        await self._send(messages.build_command_complete(tag))

    async def end_transaction(self, *, may_commit: bool = True, running: Portal | None = None) -> bool:
        """Commit the transaction unless it has failed, and return whether it was committed."""
        is_committed = may_commit and not self._state.is_failed
        self._state.end_transaction(is_committed=is_committed)
        await self._portals.end_transaction(is_committed=is_committed, running=running)
        change_count, self._change_count = self._change_count, 0
        if change_count and not is_committed:
            text = "Changes of materialized views are not rolled back. Check information_schema.materialized_views."
            await self._send(messages.build_notice(SqlState.WARNING, text))
        return is_committed

    async def _run_change(self, verb: Verb, change: ViewStatement, portal: Portal) -> None:
        self._state.check_may_change(verb)
        if portal.values:
            raise PostgresError(SqlState.NOT_SUPPORTED, f"{verb} takes no parameters. Write the values as literals.")
        if not isinstance(change, DropView):
            self._state.check_time_zone()
        self._change_count += 1
        try:
            notices = await self._change_view(change, self._state.dialect)
        except Exception as error:
            # A statement that is cancelled, times out or loses its leader may still be applied.
            self._change_count -= not isinstance(error, TimedOutError | NotLeaderError)
            raise
        for text in notices:
            await self.warn(SqlState.WARNING, text)

    async def _copy(self, command: Command, values: Sequence[object]) -> int:
        query, options = PreparedStatement(command.value or ""), command.options or {}
        is_binary = "binary" in options.get("format", ())
        async with aclosing(Portal(query, values, (is_binary,))) as portal:
            # COPY sends no types, so a client decodes binary values by an earlier description of the query.
            await self._start(portal, await query.infer_types(self.plan) if is_binary and not values else None)
            copy = CopyFormat(options, [one.name for one in portal.columns or ()])
            await self._send(copy.build_start())
            count = await self._send_rows(portal, portal.columns or (), None, copy.frame)
        await self._send(copy.build_end())
        return count

    async def _query(self, statement: PreparedStatement, values: Sequence[object]) -> BatchedResult:
        """Start a query. In `postgresql`, a parameter that is described as a double stays one, as in PostgreSQL."""
        dialect, untyped = self._state.dialect, statement.untyped
        query = partial(self._sql.query, statement.text, requester=self._requester, dialect=dialect, untyped=untyped)
        has_doubles = any(isinstance(value, float) for value in values)
        if dialect.is_postgresql or not has_doubles:
            return await query(values)
        exact = restore_fractions(values, untyped)
        if not has_decimals(exact, [*values]):
            return await query(values)
        result = await query_exactly(query, exact, values)
        plan = partial(self._sql.plan, statement.text, values, self._requester, dialect=dialect)
        return await keep_doubles(result, plan)

    async def _start(self, portal: Portal, described: Sequence[Column] | None) -> None:
        """Give a portal its result, if its statement returns rows. The client expects the `described` columns."""
        statement, command = portal.statement, portal.statement.command
        self.check_runnable(statement)
        portal.check_open()
        if portal.columns is not None or not statement.text:
            return
        try:
            if command is None:
                self._state.check_time_zone()
                portal.resources.enter_context(self._admit())
                result = await self._query(statement, portal.values)
                result = await self._state.policy.guard(result)
                batches = result.batches
                if result.may_warn_late:
                    # Closing a generator that has not started would not close its source.
                    portal.resources.push_async_callback(batches.aclose)
                    batches = self._read_result(result)
                portal.attach(list_columns(result.schema), batches)
                statement.is_replaceable = False
                portal.watch(get_ticket(), result.check_access)
                await self._send_warnings(result.meta.warnings)
            elif (columns := self._list_command_columns(command)) is not None:
                is_show = command.verb is Verb.SHOW
                portal.attach(columns, self._show(command.name) if is_show else self._read_cursor(command))
            if described is not None and portal.columns is not None:
                _check_columns(described, portal.columns)
                portal.columns = described
        except BaseException:
            await portal.aclose("its query failed")
            raise

    async def _read_result(self, result: BatchedResult) -> AsyncGenerator[pa.RecordBatch]:
        """Yield the batches of a query, and send each late warning before the rows that it may concern."""
        warnings = UnsentWarnings(result.list_late_warnings)
        async for batch in result.batches:
            await self._send_warnings(warnings.take())
            yield batch
        await self._send_warnings(warnings.take())

    async def _send_warnings(self, warnings: Sequence[TopicWarning]) -> None:
        for warning in warnings:
            await self.warn(SqlState.WARNING, warning.message, _describe_effect(warning), warning.code)

    async def _send_rows(
        self, portal: Portal, columns: Sequence[Column], rows_max: int | None, frame: Framer | None = None
    ) -> int:
        kinds, formats = [one.kind for one in columns], messages.expand_formats(portal.formats, len(columns))
        count, zone = 0, self._state.dialect.zone
        async with aclosing(portal.read(rows_max)) as batches:
            async for batch in batches:
                rows = try_encode_rows_quickly(batch, kinds, formats, zone) if frame is None else None
                if rows is None and batch.nbytes <= INLINE_BYTES_MAX:
                    rows = encode_rows(batch, kinds, formats, frame, zone)
                elif rows is None:
                    rows = await anyio.to_thread.run_sync(encode_rows, batch, kinds, formats, frame, zone)
                await self._send(rows)
                count += len(batch)
        return count

    def _list_command_columns(self, command: Command) -> Sequence[Column] | None:
        if command.verb is Verb.FETCH:
            return self._get_cursor(command).columns
        if command.verb is not Verb.SHOW:
            return None
        name = command.name and self._state.find_name(command.name)
        return [Column(one, TEXT) for one in ([name] if name else ["name", "setting"])]

    async def _show(self, name: str | None) -> AsyncGenerator[pa.RecordBatch]:
        import pyarrow as pa

        settings = self._state.settings
        if known := name and self._state.find_name(name):
            yield pa.record_batch({known: [settings[known]]})
        else:
            names = sorted(settings, key=str.lower)
            yield pa.record_batch({"name": names, "setting": [settings[one] for one in names]})

    def _get_cursor(self, command: Command) -> Portal:
        cursor = self._portals.get(command.name or "")
        if cursor.statement.command is not None or cursor.columns is None:
            raise PostgresError(SqlState.NOT_SUPPORTED, f"{command.name!r} is not a running query. Use DECLARE.")
        return cursor

    def _read_cursor(self, command: Command) -> AsyncGenerator[pa.RecordBatch]:
        return self._get_cursor(command).read(command.row_count)

    async def _run_command(self, command: Command, portal: Portal) -> str:
        """Run a command that returns no rows, and return its tag."""
        match command.verb:
            case Verb.SET | Verb.RESET if command.name is not None:
                if notice := self._state.set_value(command.name, command.value, is_local=command.is_local):
                    await self.warn(SqlState.WARNING, notice)
            case Verb.RESET:
                self._state.reset_values()
            case Verb.DISCARD:
                if self._state.is_in_transaction:
                    raise PostgresError(SqlState.ACTIVE_TRANSACTION, "DISCARD ALL cannot run in a transaction.")
                self._state.reset_values()
                self._statements.remove_named()
                await self._portals.close_all(running=portal)
            case Verb.DEALLOCATE if command.name is None:
                self._statements.remove_named()
                return "DEALLOCATE ALL"
            case Verb.DEALLOCATE:
                self._statements.get(command.name or "")
                self._statements.remove(command.name or "")
            case Verb.DECLARE | Verb.MOVE | Verb.CLOSE:
                return await self._run_cursor_command(command, portal)
            case Verb.NOTHING:
                return command.name or ""
            case _:
                return await self._run_transaction_command(command, portal)
        return command.verb

    async def _run_cursor_command(self, command: Command, portal: Portal) -> str:
        if command.name is None:
            await self._portals.close_all(running=portal)
            return "CLOSE CURSOR ALL"
        if command.verb is Verb.MOVE:
            return f"MOVE {sum([len(batch) async for batch in self._read_cursor(command)])}"
        if command.verb is Verb.CLOSE:
            self._portals.get(command.name)
            await self._portals.close(command.name)
            return command.verb
        if not command.is_held:
            self._state.require_transaction("DECLARE CURSOR")
        if parse_command(query := command.value or "") is not None:
            raise PostgresError(SqlState.SYNTAX, "A cursor can only be declared for a query.")
        await self._portals.add(command.name, cursor := Portal(PreparedStatement(query), portal.values))
        try:
            await self._start(cursor, None)
        except BaseException:
            await self._portals.close(command.name)
            raise
        cursor.is_held = command.is_held
        return command.verb

    async def _run_transaction_command(self, command: Command, portal: Portal) -> str:
        state = self._state
        match command.verb:
            case Verb.BEGIN if state.is_in_transaction:
                await self.warn(SqlState.ACTIVE_TRANSACTION, "A transaction is already in progress.")
            case Verb.BEGIN | Verb.SAVEPOINT:
                state.add_savepoint(command.name, self._portals.created_count)
            case Verb.RELEASE:
                state.release(command.name)
            case Verb.ROLLBACK_TO:
                await self._portals.close_all(first_number=state.roll_back_to(command.name), running=portal)
                return Verb.ROLLBACK
            case _:
                if not state.is_in_transaction:
                    await self.warn(SqlState.NO_TRANSACTION, "No transaction is in progress.")
                is_committed = await self.end_transaction(may_commit=command.verb is Verb.COMMIT, running=portal)
                return Verb.COMMIT if is_committed else Verb.ROLLBACK
        return command.verb


def _describe_columns(columns: Sequence[Column], formats: tuple[bool, ...]) -> bytes:
    pairs = zip(columns, messages.expand_formats(formats, len(columns)), strict=True)
    return messages.build_row_description((name, kind.oid, kind.size, is_binary) for (name, kind), is_binary in pairs)


def _check_columns(described: Sequence[Column], actual: Sequence[Column]) -> None:
    """Fail if a schema change has given the statement other columns. Values of other types are cast."""
    if [one.name for one in described] != [one.name for one in actual]:
        raise StaleStatementError


def _describe_effect(warning: TopicWarning) -> str:
    """Return the detail of a data warning's notice."""
    if warning.affects_result:
        return "The result may be affected."
    if warning.problem in {"catching_up", "blocked"}:
        return "The result may be out of date."
    return "The result is not affected."
