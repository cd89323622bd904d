"""Peer links over TCP on the loopback interface: handshakes, delivery, timeouts and malformed input."""

import asyncio
import logging
import random
import socket
import time
from contextlib import suppress
from pathlib import Path

import msgspec
import pytest

from raft.configuration import Peer
from raft.errors import CallRefusedError, FormatRefusedError, GreetingRefusedError, MalformedFrameError, NotLeaderError
from raft.formats import CURRENT_RELEASE, Release
from raft.interfaces import NodeId
from raft.repeat_limiter import LOGGED_REASONS_MAX
from raft.transport import tcp as tcp_links
from raft.transport.frames import LENGTH
from raft.transport.handshake import FULL_STOP_ADVICE, MAGIC, Handshake, Purpose, decode_handshake, encode_handshake
from raft.transport.interfaces import FRAME_BYTES_MAX, PeerAddress
from raft.transport.tcp import PENDING_MAX
from tests.raft.transport.linked_nodes import (
    ANYWHERE,
    SETTINGS,
    LinkedNode,
    all_up,
    connect_as_peer,
    linked,
    make_handshake,
)
from tests.support.polling import until_true as until


@pytest.fixture
def keys(request: pytest.FixtureRequest, tmp_path: Path) -> Path | None:
    return tmp_path if request.param else None


over_tcp_and_tls = pytest.mark.parametrize("keys", [False, True], indirect=True, ids=["TCP", "TLS"])


async def test_three_nodes_link_with_one_connection_per_pair() -> None:
    nodes = [LinkedNode(at) for at in (1, 2, 3)]
    async with linked(*nodes):
        await until(lambda: all_up(*nodes))
        assert nodes[0].links.get_peer(NodeId(3)) == Peer(NodeId(3), "disk 3")
        assert sorted(nodes[0].events) == ["up 2 disk 2", "up 3 disk 3"]
        for one in nodes:
            for other in nodes:
                if one is not other:
                    assert one.links.send(other.id, (b"from ", b"%d" % one.id))
        await until(lambda: all(len(node.frames) == 2 for node in nodes))
        assert sorted(nodes[1].frames) == [(1, b"from 1"), (3, b"from 3")]


@over_tcp_and_tls
async def test_frames_of_all_sizes_arrive_whole_and_in_order(keys: Path | None) -> None:
    one, two = LinkedNode(1, keys=keys), LinkedNode(2, keys=keys)
    async with linked(one, two):
        await until(lambda: all_up(one, two))
        sizes = [1, 5, 4_095, 4_096, 4_097, 65_535, 65_536, 65_537, 300_000, 1 << 20, 5 << 20, 3]
        bodies = [random.Random(size).randbytes(size) for size in sizes]
        for body in bodies:
            half = len(body) // 2
            buffers = (body[:half], bytearray(body[half:]), memoryview(b""))
            await until(lambda buffers=buffers: two.links.send(one.id, buffers))
        await until(lambda: len(one.frames) == len(bodies), deadline_s=20)
        assert [frame for _, frame in one.frames] == bodies


@over_tcp_and_tls
async def test_a_slow_peer_holds_a_bounded_queue_of_whole_frames(keys: Path | None) -> None:
    one, two = LinkedNode(1, keys=keys), LinkedNode(2, keys=keys)
    async with linked(one, two):
        await until(lambda: all_up(one, two))
        body = bytes(200_000)
        taken = 0
        # The peer reads nothing, because the event loop does not run here.
        while two.links.send(one.id, (b"%d" % (taken % 10), body)):
            taken += 1
            assert taken < 1_000
        assert two.links.queued_bytes(one.id) <= SETTINGS.link_queue_bytes_max
        # A ping may be queued too.
        await until(lambda: len(one.frames) == taken and not two.links.queued_bytes(one.id))
        assert [frame[:1] for _, frame in one.frames] == [b"%d" % (at % 10) for at in range(taken)]
        assert two.links.send(one.id, (bytes(32 * SETTINGS.link_queue_bytes_max),)), (
            "a single frame may exceed the queue limit"
        )
        assert not two.links.send(one.id, (bytes(SETTINGS.link_queue_bytes_max),))
        await until(lambda: len(one.frames) == taken + 1)


async def test_idle_links_stay_up_by_pings_and_silent_ones_go_down() -> None:
    one, two = LinkedNode(1), LinkedNode(2)
    async with linked(one, two):
        await until(lambda: all_up(one, two))
        loop = asyncio.get_running_loop()
        ends = loop.time() + 2 * SETTINGS.silence_ms / 1000
        await until(lambda: loop.time() > ends)
        assert (one.events, two.events, one.frames) == (["up 2 disk 2"], ["up 1 disk 1"], [])
        # Connect a peer that sends nothing, not even pings.
        reader, writer = await connect_as_peer(one, make_handshake(node_id=2, disk_id="disk 2", to_node=1))
        await until(lambda: one.events[1:3] == ["down 2 disk 2", "up 2 disk 2"])
        while await reader.read(1_000):
            pass  # until node 1 closes the connection
        writer.close()
        await until(lambda: all_up(one, two))


async def test_an_observer_that_fails_does_not_stop_the_pings() -> None:
    one, two = LinkedNode(1), LinkedNode(2)
    async with linked(one, two, known=(one, two, LinkedNode(3))):
        await until(lambda: all_up(one, two))
        _, writer = await connect_as_peer(one, make_handshake(node_id=3, disk_id="disk 3", to_node=1))
        await until(lambda: one.links.is_up(NodeId(3)))
        failures: list[object] = []
        loop = asyncio.get_running_loop()
        loop.set_exception_handler(lambda _loop, context: failures.append(context.get("exception")))
        one.down_error = ValueError("injected observer error")
        await until(lambda: not one.links.is_up(NodeId(3)))
        ends = loop.time() + 2 * SETTINGS.silence_ms / 1000
        await until(lambda: loop.time() > ends)
        assert all_up(one, two)
        assert failures == [one.down_error], "the tick detected the silent peer"
        writer.close()


@over_tcp_and_tls
async def test_a_stalled_event_loop_does_not_time_out_its_links(keys: Path | None) -> None:
    one, two = LinkedNode(1, keys=keys), LinkedNode(2, keys=keys)
    async with linked(one, two):
        await until(lambda: all_up(one, two))
        time.sleep(1.5 * SETTINGS.silence_ms / 1000)  # noqa: ASYNC251 - the stall under test
        loop = asyncio.get_running_loop()
        ends = loop.time() + 0.2
        await until(lambda: loop.time() > ends)
        assert (one.events, two.events) == (["up 2 disk 2"], ["up 1 disk 1"])


async def test_a_stall_of_both_nodes_does_not_time_out_the_link_at_the_next_tick() -> None:
    one, two = LinkedNode(1), LinkedNode(2)
    async with linked(one, two):
        await until(lambda: all_up(one, two))
        for pause_ms in (0, 1.5 * SETTINGS.silence_ms, 0):  # the loop does not run, so nothing is received
            time.sleep(pause_ms / 1000)  # noqa: ASYNC251 - the stall under test
            one.links._ticker.cancel()
            one.links._tick()
        assert one.events == ["up 2 disk 2"]


@over_tcp_and_tls
async def test_a_broken_connection_is_reported_and_reconnected(keys: Path | None) -> None:
    one, two = LinkedNode(1, keys=keys), LinkedNode(2, keys=keys)
    async with linked(one, two):
        await until(lambda: all_up(one, two))
        one.error = MalformedFrameError("no such thing")
        two.links.send(one.id, (b"x",))
        await until(lambda: two.events[1:2] == ["down 1 disk 1"])
        assert one.events[:2] == ["up 2 disk 2", "down 2 disk 2"]
        one.error = None
        await until(lambda: all_up(one, two))
        two.links.send(one.id, (b"y",))
        await until(lambda: one.frames == [(2, b"y")])


@over_tcp_and_tls
async def test_a_node_is_reconnected_at_a_new_address(keys: Path | None) -> None:
    one, two = LinkedNode(1, keys=keys), LinkedNode(2, keys=keys)
    async with linked(one, two):
        await until(lambda: all_up(one, two))
        await one.links.close()
        await until(lambda: two.events[1:] == ["down 1 disk 1"])
        again = LinkedNode(1, keys=keys)
        again.address = await again.links.listen()
        again.links.set_peers({two.id: two.address})
        await again.links.start(again)
        two.links.set_peers({again.id: again.address})
        await until(lambda: two.events[2:] == ["up 1 disk 1"])
        await again.links.close()


async def test_links_follow_the_set_of_peers() -> None:
    one, two, three = LinkedNode(1), LinkedNode(2), LinkedNode(3)
    async with linked(one, two, three, known=[one, two]):
        await until(lambda: all_up(one, two))
        assert not one.links.is_up(three.id)
        everyone = {node.id: node.address for node in (one, two, three)}
        for node in (one, two, three):
            node.links.set_peers(everyone)
        await until(lambda: all_up(one, two, three))
        one.links.set_peers({two.id: two.address})
        assert one.events[-1] == "up 3 disk 3", "observers are never called inside set_peers"
        await until(lambda: one.events[-1] == "down 3 disk 3")
        # Another disk is another peer.
        one.links.set_peers({two.id: two.address._replace(disk_id="another disk")})
        await until(lambda: one.events[-1] == "down 2 disk 2")
        one.links.set_peers({two.id: two.address._replace(disk_id="disk 2")})
        await until(lambda: all_up(one, two))


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({"cluster_id": "theirs"}, "cluster theirs, not to cluster ours"),
        ({"cluster_id": ""}, r"cluster \(none\), not to cluster ours"),
        ({"node_id": 4}, "node 4 is not known"),
        ({"node_id": 2}, "both ends .* node id 2"),
        ({"node_id": 1, "cluster_id": "theirs"}, "node 1 belongs to cluster theirs"),
        ({"disk_id": "wiped"}, "node 3 .* disk disk 3, but presented disk wiped"),
        ({"to_node": 1}, "meant for node 1, but reached node 2"),
    ],
)
async def test_an_invalid_handshake_is_rejected_with_a_reason(
    changes: dict[str, object], reason: str, caplog: pytest.LogCaptureFixture
) -> None:
    two = LinkedNode(2)
    async with linked(two):
        two.links.set_peers({NodeId(1): ANYWHERE, NodeId(3): ANYWHERE._replace(disk_id="disk 3")})
        for _ in range(3):
            with pytest.raises(GreetingRefusedError, match=reason):
                await connect_as_peer(two, make_handshake(**changes))
        assert two.events == []
    assert sum("Rejected" in one for one in caplog.messages) == 1, "each reason is logged once per minute"


async def test_the_number_of_logged_rejection_reasons_is_bounded(caplog: pytest.LogCaptureFixture) -> None:
    one = LinkedNode(1)
    for number in range(2 * LOGGED_REASONS_MAX):
        one.links.log_rejection(f"reason {number}")
    assert len(caplog.records) == LOGGED_REASONS_MAX


async def test_the_connecting_node_verifies_which_node_it_reached() -> None:
    two, wrong = LinkedNode(2), LinkedNode(1, cluster_id="theirs")
    async with linked(wrong):
        wrong.links.set_peers({two.id: ANYWHERE})
        with pytest.raises(GreetingRefusedError, match=r"node 1 rejected .* cluster ours, not to cluster theirs"):
            await two.links.dial(NodeId(1), wrong.address)
        with pytest.raises(GreetingRefusedError, match="meant for node 7, but reached node 1"):
            await two.links.dial(NodeId(7), wrong.address)
    with pytest.raises(OSError, match=r"[Cc]onnect"):
        await two.links.dial(NodeId(1), wrong.address)


NEXT = Release("next", CURRENT_RELEASE.highest, CURRENT_RELEASE.highest + 1)
AFTER_NEXT = Release("after next", CURRENT_RELEASE.highest + 1, CURRENT_RELEASE.highest + 2)


async def test_only_nodes_of_adjacent_releases_can_link() -> None:
    nodes = old, next_one, after = LinkedNode(1), LinkedNode(2, release=NEXT), LinkedNode(3, release=AFTER_NEXT)
    old.links.format_in_use = CURRENT_RELEASE.highest
    async with linked(*nodes):
        await until(lambda: all_up(old, next_one))
        next_one.links.format_in_use = NEXT.highest
        await until(lambda: all_up(next_one, after))
        with pytest.raises(FormatRefusedError, match=f"needs data format {NEXT.highest} .* node 1 uses format"):
            await after.links.dial(old.id, old.address)
        assert not all_up(old, after)


@pytest.mark.parametrize(("old_id", "new_id"), [(1, 2), (2, 1)])
@pytest.mark.parametrize("highest", [CURRENT_RELEASE.lowest - 1, CURRENT_RELEASE.lowest])
async def test_only_the_node_that_is_upgraded_too_early_is_notified(old_id: int, new_id: int, highest: int) -> None:
    """The old node may support the lowest format, because a node that is down can keep its cluster below it."""
    old, new = LinkedNode(old_id, release=Release("old", 3, highest)), LinkedNode(new_id)
    old.links.format_in_use = new.links.format_in_use = CURRENT_RELEASE.lowest - 1
    old_errors, new_errors = list[Exception](), list[Exception]()
    old.links.on_incompatible.subscribe(old_errors.append)
    new.links.on_incompatible.subscribe(new_errors.append)
    async with linked(old, new):
        await until(lambda: new_errors)
        assert (old_errors, new.events) == ([], [])
    assert FULL_STOP_ADVICE in str(new_errors[0])


@pytest.mark.parametrize("informed_id", [1, 2])
async def test_the_previous_release_links_if_either_node_knows_that_the_lowest_format_is_in_use(informed_id) -> None:
    nodes = {1: LinkedNode(1, release=Release("old", 3, CURRENT_RELEASE.lowest)), 2: LinkedNode(2)}
    nodes[informed_id].links.format_in_use = CURRENT_RELEASE.lowest
    async with linked(*nodes.values()):
        await until(lambda: all_up(*nodes.values()))
        assert nodes[2].events == ["up 1 disk 1"]


@pytest.mark.parametrize(("old_id", "next_id"), [(1, 2), (2, 1)])
async def test_a_node_that_lacks_the_format_in_use_is_notified_that_it_is_outdated(old_id: int, next_id: int) -> None:
    old, next_one = LinkedNode(old_id), LinkedNode(next_id, release=NEXT)
    errors: list[Exception] = []
    old.links.on_incompatible.subscribe(errors.append)
    next_one.links.on_incompatible.subscribe(lambda _: pytest.fail("this node supports the format"))
    next_one.links.format_in_use = NEXT.highest
    async with linked(old, next_one):
        await until(lambda: errors)
        assert not old.events


async def test_a_node_of_another_cluster_cannot_mark_a_node_as_outdated() -> None:
    two = LinkedNode(2)
    two.links.on_incompatible.subscribe(lambda _: pytest.fail("the handshake came from another cluster"))
    async with linked(two):
        two.links.set_peers({NodeId(3): ANYWHERE})
        with pytest.raises(GreetingRefusedError, match="cluster theirs, not to cluster ours"):
            await connect_as_peer(two, make_handshake(cluster_id="theirs", release=NEXT, format_in_use=NEXT.highest))


def test_extra_trailing_fields_of_a_newer_handshake_are_ignored() -> None:
    body = encode_handshake(make_handshake())
    fields = msgspec.msgpack.decode(body[6:])
    assert decode_handshake(memoryview(body[:6] + msgspec.msgpack.encode([*fields, "new"]))) == make_handshake()


def test_a_format_2_handshake_is_rejected_with_upgrade_instructions() -> None:
    body = MAGIC + b"\x00\x02" + encode_handshake(make_handshake())[6:]
    with pytest.raises(FormatRefusedError, match=r"format 2, .* stop all nodes, upgrade"):
        decode_handshake(memoryview(body))


# Hostile bytes


def make_hostile_bytes(seed: int) -> bytes:
    """Return a corrupted handshake or random bytes."""
    rng = random.Random(seed)
    body = bytearray(encode_handshake(make_handshake()))
    kind = rng.randrange(8)
    if kind == 0:
        return rng.randbytes(rng.randrange(1, 3_000))
    if kind == 1:
        return LENGTH.pack(rng.randrange(1_025, 2**32)) + rng.randbytes(2_000)
    if kind == 2:
        return LENGTH.pack(len(body)) + bytes(body[: rng.randrange(len(body))])
    if kind == 3:
        for _ in range(rng.randrange(1, 6)):
            body[rng.randrange(len(body))] = rng.randrange(256)
    elif kind == 4:
        body[6:] = rng.randbytes(len(body) - 6)
    elif kind == 5:
        body[4:6] = rng.randbytes(2)
    elif kind == 6:
        body = bytearray(MAGIC + b"\x00\x01" + b"\x97\x01" + b"\xdb\xff\xff\xff\xff" + b"x")
    else:
        body = bytearray(encode_handshake(make_handshake(purpose=rng.choice([Purpose.WELCOME, Purpose.REJECTED]))))
    return LENGTH.pack(len(body)) + bytes(body)


async def test_hostile_bytes_close_their_connection_and_nothing_else() -> None:
    one, two = LinkedNode(1), LinkedNode(2)
    one.logger.setLevel(logging.CRITICAL)
    two.logger.setLevel(logging.CRITICAL)
    async with linked(one, two):
        await until(lambda: all_up(one, two))
        for seed in range(300):
            reader, writer = await asyncio.open_connection(two.address.host, two.address.port)
            writer.write(make_hostile_bytes(seed))
            writer.write_eof()
            with suppress(ConnectionError):
                await asyncio.wait_for(reader.read(), 20)
            writer.close()
        assert all_up(one, two)
        assert two.events == ["up 1 disk 1"]
        two.links.send(one.id, (b"still here",))
        await until(lambda: one.frames == [(2, b"still here")])


async def test_a_frame_that_is_too_long_ends_the_link() -> None:
    one, two = LinkedNode(1), LinkedNode(2)
    async with linked(two, known=[one, two]):
        two.links.set_peers({NodeId(3): ANYWHERE})
        reader, writer = await connect_as_peer(two, make_handshake())
        writer.write(LENGTH.pack(5) + b"hello" + LENGTH.pack(FRAME_BYTES_MAX + 1) + b"x")
        await until(lambda: two.events == ["up 3 disk 3", "down 3 disk 3"])
        assert two.frames == [(3, b"hello")]
        writer.close()
        del reader


async def test_pending_connections_are_limited_and_time_out() -> None:
    two = LinkedNode(2)
    two.logger.setLevel(logging.CRITICAL)
    tcp_links_deadline, tcp_links.HANDSHAKE_MS = tcp_links.HANDSHAKE_MS, 300
    try:
        async with linked(two):
            silent = [await asyncio.open_connection(*two.address[:2]) for _ in range(PENDING_MAX)]
            two.links.set_peers({NodeId(3): ANYWHERE})
            _, linked_writer = await connect_as_peer(two, make_handshake())
            await until(lambda: two.events == ["up 3 disk 3"])  # pending connections do not block a real peer
            linked_writer.close()
            for reader, writer in silent:
                with suppress(ConnectionError):
                    assert await asyncio.wait_for(reader.read(), 20) == b""
                writer.close()
    finally:
        tcp_links.HANDSHAKE_MS = tcp_links_deadline


# Bootstrap requests


async def test_a_node_without_a_cluster_can_send_bootstrap_requests() -> None:
    new, old = LinkedNode(9, cluster_id=""), LinkedNode(2)
    handshakes: list[Handshake] = []

    async def respond(handshake: Handshake, request: memoryview) -> bytes:
        handshakes.append(handshake)
        if bytes(request) == b"refuse":
            raise NotLeaderError(None, "not here")
        if bytes(request) == b"in words":
            raise CallRefusedError("Word", "text")
        if bytes(request) == b"fail":
            raise ZeroDivisionError
        return bytes(request) * 2

    old.links.on_bootstrap_request = respond
    old.logger.setLevel(logging.CRITICAL + 1)
    async with linked(old):
        assert bytes(await new.links.send_request(old.address, b"what?", 20_000)) == b"what?what?"
        large = bytes(500_000)
        assert bytes(await new.links.send_request(old.address, large, 20_000)) == 2 * large
        assert (handshakes[0].peer, handshakes[0].cluster_id) == (new.peer, "")
        for request, code in ((b"refuse", "NotLeaderError"), (b"in words", "Word"), (b"fail", "Fault")):
            with pytest.raises(CallRefusedError) as rejected:
                await new.links.send_request(old.address, request, 20_000)
            assert rejected.value.code == code
        old.links.on_bootstrap_request = None
        with pytest.raises(GreetingRefusedError, match="does not serve bootstrap requests"):
            await new.links.send_request(old.address, b"what?", 20_000)
    with pytest.raises(OSError, match=r"[Cc]onnect"):
        await new.links.send_request(old.address, b"what?", 20_000)


async def test_a_bootstrap_request_times_out() -> None:
    new, old = LinkedNode(9, cluster_id=""), LinkedNode(2)
    started, cancelled = asyncio.Event(), asyncio.Event()

    async def never(_handshake: Handshake, _request: memoryview) -> bytes:
        started.set()
        try:
            await asyncio.Event().wait()
        finally:
            cancelled.set()
        raise AssertionError

    old.links.on_bootstrap_request = never
    async with linked(old):
        while not started.is_set():  # on a busy machine the request may time out before the handler starts
            with pytest.raises(TimeoutError):
                await new.links.send_request(old.address, b"what?", 100)
        await asyncio.wait_for(cancelled.wait(), 20)
    with socket.socket() as silent:
        silent.bind(("127.0.0.1", 0))
        silent.listen()
        with pytest.raises(TimeoutError):
            await new.links.send_request(PeerAddress(*silent.getsockname()), b"what?", 100)


async def test_bootstrap_requests_are_served_before_the_links_start() -> None:
    bootstrapping = LinkedNode(1, cluster_id="")

    async def respond(_handshake: Handshake, request: memoryview) -> bytes:
        return bytes(request)

    bootstrapping.address = await bootstrapping.links.listen(respond)
    client = LinkedNode(2)
    assert bytes(await client.links.send_request(bootstrapping.address, b"who?", 20_000)) == b"who?"
    with pytest.raises(GreetingRefusedError, match="belongs to no cluster yet"):
        await connect_as_peer(bootstrapping, make_handshake(node_id=2, disk_id="disk 2", to_node=1))
    await bootstrapping.links.close()
