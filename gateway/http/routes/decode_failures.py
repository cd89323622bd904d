"""GET /topics/{topic}/unread: undecodable records, and the warnings and value counts of a topic's attributes."""

from collections.abc import Awaitable, Callable

import msgspec
from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from query.checks.widening import explain_obstacle, try_widen
from sharding.api.node import NodeApi
from sharding.api.streams import DecodeFailureDescription
from sharding.services.stream_access import open_stream

from ..api_route import ApiRoute, Needs
from ..response_models import UnreadAnswer


def decode_failures_handler(node: NodeApi) -> Callable[[Request], Awaitable[Response]]:
    @ApiRoute("GET /topics/{topic}/unread", Needs.READ_TOPIC, UnreadAnswer)
    async def list_decode_failures(request: Request) -> Response:
        """List undecodable records, and warnings about attributes."""
        stream = await open_stream(node, request.path_params["topic"])
        inspection = await stream.inspect()
        # The next query would widen a guessed attribute, so its user must not be asked to do that.
        if await try_widen(node, inspection.warnings):
            stream = await open_stream(node, request.path_params["topic"])
            inspection = await stream.inspect()
        warnings = [explain_obstacle(node, warning) for warning in inspection.warnings]
        return JSONResponse(
            {
                "unread": [_failure_json(one) for one in await stream.list_decode_failures()],
                "warnings": msgspec.to_builtins(warnings),
                "sampled": inspection.counts.record_count,
                "attributes": {name: inspection.counts.get(name)._asdict() for name in inspection.columns},
            }
        )

    return list_decode_failures


def _failure_json(record: DecodeFailureDescription) -> dict[str, object]:
    return {
        "partition": record.partition,
        "offset": record.offset,
        "timestamp": record.timestamp_ms,
        "client_id": record.client_id,
        "cause": record.cause,
    }
