"""Validates batches before they are appended to a partition, in a worker thread where that takes long."""

from functools import partial
from typing import Final

import anyio
import anyio.to_thread

from store.records.batches import BatchHeader, validate_batch

from ..api.partitions import CheckedBatch, PartitionApi
from ..api.topics import OFFSETS_TOPIC, Topic
from ..errors import InvalidTopicError
from .materialized_rules import check_not_derived
from .schemas_topic import check_client_write

# How long a batch waits for the writer schemas from which its event times are read.
SCHEMA_WAIT_S: Final = 5.0


async def validate_produced_batch(
    partition: PartitionApi, content: memoryview, limiter: anyio.CapacityLimiter, *, has_point_times: bool = False
) -> CheckedBatch:
    """Validate a batch that one of this node's own APIs has built.

    Raises: the errors of `store.records.batches.validate_batch` and of the partition's `check_records`.
    """
    header = validate_batch(content)
    batch = partition.check_records(content, header, is_brief=True, has_point_times=has_point_times)
    return await check_in_thread(partition, content, header, limiter) if batch is None else batch


async def check_in_thread(
    partition: PartitionApi, content: memoryview, header: BatchHeader, limiter: anyio.CapacityLimiter
) -> CheckedBatch:
    """Run the partition's `check_records` in a thread, and again whenever writer schemas that it lacked have arrived.

    No thread is occupied during the wait.
    """
    deadline_s = None
    while True:
        batch = await anyio.to_thread.run_sync(partial(partition.check_records, content, header), limiter=limiter)
        assert batch is not None, "Only a brief check may return None."
        if batch.retiming is None or not batch.retiming.pending_schemas:
            return batch
        deadline_s = deadline_s or anyio.current_time() + SCHEMA_WAIT_S
        if anyio.current_time() >= deadline_s or not await batch.retiming.wait_for_schemas(deadline_s):
            return batch


def check_producible(topic: Topic) -> None:
    """Raise a ShardingError if only the node itself writes to the topic."""
    if topic.name == OFFSETS_TOPIC:
        raise InvalidTopicError(f"Cannot produce to the internal topic {topic.name!r}.")
    check_client_write(topic.name, topic.configs)
    check_not_derived(topic, "write to")
