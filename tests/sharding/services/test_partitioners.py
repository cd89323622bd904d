"""Inserts place keys with the hash of the topic's records, on any node, in virtual time."""

import asyncio
import zlib
from dataclasses import replace
from pathlib import Path

import anyio
import pytest

from sharding.api.partitions import PartitionerChoice
from sharding.api.topics import NewTopic, Topic
from sharding.errors import NotLeaderError
from sharding.services.idempotent_inserts import IdempotentInserts, InsertAttempt, OutdatedProducerError
from sharding.services.inserts import Inserts, Outcome
from sharding.services.partitioners import CHOICE_LIFETIME_S, Partitioners
from sharding.topics.batch_builder import NewRecord, RecordColumns
from sharding.topics.partitioner import partition_for_key
from tests.sharding.remote.pack_sites import EVICTED, pack_site, short_pauses  # noqa: F401 - a fixture
from tests.support.node_cluster import NodeCluster, node_cluster

pytestmark = pytest.mark.virtual_time

KEYS = [f"meter-{number}".encode() for number in range(24)]
BY_CRC32 = [zlib.crc32(key) % 3 for key in KEYS]
BY_MURMUR2 = [partition_for_key(key, 3) for key in KEYS]
RECORDS = [NewRecord(b"1", key) for key in KEYS]


def make_inserts(cluster: NodeCluster, node_id: int) -> Inserts:
    return Inserts(cluster.node(node_id), now_ms=cluster.node(node_id).now_ms, limiter=anyio.CapacityLimiter(1))


async def create_topic(cluster: NodeCluster, replicas: list[list[int]]) -> Topic:
    topic = await cluster.node(1).topic_admin.create_topic(NewTopic(name="t", replicas=replicas))
    for index in range(topic.partition_count):
        await cluster.wait_for_leader(topic, index)
    await cluster.until_settled()
    return topic


async def place(cluster: NodeCluster, topic: Topic, indexes: list[int]) -> None:
    records = [replace(record, partition=index) for record, index in zip(RECORDS, indexes, strict=True)]
    assert list_partitions(await make_inserts(cluster, 1).insert(topic, records)) == indexes


def list_partitions(outcomes: list[Outcome]) -> list[int]:
    return [outcome.partition for outcome in outcomes]


def count_samples(cluster: NodeCluster, node_id: int, monkeypatch: pytest.MonkeyPatch) -> list[int]:
    reads, sampled = cluster.node(node_id).partition_reads, []
    count_hashes = reads.count_hashes

    async def count(topic: Topic, index: int) -> dict[str, int]:
        sampled.append(index)
        return await count_hashes(topic, index)

    monkeypatch.setattr(reads, "count_hashes", count)
    return sampled


async def test_a_node_without_a_replica_follows_the_records_with_one_sample(monkeypatch: pytest.MonkeyPatch) -> None:
    async with node_cluster(4) as cluster:
        topic = await create_topic(cluster, [[1, 2, 3]] * 3)
        await place(cluster, topic, BY_CRC32)
        inserts, sampled = make_inserts(cluster, 4), count_samples(cluster, 4, monkeypatch)

        await inserts.insert(topic, [NewRecord(b"1"), NewRecord(b"1", KEYS[0], partition=BY_CRC32[0])])
        assert sampled == []

        lone = await asyncio.gather(*(inserts.insert(topic, [record]) for record in RECORDS))
        assert [outcome.partition for (outcome,) in lone] == BY_CRC32
        assert list_partitions(await inserts.insert(topic, RECORDS[:1])) == BY_CRC32[:1]
        assert list_partitions(await inserts.insert(topic, RECORDS, "buffer")) == BY_CRC32
        assert list_partitions(await inserts.insert(topic, RecordColumns([b"1"] * len(KEYS), KEYS))) == BY_CRC32
        assert sorted(sampled) == [0, 1, 2]


async def test_producers_that_start_together_share_a_fresh_sample(monkeypatch: pytest.MonkeyPatch) -> None:
    async with node_cluster(4) as cluster:
        topic, partitioners = await create_topic(cluster, [[1, 2, 3]] * 3), cluster.node(4).partitioners
        assert await partitioners.choose(topic) == PartitionerChoice("murmur2")
        await place(cluster, topic, BY_CRC32)
        sampled = count_samples(cluster, 4, monkeypatch)

        choices = await asyncio.gather(*(partitioners.choose(topic, is_fresh=True) for _ in range(50)))

        assert set(choices) == {PartitionerChoice("crc32")}
        assert len(sampled) <= 2 * topic.partition_count


async def test_inserts_continue_beside_a_second_hash_and_a_retry_keeps_its_partitions() -> None:
    async with node_cluster(1) as cluster:
        topic, node = await create_topic(cluster, [[1]] * 3), cluster.node(1)
        assert await node.partitioners.choose(topic) == PartitionerChoice("murmur2")
        await place(cluster, topic, BY_CRC32)
        inserts = make_inserts(cluster, 1)
        idempotent = IdempotentInserts(node, inserts)
        attempt = InsertAttempt(await idempotent.create_producer("t"), 0, is_retry=False)
        first = (await idempotent.insert(topic, RECORDS, attempt)).to_list()
        assert list_partitions(first) == BY_CRC32

        # These records hide the others from a sample of only the newest.
        for _ in range(10):
            await place(cluster, topic, BY_MURMUR2)
        await asyncio.sleep(CHOICE_LIFETIME_S)
        assert await node.partitioners.choose(topic) == PartitionerChoice("murmur2", is_ambiguous=True)
        assert list_partitions(await inserts.insert(topic, RECORDS)) == BY_MURMUR2
        retry = attempt._replace(is_retry=True)
        assert (await idempotent.insert(await idempotent.find_topic("t", retry), RECORDS, retry)).to_list() == first


async def test_the_setting_overrides_the_records_and_outdates_a_producer() -> None:
    async with node_cluster(1) as cluster:
        topic, node = await create_topic(cluster, [[1]] * 3), cluster.node(1)
        await place(cluster, topic, BY_MURMUR2)
        inserts = make_inserts(cluster, 1)
        idempotent = IdempotentInserts(node, inserts)
        attempt = InsertAttempt(await idempotent.create_producer("t"), 0, is_retry=False)

        await node.topic_admin.set_topic_configs("t", {"partitioner": "crc32"})

        assert list_partitions(await inserts.insert(node.topics.get("t"), RECORDS)) == BY_CRC32
        with pytest.raises(OutdatedProducerError):
            await idempotent.find_topic("t", attempt)
        renewed = InsertAttempt(await idempotent.create_producer("t"), 0, is_retry=False)
        assert renewed.producer.partitioner == "crc32"
        await idempotent.find_topic("t", renewed)


async def test_the_reachable_partitions_decide_and_without_any_the_error_names_the_setting() -> None:
    async with node_cluster(5) as cluster:
        topic = await create_topic(cluster, [[4], [5], [5]])
        await place(cluster, topic, BY_CRC32)

        await cluster.crash(5)
        assert await cluster.node(1).partitioners.choose(topic) == PartitionerChoice("crc32")

        await cluster.crash(4)
        with pytest.raises(NotLeaderError, match="partitioner=crc32") as failure:
            await make_inserts(cluster, 2).insert(topic, RECORDS)
        assert failure.value.is_rejected


async def test_keys_are_placed_as_on_the_older_nodes_during_an_upgrade() -> None:
    async with node_cluster(1) as cluster:
        topic = await create_topic(cluster, [[1]] * 3)
        await place(cluster, topic, BY_CRC32)
        partitioners = Partitioners(cluster.node(1).partition_reads, may_use=lambda number: number <= 11)
        assert await partitioners.choose(topic) == PartitionerChoice("murmur2")


async def test_records_that_only_the_bucket_has_are_sampled(tmp_path: Path) -> None:
    async with pack_site(tmp_path, EVICTED, partitions=3) as site:
        topic = site.first.topics.get("t")
        await place(site, topic, BY_CRC32)
        site.wall.advance(5_000)
        await site.until_evicted(BY_CRC32.count(0))
        assert site.bucket.keys()
        assert await site.first.partitioners.choose(topic) == PartitionerChoice("crc32")
