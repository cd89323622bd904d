"""Rounds for pipelining clients, in virtual time."""

import asyncio
from itertools import count

import pytest

from sharding.api.topics import NewTopic
from sharding.shards.pipeline_pacer import PROBE_S, PipelinePacer
from tests.support.node_cluster import node_cluster

pytestmark = pytest.mark.virtual_time
SYNC_S = 0.002


class Log:
    """Records the size of each commit and how long each batch was held."""

    def __init__(self):
        self.pacer, self.queued, self.sizes, self.held_s, self.pending_count = PipelinePacer(), [], [], [], 0

    async def append(self):
        loop = asyncio.get_running_loop()
        self.queued.append(proposed := loop.create_future())
        self.pacer.count_arrivals(self.propose, 1, self.pending_count > 0)
        self.pending_count += 1
        started_s = loop.time()
        if not self.pacer.is_holding(self.propose):
            self.propose()
        await proposed
        self.held_s.append(loop.time() - started_s)
        await asyncio.sleep(SYNC_S)
        self.pending_count -= 1

    def propose(self):
        queued, self.queued = self.queued, []
        self.sizes += [len(queued)] if queued else []
        for one in queued:
            one.set_result(None)

    async def send(self, *, start_s=0.0, pause_s=0.0, batch_count=500):
        await asyncio.sleep(start_s)
        for _ in range(batch_count):
            await self.append()
            await asyncio.sleep(pause_s)


@pytest.mark.parametrize("depth", [3, 5])
async def test_staggered_requests_share_commits_without_waiting(depth):
    log = Log()
    await asyncio.gather(*(log.send(start_s=at * SYNC_S / depth) for at in range(depth)))
    assert log.sizes[:100] == [1] * 100
    assert log.sizes[-200:-10] == [depth] * 190
    assert max(log.held_s[-500:-50]) == 0


async def test_a_lone_client_is_never_held():
    log = Log()
    await log.send()
    assert max(log.held_s) == 0


async def test_rounds_follow_a_depth_that_falls():
    log = Log()
    await asyncio.gather(log.send(batch_count=200), *(log.send(start_s=at / 5000) for at in range(1, 8)))
    assert 8 in log.sizes
    assert log.sizes[-200:-10] == [7] * 190
    assert max(log.held_s[-500:-50]) == 0


async def test_rounds_end_if_a_distant_client_slows_down_the_others():
    log = Log()
    near = (log.send(start_s=at / 2000, batch_count=1_500) for at in range(3))
    await asyncio.gather(*near, log.send(pause_s=0.002, batch_count=700))
    assert 0 < sum(map(bool, log.held_s)) < len(log.held_s) / 5


async def test_clients_that_do_not_wait_get_ever_fewer_probes():
    log, appends = Log(), []
    for _ in range(3_000):
        appends.append(asyncio.create_task(log.append()))
        await asyncio.sleep(0.001)
    await asyncio.gather(*appends)
    assert 0 < sum(size > 1 for size in log.sizes) <= 4
    assert max(log.held_s) == pytest.approx(PROBE_S)


async def test_paced_appends_share_entries_and_keep_their_order():
    async with node_cluster(1, shards_per_node=1) as cluster:
        await cluster.node(1).topic_admin.create_topic(NewTopic(name="t", partitions=1))
        shard, numbers = cluster[1].partition("t").shard, count()
        before = shard.applied

        async def send(start_s, width):
            await asyncio.sleep(start_s)
            for _ in range(300):
                await asyncio.gather(*(cluster.append("t", b"%d" % next(numbers)) for _ in range(width)))
                await asyncio.sleep(0.004)

        await asyncio.gather(send(0, 2), send(0.001, 1), send(0.002, 1))
        assert shard.applied - before < 600
        assert [int(one.value) for one in cluster[1].records("t")] == [*range(1_200)]
