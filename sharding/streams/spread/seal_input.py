"""Copies the batches of remote partitions into a seal's input folder.

They include records that an erasure or DeleteRecords hides, because those still count for view offsets. A replica frees
records only once their split is published, and this seal could then not be published any more.
"""

from collections.abc import Sequence
from pathlib import Path
from typing import Final

import anyio
import anyio.to_thread
import msgspec

from store.jobs.log_slices import LogSlice
from store.jobs.seal_job import AbortedTransaction, MergeJob

from ...errors import NotLeaderError
from ...runtime.replica_calls import ReplicaCall, gather_all
from ...shards.partition_log import DecodedBatchCache, PartitionLog
from ...shards.read_barriers import wait_for_barrier
from ..local_topics import LocalTopic, LocalTopics, StreamTopic
from .calls import StreamCalls, TopicRequest

CHUNK_BYTES: Final = 1 << 20
# The number of shards that are read concurrently.
SHARDS_IN_FLIGHT_MAX: Final = 4


class SealInputRequest(TopicRequest, frozen=True):
    """Asks for the first batches of an offset range, and with `lists_aborted` for all its aborted transactions."""

    partition: int
    first_offset: int
    end_offset: int
    lists_aborted: bool


class SealInputChunk(msgspec.Struct, array_like=True, frozen=True):
    base_offset: int
    end_offset: int
    batches: bytes
    aborted: list[AbortedTransaction]


READ_SEAL_INPUT: Final = ReplicaCall(137, SealInputRequest, SealInputChunk, is_idempotent=True)


class SealInputFetcher:
    def __init__(self, topics: LocalTopics, calls: StreamCalls, decoded: DecodedBatchCache) -> None:
        self._topics = topics
        self._calls = calls
        self._decoded = decoded
        calls.serve(READ_SEAL_INPUT, self._serve)

    async def add_remote(self, topic: StreamTopic, job: MergeJob, partitions: Sequence[int], folder: Path) -> MergeJob:
        """Copy these partitions' input to `folder`, and return the job with it. Raises: ShardingError, OSError."""
        slices, aborted = [*job.slices], [*job.aborted]
        slots = anyio.Semaphore(SHARDS_IN_FLIGHT_MAX)

        async def copy(shard_id: int) -> None:
            path, position = folder / f"shard-{shard_id}", 0
            async with slots:
                for partition in (one for one in partitions if topic.shards[one] == shard_id):
                    offset, end = job.first_offsets[partition], job.ticks[-1].cut[partition]
                    while offset < end:
                        is_first = offset == job.first_offsets[partition]
                        request = SealInputRequest(topic.topic_id, partition, offset, end, is_first)
                        chunk = await self._calls.call_replica(topic, shard_id, READ_SEAL_INPUT, request)
                        await anyio.to_thread.run_sync(_append, path, chunk.batches)
                        slices.append(LogSlice(str(path), position, len(chunk.batches), partition, chunk.base_offset))
                        aborted.extend(chunk.aborted)
                        offset, position = chunk.end_offset, position + len(chunk.batches)

        await gather_all([*map(copy, dict.fromkeys(topic.shards[one] for one in partitions))])
        return msgspec.structs.replace(job, slices=slices, aborted=aborted)

    async def _serve(self, local: LocalTopic, request: SealInputRequest) -> SealInputChunk:
        partition, first, end = request.partition, request.first_offset, request.end_offset
        shard, chain = self._topics.get_local_partition(local.topic, partition)
        if chain.stable_end < end:
            await wait_for_barrier(shard)
        log = PartitionLog(shard, request.topic_id, partition, self._decoded)
        found = log.chain.transactions.aborted.find_overlapping(first, end) if request.lists_aborted else ()
        aborted = [AbortedTransaction(partition, *one) for one in found]
        if log.stable_offset < end or not (batches := await log.read_batches(first, CHUNK_BYTES, end)):
            raise NotLeaderError(message=f"This replica lacks offsets {first} to {end - 1} of partition {partition}.")
        data = b"".join(batch for batch, _ in batches)
        return SealInputChunk(batches[0][1].base_offset, batches[-1][1].last_offset + 1, data, aborted)


def _append(path: Path, data: bytes) -> None:
    with path.open("ab") as file:
        file.write(data)
