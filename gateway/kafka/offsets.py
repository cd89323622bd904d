"""Validation of the topics and partitions in offset commit requests."""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Final, Protocol
from uuid import UUID

from sharding.access.interfaces import Operation
from sharding.api.groups import CommittedOffset
from sharding.errors import OffsetMetadataTooLargeError, UnknownTopicIdError
from sharding.groups.offsets import METADATA_CHARS_MAX

from .authorization import check_topic
from .context import RequestContext
from .error_map import EXPECTED_ERRORS
from .validation import check_partition

TOPIC_IDS_FROM: Final = 10
"""The first version of OffsetCommit and OffsetFetch that identifies topics by id."""

PartitionKey = tuple[str, int]


class CommittedPartition(Protocol):
    partition_index: int
    committed_offset: int
    committed_leader_epoch: int
    committed_metadata: str | None


class CommittedTopic(Protocol):
    """A topic entry of an OffsetCommit or TxnOffsetCommit request."""

    name: str

    @property
    def partitions(self) -> Sequence[CommittedPartition]: ...


class TopicWithId(Protocol):
    name: str
    topic_id: bytes


async def resolve_topic_names(topics: Iterable[TopicWithId], context: RequestContext) -> None:
    """Fill in the names of topics that a request identifies by id. The name of an unknown topic stays empty."""
    async for topic in context.cooperatively(topics):
        with suppress(UnknownTopicIdError):
            topic.name = context.node.topics.get_by_id(UUID(bytes=bytes(topic.topic_id))).name


async def validate_offsets(
    topics: Sequence[CommittedTopic], context: RequestContext, *, has_ids: bool
) -> tuple[dict[PartitionKey, CommittedOffset], dict[PartitionKey, int]]:
    """Validate the offsets of a commit request. Return the valid offsets and the error codes of the others.

    With `has_ids`, the names come from `resolve_topic_names`.
    """
    codes: dict[PartitionKey, int] = {}
    offsets: dict[PartitionKey, CommittedOffset] = {}
    for topic in topics:
        async for partition in context.cooperatively(topic.partitions):
            key = (topic.name, partition.partition_index)
            try:
                if topic.name:
                    check_topic(context, Operation.READ, topic.name)
                elif has_ids:
                    raise UnknownTopicIdError("No topic has the id in the request.")
                check_partition(context.node.topics, *key)
                if len(partition.committed_metadata or "") > METADATA_CHARS_MAX:
                    raise OffsetMetadataTooLargeError(
                        f"The offset metadata is longer than {METADATA_CHARS_MAX} characters."
                    )
            except EXPECTED_ERRORS as error:
                codes[key] = context.reject(error)
            else:
                offsets[key] = CommittedOffset(
                    offset=partition.committed_offset,
                    leader_epoch=partition.committed_leader_epoch,
                    metadata=partition.committed_metadata or "",
                )
    return offsets, codes
