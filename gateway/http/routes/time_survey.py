"""GET /topics/{topic}/time-survey: how a field of the topic's newest records would serve as event time."""

from collections.abc import Awaitable, Callable
from typing import Final

import msgspec
from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from sharding.api.node import NodeApi
from sharding.errors import InvalidRequestError
from sharding.services.stream_access import open_stream
from sharding.topics.configs import AUTO_TIME_FORMAT
from store.inspection.time_survey import TimeSurvey

from ..admission import Admission
from ..api_route import ApiRoute, Needs
from ..parameters import read_parameters

SURVEY_NAMES: Final = frozenset(("time", "time_format"))


def time_survey_handler(node: NodeApi, admission: Admission) -> Callable[[Request], Awaitable[Response]]:
    @ApiRoute(
        "GET /topics/{topic}/time-survey", Needs.READ_TOPIC, TimeSurvey, parameters=SURVEY_NAMES, required=["time"]
    )
    async def survey_time(request: Request) -> Response:
        """Examine a field of the records as event time."""
        given = read_parameters(request.query_params, SURVEY_NAMES)
        if not (path := given.get("time", "").strip()):
            raise InvalidRequestError("The parameter time is required. Name the time field, such as time=ts.")
        stream = await open_stream(node, request.path_params["topic"])
        ticket = admission.admit_query()
        try:
            survey = await stream.survey_time(path, given.get("time_format", AUTO_TIME_FORMAT))
            return JSONResponse(msgspec.to_builtins(survey))
        finally:
            ticket.close()

    return survey_time
