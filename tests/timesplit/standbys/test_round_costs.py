"""The HTTP requests and the RPCs of a round do not grow with the number of partitions."""

import asyncio
from collections import Counter
from contextvars import ContextVar

import pytest

from sharding.api.standbys import FollowMode
from sharding.api.topics import NewTopic
from sharding.runtime.rpc import Rpc
from sharding.standbys.service import StandbyService
from store.model.events import Record
from tests.support.standby_pair import StandbyPair, connect, get_url, standby_pair
from tests.support.tcp_relay import TcpRelay
from timesplit.clients import kept_connection
from timesplit.clients.node_address import NodeTarget
from timesplit.clients.node_client import NodeClient
from timesplit.standbys.following import Follower
from timesplit.standbys.rounds import Choices
from timesplit.standbys.sites import DistantClient, Site

# A tick fences each partition with an RPC, and on a slow machine one would fall into every round.
TOPICS = {"plain": {}, "stream": {"schema": '{"n":"long"}', "tick.ms": "3600000"}}
# The smaller number already has partitions in every shard, so that each leader is called.
FEW_PARTITIONS, MANY_PARTITIONS = 6, 60
ROUNDS = 3
# It tells the calls of a round from those of a node's background work.
IS_IN_ROUND = ContextVar("is_in_round", default=False)


@pytest.fixture
def calls(monkeypatch) -> Counter[str]:
    """Count the client's requests, and the RPCs of rounds. A node's calls to itself count, wherever the leaders are."""
    counts = Counter[str]()

    def mark(method):
        async def serve(*arguments, **options):
            token = IS_IN_ROUND.set(True)
            try:
                return await method(*arguments, **options)
            finally:
                IS_IN_ROUND.reset(token)

        return serve

    call_node, send_encoded, request = Rpc.call_node, Rpc.send_encoded, NodeClient._open_response

    def count_own_call(rpc, node_id, *arguments, **options):
        counts["rpc"] += IS_IN_ROUND.get() and node_id == rpc.node_id
        return call_node(rpc, node_id, *arguments, **options)

    def count_sent_call(*arguments):
        counts["rpc"] += IS_IN_ROUND.get()
        return send_encoded(*arguments)

    def count_request(*arguments, **options):
        counts["http"] += 1
        return request(*arguments, **options)

    monkeypatch.setattr(StandbyService, "read_round", mark(StandbyService.read_round))
    monkeypatch.setattr(StandbyService, "write_round", mark(StandbyService.write_round))
    monkeypatch.setattr(Rpc, "call_node", count_own_call)
    monkeypatch.setattr(Rpc, "send_encoded", count_sent_call)
    monkeypatch.setattr(NodeClient, "_open_response", count_request)
    return counts


async def count_calls(pair: StandbyPair, calls: Counter[str], partition_count: int) -> tuple[int, int]:
    """Return the fewest requests and RPCs of several rounds, each with a record for every partition."""
    await pair.catch_up()
    rounds = []
    for _ in range(ROUNDS):
        rows = [Record(0, pair.a.now_ms(), None, b'{"n":1}')]
        await asyncio.gather(
            *(pair.a.produce(name, index, rows) for name in TOPICS for index in range(partition_count))
        )
        calls.clear()
        report = await pair.carry()
        if report.offset_count == len(TOPICS) * partition_count:
            rounds.append(calls.copy())
    return min(counts["http"] for counts in rounds), min(counts["rpc"] for counts in rounds)


async def test_ten_times_the_partitions_need_no_more_requests_or_rpcs(tmp_path, calls):
    async with standby_pair(tmp_path, (3, 3)) as pair:
        admin = pair.a.node(1).topic_admin
        for name, configs in TOPICS.items():
            await admin.create_topic(NewTopic(name=name, partitions=FEW_PARTITIONS, configs=configs))
        few_requests, few_rpcs = await count_calls(pair, calls, FEW_PARTITIONS)
        for name in TOPICS:
            await admin.create_partitions(name, MANY_PARTITIONS)
        many_requests, many_rpcs = await count_calls(pair, calls, MANY_PARTITIONS)
    assert few_requests == many_requests == 2
    # Changes of leaders add a few calls to some rounds. One call for each new partition would add over 100.
    assert 0 < many_rpcs < few_rpcs + (MANY_PARTITIONS - FEW_PARTITIONS) / 2


async def test_rounds_share_one_connection_to_the_primary(tmp_path, monkeypatch):
    monkeypatch.setattr(kept_connection, "IDLE_S_MAX", 3_600)

    def count_connections(pair: StandbyPair) -> int:
        with TcpRelay([get_url(pair.a).removeprefix("http://")]) as relay:
            primary = Site(DistantClient(NodeTarget(relay.address)), relay.address)
            carrier = Follower(primary, connect(pair.b), Choices(), pair.messages).start(FollowMode.RUN)
            assert sum(carrier.carry().offset_count for _ in range(ROUNDS)) == 1
            return relay.connection_count

    async with standby_pair(tmp_path) as pair:
        await pair.a.node(1).topic_admin.create_topic(NewTopic(name="plain", partitions=1))
        await pair.a.produce("plain", 0, [Record(0, pair.a.now_ms(), None, bytes(500_000))])
        assert await asyncio.to_thread(count_connections, pair) == 1
