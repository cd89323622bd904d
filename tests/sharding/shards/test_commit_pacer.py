"""Rounds of commits, on real shards in virtual time."""

import asyncio

import pytest

from oscompat.threads import DutyCycle
from sharding.api.topics import NewTopic
from sharding.runtime.loop_load import LoopLoad
from sharding.shards import checkpoint_schedule
from sharding.shards.commit_pacer import (
    BUSY_ROUND_S,
    HELD_BATCHES,
    HELD_BATCHES_MAX,
    ROUND_S_MIN,
    STALLED_ROUNDS_MAX,
    CommitPacer,
)
from tests.support.node_cluster import node_cluster

pytestmark = pytest.mark.virtual_time
COUNT = 600


@pytest.mark.parametrize(("partitions", "is_paced"), [(20, True), (2, False)])
async def test_independent_appends_to_many_partitions_share_entries(partitions, is_paced):
    async with node_cluster(1, shards_per_node=1) as cluster:
        await cluster.node(1).topic_admin.create_topic(NewTopic(name="t", partitions=partitions))
        shard, appends = cluster[1].partition("t").shard, []
        before = shard.applied
        for number in range(COUNT):
            appends.append(asyncio.create_task(cluster.append("t", b"%d" % number, index=number % partitions)))
            await asyncio.sleep(0.002)
        await asyncio.gather(*appends)
        assert (shard.applied - before < COUNT / 2) == is_paced
        assert [int(one.value) for one in cluster[1].records("t")] == [*range(0, COUNT, partitions)]


async def test_rounds_are_suspended_for_a_client_that_waits_for_each_response():
    async with node_cluster(1) as cluster:
        await cluster.node(1).topic_admin.create_topic(NewTopic(name="t", partitions=20))
        held_count = 0
        for number in range(COUNT):
            append = asyncio.create_task(cluster.append("t", b"x", index=number % 20))
            await asyncio.sleep(0.003)
            held_count += not append.done()
            await append
        assert held_count == STALLED_ROUNDS_MAX


async def pace(load, *, count=1, pause_s=0.002, is_awaited=False):
    """Offer `count` batches after each pause. Return the pacer, and the commits per second once it has adapted."""
    loop, commits_s = asyncio.get_running_loop(), []
    pacer, start_s = CommitPacer(LoopLoad(lambda: int(loop.time() * 1e6 * load))), loop.time()

    def propose():
        commits_s.append(loop.time() - start_s)

    for number in range(int(5 / pause_s)):
        await asyncio.sleep(pause_s)
        if is_awaited:
            pacer.shorten_rounds()
        pacer.count_arrivals(propose, range(number, number + count), count, 0)
        if not pacer.hold(propose, count, 100, 0):
            propose()
    return pacer, sum(3 <= at_s < 5 for at_s in commits_s) / 2


@pytest.mark.parametrize(("load", "round_s"), [(0.1, ROUND_S_MIN), (0.3, BUSY_ROUND_S), (0.9, 2 * BUSY_ROUND_S)])
async def test_rounds_follow_the_load_and_hold_only_small_batches(load, round_s):
    pacer, rate = await pace(load)
    assert rate == pytest.approx(1 / round_s, rel=0.2)
    assert load == 0.3 or pacer.is_busy == (load > 0.3)
    queues = [(200, 200_000, 0), (HELD_BATCHES_MAX, 200_000, 0), (200, 200_000, 80_000)]
    assert [pacer.hold(list, *queue) for queue in queues] == [True, False, False]


async def test_rounds_stay_short_and_small_while_a_writer_waits_for_them():
    pacer, rate = await pace(0.9, is_awaited=True)
    assert rate == pytest.approx(1 / ROUND_S_MIN, rel=0.2)
    assert not pacer.hold(list, HELD_BATCHES, 100, 0)


@pytest.mark.parametrize(("load", "is_paced"), [(0.1, False), (0.9, True)])
async def test_a_few_wide_arrivals_are_held_only_on_a_busy_loop(load, is_paced):
    _, rate = await pace(load, count=50, pause_s=0.008)
    assert (rate < 100) == is_paced


@pytest.mark.parametrize("is_awaited", [False, True])
async def test_a_backlog_extends_a_round_unless_a_writer_waits(is_awaited):
    pacer, _ = await pace(0.9)
    await asyncio.sleep(4 * BUSY_ROUND_S)
    is_ended = asyncio.Event()
    assert pacer.hold(is_ended.set, 1, 100, 0)
    if is_awaited:
        pacer.shorten_rounds()
    await asyncio.sleep(ROUND_S_MIN)
    for _ in range(10):
        pacer.count_arrivals(is_ended.set, range(20), 20, 0)
        await asyncio.sleep(0)
    assert is_ended.is_set() == is_awaited


@pytest.mark.parametrize("is_busy", [False, True])
async def test_a_scheduled_checkpoint_is_paced_only_on_a_busy_node(monkeypatch, is_busy):
    pauses = []
    monkeypatch.setattr(CommitPacer, "is_busy", is_busy)
    monkeypatch.setattr(DutyCycle, "pause", lambda _: pauses.append(1))
    monkeypatch.setattr(checkpoint_schedule, "COMMANDS_MAX", 1)
    async with node_cluster(1) as cluster:
        await cluster.node(1).topic_admin.create_topic(NewTopic(name="t", partitions=4))
        await cluster.append("t", b"x")
        await asyncio.sleep(2 * checkpoint_schedule.PAUSE_S)
        assert bool(pauses) == is_busy
