"""The endpoints through which `timesplit mirror` and backups read and change group offsets with their origins."""

from dataclasses import dataclass
from typing import Annotated

import msgspec
from starlette.requests import Request
from starlette.responses import Response

from sharding.access.interfaces import Operation, ResourceType
from sharding.api.mirrored_offsets import MirroredGroup, OffsetChange
from sharding.api.node import NodeApi
from sharding.groups.offsets import PARTITIONS_MAX

from ..admission import Admission
from ..api_route import WRITE_STATUSES, ApiRoute
from ..authorization import filter_describable, get_requester


class OffsetChangeRequest(msgspec.Struct, forbid_unknown_fields=True):
    """A request without `changes` only reads the group."""

    group: Annotated[str, msgspec.Meta(max_length=32_767)]
    changes: Annotated[list[OffsetChange], msgspec.Meta(max_length=PARTITIONS_MAX)] = []


class MirroredGroupIds(msgspec.Struct):
    groups: list[str]


@dataclass(frozen=True, slots=True)
class MirroredOffsetEndpoints:
    node: NodeApi
    admission: Admission

    @ApiRoute("GET /mirrors/groups", "`Describe` group", MirroredGroupIds)
    async def list_groups(self, request: Request) -> Response:
        """List the groups whose offsets in mirrors have known origins, including deleted groups."""
        access, requester = self.node.access, get_requester(request)
        # This rejects a client that may see no group at all, before the coordinators are called.
        filter_describable(access, requester, ResourceType.GROUP, ())
        group_ids = await self.node.mirrored_offsets.list_groups()
        visible = filter_describable(access, requester, ResourceType.GROUP, group_ids)
        return Response(msgspec.json.encode(MirroredGroupIds(sorted(visible))), media_type="application/json")

    @ApiRoute(
        "POST /mirrors/offsets",
        "`Describe` group. For changes, `Read` group, and `Read` and `Alter` on each topic",
        MirroredGroup,
        body=OffsetChangeRequest,
        other_statuses=WRITE_STATUSES,
        is_audited=False,
    )
    async def change(self, request: Request) -> Response:
        """Read or change a group's offsets in mirrors, with their origins."""
        access, requester = self.node.access, get_requester(request)
        body = await self.admission.read_json(request, OffsetChangeRequest)
        group_operation = Operation.READ if body.changes else Operation.DESCRIBE
        access.require_allowed(requester, group_operation, ResourceType.GROUP, body.group)
        for topic in {change.expected.topic for change in body.changes}:
            access.require_allowed(requester, Operation.READ, ResourceType.TOPIC, topic)
            access.require_allowed(requester, Operation.ALTER, ResourceType.TOPIC, topic)

        group = await self.node.mirrored_offsets.change(body.group, body.changes)
        visible = filter_describable(access, requester, ResourceType.TOPIC, {row.topic for row in group.offsets})
        offsets = [row for row in group.offsets if row.topic in visible]
        response = msgspec.structs.replace(group, offsets=offsets)
        return Response(msgspec.json.encode(response), media_type="application/json")
