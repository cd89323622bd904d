"""HTTP endpoints that list, describe and delete consumer groups.

A group id can be any string, such as `team/app`. It is percent-encoded and takes up the rest of the path.
"""

from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import cast
from uuid import UUID

from starlette.convertors import Convertor, register_url_convertor
from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from sharding.access.interfaces import CLUSTER_NAME, Operation, ResourceType
from sharding.api.groups import AssignedMember, GroupDescription, MemberDescription
from sharding.api.node import NodeApi
from sharding.api.partitions import OffsetRange
from sharding.api.topics import Topic
from sharding.errors import (
    CoordinatorNotAvailableError,
    GroupNotFoundError,
    UnknownTopicError,
    UnknownTopicIdError,
)
from sharding.groups.consumer_lag import consumer_lag, expects_commits
from sharding.groups.subscriptions import CONSUMER_PROTOCOL, read_assignment
from sharding.services.consumer_lag import ConsumerLagTracker
from sharding.services.partition_lag import ConsumerLag
from sharding.services.remote_groups import GroupRpcs, PartitionKey
from sharding.services.remote_lag import LagSelection

from ..api_route import WRITE_STATUSES, ApiRoute, Needs
from ..authorization import filter_describable, get_requester
from ..response_models import GroupAnswer, GroupsAnswer
from .consumer_lag import lag_by_topic_json

TopicVisibility = Callable[[str], bool]
"""Returns whether the requester may describe a topic."""


class _GroupNameConvertor(Convertor[str]):
    regex = "(?s:.+)"

    def convert(self, value: str) -> str:
        return value

    def to_string(self, value: str) -> str:
        return value


register_url_convertor("group", _GroupNameConvertor())


@dataclass(frozen=True, slots=True)
class GroupEndpoints:
    """Serves consumer groups. If `lag_tracker` is None, the group list has no consumer lag."""

    node: NodeApi
    calls: GroupRpcs
    lag_tracker: ConsumerLagTracker | None = None

    @ApiRoute("GET /groups", "`Describe` cluster or `Describe` group", GroupsAnswer, summary="List consumer groups")
    async def list_groups(self, request: Request) -> Response:
        """List the groups that the requester may describe, or all groups if it may describe the cluster."""
        requester, access = get_requester(request), self.node.access
        groups, is_partial = await self.node.coordinators.list_all_groups()
        if not access.is_allowed(requester, Operation.DESCRIBE, ResourceType.CLUSTER, CLUSTER_NAME):
            visible = filter_describable(access, requester, ResourceType.GROUP, (one.group_id for one in groups))
            groups = [one for one in groups if one.group_id in visible]
        lags: dict[str, dict[str, ConsumerLag]] = {}
        for series in () if self.lag_tracker is None else await self.lag_tracker.list_series(LagSelection()):
            lags.setdefault(series.group_id, {})[series.topic] = series.lag
        is_visible = self._topic_visibility(request)
        rows = [
            {
                **_summary(one),
                "coordinator": self._find_coordinator(one.group_id),
                "topics": lag_by_topic_json(lags.get(one.group_id, {}), is_visible),
            }
            for one in groups
        ]
        return JSONResponse({"groups": rows, "is_partial": True} if is_partial else {"groups": rows})

    @ApiRoute(
        "GET /groups/{group:group}",
        Needs.DESCRIBE_GROUP,
        GroupAnswer,
        forward_to="coordinator",
        summary="Describe a consumer group's members, assignments, committed offsets and lag",
    )
    async def describe(self, request: Request) -> Response:
        """Describe a group's members, offsets and lag, omitting topics that the requester may not describe.

        The lag of an assigned partition without a commit counts from its log start.
        """
        group_id = request.path_params["group"]
        details = await self.calls.describe(group_id)
        group, committed, pending = details.description, dict(details.committed), dict(details.pending)
        if group.state == "Dead" and not committed:
            raise GroupNotFoundError(f"Group {group_id!r} does not exist.")
        offsets: list[dict[str, object]] = []
        is_visible = self._topic_visibility(request)
        members = [self._assigned_json(one, is_visible) for one in group.assigned]
        members = members or [_classic_json(group, one, is_visible) for one in group.members]
        assigned = {one for member in members for one in _list_partitions(member)}
        assigned = {one for one in assigned if expects_commits(group_id, group.protocol, one[0])}
        stored = {one for one in (*committed, *pending) if is_visible(one[0])}
        ranges = await self._list_ranges(sorted(stored | assigned))
        for topic_partition in sorted({*stored, *ranges}):
            found, bounds = committed.get(topic_partition), ranges.get(topic_partition)
            position = found.offset if found is not None else 0 if topic_partition in assigned else None
            offsets.append(
                {
                    "topic": topic_partition[0],
                    "partition": topic_partition[1],
                    "committed": None if found is None else found.offset,
                    "pending": pending.get(topic_partition),
                    "end": None if bounds is None else bounds[1],
                    "lag": None if bounds is None or position is None else consumer_lag(position, bounds),
                }
            )
        return JSONResponse({**_summary(group), "members": members, "offsets": offsets})

    @ApiRoute(
        "DELETE /groups/{group:group}",
        Needs.DELETE_GROUP,
        status=204,
        other_statuses=WRITE_STATUSES,
        forward_to="coordinator",
        allows_standby=True,
    )
    async def delete(self, request: Request) -> Response:
        """Delete a consumer group."""
        await self.node.groups.delete(request.path_params["group"])
        return Response(status_code=204)

    def _find_coordinator(self, group_id: str) -> int | None:
        try:
            return self.node.coordinators.find_coordinator("group", group_id).node_id
        except CoordinatorNotAvailableError:
            return None

    def _topic_visibility(self, request: Request) -> TopicVisibility:
        requester, may = get_requester(request), self.node.access.is_allowed
        return lambda topic: may(requester, Operation.DESCRIBE, ResourceType.TOPIC, topic)

    def _assigned_json(self, member: AssignedMember, is_visible: TopicVisibility) -> dict[str, object]:
        return {
            "member_id": member.member_id,
            "instance_id": member.instance_id,
            "client_id": member.client_id,
            "host": member.client_host,
            "kind": "classic" if member.is_classic else "consumer",
            "epoch": member.epoch,
            "assigned": self._resolve_topic_names(member.partitions, is_visible),
            "target": self._resolve_topic_names(member.target, is_visible),
        }

    def _resolve_topic_names(
        self, topic_partitions: Iterable[tuple[bytes, int]], is_visible: TopicVisibility
    ) -> dict[str, list[int]]:
        """Group partitions by topic name, omitting topics that are deleted or hidden from the requester."""
        found: list[tuple[str, int]] = []
        for topic_id, index in topic_partitions:
            with suppress(UnknownTopicIdError):
                found.append((self.node.topics.get_by_id(UUID(bytes=topic_id)).name, index))
        return _by_topic(found, is_visible)

    async def _list_ranges(self, keys: Iterable[PartitionKey]) -> dict[PartitionKey, OffsetRange | None]:
        """Return the offset ranges of the partitions that exist. Clients can commit offsets for others too."""
        partitions: list[tuple[Topic, int]] = []
        for name, index in keys:
            with suppress(UnknownTopicError):
                if 0 <= index < (topic := self.node.topics.get(name)).partition_count:
                    partitions.append((topic, index))
        ranges = await self.node.partition_reads.list_offset_ranges(partitions)
        return {(topic.name, index): one for (topic, index), one in zip(partitions, ranges, strict=True)}


def _classic_json(group: GroupDescription, member: MemberDescription, is_visible: TopicVisibility) -> dict[str, object]:
    assigned: dict[str, list[int]] = {}
    if group.protocol_type == CONSUMER_PROTOCOL:
        with suppress(ValueError):
            assigned = _by_topic(read_assignment(member.assignment), is_visible)
    return {
        "member_id": member.member_id,
        "instance_id": member.instance_id,
        "client_id": member.client_id,
        "host": member.client_host,
        "kind": group.kind,
        "epoch": group.generation,
        "assigned": assigned,
        "target": assigned,
    }


def _list_partitions(member: Mapping[str, object]) -> list[PartitionKey]:
    """Return the partitions that a member owns or is about to get."""
    assignments = (cast("Mapping[str, list[int]]", member[name]) for name in ("assigned", "target"))
    return [(topic, index) for one in assignments for topic, indexes in one.items() for index in indexes]


def _by_topic(topic_partitions: Iterable[tuple[str, int]], is_visible: TopicVisibility) -> dict[str, list[int]]:
    found: dict[str, list[int]] = {}
    for topic, index in sorted(
        topic_partition for topic_partition in topic_partitions if is_visible(topic_partition[0])
    ):
        found.setdefault(topic, []).append(index)
    return found


def _summary(group: GroupDescription) -> dict[str, object]:
    return {
        "group": group.group_id,
        "state": group.state,
        "kind": group.kind,
        "protocol_type": group.protocol_type,
        "protocol": group.protocol,
        "generation": group.generation,
        "member_count": len(group.members),
    }
