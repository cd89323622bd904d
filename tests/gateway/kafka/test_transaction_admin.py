"""Kafka admin APIs for transactions: describing producers, and describing, listing and aborting transactions."""

import pytest

from gateway.wire.messages.describe_producers import DescribeProducersRequest, TopicRequest
from gateway.wire.messages.describe_transactions import DescribeTransactionsRequest
from gateway.wire.messages.list_transactions import ListTransactionsRequest
from gateway.wire.messages.write_txn_markers import (
    WritableTxnMarker,
    WritableTxnMarkerTopic,
    WriteTxnMarkersRequest,
)
from sharding.api.partitions import ProducerDescription
from sharding.api.transactions import AbortSpec, ProducerIdentity, TransactionDescription, TransactionFilter
from sharding.errors import (
    CoordinatorLoadingError,
    InvalidPatternError,
    InvalidProducerEpochError,
    NotCoordinatorError,
    NotLeaderError,
)
from tests.support.kafka_listener import KafkaFixture, served

PRODUCER = ProducerIdentity(4_000, 3)


def description(listener: KafkaFixture, **changes: object) -> TransactionDescription:
    topic_id = listener.node.topics.get("t").topic_id.bytes
    known: dict[str, object] = {
        "transactional_id": "tx",
        "producer_id": PRODUCER.producer_id,
        "epoch": PRODUCER.epoch,
        "state": "Ongoing",
        "timeout_ms": 60_000,
        "begun_ms": 77,
        "partitions": [(topic_id, 1), (topic_id, 0)],
        "groups": ["g"],
    }
    return TransactionDescription(**{**known, **changes})


async def test_the_producers_of_a_partition_are_described() -> None:
    async with served() as listener:
        listener.node.logs["t", 0].known_producers = [ProducerDescription(4_000, 3, 9, 1_234, 50)]
        listener.node.logs["t", 1].rejection = NotLeaderError(2)
        request = DescribeProducersRequest([TopicRequest("t", [0, 1, 2]), TopicRequest("none", [0])])
        response = await (await listener.connect()).call("describe_producers", 0, request)
        known, elsewhere, beyond = response.topics[0].partitions
        (one,) = known.active_producers
        assert (one.producer_id, one.producer_epoch, one.last_sequence, one.last_timestamp) == (4_000, 3, 9, 1_234)
        assert (one.coordinator_epoch, one.current_txn_start_offset) == (-1, 50)
        assert (known.error_code, elsewhere.error_code, beyond.error_code) == (0, 6, 3)
        assert response.topics[1].partitions[0].error_code == 3


async def test_a_transaction_is_described_with_all_its_participants() -> None:
    async with served() as listener:
        listener.node.transaction_admin.described["tx"] = description(listener)
        request = DescribeTransactionsRequest(["tx", "none"])
        response = await (await listener.connect()).call("describe_transactions", 0, request)
        found, missing = response.transaction_states
        assert (found.error_code, found.transactional_id, found.transaction_state) == (0, "tx", "Ongoing")
        assert (found.transaction_timeout_ms, found.transaction_start_time_ms) == (60_000, 77)
        assert (found.producer_id, found.producer_epoch) == PRODUCER
        # The Java hash of "g" is 103.
        assert {one.topic: [*one.partitions] for one in found.topics} == {"t": [0, 1], "__consumer_offsets": [3]}
        assert missing.error_code == 105
        listener.node.transaction_admin.rejection = NotCoordinatorError("x")
        response = await (await listener.connect()).call("describe_transactions", 0, request)
        assert {one.error_code for one in response.transaction_states} == {16}


async def test_a_deleted_topic_is_left_out_of_a_description() -> None:
    async with served() as listener:
        listener.node.transaction_admin.described["tx"] = description(listener, partitions=[(bytes(16), 0)], groups=())
        request = DescribeTransactionsRequest(["tx"])
        (found,) = (await (await listener.connect()).call("describe_transactions", 0, request)).transaction_states
        assert (found.error_code, [*found.topics]) == (0, [])


@pytest.mark.parametrize("version", range(3))
async def test_every_version_lists_transactions_with_the_filters_that_it_supports(version: int) -> None:
    async with served() as listener:
        listener.node.transaction_admin.described["tx"] = description(listener)
        request = ListTransactionsRequest(["Ongoing", "Odd"], [4_000])
        if version >= 1:
            request.duration_filter = 500
        if version >= 2:
            request.transactional_id_pattern = "t.*"
        response = await (await listener.connect()).call("list_transactions", version, request)
        expected = TransactionFilter(
            frozenset({"Ongoing", "Odd"}),
            frozenset({4_000}),
            500 if version >= 1 else -1,
            "t.*" if version >= 2 else "",
        )
        assert listener.node.transaction_admin.listed == [expected]
        assert [*response.unknown_state_filters] == ["Odd"]
        (found,) = response.transaction_states
        assert (found.transactional_id, found.producer_id, found.transaction_state) == ("tx", 4_000, "Ongoing")


async def test_an_invalid_pattern_is_rejected() -> None:
    async with served() as listener:
        client = await listener.connect()
        for error, code in ((InvalidPatternError("x"), 128), (CoordinatorLoadingError("x"), 14)):
            listener.node.transaction_admin.rejection = error
            assert (await client.call("list_transactions", 2, ListTransactionsRequest())).error_code == code


async def write_marker(listener: KafkaFixture, *, is_commit: bool = False, topic: str = "t", index: int = 1) -> int:
    marker = WritableTxnMarker(*PRODUCER, is_commit, [WritableTxnMarkerTopic(topic, [index])], 5)
    response = await (await listener.connect()).call("write_txn_markers", 1, WriteTxnMarkersRequest([marker]))
    (result,) = response.markers
    assert result.producer_id == PRODUCER.producer_id
    return result.topics[0].partitions[0].error_code


async def test_an_operator_can_abort_but_not_commit() -> None:
    async with served() as listener:
        assert await write_marker(listener) == 0
        assert await write_marker(listener, is_commit=True) == 42
        assert await write_marker(listener, index=9) == 3
        assert await write_marker(listener, topic="none") == 3
        listener.node.add_topic("view", 2, is_view=True)
        assert await write_marker(listener, topic="view") == 17
        assert listener.node.transaction_admin.aborted == [
            AbortSpec(listener.node.topics.get("t").topic_id.bytes, 1, *PRODUCER, 5)
        ]
        for error, code in ((NotLeaderError(2), 6), (InvalidProducerEpochError("x"), 47)):
            listener.node.transaction_admin.rejection = error
            assert await write_marker(listener) == code


@pytest.mark.parametrize(("transaction_version", "marker_epoch"), [(0, 3), (1, 3), (2, 4)])
async def test_a_marker_of_transaction_version_2_ends_a_transaction_of_the_previous_epoch(
    transaction_version: int, marker_epoch: int
) -> None:
    async with served() as listener:
        topics = [WritableTxnMarkerTopic("t", [1])]
        marker = WritableTxnMarker(4_000, marker_epoch, topics=topics, transaction_version=transaction_version)
        await (await listener.connect()).call("write_txn_markers", 2, WriteTxnMarkersRequest([marker]))
        assert [spec.epoch for spec in listener.node.transaction_admin.aborted] == [3]
