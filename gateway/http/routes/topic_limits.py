"""GET /topics/{t}/limits: the records that a topic accepts, for clients that validate a file before they send it."""

from collections.abc import Awaitable, Callable
from contextlib import suppress

import msgspec
from starlette.requests import Request
from starlette.responses import Response

from sharding.api.node import NodeApi
from sharding.api.streams import StreamsApi
from sharding.api.topics import Topic
from sharding.errors import ShardingError

from ...files.topic_limits import TopicLimits, make_topic_limits
from ..api_route import ApiRoute, Needs


def limits_handler(node: NodeApi, now_ms: Callable[[], int]) -> Callable[[Request], Awaitable[Response]]:
    @ApiRoute("GET /topics/{topic}/limits", Needs.WRITE_TOPIC, TopicLimits)
    async def get_limits(request: Request) -> Response:
        """Get the limits that a topic's records must meet."""
        await node.leaders.wait_until_created(request.path_params["topic"])
        topic = node.topics.get(request.path_params["topic"])
        limits = make_topic_limits(topic.configs, now_ms())
        if limits.is_rejecting_late and not topic.is_view:
            found = await node.streams.get(topic.name).describe_watermark()
            limits = msgspec.structs.replace(limits, watermark_ms=found.watermark_ms)
        return Response(msgspec.json.encode(limits), media_type="application/json")

    return get_limits


def known_limits(streams: StreamsApi, topic: Topic, now_ms: int) -> TopicLimits:
    """Return the topic's limits. They lack the watermark on a node that has no replica of the topic."""
    limits = make_topic_limits(topic.configs, now_ms)
    if limits.is_rejecting_late and not topic.is_view:
        with suppress(ShardingError):
            return msgspec.structs.replace(limits, watermark_ms=streams.get(topic.name).watermark().watermark_ms)
    return limits
