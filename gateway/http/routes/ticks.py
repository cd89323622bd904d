"""HTTP endpoints that list a topic's ticks, for a backup, and create ticks in a topic that is being restored."""

from dataclasses import dataclass
from typing import Annotated

import msgspec
from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from sharding.api.node import NodeApi
from sharding.api.streams import TickDescription
from sharding.services.stream_access import open_stream
from store.model.events import TIMESTAMP_MS_MAX, TIMESTAMP_MS_MIN

from ..admission import Admission
from ..api_route import WRITE_STATUSES, ApiRoute, Needs
from ..parameters import TICKS_NAMES, parse_after_tick
from ..response_models import TickAnswer, TicksAnswer


class TickWanted(msgspec.Struct, forbid_unknown_fields=True):
    """`watermark` is in epoch milliseconds. With `ends_split`, the tick also closes the open split."""

    watermark: Annotated[int, msgspec.Meta(gt=TIMESTAMP_MS_MIN, le=TIMESTAMP_MS_MAX)]
    ends_split: bool = False


@dataclass(frozen=True, slots=True)
class TickEndpoints:
    node: NodeApi
    admission: Admission

    @ApiRoute(
        "GET /topics/{topic}/ticks",
        Needs.DESCRIBE_TOPIC,
        TicksAnswer,
        parameters=TICKS_NAMES,
        descriptions={"after": "Return the ticks after this tick number."},
        integers={"after": {"minimum": 0}},
    )
    async def list_ticks(self, request: Request) -> Response:
        """List the ticks that determine the order of a topic's views."""
        after = parse_after_tick(request.query_params)
        stream = await open_stream(self.node, request.path_params["topic"])
        found = await stream.ticks(after)
        return JSONResponse({"ticks": [tick_json(one) for one in found]})

    @ApiRoute(
        "POST /topics/{topic}/ticks",
        Needs.ALTER_TOPIC,
        TickAnswer,
        body=TickWanted,
        other_statuses=WRITE_STATUSES,
        forward_to="leader",
    )
    async def create_tick(self, request: Request) -> Response:
        """Create a tick with a given watermark."""
        body = await self.admission.read_json(request, TickWanted)
        stream = await open_stream(self.node, request.path_params["topic"])
        return JSONResponse(tick_json(await stream.tick(body.watermark, ends_split=body.ends_split)))


def tick_json(tick: TickDescription) -> dict[str, object]:
    return {"tick": tick.number, "watermark": tick.watermark_ms, "cut": list(tick.cut)}
