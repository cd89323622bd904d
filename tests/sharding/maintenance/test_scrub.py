"""Scrubbing: bit flips in a running replica's files are detected and repaired from another, without data loss."""

import asyncio
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from pathlib import Path

import pytest

from raft.interfaces import GroupId
from raft.storage.check import check_group
from raft.storage.disk import LocalDisk
from sharding.api.partitions import FetchResult
from sharding.api.topics import NewTopic, Topic
from sharding.maintenance.repair import FileKind
from sharding.maintenance.scrub import ScrubProgress, ScrubSettings
from store.errors import DamagedPackError
from store.jobs.verification import check_pack
from store.model.events import Record
from store.packs.directory import PackCache
from store.records.batches import Producer
from tests.sharding.packs.test_packer import read_records
from tests.sharding.packs.test_packer_on_nodes import PackingCluster, first_log_offset, read_keys, read_values, write
from tests.support.node_cluster import NodeInstance
from tests.support.partitions import all_records, append

pytestmark = pytest.mark.virtual_time


COUNT = 70


class ScrubbedCluster(PackingCluster):
    """A cluster that scrubs only when the test requests it."""

    def _node_options(self, node_id: int) -> dict[str, object]:
        folder = Path(f"{self.folder}/node{node_id}")
        scrub = ScrubSettings(
            packs=folder / "packs", progress=folder / "scrub.json", days=0, bytes_per_s=0, check_ms=5, retry_ms=50
        )
        choices = super()._node_options(node_id)
        packing = replace(choices["packing"], log_bytes_max=48_000, log_keep_bytes=24_000, job_bytes_max=20_000)
        return {**choices, "packing": packing, "scrub": scrub}


@asynccontextmanager
async def packed_cluster(folder: Path) -> AsyncIterator[tuple[ScrubbedCluster, Topic]]:
    """Start three nodes whose logs have been packed and truncated."""
    cluster = ScrubbedCluster(folder=folder)
    try:
        await cluster.start(1, 2, 3)
        topic = await cluster.node(1).topic_admin.create_topic(NewTopic(name="t", partitions=2, replication_factor=3))
        for first in range(0, COUNT, 10):
            await write(cluster, topic, first, first + 10)
            await cluster.until_settled()
        await cluster.until(
            lambda: all(first_log_offset(member, topic) > 5 for member in cluster.running),
            what="the logs are truncated",
        )
        yield cluster, topic
    finally:
        await cluster.close()


def flip(path: Path, rng: random.Random, first: int = 0, end: int | None = None) -> None:
    content = bytearray(path.read_bytes())
    place = rng.randrange(first, len(content) if end is None else end)
    content[place] ^= 1 << rng.randrange(8)
    with path.open("r+b") as file:
        file.seek(place)
        file.write(content[place : place + 1])


def packs(member: NodeInstance) -> list[Path]:
    return [path for shard in member.node.shards.values() for path, _ in shard.history.files()]


def closed_segments(member: NodeInstance) -> list[tuple[Path, int]]:
    """Return the closed segments, each with the position where its entries end."""
    groups = [shard.group for shard in member.node.shards.values()]
    return [(Path(group.segment_path(first)), 4096 + size) for group in groups for first, size in group.segments()[:-1]]


def checkpoints(member: NodeInstance) -> list[Path]:
    folders = {Path(shard.group.segment_path(1)).parent for shard in member.node.shards.values()}
    return [path for folder in folders for path in folder.glob("checkpoint*") if path.suffix != ".new"]


async def scrub(member: NodeInstance) -> None:
    await member.node.maintenance.scrubber.run_pass(ScrubProgress(0))


async def check_all(cluster: ScrubbedCluster, topic: Topic) -> None:
    wanted = [[*range(index, COUNT, 2)] for index in range(2)]
    await cluster.until_settled()
    for member in cluster.running:
        assert [await read_values(member, topic, index) for index in range(2)] == wanted, f"node {member.node_id}"


def check_files(folder: Path) -> None:
    """Check the files of a stopped node."""
    for group in (folder / "shards").iterdir():
        report = check_group(LocalDisk(), str(group), GroupId(int(group.name)))
        assert [finding for finding in report.findings if finding.is_damage] == []
    assert [finding for path in folder.rglob("*.pack") for finding in check_pack(path)] == []


async def produce(cluster: ScrubbedCluster, stop: asyncio.Event) -> list[bytes]:
    sent: list[bytes] = []
    while not stop.is_set():
        sent.append(b"%d" % len(sent))
        await cluster.append("live", sent[-1], producer=Producer(8, 0, len(sent) - 1))
        if len(sent) % 10 == 0:
            await cluster.until_settled()
    return sent


@pytest.mark.parametrize("replicas", [pytest.param((1,), marks=pytest.mark.evidence), (2, 3)])
@pytest.mark.real_time
async def test_bit_flips_in_every_kind_of_file_are_repaired_under_load(
    tmp_path: Path, replicas: tuple[int, ...]
) -> None:
    rng = random.Random(len(replicas))
    async with packed_cluster(tmp_path) as (cluster, topic):
        live = await cluster.node(1).topic_admin.create_topic(NewTopic(name="live", replication_factor=3))
        stop = asyncio.Event()
        producing = asyncio.ensure_future(produce(cluster, stop))
        for node_id in replicas:
            member = cluster[node_id]
            # Avoid damaging the same data on two of the three nodes, which could leave no intact copy.
            for path in packs(member)[node_id % 2 :: 2]:
                flip(path, rng)
            for path, end in closed_segments(member)[node_id % 2 :: 4]:
                with suppress(FileNotFoundError):  # A thread deletes packed segments.
                    flip(path, rng, 4096, end)
            flip(checkpoints(member)[0], rng)
        for node_id in replicas:
            scrubber, before = cluster.node(node_id).maintenance.scrubber, None
            # Records that were in a log in the meantime are now in a pack.
            while before != (before := scrubber.count_repaired()):
                await scrub(cluster[node_id])
            assert before[FileKind.PACK] > 0
            assert scrubber.list_damage() == []
        stop.set()
        sent = await producing
        await check_all(cluster, topic)
        assert [record.value for record in await read_records(cluster.leader(live).partition(live))] == sent
        for node_id in replicas:
            await cluster.stop(node_id)
            check_files(tmp_path / f"node{node_id}")
            await cluster.start(node_id)
        await check_all(cluster, topic)


async def test_reader_that_hits_damage_waits_for_the_repair(tmp_path: Path) -> None:
    rng = random.Random(3)
    async with packed_cluster(tmp_path) as (cluster, topic):
        for index in range(2):
            leader = cluster.leader(topic, index)
            for path in packs(leader):
                flip(path, rng, 140, 200)
            shard = leader.node.partitions.get(topic, index).shard
            shard.history.cache = PackCache()
            fetched = leader.node.partitions.get(topic, index).read(0, 1 << 20)
            assert not isinstance(fetched, FetchResult)
            found = [record.offset for view in (await fetched).records for record in all_records(view)]
            # A fetch ends with its pack, whose size depends on when it was written.
            assert found
            assert found == [*range(len(found))]


async def test_pack_that_cannot_be_opened_at_startup_is_copied_from_another_replica(tmp_path: Path) -> None:
    async with packed_cluster(tmp_path) as (cluster, topic):
        lost = packs(cluster[3])
        await cluster.stop(3)
        for path in lost:
            path.write_bytes(path.read_bytes()[:100])
        await cluster.start(3)
        scrubber = cluster.node(3).maintenance.scrubber

        def is_truncated(path: Path) -> bool:
            with suppress(FileNotFoundError):  # A thread deletes the unreadable packs.
                return path.stat().st_size == 100
            return False

        await cluster.until(lambda: not any(map(is_truncated, lost)), what="they are replaced")
        await cluster.until_settled()
        await check_all(cluster, topic)
        assert scrubber.list_damage() == []
        await cluster.stop(3)
        check_files(tmp_path / "node3")


async def test_single_node_reports_lost_records_and_moves_the_log_start_past_them(tmp_path: Path) -> None:
    cluster = ScrubbedCluster(1, folder=tmp_path)
    try:
        await cluster.start(1)
        member = cluster[1]
        topic = await member.node.topic_admin.create_topic(NewTopic(name="t", partitions=2))
        await write(cluster, topic, 0, COUNT)
        await cluster.until(lambda: first_log_offset(member, topic) > 5, what="the log is truncated")
        flip(packs(member)[0], random.Random(1), 140, 200)
        segment, _ = closed_segments(member)[-1]
        flip(segment, random.Random(1), 5_000, 6_000)
        scrubber = member.node.maintenance.scrubber
        # A newer checkpoint may replace the damaged one before the scrub.
        while not scrubber.count_repaired()[FileKind.CHECKPOINT]:
            flip(checkpoints(member)[0], random.Random(2))
            await scrub(member)
        assert scrubber.count_damaged() == dict.fromkeys(FileKind, 0) | {FileKind.LOG: 1, FileKind.PACK: 1}
        described = await member.node.cluster.describe()
        assert [one.kind for one in described.damages] == ["log", "pack"]
        assert all("t-" in one.what and "offsets" in one.what for one in described.damages)
        (damage,) = [one for one in scrubber.list_damage() if one.item.kind is FileKind.PACK]
        (lost,) = damage.lost
        partition = member.node.partitions.get(topic, lost.partition)
        with pytest.raises(DamagedPackError):
            await partition.read(lost.first_offset, 1 << 20)
        await partition.raise_log_start(lost.end_offset)
        assert scrubber.count_damaged()[FileKind.PACK] == 0
        assert len(await read_records(partition)) == COUNT // 2 - lost.end_offset
    finally:
        await cluster.close()


async def test_compacted_pack_is_repaired_although_other_replicas_have_compacted_more(tmp_path: Path) -> None:
    cluster = ScrubbedCluster(folder=tmp_path)
    try:
        await cluster.start(1, 2, 3)
        configs = {"cleanup.policy": "compact", "max.compaction.lag.ms": "1"}
        topic = await cluster.node(1).topic_admin.create_topic(
            NewTopic(name="t", replication_factor=3, configs=configs)
        )
        leader = await cluster.wait_for_leader(topic)
        shard_id = leader.node.catalog.topics[topic.topic_id.bytes].shards[0]

        async def write_and_compact(value: bytes, *members: int) -> None:
            for number in range(20):
                row = Record(0, cluster.wall.now_ms(), b"%d" % number, value * 1000)
                await append(leader.partition(topic), [row], now_ms=cluster.wall.now_ms())
            await cluster.until_equal(shard_id)
            cluster.wall.advance(200_000)
            for node_id in members:
                await cluster.node(node_id).maintenance.packer.rewriter.rewrite_due()

        await write_and_compact(b"1", 1, 2, 3)
        await write_and_compact(b"2", 2, 3)
        (path,) = packs(cluster[1])
        flip(path, random.Random(1), 140, 200)
        await scrub(cluster[1])
        assert cluster.node(1).maintenance.scrubber.list_damage() == []
        assert await read_keys(cluster[1], topic) == {b"%d" % number: 20 + number for number in range(20)}
        await cluster.stop(1)
        check_files(tmp_path / "node1")
    finally:
        await cluster.close()
