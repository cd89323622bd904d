"""JoinGroup: joins the next generation of a classic consumer group, and waits for the other members.

Source: KIP-345 (static members), KIP-394 (member id required), KIP-814 (skip assignment).
"""

from sharding.access.interfaces import Operation
from sharding.api.groups import JoinSpec
from sharding.errors import MemberIdRequiredError

from ...wire.messages.join_group import JoinGroupRequest, JoinGroupResponse, JoinGroupResponseMember
from ..authorization import check_group
from ..context import RequestContext
from ..error_map import EXPECTED_ERRORS

MEMBER_ID_FIRST_FROM = 4
NULL_PROTOCOL_FROM = 7
SKIP_ASSIGNMENT_FROM = 9


async def handle(request: JoinGroupRequest, context: RequestContext) -> JoinGroupResponse:
    spec = JoinSpec(
        group_id=request.group_id,
        member_id=request.member_id,
        instance_id=request.group_instance_id,
        client_id=context.client_id,
        client_host=context.client_host,
        session_timeout_ms=request.session_timeout_ms,
        # Version 0 uses the session timeout as the rebalance timeout.
        rebalance_timeout_ms=request.rebalance_timeout_ms if context.version else request.session_timeout_ms,
        protocol_type=request.protocol_type,
        protocols=[(protocol.name, protocol.metadata) for protocol in request.protocols],
        needs_known_member_id=context.version >= MEMBER_ID_FIRST_FROM,
        can_skip_assignment=context.version >= SKIP_ASSIGNMENT_FROM,
    )
    try:
        check_group(context, Operation.READ, request.group_id)
        joined = await context.node.groups.join(spec)
    except EXPECTED_ERRORS as error:
        return JoinGroupResponse(
            error_code=context.reject_group(error),
            protocol_name=None if context.version >= NULL_PROTOCOL_FROM else "",
            member_id=error.member_id if isinstance(error, MemberIdRequiredError) else request.member_id,
        )
    context.connection.positions.note_known_member()
    return JoinGroupResponse(
        generation_id=joined.generation,
        protocol_type=joined.protocol_type,
        protocol_name=joined.protocol,
        leader=joined.leader_id,
        skip_assignment=joined.skip_assignment,
        member_id=joined.member_id,
        members=[JoinGroupResponseMember(*member) for member in joined.members],
    )
