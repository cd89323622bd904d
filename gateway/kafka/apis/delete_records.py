"""DeleteRecords: advances log start offsets. Readers see that at once, and the data is deleted later (KIP-107).

A request waits while a backup has yet to save its topic.
"""

import asyncio

from sharding.access.interfaces import Operation
from sharding.errors import InvalidRequestError, TimedOutError

from ...wire.messages.delete_records import (
    DeleteRecordsPartition,
    DeleteRecordsPartitionResult,
    DeleteRecordsRequest,
    DeleteRecordsResponse,
    DeleteRecordsTopicResult,
)
from ..audit import audited
from ..authorization import check_topic
from ..context import RequestContext
from ..validation import find_duplicates

NO_OFFSET = -1


async def handle(request: DeleteRecordsRequest, context: RequestContext) -> DeleteRecordsResponse:
    """Advance the log start offset of each partition. A partition that is listed twice is rejected and not changed."""
    requested = [((topic.name, spec.partition_index), spec) for topic in request.topics for spec in topic.partitions]
    duplicates = find_duplicates(key for key, _ in requested)
    deadline_s = asyncio.get_running_loop().time() + max(request.timeout_ms, 0) / 1000

    async def delete(name: str, spec: DeleteRecordsPartition) -> int:
        check_topic(context, Operation.DELETE, name)
        if (name, spec.partition_index) in duplicates:
            raise InvalidRequestError(f"Partition {name}-{spec.partition_index} appears more than once in the request.")
        partition = context.node.partitions.get(context.node.topics.get(name), spec.partition_index)
        try:
            with audited(context, f"delete records of {name!r}, partition {spec.partition_index}"):
                async with asyncio.timeout_at(deadline_s):
                    await context.node.backup_holds.wait_for_release(partition.topic.topic_id)
                    return await partition.raise_log_start(spec.offset)
        except TimeoutError as error:
            raise TimedOutError(f"Timed out while deleting records from {name}-{spec.partition_index}.") from error

    # Run concurrently, so that all partitions of a shard share one Raft entry.
    specs = dict(requested)
    outcomes = await context.time_slice.gather(delete(name, one) for (name, _), one in specs.items())
    topics: dict[str, list[DeleteRecordsPartitionResult]] = {topic.name: [] for topic in request.topics}
    async for (name, index), outcome in context.cooperatively(zip(specs, outcomes, strict=True)):
        if isinstance(outcome, Exception):
            result = DeleteRecordsPartitionResult(index, NO_OFFSET, context.reject(outcome))
        else:
            result = DeleteRecordsPartitionResult(index, outcome)
        topics[name].append(result)
    return DeleteRecordsResponse(topics=[DeleteRecordsTopicResult(name, results) for name, results in topics.items()])
