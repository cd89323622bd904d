"""A stream with several closed splits has them sealed on several nodes, with the same result as on one."""

import asyncio
from pathlib import Path

import anyio
import pytest

from oscompat.folders import find_paths
from sharding.streams.runs import parallel_sealer, seal_runner
from store.errors import JobError
from tests.support.file_collection import collect_files
from tests.support.query_cluster import SCHEMA
from tests.support.spread_cluster import spread_cluster

pytestmark = pytest.mark.virtual_time


class Jobs:
    """Records each seal job as (split, node), and holds it until its split's gate is set. `failing` nodes fail."""

    def __init__(self, monkeypatch, *held):
        self.started, self.finished, self.failing = [], [], set()
        self.gates = {number: asyncio.Event() for number in held}
        merge = seal_runner.SealRunner._merge

        async def hold_and_merge(runner, job):
            self.started.append(key := (job.number, runner._node.node_id))
            if (gate := self.gates.get(job.number)) is not None:
                with anyio.CancelScope(shield=key[1] != 1), anyio.fail_after(30):
                    await gate.wait()
            if key[1] in self.failing:
                (Path(job.folder) / f"{job.main_name}.tmp").touch()
                (Path(job.folder) / f".{job.main_name}.scratch").mkdir()
                raise JobError("The worker died.")
            manifest = await merge(runner, job)
            self.finished.append(key)
            return manifest

        monkeypatch.setattr(seal_runner.SealRunner, "_merge", hold_and_merge)


async def close_splits(nodes, topic, count):
    """Each split has late events, and carries others over into the next."""
    for first_ms in range(1_000, 1_000 * (count + 1), 1_000):
        await nodes.write("s", 10, first_ms, first_ms + 1_000)
        await nodes.tick("s", first_ms + 500)
        await nodes.write("s", 10, first_ms, first_ms + 1_000)
        await nodes[1].services.sealer.end_split(topic.topic_id.bytes)


async def wait_for_splits(nodes, count):
    await nodes.until(lambda: len(nodes.history(1, "s").published) == count, what=f"{count} splits are published")


def list_files(folder: Path, node_id):
    return find_paths(folder / f"node{node_id}" / "topics", "*/*/*")


@pytest.mark.parametrize(
    "replicas",
    [[[1], [2], [3]], pytest.param([[1, 2, 3], [2, 3, 1]], marks=pytest.mark.evidence)],
    ids=["spread", "whole"],
)
@pytest.mark.real_time
async def test_later_splits_are_sealed_on_other_nodes_and_published_in_order(tmp_path, monkeypatch, replicas):
    jobs = Jobs(monkeypatch, 0, 1)
    async with spread_cluster(tmp_path, 3) as nodes:
        topic = await nodes.create_on("s", replicas, schema=SCHEMA)
        await close_splits(nodes, topic, 4)
        await nodes.until(lambda: len(jobs.finished) == 2, what="the last two splits are sealed")
        assert jobs.started == [(0, 1), (1, 2), (2, 3), (3, 3)]
        assert not nodes.history(1, "s").published
        for gate in jobs.gates.values():
            gate.set()
        await wait_for_splits(nodes, 4)
        assert len(jobs.started) == 4
        assert all(part.carried_count for one in nodes.history(1, "s").published for part in one.parts)
        await nodes.check_views("s")
        await nodes.check_queries("s")
        assert [len(list_files(tmp_path, one)) for one in (1, 2, 3)] == [8 * (one in replicas[0]) for one in (1, 2, 3)]


async def test_a_failed_job_goes_to_another_node_and_a_wrong_start_is_sealed_again(tmp_path, monkeypatch):
    jobs = Jobs(monkeypatch, 0)
    jobs.failing.add(2)
    monkeypatch.setattr(parallel_sealer, "_find_carried_firsts", lambda _snapshots, tick: tick.cut)
    async with spread_cluster(tmp_path, 3) as nodes:
        topic = await nodes.create_on("s", [[1], [2], [3]], schema=SCHEMA)
        await close_splits(nodes, topic, 2)
        await nodes.until(lambda: jobs.finished, what="the second split is sealed")
        jobs.gates[0].set()
        await wait_for_splits(nodes, 2)
        assert jobs.started == [(0, 1), (1, 2), (1, 3), (1, 1)]
        await nodes.check_views("s")
        await nodes.check_queries("s")
        await nodes.until(lambda: [len(list_files(tmp_path, one)) for one in (1, 2, 3)] == [4, 0, 0])


async def test_a_stuck_node_does_not_stop_sealing_and_an_erasure_waits_for_its_files(tmp_path, monkeypatch):
    jobs = Jobs(monkeypatch, 0, 1)
    monkeypatch.setattr(seal_runner, "REMOTE_TIMEOUT_MS", 500)
    monkeypatch.setattr(seal_runner, "REMOTE_BYTES_PER_MS", 1 << 40)
    async with spread_cluster(tmp_path, 2) as nodes:
        topic = await nodes.create_on("s", [[1], [2]], schema=SCHEMA)
        await close_splits(nodes, topic, 2)
        await nodes.until(lambda: (1, 2) in jobs.started, what="node 2 has the second split")
        stuck = jobs.gates.pop(1)
        jobs.gates[0].set()
        await wait_for_splits(nodes, 2)
        assert jobs.finished == [(0, 1), (1, 1)]

        # Node 2 has a copy of partition 0's records, although it has never been a replica of it.
        find_stale = nodes[1].node.erasures.eraser.former_replicas.find
        assert await find_stale(topic.topic_id.bytes, {nodes[1].services.topics.all()[0].shards[0]: [1]}) == {2: True}
        await nodes.seal(topic)
        await nodes.erase_key("s", b"k3")
        stuck.set()
        await nodes.wait_until_erased("s")
        assert not list_files(tmp_path, 2)
        assert b"k3" not in nodes.list_stored_keys()
        await nodes.check_views("s")


async def test_a_backlog_survives_added_partitions_and_does_not_delay_the_erasure_of_sealed_records(
    tmp_path, monkeypatch
):
    jobs = Jobs(monkeypatch, 1, 2)
    async with spread_cluster(tmp_path, 2) as nodes:
        topic = await nodes.create_on("s", [[1], [2]], schema=SCHEMA)
        await nodes.write("s", 5, 0, 500)
        await nodes.seal(topic)
        await close_splits(nodes, topic, 3)
        await nodes.tick("s", 3_600)
        await nodes.until(lambda: len(jobs.started) == 3, what="both nodes have a job")
        assert not any(nodes[one].services.sealer.may_write_freed_records(topic.topic_id.bytes) for one in (1, 2))
        await nodes.node(1).topic_admin.create_partitions("s", 3, replicas=[[2]])
        await nodes.tick("s", 3_700)
        await nodes.until(lambda: nodes[1].services.topics.by_id[topic.topic_id.bytes].ledger.partition_count == 3)
        jobs.gates[2].set()
        await nodes.until(lambda: (3, 2) in jobs.finished, what="node 2 has sealed the last split")
        jobs.gates[1].set()
        await wait_for_splits(nodes, 4)
        assert len(jobs.started) == 4
        await nodes.check_views("s")


async def test_the_runs_of_a_node_that_crashed_while_sealing_are_deleted_without_any_copy(tmp_path, monkeypatch):
    async with spread_cluster(tmp_path, 2) as nodes:
        topic = await nodes.create_on("s", [[1], [2]], schema=SCHEMA)
        await close_splits(nodes, topic, 1)
        await nodes.until(lambda: nodes.history(2, "s").published)
        folder = tmp_path / "node2" / "topics" / str(topic.topic_id) / "0"
        folder.mkdir(parents=True)
        (folder / "main-12345.parquet").touch()
        monkeypatch.setattr(nodes[2].services.copies, "replicate", lambda *_, **__: pytest.fail("runs were copied"))
        await collect_files(nodes[2].services)
        await nodes.until(lambda: not list_files(tmp_path, 2), what="the leftover is deleted")
