"""ConsumerGroupDescribe: describes KIP-848 consumer groups, with each member's current and target assignment."""

from collections.abc import Sequence
from uuid import UUID

from sharding.access.interfaces import Operation, ResourceType
from sharding.api.groups import AssignedMember
from sharding.api.topics import TopicsApi
from sharding.errors import GroupNotFoundError

from ...wire.error_codes import ErrorCode
from ...wire.messages.consumer_group_describe import (
    Assignment,
    ConsumerGroupDescribeRequest,
    ConsumerGroupDescribeResponse,
    DescribedGroup,
    Member,
    TopicPartitions,
)
from .. import authorized_operations as operations
from ..authorization import check_group, find_denial, hide_topic_name
from ..context import RequestContext
from ..error_map import EXPECTED_ERRORS, format_error

CONSUMER, DEAD = "consumer", "Dead"
CLASSIC_MEMBER, CONSUMER_MEMBER = 0, 1


async def handle(request: ConsumerGroupDescribeRequest, context: RequestContext) -> ConsumerGroupDescribeResponse:
    with_operations, groups = (
        request.include_authorized_operations,
        context.cooperatively(dict.fromkeys(request.group_ids)),
    )
    return ConsumerGroupDescribeResponse(
        groups=[_describe_group(group_id, context, with_operations=with_operations) async for group_id in groups]
    )


def _describe_group(group_id: str, context: RequestContext, *, with_operations: bool) -> DescribedGroup:
    """Describe one group. As in Kafka, this is denied unless the requester may describe all of its assigned topics."""
    try:
        check_group(context, Operation.DESCRIBE, group_id)
        group = context.node.groups.describe(group_id)
        if group.state == DEAD:
            raise GroupNotFoundError(f"Consumer group {group_id!r} does not exist.")
        if group.kind != CONSUMER:
            # Admin clients try this API first for every group, so this is not counted as an error.
            message = f"Group {group_id!r} does not use the consumer protocol (KIP-848)."
            return DescribedGroup(ErrorCode.GROUP_ID_NOT_FOUND, message, group_id)
        for name in _list_topic_names(group.assigned, context.node.topics):
            if (denial := find_denial(context, Operation.DESCRIBE, ResourceType.TOPIC, name)) is not None:
                raise hide_topic_name(context, denial, name)
    except EXPECTED_ERRORS as error:
        return DescribedGroup(context.reject_group(error), format_error(error), group_id)
    return DescribedGroup(
        group_id=group_id,
        group_state=group.state,
        group_epoch=group.generation,
        assignment_epoch=group.target_generation,
        assignor_name=group.protocol,
        members=[_to_member(one, context.node.topics) for one in group.assigned],
        authorized_operations=operations.compute_bits(context, ResourceType.GROUP, group_id)
        if with_operations
        else operations.NOT_REQUESTED,
    )


def _list_topic_names(members: Sequence[AssignedMember], topics: TopicsApi) -> list[str]:
    """Return the names of the topics in the members' current and target assignments."""
    partitions = [partition for one in members for partition in (*one.partitions, *one.target)]
    return [topic.topic_name for topic in _to_assignment(partitions, topics).topic_partitions]


def _to_member(member: AssignedMember, topics: TopicsApi) -> Member:
    return Member(
        member_id=member.member_id,
        instance_id=member.instance_id,
        rack_id=member.rack,
        member_epoch=member.epoch,
        client_id=member.client_id,
        client_host=member.client_host,
        subscribed_topic_names=member.names,
        subscribed_topic_regex=member.pattern or None,
        assignment=_to_assignment(member.partitions, topics),
        target_assignment=_to_assignment(member.target, topics),
        member_type=CLASSIC_MEMBER if member.is_classic else CONSUMER_MEMBER,
    )


def _to_assignment(partitions: Sequence[tuple[bytes, int]], topics: TopicsApi) -> Assignment:
    by_topic: dict[bytes, list[int]] = {}
    for topic_id, index in partitions:
        by_topic.setdefault(topic_id, []).append(index)
    entries: list[TopicPartitions] = []
    for topic_id, indexes in by_topic.items():
        try:
            entries.append(TopicPartitions(topic_id, topics.get_by_id(UUID(bytes=topic_id)).name, indexes))
        except EXPECTED_ERRORS:
            # The topic was deleted, and the members' assignments have not been updated yet.
            continue
    return Assignment(entries)
