"""The API of the write buffers that hold inserts with `ack=buffer` in the leader's memory."""

from typing import Final, Literal, Protocol
from uuid import UUID

import msgspec

Ack = Literal["quorum", "buffer"]
"""When an insert is acknowledged: after a quorum has stored it on disk, or once it is in the leader's memory."""
ACKS: Final[tuple[Ack, ...]] = ("quorum", "buffer")


class BufferState(msgspec.Struct, frozen=True, kw_only=True):
    """Metrics of one node's write buffers.

    `records` counts the records that are acknowledged but not committed, and `oldest_ms` is the age of the oldest one.
    `rpo_ms` is the largest `buffer.ms` among the topics that the node has buffered. The counters from `taken_records`
    on start at 0 when the node starts; `refused_batches` counts batches rejected by backpressure. `was_cut_short` means
    that the previous process ended while it was buffering, so an unknown number of records may be lost.
    """

    rpo_ms: int = 0
    records: int = 0
    size_bytes: int = 0
    oldest_ms: int = 0
    taken_records: int = 0
    flushes: int = 0
    resent_batches: int = 0
    refused_batches: int = 0
    lost_records: int = 0
    was_cut_short: bool = False


class Loss(msgspec.Struct, frozen=True):
    """The buffered records of a topic that one node process has lost. The first was lost at `since_ms`."""

    node: int
    since_ms: int
    records: int


class Flushed(msgspec.Struct, frozen=True, omit_defaults=True):
    """The result of a flush: all buffered records of the topic are committed, except for `lost_records`.

    `lost_records` counts since each node started, and is the sum of `losses`. `unsure_nodes` did not respond, or ended
    while they were buffering the topic, so their records may be missing.
    """

    lost_records: int
    unsure_nodes: list[int]
    losses: list[Loss] = []


class BuffersApi(Protocol):
    """The write buffers of a node. `sharding.buffers.service.BufferService` implements this protocol."""

    async def buffer_batch(self, topic_id: UUID, index: int, batch: memoryview) -> int | None:
        """Put a batch into the write buffer of the partition's leader, and return its writer's delay in milliseconds.

        Return None if the leader is not buffering; the caller must then append the batch normally.

        Raises the errors of `PartitionApi.append`, or OverloadedError if the buffer stayed full. After TimedOutError,
        or NotLeaderError without `is_rejected`, the leader may have buffered the batch.
        """
        ...

    async def flush(self, topic_id: UUID) -> Flushed:
        """Make every node commit the records that it has buffered for a topic.

        Raises TimedOutError if that takes too long; the records then stay buffered.
        """
        ...

    def state(self) -> BufferState: ...
