"""Merging splits on three replicas: runs are copied before they are published, and the first merge wins."""

import asyncio
from pathlib import Path
from uuid import UUID

from sharding.api.topics import Topic
from sharding.cluster.catalog_commands import SetConfig
from sharding.streams.runs.transfer import FETCH_RUN
from store.jobs.run_merge_job import RunMergeJob
from store.runs.manifest import SplitManifest
from tests.sharding.streams.runs.test_transfer import find_manifest
from tests.sharding.streams.test_time_on_cluster import CONFIGS, Workload, check_queries, check_views
from tests.support.environments import merge_runs_in_thread
from tests.support.file_collection import collect_files
from tests.support.live_files import list_files
from tests.support.time_cluster import TimeCluster, time_cluster

NODES = (1, 2, 3)


async def append_and_seal(cluster: TimeCluster, topic: Topic, workload: Workload, count: int) -> None:
    for _ in range(count):
        await workload.append(cluster, topic, 2)
        await cluster.seal(topic)


async def run_merger(cluster: TimeCluster, node_id: int, topic: Topic) -> None:
    """Run the merger once the sealer, which has priority, is idle."""
    services = cluster.services[node_id]
    await cluster.until(lambda: not services.sealer.is_busy(topic.topic_id.bytes), what="nothing is being sealed")
    await services.run_merges.check()


def numbers(cluster: TimeCluster, node_id: int, topic: Topic) -> list[int]:
    return [split.manifest.number for split in cluster.local_topic(node_id, topic).history.splits]


def files(cluster: TimeCluster, node_id: int, topic: Topic) -> set[str]:
    root = cluster.memory.nodes[node_id].folder / "topics" / str(topic.topic_id)
    return {f"{path.parent.name}/{path.name}" for path in list_files(root)}


def published_files(cluster: TimeCluster, topic: Topic) -> set[str]:
    manifests = cluster.local_topic(1, topic).history.published
    return {f"{one.number}/{run.name}" for one in manifests for run in one.runs}


async def test_every_replica_has_the_merged_runs_and_then_only_them(tmp_path: Path) -> None:
    workload = Workload(31)
    async with time_cluster(tmp_path) as cluster:
        topic = await cluster.create(**CONFIGS)
        await append_and_seal(cluster, topic, workload, 9)
        cluster.memory.cut(3)
        await run_merger(cluster, 1, topic)
        assert numbers(cluster, 1, topic) == [*range(9)], "The merge must wait for the offline replica."
        cluster.memory.heal(3)
        await cluster.until(lambda: numbers(cluster, 3, topic) == [*range(9)], what="node 3 has its copies")
        await run_merger(cluster, 2, topic)
        assert numbers(cluster, 1, topic) == [*range(9)], "Only the topic's leader may merge."
        await run_merger(cluster, 1, topic)
        for node_id in NODES:
            await cluster.until(lambda node_id=node_id: numbers(cluster, node_id, topic) == [7, 8], what="merged")
        await check_queries(cluster, topic, workload)
        await check_views(cluster, topic, workload)
        for node_id in NODES:
            await cluster.until(
                lambda node_id=node_id: files(cluster, node_id, topic) == published_files(cluster, topic),
                what="the old files are deleted",
            )
        await cluster.stop(3)
        await cluster.start(3)
        await cluster.until(lambda: numbers(cluster, 3, topic) == [7, 8], what="node 3 has opened them again")
        await append_and_seal(cluster, topic, workload, 1)
        await check_queries(cluster, topic, workload)


async def test_every_replica_gets_the_files_with_an_index(tmp_path: Path) -> None:
    workload = Workload(34)
    async with time_cluster(tmp_path) as cluster:
        topic = await cluster.create(**CONFIGS)
        await append_and_seal(cluster, topic, workload, 2)
        await cluster.memory.nodes[3].submit(0, SetConfig(topic.topic_id.bytes, (("indexes", '["word"]'),)))
        await run_merger(cluster, 1, topic)
        for node_id in NODES:
            history = cluster.local_topic(node_id, topic).history
            await cluster.until(
                lambda history=history: [one.manifest.indexes for one in history.splits] == [["word"]] * 2,
                what="the replica has the new files",
            )
        await check_queries(cluster, topic, workload)


async def test_replica_serves_the_old_runs_until_it_has_the_new_ones(tmp_path: Path) -> None:
    workload = Workload(32)
    async with time_cluster(tmp_path) as cluster:
        topic = await cluster.create(**CONFIGS)
        await append_and_seal(cluster, topic, workload, 9)
        await cluster.until(lambda: numbers(cluster, 3, topic) == [*range(9)], what="node 3 has its copies")
        is_open = asyncio.Event()

        async def wait(_node: int, kind: int) -> None:
            if kind == FETCH_RUN.kind:
                await is_open.wait()

        # Simulate a node that became a replica only after the others had copied the runs.
        copies = cluster.services[1].copies
        spread = copies.replicate

        async def spread_to_two(manifest: SplitManifest, replicas: list[int], *, to_all: bool = False) -> None:
            await spread(manifest, [one for one in replicas if one != 3], to_all=to_all)

        copies.replicate = spread_to_two
        cluster.memory.nodes[3].peers.before_call = wait
        await run_merger(cluster, 1, topic)
        await cluster.until(
            lambda: len(cluster.local_topic(3, topic).history.published) == 2, what="node 3 has applied the change"
        )
        assert numbers(cluster, 3, topic) == [*range(9)]
        await check_queries(cluster, topic, workload)
        await cluster.services[3].collector.collect()
        await collect_files(cluster.services[3])
        await check_queries(cluster, topic, workload)
        is_open.set()
        await cluster.until(lambda: numbers(cluster, 3, topic) == [7, 8], what="node 3 has copied them")
        await check_queries(cluster, topic, workload)
        await cluster.until(
            lambda: files(cluster, 3, topic) == published_files(cluster, topic), what="the old files are deleted"
        )


async def test_merge_that_loses_the_race_changes_nothing(tmp_path: Path) -> None:
    workload, made = Workload(33), list[SplitManifest]()

    async def merge(job: RunMergeJob) -> SplitManifest:
        made.append(await merge_runs_in_thread(job))
        await cluster.memory.nodes[1].drop_runs(UUID(bytes=made[0].topic_id), 3)
        return made[-1]

    async with time_cluster(tmp_path, merge_runs=merge) as cluster:
        topic = await cluster.create(**CONFIGS)
        await append_and_seal(cluster, topic, workload, 9)
        await run_merger(cluster, 1, topic)
        assert len(made) == 1
        assert numbers(cluster, 1, topic) == [*range(3, 9)]
        assert find_manifest(cluster, 1, topic, 7).version == 1
        await cluster.until(
            lambda: files(cluster, 1, topic) == published_files(cluster, topic),
            what="the losing merge's files are deleted",
        )
