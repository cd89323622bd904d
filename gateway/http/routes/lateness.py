"""GET /topics/{topic}/lateness: the delays of a stream's late events, and advice on its settings."""

import re
from collections.abc import Awaitable, Callable
from typing import Final

import msgspec
from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from sharding.api.lateness import LatenessReport
from sharding.api.node import NodeApi
from sharding.services.stream_access import open_stream

from ..api_route import ApiRoute, Needs
from ..parameters import read_parameters
from ..problems import HttpError

LATENESS_NAMES: Final = frozenset(("target",))


def lateness_handler(node: NodeApi) -> Callable[[Request], Awaitable[Response]]:
    @ApiRoute("GET /topics/{topic}/lateness", Needs.DESCRIBE_TOPIC, LatenessReport, parameters=LATENESS_NAMES)
    async def describe_lateness(request: Request) -> Response:
        """Get the delays of late events, and a suggestion for lateness.ms."""
        text = read_parameters(request.query_params, LATENESS_NAMES).get("target", "0.99")
        if not re.fullmatch(r"0?\.[0-9]+", text) or not 0 < float(text) < 1:
            raise HttpError(400, f"target: {text!r} is not a share above 0 and below 1, such as 0.99.")
        stream = await open_stream(node, request.path_params["topic"], is_status_only=True)
        return JSONResponse(msgspec.to_builtins(await node.streams.describe_lateness(stream.topic, float(text))))

    return describe_lateness
