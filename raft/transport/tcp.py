"""Peer links over TCP, one per pair of nodes, and bootstrap RPCs by address.

With certificates, all traffic uses TLS, and nodes without one are rejected unless `PeerSecurity` makes TLS optional.

A link starts with the handshake (see `handshake`) and then carries frames. An empty frame is a ping, which is sent when
the link has been idle for a heartbeat. A link that receives nothing for `silence_ms` is down. Both nodes then dial
with exponential backoff and jitter, up to `REDIAL_MS_MAX`, so it is enough that one has the other's current address.
The higher node id decides between dials that cross: it accepts one only if it has no link and has sent no handshake.

Unidentified connections are cheap: each gets a 1 KiB buffer and `HANDSHAKE_MS`, and at most `PENDING_MAX` are open.
"""

from __future__ import annotations

import asyncio
import logging
import os
import resource
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from random import Random
from typing import TYPE_CHECKING, Final, TypeVar

from oscompat.resolver import RESOLVER

from ..clock import Clock, Timer, pause, run_with_timeout
from ..errors import FormatRefusedError, GreetingRefusedError, MalformedFrameError
from ..formats import CURRENT_RELEASE, Release
from ..observers import Observers
from ..repeat_limiter import RepeatLimiter
from ..settings import RaftSettings
from ..tasks import start_service
from .bootstrap_rpc import BootstrapContext, BootstrapHandler, ServerCall, check_welcome, send_bootstrap_request
from .connections import PeerConnection
from .handshake import (
    ALREADY_LINKED,
    ANY_NODE,
    NO_CLUSTER_YET,
    NONCE_BYTES,
    Handshake,
    Purpose,
    check_certificate,
    check_formats,
    check_identity,
    check_link,
    decode_handshake,
    encode_handshake,
    is_upgraded_too_early,
)
from .interfaces import FRAME_BYTES_MAX, LinkReceiver, PeerAddress
from .liveness import derive_liveness_key
from .liveness_thread import LivenessThread
from .security import PeerSecurity, accept_tls, connect

if TYPE_CHECKING:
    from ..configuration import Peer
    from ..interfaces import Buffer, NodeId
    from .connections import ConnectionOwner

T = TypeVar("T")

HANDSHAKE_MS: Final = 2_000
LOOKUP_WAIT_S: Final = 2.0  # a slower lookup continues, and serves a later attempt
PENDING_MAX: Final = 64  # connections that are not links, including bootstrap RPCs
REDIAL_MS_MIN: Final = 25
REDIAL_MS_MAX: Final = 500
LOWER_ID_DELAY_MS: Final = 500  # the head start of the higher node id, which makes simultaneous dials rare
CLOSE_MS: Final = 500  # time to flush queued data when closing


@dataclass(frozen=True, slots=True, kw_only=True)
class LinkDependencies:
    """The dependencies of `TcpLinks` that tests replace."""

    clock: Clock
    random: Random
    release: Release = CURRENT_RELEASE
    liveness: LivenessThread | None = None
    security: PeerSecurity | None = None
    logger: logging.Logger = field(default_factory=lambda: logging.getLogger(__name__))


class TcpLinks:
    """Implements `interfaces.Links` over TCP. All methods run on one event loop, and `close` releases everything.

    `listen` may be called long before `start`. In between, bootstrap RPCs work and links are rejected. `cluster_id` is
    empty until the node belongs to a cluster, and is set once before `start`. The owner keeps `format_in_use` up to
    date. `on_incompatible` is called if this release is too old or too new for the cluster's data format, which only
    an operator can change.
    """

    def __init__(
        self,
        peer: Peer,
        listen: PeerAddress,
        settings: RaftSettings,
        dependencies: LinkDependencies,
        cluster_id: str = "",
    ) -> None:
        self.cluster_id = cluster_id
        self.format_in_use = 0
        self.on_incompatible: Observers[[FormatRefusedError]] = Observers()
        self.on_bootstrap_request: BootstrapHandler | None = None
        self.awaited_welcomes: set[NodeId] = set()  # the nodes that have yet to respond to a link handshake
        self._own = peer
        self._listen = listen
        self._settings = settings
        self._clock = dependencies.clock
        self._random = dependencies.random
        self._release = dependencies.release
        self._logger = dependencies.logger
        self._liveness = dependencies.liveness
        self._security = dependencies.security
        self._server: asyncio.Server | None = None
        self._receiver: LinkReceiver | None = None
        self._addresses: dict[NodeId, PeerAddress] = {}
        self._dialers: dict[NodeId, _Dialer] = {}
        self._links: dict[NodeId, _Link] = {}
        self._pending: dict[PeerConnection, None] = {}  # in order of arrival
        self._ticker: Timer | None = None
        self._ticked_ms = 0
        self._rejections = RepeatLimiter()
        self._is_closed = False

    # Listening and bootstrap RPCs

    async def listen(self, on_bootstrap_request: BootstrapHandler | None = None) -> PeerAddress:
        """Open the peer listener and return its address. Without a handler, it accepts only links. Raises: OSError."""
        assert self._server is None, "The listener is already open."
        self.on_bootstrap_request = on_bootstrap_request
        loop = asyncio.get_running_loop()
        hosts = await RESOLVER.resolve(self._listen.host) if self._listen.host else None
        self._server = await loop.create_server(self._new_incoming, hosts, self._listen.port)
        host, port = self._server.sockets[0].getsockname()[:2]
        if self._liveness is not None:
            self._liveness.open(host, port)
        return PeerAddress(host, port)

    async def send_request(self, address: PeerAddress, request_body: bytes, timeout_ms: int) -> memoryview:
        """Send one bootstrap RPC to `address`; see `bootstrap_rpc.send_bootstrap_request`."""
        handshake = self._make_handshake(Purpose.REQUEST, self._nonce(), ANY_NODE)

        def send(resolved: PeerAddress) -> Awaitable[memoryview]:
            return send_bootstrap_request(self._clock, self._connect, resolved, handshake, request_body, timeout_ms)

        try:
            return await _try_addresses(address, send, verifies_peer=False)
        except OSError as error:
            if self._receiver is None:  # otherwise a dialer reports it
                self.log_dial_failure("the node", address, error)
            raise
        except GreetingRefusedError as error:
            # Log it here, because the caller may treat it like a node that is not up yet, and retry.
            self.log_rejection(f"The handshake with {address.host}:{address.port} failed: {error}")
            raise

    # Implementation of `interfaces.Links`

    async def start(self, receiver: LinkReceiver) -> None:
        """Start accepting and dialing links. Raises: OSError, unless `listen` was called before."""
        assert self._receiver is None, "The links are already started."
        assert self.cluster_id, "The cluster id must be set before the links are started."
        if self._server is None:
            await self.listen()
        self._receiver = receiver
        self._ticked_ms = self._clock.now_ms()
        self._tick()
        self._reconcile()

    def set_peers(self, addresses: Mapping[NodeId, PeerAddress]) -> None:
        self._addresses = {node: address for node, address in addresses.items() if node != self._own.node_id}
        # Deferred, because the receiver must not be notified of closed links during this call.
        asyncio.get_running_loop().call_soon(self._reconcile)

    def is_up(self, node: NodeId) -> bool:
        return node in self._links

    def get_peer(self, node: NodeId) -> Peer | None:
        link = self._links.get(node)
        return None if link is None else link.peer

    def send(self, node: NodeId, buffers: Sequence[Buffer]) -> bool:
        link = self._links.get(node)
        if link is None:
            return False
        queued = link.connection.queued_bytes
        # A single frame may exceed the limit, and is sent if the queue is empty.
        if queued and queued + sum(len(part) for part in buffers) > self._settings.link_queue_bytes_max:
            return False
        link.connection.send(buffers)
        return True

    def send_heartbeats(self, node: NodeId, frames: Sequence[Sequence[Buffer]]) -> bool:
        """Queue heartbeat frames with one write, and run the link timer in the same wake-up of the event loop."""
        is_near = self._clock.now_ms() - self._ticked_ms >= self._settings.heartbeat_ms // 2
        if is_near and self._ticker is not None and not self._is_closed:
            self._ticker.cancel()
            # Deferred, because the receiver must not be notified of closed links during this call.
            self._ticker = asyncio.get_running_loop().call_soon(self._tick)
        link = self._links.get(node)
        if link is None:
            return False
        size = sum(len(part) for frame in frames for part in frame)
        if link.connection.queued_bytes + size > self._settings.link_queue_bytes_max:
            return False
        link.connection.send_all(frames)
        return True

    def counts(self) -> tuple[int, int]:
        """Return the number of links that are up with TLS, and the number without."""
        certified = sum(link.connection.certified_node is not None for link in self._links.values())
        return certified, len(self._links) - certified

    def queued_bytes(self, node: NodeId) -> int:
        link = self._links.get(node)
        return 0 if link is None else link.connection.queued_bytes

    async def close(self) -> None:
        self._is_closed = True
        self._receiver = None
        if self._ticker is not None:
            self._ticker.cancel()
        if self._server is not None:
            self._server.close()
        if self._liveness is not None:
            self._liveness.close()
        dialers = [dialer.task for dialer in self._dialers.values()]
        for task in dialers:
            task.cancel()
        connections = [link.connection for link in self._links.values()] + list(self._pending)
        self._links.clear()
        for connection in connections:
            connection.close("this node is stopping")
        if dialers:
            await asyncio.wait(dialers)
        deadline_ms = self._clock.now_ms() + CLOSE_MS
        while any(connection.queued_bytes for connection in connections) and self._clock.now_ms() < deadline_ms:
            await pause(self._clock, 5)
        for connection in connections:
            connection.abort("this node is stopping")

    # Incoming connections

    def _new_incoming(self) -> PeerConnection:
        incoming = _IncomingHandshake(self)
        return PeerConnection(incoming, incoming.on_tls)

    def admit_incoming(self, connection: PeerConnection) -> bool:
        if self._is_closed:
            return False
        pending_max = _compute_pending_max()
        if len(self._pending) >= pending_max:
            self.log_rejection(
                f"{pending_max} peer connections are waiting for their handshake. Closing the oldest silent one."
            )
            # A real node sends its handshake at once, so idle connections cannot lock it out.
            silent = next((one for one in self._pending if isinstance(one.owner, _IncomingHandshake)), None)
            if silent is None:
                return False
            silent.abort("too many pending connections")
        self._pending[connection] = None
        return True

    def forget_incoming(self, connection: PeerConnection) -> None:
        self._pending.pop(connection, None)

    def on_tls_hello(self, connection: PeerConnection) -> None:
        """Handle an accepted connection that starts with a TLS handshake."""
        accept_tls(connection, self._security, self.log_rejection)

    def on_handshake(self, connection: PeerConnection, frame: memoryview) -> None:
        """Handle a connection's handshake: accept a link, serve a bootstrap RPC, or reject it.

        Raises: MalformedFrameError.
        """
        try:
            received = decode_handshake(frame)
        except (GreetingRefusedError, MalformedFrameError) as error:
            # A peer with another handshake version could not read a response.
            self.log_rejection(f"Rejected a peer connection from {connection.remote.rpartition(':')[0]}: {error}")
            raise MalformedFrameError(str(error)) from error
        try:
            is_required = self._security is not None and self._security.is_required
            check_certificate(received, connection.certified_node, is_required=is_required)
            self._check_formats(received)
            if received.purpose is Purpose.REQUEST:
                self._serve_bootstrap_request(connection, received)
            elif received.purpose is Purpose.LINK:
                self._accept_link(connection, received)
            else:
                raise MalformedFrameError(f"a connection cannot start with a {received.purpose.name} handshake")
        except GreetingRefusedError as error:
            self.log_rejection(f"Rejected a connection from node {received.node_id}: {error}")
            rejection = self._make_handshake(Purpose.REJECTED, received.nonce, received.node_id, str(error))
            connection.send((encode_handshake(rejection),))
            connection.close("refused")

    def _serve_bootstrap_request(self, connection: PeerConnection, received: Handshake) -> None:
        if self.on_bootstrap_request is None:
            raise GreetingRefusedError("this node does not serve bootstrap requests")
        connection.send((encode_handshake(self._make_handshake(Purpose.WELCOME, received.nonce, received.node_id)),))
        ServerCall(
            connection,
            received,
            BootstrapContext(self.on_bootstrap_request, self._clock, self._logger, self.forget_incoming),
        )

    def _accept_link(self, connection: PeerConnection, received: Handshake) -> None:
        check_link(received, self._own, self.cluster_id, self._known())
        if self._receiver is None:
            raise GreetingRefusedError(f"node {self._own.node_id} is starting or stopping")
        node = received.node_id
        if node < self._own.node_id and (node in self._links or node in self.awaited_welcomes):
            raise GreetingRefusedError(ALREADY_LINKED)
        self.forget_incoming(connection)
        connection.send((encode_handshake(self._make_handshake(Purpose.WELCOME, received.nonce, received.node_id)),))
        self.bring_up(_Link(self, connection, received.peer, received.nonce))

    # Dialing

    async def dial(self, node: NodeId, address: PeerAddress) -> _Link:
        """Connect to a node, complete the handshake and return the link. Raises: OSError, GreetingRefusedError."""
        return await _try_addresses(address, partial(self._dial_resolved, node), verifies_peer=True)

    async def _dial_resolved(self, node: NodeId, address: PeerAddress) -> _Link:
        sent = self._make_handshake(Purpose.LINK, self._nonce(), node)
        dialed = _OutgoingHandshake(self, sent)

        async def work() -> _Link:
            await self._connect(dialed, address)
            return await dialed.link

        try:
            return await run_with_timeout(self._clock, HANDSHAKE_MS, work())
        except BaseException:
            dialed.end()
            raise
        finally:
            self.awaited_welcomes.discard(node)

    async def _connect(self, owner: ConnectionOwner, address: PeerAddress) -> None:
        """Open a connection, with TLS if configured. Raises: OSError, CertificateRefusedError."""
        await connect(owner, address, self._security, self.log_rejection)

    def check_link_response(self, received: Handshake, sent: Handshake, connection: PeerConnection) -> None:
        """Validate the response to a link handshake. Raises: GreetingRefusedError, MalformedFrameError."""
        check_certificate(received, connection.certified_node)
        self._check_formats(received)
        check_welcome(received, sent)
        check_identity(received, self._own, self.cluster_id, self._known())
        if received.node_id != sent.to_node:
            raise GreetingRefusedError(f"node {received.node_id} listens at the address of node {sent.to_node}")
        if self.is_up(sent.to_node):
            # The peer's own dial has overtaken this response, so the frames behind it may be older than delivered ones.
            raise GreetingRefusedError(ALREADY_LINKED)

    # Links

    def bring_up(self, link: _Link) -> None:
        assert self._receiver is not None, "A link cannot come up before `start`."
        node = link.peer.node_id
        old = self._links.get(node)
        if old is not None:
            # A peer that dials again has lost the old connection.
            old.connection.abort("replaced by a newer connection")
        link.received_ms = link.sent_ms = self._clock.now_ms()
        self._links[node] = link
        self._direct_liveness(link)
        how = "up" if link.connection.certified_node is None else "up, with TLS"
        self._logger.info("The link to node %d at %s is %s.", node, link.connection.remote, how)
        self._receiver.on_up(link.peer)

    def _direct_liveness(self, link: _Link) -> None:
        """Send liveness heartbeats to the peer's port. A peer that has moved may link before it reports its new one."""
        node = link.peer.node_id
        address = self._addresses.get(node)
        if self._liveness is not None and address is not None and address.port != link.liveness_port:
            link.liveness_port = address.port
            udp_address = link.connection.remote.rpartition(":")[0], address.port
            self._liveness.on_up(node, udp_address, derive_liveness_key(self.cluster_id, link.nonce))

    async def wait_until_down(self, node: NodeId) -> None:
        while (link := self._links.get(node)) is not None:
            await link.ended.wait()

    def bring_down(self, link: _Link, reason: str) -> None:
        if self._links.get(link.peer.node_id) is not link:
            return
        del self._links[link.peer.node_id]
        link.ended.set()
        if self._liveness is not None:
            self._liveness.on_down(link.peer.node_id)
        self._logger.info("The link to node %d is down: %s", link.peer.node_id, reason)
        if self._receiver is not None:
            self._receiver.on_down(link.peer)

    def deliver(self, link: _Link, frame: memoryview) -> None:
        if self._receiver is not None:
            self._receiver.on_frame(link.peer, frame)

    def _reconcile(self) -> None:
        """Close links, and start or stop dialers, to match the last call of `set_peers`."""
        if self._receiver is None:
            return
        for node, link in tuple(self._links.items()):
            address = self._addresses.get(node)
            if address is None or address.disk_id not in {None, link.peer.disk_id}:
                link.connection.abort("the peer is no longer a member of this cluster")
            else:
                self._direct_liveness(link)
        for node, dialer in tuple(self._dialers.items()):
            if node not in self._addresses:
                dialer.task.cancel()
                del self._dialers[node]
        for node, address in self._addresses.items():
            if node not in self._dialers:
                delay_ms = 0 if node < self._own.node_id else LOWER_ID_DELAY_MS
                self._dialers[node] = _Dialer(self, node, address, self._clock, self._random, delay_ms=delay_ms)
            else:
                self._dialers[node].set_address(address)

    def _tick(self) -> None:
        """Ping idle links, and close those that have been silent for too long."""
        now_ms = self._clock.now_ms()
        settings = self._settings
        # If the local event loop was stalled, data may be waiting in the sockets, so that time does not count as
        # silence. It does not count at the next tick either, because the peer may have been stalled at the same time.
        late_ms = max(0, now_ms - self._ticked_ms - settings.heartbeat_ms * 3 // 2)
        self._ticked_ms = now_ms
        # Schedule the next tick first, so that it happens even if a link observer raises.
        self._ticker = self._clock.call_later(settings.heartbeat_ms, self._tick)
        if self._liveness is not None:
            self._liveness.on_loop_tick(now_ms)
        for link in tuple(self._links.values()):
            is_silent = link.is_silent(now_ms, settings.silence_ms, late_ms)
            if self._liveness is not None:
                self._liveness.on_bytes(link.peer.node_id, link.received_ms)
            if is_silent and not late_ms and not self._is_peer_alive(link):
                link.connection.abort(f"nothing was received for {settings.silence_ms} ms")
            elif link.is_idle(now_ms, settings.heartbeat_ms // 2):
                link.connection.send(())

    def _is_peer_alive(self, link: _Link) -> bool:
        """Return whether the peer still sends liveness heartbeats, although its link has been silent."""
        return self._liveness is not None and self._liveness.is_alive(link.peer.node_id)

    # Helpers

    def log_rejection(self, reason: str) -> None:
        """Log a connection problem, at most once a minute for each distinct reason."""
        if self._rejections.admit(reason, self._clock.now_ms()):
            is_expected = NO_CLUSTER_YET in reason or ALREADY_LINKED in reason
            self._logger.log(logging.INFO if is_expected else logging.WARNING, "%s", reason)

    def log_dial_failure(self, whom: str, address: PeerAddress, error: Exception) -> None:
        cause = str(error)
        if isinstance(error, OSError) and error.errno:
            # asyncio replaces the text of a connection error with its own.
            cause = os.strerror(error.errno) if isinstance(error, ConnectionError) else error.strerror
        self.log_rejection(f"Cannot connect to {whom} at {RESOLVER.describe(address.host, address.port)}: {cause}")

    def abort_later(self, ms: int, connection: PeerConnection, reason: str) -> Timer:
        return self._clock.call_later(ms, lambda: connection.abort(reason))

    def _check_formats(self, received: Handshake) -> None:
        """Check that the peer's formats are compatible, and call `on_incompatible` if this node is the misfit.

        Raises: FormatRefusedError.
        """
        own = self._make_handshake(Purpose.REJECTED, received.nonce, received.node_id)
        try:
            check_formats(received, own)
        except FormatRefusedError as error:
            is_outdated = received.format_in_use > self._release.highest
            if is_outdated or is_upgraded_too_early(received, own):
                # Only a member of this cluster may stop this node.
                check_identity(received, self._own, self.cluster_id, self._known())
                self.on_incompatible(error)
            raise

    def _known(self) -> dict[NodeId, str | None]:
        return {node: address.disk_id for node, address in self._addresses.items()}

    def _make_handshake(self, purpose: Purpose, nonce: bytes, to_node: NodeId, reason: str = "") -> Handshake:
        return Handshake(
            purpose=purpose,
            cluster_id=self.cluster_id,
            node_id=self._own.node_id,
            disk_id=self._own.disk_id,
            nonce=nonce,
            to_node=to_node,
            reason=reason,
            release=self._release,
            format_in_use=self.format_in_use,
        )

    def _nonce(self) -> bytes:
        return self._random.randbytes(NONCE_BYTES)


class _IncomingHandshake:
    """Owns an accepted connection until its handshake arrives or times out."""

    def __init__(self, links: TcpLinks) -> None:
        self._links = links
        self._timer: Timer | None = None

    def on_made(self, connection: PeerConnection) -> None:
        if not self._links.admit_incoming(connection):
            connection.abort("too many pending connections")
            return
        self._timer = self._links.abort_later(HANDSHAKE_MS, connection, "the handshake timed out")

    def on_tls(self, connection: PeerConnection) -> None:
        if connection.owner is self:
            self._links.on_tls_hello(connection)
        else:
            connection.abort("received a TLS handshake between frames")

    def on_frame(self, connection: PeerConnection, frame: memoryview) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._links.on_handshake(connection, frame)

    def on_lost(self, connection: PeerConnection, reason: str) -> None:
        del reason
        if self._timer is not None:
            self._timer.cancel()
        self._links.forget_incoming(connection)


class _OutgoingHandshake:
    """Owns a dialed connection until its handshake completes and it becomes a link."""

    def __init__(self, links: TcpLinks, handshake: Handshake) -> None:
        self.link: asyncio.Future[_Link] = asyncio.get_running_loop().create_future()
        self._links = links
        self._handshake = handshake
        self._connection: PeerConnection | None = None

    def end(self) -> None:
        if self._connection is not None and self._connection.owner is self:
            self._connection.abort("the connection attempt was abandoned")
        if self.link.done() and not self.link.cancelled():
            self.link.exception()  # mark it as retrieved, since nothing awaits it
        self.link.cancel()

    def on_made(self, connection: PeerConnection) -> None:
        self._connection = connection
        if self.link.done():
            return
        if self._links.is_up(self._handshake.to_node):
            self.link.set_exception(GreetingRefusedError(ALREADY_LINKED))
            return
        self._links.awaited_welcomes.add(self._handshake.to_node)
        connection.send((encode_handshake(self._handshake),))

    def on_frame(self, connection: PeerConnection, frame: memoryview) -> None:
        if self.link.done():
            return
        try:
            self._links.check_link_response(decode_handshake(frame), self._handshake, connection)
        except GreetingRefusedError as error:
            self.link.set_exception(error)
            return
        link = _Link(self._links, connection, decode_handshake(frame).peer, self._handshake.nonce)
        self.link.set_result(link)
        self._links.bring_up(link)

    def on_lost(self, connection: PeerConnection, reason: str) -> None:
        del connection
        if not self.link.done():
            self.link.set_exception(ConnectionError(reason))


class _Link:
    """Owns a connection whose handshake has completed."""

    def __init__(self, links: TcpLinks, connection: PeerConnection, peer: Peer, nonce: bytes) -> None:
        self.peer = peer
        self.nonce = nonce
        self.connection = connection
        self.ended = asyncio.Event()
        self.liveness_port: int | None = None
        self.received_ms = self.sent_ms = self._excused_ms = 0
        self._links = links
        self._bytes_in: int = 0
        self._bytes_out: int = 0
        connection.owner = self
        connection.reader.set_limit(FRAME_BYTES_MAX)

    def on_made(self, connection: PeerConnection) -> None:
        raise AssertionError("The connection must be established before its handshake.")

    def on_frame(self, connection: PeerConnection, frame: memoryview) -> None:
        del connection
        if frame:
            self._links.deliver(self, frame)

    def on_lost(self, connection: PeerConnection, reason: str) -> None:
        del connection
        self._links.bring_down(self, reason)

    def is_silent(self, now_ms: int, silence_ms: int, late_ms: int) -> bool:
        """Return whether nothing was received for `silence_ms`, excluding `late_ms` of local stall."""
        self._excused_ms += late_ms
        if self.connection.bytes_in != self._bytes_in:
            self._bytes_in, self.received_ms, self._excused_ms = self.connection.bytes_in, now_ms, 0
        return now_ms - self.received_ms - self._excused_ms >= silence_ms

    def is_idle(self, now_ms: int, heartbeat_ms: int) -> bool:
        if self.connection.bytes_out != self._bytes_out:
            self._bytes_out, self.sent_ms = self.connection.bytes_out, now_ms
        return now_ms - self.sent_ms >= heartbeat_ms


class _Dialer:
    """Keeps the link to one node up by reconnecting, until its task is cancelled."""

    def __init__(
        self, links: TcpLinks, node: NodeId, address: PeerAddress, clock: Clock, random: Random, *, delay_ms: int
    ) -> None:
        """`delay_ms` precedes the first dial, and the first one after each lost link."""
        self._delay_ms = delay_ms
        self._links = links
        self._node = node
        self._address = address
        self._clock = clock
        self._random = random
        self._wake = asyncio.Event()
        self._failures = 0
        self.task = start_service(f"dial node {node}", self._run)

    def set_address(self, address: PeerAddress) -> None:
        if address != self._address:
            self._address = address
            self._failures = 0
            self._wake.set()

    async def _run(self) -> None:
        # Even if the peer dials first, its address is then known when DNS fails later.
        RESOLVER.prefetch(self._address.host)
        await pause(self._clock, self._delay_ms)
        while True:
            if not self._links.is_up(self._node):
                await self._dial(self._address)
            if self._links.is_up(self._node):
                connected_ms = self._clock.now_ms()
                await self._links.wait_until_down(self._node)
                if self._clock.now_ms() - connected_ms >= REDIAL_MS_MAX:
                    self._failures = 0
                await pause(self._clock, self._delay_ms)
            self._wake.clear()
            await pause(self._clock, self._pause_ms(), self._wake)

    async def _dial(self, address: PeerAddress) -> None:
        try:
            await self._links.dial(self._node, address)
        except (GreetingRefusedError, OSError) as error:
            if not self._links.is_up(self._node):
                self._links.log_dial_failure(f"node {self._node}", address, error)

    def _pause_ms(self) -> int:
        doubled = min(REDIAL_MS_MAX, REDIAL_MS_MIN << min(self._failures, 10))
        self._failures += 1
        return self._random.randint(doubled // 2, doubled)


async def _try_addresses(
    address: PeerAddress, attempt: Callable[[PeerAddress], Awaitable[T]], *, verifies_peer: bool
) -> T:
    """Resolve a host outside the deadline of `attempt`, and try its IP addresses in turn until one responds."""
    *others, last = await RESOLVER.resolve(address.host, LOOKUP_WAIT_S, verifies_peer=verifies_peer)
    for host in others:
        with suppress(OSError):
            return await attempt(address._replace(host=host))
    return await attempt(address._replace(host=last))


def _compute_pending_max() -> int:
    """Return how many connections may be open without being a link: at most a sixteenth of the file descriptors."""
    limit, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return PENDING_MAX if limit == resource.RLIM_INFINITY else min(PENDING_MAX, limit // 16)
