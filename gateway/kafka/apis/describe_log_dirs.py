"""DescribeLogDirs: reports partition sizes in this node's single data directory. Source: KIP-113, KIP-827.

The directory is never reported as cordoned (KIP-1066), because there is no `cordoned.log.dirs` setting.
"""

from collections.abc import Iterable, Iterator

from sharding.access.interfaces import Operation
from sharding.api.topics import Topic

from ...wire.messages.describe_log_dirs import (
    DescribeLogDirsPartition,
    DescribeLogDirsRequest,
    DescribeLogDirsResponse,
    DescribeLogDirsResult,
    DescribeLogDirsTopic,
)
from ..authorization import check_cluster, may_describe
from ..context import RequestContext
from ..error_map import EXPECTED_ERRORS


async def handle(request: DescribeLogDirsRequest, context: RequestContext) -> DescribeLogDirsResponse:
    """List the partitions stored on this node. Topics that do not exist or are hidden by ACLs are omitted."""
    try:
        check_cluster(context, Operation.DESCRIBE)
    except EXPECTED_ERRORS as error:
        return DescribeLogDirsResponse(error_code=context.reject(error))
    topics: list[DescribeLogDirsTopic] = []
    stored = await context.node.storage.stored_bytes()
    async for topic, indexes in context.cooperatively(list(_select_partitions(request, context))):
        sizes = ((index, stored.get((topic.topic_id, index))) for index in indexes)
        local = [DescribeLogDirsPartition(index, size) for index, size in sizes if size is not None]
        if local:
            topics.append(DescribeLogDirsTopic(topic.name, local))
    directory = context.node.storage.data_folder()
    return DescribeLogDirsResponse(
        results=[DescribeLogDirsResult(0, directory.path, topics, directory.total_bytes, directory.free_bytes)]
    )


def _select_partitions(
    request: DescribeLogDirsRequest, context: RequestContext
) -> Iterator[tuple[Topic, Iterable[int]]]:
    listed = {topic.name: topic for topic in context.node.topics.all() if may_describe(context, topic.name)}
    if request.topics is None:
        yield from ((topic, range(topic.partition_count)) for topic in listed.values())
        return
    for requested in request.topics:
        if (topic := listed.get(requested.topic)) is not None:
            yield topic, sorted({index for index in requested.partitions if 0 <= index < topic.partition_count})
