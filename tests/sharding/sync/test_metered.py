"""A metered edge combines its heartbeats, with real senders in virtual time and shorter rounds."""

import asyncio
from collections import Counter
from contextlib import asynccontextmanager
from itertools import cycle
from random import Random
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from raft.tasks import TaskSet
from sharding.api.sources import Position
from sharding.api.sync import Destination, SyncCause, SyncState, UplinkError
from sharding.errors import InvalidRequestError, NotLeaderError
from sharding.sync import heartbeat_combiner, heartbeat_receiver, source_service
from sharding.sync.heartbeat_messages import (
    HEARTBEATS_MAX,
    Heartbeat,
    HeartbeatRequest,
    HeartbeatResponse,
    HeartbeatStatus,
    Roster,
    decode_statuses,
    list_heartbeats,
    remove_time,
    restore_time,
)
from sharding.sync.messages import Delivery, decode_message, encode_message
from tests.support.node_cluster import wall_ms
from tests.support.synced_nodes import SCHEMA, Cloud, Edge, numbered

ROUND_S = 8
SMALL_BYTES = 40
POSITION = Position(bytes(8), 0, bytes(8))
IDLE = Delivery(partition=0, partition_count=1, start=POSITION, end=POSITION, watermark_ms=900)
virtual_time = pytest.mark.virtual_time


@pytest.fixture(autouse=True)
def short_rounds(monkeypatch):
    monkeypatch.setattr(heartbeat_combiner, "ROUND_S", ROUND_S)
    monkeypatch.setattr("sharding.sync.hold_rules.RETRY_MS", 1_000 * ROUND_S + 1_000)


@asynccontextmanager
async def idle_edge(partitions=2, cloud_size=1, linger_ms=1_000, **cloud_configs):
    """Yield an edge that syncs `t` and `u`, just after a round."""
    cloud = Cloud(cloud_size, shards_per_node=1, balance_ms=0)
    edge = Edge(cloud, shards_per_node=1, balance_ms=0)
    edge.link.is_metered = True
    try:
        await asyncio.gather(cloud.start(*cloud.disks), edge.start(1))
        for topic in "tu":
            await cloud.create(topic, **cloud_configs)
            await edge.create(topic, partitions, lateness_ms=100)
        await asyncio.gather(*(edge.add(topic, linger_ms=linger_ms) for topic in "tu"))
        now_s = asyncio.get_running_loop().time()
        await asyncio.sleep(edge.sync._senders._combiner.find_next_round_s(now_s + 1) + 0.5 - now_s)
        await count_requests(edge, 0)
        yield edge, cloud
    finally:
        await edge.close()
        await cloud.close()


async def count_requests(edge, rounds):
    """Return the numbers of combined requests and of deliveries in the next rounds."""
    edge.link.combined, edge.link.sent = [], []
    await asyncio.sleep(rounds * ROUND_S)
    return len(edge.link.combined), len(edge.link.sent)


@virtual_time
@pytest.mark.parametrize(("partitions", "linger_ms"), [(40, 0), (1, 600_000)])
async def test_one_small_request_per_round_advances_all_channels(partitions, linger_ms):
    async with idle_edge(partitions, linger_ms=linger_ms) as (edge, cloud):
        before = await cloud.source()
        assert await count_requests(edge, 2) == (2, 0)
        assert max(map(len, edge.link.combined)) < SMALL_BYTES
        clock_ms = decode_message(edge.link.combined[-1], HeartbeatRequest).clock_ms
        for topic in "tu":
            (source,) = await cloud.node(1).sources.list_sources(topic)
            assert [one.watermark_ms for one in source.channels] == [clock_ms - 101] * partitions
            assert source.contact_ms >= clock_ms > before.contact_ms
        assert all(
            one.state is SyncState.CAUGHT_UP and one.contact_ms >= clock_ms for one in (await edge.status()).channels
        )


async def count_round_bytes(partition_count):
    """Return the bytes of the request and the response in the first two rounds of idle partitions."""

    async def confirm(*_):
        return True

    async def get_user(_destination):
        return "plant"

    async def send_heartbeats(_destination, body):
        response = (await receiver.receive(body, confirm)).response
        sizes.append(len(body) + len(response))
        return response

    sizes, heartbeats, random = [], [], Random(0)
    for at in range(partition_count):
        position = Position(random.randbytes(8), random.randrange(1 << 32), random.randbytes(8))
        delivery = replace(IDLE, partition=at % 250, partition_count=250, start=position, end=position)
        heartbeats.append(Heartbeat(f"topic-{at // 250}", "plant", delivery, 1_001, b""))
    receiver = heartbeat_receiver.HeartbeatReceiver(Mock())
    uplink = Mock(get_user=get_user, send_heartbeats=send_heartbeats)
    combiner = heartbeat_combiner.HeartbeatCombiner(uplink, TaskSet(), Counter(), 0)
    destination = Destination(url="https://cloud", topic="t", source="plant")
    for _ in range(2):
        assert all(await asyncio.gather(*(combiner.send(destination, one, wall_ms()) for one in heartbeats)))
        heartbeats.reverse()
    return sizes


@virtual_time
async def test_a_round_costs_as_much_for_the_most_partitions_as_for_one_once_the_cloud_has_their_roster():
    (_, one_bytes), (roster_bytes, all_bytes) = await count_round_bytes(1), await count_round_bytes(HEARTBEATS_MAX)
    assert all_bytes == one_bytes < SMALL_BYTES
    assert roster_bytes < 30 * HEARTBEATS_MAX


@virtual_time
async def test_an_edge_holds_between_rounds_that_are_longer_than_the_hold_but_not_when_it_is_away():
    async with idle_edge(schema=SCHEMA, sync_hold_ms=2_000, idle_ms=500, lateness_ms=100) as (edge, cloud):
        await asyncio.sleep(4)
        edge.link.latency_s = 1.5
        await edge.append("t", *numbered(0, 1))
        await asyncio.sleep(0.3)
        await cloud.append("t", *numbered(1, 2))
        await asyncio.sleep(2)
        source = await cloud.source()
        assert (source.delivered_count, source.late_count, source.is_holding, edge.link.combined) == (1, 0, True, [])
        edge.link.is_down, now_ms = True, wall_ms()
        await cloud.append("t", *numbered(2, 3))
        await cloud.until(lambda: (cloud.node(1).streams.get("t").watermark().watermark_ms or 0) >= now_ms)


@virtual_time
async def test_a_wait_needs_a_new_confirmation_and_finds_each_problem_of_its_own_topic():
    async with idle_edge() as (edge, cloud):
        await edge.drain(timeout_s=0)
        assert (len(edge.link.combined), edge.link.sent) == (1, [])
        edge.link.is_down = True
        assert not (await edge.sync.wait("t", 3))[0]
        edge.link.is_down = False
        await cloud.node(1).sources.retire("t", "plant")
        assert (await edge.until_stopped()).problem.cause is SyncCause.REJECTED_REQUEST
        await cloud.node(1).sources.add("t", "plant")
        await edge.drain()
        await cloud.node(1).sources.add("t", "plant", owner="User:other")
        assert (await edge.until_stopped()).problem.cause is SyncCause.FORBIDDEN
        await edge.drain("u")


@virtual_time
async def test_a_round_finds_a_moved_position_and_leaves_out_a_paused_topic():
    async with idle_edge() as (edge, cloud):
        inbound = cloud[1].partition("t").chain.inbound
        inbound.put(replace(inbound.find("plant", 1), position=POSITION))
        inbound.reset_admission()
        await edge.sync.pause("u")
        paused = await cloud.node(1).sources.list_sources("u")
        assert await count_requests(edge, 1) == (1, 1)
        assert [one.state for one in (await edge.status()).channels] == [SyncState.CAUGHT_UP, SyncState.DIVERGED]
        assert await cloud.node(1).sources.list_sources("u") == paused


@virtual_time
async def test_retries_stay_combined_while_the_cloud_has_no_leader(monkeypatch):
    async def fail(*_):
        raise NotLeaderError(message="No leader.")

    async with idle_edge(8) as (edge, _):
        with monkeypatch.context() as patch:
            patch.setattr(source_service.SourceService, "_forward", fail)
            combined_count, delivery_count = await count_requests(edge, 2)
            assert (2 < combined_count < 8, delivery_count) == (True, 0)
            problem = (await edge.status()).problem
            assert (problem.cause, "No leader" in problem.message) == (SyncCause.CLOUD_UNAVAILABLE, True)
        await edge.drain()


@virtual_time
async def test_the_roster_is_sent_again_only_if_no_node_behind_a_load_balancer_has_it():
    async with idle_edge(cloud_size=3) as (edge, cloud):
        edge.link.get_node = cycle([cloud.node(2), cloud.node(3)]).__next__
        assert await count_requests(edge, 1) == (1, 0)
        for one in cloud.running:
            one.node.sources._heartbeats._rosters.remove_if(bool)
        assert await count_requests(edge, 2) == (3, 0)
        assert [len(one) < SMALL_BYTES for one in edge.link.combined] == [True, False, True]


@virtual_time
async def test_channels_send_their_own_heartbeats_and_warn_while_the_cloud_is_old_or_a_proxy_rejects_them(monkeypatch):
    async def reject(*_):
        raise UplinkError(SyncCause.REJECTED_REQUEST, "HTTP status 404")

    async with idle_edge() as (edge, _):
        for is_old_cloud, fact, count in ((True, "before 0.2", 4 * (ROUND_S - 1)), (False, "404", 4)):
            with monkeypatch.context() as patch:
                patch.setattr(edge.link, "send_heartbeats", reject)
                if is_old_cloud:
                    # The defaults of a receipt describe a cloud of release 0.1.
                    patch.setattr(source_service, "_encode_receipt", encode_message)
                assert (await count_requests(edge, 2))[1] >= count
                assert fact in (await edge.drain()).channels[0].warning
            await count_requests(edge, 2)
            assert await count_requests(edge, 1) == (1, 0)
            assert not (await edge.status()).channels[0].warning


@pytest.mark.parametrize(("measured_ms", "expected_ms"), [(905, 900), (900, 900), (300, 300)])
def test_a_restored_watermark_is_never_above_the_measured_one(measured_ms, expected_ms):
    heartbeat = Heartbeat("t", "plant", remove_time(replace(IDLE, watermark_ms=measured_ms), 900), 100, b"")
    assert restore_time(heartbeat, 1_000) == replace(IDLE, watermark_ms=expected_ms, clock_watermark_ms=900)


def test_a_change_is_sent_as_a_difference_until_a_new_roster_is_cheaper():
    roster, heartbeats = Roster(), [Heartbeat(f"t{at**7}", "plant", IDLE, 1, b"") for at in range(100)]
    roster.make_request(heartbeats[1:], 0)
    kinds = []
    for _ in range(30):
        request, ordered = roster.make_request({*heartbeats[:-1]}, 0)
        assert list_heartbeats(request, roster.encoded) == ordered
        assert {*ordered} == {*heartbeats[:-1]}
        kinds.append("roster" if request.roster else "changes" if request.changes else "digest")
    assert (kinds[0], kinds.count("roster"), kinds[-1]) == ("changes", 1, "digest")


def test_a_roster_that_is_too_long_or_has_records_is_rejected():
    roster, heartbeats = Roster(), [Heartbeat("t", "plant", IDLE, at, b"") for at in range(HEARTBEATS_MAX + 1)]
    roster.make_request(heartbeats, 0)
    request, _ = roster.make_request(heartbeats[:1], 0)
    with pytest.raises(InvalidRequestError, match=str(HEARTBEATS_MAX)):
        list_heartbeats(request, roster.encoded)
    request, _ = Roster().make_request([Heartbeat("t", "plant", replace(IDLE, records=b"x"), 1, b"")], 0)
    with pytest.raises(InvalidRequestError, match="records"):
        list_heartbeats(request, request.roster)


@virtual_time
async def test_topics_without_a_leader_do_not_use_up_the_time_of_a_healthy_one():
    async def confirm(heartbeat, _body):
        if heartbeat.topic != "t":
            await asyncio.sleep(source_service.LEADER_WAIT_S)
            raise NotLeaderError
        return True

    heartbeats = [
        Heartbeat(topic, "plant", replace(IDLE, partition=at), 1, b"") for topic in "abcdefght" for at in range(32)
    ]
    result = await heartbeat_receiver._confirm_all(heartbeats, 0, confirm)
    statuses = decode_statuses(decode_message(result.response, HeartbeatResponse), len(heartbeats))
    assert [*statuses] == [HeartbeatStatus.UNAVAILABLE] * 256 + [HeartbeatStatus.CONFIRMED] * 32


@virtual_time
async def test_a_digest_advances_nothing_for_another_user_or_after_the_channel_has_moved():
    async with idle_edge(1) as (edge, cloud):
        await count_requests(edge, 1)
        await edge.append("t", *numbered(0, 1))
        stale = decode_message(edge.link.combined[-1], HeartbeatRequest)
        await edge.drain()
        await asyncio.sleep(1)
        sources, body = cloud.node(1).sources, encode_message(replace(stale, clock_ms=wall_ms()))
        before = [await sources.list_sources(one) for one in "tu"]
        for user, changes in ("User:other", [False, False]), (edge.link.principal, [False, True]):
            await sources.confirm_heartbeats(user, body, bool)
            assert [await sources.list_sources(one) != old for one, old in zip("tu", before, strict=True)] == changes
