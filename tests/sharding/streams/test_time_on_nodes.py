"""End-to-end tests of event time on full nodes, with real Raft groups, disks and elections."""

import asyncio
from pathlib import Path

import pytest

from sharding.api.topics import NewTopic, Topic
from sharding.errors import InvalidPartitionsError, NotLeaderError, TimedOutError
from store.index.tick_emission import ViewKind
from store.model.queries import EventsQuery
from tests.support.checksums import checksums
from tests.support.node_cluster import wall_ms
from tests.support.time_node import origin_of
from tests.support.time_nodes import TimeNodes, time_nodes

pytestmark = pytest.mark.virtual_time


CONFIGS = {"lateness_ms": "20", "idle_ms": "100", "tick_ms": "20"}


async def check_queries(nodes: TimeNodes, topic: Topic, events: list[tuple[int, int, int]]) -> None:
    for node_id in nodes.members:
        result = await nodes.query_events(node_id, topic, EventsQuery())
        found = [
            (row["_ts"], row["_partition"], row["_offset"]) async for rows in result.batches for row in rows.to_pylist()
        ]
        assert found == sorted(events), f"node {node_id}"


async def check_views(nodes: TimeNodes, topic: Topic, before: dict | None = None) -> dict:
    shown = {(ViewKind.TIME, 0): await nodes.read(topic, ViewKind.TIME)}
    for index in range(topic.partition_count):
        shown[ViewKind.KEYED, index] = await nodes.read(topic, ViewKind.KEYED, index)
    for asked, rows in shown.items():
        assert [row.offset for row in rows] == list(range(len(rows)))
        if before is not None:
            known = before.get(asked, [])
            assert rows[: len(known)] == known
    return shown


@pytest.mark.flow
@pytest.mark.real_time
async def test_inserts_queries_views_and_runs_work_on_any_node_across_a_leader_failure(tmp_path: Path) -> None:
    async with time_nodes(tmp_path) as nodes:
        topic = await nodes.create(**CONFIGS)
        events = []
        for node_id in nodes.members:
            events += await nodes.insert(node_id, topic, [wall_ms() + i for i in range(50)])
        assert {partition for _, partition, _ in events} == {0, 1, 2}
        await check_queries(nodes, topic, events)
        await nodes.settle(topic)
        before = await check_views(nodes, topic)
        assert sorted(origin_of(row)[0] for row in before[ViewKind.TIME, 0]) == sorted(events)

        leader = (await nodes.wait_for_leader(topic, 0)).node_id
        other = next(one for one in nodes.members if one != leader)
        with pytest.raises(NotLeaderError):
            await nodes.node(other).streams.get("t").seal()
        split = await nodes.seal(topic)
        assert (split.number, split.state, split.count) == (0, "historic", len(events))
        for node_id in nodes.members:
            folder = tmp_path / f"node{node_id}" / "topics" / str(topic.topic_id) / "0"
            # A node that was not in the majority that stored the runs copies them afterwards.
            await nodes.until(lambda folder=folder: checksums(folder) == split.sha256, what=f"runs on node {node_id}")
        await check_queries(nodes, topic, events)
        before = await check_views(nodes, topic, before)

        await nodes.crash(leader)
        for node_id in nodes.members:
            events += await nodes.insert(node_id, topic, [wall_ms() + i for i in range(20)])
        await check_queries(nodes, topic, events)
        await nodes.settle(topic)
        before = await check_views(nodes, topic, before)
        assert len(before[ViewKind.TIME, 0]) == len(events)

        split = await nodes.seal(topic)
        assert split.number == 1
        await nodes.start(leader)
        held = lambda: nodes[leader].services.topics.by_id.get(topic.topic_id.bytes)  # noqa: E731 - read again each time
        await nodes.until(lambda: held() is not None and len(held().historic) == 2, what="the runs are copied")
        await check_queries(nodes, topic, events)
        await nodes.settle(topic)
        after = await check_views(nodes, topic, before)
        assert len(after[ViewKind.TIME, 0]) == len(events)


@pytest.mark.system
async def test_streams_resume_after_a_full_cluster_restart(tmp_path: Path) -> None:
    async with time_nodes(tmp_path) as nodes:
        topic = await nodes.create(**CONFIGS)
        events = await nodes.insert(2, topic, [wall_ms() + i for i in range(30)])
        await nodes.seal(topic)
        events += await nodes.insert(3, topic, [wall_ms() + i for i in range(30)])
        await nodes.settle(topic)
        before = await check_views(nodes, topic)
        for node_id in (1, 2, 3):
            await nodes.stop(node_id)
        await nodes.start(1, 2, 3)
        await asyncio.gather(*(nodes.wait_for_leader(topic, index) for index in range(3)))
        await check_queries(nodes, topic, events)
        await nodes.settle(topic)
        await check_views(nodes, topic, before)


async def add_partitions(nodes: TimeNodes, node_id: int, count: int) -> Topic:
    """Add partitions like a client that retries and may find that its first request succeeded."""
    while True:
        try:
            await nodes.node(node_id).topic_admin.create_partitions("t", count)
        except NotLeaderError, TimedOutError:
            await asyncio.sleep(0.02)
        except InvalidPartitionsError:
            break
    topic = nodes.node(node_id).topics.get("t")
    assert topic.partition_count == count
    await asyncio.gather(*(nodes.wait_for_leader(topic, index) for index in range(count)))
    return topic


async def test_partitions_are_added_under_load_and_during_a_leader_failure(tmp_path: Path) -> None:
    async with time_nodes(tmp_path) as nodes:
        topic = await nodes.create(partitions=2, **CONFIGS)
        leader = (await nodes.wait_for_leader(topic, 0)).node_id
        others = [one for one in nodes.members if one != leader]
        events = await nodes.insert(leader, topic, [wall_ms() + i for i in range(50)])
        await nodes.settle(topic)
        before = await check_views(nodes, topic)
        is_over = False

        async def write(node_id: int) -> None:
            while not is_over:
                events.extend(await nodes.insert(node_id, nodes.node(node_id).topics.get("t"), [wall_ms()] * 3))

        async def run_queries(node_id: int) -> None:
            while not is_over:
                known = set(events)
                result = await nodes.query_events(node_id, topic, EventsQuery())
                found = [
                    (row["_ts"], row["_partition"], row["_offset"])
                    async for rows in result.batches
                    for row in rows.to_pylist()
                ]
                assert found == sorted(set(found))
                assert known <= set(found), f"Node {node_id} is missing acknowledged events."

        working = [asyncio.ensure_future(work(one)) for one in nodes.members for work in (write, run_queries)]
        sealing = asyncio.ensure_future(nodes.seal(topic))
        topic = await add_partitions(nodes, others[0], 5)
        await sealing
        await nodes.until(lambda: {partition for _, partition, _ in events} == {*range(5)}, what="events everywhere")
        is_over = True
        await asyncio.gather(*working)
        await check_queries(nodes, topic, events)
        await nodes.settle(topic)
        before = await check_views(nodes, topic, before)
        assert sorted(origin_of(row)[0] for row in before[ViewKind.TIME, 0]) == sorted(events)

        growing = asyncio.ensure_future(add_partitions(nodes, others[1], 7))
        await nodes.crash(leader)
        topic = await growing
        events += await nodes.insert(others[0], topic, [wall_ms() + i for i in range(60)])
        await nodes.seal(topic)
        await nodes.start(leader)
        await nodes.settle(topic)
        await check_queries(nodes, topic, events)
        after = await check_views(nodes, topic, before)
        assert sorted(origin_of(row)[0] for row in after[ViewKind.TIME, 0]) == sorted(events)


async def test_a_view_has_bounds_on_nodes_that_hold_its_topic_and_none_elsewhere(tmp_path: Path) -> None:
    async with time_nodes(tmp_path) as nodes:
        await nodes.node(1).topic_admin.create_topic(
            NewTopic(name="t", partitions=1, replication_factor=1, configs={"view.enabled": "true"})
        )
        await nodes.until(lambda: all(member.node.catalog.find_topic("t") for member in nodes.running), what="t")
        holder = (await nodes.wait_for_leader("t")).node_id
        for node_id in nodes.members:
            node = nodes.node(node_id)
            found = node.partitions.get_offset_range(node.topics.get("t.__time"), 0)
            assert found == ((0, 0) if node_id == holder else None)
