"""ListOffsets, OffsetForLeaderEpoch and InitProducerId."""

import pytest

from gateway.wire.messages.init_producer_id import InitProducerIdRequest, InitProducerIdResponse
from gateway.wire.messages.list_offsets import (
    ListOffsetsPartition,
    ListOffsetsPartitionResponse,
    ListOffsetsRequest,
    ListOffsetsResponse,
    ListOffsetsTopic,
)
from gateway.wire.messages.offset_for_leader_epoch import (
    EpochEndOffset,
    OffsetForLeaderEpochRequest,
    OffsetForLeaderEpochResponse,
    OffsetForLeaderPartition,
    OffsetForLeaderTopic,
)
from tests.support.kafka_listener import KafkaFixture, served
from tests.support.produce import produce_request
from tests.support.raw_kafka import batch_of


async def fill_topic(listener: KafkaFixture) -> None:
    """Write offsets 0 to 4 with timestamps 100, 101, 50, 51 and 52, so that the batches are out of order."""
    client = await listener.connect()
    await client.call("produce", 9, produce_request(batch_of(b"a", b"b", timestamp_ms=100)))
    await client.call("produce", 9, produce_request(batch_of(b"c", b"d", b"e", timestamp_ms=50)))


async def find(
    listener: KafkaFixture,
    timestamp: int,
    *,
    version: int = 11,
    epoch: int = -1,
    partition: int = 0,
    topic: str = "t",
    level: int = 0,
) -> ListOffsetsPartitionResponse:
    client = await listener.connect()
    request_topic = ListOffsetsTopic(topic, [ListOffsetsPartition(partition, epoch, timestamp)])
    response = await client.call("list_offsets", version, ListOffsetsRequest(-1, level, [request_topic]))
    assert isinstance(response, ListOffsetsResponse)
    return response.topics[0].partitions[0]


@pytest.mark.parametrize("version", range(1, 12))
async def test_every_version_finds_both_ends_and_a_time(version: int) -> None:
    async with served() as listener:
        await fill_topic(listener)
        listener.node.logs["t", 0].log_start = 1
        latest = await find(listener, -1, version=version)
        assert (latest.error_code, latest.offset, latest.timestamp) == (0, 5, -1)
        assert (await find(listener, -2, version=version)).offset == 1
        at = await find(listener, 101, version=version)
        assert (at.offset, at.timestamp) == (1, 101)
        if version >= 4:
            assert latest.leader_epoch == at.leader_epoch == 5


async def test_a_timestamp_finds_the_first_offset_at_or_after_it_in_unordered_data() -> None:
    async with served() as listener:
        await fill_topic(listener)
        assert [(await find(listener, t)).offset for t in (0, 51, 100, 101, 102)] == [0, 0, 0, 1, -1]
        nothing = await find(listener, 102)
        assert (nothing.error_code, nothing.timestamp, nothing.leader_epoch) == (0, -1, -1)
        greatest = await find(listener, -3)
        assert (greatest.offset, greatest.timestamp) == (1, 101)


async def test_an_empty_partition_has_no_times() -> None:
    async with served() as listener:
        assert [(await find(listener, timestamp)).offset for timestamp in (-1, -2, -3, -4, -5, -6, 7)] == [
            0,
            0,
            -1,
            0,
            -1,
            -1,
            -1,
        ]


@pytest.mark.parametrize(("timestamp", "first"), [(-3, 7), (-4, 8), (-5, 9), (-6, 11), (-7, 99), (-(2**63), 99)])
async def test_special_timestamps_require_the_versions_that_define_them(timestamp: int, first: int) -> None:
    async with served() as listener:
        for version in (6, 7, 8, 9, 10, 11):
            assert (await find(listener, timestamp, version=version)).error_code == (0 if version >= first else 35)


@pytest.mark.parametrize(
    ("where", "code"), [({"epoch": 4}, 74), ({"epoch": 6}, 75), ({"partition": 9}, 3), ({"topic": "nowhere"}, 3)]
)
async def test_unknown_partitions_and_fenced_epochs_are_reported(where: dict, code: int) -> None:
    async with served() as listener:
        found = await find(listener, -1, **where)
        assert (found.error_code, found.offset) == (code, -1)


async def test_only_committed_records_are_found() -> None:
    async with served() as listener:
        listener.node.holds_commits = True
        client = await listener.connect()
        client.send("produce", 9, produce_request(batch_of(b"a", timestamp_ms=100)))
        await listener.until(lambda: listener.node.committing)
        for level in (0, 1):
            assert (await find(listener, 100, level=level)).offset == -1
            assert (await find(listener, -1, level=level)).offset == 0
        listener.node.commit()
        await client.receive()
        assert (await find(listener, 100)).offset == 0


@pytest.mark.parametrize("version", [2, 3, 4])
async def test_the_end_offset_of_an_epoch_is_returned(version: int) -> None:
    async with served() as listener:
        await fill_topic(listener)
        client = await listener.connect()
        request = OffsetForLeaderEpochRequest(
            -1,
            [
                OffsetForLeaderTopic(
                    "t",
                    [
                        OffsetForLeaderPartition(0, -1, 5),
                        OffsetForLeaderPartition(0, -1, 3),
                        OffsetForLeaderPartition(0, 4, 5),
                        OffsetForLeaderPartition(9, -1, 5),
                    ],
                )
            ],
        )
        response = await client.call("offset_for_leader_epoch", version, request)
        assert isinstance(response, OffsetForLeaderEpochResponse)
        assert list(response.topics[0].partitions) == [
            EpochEndOffset(0, 0, 5, 5),
            EpochEndOffset(0, 0, -1, -1),
            EpochEndOffset(74, 0, -1, -1),
            EpochEndOffset(3, 9, -1, -1),
        ]


async def test_every_idempotent_producer_gets_an_id_of_its_own() -> None:
    async with served() as listener:
        client = await listener.connect()
        ids = set()
        for version in range(6):
            response = await client.call("init_producer_id", version, InitProducerIdRequest(None))
            assert isinstance(response, InitProducerIdResponse)
            assert (response.error_code, response.producer_epoch) == (0, 0)
            ids.add(response.producer_id)
        assert len(ids) == 6


@pytest.mark.parametrize("timestamp", [-1, -2, -3, 50])
async def test_a_deposed_leader_finds_nothing(timestamp: int) -> None:
    async with served() as listener:
        await fill_topic(listener)
        listener.node.logs["t", 0].deposed_by = 8
        found = await find(listener, timestamp)
        assert (found.error_code, found.offset) == (6, -1)


async def test_a_duplicate_partition_is_rejected_once() -> None:
    async with served() as listener:
        partitions = [ListOffsetsPartition(0, -1, -1), ListOffsetsPartition(1, -1, -1), ListOffsetsPartition(0, -1, -2)]
        topics = [ListOffsetsTopic("t", partitions), ListOffsetsTopic("t", partitions[:1])]
        response = await (await listener.connect()).call("list_offsets", 7, ListOffsetsRequest(-1, 0, topics))
        (topic,) = response.topics
        assert [(p.partition_index, p.error_code) for p in topic.partitions] == [(0, 42), (1, 0)]
