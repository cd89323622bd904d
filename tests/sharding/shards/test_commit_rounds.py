"""Rounds of commits, alone and on real shards in virtual time."""

import asyncio

import pytest

from oscompat.threads import DutyCycle
from sharding.api.topics import NewTopic
from sharding.shards import checkpoint_schedule
from sharding.shards.commit_rounds import (
    BUSY_BATCHES,
    BUSY_S,
    HELD_BATCHES_MAX,
    HELD_BULK_BYTES_MAX,
    QUIET_ITERATIONS,
    ROUND_S_MAX,
    CommitRounds,
)
from store.records.batches import read_header
from tests.support.node_cluster import node_cluster
from tests.support.raw_kafka import batch_of

pytestmark = pytest.mark.virtual_time


async def add_batches(rounds, count, *, quiet_iterations=0):
    """Queue one batch after another for one shard, and return the number of batches in each of its commits."""
    commits, queue = [], []

    def commit():
        commits.append(len(queue))
        queue.clear()

    for number in range(count):
        queue.append(number)
        rounds.batch_count += 1
        assert rounds.hold(commit, len(queue), 0)
        for _ in range(1 + quiet_iterations):
            await asyncio.sleep(0)
    for _ in range(QUIET_ITERATIONS + 1):
        await asyncio.sleep(0)
    assert not queue
    return commits


async def test_an_idle_loop_commits_each_batch_without_a_timer():
    start_s = asyncio.get_running_loop().time()
    assert await add_batches(CommitRounds(), 5, quiet_iterations=QUIET_ITERATIONS) == [1] * 5
    assert asyncio.get_running_loop().time() == start_s


async def test_a_round_lasts_while_batches_keep_arriving():
    assert await add_batches(CommitRounds(), 100) == [100]


async def test_endless_arrivals_cannot_hold_a_commit_back():
    asyncio.get_running_loop().iteration_s = ROUND_S_MAX / 10
    commits = await add_batches(CommitRounds(), 100)
    assert max(commits) in {10, 11}
    assert sum(commits) == 100


async def test_a_long_queue_and_large_batches_do_not_wait():
    queues = [(HELD_BATCHES_MAX - 1, HELD_BULK_BYTES_MAX - 1), (HELD_BATCHES_MAX, 0), (2, HELD_BULK_BYTES_MAX)]
    assert [CommitRounds().hold(list, *queue) for queue in queues] == [True, False, False]


@pytest.mark.parametrize(("awaited_count", "may_skip"), [(0, True), (49, True), (50, False), (100, False)])
async def test_waiting_writers_skip_only_rounds_that_others_fill(awaited_count, may_skip):
    rounds = CommitRounds()
    assert not any(rounds.add_awaited() for _ in range(awaited_count))
    await add_batches(rounds, 100)
    assert rounds.add_awaited() == may_skip
    await asyncio.sleep(BUSY_S)
    assert not rounds.add_awaited()


async def test_a_failing_shard_does_not_strand_the_others(caplog):
    rounds = CommitRounds()
    rounds.hold(lambda: 1 / 0, 1, 0)
    assert await add_batches(rounds, 3) == [3]
    assert "ZeroDivisionError" in caplog.text
    caplog.clear()


async def test_the_loop_counts_as_busy_only_shortly_after_a_large_round():
    rounds = CommitRounds()
    await add_batches(rounds, 2 * BUSY_BATCHES, quiet_iterations=QUIET_ITERATIONS)
    assert not rounds.is_busy
    await add_batches(rounds, BUSY_BATCHES)
    assert rounds.is_busy
    await asyncio.sleep(BUSY_S)
    assert not rounds.is_busy


@pytest.mark.parametrize(("pause_s", "entry_count"), [(0, 2), (0.001, 200)])
async def test_only_appends_that_fill_the_loop_share_entries_and_all_keep_their_order(pause_s, entry_count):
    async with node_cluster(1, shards_per_node=2) as cluster:
        await cluster.node(1).topic_admin.create_topic(NewTopic(name="t", partitions=2))
        shards = [cluster[1].partition("t", index).shard for index in range(2)]
        applied_before = sum(shard.applied for shard in shards)
        appends = []
        for number in range(200):
            appends.append(asyncio.create_task(cluster.append("t", b"%d" % number, index=number % 2)))
            await asyncio.sleep(pause_s)
        await asyncio.gather(*appends)
        assert sum(shard.applied for shard in shards) - applied_before == entry_count
        for index in range(2):
            assert [int(record.value) for record in cluster[1].records("t", index)] == [*range(index, 200, 2)]


@pytest.mark.parametrize(("is_busy", "entry_count"), [(False, 1), (True, 2)])
async def test_a_waiting_writer_does_not_wait_for_the_long_round_of_a_busy_node(monkeypatch, is_busy, entry_count):
    monkeypatch.setattr(CommitRounds, "add_awaited", lambda _: is_busy)
    async with node_cluster(1) as cluster:
        await cluster.node(1).topic_admin.create_topic(NewTopic(name="t", partitions=1))
        partition = cluster[1].partition("t")
        applied_before = partition.shard.applied
        for number in range(100):
            content = memoryview(bytearray(batch_of(b"x", timestamp_ms=1)))
            checked = partition.check_records(content, read_header(content))
            client_id = None if number == 10 else "producer"
            partition.append(checked, acks=-1, now_ms=1, on_done=id, client_id=client_id)
            await asyncio.sleep(0)
        await partition.shard.drain()
        assert (partition.shard.applied - applied_before, partition.high_watermark) == (entry_count, 100)


async def test_an_idle_node_acknowledges_without_a_delay_and_then_sleeps():
    async with node_cluster(1) as cluster:
        await cluster.node(1).topic_admin.create_topic(NewTopic(name="t", partitions=20))
        loop = asyncio.get_running_loop()
        start_s = loop.time()
        for number in range(200):
            await cluster.append("t", b"x", index=number % 20)
        assert loop.time() - start_s < ROUND_S_MAX
        # Virtual time passes only while no callback is ready.
        await asyncio.sleep(1)


@pytest.mark.parametrize("is_busy", [False, True])
async def test_a_scheduled_checkpoint_is_paced_only_on_a_busy_node(monkeypatch, is_busy):
    pauses = []
    monkeypatch.setattr(CommitRounds, "is_busy", is_busy)
    monkeypatch.setattr(DutyCycle, "pause", lambda _: pauses.append(1))
    monkeypatch.setattr(checkpoint_schedule, "COMMANDS_MAX", 1)
    async with node_cluster(1) as cluster:
        await cluster.node(1).topic_admin.create_topic(NewTopic(name="t", partitions=4))
        await cluster.append("t", b"x")
        await asyncio.sleep(2 * checkpoint_schedule.PAUSE_S)
        assert bool(pauses) == is_busy
