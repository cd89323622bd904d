"""Peer discovery after a restart, and what a node reports to its peers. `tests.simulation` has complete clusters."""

import asyncio
import logging
from collections.abc import Mapping
from pathlib import Path
from unittest.mock import patch

import msgspec
import pytest

from raft.clock import LoopClock
from raft.configuration import Peer
from raft.errors import CallRefusedError
from raft.formats import CURRENT_RELEASE
from raft.interfaces import NodeId
from raft.settings import RaftSettings
from raft.storage.data_directory import open_data_directory, save_cluster
from raft.transport.bootstrap import NOT_READY, Bootstrapper, BootstrapRpcKind, JoinRequest, JoinResponse, KnownNode
from raft.transport.handshake import NONCE_BYTES, Handshake, Purpose
from raft.transport.interfaces import PeerAddress
from raft.transport.rpc import Peers
from sharding.cluster.local_shards import LocalShards
from tests.support.ports import free_ports
from tests.support.wired_nodes import WiredNodes
from timesplit.assembly.peering import Peering, _write_peers_file, open_peering
from timesplit.config.settings import Settings

ONE = PeerAddress("one", 9)
JOIN_REQUEST = bytes((BootstrapRpcKind.JOIN,)) + msgspec.msgpack.encode(
    JoinRequest(peer_host="two", peer_port=9, host="h")
)


class FakeTransport:
    """A transport that connects to nothing and records the peer addresses that it is given."""

    cluster_id = ""

    def __init__(self) -> None:
        self.addresses: Mapping[NodeId, PeerAddress] = {}
        self.requested_twice = asyncio.Event()  # a second request proves that the first response was processed
        self.request_count = 0
        self.response: JoinResponse | None = None

    async def start(self, _receiver: object) -> None: ...
    async def close(self) -> None: ...
    def set_peers(self, addresses: Mapping[NodeId, PeerAddress]) -> None:
        self.addresses = addresses

    def is_up(self, _node: NodeId) -> bool:
        return False

    async def send_request(self, _address: PeerAddress, _question: bytes, _timeout_ms: int) -> memoryview:
        self.request_count += 1
        if self.request_count > 1:
            self.requested_twice.set()
        return memoryview(msgspec.msgpack.encode(self.response))


@pytest.mark.parametrize(("cluster_id", "is_trusted"), [("ours", True), ("", False)])
async def test_a_forgotten_member_is_accepted_before_the_catalog_is_loaded(
    tmp_path: Path, cluster_id: str, *, is_trusted: bool
) -> None:
    """In a two-node cluster, a node that lost its `peers.json` needs the other node to load the catalog."""

    with open_data_directory(str(tmp_path), NodeId(1), bootstraps_alone=False) as opened:
        directory = save_cluster(opened, "ours", (opened.peer,))
        links, clock = FakeTransport(), LoopClock()
        bootstrapper = Bootstrapper(directory, {}, links, clock, logging.getLogger("cluster"))  # pyright: ignore[reportArgumentType] - as far as used
        peering = Peering(
            Settings(), links, Peers(links, 1, clock), bootstrapper, PeerAddress("one", 9), PeerAddress("one", 9)
        )  # pyright: ignore[reportArgumentType]
        await peering.find_cluster()
        await peering.start()
        handshake = Handshake(
            purpose=Purpose.REQUEST,
            cluster_id=cluster_id,
            node_id=NodeId(2),
            disk_id="disk-2",
            nonce=bytes(NONCE_BYTES),
        )
        with pytest.raises(CallRefusedError) as rejected:
            await bootstrapper.handle_request(handshake, memoryview(JOIN_REQUEST))
        assert rejected.value.code == NOT_READY
        assert "recovery.md" in rejected.value.text
        assert links.addresses == ({NodeId(2): PeerAddress("two", 9, "disk-2")} if is_trusted else {})
        await peering.close()


async def test_members_that_have_forgotten_each_other_meet_through_a_node_without_the_catalog(tmp_path):
    """After a power cut, the log of that node may be torn, so that the quorum needs the other two."""
    with open_data_directory(str(tmp_path), NodeId(1), bootstraps_alone=False) as opened:
        directory = save_cluster(opened, "ours", (opened.peer,))
        links, clock = FakeTransport(), LoopClock()
        bootstrapper = Bootstrapper(directory, {}, links, clock, logging.getLogger("cluster"))
        peering = Peering(Settings(), links, Peers(links, 1, clock), bootstrapper, ONE, ONE)
        await peering.start()

        async def list_peers(node_id, cluster_id):
            request = JoinRequest(peer_host=f"host-{node_id}", peer_port=9, host="h", needs_peers=True)
            body = bytes((BootstrapRpcKind.JOIN,)) + msgspec.msgpack.encode(request)
            sender = {"cluster_id": cluster_id, "node_id": NodeId(node_id), "disk_id": f"disk-{node_id}"}
            handshake = Handshake(purpose=Purpose.REQUEST, nonce=bytes(NONCE_BYTES), **sender)
            response = await bootstrapper.handle_request(handshake, memoryview(body))
            return [node.host for node in msgspec.msgpack.decode(response, type=JoinResponse).nodes]

        await list_peers(2, "ours")
        assert await list_peers(3, "ours") == ["one", "host-2", "host-3"]
        with pytest.raises(CallRefusedError):
            await list_peers(4, "")
        await peering.close()


@pytest.mark.parametrize(("cluster_id", "is_trusted"), [("ours", True), ("theirs", False)])
async def test_a_node_without_the_catalog_connects_to_a_peer_that_has_a_new_disk(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, cluster_id: str, *, is_trusted: bool
) -> None:
    """Otherwise the node would wait forever for a catalog whose leader is the node with the new disk."""
    monkeypatch.setattr("timesplit.assembly.peering.DISCOVERY_PAUSE_MS", 1)

    with open_data_directory(str(tmp_path), NodeId(1), bootstraps_alone=False) as opened:
        two = Peer(NodeId(2), "disk-2")
        directory = save_cluster(opened, "ours", (opened.peer, two))
        links, clock = FakeTransport(), LoopClock()
        members = {NodeId(2): PeerAddress("two", 9)}
        bootstrapper = Bootstrapper(directory, members, links, clock, logging.getLogger("cluster"))  # pyright: ignore[reportArgumentType] - as far as used
        peering = Peering(
            Settings(), links, Peers(links, 1, clock), bootstrapper, PeerAddress("one", 9), PeerAddress("one", 9)
        )  # pyright: ignore[reportArgumentType]
        await peering.find_cluster()
        links.response = JoinResponse(cluster_id=cluster_id, nodes=(KnownNode(NodeId(2), "disk-2-new", "two", 9),))
        await peering.start()
        assert links.addresses == {NodeId(2): PeerAddress("two", 9, "disk-2")}
        await asyncio.wait_for(links.requested_twice.wait(), 40)
        disk_id = "disk-2-new" if is_trusted else "disk-2"
        assert links.addresses == {NodeId(2): PeerAddress("two", 9, disk_id)}
        await peering.close()


async def test_a_member_restarted_with_only_its_directory_keeps_its_peer_address(tmp_path: Path) -> None:
    (port,) = free_ports(1)
    raft = RaftSettings()
    with open_data_directory(str(tmp_path), NodeId(1), bootstraps_alone=False) as opened:
        directory = save_cluster(opened, "ours", (opened.peer, Peer(NodeId(2), "disk-2")))
        first = await open_peering(Settings(peer=f"127.0.0.1:{port}"), directory, raft, is_peer_given=True)
        _write_peers_file(directory, {NodeId(2): PeerAddress("two", 9, "disk-2")}, first.listen_address)
        await first.close()
        again = await open_peering(Settings(), directory, raft, is_peer_given=False)
        assert (again.listen_address, again.advertised_address) == (PeerAddress("127.0.0.1", port),) * 2
        await again.find_cluster()
        assert again.known == {NodeId(2): PeerAddress("two", 9, "disk-2")}
        await again.close()


@pytest.mark.parametrize(
    ("advertise", "advertised"), [("", "127.0.0.1"), ("node.example", "node.example"), ("localhost:19092", "127.0.0.1")]
)
async def test_the_advertised_peer_host_is_one_that_other_nodes_can_reach(
    tmp_path: Path, advertise: str, advertised: str
) -> None:
    settings = Settings(peer="127.0.0.1:0", advertise=advertise)
    with open_data_directory(str(tmp_path), NodeId(1), bootstraps_alone=False) as opened:
        peering = await open_peering(settings, opened, RaftSettings(), is_peer_given=True)
        assert peering.advertised_address.host == advertised
        await peering.close()


@pytest.mark.real_time
async def test_a_node_reports_a_forced_format_to_its_peers_before_it_opens_its_shards(tmp_path):
    """Otherwise an old node that returned meanwhile would make it exit, as if it had been upgraded too early."""
    async with WiredNodes(tmp_path) as nodes:
        assembly = await nodes.assemble(1, members=f"1@{nodes.peers[1]}")
        reported_formats = []
        open_all = LocalShards.open_all

        async def record_and_open(shards):
            reported_formats.append(assembly.peering.links.format_in_use)
            await open_all(shards)

        with patch.object(LocalShards, "open_all", record_and_open):
            await assembly.start()
        assert reported_formats[0] == CURRENT_RELEASE.highest
