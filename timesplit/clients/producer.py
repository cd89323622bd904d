"""An idempotent producer that writes batches to one partition in order and exactly once, across leader changes.

Each batch carries a producer id and a sequence number, so the cluster recognizes a retry of a stored batch.
"""

from collections import deque
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from gateway.wire.errors import WireError
from gateway.wire.messages.produce import PartitionProduceData, ProduceRequest, TopicProduceData
from store.records.batches import BatchHeader, Producer, stamp_producer

from .connection import PRODUCE, NodeConnection
from .kafka import KafkaCluster, RetriableKafkaError, check_code
from .routing import TopicPartition

# A cluster remembers this many batches per producer, so no more may be in flight.
WINDOW: Final = 5
WINDOW_BYTES: Final = 16 << 20
PRODUCE_TIMEOUT_MS: Final = 30_000
ALL: Final = -1
SEQUENCES: Final = 1 << 31


class _SentBatch(NamedTuple):
    content: bytearray
    record_count: int


class PartitionProducer:
    """An idempotent producer for one partition, which can continue the work of an earlier one with the same id.

    `stored_count` is the number of its records that are stored. `end_offset` is the offset after the last acknowledged
    record, or None before the first acknowledgement.

    Its methods can raise RetriesExhaustedError. Nothing else may use the connections of `kafka` until `finish` has
    returned.
    """

    def __init__(
        self, kafka: KafkaCluster, topic_partition: TopicPartition, producer: Producer, stored_count: int = 0
    ) -> None:
        self._kafka = kafka
        self._topic_partition = topic_partition
        self._producer = producer
        self._sequence = stored_count % SEQUENCES
        self._window: deque[_SentBatch] = deque()
        self._window_bytes = 0
        # The first batch is sent alone. The cluster accepts any sequence number from an unknown producer, so it would
        # store the second batch even if the first failed with a retriable error.
        self._window_size = 1
        # None means that all batches in the window must be sent again.
        self._connection: NodeConnection | None = None
        self.stored_count = stored_count
        self.end_offset: int | None = None

    def send(self, content: bytearray, header: BatchHeader) -> None:
        """Send a batch. The call may return before the batch is acknowledged."""
        stamp_producer(content, header, self._producer._replace(base_sequence=self._sequence))
        self._sequence = (self._sequence + header.record_count) % SEQUENCES
        while self._window and (
            len(self._window) == self._window_size or self._window_bytes + len(content) > WINDOW_BYTES
        ):
            self._await_oldest()
        self._window.append(_SentBatch(content, header.record_count))
        self._window_bytes += len(content)
        if self._connection is not None:
            try:
                self._send(self._connection, self._window[-1])
            except OSError:
                self._connection = None

    def finish(self) -> None:
        """Wait until all batches are acknowledged."""
        while self._window:
            self._await_oldest()

    def _await_oldest(self) -> None:
        """Wait until the oldest batch in flight is acknowledged."""
        topic, partition = self._topic_partition
        offset = self._kafka.retry(f"producing to partition {partition} of {topic}", self._receive_ack)
        self._window_size = WINDOW
        sent = self._window.popleft()
        self._window_bytes -= len(sent.content)
        self.stored_count += sent.record_count
        self.end_offset = offset + sent.record_count

    def _receive_ack(self) -> int:
        """Return the base offset of the oldest batch in flight, after resending the window if the connection failed.

        Raises RetriableKafkaError, OSError, WireError or KafkaError.
        """
        if self._connection is None:
            connection = self._kafka.connect_to_leader(self._topic_partition)
            for sent in self._window:
                self._send(connection, sent)
            self._connection = connection
        try:
            found = self._connection.receive(PRODUCE).responses[0].partition_responses[0]
            check_code(found.error_code, found.error_message or "producing a batch")
        except RetriableKafkaError, OSError, WireError:
            self._connection = None
            raise
        return found.base_offset

    def _send(self, connection: NodeConnection, sent: _SentBatch) -> None:
        data = PartitionProduceData(self._topic_partition[1], memoryview(sent.content))
        connection.send(
            PRODUCE,
            ProduceRequest(
                None, ALL, PRODUCE_TIMEOUT_MS, [TopicProduceData(self._topic_partition[0], partition_data=[data])]
            ),
        )


def group_by_size(sizes: Sequence[int], bytes_max: int) -> Iterator[range]:
    """Group consecutive records into batches of at most `bytes_max`. A larger record gets a batch of its own."""
    first, size = 0, 0
    for index, record_bytes in enumerate(sizes):
        if size and size + record_bytes > bytes_max:
            yield range(first, index)
            first, size = index, 0
        size += record_bytes
    if sizes:
        yield range(first, len(sizes))
