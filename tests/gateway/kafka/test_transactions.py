"""Transactional producer APIs: the calls that reach the coordinator, and the error codes for each version."""

import pytest

from gateway.wire.messages.add_offsets_to_txn import AddOffsetsToTxnRequest
from gateway.wire.messages.add_partitions_to_txn import AddPartitionsToTxnRequest, AddPartitionsToTxnTopic
from gateway.wire.messages.end_txn import EndTxnRequest
from gateway.wire.messages.init_producer_id import InitProducerIdRequest
from gateway.wire.messages.txn_offset_commit import (
    TxnOffsetCommitRequest,
    TxnOffsetCommitRequestPartition,
    TxnOffsetCommitRequestTopic,
)
from sharding.api.groups import CommittedOffset
from sharding.api.transactions import OffsetCommitSpec, ProducerIdentity
from sharding.errors import (
    ConcurrentTransactionsError,
    CoordinatorLoadingError,
    CoordinatorNotAvailableError,
    GroupNotFoundError,
    InvalidProducerEpochError,
    InvalidTransactionStateError,
    InvalidTransactionTimeoutError,
    NotCoordinatorError,
    ProducerFencedError,
    ShardingError,
    StaleMemberEpochError,
    UnknownProducerIdMappingError,
)
from tests.support.kafka_listener import KafkaFixture, served
from tests.support.produce import produce_request, produced

OLD, NEW = ProducerIdentity(4_000, 3), ProducerIdentity(4_000, 4)


async def init(listener: KafkaFixture, version: int) -> int:
    request = InitProducerIdRequest("tx", 60_000, *(OLD if version >= 3 else ProducerIdentity(-1, -1)))
    return (await (await listener.connect()).call("init_producer_id", version, request)).error_code


async def add_partitions(listener: KafkaFixture, version: int, *indexes: int) -> int:
    topic = AddPartitionsToTxnTopic("t", indexes or (0,))
    request = AddPartitionsToTxnRequest(
        v3_and_below_transactional_id="tx",
        v3_and_below_producer_id=OLD.producer_id,
        v3_and_below_producer_epoch=OLD.epoch,
        v3_and_below_topics=[topic],
    )
    response = await (await listener.connect()).call("add_partitions_to_txn", version, request)
    (result,) = response.results_by_topic_v3_and_below
    return result.results_by_partition[0].partition_error_code


async def add_offsets(listener: KafkaFixture, version: int) -> int:
    request = AddOffsetsToTxnRequest("tx", *OLD, "g")
    return (await (await listener.connect()).call("add_offsets_to_txn", version, request)).error_code


async def commit_offsets(listener: KafkaFixture, version: int) -> int:
    topic_id = listener.node.topics.get("t").topic_id.bytes
    topic = TxnOffsetCommitRequestTopic("t", topic_id, [TxnOffsetCommitRequestPartition(1, 77, 2, "m")])
    request = TxnOffsetCommitRequest("tx", "g", *OLD, topics=[topic])
    response = await (await listener.connect()).call("txn_offset_commit", version, request)
    return response.topics[0].partitions[0].error_code


async def end(listener: KafkaFixture, version: int) -> int:
    request = EndTxnRequest("tx", *OLD, committed=True)
    return (await (await listener.connect()).call("end_txn", version, request)).error_code


async def produce(listener: KafkaFixture, version: int) -> int:
    return produced(
        await (await listener.connect()).call("produce", version, produce_request(transactional_id="tx"))
    ).error_code


ALL = {
    init: range(6),
    add_partitions: range(4),
    add_offsets: range(5),
    commit_offsets: range(7),
    end: range(6),
}


@pytest.mark.parametrize(("call", "version"), [(call, version) for call, known in ALL.items() for version in known])
async def test_every_version_reaches_the_coordinator(call: "type[object]", version: int) -> None:
    async with served() as listener:
        assert await call(listener, version) == 0
        topic_id = listener.node.topics.get("t").topic_id.bytes
        offset = CommittedOffset(offset=77, leader_epoch=2 if version >= 2 else -1, metadata="m")
        expected = {
            init: ("init", "tx", 60_000, OLD if version >= 3 else None),
            add_partitions: ("add", "tx", OLD, ((topic_id, 0),), ()),
            add_offsets: ("add", "tx", OLD, (), ("g",)),
            commit_offsets: (
                "offsets",
                "tx",
                OLD,
                OffsetCommitSpec("g", -1, "", None, {("t", 1): offset}),
                version >= 5,
            ),
            end: ("end", "tx", OLD, True, version >= 5),
        }
        assert listener.node.transactions.calls == [expected[call]]


@pytest.mark.parametrize(
    ("error", "codes"),
    [
        (ProducerFencedError("x"), {init: (47, 90), add_partitions: (47, 90), add_offsets: (47, 90), end: (47, 90)}),
        (UnknownProducerIdMappingError("x"), {add_partitions: (49, 49), commit_offsets: (49, 49), end: (49, 49)}),
        (ConcurrentTransactionsError("x"), {init: (51, 51), add_offsets: (51, 51), commit_offsets: (14, 14)}),
        (InvalidTransactionStateError("x"), {end: (48, 48), commit_offsets: (48, 120)}),
        (StaleMemberEpochError("x"), {commit_offsets: (22, 113)}),
        (GroupNotFoundError("x"), {commit_offsets: (22, 69)}),
        (CoordinatorLoadingError("x"), dict.fromkeys(ALL, (14, 14))),
        (CoordinatorNotAvailableError("x"), dict.fromkeys(ALL, (15, 15))),
        (NotCoordinatorError("x"), dict.fromkeys(ALL, (16, 16))),
    ],
    ids=lambda one: type(one).__name__ if isinstance(one, Exception) else "",
)
async def test_old_and_new_clients_get_the_error_codes_that_they_know(
    error: ShardingError, codes: dict[object, tuple[int, int]]
) -> None:
    async with served() as listener:
        listener.node.transactions.rejection = error
        found = {call: (await call(listener, ALL[call][0]), await call(listener, ALL[call][-1])) for call in codes}
        assert found == codes


async def test_abortable_errors_are_used_from_the_version_that_supports_them() -> None:
    async with served() as listener:
        listener.node.transactions.rejection = InvalidTransactionStateError("x")
        assert [await commit_offsets(listener, version) for version in (3, 4, 5)] == [48, 120, 120]


async def test_a_producer_that_knows_only_generations_gets_illegal_generation() -> None:
    async with served() as listener:
        listener.node.transactions.rejection = StaleMemberEpochError("x")
        assert [await commit_offsets(listener, version) for version in (5, 6)] == [22, 113]


async def test_offsets_of_an_unknown_topic_id_are_rejected_and_the_others_are_added() -> None:
    async with served() as listener:
        ids = [b"?" * 16, listener.node.topics.get("t").topic_id.bytes, bytes(16)]
        topics = [TxnOffsetCommitRequestTopic("", one, [TxnOffsetCommitRequestPartition(1, 77)]) for one in ids]
        request = TxnOffsetCommitRequest("tx", "g", *OLD, 5, "me", topics=topics)
        response = await (await listener.connect()).call("txn_offset_commit", 6, request)
        codes = [(one.topic_id, one.partitions[0].error_code) for one in response.topics]
        assert codes == [*zip(ids, (100, 0, 100), strict=True)]
        assert listener.metrics.errors == {100: 2}
        spec = OffsetCommitSpec("g", 5, "me", None, {("t", 1): CommittedOffset(offset=77)})
        assert listener.node.transactions.calls == [("offsets", "tx", OLD, spec, True)]


async def test_an_excessive_transaction_timeout_gets_its_own_error_code() -> None:
    async with served() as listener:
        listener.node.transactions.rejection = InvalidTransactionTimeoutError("x")
        assert await init(listener, 5) == 50


async def test_a_batch_error_message_starts_with_the_well_known_text() -> None:
    async with served() as listener:
        listener.node.logs["t", 0].rejection = ProducerFencedError("another producer has taken over 'tx'")
        response = await (await listener.connect()).call("produce", 11, produce_request(transactional_id="tx"))
        assert produced(response).error_message == (
            "Producer attempted to produce with an old epoch. (another producer has taken over 'tx')"
        )


async def test_partitions_are_added_to_a_transaction_atomically() -> None:
    async with served() as listener:
        assert await add_partitions(listener, 3, 0, 9) == 55, "not attempted, since the other one is unknown"
        assert await add_partitions(listener, 3, 9) == 3
        assert listener.node.transactions.calls == []


@pytest.mark.parametrize(
    ("error", "codes"),
    [
        (ProducerFencedError("x"), (47, 47)),
        (InvalidProducerEpochError("x"), (47, 47)),
        (InvalidTransactionStateError("x"), (48, 120)),
        (UnknownProducerIdMappingError("x"), (49, 49)),
        (ConcurrentTransactionsError("x"), (19, 19)),
    ],
    ids=lambda one: type(one).__name__ if isinstance(one, Exception) else "",
)
async def test_batch_errors_map_to_codes_by_version(error: ShardingError, codes: tuple[int, int]) -> None:
    async with served() as listener:
        listener.node.logs["t", 0].rejection = error
        assert (await produce(listener, 10), await produce(listener, 11)) == codes
