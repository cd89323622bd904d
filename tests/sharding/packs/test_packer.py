"""Packing and log truncation: records that moved from the log into packs stay readable."""

import random
import shutil
import threading
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from pathlib import Path
from unittest.mock import patch

import anyio
import anyio.to_thread
import pytest
from hypothesis import given
from hypothesis import strategies as st

from oscompat.folders import find_paths
from sharding.api.partitions import FetchResult, PartitionApi
from sharding.api.topics import NewTopic, Topic
from sharding.errors import NotLeaderError, OffsetNotAvailableError, OffsetOutOfRangeError, SealingError
from sharding.packs.packer import Packer, PackingSettings, PackRunner, find_new_log_start
from sharding.shards.shard import Shard
from store.errors import DamagedPackError, MergeError, PackError
from store.jobs.pack_job import PackJob, WrittenPack
from store.jobs.seal_job import MergeJob
from store.model.events import Record
from store.model.queries import EventsQuery
from store.packs.atomic_swap import READY_SUFFIX
from store.packs.directory import FrameLocation, PackHistory
from store.packs.format import DEFAULT_LEVEL, FAST_LEVEL
from store.packs.names import PackName
from store.runs.manifest import SplitManifest
from tests.sharding.streams.test_streams import CONFIGS, Workload, check_views, query_events
from tests.support.environments import merge_in_thread, pack_in_thread
from tests.support.fake_clock import FakeClock
from tests.support.live_files import list_files, read_files
from tests.support.partitions import all_records, append
from tests.support.services import pause_service, paused_service
from tests.support.tiers import sampled
from tests.support.time_node import TimeNode, time_node
from timesplit.offline.check import check_directory

pytestmark = pytest.mark.virtual_time


SETTINGS = PackingSettings(folder=Path(), log_bytes_max=100, log_keep_bytes=40, job_bytes_max=30)


@given(st.lists(st.integers(0, 30), min_size=1, max_size=12), st.integers(0, 60))
def test_log_is_truncated_only_as_far_as_allowed(sizes: list[int], applied: int) -> None:
    segments = [(1 + 5 * row, size) for row, size in enumerate(sizes)]
    begins = find_new_log_start(segments, applied, SETTINGS)
    if begins is None:
        is_free = len(sizes) > 1 and segments[1][0] <= applied + 1 and sum(sizes[1:]) >= SETTINGS.log_keep_bytes
        assert sum(sizes) < SETTINGS.log_bytes_max or not is_free
        return
    packed = [size for first, size in segments if first < begins]
    assert sum(sizes) >= SETTINGS.log_bytes_max
    assert sum(sizes) - sum(packed) >= SETTINGS.log_keep_bytes
    assert begins <= applied + 1
    assert len(packed) == 1 or sum(packed) <= SETTINGS.job_bytes_max


@asynccontextmanager
async def packing_node(
    folder: Path, clock: FakeClock, run_pack: PackRunner = pack_in_thread, **sealing: object
) -> AsyncIterator[TimeNode]:
    packing = PackingSettings(
        folder=folder / "packs",
        log_bytes_max=24_000,
        log_keep_bytes=8_000,
        job_bytes_max=12_000,
        check_ms=2,
        retry_ms=5,
        run_pack=run_pack,
    )
    async with time_node(folder, clock, packing=packing, segment_bytes=8_192, **sealing) as node:
        yield node


def is_log_truncated(node: TimeNode) -> bool:
    """Return whether the log has been truncated past the start of every partition."""
    chains = [chain for shard in node.node.shards.values() for chain in shard.state.chains.values()]
    return all(chain.index.first_offset > 0 for chain in chains)


async def read_records(partition: PartitionApi) -> list[Record]:
    found: list[Record] = []
    at = partition.log_start
    while at < partition.high_watermark:
        fetched = partition.read(at, 1 << 14)
        if not isinstance(fetched, FetchResult):
            fetched = await fetched
        rows = [record for view in fetched.records for record in all_records(view) if record.offset >= at]
        found += rows
        at = rows[-1].offset + 1
    return found


async def check_partitions(node: TimeNode, topic: Topic, workload: Workload) -> None:
    """Check that every record can be read by offset and found by timestamp."""
    for index in range(topic.partition_count):
        partition = node.node.partitions.get(topic, index)
        wanted = sorted((offset, ts) for ts, one, offset in workload.events if one == index)
        assert [(one.offset, one.timestamp_ms) for one in await read_records(partition)] == wanted
        for _, ts in random.Random(index).sample(wanted, 5):
            found = await partition.find_offset_by_time(ts)
            assert (found.offset, found.timestamp_ms) == next(row for row in wanted if row[1] >= ts)
        latest = await partition.find_max_timestamp()
        greatest_ms = max(ts for _, ts in wanted)
        assert (latest.offset, latest.timestamp_ms) == next(row for row in wanted if row[1] == greatest_ms)


@pytest.mark.real_time
async def test_packing_looks_up_topics_only_on_the_event_loop(tmp_path, monkeypatch):
    """A lookup in a thread would race with the start of the node, which creates the same live indexes."""
    async with packing_node(tmp_path, FakeClock()) as node:
        topics, threads = node.node.time.topics, set()
        find = topics.find_local
        monkeypatch.setattr(topics, "find_local", lambda one: threads.add(threading.get_ident()) or find(one))
        await Workload(0).append(node, await node.create(**CONFIGS), 90)
        await node.until(lambda: is_log_truncated(node), what="the log is truncated")
        assert threads == {threading.get_ident()}


async def test_a_search_by_time_fails_instead_of_skipping_packs_that_are_not_loaded(tmp_path, monkeypatch):
    async with packing_node(tmp_path, FakeClock()) as node:
        topic = await node.create(**CONFIGS)
        await Workload(0).append(node, topic, 90)
        await node.until(lambda: is_log_truncated(node), what="the log is truncated")
        partition = node.node.partitions.get(topic, 0)
        assert (await partition.find_offset_by_time(0)).offset == 0
        monkeypatch.setattr("store.packs.directory.PackHistory.spans", lambda *_: ())
        for search in (lambda: partition.find_offset_by_time(0), partition.find_max_timestamp):
            with pytest.raises(OffsetNotAvailableError, match="no pack with offset 0"):
                await search()


async def test_a_search_by_time_fails_at_a_lost_compacted_pack_that_the_log_still_covers(tmp_path, monkeypatch):
    async with packing_node(tmp_path, FakeClock()) as node:
        topic = await node.create(**CONFIGS)
        await Workload(0).append(node, topic, 6)
        monkeypatch.setattr("store.packs.directory.PackHistory.compacted_end", lambda *_: 1)
        monkeypatch.setattr("store.packs.directory.PackHistory.spans", lambda *_: ())
        monkeypatch.setattr("sharding.services.partition_reads.FAILOVER_S", 0)
        with pytest.raises(NotLeaderError, match="no pack with offset 0"):
            await node.node.partition_reads.find_by_time(topic, 0, 0)


@pytest.mark.parametrize("seed", sampled(range(3), quick_count=1))
@pytest.mark.real_time
async def test_truncated_records_can_be_fetched_sealed_and_viewed(tmp_path: Path, seed: int) -> None:
    clock, workload = FakeClock(), Workload(seed)
    async with packing_node(tmp_path, clock) as node:
        topic = await node.create(**CONFIGS)
        await workload.append(node, topic, 90)
        await node.until(lambda: is_log_truncated(node), what="the log is truncated")
        await node.settle(topic)
        before = await check_views(node, topic, workload)
        await check_partitions(node, topic, workload)
        if seed:
            await node.seal(topic)
            await workload.append(node, topic, 10)
            before = await check_views(node, topic, workload, before)
        assert await query_events(node, topic, EventsQuery()) == sorted(workload.events)
    async with packing_node(tmp_path, clock) as node:
        assert is_log_truncated(node)
        await node.settle(topic := node.node.topics.get("t"))
        await check_views(node, topic, workload, before)
        await check_partitions(node, topic, workload)
        await workload.append(node, topic, 20)
        await node.settle(topic)
        await check_partitions(node, topic, workload)
        assert await query_events(node, topic, EventsQuery()) == sorted(workload.events)
    assert sum(read_files(tmp_path, "shards/**/*.log", lambda path: path.stat().st_size).values()) < 150_000


async def test_expired_records_are_gone_from_all_results_and_from_the_disk(tmp_path: Path) -> None:
    clock = FakeClock()
    async with packing_node(tmp_path, clock) as node:
        topic = await node.node.topic_admin.create_topic(NewTopic(name="t", configs={"retention.ms": "1000"}))
        partition = node.node.partitions.get(topic, 0)
        for number in range(60):
            row = Record(0, clock.now_ms(), None, b"%d" % number * 400)
            await append(partition, [row], now_ms=clock.now_ms())
        await node.until(lambda: is_log_truncated(node), what="the log is truncated")
        assert len(await query_events(node, topic, EventsQuery())) == 60
        assert len(await query_events(node, topic, EventsQuery())) == 60
        clock.advance(2_000)
        await append(partition, [Record(0, clock.now_ms(), None, b"last")], now_ms=clock.now_ms())
        await node.node.maintenance.retention.expire_all()
        assert (partition.log_start, partition.high_watermark) == (60, 61)
        assert [one.value for one in await read_records(partition)] == [b"last"]
        with pytest.raises(OffsetOutOfRangeError):
            partition.read(59, 1)
        assert await query_events(node, topic, EventsQuery()) == [(clock.now_ms(), 0, 60)]
        for _ in range(2):
            await node.node.maintenance.packer._sweep()
        assert find_paths(tmp_path / "packs", "**/*.pack") == []
    missing = [one.what for one in check_directory(tmp_path).findings if "neither the packs nor the log" in one.what]
    assert missing == [], "Expired records must not be reported as missing."
    async with packing_node(tmp_path, clock) as node:
        assert await query_events(node, node.node.topics.get("t"), EventsQuery()) == [(clock.now_ms(), 0, 60)]


async def write(node: TimeNode, partition: PartitionApi, clock: FakeClock, count: int) -> None:
    for number in range(count):
        await append(partition, [Record(0, clock.now_ms(), None, b"%03d" % number * 140)], now_ms=clock.now_ms())


def recording_runner(jobs: list[PackJob]) -> PackRunner:
    async def run(job: PackJob) -> list[WrittenPack]:
        jobs.append(job)
        return await pack_in_thread(job)

    return run


async def test_expired_records_are_never_packed(tmp_path: Path) -> None:
    clock, jobs = FakeClock(), list[PackJob]()
    async with packing_node(tmp_path, clock, recording_runner(jobs)) as node:
        topic = await node.node.topic_admin.create_topic(NewTopic(name="t", configs={"retention.bytes": "4000"}))
        partition = node.node.partitions.get(topic, 0)
        await write(node, partition, clock, 120)
        await node.until(lambda: is_log_truncated(node), what="the log is truncated")
        assert 0 < partition.log_start < partition.high_watermark == 120
        assert [one.offset for one in await read_records(partition)] == [*range(partition.log_start, 120)]
    assert jobs == []


async def test_packing_is_hurried_when_the_log_grows_faster_than_it_is_packed(tmp_path: Path) -> None:
    jobs: list[PackJob] = []
    may_proceed = anyio.Event()

    async def run(job: PackJob) -> list[WrittenPack]:
        jobs.append(job)
        await may_proceed.wait()
        return await pack_in_thread(job)

    clock = FakeClock()
    async with packing_node(tmp_path, clock, run) as node:
        topic = await node.node.topic_admin.create_topic(NewTopic(name="t"))
        partition = node.node.partitions.get(topic, 0)
        await write(node, partition, clock, 60)
        await node.until(lambda: jobs, what="the first job")
        await write(node, partition, clock, 120)
        may_proceed.set()
        await node.until(lambda: len(jobs) > 1, what="the second job")
    assert jobs[0].level > jobs[1].level


async def fill_log(node: TimeNode, clock: FakeClock, count: int) -> tuple[Packer, Shard]:
    """Fill a log that is packed only when the test requests it."""
    packer = node.node.maintenance.packer
    await pause_service("pack logs")
    topic = await node.node.topic_admin.create_topic(NewTopic(name="t"))
    await write(node, node.node.partitions.get(topic, 0), clock, count)
    return packer, next(one for one in node.node.shards.values() if one.state.chains)


async def test_packing_is_not_hurried_while_the_log_waits_for_a_replica(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    clock, jobs = FakeClock(), list[PackJob]()
    async with packing_node(tmp_path, clock, recording_runner(jobs)) as node:
        packer, shard = await fill_log(node, clock, 180)
        reached = shard.group.segments()[2][0]
        monkeypatch.setattr(packer, "_find_releasable_index", lambda _shard: reached)
        assert await packer.pack_if_due(shard)
        monkeypatch.undo()
        assert await packer.pack_if_due(shard)
    assert [job.level for job in jobs] == [DEFAULT_LEVEL, FAST_LEVEL]


async def test_records_deleted_before_sealing_are_not_packed_and_do_not_block_the_seal(tmp_path: Path) -> None:
    clock = FakeClock()
    async with packing_node(tmp_path, clock) as node:
        topic = await node.node.topic_admin.create_topic(NewTopic(name="t"))
        partition = node.node.partitions.get(topic, 0)

        async def write(count: int) -> None:
            for number in range(count):
                row = Record(0, clock.now_ms(), None, b"%d" % number * 400)
                await append(partition, [row], now_ms=clock.now_ms())

        await write(5)
        await node.seal(topic)
        await write(10)
        await partition.raise_log_start(12)
        await node.node.maintenance.retention.expire_all()
        await write(90)
        await node.until(lambda: partition.chain.index.first_offset > 60, what="the log is truncated")
        (shard,) = [one for one in node.node.shards.values() if one.state.chains]
        assert shard.history.covered(topic.topic_id.bytes, 0)[0][0] == 12
        await partition.raise_log_start(59)
        await node.node.maintenance.retention.expire_all()
        await node.node.maintenance.packer._sweep()
        sealed = await node.seal(topic)
        assert (sealed.state, sealed.count) == ("historic", 46)
        assert [one.offset for one in await read_records(partition)] == [*range(59, 105)]


async def test_pack_lost_before_the_log_was_truncated_is_rebuilt(tmp_path: Path) -> None:
    """After a crash the log's checkpoint may be older than the packs, so the log may cover a gap between them."""
    clock, workload = FakeClock(), Workload(1)
    async with time_node(tmp_path, clock, segment_bytes=8_192) as node:
        topic = await node.create(**CONFIGS)
        await workload.append(node, topic, 90)
    shutil.copytree(tmp_path / "shards", tmp_path / "before")
    async with packing_node(tmp_path, clock) as node:
        histories = [shard.history for shard in node.node.shards.values()]
        await node.until(lambda: all(len(one.files()) > 1 for one in histories), what="there are packs")
        packs = sorted(path for path, _ in histories[0].files())
    shutil.rmtree(tmp_path / "shards")
    (tmp_path / "before").rename(tmp_path / "shards")
    packs[0].write_bytes(packs[0].read_bytes()[:100])
    async with packing_node(tmp_path, clock) as node:
        await node.until(lambda: is_log_truncated(node), what="the log is truncated")
        await check_partitions(node, node.node.topics.get("t"), workload)


async def test_output_of_a_failed_job_is_not_loaded_as_a_pack_after_a_restart(tmp_path: Path) -> None:
    """For example, the disk filled up after the first file. Its records must not reappear after a rewrite."""
    clock, workload, failed = FakeClock(), Workload(2), list[str]()

    async def fail_until_hurried(job: PackJob) -> list[WrittenPack]:
        written = await pack_in_thread(job)
        if len(failed) < 4:
            failed.append(written[0].name)
            node.node.maintenance.packer.hurry(5_000)
            raise PackError("no space left")
        return written

    async with packing_node(tmp_path, clock, fail_until_hurried) as node:
        topic = await node.create(**CONFIGS)
        await workload.append(node, topic, 90)
        await node.until(lambda: is_log_truncated(node), what="the log is truncated")
        await check_partitions(node, topic, workload)
    known = {path for shard in node.node.shards.values() for path, _ in shard.history.files()}
    assert {*find_paths(tmp_path / "packs", "**/*.pack")} == known


async def test_merge_keeps_reading_inputs_that_log_and_packs_have_deleted(tmp_path: Path) -> None:
    clock, workload = FakeClock(), Workload(1)

    async def delete_inputs_first(job: MergeJob) -> SplitManifest:
        node.node.maintenance.packer.hurry(12_000)
        read = {*map(Path, job.segments), *(Path(one.path) for one in job.slices)}
        await node.until(lambda: any(path.stat().st_nlink == 1 for path in read), what="a file is held only by the job")
        return await merge_in_thread(job)

    async with packing_node(tmp_path, clock, run_merge=delete_inputs_first) as node:
        topic = await node.create(**CONFIGS)
        await workload.append(node, topic, 30)
        assert (await node.seal(topic)).count == len(workload.events)
    assert [path.suffix for path in list_files(tmp_path / "topics")] == [".parquet"] * 2
    assert not find_paths(tmp_path / "topics", "**/.*")


async def test_jobs_get_the_batches_of_the_log_in_bounded_blocks(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("store.jobs.log_slices.BLOCK_ROWS_MAX", 2)
    monkeypatch.setattr("store.jobs.pack_job.BULK_BATCHES_MIN", 1)
    monkeypatch.setattr("sharding.packs.packer.BLOCK_ROWS", 2)
    clock, workload, jobs = FakeClock(), Workload(1), list[MergeJob]()

    async def record_job(job: MergeJob) -> SplitManifest:
        jobs.append(job)
        return await merge_in_thread(job)

    async with packing_node(tmp_path, clock, run_merge=record_job) as node:
        topic = await node.create(**CONFIGS)
        await workload.append(node, topic, 90)
        await node.until(lambda: is_log_truncated(node), what="the log is truncated")
        async with paused_service("pack logs"):
            await workload.append(node, topic, 20)
            assert (await node.seal(topic)).count == len(workload.events)
        await check_partitions(node, topic, workload)
    assert max(block.count for block in jobs[-1].logged) == 2
    assert jobs[-1].slices
    assert all(frame.raw_bytes for frame in jobs[-1].slices)


def inputs_in(folder: str) -> list[str]:
    return [path.name for path in find_paths(Path(folder), "*.input")]


async def test_merge_releases_the_inputs_of_a_merge_killed_in_an_earlier_term(tmp_path: Path) -> None:
    clock, workload, held = FakeClock(), Workload(1), list[list[str]]()

    async def killed_once(job: MergeJob) -> SplitManifest:
        held.append(inputs_in(job.folder))
        if len(held) == 1:
            shutil.copytree(Path(job.folder) / held[0][0], Path(job.folder) / ".main-3.parquet.input")
            raise MergeError("as the test wants")
        return await merge_in_thread(job)

    async with packing_node(tmp_path, clock, run_merge=killed_once) as node:
        topic = await node.create(**CONFIGS)
        await workload.append(node, topic, 30)
        with pytest.raises(SealingError, match="as the test wants"):
            await node.seal(topic)
        await node.until(lambda: node.node.streams.get("t").splits()[0].state == "historic", what="the second attempt")
    assert held == [[".main.parquet.input"]] * 2


async def test_merge_that_finds_a_damaged_pack_releases_its_inputs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def damaged(*_: object) -> Iterator[FrameLocation]:
        raise DamagedPackError("as the test wants")

    clock, workload = FakeClock(), Workload(1)
    async with packing_node(tmp_path, clock) as node:
        topic = await node.create(**CONFIGS)
        await workload.append(node, topic, 90)
        await node.until(lambda: is_log_truncated(node), what="the log is truncated")
        monkeypatch.setattr(PackHistory, "locate_frames", damaged)
        with pytest.raises(SealingError, match="as the test wants"):
            await node.seal(topic)
        assert not find_paths(tmp_path / "topics", "**/*.input")


async def test_packing_deletes_no_segments_if_the_log_was_replaced_meanwhile(tmp_path: Path) -> None:
    """The new log has other segment boundaries, so a segment may hold more than was packed."""
    clock, workload, is_replaced = FakeClock(), Workload(1), False

    async def replace_meanwhile(job: PackJob) -> list[WrittenPack]:
        written = await pack_in_thread(job)
        if is_replaced:
            await shard.drain()
            shard.restore(shard.state.snapshot())
        return written

    async with packing_node(tmp_path, clock, replace_meanwhile) as node:
        await pause_service("pack logs")
        await workload.append(node, await node.create(**CONFIGS), 90)
        shard = next(one for one in node.node.shards.values() if one.state.chains)
        (chain,) = shard.state.chains.values()
        is_replaced = True
        assert await node.node.maintenance.packer.pack_if_due(shard)
        assert chain.index.first_offset == 0
        is_replaced = False
        assert await node.node.maintenance.packer.pack_if_due(shard)
        assert chain.index.first_offset > 0


async def test_a_segment_that_ends_with_the_last_applied_entry_is_not_packed_again_and_again(tmp_path):
    clock = FakeClock()
    async with packing_node(tmp_path, clock) as node:
        packer, shard = await fill_log(node, clock, 120)
        second = shard.group.segments()[1][0]
        # A follower's log is ahead of its applied index until it learns of the commit.
        for applied, is_due in (second - 1, False), (second, True), (second, False):
            with patch.object(type(shard.group), "applied", applied):
                assert await packer.pack_if_due(shard) == is_due
        assert shard.group.segments()[0][0] == second


async def test_log_replaced_during_a_retention_check_is_packed_by_its_new_segments(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    clock, jobs = FakeClock(), list[PackJob]()
    async with packing_node(tmp_path, clock, recording_runner(jobs)) as node:
        packer, shard = await fill_log(node, clock, 120)
        segments = list(shard.group.segments())
        begins = find_new_log_start(segments, shard.applied, packer._settings)
        row = [first for first, _ in segments].index(begins)
        joined = segments[row - 1][0], segments[row - 1][1] + segments[row][1]

        async def replace(_shard: object) -> None:
            others = [*segments[: row - 1], joined, *segments[row + 1 :]]
            monkeypatch.setattr(type(shard.group), "segments", lambda _group: others)

        monkeypatch.setattr(packer, "_expire", replace)
        assert await packer.pack_if_due(shard)
        last_entry = PackName.parse(jobs[0].topics[0].name.removesuffix(READY_SUFFIX)).last_entry
        assert last_entry + 1 in {first for first, _ in shard.group.segments()}


async def test_packing_does_not_wait_for_a_stuck_retention_check(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def stuck(_shard: object) -> None:
        await anyio.sleep_forever()

    monkeypatch.setattr("sharding.packs.packer.EXPIRE_S", 0.01)
    clock = FakeClock()
    async with packing_node(tmp_path, clock) as node:
        monkeypatch.setattr(node.node.maintenance.packer, "_expire", stuck)
        topic = await node.node.topic_admin.create_topic(NewTopic(name="t"))
        await write(node, node.node.partitions.get(topic, 0), clock, 120)
        await node.until(lambda: is_log_truncated(node), what="the log is truncated")


async def test_a_quiet_log_keeps_one_to_two_days_and_its_older_records_stay_readable(tmp_path):
    clock = FakeClock()
    packing = PackingSettings(folder=tmp_path / "packs", check_ms=3_600_000, run_pack=pack_in_thread)
    async with time_node(tmp_path, clock, packing=packing) as node:
        topic = await node.node.topic_admin.create_topic(NewTopic(name="plain", partitions=1))
        shard, chain = node.services.topics.shard_and_chain(node.services.topics.get(topic.topic_id.bytes), 0)
        for hour in range(100):
            clock.advance(3_600_000)
            await node.append(topic, 0, [hour])
            await node.node.maintenance.packer.pack_if_due(shard)
            assert min(hour, 24) <= len(chain.index) <= len(shard.state.clocks) <= 51
    async with time_node(tmp_path, clock, packing=packing) as node:
        records = await read_records(node.node.partitions.get(topic, 0))
        assert [one.timestamp_ms for one in records] == [*range(100)]
