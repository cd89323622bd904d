"""ListConfigResources: lists resources that have configs (KIP-1142). Version 0 lists client metrics subscriptions."""

from collections.abc import Iterable

from sharding.access.interfaces import Operation

from ...wire.messages.list_config_resources import (
    ConfigResource,
    ListConfigResourcesRequest,
    ListConfigResourcesResponse,
)
from .. import configs
from ..authorization import check_cluster, may_describe
from ..context import RequestContext
from ..error_map import EXPECTED_ERRORS
from ..errors import UnsupportedHereError

RESOURCE_TYPES = (configs.TOPIC, configs.BROKER, configs.BROKER_LOGGER, configs.CLIENT_METRICS, configs.GROUP)


def handle(request: ListConfigResourcesRequest, context: RequestContext) -> ListConfigResourcesResponse:
    """List the resources of the requested types, or of all types. No group has configs of its own."""
    types = [configs.CLIENT_METRICS] if context.version == 0 else request.resource_types or RESOURCE_TYPES
    try:
        check_cluster(context, Operation.DESCRIBE_CONFIGS)
        if unknown := {*types} - {*RESOURCE_TYPES}:
            raise UnsupportedHereError(f"Unsupported resource type {min(unknown)}.")
    except EXPECTED_ERRORS as error:
        return ListConfigResourcesResponse(error_code=context.reject(error))
    resources = [ConfigResource(name, kind) for kind in dict.fromkeys(types) for name in _list_names(kind, context)]
    return ListConfigResourcesResponse(config_resources=resources)


def _list_names(kind: int, context: RequestContext) -> Iterable[str]:
    if kind == configs.TOPIC:
        return [topic.name for topic in context.node.topics.all() if may_describe(context, topic.name)]
    if kind in {configs.BROKER, configs.BROKER_LOGGER}:
        return [str(one.node_id) for one in context.node.cluster.nodes()]
    return ()
