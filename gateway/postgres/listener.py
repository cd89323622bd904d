"""The PostgreSQL listener: accepts connections, negotiates TLS, logs clients in and routes cancel requests.

A client requests TLS with a plaintext packet. That packet is read from the bare socket, and not a byte beyond it, so
that unencrypted input can never enter an encrypted session (CVE-2021-23214). With `sslnegotiation=direct`, the
client starts with the handshake instead, and must name the protocol in it.
"""

import asyncio
import hmac
import secrets
import socket
import ssl
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from operator import countOf
from typing import Final

from raft.tasks import TaskSet, start_service, start_task

from ..audit import AuditOutcome
from ..authentication.tls import POSTGRES_ALPN, ReloadingTls
from ..descriptor_reserve import RESERVE, ListenerKind
from .connection import ConnectionServices, PostgresConnection
from .errors import PostgresError, SqlState
from .login import PostgresAuthenticator
from .messages import (
    GSS_REQUEST,
    SSL_REQUEST,
    CancelRequest,
    ProtocolError,
    Startup,
    build_error,
    build_protocol_negotiation,
    parse_startup,
)
from .settings import LOGIN_BYTES_MAX
from .stream import MessageStream

TLS_HANDSHAKE: Final = b"\x16"
FAREWELL_S: Final = 0.5
"""How long a client whose query was interrupted by a shutdown has to receive the error."""
SPARE_SOCKETS: Final = 64
"""Sockets beyond `connections_max`, so that a full listener still takes cancel requests and explains its rejections."""


class PostgresListener:
    """Serves PostgreSQL's protocol. With `tls`, logins without TLS are rejected, but cancel requests are not.

    Logins are also rejected until `is_ready`, because the node may not yet know its users and ACLs.
    """

    def __init__(
        self,
        services: ConnectionServices,
        authenticator: PostgresAuthenticator,
        tls: ReloadingTls | None,
        is_ready: Callable[[], bool],
    ) -> None:
        self._services = services
        self._authenticator = authenticator
        self._settings = services.settings
        self._tls = tls
        self._is_ready = is_ready
        self._background = TaskSet()
        self._clients: set[asyncio.Task[None]] = set()
        self._logins: dict[asyncio.Task[None] | None, str] = {}
        """The address of each client that has not logged in yet."""
        self._connections: dict[int, PostgresConnection] = {}

    def start(self, listening: socket.socket) -> None:
        """Accept connections on a listening socket, which the caller closes after `close`."""
        listening.setblocking(False)
        self._background.add(start_service("accept PostgreSQL connections", lambda: self._accept(listening)))
        if self._tls is not None:
            self._background.add(start_service("reload the PostgreSQL certificate", self._tls.watch))

    async def close(self) -> None:
        """Close all connections. Queries in progress have `close_s` to finish."""
        await self._background.close()
        for task in self._clients.intersection(self._logins):
            task.cancel()
        steps = (PostgresConnection.drain, self._settings.close_s), (PostgresConnection.shut_down, FAREWELL_S)
        for end, timeout_s in steps:
            for connection in self._connections.values():
                end(connection)
            if self._clients:
                await asyncio.wait(self._clients, timeout=timeout_s)
        for task in self._clients:
            task.cancel()
        await asyncio.gather(*self._clients, return_exceptions=True)

    async def _accept(self, listening: socket.socket) -> None:
        # `sock_accept` leaks the socket and logs an error if it is cancelled just as a client connects.
        loop, is_readable = asyncio.get_running_loop(), asyncio.Event()
        loop.add_reader(listening, is_readable.set)
        try:
            while await is_readable.wait():
                is_readable.clear()
                with suppress(BlockingIOError, ConnectionError):  # The client has already disconnected.
                    accepted, address = listening.accept()
                    self._admit(accepted, str(address[0]))
        finally:
            loop.remove_reader(listening)

    def _admit(self, accepted: socket.socket, host: str) -> None:
        # The logins of one address get at most half of the sockets that are left, so that others can still log in.
        free_count = self._settings.connections_max + SPARE_SOCKETS - len(self._clients)
        is_full = countOf(self._logins.values(), host) >= free_count
        if is_full or not RESERVE.admits(ListenerKind.POSTGRES, accepted.fileno()):
            self._services.metrics.connections_rejected += 1
            accepted.close()
            return
        task = start_task("PostgreSQL connection", self._serve(accepted, host), expected=(OSError,))
        self._clients.add(task)
        self._logins[task] = host
        task.add_done_callback(self._clients.discard)
        task.add_done_callback(lambda _: self._logins.pop(task, None))
        task.add_done_callback(lambda _: accepted.close())

    async def _serve(self, accepted: socket.socket, host: str) -> None:
        deadline_s = asyncio.get_running_loop().time() + self._settings.login_s
        async with asyncio.timeout_at(deadline_s):
            stream = await self._negotiate_encryption(accepted, host)
        try:
            async with asyncio.timeout_at(deadline_s):
                request = parse_startup(await stream.read_packet(LOGIN_BYTES_MAX))
            if isinstance(request, CancelRequest):
                connection = self._connections.get(request.process_id)
                if connection is not None and hmac.compare_digest(connection.secret, request.secret):
                    connection.session.cancel()
            else:
                await self._run_connection(await self._log_in(stream, request, host, deadline_s))
        except (PostgresError, ProtocolError) as error:
            self._services.metrics.connections_rejected += 1
            state = error.state if isinstance(error, PostgresError) else SqlState.PROTOCOL_VIOLATION
            stream.write(build_error(state, str(error), "FATAL"))
        finally:
            await stream.close(self._settings.close_s)

    async def _negotiate_encryption(self, accepted: socket.socket, host: str) -> MessageStream:
        loop, context, head = asyncio.get_running_loop(), None, b""
        accepted.setblocking(False)
        accepted.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        accepted.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        requests = {GSS_REQUEST, SSL_REQUEST}  # A client may send each once.
        if self._tls is not None and await _peek_byte(accepted) == TLS_HANDSHAKE:
            context = self._tls.context
        while context is None and (head := await _receive_head(accepted)) in requests:
            requests.remove(head)
            if head == SSL_REQUEST and self._tls is not None:
                await loop.sock_sendall(accepted, b"S")
                head, context = b"", self._tls.context
                break
            await loop.sock_sendall(accepted, b"N")
        stream = MessageStream(head)
        # The transport owns the descriptor from here on, so closing `accepted` must no longer affect it.
        owned = socket.socket(fileno=accepted.detach())
        owned.setblocking(False)
        try:
            await loop.connect_accepted_socket(lambda: stream, owned, ssl=context)
        except ssl.SSLError as error:
            self._services.metrics.connections_rejected += 1
            reason = (error.reason or str(error)).replace("_", " ").lower()
            self._services.audit.record("", host, "TLS handshake of PostgreSQL", AuditOutcome.FAILED, reason)
            raise
        tls = stream.transport.get_extra_info("ssl_object")
        if tls is not None and SSL_REQUEST in requests and tls.selected_alpn_protocol() != POSTGRES_ALPN:
            self._services.metrics.connections_rejected += 1
            stream.transport.abort()
            raise ConnectionAbortedError
        return stream

    async def _log_in(
        self, stream: MessageStream, startup: Startup, host: str, deadline_s: float
    ) -> PostgresConnection:
        if self._tls is not None and stream.transport.get_extra_info("ssl_object") is None:
            raise PostgresError(
                SqlState.LOGIN_REJECTED, "This listener requires TLS. Connect with sslmode=verify-full."
            )
        if not self._is_ready():
            raise PostgresError(SqlState.UNAVAILABLE, "The node is starting. Try again later.")
        options = [name for name in startup.parameters if name.startswith("_pq_.")]
        if startup.minor_version or options:
            stream.write(build_protocol_negotiation(options))
        parameters = {name: value for name, value in startup.parameters.items() if not name.startswith("_pq_.")}
        identity = await self._authenticator.log_in(stream, parameters.get("user", ""), host, deadline_s)
        if len(self._connections) >= (limit := self._settings.connections_max):
            raise PostgresError(
                SqlState.TOO_MANY_CONNECTIONS,
                f"The limit of {limit} PostgreSQL connections has been reached. Close some, or raise"
                " http_connections_max.",
            )
        has_expired = partial(self._authenticator.has_expired, identity)
        return PostgresConnection(self._services, stream, identity, host, parameters, has_expired=has_expired)

    async def _run_connection(self, connection: PostgresConnection) -> None:
        del self._logins[asyncio.current_task()]
        # The id is random too, which makes a cancel key 63 bits long instead of 32.
        while not (process_id := secrets.randbits(31)) or process_id in self._connections:
            pass
        self._connections[process_id] = connection
        self._services.metrics.connections += 1
        try:
            await connection.serve(process_id)
        finally:
            self._services.metrics.connections -= 1
            del self._connections[process_id]


async def _peek_byte(accepted: socket.socket) -> bytes:
    loop, is_readable = asyncio.get_running_loop(), asyncio.Event()
    loop.add_reader(accepted, is_readable.set)
    try:
        await is_readable.wait()
    finally:
        loop.remove_reader(accepted)
    return accepted.recv(1, socket.MSG_PEEK)


async def _receive_head(accepted: socket.socket) -> bytes:
    """Read the length and the code of a startup packet."""
    head = b""
    while len(head) < len(SSL_REQUEST):
        if not (data := await asyncio.get_running_loop().sock_recv(accepted, len(SSL_REQUEST) - len(head))):
            raise ConnectionResetError
        head += data
    return head
