"""Log compaction on a node: readers always get the newest value of each key, whatever runs in the background."""

import random
from pathlib import Path
from unittest.mock import patch

import pytest

from sharding.api.topics import NewTopic, Topic
from sharding.cluster.catalog import Catalog, ManifestRecord, TopicRecord
from sharding.cluster.catalog_commands import SetConfig
from sharding.errors import InvalidRecordError, InvalidRequestError, PolicyViolationError
from sharding.packs.compactor import MIB, RewritePlan, RewriteRules, _packs_by_topic, _plan_merge, choose_merge_range
from sharding.shards.commands.transactions import Begin, Mark
from sharding.shards.open_transactions import OpenTransaction
from store.model.events import Record
from store.model.queries import EventsQuery
from store.packs.directory import PackHistory
from store.packs.names import PackName
from store.packs.writer import ArrivedBatch, PackWriter, build_frames
from store.records.batches import NO_PRODUCER, Producer, build_marker, encode_batch, split_batches
from tests.sharding.packs.test_packer import packing_node, read_records
from tests.sharding.streams.test_streams import CONFIGS, query_events
from tests.support.fake_clock import FakeClock
from tests.support.file_collection import collect_files
from tests.support.live_files import list_files
from tests.support.node_cluster import NodeInstance
from tests.support.partitions import append
from tests.support.polling import until_true
from tests.support.services import pause_service
from tests.support.tiers import sampled
from tests.support.time_node import TimeNode

pytestmark = pytest.mark.virtual_time


MINUTE = 60_000
SOON = {"cleanup.policy": "compact", "max.compaction.lag.ms": "1"}


class Table:
    """The records written to a topic, and the key-value table that they produce."""

    def __init__(self, seed: int, partitions: int = 2) -> None:
        self.rng = random.Random(seed)
        self.rows: list[list[Record]] = [[] for _ in range(partitions)]

    def newest(self, partition: int) -> dict[bytes, bytes]:
        return table_of(self.rows[partition])

    async def append(self, node: TimeNode, topic: Topic, count: int) -> None:
        for _ in range(count):
            index = self.rng.randrange(len(self.rows))
            base, now_ms = len(self.rows[index]), node.clock.now_ms()
            rows = [
                Record(
                    at,
                    now_ms - self.rng.randrange(100),
                    b"k%d" % self.rng.randrange(12),
                    None if self.rng.random() < 0.2 else b"%d " % (base + at) * 30,
                )
                for at in range(self.rng.randint(1, 9))
            ]
            done = await append(node.node.partitions.get(topic, index), rows, now_ms=now_ms)
            assert done.base_offset == base
            self.rows[index] += [row._replace(offset=base + row.offset) for row in rows]
            node.clock.advance(self.rng.choice([1, 1000, MINUTE]))

    async def check(self, node: TimeNode, topic: Topic) -> int:
        """Check the topic against the table, and return the number of remaining records."""
        count = 0
        for index, written in enumerate(self.rows):
            partition = node.node.partitions.get(topic, index)
            found = await read_records(partition)
            count += len(found)
            assert found == [written[row.offset] for row in found]
            assert table_of(found) == self.newest(index)
            young = [row for row in written if row.timestamp_ms > node.clock.now_ms() - MINUTE]
            assert found[len(found) - len(young) :] == young
            assert found[-1:] == written[-1:]
            for row in self.rng.sample(found, min(4, len(found))):
                at = await partition.find_offset_by_time(row.timestamp_ms)
                assert at.offset == next(one.offset for one in found if one.timestamp_ms >= row.timestamp_ms)
            if found:
                latest = await partition.find_max_timestamp()
                greatest = max(row.timestamp_ms for row in found)
                assert latest.offset == next(row.offset for row in found if row.timestamp_ms == greatest)
        return count


def table_of(rows: list[Record]) -> dict[bytes, bytes]:
    table: dict[bytes, bytes] = {}
    for row in rows:
        if row.value is None:
            table.pop(row.key, None)
        else:
            table[row.key] = row.value
    return table


@pytest.mark.parametrize("seed", sampled(range(4), quick_count=1))
async def test_readers_get_the_newest_values_in_random_histories(
    tmp_path: Path, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    clock, table = FakeClock(), Table(seed)
    rng = random.Random(seed)
    for life in range(3):
        if life == seed % 3:
            # From here on, the process is killed instead of stopped cleanly.
            monkeypatch.setattr(NodeInstance, "stop", NodeInstance.crash)
        async with packing_node(tmp_path, clock) as node:
            if life:
                topic = node.node.topics.get("t")
            else:
                topic = await node.node.topic_admin.create_topic(NewTopic(name="t", partitions=2, configs=SOON))
            for _ in range(6):
                match rng.randrange(3):
                    case 0:
                        await table.append(node, topic, 30)
                    case 1:
                        clock.advance(rng.choice([MINUTE, 5 * MINUTE, 30 * 60 * MINUTE]))
                    case _:
                        await node.node.maintenance.packer.rewriter.rewrite_due()
                await table.check(node, topic)
            clock.advance(3 * MINUTE)
            await node.node.maintenance.packer.rewriter.rewrite_due()
            assert await table.check(node, topic) <= 2 * (12 + 1)
            packs = list_files(tmp_path / "packs")
            assert len({path.parent for path in packs}) == len([path for path in packs if path.suffix == ".pack"])
        assert sum(map(len, table.rows)) > 100 * life


async def test_query_after_compaction_returns_the_remaining_records(tmp_path: Path) -> None:
    clock = FakeClock()
    async with packing_node(tmp_path, clock) as node:
        topic = await node.node.topic_admin.create_topic(NewTopic(name="t", configs=SOON))
        partition = node.node.partitions.get(topic, 0)
        for number in range(30):
            await append(partition, [Record(0, clock.now_ms(), b"k", b"%d" % number)], now_ms=clock.now_ms())
        assert len(await query_events(node, topic, EventsQuery())) == 30
        clock.advance(3 * MINUTE)
        await node.node.maintenance.packer.rewriter.rewrite_due()
        assert [offset for _, _, offset in await query_events(node, topic, EventsQuery())] == [29]


@pytest.mark.real_time
async def test_read_committed_consumer_reads_up_to_an_open_transaction(tmp_path: Path) -> None:
    clock = FakeClock()
    async with packing_node(tmp_path, clock) as node:
        configs = {**SOON, "delete.retention.ms": "0"}
        topic = await node.node.topic_admin.create_topic(NewTopic(name="t", partitions=8, configs=configs))
        partition, packer = node.node.partitions.get(topic, 0), node.node.maintenance.packer
        await pause_service("erase")  # It would reset `packer.urgent`.
        neighbour = next(at for at in range(1, 8) if node.node.partitions.get(topic, at).shard is partition.shard)

        async def delete(key: bytes, index: int = 0, producer: Producer = NO_PRODUCER) -> None:
            row = Record(0, clock.now_ms(), key, None)
            await append(node.node.partitions.get(topic, index), [row], now_ms=clock.now_ms(), producer=producer)

        async def pack_beyond(offset: int) -> None:
            packer.urgent.add(partition.shard)
            reached = partition.shard.history.covered
            await node.until(
                lambda: any(end > offset for _, end in reached(topic.topic_id.bytes, 0)), what="a pack exists"
            )
            packer.urgent.clear()

        for _ in range(30):
            await delete(b"a")
        await pack_beyond(5)
        await partition.shard.submit(Begin(topic.topic_id.bytes, 0, OpenTransaction(7, 0, 1, "w")))
        await delete(b"b", producer=Producer(7, 0, 0, is_transactional=True))
        for _ in range(60):
            await delete(b"a")
        await pack_beyond(60)
        for _ in range(3):
            await delete(b"c", neighbour)
            clock.advance(5 * MINUTE)
            await packer.rewriter.rewrite_due()
        found = await partition.read(3, 1 << 20)
        assert [(header.last_offset, header.record_count) for _, header in split_batches(found.records[0])] == [(29, 0)]
        assert found.may_have_empty_batches
        # A fetch without a byte budget must not be told that the range is empty.
        found = await partition.read(3, 0, is_committed_only=False)
        assert [header.base_offset for _, header in split_batches(found.records[0])] == [30]


async def test_open_transaction_does_not_cause_repeated_compaction(tmp_path: Path) -> None:
    clock = FakeClock()
    async with packing_node(tmp_path, clock) as node:
        topic = await node.node.topic_admin.create_topic(NewTopic(name="t", partitions=1, configs=SOON))
        partition, rewriter = node.node.partitions.get(topic, 0), node.node.maintenance.packer.rewriter
        await append(partition, [Record(0, clock.now_ms(), b"a", b"v")], now_ms=clock.now_ms())
        for producer_id in (6, 7):
            await partition.shard.submit(Begin(topic.topic_id.bytes, 0, OpenTransaction(producer_id, 0, 1, "w")))
            producer = Producer(producer_id, 0, 0, is_transactional=True)
            await append(partition, [Record(0, clock.now_ms(), b"b", b"v")], now_ms=clock.now_ms(), producer=producer)
        # One transaction has ended. Its record precedes the open transaction, and its marker follows it.
        mark = Mark(
            topic_id=topic.topic_id.bytes,
            partition=0,
            split=partition.chain.newest.number,
            base_offset=3,
            leader_epoch=partition.leader_epoch,
            number=1,
            is_commit=True,
            batch=build_marker(3, clock.now_ms(), Producer(6, 0), is_commit=True, coordinator_epoch=0),
        )
        await partition.shard.submit(mark)
        names = list[set[Path]]()
        for _ in range(4):
            clock.advance(5 * MINUTE)
            await rewriter.rewrite_due()
            names.append({path for path, _ in partition.shard.history.files()})
        assert names[1] == names[2] == names[3]


async def test_operations_incompatible_with_compaction_are_rejected(tmp_path: Path) -> None:
    clock = FakeClock()
    async with packing_node(tmp_path, clock) as node:
        topic = await node.node.topic_admin.create_topic(NewTopic(name="t", configs=SOON))
        rows = [Record(0, clock.now_ms(), b"k", None), Record(1, clock.now_ms(), None, b"v")]
        with pytest.raises(InvalidRecordError, match="needs a key") as rejected:
            await append(node.node.partitions.get(topic, 0), rows, now_ms=clock.now_ms())
        assert rejected.value.rows == [1]
        with pytest.raises(PolicyViolationError, match="cannot be sealed"):
            await node.node.streams.get("t").seal()
        stream = await node.create("s", **CONFIGS)
        await node.append(stream, 0, [clock.now_ms()])
        await node.seal(stream)
        for others in ({}, {"view.enabled": "false"}, {"runs.enabled": "true"}):
            with pytest.raises(InvalidRequestError, match=r"'s'.* runs.*s\.__latest"):
                await node.node.topic_admin.set_topic_configs("s", {"cleanup.policy": "compact", **others})


def run_files(folder):
    return list_files(folder, "**/*.parquet")


async def sealed_table(node, clock):
    """A topic without a schema whose only run has a value that the log has since replaced."""
    topic = await node.node.topic_admin.create_topic(NewTopic(name="t"))
    partition = node.node.partitions.get(topic, 0)
    rows = [Record(0, clock.now_ms(), b"ada", b"old"), Record(1, clock.now_ms(), b"bob", b"stays")]
    await append(partition, rows, now_ms=clock.now_ms())
    await node.node.streams.get("t").seal()
    await append(partition, [Record(0, clock.now_ms() + 1, b"ada", b"new")], now_ms=clock.now_ms())
    return topic


async def test_a_topic_with_runs_cannot_become_compacted(tmp_path: Path) -> None:
    clock = FakeClock()
    async with packing_node(tmp_path, clock) as node:
        await sealed_table(node, clock)
        with pytest.raises(InvalidRequestError, match=r"'t'.* runs"):
            await node.node.topic_admin.set_topic_configs("t", SOON)


async def test_queries_ignore_the_runs_of_a_topic_that_became_compacted_before_format_7(tmp_path: Path) -> None:
    clock = FakeClock()
    async with packing_node(tmp_path, clock) as node:
        topic = await sealed_table(node, clock)
        with patch.object(node.node.catalog, "format", 6):
            await node.node._follower.changes.submit(SetConfig(topic.topic_id.bytes, tuple(SOON.items())))
        clock.advance(3 * MINUTE)
        await node.node.maintenance.packer.rewriter.rewrite_due()
        result = await node.node.streams.get("t").events(EventsQuery())
        assert [row["_value"] async for rows in result.batches for row in rows.to_pylist()] == [b"stays", b"new"]
        await collect_files(node.node.time)
        assert run_files(tmp_path), "The catalog still lists these runs."


@pytest.mark.parametrize("is_seal_first", [True, False])
def test_the_catalog_decides_a_race_between_a_seal_and_compaction(is_seal_first: bool) -> None:
    catalog = Catalog()
    catalog.upgrade_format(7)
    catalog.add_topic(TopicRecord(b"1" * 16, "t", 1, {}, 0, (1,), split_number=1))
    changes = [
        lambda: catalog.publish(b"1" * 16, 0, ManifestRecord(1, b"")),
        lambda: catalog.set_configs(b"1" * 16, [("cleanup.policy", "compact")]) is not None,
    ]
    assert [change() for change in (changes if is_seal_first else changes[::-1])] == [True, False]


async def test_a_seal_that_loses_the_race_fails_and_its_runs_are_deleted(tmp_path: Path) -> None:
    clock = FakeClock()
    async with packing_node(tmp_path, clock) as node:
        topic = await node.node.topic_admin.create_topic(NewTopic(name="t"))
        await append(
            node.node.partitions.get(topic, 0), [Record(0, clock.now_ms(), b"ada", b"old")], now_ms=clock.now_ms()
        )
        publish_run = node.node.shard_access.publish_run

        async def compact_first(*arguments):
            await node.node.topic_admin.set_topic_configs("t", SOON)
            assert run_files(tmp_path)
            return await publish_run(*arguments)

        with (
            patch.object(node.node.shard_access, "publish_run", compact_first),
            pytest.raises(PolicyViolationError, match="'t'"),
        ):
            await node.node.streams.get("t").seal()
        # The caller learns of the compaction first, while the rejected publication may still reserve the runs.
        await until_true(lambda: not run_files(tmp_path), what="the runs are deleted")


async def test_a_compacted_topic_makes_no_runs(tmp_path: Path) -> None:
    clock = FakeClock()
    async with packing_node(tmp_path, clock) as node:
        for name, own in (("plain", {"runs.enabled": "true"}), ("table", {"cleanup.policy": "compact"})):
            configs = {"split.ms": "1000", **own}
            topic = await node.node.topic_admin.create_topic(NewTopic(name=name, configs=configs))
            await append(
                node.node.partitions.get(topic, 0), [Record(0, clock.now_ms(), b"k", b"v")], now_ms=clock.now_ms()
            )
        await node.until(
            lambda: node.node.streams.get("plain").splits()[0].state == "historic", what="the other topic has runs"
        )
        assert [split.state for split in node.node.streams.get("table").splits()] == ["open"]


async def test_compact_and_delete_policy_does_both(tmp_path: Path) -> None:
    clock = FakeClock()
    configs = {**SOON, "cleanup.policy": "compact,delete", "retention.ms": str(10 * MINUTE)}
    async with packing_node(tmp_path, clock) as node:
        topic = await node.node.topic_admin.create_topic(NewTopic(name="t", configs=configs))
        partition = node.node.partitions.get(topic, 0)
        for key in (b"a", b"a", b"b"):
            await append(partition, [Record(0, clock.now_ms(), key, b"v")], now_ms=clock.now_ms())
        clock.advance(3 * MINUTE)
        await node.node.maintenance.packer.rewriter.rewrite_due()
        assert [row.offset for row in await read_records(partition)] == [1, 2]
        clock.advance(8 * MINUTE)
        await append(partition, [Record(0, clock.now_ms(), b"c", b"v")], now_ms=clock.now_ms())
        await node.node.maintenance.retention.expire_all()
        assert partition.log_start == 3
        assert [row.key for row in await read_records(partition)] == [b"c"]


def test_adjacent_packs_are_merged_with_low_write_amplification() -> None:
    assert choose_merge_range([1] * 7, 1 << 30) is None
    assert choose_merge_range([1] * 8, 1 << 30) == range(8)
    assert choose_merge_range([900 * MIB, *[100 * MIB] * 8], 1 << 30) == range(1, 9)
    assert choose_merge_range([20 * MIB, *[MIB] * 7], 1 << 30) is None
    assert choose_merge_range([200 * MIB] * 20, 1 << 30) is None


def test_mostly_deleted_pack_is_rewritten(tmp_path: Path) -> None:
    topic_id, value = b"t" * 16, random.Random(1).randbytes(MIB)
    path = tmp_path / str(PackName(topic_id, 1, 9))
    rows = [Record(offset, 1, b"k", value) for offset in range(5)]
    batches = [
        ArrivedBatch(memoryview(encode_batch([row], base_offset=row.offset)), row.offset, row.offset + 1, 1, 1, 1)
        for row in rows
    ]
    with PackWriter(path) as writer:
        for frame in build_frames(0, batches):
            writer.add(frame)
        writer.finish()
    history = PackHistory()
    history.add(topic_id, path)
    (packs,) = _packs_by_topic(history).values()
    chosen = [_plan_merge(history, topic_id, RewriteRules.of({}), packs, {0: log_start}) for log_start in range(6)]
    assert chosen == [None, None, None, RewritePlan(packs), RewritePlan(packs), None], (
        "A fully deleted pack is removed without a rewrite."
    )


@pytest.mark.parametrize("choices", [(16 * MIB,), (1000, 60 * MIB), tuple(range(0, 32 * MIB, MIB))])
def test_number_of_packs_stays_small_for_any_input(choices: tuple[int, ...]) -> None:
    rng, sizes, written, pack_bytes_max = random.Random(1), list[int](), 0, RewriteRules.of({}).pack_bytes_max
    for _ in range(500):
        sizes.append(rng.choice(choices))
        while (chosen := choose_merge_range(sizes, pack_bytes_max)) is not None:
            merged = sum(sizes[chosen.start : chosen.stop])
            assert merged <= pack_bytes_max
            written += merged
            sizes[chosen.start : chosen.stop] = [merged]
    assert len(sizes) <= sum(sizes) * 8 // pack_bytes_max + 16
    assert written <= 3 * sum(sizes)
