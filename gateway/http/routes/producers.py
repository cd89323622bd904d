"""The endpoints for inserts that can be repeated (`sharding.services.idempotent_inserts`)."""

import re
from collections.abc import Callable
from functools import partial
from typing import Final

import anyio
import anyio.to_thread
import msgspec
from starlette.datastructures import QueryParams
from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from sharding.access.interfaces import QuotaKey
from sharding.api.node import NodeApi
from sharding.api.topics import Topic
from sharding.services.idempotent_inserts import (
    INSERT_NUMBER_MAX,
    IdempotentInserts,
    InsertAttempt,
    InsertProducer,
    OutdatedProducerError,
    make_report,
)
from sharding.services.inserts import InsertResult, Inserts
from store.limits.traceback_cleanup import release_locals_on_error

from ..admission import Admission
from ..api_route import ApiRoute, Needs
from ..metrics import HttpMetrics
from ..parameters import parse_flag
from ..problem_responses import error_response, problem_response
from ..problems import OUTDATED_PRODUCER, HttpError
from ..record_bodies import parse_body_spec, parse_records, records_bytes
from ..settings import HttpSettings

ARROW_MEDIA_TYPE: Final = "application/vnd.apache.arrow.stream"


class ProducedAnswer(msgspec.Struct):
    """All records are stored, by this request or by an earlier attempt. `late_count` of them are late.

    `duplicate_rows` lists the rows that `deduplicate.ms` has dropped, also in an error.
    If only some are stored, the error lists their rows in `stored_rows`, and those that may be in `uncertain_rows`.
    Its `as_of` replaces the header X-As-Of.
    """

    late_count: int
    duplicate_rows: list[int]


class ProducerEndpoints:
    def __init__(
        self,
        node: NodeApi,
        admission: Admission,
        settings: HttpSettings,
        metrics: HttpMetrics,
        now_ms: Callable[[], int],
    ) -> None:
        self._admission = admission
        self._size_limits = settings.body_bytes_max, settings.decoded_bytes_max
        self._metrics = metrics
        self._limiter = anyio.CapacityLimiter(1)
        self._inserts = IdempotentInserts(node, Inserts(node, now_ms=now_ms, limiter=self._limiter))

    @ApiRoute(
        "POST /topics/{topic}/producers", Needs.WRITE_TOPIC, InsertProducer, other_statuses=(504,), is_audited=False
    )
    async def create_producer(self, request: Request) -> Response:
        """Create a producer, whose inserts can be repeated."""
        producer = await self._inserts.create_producer(request.path_params["topic"])
        return Response(msgspec.json.encode(producer), media_type="application/json")

    @ApiRoute(
        "POST /topics/{topic}/producers/records",
        Needs.WRITE_TOPIC,
        ProducedAnswer,
        parameters=("producer", "number", "retry"),
        required=("producer", "number"),
        other_statuses=(400, 408, 409, 413, 415, 504, 507),
        files=(ARROW_MEDIA_TYPE,),
        integers={"number": {"minimum": 0, "maximum": INSERT_NUMBER_MAX}},
        quota=QuotaKey.PRODUCER_BYTE_RATE,
        is_audited=False,
    )
    async def append_records(self, request: Request) -> Response:
        """Append records exactly once, however often the request is repeated."""
        attempt = _parse_attempt(request.query_params)
        async with self._admission.read_body(request) as body:
            try:
                topic = await self._inserts.find_topic(request.path_params["topic"], attempt)
            except OutdatedProducerError as error:
                return problem_response(OUTDATED_PRODUCER.status, OUTDATED_PRODUCER.title, str(error))
            with release_locals_on_error():
                result = await self._store(request, topic, body, attempt)
        self._metrics.rows_inserted += result.written_count
        report, as_of = make_report(result), result.make_token(topic)
        if report.error is None:
            content = {"late_count": report.late_count, "duplicate_rows": report.duplicate_rows}
            return JSONResponse(content, headers={"x-as-of": as_of})
        return error_response(
            report.error,
            stored_rows=report.stored_rows,
            uncertain_rows=report.uncertain_rows,
            duplicate_rows=report.duplicate_rows,
            as_of=as_of,
        )

    async def _store(self, request: Request, topic: Topic, body: bytes, attempt: InsertAttempt) -> InsertResult:
        if request.headers.get("content-type") != ARROW_MEDIA_TYPE:
            raise HttpError(415, f"The Content-Type must be {ARROW_MEDIA_TYPE}.")
        spec = parse_body_spec(request.headers, QueryParams(), None, *self._size_limits)
        records = await anyio.to_thread.run_sync(partial(parse_records, body, spec), limiter=self._limiter)
        with self._admission.reserve_decoded(records_bytes(records) - len(body)):
            return await self._inserts.insert(topic, records, attempt)


def _parse_attempt(parameters: QueryParams) -> InsertAttempt:
    """Raises: HttpError 400."""
    number = parameters.get("number", "")
    if re.fullmatch(r"[0-9]{1,5}", number) is None or int(number) > INSERT_NUMBER_MAX:
        raise HttpError(400, f"number: {number[:40]!r} must be an integer from 0 to {INSERT_NUMBER_MAX}.")
    try:
        producer = msgspec.json.decode(parameters.get("producer", ""), type=InsertProducer)
    except (msgspec.DecodeError, RecursionError) as error:
        raise HttpError(400, f"producer must be the response of POST /topics/{{topic}}/producers: {error}") from error
    return InsertAttempt(producer, int(number), is_retry=parse_flag(parameters, "retry"))
