"""Quotas on the Kafka listener: a response reports the throttle time, and the next request is delayed by it."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from gateway.kafka import quotas as metering
from gateway.kafka.connection import KafkaConnection
from gateway.wire.messages.create_partitions import CreatePartitionsRequest, CreatePartitionsTopic
from gateway.wire.messages.create_topics import CreatableTopic, CreateTopicsRequest
from gateway.wire.messages.delete_topics import DeleteTopicsRequest, DeleteTopicState
from gateway.wire.messages.fetch import FetchPartition, FetchRequest, FetchTopic
from gateway.wire.messages.metadata import MetadataRequest
from gateway.wire.messages.offset_fetch import OffsetFetchRequest
from gateway.wire.messages.produce import PartitionProduceData, ProduceRequest, TopicProduceData
from sharding.access.interfaces import QuotaEntity, QuotaKey
from sharding.topics.throttling import BATCH_DELAY_MS_MAX
from tests.support.kafka_listener import KafkaFixture, served
from tests.support.raw_kafka import RawClient, batch_of, request_frame

CLIENT = QuotaEntity(client_id="raw")


def produce(size: int, acks: int = -1) -> ProduceRequest:
    data = PartitionProduceData(0, batch_of(b"v" * size))
    return ProduceRequest(None, acks, 1_000, [TopicProduceData("t", partition_data=[data])])


def fetch(bytes_max: int = 10_000_000) -> FetchRequest:
    partition = FetchPartition(0, partition_max_bytes=bytes_max)
    return FetchRequest(max_wait_ms=0, max_bytes=bytes_max, topics=[FetchTopic("t", partitions=[partition])])


@asynccontextmanager
async def run_with_quotas(
    limits: dict[QuotaKey, float], entity: QuotaEntity = CLIENT
) -> AsyncIterator[tuple[KafkaFixture, RawClient]]:
    async with served() as listener:
        await listener.node.access.change_quotas(entity, limits)
        yield listener, await listener.connect()


async def test_a_client_without_a_quota_is_not_throttled() -> None:
    async with run_with_quotas({QuotaKey.PRODUCER_BYTE_RATE: 1}, QuotaEntity(client_id="other")) as (listener, client):
        assert (await client.call("produce", 9, produce(5_000))).throttle_time_ms == 0
        assert not any(listener.metrics.throttled.values())


async def test_a_producer_is_answered_at_once_and_waits_before_its_next_request() -> None:
    async with run_with_quotas({QuotaKey.PRODUCER_BYTE_RATE: 1_000}) as (listener, client):
        size = len(request_frame("produce", 9, 0, produce(10_000))) - 4
        loop = asyncio.get_running_loop()
        begun_s = loop.time()
        response = await client.call("produce", 9, produce(10_000))
        assert response.responses[0].partition_responses[0].error_code == 0
        assert response.throttle_time_ms == size - 10_000
        response = await client.call("metadata", 12, MetadataRequest([]))
        assert round(1_000 * (loop.time() - begun_s)) >= size - 10_000 - 1  # timers count whole ms
        assert response.throttle_time_ms == 0
        assert listener.metrics.throttled[QuotaKey.PRODUCER_BYTE_RATE] == 1


@pytest.mark.parametrize("limits", [{}, {QuotaKey.PRODUCER_BYTE_RATE: 1e9}])
async def test_the_producer_of_a_throttled_stream_is_muted_with_or_without_quotas(limits, monkeypatch):
    waits_ms = []
    monkeypatch.setattr(KafkaConnection, "mute", lambda _self, wait_ms: waits_ms.append(wait_ms))
    async with run_with_quotas(limits) as (listener, client):
        partition = listener.node.partitions.get(listener.node.topics.get("t"), 0)
        for partition.record_delay_ms, expected_ms in ((40.0, 40), (1e6, BATCH_DELAY_MS_MAX), (0.0, 0)):
            waits_ms.clear()
            response = await client.call("produce", 9, produce(10))
            assert response.responses[0].partition_responses[0].error_code == 0
            assert response.throttle_time_ms == max(waits_ms, default=0) == expected_ms


async def test_a_connection_survives_being_muted_again_when_its_wait_is_already_over(monkeypatch):
    mute = KafkaConnection.mute
    # A wait that is shorter than the loop's resolution is due at once, as a longer one is on a busy machine.
    monkeypatch.setattr(KafkaConnection, "mute", lambda self, _wait_ms: [mute(self, 0.001) for _ in range(2)])
    async with run_with_quotas({QuotaKey.PRODUCER_BYTE_RATE: 1_000}) as (listener, client):
        for _ in range(2):
            response = await client.call("produce", 9, produce(20_000))
            assert response.responses[0].partition_responses[0].error_code == 0
        assert listener.node.appended == 2


async def test_a_producer_without_acks_waits_too() -> None:
    async with run_with_quotas({QuotaKey.PRODUCER_BYTE_RATE: 1_000}) as (listener, client):
        loop = asyncio.get_running_loop()
        begun_s = loop.time()
        client.send("produce", 9, produce(10_100, acks=0))
        client.send("metadata", 12, MetadataRequest([]))
        client.sent[0], client.sent[1] = client.sent[1], client.sent[1]
        await client.receive()
        assert round(1_000 * (loop.time() - begun_s)) >= 100
        assert listener.node.appended == 1


async def test_a_throttled_fetch_returns_nothing_now_and_everything_later() -> None:
    async with run_with_quotas({QuotaKey.CONSUMER_BYTE_RATE: 1_000}) as (listener, client):
        await client.call("produce", 9, produce(6_000))
        first = await client.call("fetch", 12, fetch())
        assert (first.throttle_time_ms, len(first.responses)) == (0, 1)
        rejected = await client.call("fetch", 12, fetch())
        assert rejected.throttle_time_ms > 1_000
        assert list(rejected.responses) == []
        again = await listener.connect()
        listener.clock.advance(11_000)
        later = await again.call("fetch", 12, fetch())
        assert (later.throttle_time_ms, len(later.responses)) == (0, 1)


async def test_a_batch_larger_than_the_quota_is_delivered() -> None:
    async with run_with_quotas({QuotaKey.CONSUMER_BYTE_RATE: 100}) as (_, client):
        await client.call("produce", 9, produce(1_020))
        found = await client.call("fetch", 12, fetch())
        assert len(b"".join(map(bytes, [found.responses[0].partitions[0].records]))) > 1_000
        assert found.throttle_time_ms > 0


async def test_the_request_time_quota_covers_time_sliced_requests() -> None:
    async with run_with_quotas({QuotaKey.REQUEST_PERCENTAGE: 0.000_001}) as (listener, _):
        for api, version, request in (
            ("metadata", 12, MetadataRequest(None)),
            ("offset_fetch", 7, OffsetFetchRequest("g")),
        ):
            response = await (await listener.connect()).call(api, version, request)
            assert response.throttle_time_ms == 1_000, "the throttle time is capped at one window"


async def test_partitions_are_created_and_deleted_up_to_the_limit() -> None:
    async with run_with_quotas({QuotaKey.CONTROLLER_MUTATION_RATE: 1}) as (listener, client):
        made = await client.call(
            "create_topics", 7, CreateTopicsRequest([CreatableTopic("a", 15, 1), CreatableTopic("b", 1, 1)], 1_000)
        )
        assert [(one.name, one.error_code) for one in made.topics] == [("a", 0), ("b", 89)]
        assert made.throttle_time_ms == 4_000
        for api, version, request in (
            ("create_partitions", 3, CreatePartitionsRequest([CreatePartitionsTopic("t", 3, None)], 1_000)),
            ("delete_topics", 6, DeleteTopicsRequest([DeleteTopicState("t")], timeout_ms=1_000)),
        ):
            response = await (await listener.connect()).call(api, version, request)
            results = response.results if api == "create_partitions" else response.responses
            assert (results[0].error_code, response.throttle_time_ms) == (89, 4_000)
        old = await (await listener.connect()).call(
            "delete_topics", 4, DeleteTopicsRequest(topic_names=["t"], timeout_ms=1_000)
        )
        assert (old.responses[0].error_code, old.throttle_time_ms) == (0, 6_000), (
            "an old client is throttled after the operation"
        )


async def test_new_connections_of_an_address_are_limited() -> None:
    async with served() as listener:
        await listener.node.access.change_quotas(QuotaEntity(ip="127.0.0.1"), {QuotaKey.CONNECTION_CREATION_RATE: 1})
        clients = [await listener.connect() for _ in range(11)]
        assert (await clients[0].call("metadata", 12, MetadataRequest([]))).throttle_time_ms == 0
        assert await clients[10].is_closed_by_server()
        assert listener.metrics.closed["too many new connections from its address"] == 1


async def test_clients_that_share_a_quota_share_its_rate_and_tracking_is_bounded(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(metering, "ENTITIES_MAX", 2)
    async with run_with_quotas({QuotaKey.PRODUCER_BYTE_RATE: 1_000}, QuotaEntity(client_id="")) as (listener, first):
        other = await listener.connect()
        assert (await first.call("produce", 9, produce(6_000))).throttle_time_ms == 0
        assert (await other.call("produce", 9, produce(6_000))).throttle_time_ms > 0
        for number in range(3):
            client = await listener.connect()
            client.send_bytes(request_frame("produce", 9, 0, produce(10), f"client-{number}"))
            client.sent.append(("produce", 9))
            await client.receive()
        assert len(listener.server.context.quotas._rates) == 2
