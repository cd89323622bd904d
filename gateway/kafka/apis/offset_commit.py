"""OffsetCommit: durably stores a group's offsets. Source: KIP-211, KIP-320, KIP-345, KIP-848 (topic ids)."""

from sharding.access.interfaces import Operation
from sharding.api.mirrored_offsets import UNKNOWN_WRITER_CLIENT_ID

from ...wire.messages.offset_commit import (
    OffsetCommitRequest,
    OffsetCommitResponse,
    OffsetCommitResponsePartition,
    OffsetCommitResponseTopic,
)
from ..authorization import check_group
from ..context import RequestContext
from ..error_map import EXPECTED_ERRORS
from ..offsets import TOPIC_IDS_FROM, PartitionKey, resolve_topic_names, validate_offsets


async def handle(request: OffsetCommitRequest, context: RequestContext) -> OffsetCommitResponse:
    """Commit the offsets of all valid partitions together. Each invalid partition gets its own error code."""
    has_ids = context.version >= TOPIC_IDS_FROM
    if has_ids:
        await resolve_topic_names(request.topics, context)
    commit_code, codes = 0, dict[PartitionKey, int]()
    positions, generation = context.connection.positions, request.generation_id_or_member_epoch
    try:
        check_group(context, Operation.READ, request.group_id)
        positions.check_commit(request.group_id, generation)
        offsets, codes = await validate_offsets(request.topics, context, has_ids=has_ids)
        if offsets or not codes:
            await context.node.groups.commit(
                request.group_id,
                generation,
                request.member_id,
                request.group_instance_id,
                offsets,
                is_writer_known=context.client_id != UNKNOWN_WRITER_CLIENT_ID,
            )
    except EXPECTED_ERRORS as error:
        positions.note_group_error(request.group_id, generation, error)
        commit_code = context.reject_group(error)
    return OffsetCommitResponse(
        topics=[
            OffsetCommitResponseTopic(
                topic.name,
                topic.topic_id,
                [
                    OffsetCommitResponsePartition(
                        partition.partition_index, codes.get((topic.name, partition.partition_index), commit_code)
                    )
                    for partition in topic.partitions
                ],
            )
            for topic in request.topics
        ]
    )
