"""GET /time: parses a time that a user has typed, so that the console needs no parser of its own."""

from collections.abc import Awaitable, Callable
from typing import Final

import msgspec
from starlette.requests import Request
from starlette.responses import Response

from store.errors import InvalidTimeError
from store.model.time_arguments import parse_time_ms

from ..api_route import ApiRoute
from ..parameters import parse_default_zone, read_parameters
from ..problems import HttpError

NAMES: Final = frozenset(("text", "tz"))


class ParsedTime(msgspec.Struct):
    """`time_ms` is in epoch milliseconds. `ago_ms` is the distance of a relative time from now, and otherwise null."""

    time_ms: int
    ago_ms: int | None


def time_handler(now_ms: Callable[[], int]) -> Callable[[Request], Awaitable[Response]]:
    @ApiRoute(
        "GET /time",
        "nothing",
        ParsedTime,
        parameters=NAMES,
        required=("text",),
        descriptions={
            "text": "A time in any form that `from` and `to` accept.",
            "tz": "The time zone of a time that names none. The default is UTC.",
        },
    )
    async def parse_time(request: Request) -> Response:
        """Convert a time to epoch milliseconds."""
        parameters = read_parameters(request.query_params, NAMES)
        if "text" not in parameters:
            raise HttpError(400, "The text parameter is required.")
        text = parameters["text"]
        present_ms = now_ms()
        try:
            time_ms = parse_time_ms(text, present_ms, parse_default_zone(parameters))
        except InvalidTimeError as error:
            raise HttpError(400, str(error)) from error
        ago_ms = present_ms - time_ms if text.startswith("now") else None
        return Response(msgspec.json.encode(ParsedTime(time_ms, ago_ms)), media_type="application/json")

    return parse_time
