"""A transactional producer and a read_committed consumer for an in-process node."""

from collections import Counter
from collections.abc import Sequence

from sharding.api.partitions import AbortedRange, AppendResult, FetchResult, PartitionApi, TxnMembership
from sharding.api.topics import Topic
from sharding.api.transactions import ProducerIdentity
from sharding.node import Node
from store.model.events import Record
from store.records.batches import CONTROL, TRANSACTIONAL, Producer, decode_records, split_batches
from tests.support.partitions import append


class TransactionalProducer:
    """A transactional producer that tracks its producer id, epoch and sequence numbers."""

    def __init__(self, node: Node, name: str) -> None:
        self.node = node
        self.name = name
        self.identity = ProducerIdentity(-1, -1)
        self._sequences: Counter[tuple[bytes, int]] = Counter()

    async def init(self, timeout_ms: int = 60_000, expected: ProducerIdentity | None = None) -> ProducerIdentity:
        self._set_identity(await self.node.transactions.init(self.name, timeout_ms, expected))
        return self.identity

    async def write(self, topic: Topic, index: int, rows: Sequence[Record], now_ms: int) -> AppendResult:
        topic_partition = topic.topic_id.bytes, index
        await self.node.transactions.add(self.name, self.identity, [topic_partition])
        first = self._sequences[topic_partition]
        producer = Producer(*self.identity, first, is_transactional=True)
        result = await append(
            self.node.partitions.get(topic, index),
            rows,
            now_ms=now_ms,
            producer=producer,
            membership=TxnMembership(self.name),
        )
        self._sequences[topic_partition] += len(rows)
        return result

    async def end(self, *, is_commit: bool, raises_epoch: bool = False) -> None:
        ended = await self.node.transactions.end(
            self.name, self.identity, is_commit=is_commit, bumps_epoch=raises_epoch
        )
        self._set_identity(ended)

    def _set_identity(self, identity: ProducerIdentity) -> None:
        if identity != self.identity:
            self.identity = identity
            self._sequences.clear()


async def committed_records(partition: PartitionApi, bytes_max: int = 2_000) -> list[Record]:
    """Read a partition as a read_committed client does, filtering by the list of aborted transactions."""
    found: list[Record] = []
    at = partition.log_start
    while at < partition.last_stable_offset:
        fetched = partition.read(at, bytes_max)
        if not isinstance(fetched, FetchResult):
            fetched = await fetched
        committed, at = filter_committed(memoryview(b"".join(fetched.records)), fetched.aborted, at)
        found += committed
    return found


def filter_committed(view: memoryview, aborted: Sequence[AbortedRange], offset: int) -> tuple[list[Record], int]:
    """Return a fetch response's committed records from `offset` on, and the next offset to fetch.

    Each aborted transaction extends to its producer's next marker.
    """
    found: list[Record] = []
    waiting = sorted(aborted, key=lambda one: one.first_offset)
    hidden: set[int] = set()
    for position, header in split_batches(view):
        while waiting and waiting[0].first_offset <= header.last_offset:
            hidden.add(waiting.pop(0).producer_id)
        if header.attributes & CONTROL:
            hidden.discard(header.producer_id)
        elif not header.attributes & TRANSACTIONAL or header.producer_id not in hidden:
            rows = decode_records(view[position : position + header.length_bytes])
            found += [row for row in rows if row.offset >= offset]
        offset = max(offset, header.last_offset + 1)
    return found, offset
