"""Heartbeat: keeps a classic group member's session alive, and notifies it of rebalances. Source: KIP-345."""

from sharding.access.interfaces import Operation

from ...wire.messages.heartbeat import HeartbeatRequest, HeartbeatResponse
from ..authorization import check_group
from ..context import RequestContext
from ..error_map import EXPECTED_ERRORS


def handle(request: HeartbeatRequest, context: RequestContext) -> HeartbeatResponse:
    try:
        check_group(context, Operation.READ, request.group_id)
        context.node.groups.heartbeat(
            request.group_id, request.generation_id, request.member_id, request.group_instance_id
        )
    except EXPECTED_ERRORS as error:
        context.connection.positions.note_group_error(request.group_id, request.generation_id, error)
        return HeartbeatResponse(error_code=context.reject_group(error))
    context.connection.positions.note_known_member()
    return HeartbeatResponse()
