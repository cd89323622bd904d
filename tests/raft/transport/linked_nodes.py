"""Test nodes that have only peer links, over the loopback interface and optionally with TLS certificates."""

import asyncio
import logging
import random
from collections.abc import AsyncGenerator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

import msgspec

from raft.clock import LoopClock
from raft.configuration import Peer
from raft.errors import GreetingRefusedError
from raft.formats import CURRENT_RELEASE, Release
from raft.interfaces import NodeId
from raft.settings import RaftSettings
from raft.transport.certificates import CERTIFICATE_NAME, KEY_NAME, Certificates
from raft.transport.frames import LENGTH
from raft.transport.handshake import Handshake, Purpose, decode_handshake, encode_handshake
from raft.transport.interfaces import PeerAddress
from raft.transport.liveness_thread import LivenessThread
from raft.transport.security import PeerSecurity
from raft.transport.tcp import LinkDependencies, TcpLinks
from tests.support.peer_certificates import issue_node_certificate

ANYWHERE = PeerAddress("127.0.0.1", 0)
SETTINGS = RaftSettings(heartbeat_ms=20, silence_ms=300, link_queue_bytes_max=1 << 20)


class LinkedNode:
    """A node that records the frames and link events that it receives."""

    def __init__(
        self,
        node_id: int,
        *,
        cluster_id: str = "ours",
        disk_id: str = "",
        seed: int = 1,
        release: Release = CURRENT_RELEASE,
        keys: Path | None = None,
        is_required: bool = True,
        liveness: LivenessThread | None = None,
    ) -> None:
        """With `keys`, use TLS. The node's certificate is in a subdirectory of `keys`, and is created if missing."""
        self.peer = Peer(NodeId(node_id), disk_id or f"disk {node_id}")
        self.logger = logging.getLogger(f"transport.test.node{node_id}")
        self.logger.setLevel(logging.NOTSET)  # another test may have silenced it
        security = None
        if keys is not None:
            home = keys / f"node{node_id}"
            made = home if home.exists() else issue_node_certificate(keys, node_id)
            self.certificates = Certificates(made, self.peer.node_id, self.logger)
            security = PeerSecurity(self.certificates, is_required)
        dependencies = LinkDependencies(
            clock=LoopClock(),
            random=random.Random(seed),
            release=release,
            liveness=liveness,
            security=security,
            logger=self.logger,
        )
        self.links = TcpLinks(self.peer, ANYWHERE, SETTINGS, dependencies, cluster_id)
        self.address = ANYWHERE
        self.frames: list[tuple[NodeId, bytes]] = []
        self.events: list[str] = []
        self.error: Exception | None = None
        self.down_error: Exception | None = None

    def present_certificate(self, home: Path) -> None:
        """Present the certificate in `home` from now on, even if the node's own validation would reject it."""
        for is_dialing in (False, True):
            context = self.certificates.context(is_dialing=is_dialing)
            context.load_cert_chain(home / CERTIFICATE_NAME, home / KEY_NAME)

    @property
    def id(self) -> NodeId:
        return self.peer.node_id

    def on_frame(self, sender: Peer, frame: memoryview) -> None:
        assert self.links.is_up(sender.node_id)
        if self.error is not None:
            raise self.error
        self.frames.append((sender.node_id, bytes(frame)))

    def on_up(self, peer: Peer) -> None:
        self.events.append(f"up {peer.node_id} {peer.disk_id}")

    def on_down(self, peer: Peer) -> None:
        assert not self.links.is_up(peer.node_id)
        self.events.append(f"down {peer.node_id} {peer.disk_id}")
        if self.down_error is not None:
            raise self.down_error


@asynccontextmanager
async def linked(*nodes: LinkedNode, known: Sequence[LinkedNode] | None = None) -> AsyncGenerator[None]:
    """Start the nodes with each other's addresses. Their links may not be up yet when this yields."""
    for node in nodes:
        node.address = await node.links.listen(node.links.on_bootstrap_request)
    try:
        addresses = {node.id: node.address for node in (known or nodes)}
        for node in nodes:
            node.links.set_peers(addresses)
            await node.links.start(node)
        yield
    finally:
        for node in nodes:
            await node.links.close()


def all_up(*nodes: LinkedNode) -> bool:
    return all(one.links.is_up(other.id) for one in nodes for other in nodes if one is not other)


def make_handshake(**changes: object) -> Handshake:
    """Return the handshake with which node 3 requests a link to node 2, with the given changes."""
    default = Handshake(
        purpose=Purpose.LINK,
        cluster_id="ours",
        node_id=NodeId(3),
        disk_id="disk 3",
        nonce=bytes(16),
        to_node=NodeId(2),
    )
    return msgspec.structs.replace(default, **changes)


async def connect_as_peer(node: LinkedNode, handshake: Handshake) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Connect to the node and complete the handshake. Raise `GreetingRefusedError` if the node rejects it."""
    reader, writer = await asyncio.open_connection(node.address.host, node.address.port)
    body = encode_handshake(handshake)
    writer.write(LENGTH.pack(len(body)) + body)
    payload = await reader.readexactly(LENGTH.unpack(await reader.readexactly(4))[0])
    response = decode_handshake(memoryview(payload))
    assert response.nonce == handshake.nonce
    if response.purpose is Purpose.REJECTED:
        assert await reader.read() == b""
        writer.close()
        raise GreetingRefusedError(response.reason)
    return reader, writer
