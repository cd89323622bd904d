"""Queries and metadata changes wait for no heartbeat, and parts without events get no requests."""

import asyncio
from collections import Counter
from contextlib import asynccontextmanager, contextmanager

import pytest

from raft.core.leader import LeaderRole
from raft.settings import RaftSettings
from sharding.parts.messages import Aggregate, CountEvents
from sharding.parts.topic_read import Coordinator, TopicRead
from sharding.streams.query_snapshots import QuerySnapshots
from store.model.events import ALL_TIME, Record
from store.model.queries import AggregateQuery, EventsQuery
from tests.sharding.parts.test_queries import AGGREGATES
from tests.support import partitions
from tests.support.query_cluster import SCHEMA, QueryCluster, query_cluster
from tests.support.tiers import sampled

pytestmark = pytest.mark.virtual_time

EVERYTHING = EventsQuery(columns=["_ts", "_partition", "_offset", "_value"])
# The heartbeats are so far apart that a slow node or thread cannot be mistaken for a wait for one.
SETTINGS = RaftSettings(segment_bytes=1 << 20, heartbeat_ms=2_000, election_ms=10_000)
HEARTBEAT_S = SETTINGS.heartbeat_ms / 1_000
# Three nodes vote in the catalog, and the fourth is a learner.
NODE_IDS = (1, 2, 3, 4)


@asynccontextmanager
async def sealed_spread_stream(folder, monkeypatch, meta_engine="native"):
    """Yield a cluster with the sealed stream "s", of which each node has one partition."""
    list_options = QueryCluster._node_options

    def list_options_with_engine(self, node_id):
        return list_options(self, node_id) | {"raft": SETTINGS, "server": {"meta_engine": meta_engine}}

    monkeypatch.setattr(QueryCluster, "_node_options", list_options_with_engine)
    async with query_cluster(folder, len(NODE_IDS)) as nodes:
        topic = await nodes.create_on("s", [[node_id] for node_id in NODE_IDS], schema=SCHEMA)
        await nodes.write("s", 10, 1_000, 2_000)
        await nodes.seal(topic)
        await nodes.until(lambda: all(nodes.history(one, "s").published for one in NODE_IDS), what="the seal is known")
        yield nodes


@contextmanager
def without_heartbeat_wait():
    """Check that the block takes much less virtual time than lies between two heartbeats."""
    loop = asyncio.get_running_loop()
    start_s = loop.time()
    yield
    assert loop.time() - start_s < HEARTBEAT_S / 4


async def count_events(nodes, node_id):
    return (await nodes.stream(node_id, "s").aggregate(AggregateQuery())).table["count"][0].as_py()


async def change_catalog(nodes, node_id, number):
    """Commit a catalog entry through one node."""
    await nodes.node(node_id).topic_admin.set_topic_configs("s", {"max.message.bytes": str(1_000_000 + number)})


async def reach_position(nodes, position):
    def is_applied():
        return all(nodes.node(one).shard_access.catalog_position >= position for one in NODE_IDS)

    await nodes.until(is_applied, what="all nodes have applied the entry")


@pytest.mark.parametrize("meta_engine", sampled(["pysyncobj", "native"], quick_count=1))
async def test_queries_and_metadata_changes_wait_for_no_heartbeat(tmp_path, monkeypatch, meta_engine):
    async with sealed_spread_stream(tmp_path, monkeypatch, meta_engine) as nodes:
        for node_id in NODE_IDS:
            await count_events(nodes, node_id)  # The first query reads a sample for its warnings.
        for node_id in NODE_IDS:
            # A follower that has read recently would get a notice of the commit in any group.
            await asyncio.sleep(SETTINGS.election_ms / 1_000)
            with without_heartbeat_wait():
                await change_catalog(nodes, node_id, node_id)
                position = nodes.node(node_id).shard_access.catalog_position
                await reach_position(nodes, position)
            with without_heartbeat_wait():
                assert await count_events(nodes, node_id) == len(nodes.rows["s"])
            with without_heartbeat_wait():
                assert await nodes.events(node_id, "s", EVERYTHING) == nodes.expect("s", EVERYTHING)
            assert nodes.node(node_id).shard_access.catalog_position == position, "a query writes no catalog entry"


async def test_a_node_that_gets_no_commit_notice_catches_up_by_a_barrier(tmp_path, monkeypatch):
    async with sealed_spread_stream(tmp_path, monkeypatch) as nodes:
        leader = 2  # Node 1 has the runs.
        groups = {one: nodes.node(one).shard_access._catalog_shard.group for one in NODE_IDS}
        await groups[groups[leader].leader_id].transfer(leader)
        await asyncio.sleep(HEARTBEAT_S)
        await count_events(nodes, leader)
        monkeypatch.setattr(LeaderRole, "_send_commit_notices", lambda _: None)
        for number in range(3):
            before = groups[leader].applied
            change = asyncio.ensure_future(change_catalog(nodes, leader, number))
            while groups[leader].applied == before:  # noqa: ASYNC110 - a group has no event for this
                await asyncio.sleep(0.001)
            assert groups[1].applied < groups[leader].applied
            with without_heartbeat_wait():
                assert await count_events(nodes, leader) == len(nodes.rows["s"])
            await change


async def test_only_parts_with_events_get_requests_and_short_ones_need_no_thread(tmp_path, monkeypatch):
    requests = Counter()
    read_part = Coordinator.read_part

    async def count_request(self, target, request, first=None):
        if isinstance(request.operation, Aggregate | CountEvents):
            requests[request.part.partitions] += 1
        return await read_part(self, target, request, first)

    async with sealed_spread_stream(tmp_path, monkeypatch) as nodes:
        await count_events(nodes, 2)
        monkeypatch.setattr(Coordinator, "read_part", count_request)
        await nodes.stream(2, "s").take_snapshot(ALL_TIME)
        assert requests == {None: 1}, "only the sealed split is read"
        for query in AGGREGATES:
            only_part = (await nodes.stream(2, "s").aggregate(query)).table
            with monkeypatch.context() as patched:
                patched.setattr(TopicRead, "mark_empty", lambda *_: None)
                assert (await nodes.stream(2, "s").aggregate(query)).table == only_part

        leader = await nodes.wait_for_leader("s", 2)
        late = Record(0, 1_500, b"k", b'{"n": 1}')
        await partitions.append(leader.partition("s", 2), [late], now_ms=leader.now_ms())
        requests.clear()
        assert await count_events(nodes, 2) == len(nodes.rows["s"]) + 1
        assert requests.keys() == {None, (2,)}

        snapshot = await nodes.stream(2, "s").take_snapshot(ALL_TIME)
        (source,) = snapshot.scan_plan.sources
        monkeypatch.setattr(QuerySnapshots, "compute", None)
        table = await source._read.aggregate(AggregateQuery())
        assert table["count"].to_pylist() == [len(nodes.rows["s"]) + 1]
