"""Power failures during appends, cuts and topic creation: acknowledged batches are never lost or duplicated."""

import asyncio
import random
from collections.abc import Callable
from contextlib import suppress

import pytest

from sharding.api.partitions import AppendResult
from sharding.api.topics import NewTopic
from store.records.batches import Producer
from tests.raft.doubles import settle
from tests.support.faulty_disk import FaultyDisk, PowerCutError
from tests.support.node_cluster import NodeInstance, opened_node
from tests.support.tiers import sampled

TURNS_MAX = 40


class RetryingProducer:
    """An idempotent producer that resends its oldest unacknowledged batch after every crash, as in Kafka."""

    def __init__(self, producer_id: int) -> None:
        self.producer_id = producer_id
        self.sequence = 0
        self.acknowledged: dict[bytes, int] = {}
        self.waiting: bytes | None = None

    def send(self, member: NodeInstance) -> None:
        value = self.waiting or b"%d-%d" % (self.producer_id, self.sequence)
        self.waiting = value

        def on_done(result: AppendResult | Exception) -> None:
            if isinstance(result, AppendResult):
                known = self.acknowledged.setdefault(value, result.base_offset)
                assert known == result.base_offset, "a duplicate got another offset"
                if self.waiting == value:
                    self.waiting = None
                    self.sequence += 1

        producer = Producer(self.producer_id, 0, self.sequence)
        member.append_later("t", value, on_done=on_done, producer=producer)


async def run_workload(disk: FaultyDisk, seed: int, clients: list[RetryingProducer], cuts: list[int]) -> None:
    rng = random.Random(seed)
    async with opened_node(disk, seed=seed, checkpoint_bytes=2_000) as member:
        node = member.node
        topic = await node.topic_admin.ensure_topic("t")
        check(member, clients)
        for _ in range(30):
            client = rng.choice(clients)
            if client.waiting is None or rng.random() < 0.2:
                client.send(member)
            await settle(rng.randrange(TURNS_MAX))
            if rng.random() < 0.06 and (cut := await node.shard_access.cut(topic.topic_id)) is not None:
                cuts.append(cut[1][0])
            if rng.random() < 0.05:
                await node.topic_admin.create_topic(NewTopic(name=f"other-{seed}-{rng.randrange(10**9)}", partitions=2))
        await settle(TURNS_MAX)
        if member.failures:
            raise member.failures[0][1]
        check(member, clients)


def check(member: NodeInstance, clients: list[RetryingProducer]) -> None:
    found = member.records("t")
    values = [record.value for record in found]
    assert [record.offset for record in found] == list(range(len(found)))
    assert len(set(values)) == len(values), "an idempotent producer's batch is stored twice"
    offsets = {record.value: record.offset for record in found}
    for client in clients:
        for value, offset in client.acknowledged.items():
            assert offsets.get(value) == offset, f"{value} was acknowledged at {offset}"
        own = [value for value in values if value is not None and value.startswith(b"%d-" % client.producer_id)]
        assert own == [b"%d-%d" % (client.producer_id, number) for number in range(len(own))], "order was kept"
    for topic in member.node.topics.all():
        for index in range(topic.partition_count):
            assert member.node.partitions.get_leader(topic, index)[0] == 1, "every topic in the catalog is served"


def run_with_crashes(
    seed: int, next_cut: Callable[[random.Random], int | None], run_count: int = 4
) -> list[RetryingProducer]:
    rng = random.Random(seed)
    clients = [RetryingProducer(number) for number in range(3)]
    cuts: list[int] = []
    disk = FaultyDisk(seed, next_cut(rng))
    for run_number in range(run_count):
        with suppress(PowerCutError):
            asyncio.run(run_workload(disk, seed * 100 + run_number, clients, cuts))
        cut_at = None if run_number == run_count - 2 else next_cut(rng)
        disk = disk.crash(seed + run_number, cut_at) if rng.random() < 0.6 else disk.revived(cut_at)
    return clients


@pytest.mark.parametrize("seed", sampled(range(40), quick_count=3))
def test_acknowledged_batches_survive_power_failures_once_and_in_order(seed: int) -> None:
    run_with_crashes(seed, lambda rng: rng.randrange(30, 220))


def test_a_first_start_ends_wherever_its_disk_fails() -> None:
    async def start(disk: FaultyDisk) -> None:
        async with asyncio.timeout(60), opened_node(disk):
            pass

    healthy = FaultyDisk(0)
    asyncio.run(start(healthy))
    failure_count = 0
    for cut_at in range(healthy.calls.total()):
        try:
            asyncio.run(start(FaultyDisk(0, cut_at)))
        except PowerCutError:
            failure_count += 1
    assert failure_count > healthy.calls.total() / 2


def test_without_a_power_failure_most_batches_are_acknowledged() -> None:
    clients = run_with_crashes(1, lambda _: None)
    assert sum(len(client.acknowledged) for client in clients) > 60
