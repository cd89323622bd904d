"""Inserts that a client can repeat without storing a record twice (docs/decisions/0155).

A client numbers the inserts of its producer, and has one in flight. Each partition gets a single batch, whose producer
epoch is the insert's number and whose sequence starts at 0. By the rules of `shards.idempotent_producers`, a partition
then acknowledges a batch that it already has, and fences one that arrives after a later insert.

All attempts must build the same batches, on any node. The producer therefore fixes the settings that choose a record's
partition. A first attempt is rejected if those have changed, whereas a retry keeps them.
"""

from collections.abc import Sequence
from dataclasses import replace
from typing import Annotated, Final, NamedTuple

import msgspec

from store.records.batches import Producer

from ..api.node import NodeApi
from ..api.partitions import PartitionerChoice
from ..api.topics import Topic
from ..errors import ClosingError, NotLeaderError, ShardStoppedError, TimedOutError, UnknownTopicError
from ..topics.batch_builder import NewRecord
from ..topics.batch_validation import check_producible
from ..topics.configs import PARTITIONER, get_int_config, is_deduplicating
from ..topics.partitioner import DEFAULT_PARTITIONER, PARTITIONERS
from ..topics.record_partitioner import RecordPartitioner
from .inserts import BATCH_BYTES_MAX, InsertResult, Inserts, is_rejection

INSERT_NUMBER_MAX: Final = (1 << 15) - 1
"""The highest producer epoch. A client then needs a new producer."""


class InsertProducer(msgspec.Struct, frozen=True):
    """A producer id, and the settings of its topic that decide which batches an insert has.

    With `is_by_value`, the value chooses the partition of a record without a key. An insert must fit into one batch of
    `batch_bytes_max`. `partitioner` is the hash of keys. `is_partitioner_ambiguous` means that the topic's records show
    several hashes.
    """

    producer_id: Annotated[int, msgspec.Meta(ge=0, le=(1 << 63) - 1)]
    topic_id: str
    partition_count: Annotated[int, msgspec.Meta(ge=1)]
    is_by_value: bool
    batch_bytes_max: int
    partitioner: str = DEFAULT_PARTITIONER
    is_partitioner_ambiguous: bool = False

    def __post_init__(self) -> None:
        if self.partitioner not in PARTITIONERS:
            raise ValueError(f"partitioner must be one of {', '.join(PARTITIONERS)}")


class InsertAttempt(NamedTuple):
    """`is_retry` means that an earlier attempt with this producer and number may have stored records."""

    producer: InsertProducer
    number: int
    is_retry: bool


class InsertReport(NamedTuple):
    """The result of one attempt. Without an `error`, it has stored all records.

    Otherwise it has stored the `stored_rows`, may have stored the `uncertain_rows`, and has stored no others.
    The `duplicate_rows` count as stored, but `deduplicate.ms` has dropped them, in this attempt or an earlier one.
    """

    late_count: int = 0
    error: Exception | None = None
    stored_rows: Sequence[int] = ()
    uncertain_rows: Sequence[int] = ()
    duplicate_rows: Sequence[int] = ()


class OutdatedProducerError(Exception):
    """The topic has changed since the producer was created. Nothing was stored."""


class IdempotentInserts:
    def __init__(self, node: NodeApi, inserts: Inserts) -> None:
        self._node = node
        self._inserts = inserts

    async def create_producer(self, name: str) -> InsertProducer:
        """Raises: UnknownTopicError, InvalidTopicError, NotLeaderError."""
        if self._node.topics.find(name) is None:
            await self._node.backups.catch_up()
        topic = self._node.topics.get(name)
        check_producible(topic)
        choice = await self._node.partitioners.choose(topic, is_fresh=True)
        return _make_producer(self._node.producer_ids.allocate_producer_id(), topic, choice)

    async def find_topic(self, name: str, attempt: InsertAttempt) -> Topic:
        """Return the topic for `insert`. Raises: UnknownTopicError, OutdatedProducerError, NotLeaderError."""
        producer, topic = attempt.producer, self._node.topics.find(name)
        if topic is not None and self._is_current(producer, topic):
            return topic
        # The client may come from a node whose catalog is ahead of this one's.
        await self._node.backups.catch_up()
        topic = self._node.topics.get(name)
        if not attempt.is_retry and not self._is_current(producer, topic):
            raise OutdatedProducerError(f"Topic {name!r} has changed since its producer was created. Create a new one.")
        if topic.topic_id.hex != producer.topic_id or producer.partition_count > topic.partition_count:
            raise UnknownTopicError(f"Topic {name!r} was deleted during the insert. Another topic now has its name.")
        return topic

    async def insert(self, topic: Topic, records: Sequence[NewRecord], attempt: InsertAttempt) -> InsertResult:
        """Insert records durably. Raises UnknownPartitionError or InvalidTopicError, having stored nothing."""
        producer = attempt.producer
        configs = {"deduplicate.ms": "1"} if producer.is_by_value else {}
        original_topic = replace(topic, partition_count=producer.partition_count, configs=configs)
        partitioner = RecordPartitioner(first_turn=producer.producer_id + attempt.number)
        return await self._inserts.insert_as_producer(
            topic,
            records,
            Producer(producer.producer_id, epoch=attempt.number, base_sequence=0),
            lambda: partitioner.group_rows(records, original_topic, producer.partitioner),
        )

    def _is_current(self, producer: InsertProducer, topic: Topic) -> bool:
        """Only the setting outdates a producer's partitioner, because the samples of two nodes can differ."""
        choice = PartitionerChoice(producer.partitioner, producer.is_partitioner_ambiguous)
        if PARTITIONER in topic.configs:
            choice = self._node.partitioners.find(topic) or choice
        return producer == _make_producer(producer.producer_id, topic, choice)


def make_report(result: InsertResult) -> InsertReport:
    """Summarize a result. Its error is one that a retry cannot cure, if there is such an error."""
    errors = [error for error, _ in result.failures()]
    if not errors:
        return InsertReport(result.lateness.late_count, duplicate_rows=result.list_duplicate_rows())
    stored_rows: list[int] = []
    uncertain_rows: list[int] = []
    for rows, outcome in result.batches:
        if not isinstance(outcome, Exception):
            stored_rows += rows
        elif not is_rejection(outcome):
            uncertain_rows += rows
    reported = next((error for error in errors if not is_transient(error)), errors[0])
    return InsertReport(0, reported, stored_rows, uncertain_rows, result.list_duplicate_rows())


def is_transient(error: BaseException) -> bool:
    """Return whether an insert's error can end by itself: with an election, a restart or a drop in the load."""
    return isinstance(error, NotLeaderError | TimedOutError | ClosingError | ShardStoppedError)


def _make_producer(producer_id: int, topic: Topic, choice: PartitionerChoice) -> InsertProducer:
    return InsertProducer(
        producer_id=producer_id,
        topic_id=topic.topic_id.hex,
        partition_count=topic.partition_count,
        is_by_value=is_deduplicating(topic.configs),
        batch_bytes_max=min(BATCH_BYTES_MAX, get_int_config(topic.configs, "max.message.bytes")),
        partitioner=choice.name,
        is_partitioner_ambiguous=choice.is_ambiguous,
    )
