"""Cluster bootstrap and joining in the simulator: the real `timesplit.assembly.peering` on the simulated network.

The initial members are given each other's addresses. A node that joins later, or whose disk was replaced, is given the
addresses of the other nodes. Writes to `node.json` are durable at once. `peers.json` is only a hint, and a power cut
may lose it.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from typing import TYPE_CHECKING
from unittest.mock import patch

from raft.clock import LoopClock
from raft.configuration import Peer
from raft.errors import CallRefusedError, RaftError
from raft.formats import CURRENT_RELEASE, INITIAL_FORMAT
from raft.interfaces import NodeId
from raft.transport.bootstrap import Bootstrapper
from raft.transport.handshake import ANY_NODE, NONCE_BYTES, Handshake, Purpose
from raft.transport.interfaces import PeerAddress
from raft.transport.rpc import Peers
from tests.support.environments import FakeDataDirectory
from timesplit.assembly.peering import Peering
from timesplit.config.settings import Settings

from .network import SimLinks

if TYPE_CHECKING:
    from .process import NodeProcess

PEER_PORT = 9192
LOG = logging.getLogger("peering")
Addresses = dict[NodeId, PeerAddress]


class BootstrapLinks(SimLinks):
    """Links that connect only nodes that know each other, and that carry bootstrap requests by address before then."""

    cluster_id = ""
    release = CURRENT_RELEASE
    format_in_use = INITIAL_FORMAT
    on_bootstrap_request: Callable[[Handshake, memoryview], Awaitable[bytes]] | None = None
    _addresses: Mapping[NodeId, PeerAddress] = {}

    def listen(self) -> None:
        self._network.listeners[host_of(self.peer.node_id)] = self

    def set_peers(self, addresses: Mapping[NodeId, PeerAddress]) -> None:
        self._addresses = {node: address for node, address in addresses.items() if node != self.peer.node_id}
        self.loop.call_soon(self._network.close_unknown_links, self)

    def knows(self, other: SimLinks) -> bool:
        assert isinstance(other, BootstrapLinks)
        known = self._addresses.get(other.peer.node_id)
        return (
            other.cluster_id == self.cluster_id != ""
            and known is not None
            and (known.disk_id in {None, other.peer.disk_id})
        )

    async def close(self) -> None:
        self._stop_listening()
        await super().close()

    def die(self) -> None:
        self._stop_listening()
        super().die()

    def _stop_listening(self) -> None:
        listeners, host = self._network.listeners, host_of(self.peer.node_id)
        if listeners.get(host) is self:
            del listeners[host]

    async def send_request(self, address: PeerAddress, request_body: bytes, timeout_ms: int) -> memoryview:
        """Send a bootstrap request to an address and return the response. Raises `CallRefusedError` or OSError."""
        future: asyncio.Future[bytes | Exception] = self.loop.create_future()
        handshake = Handshake(
            purpose=Purpose.REQUEST,
            cluster_id=self.cluster_id,
            node_id=self.peer.node_id,
            disk_id=self.peer.disk_id,
            nonce=bytes(NONCE_BYTES),
            to_node=ANY_NODE,
            release=self.release,
        )

        def resolve(outcome: bytes | Exception) -> None:
            if not future.done():
                future.set_result(outcome)

        self._network.send_request(
            self, address.host, lambda other: other.handle_request(handshake, request_body, resolve)
        )
        async with asyncio.timeout(timeout_ms / 1000):
            outcome = await future
        if isinstance(outcome, Exception):
            raise outcome
        return memoryview(outcome)

    def handle_request(
        self, handshake: Handshake, request: bytes, resolve: Callable[[bytes | Exception], None]
    ) -> None:
        """Start handling a bootstrap request. This runs in the event loop of the receiving node."""

        async def work() -> None:
            try:
                assert self.on_bootstrap_request is not None, "a listening node must have a request handler"
                outcome: bytes | Exception = await self.on_bootstrap_request(handshake, memoryview(request))
            except CallRefusedError as error:
                outcome = error
            except RaftError as error:
                outcome = CallRefusedError(type(error).__name__, str(error))
            self._network.send_response(self, handshake.node_id, resolve, outcome)

        self.loop.create_task(work())


def host_of(node_id: int) -> str:
    return f"node{node_id}"


def address_of(node_id: int) -> PeerAddress:
    return PeerAddress(host_of(node_id), PEER_PORT)


def new_peering(process: "NodeProcess", links: BootstrapLinks, rpcs_max: int) -> Peering:
    """Create the node's peering and start listening. Call this in the node's event loop."""
    identity, others = process.identity, [one for one in process.contacts if one != process.node_id]
    members = {NodeId(one): address_of(one) for one in process.contacts} if process.is_initial_member else {}
    settings = Settings(
        node_id=process.node_id,
        host=process.host_name,
        members=",".join(f"{one}@{at.host}:{at.port}" for one, at in members.items()),
        join="" if members else ",".join(f"{host_of(one)}:{PEER_PORT}" for one in others),
    )
    links.cluster_id, links.release = identity.cluster_id, process.release
    bootstrapper = Bootstrapper(identity, members, links, LoopClock(), LOG)  # pyright: ignore[reportArgumentType] - Identity
    links.on_bootstrap_request = bootstrapper.handle_request
    links.listen()
    peers = Peers(links, rpcs_max, LoopClock(), logger=LOG)
    own_address = address_of(process.node_id)
    return Peering(settings, links, peers, bootstrapper, own_address, own_address)  # pyright: ignore[reportArgumentType]


class NodeFiles:
    """In-memory `node.json` and `peers.json` files of all nodes, by path."""

    def __init__(self) -> None:
        self.identities: dict[str, FakeDataDirectory] = {}
        self.hints: dict[str, Addresses] = {}

    def identity(self, path: str, peer: Peer) -> FakeDataDirectory:
        return self.identities.setdefault(path, FakeDataDirectory(path, peer.node_id, peer.disk_id))

    def note_promise(self, identity: FakeDataDirectory, founders: Sequence[Peer]) -> FakeDataDirectory:
        assert not identity.founders, f"the node has already promised to bootstrap with {identity.founders}"
        return self._store(replace(identity, founders=tuple(founders)))

    def note_cluster(
        self, identity: FakeDataDirectory, cluster_id: str, founders: Sequence[Peer] = ()
    ) -> FakeDataDirectory:
        assert not identity.cluster_id, f"the node already belongs to cluster {identity.cluster_id}"
        return self._store(replace(identity, cluster_id=cluster_id, founders=tuple(founders)))

    def _store(self, identity: FakeDataDirectory) -> FakeDataDirectory:
        self.identities[identity.path] = identity
        return identity

    @contextmanager
    def patched(self) -> Iterator[None]:
        """Patch the product to use this object instead of real files."""

        def write_known(identity: FakeDataDirectory, known: Addresses, _listens: PeerAddress) -> None:
            self.hints[identity.path] = {node: at for node, at in known.items() if node != identity.node_id}

        with ExitStack() as stack:
            for name, double in {
                "raft.transport.bootstrap.save_promise": self.note_promise,
                "raft.transport.bootstrap.save_cluster": self.note_cluster,
                "timesplit.assembly.peering._read_peer_addresses": lambda identity: dict(
                    self.hints.get(identity.path, {})
                ),
                "timesplit.assembly.peering._write_peers_file": write_known,
            }.items():
                stack.enter_context(patch(name, double))
            yield
