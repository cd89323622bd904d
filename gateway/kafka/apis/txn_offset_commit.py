"""TxnOffsetCommit: commits a group's offsets as part of a transaction.

Source: KIP-98, KIP-447, KIP-890, KIP-1319 (topic ids, and errors that name the cause).
"""

from sharding.access.interfaces import Operation
from sharding.api.transactions import OffsetCommitSpec, ProducerIdentity
from sharding.errors import (
    ConcurrentTransactionsError,
    GroupNotFoundError,
    IllegalGenerationError,
    StaleMemberEpochError,
)

from ...wire.error_codes import ErrorCode
from ...wire.messages.txn_offset_commit import (
    TxnOffsetCommitRequest,
    TxnOffsetCommitResponse,
    TxnOffsetCommitResponsePartition,
    TxnOffsetCommitResponseTopic,
)
from ..authorization import check_group, check_transactional_id
from ..context import RequestContext
from ..error_map import EXPECTED_ERRORS
from ..offsets import PartitionKey, resolve_topic_names, validate_offsets

ABORTABLE_FROM = 4
ADDED_BY_COMMIT_FROM = 5
TOPIC_IDS_FROM = 6
GROUP_ERRORS_FROM = 6


async def handle(request: TxnOffsetCommitRequest, context: RequestContext) -> TxnOffsetCommitResponse:
    """Commit the offsets of all valid partitions together. Each invalid partition gets its own error code."""
    has_ids = context.version >= TOPIC_IDS_FROM
    if has_ids:
        await resolve_topic_names(request.topics, context)
    commit_code, codes = 0, dict[PartitionKey, int]()
    producer = ProducerIdentity(request.producer_id, request.producer_epoch)
    may_add = context.version >= ADDED_BY_COMMIT_FROM
    try:
        check_transactional_id(context, Operation.WRITE, request.transactional_id)
        check_group(context, Operation.READ, request.group_id)
        offsets, codes = await validate_offsets(request.topics, context, has_ids=has_ids)
        if offsets or not codes:
            spec = OffsetCommitSpec(
                request.group_id,
                request.generation_id_or_member_epoch,
                request.member_id,
                request.group_instance_id,
                offsets,
            )
            await context.node.transactions.commit_offsets(request.transactional_id, producer, spec, may_add=may_add)
    except ConcurrentTransactionsError:
        # Some clients treat CONCURRENT_TRANSACTIONS as fatal, but retry after this code.
        commit_code = ErrorCode.COORDINATOR_LOAD_IN_PROGRESS
    except EXPECTED_ERRORS as error:
        commit_code = _reject(error, context)
    return TxnOffsetCommitResponse(
        topics=[
            TxnOffsetCommitResponseTopic(
                topic.name,
                topic.topic_id,
                [
                    TxnOffsetCommitResponsePartition(
                        partition.partition_index, codes.get((topic.name, partition.partition_index), commit_code)
                    )
                    for partition in topic.partitions
                ],
            )
            for topic in request.topics
        ]
    )


def _reject(error: Exception, context: RequestContext) -> int:
    if isinstance(error, GroupNotFoundError | StaleMemberEpochError) and context.version < GROUP_ERRORS_FROM:
        # Older producers know only generations, and would treat these errors as fatal.
        error = IllegalGenerationError(str(error))
    supports_abortable = context.version >= ABORTABLE_FROM
    return context.reject_transaction(error, supports_fencing=False, supports_abortable=supports_abortable)
