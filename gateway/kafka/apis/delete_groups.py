"""DeleteGroups: deletes empty consumer groups and their offsets. Source: KIP-229."""

from sharding.access.interfaces import Operation

from ...wire.messages.delete_groups import DeletableGroupResult, DeleteGroupsRequest, DeleteGroupsResponse
from ..audit import audited
from ..authorization import check_group
from ..context import RequestContext
from ..error_map import EXPECTED_ERRORS, format_error


async def handle(request: DeleteGroupsRequest, context: RequestContext) -> DeleteGroupsResponse:
    results: list[DeletableGroupResult] = []
    async for group_id in context.cooperatively(dict.fromkeys(request.groups_names)):
        code, message = 0, None
        try:
            check_group(context, Operation.DELETE, group_id)
            with audited(context, f"delete group {group_id!r}"):
                await context.node.groups.delete(group_id)
        except EXPECTED_ERRORS as error:
            code, message = context.reject_group(error), format_error(error)
        results.append(DeletableGroupResult(group_id, code, message))
    return DeleteGroupsResponse(results=results)
