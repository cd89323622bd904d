"""GET /topics/{topic}/proposal: attributes and a time field that the topic's newest records suggest."""

from collections.abc import Awaitable, Callable

import msgspec
from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from sharding.api.node import NodeApi
from sharding.services.stream_access import open_stream
from store.inspection.proposal import Proposal

from ..admission import Admission
from ..api_route import ApiRoute, Needs
from ..problems import HttpError


def proposal_handler(node: NodeApi, admission: Admission) -> Callable[[Request], Awaitable[Response]]:
    @ApiRoute("GET /topics/{topic}/proposal", Needs.READ_TOPIC, Proposal, parameters=("metadata",))
    async def propose(request: Request) -> Response:
        """Propose attributes and a time field from the records."""
        metadata = request.query_params.get("metadata", "true")
        if metadata not in {"true", "false"}:
            raise HttpError(400, f"metadata: {metadata!r} must be true or false.")
        stream = await open_stream(node, request.path_params["topic"])
        ticket = admission.admit_query()
        try:
            return JSONResponse(msgspec.to_builtins(await stream.propose(omits_metadata=metadata == "false")))
        finally:
            ticket.close()

    return propose
