"""Disk budget on nodes with simulated free space: leader transfer, rejected writes and usage reports."""

import asyncio
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace
from uuid import uuid4

import pytest

from sharding.api.topics import NewTopic, Topic
from sharding.errors import SealingError, StorageFullError
from sharding.maintenance.disk_budget import DiskSettings
from sharding.maintenance.disk_messages import NODE_LABEL, UsageEntry, make_advice
from sharding.maintenance.disk_rules import DiskSpace, DiskState, limit_space
from sharding.maintenance.disk_usage import (
    TopicFacts,
    UsageKind,
    UsageReason,
    measure_space,
    measure_used_bytes,
    scan_disk_usage,
)
from sharding.streams.runs.tick_copies import TICKS_NAME
from store.model.events import Record
from tests.sharding.access.samples import acl
from tests.support.fake_clock import FakeClock
from tests.support.node_cluster import NodeCluster, NodeInstance, wall_ms
from tests.support.partitions import append
from tests.support.time_node import time_node
from tests.support.time_nodes import SCHEMA

pytestmark = pytest.mark.virtual_time


DAY_MS = 86_400_000
ROOMY, SHORT, FULL = (DiskSpace(1000, free) for free in (900, 150, 50))


class MeasuredCluster(NodeCluster):
    """A cluster where the test sets each node's disk space (`spaces`) and clock offset (`ahead_ms`)."""

    def __init__(self, folder: Path, size: int) -> None:
        super().__init__(size, folder=folder, balance_ms=100)
        self.spaces = dict.fromkeys(self.disks, ROOMY)
        self.ahead_ms = dict.fromkeys(self.disks, 0)

    def _node_options(self, node_id: int) -> dict[str, object]:
        folder = Path(f"{self.folder}/node{node_id}")
        folder.mkdir(exist_ok=True)
        budget = DiskSettings(folder=folder, reserve_bytes=100, measure=lambda _: self.spaces[node_id])
        return {
            **super()._node_options(node_id),
            "budget": budget,
            "has_own_clock": True,
            "now_ms": lambda: wall_ms() + self.ahead_ms[node_id],
        }

    def leader_and_rejection(self, topic: Topic) -> tuple[NodeInstance, str]:
        """Return the leader of the topic's partition, and its reason for rejecting records, if any."""
        leader = self.leader(topic)
        return leader, leader.node.shards[leader.node.catalog.topics[topic.topic_id.bytes].shards[0]].disk_error


@asynccontextmanager
async def start_cluster(folder: Path, size: int):
    cluster = MeasuredCluster(folder, size)
    try:
        await cluster.start(*cluster.disks)
        yield cluster
    finally:
        await cluster.close()


@pytest.mark.parametrize(("bytes_max", "total_bytes"), [(0, 900), (2_400, 900), (800, 800)])
async def test_balancing_does_not_count_reserved_blocks_as_used(tmp_path, monkeypatch, bytes_max, total_bytes):
    monkeypatch.setattr("shutil.disk_usage", lambda _: SimpleNamespace(total=2_500, used=500, free=400))
    async with start_cluster(tmp_path, 1) as cluster:
        cluster.spaces[1] = limit_space(measure_space(tmp_path), 0, bytes_max)
        await asyncio.sleep(40)
        status = await cluster.node(1).balancer.describe()
        assert [(one.disk_used_bytes, one.disk_total_bytes) for one in status.nodes] == [
            (total_bytes - 400, total_bytes)
        ]


async def test_clock_jump_on_one_node_deletes_nothing(tmp_path: Path) -> None:
    async with start_cluster(tmp_path, 3) as cluster:
        configs = {"retention.ms": str(7 * DAY_MS)}
        topic = await cluster.node(1).topic_admin.create_topic(
            NewTopic(name="t", replication_factor=3, configs=configs)
        )
        await cluster.append(topic, b"1")
        leader = await cluster.wait_for_leader(topic)
        await leader.node.storage.describe_disks()
        cluster.ahead_ms[leader.node_id] = 365 * DAY_MS
        await leader.node.maintenance.retention.expire_all()
        assert leader.partition(topic).log_start == 0
        cluster.ahead_ms = dict.fromkeys(cluster.disks, 8 * DAY_MS)
        await leader.node.storage.describe_disks()
        await leader.node.maintenance.retention.expire_all()
        assert leader.partition(topic).log_start == 1, "The record must expire once all clocks agree."


async def test_one_full_node_transfers_leadership_and_two_reject_records(tmp_path: Path) -> None:
    async with start_cluster(tmp_path, 3) as cluster:
        topic = await cluster.node(1).topic_admin.create_topic(NewTopic(name="t", replication_factor=3))
        await cluster.append(topic, b"1")
        first = (await cluster.wait_for_leader(topic)).node_id
        cluster.spaces[first] = FULL

        def is_led_elsewhere() -> bool:
            try:
                return cluster.leader(topic).node_id != first
            except LookupError:
                return False

        await cluster.until(is_led_elsewhere, what="another node leads")
        for _ in range(20):
            await cluster.append(topic, b"2")
            await asyncio.sleep(0.02)
        second, refusal = cluster.leader_and_rejection(topic)
        assert second.node_id != first, "Leadership must not return to a node with a full disk."
        assert not refusal

        third = ({1, 2, 3} - {first, second.node_id}).pop()
        cluster.spaces[third] = FULL
        await cluster.until(lambda: cluster.leader_and_rejection(topic)[1], what="records are rejected")
        with pytest.raises(StorageFullError, match=f"full on nodes {min(first, third)}, {max(first, third)},"):
            await cluster.append(topic, b"3")
        described = {one.node_id: DiskState(one.state) for one in await second.node.storage.describe_disks()}
        assert described == {first: DiskState.FULL, second.node_id: DiskState.ROOMY, third: DiskState.FULL}

        cluster.spaces[third] = SHORT
        await cluster.until(lambda: not cluster.leader_and_rejection(topic)[1], what="records are accepted again")
        await cluster.append(topic, b"4")


async def test_with_acls_the_error_of_a_full_disk_names_no_topic(tmp_path: Path) -> None:
    async with start_cluster(tmp_path, 1) as cluster:
        node = cluster.node(1)
        topic = await node.topic_admin.create_topic(NewTopic(name="payroll"))
        await cluster.append(topic, b"1")
        cluster.spaces[1] = FULL
        await node.storage.describe_disks()
        await cluster.until(
            lambda: "payroll" in cluster.leader_and_rejection(topic)[1], what="the largest topic is named"
        )
        await node.access.add_acls([acl()])
        await cluster.until(lambda: "payroll" not in cluster.leader_and_rejection(topic)[1], what="no topic is named")
        assert "disk is full" in cluster.leader_and_rejection(topic)[1]


async def test_disk_usage_is_reported_by_topic_and_partition(tmp_path: Path) -> None:
    async with start_cluster(tmp_path, 1) as cluster:
        node = cluster.node(1)
        topic = await node.topic_admin.create_topic(NewTopic(name="t", partitions=2, configs={"retention.ms": "1000"}))
        await cluster.append(topic, bytes(5_000), index=1)
        holdings = await node.maintenance.disk.scan_usage()
        assert 5_000 < holdings.by_category["t", UsageKind.LOG, UsageReason.UNPACKED] < 5_200
        assert holdings.rank_topics() == [("t", holdings.by_category["t", UsageKind.LOG, UsageReason.UNPACKED])]
        stored = await node.storage.stored_bytes()
        assert [stored[topic.topic_id, index] for index in range(2)] == [0, holdings.rank_topics()[0][1]]
        cluster.spaces[1] = FULL
        await cluster.until(lambda: cluster.leader_and_rejection(topic)[1], what="records are rejected")
        await cluster.until(
            lambda: "t with 5.0 KiB (kept 1 second)" in cluster.leader_and_rejection(topic)[1], what="the reason"
        )
        await node.topic_admin.delete_topic("t")
        holdings = await node.maintenance.disk.scan_usage()
        assert holdings.rank_topics() == []


@pytest.mark.real_time
async def test_nearly_full_disk_is_sealed_only_where_that_frees_space(tmp_path: Path) -> None:
    clock, spaces = FakeClock(), [ROOMY]
    budget = DiskSettings(folder=tmp_path, reserve_bytes=100, measure=lambda _: spaces[0])
    async with time_node(tmp_path, clock, budget=budget) as node:
        for name, configs in (("kept", {}), ("expires", {"retention.ms": "1000"})):
            topic = await node.node.topic_admin.create_topic(NewTopic(name=name, schema=SCHEMA, configs=configs))
            row = Record(0, clock.now_ms(), None, b"{}")
            await append(node.node.partitions.get(topic, 0), [row], now_ms=clock.now_ms())
        spaces[0] = SHORT
        await node.until(lambda: node.node.maintenance.disk.state is DiskState.SHORT, what="the disk is nearly full")
        assert (await node.seal(node.node.topics.get("expires"))).count == 1
        with pytest.raises(SealingError, match="disk is nearly full"):
            await node.seal(node.node.topics.get("kept"))
        spaces[0] = ROOMY
        await node.until(
            lambda: node.node.streams.get("kept").splits()[0].state == "historic", what="the split is sealed"
        )


def test_merge_inputs_are_counted_once_while_any_link_exists(tmp_path: Path) -> None:
    def measure_usage() -> tuple[int, int]:
        return measure_used_bytes(tmp_path), sum(scan_disk_usage(tmp_path, {}, {}).by_category.values())

    segment, held = tmp_path / "shards/1/segment", tmp_path / "topics/t/0/.main.parquet.input"
    for folder in (segment.parent, held):
        folder.mkdir(parents=True)
    segment.write_bytes(b"x" * 100_000)
    alone = measure_usage()
    assert alone[0] == alone[1] >= 100_000
    (held / "0").hardlink_to(segment)
    assert measure_usage() == alone
    segment.unlink()
    assert measure_usage() == alone


def test_tick_copies_count_for_their_topic_and_as_dead_once_it_is_deleted(tmp_path: Path) -> None:
    topic_id = uuid4()
    (tmp_path / TICKS_NAME).mkdir()
    (tmp_path / TICKS_NAME / f"{topic_id.hex}.0.ab").write_bytes(b"x" * 100_000)
    size = measure_used_bytes(tmp_path)
    usage = scan_disk_usage(tmp_path, {}, {topic_id.bytes: TopicFacts("t")})
    assert usage.summarize() == {("t", UsageKind.RUN, UsageReason.RETAINED): size}
    assert scan_disk_usage(tmp_path, {}, {}).summarize() == {(NODE_LABEL, UsageKind.RUN, UsageReason.DEAD): size}


def test_an_exported_link_counts_once_and_as_an_export_when_its_run_is_gone(tmp_path: Path) -> None:
    def measure_usage() -> tuple[int, dict[UsageReason, int]]:
        places = scan_disk_usage(tmp_path, {}, {topic_id.bytes: TopicFacts("t")}).summarize()
        return measure_used_bytes(tmp_path), {why: size for (topic, _, why), size in places.items() if topic == "t"}

    topic_id = uuid4()
    run, link = tmp_path / f"topics/{topic_id}/0/main.parquet", tmp_path / f"exports/{topic_id}/t/0-main.parquet"
    for path in (run, link):
        path.parent.mkdir(parents=True)
    run.write_bytes(b"x" * 100_000)
    size = measure_used_bytes(tmp_path)
    link.hardlink_to(run)
    assert measure_usage() == (size, {UsageReason.RETAINED: size})
    run.unlink()
    assert measure_usage() == (size, {UsageReason.EXPORTED: size})
    (line,) = make_advice([UsageEntry("t", UsageKind.RUN, UsageReason.EXPORTED, size)])
    assert "timesplit export iceberg t" in line
