"""Split retention on every replica, including one that was offline and has not copied the runs yet."""

import asyncio
from pathlib import Path

from sharding.streams.runs.transfer import FETCH_RUN
from tests.sharding.streams.runs.test_transfer import folder_of
from tests.sharding.streams.test_time_on_cluster import CONFIGS, Workload, check_queries
from tests.support.time_cluster import time_cluster


async def test_returning_replica_starts_at_the_same_split_as_the_others(tmp_path: Path) -> None:
    workload = Workload(21)
    async with time_cluster(tmp_path) as cluster:
        topic = await cluster.create(**CONFIGS, history_retention_bytes="0")
        await workload.append(cluster, topic)
        await cluster.seal(topic)
        cluster.memory.cut(3)
        for _ in range(2):
            await workload.append(cluster, topic)
            await cluster.seal(topic)
        dropped = cluster.local_topic(1, topic).history.published[1]
        await cluster.services[1].expiry.check()
        workload.events = [event for event in workload.events if not dropped.seals(event[1], event[2], event[0])]
        assert workload.events

        is_open = asyncio.Event()

        async def wait(_node: int, kind: int) -> None:
            if kind == FETCH_RUN.kind:
                await is_open.wait()

        cluster.memory.nodes[3].peers.before_call = wait
        cluster.memory.heal(3)
        await cluster.until(
            lambda: len(cluster.local_topic(3, topic).history.published) == 1, what="node 3 has applied the change"
        )
        history = cluster.local_topic(3, topic).history
        assert [*history.splits] == []
        await check_queries(cluster, topic, workload)
        is_open.set()
        await cluster.until(lambda: len(history.splits) == 1, what="node 3 has its copies")
        await check_queries(cluster, topic, workload)
        for node_id in (1, 2, 3):
            folder = folder_of(cluster, node_id, topic, 2).parent
            await cluster.until(
                lambda folder=folder: {one.name for one in folder.iterdir()} == {"2"}, what="the files are deleted"
            )
        await workload.append(cluster, topic)
        await cluster.seal(topic)
        await check_queries(cluster, topic, workload)
