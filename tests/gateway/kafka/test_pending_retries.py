"""Batches of an idempotent producer that were pipelined behind a rejected one."""

import pytest

from gateway.kafka.pending_retries import ENTRIES_MAX, WAIT_MS, PendingRetries
from gateway.kafka.server import KafkaServer
from gateway.kafka.settings import KafkaSettings
from gateway.wire.error_codes import ErrorCode
from sharding.api.topics import NewTopic
from store.records.batches import Producer, encode_batch
from tests.support.node_cluster import node_cluster
from tests.support.produce import produce_request, produced
from tests.support.raw_kafka import RawClient


@pytest.mark.parametrize("rejected", [0, 1])
@pytest.mark.parametrize("first", [0, 50])
async def test_the_successor_of_a_rejected_batch_is_retried_and_does_not_overtake_it(rejected, first):
    async with node_cluster(1) as cluster:
        topic = await cluster.node(1).topic_admin.create_topic(NewTopic(name="t", partitions=1))
        server, shard = KafkaServer(cluster.node(1), KafkaSettings()), cluster[1].partition("t").shard
        client = await RawClient.connect(await server.start("127.0.0.1", 0))

        async def send(sequence):
            producer = Producer(7, 0, first + sequence)
            batch = encode_batch(cluster[1].rows(b"%d" % sequence), base_offset=0, producer=producer)
            return ErrorCode(produced(await client.call("produce", 9, produce_request(batch))).error_code)

        if rejected:
            assert [await send(0), await send(2)] == [0, ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER]
        shard.memory_errors = {topic.topic_id.bytes: "The memory is full."}
        assert (await send(rejected)).is_retriable
        shard.memory_errors = {}
        assert (await send(rejected + 1)).is_retriable
        assert not any([await send(one) for one in range(rejected, 3)])
        assert [one.value for one in cluster[1].records("t")] == [b"0", b"1", b"2"]
        await client.close()
        await server.close(1_000)


def test_rejections_are_remembered_for_a_limited_time_and_number():
    retries = PendingRetries()
    for key in range(ENTRIES_MAX + 1):
        retries.add(key, 3, 0)
    retries.add(1, 4, 0)
    assert [retries.find(0, 0), retries.find(1, WAIT_MS - 1), retries.find(1, WAIT_MS)] == [None, 3, None]


async def test_a_batch_below_the_last_five_is_not_acknowledged_because_it_may_be_another_producers():
    async with node_cluster(1) as cluster:
        await cluster.node(1).topic_admin.create_topic(NewTopic(name="t", partitions=1))
        server = KafkaServer(cluster.node(1), KafkaSettings())
        client = await RawClient.connect(await server.start("127.0.0.1", 0))
        codes = []
        for sequence in (*range(7), 2, 1):
            batch = encode_batch(cluster[1].rows(b"%d" % sequence), base_offset=0, producer=Producer(7, 0, sequence))
            codes.append(produced(await client.call("produce", 9, produce_request(batch))).error_code)
        await client.close()
        await server.close(1_000)
    assert codes == [0] * 8 + [ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER]
