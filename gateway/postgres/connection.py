"""A logged-in client's connection: the message loop, and the checks that apply around its session.

Output is flushed after Query, Sync and Flush, when no input waits, and when the buffer is full. The responses to an
extended query therefore share one packet.
"""

import asyncio
import secrets
from collections.abc import Callable, Generator
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass
from typing import Final

from query.materialized.definition.statements import CreateView, ViewStatement
from query.materialized.service import MaterializedViews
from query.sql.binding.postgres.dialect import PostgresDialect
from query.sql.service import SqlService
from sharding.access.interfaces import ANONYMOUS, WILDCARD, AccessApi, Operation, QuotaKey, Requester, ResourceType
from sharding.errors import ForbiddenError, OverloadedError

from ..audit import AuditLog, AuditOutcome
from ..authentication.request_auth import RequestIdentity
from ..throttle import Throttle
from ..view_audit import audit_statement
from .errors import PostgresError, SqlState
from .messages import AUTHENTICATION_OK, build_backend_key, build_error, build_ready
from .metrics import PostgresMetrics
from .session import Session
from .settings import MESSAGE_BYTES_MAX, PostgresSettings
from .stream import MessageStream

TERMINATE: Final = b"X"
MESSAGES_PER_TURN: Final = 64
"""A client that pipelines its messages yields to other tasks after this many."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ConnectionServices:
    """The services that the connections of a listener share."""

    sql: SqlService
    views: MaterializedViews
    access: AccessApi
    audit: AuditLog
    quotas: Throttle
    metrics: PostgresMetrics
    settings: PostgresSettings
    is_standby: Callable[[], bool] = lambda: False


class PostgresConnection:
    """Serves one client. Create it in the task that calls `serve`, because it cancels that task to end the connection.

    `secret` authorizes the cancellation of the connection's statements.
    """

    def __init__(
        self,
        services: ConnectionServices,
        stream: MessageStream,
        identity: RequestIdentity,
        host: str,
        startup: dict[str, str],
        *,
        has_expired: Callable[[], bool],
    ) -> None:
        self.secret = secrets.token_bytes(4)
        self._services = services
        self._stream = stream
        self._identity = identity
        self._has_expired = has_expired
        self._requester = Requester(identity.principal, host)
        self._task = asyncio.current_task()
        self._is_idle = self._is_draining = self._is_ending = False
        if identity.principal != ANONYMOUS:
            startup = startup | {"user": identity.principal.name}
        self.session = Session(
            services.sql,
            self._requester,
            startup,
            self._send,
            change_view=self._change_view,
            admit=self._admit,
            on_error=self._audit_error,
            stall_s=services.settings.stall_s,
            strict=services.settings.strict,
            dialect=services.settings.dialect,
            is_standby=services.is_standby,
        )

    async def serve(self, process_id: int) -> None:
        """Handle messages until the client leaves. Raises: PostgresError, ProtocolError, OSError."""
        stream = self._stream
        stream.lost.add_done_callback(lambda _: self._end())
        stream.stall_s = self._services.settings.stall_s
        try:
            stream.write(AUTHENTICATION_OK)
            await self.session.start(process_id)
            stream.write(build_backend_key(process_id, self.secret) + build_ready(b"I"))
            await stream.flush()
            await self._handle_messages()
        finally:
            self._is_ending = True  # A disconnect must not interrupt the release of the portals.
            await self.session.aclose()

    def drain(self) -> None:
        """End the connection as soon as no query is in progress."""
        self._is_draining = True
        if self._is_idle:
            self.shut_down()

    def shut_down(self) -> None:
        self._end(build_error(SqlState.SHUTDOWN, "The node is stopping. Connect to another node.", "FATAL"))

    async def _handle_messages(self) -> None:
        stream, count = self._stream, 0
        self._is_idle = True
        while not self._is_ending:
            if self._is_idle and self._is_draining:
                self.shut_down()
                return
            await self._wait_for_message()
            kind, body = await stream.read_message(MESSAGE_BYTES_MAX)
            if kind == TERMINATE:
                return
            if kind in b"QPBE" and self._has_expired():
                raise PostgresError(SqlState.LOGIN_REJECTED, "The login is older than reauthenticate_ms. Log in again.")
            self._is_idle = False
            self._services.metrics.queries += kind in b"QE"
            self._check_login()
            await self.session.handle(kind, body)
            if kind in b"QSH" or not stream.has_input:
                await stream.flush()
            self._is_idle = kind in b"QS"
            if not (count := (count + 1) % MESSAGES_PER_TURN):
                await asyncio.sleep(0)

    async def _wait_for_message(self) -> None:
        timeout_s, state, setting = self._services.settings.idle_s, SqlState.IDLE, "connection_idle_ms"
        if (own_s := self.session.idle_timeout_s) is not None and own_s < timeout_s:
            timeout_s, state, setting = own_s, SqlState.IDLE_IN_TRANSACTION, "idle_in_transaction_session_timeout"
        if not await self._stream.wait_for_input(timeout_s):
            raise PostgresError(state, f"The connection was idle for {timeout_s:g} s ({setting}). Connect again.")

    async def _send(self, data: bytes) -> None:
        self._check_login()
        self._stream.write(data)
        self._services.quotas.charge(self._requester, QuotaKey.CONSUMER_BYTE_RATE, len(data))
        if self._stream.is_full:
            try:
                await self._stream.flush()
            except OSError:
                self._end()
                raise asyncio.CancelledError from None

    def _check_login(self) -> None:
        if self._identity.is_revoked() and not self._is_ending:
            self._services.metrics.connections_rejected += 1
            self._end(build_error(SqlState.LOGIN_REJECTED, self._identity.explain_revocation(), "FATAL"))
        if self._is_ending:
            raise asyncio.CancelledError

    def _end(self, farewell: bytes = b"") -> None:
        if not self._is_ending and self._task is not None:
            self._is_ending = True
            self._stream.write(farewell)
            # The task itself stops at once, and a pending cancellation would interrupt the release of its portals.
            if self._task is not asyncio.current_task():
                self._task.cancel()

    @contextmanager
    def _admit(self) -> Generator[None]:
        """Admit a query, and count it for as long as it holds a result. Raises: ForbiddenError, OverloadedError."""
        access, requester = self._services.access, self._requester
        if not access.is_allowed_on_any(requester, Operation.READ, ResourceType.TOPIC):
            access.require_allowed(requester, Operation.READ, ResourceType.TOPIC, WILDCARD)
        if self._services.quotas.wait_ms(requester, QuotaKey.CONSUMER_BYTE_RATE):
            raise OverloadedError(
                f"{requester.principal} has exceeded the {QuotaKey.CONSUMER_BYTE_RATE} quota. Try again later."
            )
        metrics, limit = self._services.metrics, self._services.settings.queries_max
        with self._services.sql.admission.open(str(requester.principal), "queries and open cursors", limit):
            metrics.queries_running += 1
            try:
                yield
            finally:
                metrics.queries_running -= 1

    async def _change_view(self, statement: ViewStatement, dialect: PostgresDialect) -> list[str]:
        # Only CREATE plans a query as its client, and needs a Read ACL.
        admission = self._admit() if isinstance(statement, CreateView) else nullcontext()
        with admission, audit_statement(self._services.audit, statement, self._requester) as notices:
            notices.extend(await self._services.views.execute(statement, self._requester, dialect))
        return [one.message for one in notices]

    def _audit_error(self, error: Exception) -> None:
        if isinstance(error, ForbiddenError):
            principal, host, _ = self._requester
            self._services.audit.record(str(principal), host, "PostgreSQL query", AuditOutcome.DENIED, str(error))
