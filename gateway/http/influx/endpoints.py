"""The handlers of /write, /api/v2/write, /api/v3/write_lp, /query and /ping.

Status 204 means that all points are committed. With 400, every point that can ever be stored has been, so the agent may
drop its batch. With 503, it must send the batch again.
"""

from collections.abc import Callable
from functools import partial
from typing import Final

import anyio
import anyio.to_thread
import msgspec
from starlette.datastructures import QueryParams
from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from sharding.access.interfaces import Operation, QuotaKey, ResourceType
from sharding.api.node import NodeApi
from sharding.api.topics import Topic
from sharding.errors import NotLeaderError, StandbyError, UnknownPartitionError, UnknownTopicError, UnknownTopicIdError
from sharding.services.inserts import InsertResult, Inserts
from sharding.topics.configs import is_deduplicating, reads_lines

from ...audit import AuditLog
from ..admission import Admission
from ..api_route import OPEN, ApiRoute
from ..authorization import check_topic_or_cluster, filter_describable, get_requester
from ..metrics import HttpMetrics
from ..problem_responses import problem_response
from ..problems import HttpError, classify_error
from ..request_access import get_request_access
from ..routes.topic_limits import known_limits
from ..settings import HttpSettings
from .databases import Databases, TopicNotCreatedError
from .parameters import (
    QUERY_NAMES,
    STATEMENT_BYTES_MAX,
    WRITE_V1_NAMES,
    WRITE_V2_NAMES,
    WRITE_V3_NAMES,
    is_show_databases,
    parse_bucket,
    parse_create_database,
    parse_database,
    parse_precision,
    parse_switch,
)
from .points import DroppedLine, ParsedWrite, parse_write, try_parse_briefly
from .protocol import DATABASE_NOT_FOUND, VERSION, InfluxLineProblem, InfluxV1Problem, InfluxV2Problem, InfluxV3Problem

CONTENT_ENCODINGS: Final = frozenset(("", "identity", "gzip", "x-gzip", "zstd"))
INFLUX_WRITE_STATUSES: Final = (400, 401, 403, 404, 413, 415, 500, 503)
PERMANENT_STATUSES: Final = frozenset((400, 413))
"""The statuses of the errors with which a leader would reject the same points again."""
# The clients of InfluxDB 3 read an error's `data` only if they find one of these phrases.
V3_PARTIAL_WRITE: Final = "partial write of line protocol occurred"
V3_REJECTED_WRITE: Final = "parsing failed for write_lp endpoint"


class InfluxEndpoints:
    """The routes of the InfluxDB API. `protocol.adapt_route` converts their errors."""

    def __init__(  # noqa: PLR0913 - one parameter per dependency
        self,
        node: NodeApi,
        admission: Admission,
        settings: HttpSettings,
        metrics: HttpMetrics,
        *,
        audit: AuditLog,
        now_ms: Callable[[], int],
        is_ready: Callable[[], bool],
    ) -> None:
        self._node = node
        self._admission = admission
        self._body_bytes_max = settings.body_bytes_max
        self._metrics = metrics
        self._now_ms = now_ms
        self._is_ready = is_ready
        self._databases = Databases(node, audit, settings.influx_topics_max)
        self._limiter = anyio.CapacityLimiter(1)
        self._inserts = Inserts(node, now_ms=now_ms, limiter=self._limiter)

    @ApiRoute(
        "GET /ping",
        OPEN,
        status=204,
        parameters=["verbose"],
        media=("application/json",),
        other_statuses=(200, 503),
        error_type=InfluxV1Problem,
        descriptions={"verbose": "With true, respond with 200 and the version."},
    )
    async def ping(self, request: Request) -> Response:
        """Check readiness, as in InfluxDB."""
        if not self._is_ready():
            raise HttpError(503, "The node is not ready. See /health for the cause.")
        if request.query_params.get("verbose", "") in {"", "0", "false"}:
            return Response(status_code=204)
        return JSONResponse({"version": VERSION})

    @ApiRoute(
        "GET /query",
        "`Describe` on at least one topic",
        parameters=QUERY_NAMES,
        media=("application/json",),
        other_statuses=(400, 401, 403, 500, 503),
        error_type=InfluxV1Problem,
        descriptions={"q": "The statement."},
    )
    async def show_databases(self, request: Request) -> Response:
        """Run InfluxQL's SHOW DATABASES, which lists the topics that store line protocol.

        GET never creates a database, because any web page can make a browser send it. CREATE DATABASE only checks, with
        the permissions of POST, that the topic exists or that the first write can create it.
        """
        if not is_show_databases(statement := request.query_params.get("q", "")):
            return await self._create_database(request, statement)
        if request.headers.get("user-agent") == "Ruby" and "db" not in request.query_params:
            # Fluentd's plugin exits if the list lacks its database, but starts after an error. Its request does not
            # name the database, which its first write may create, or which may exist only as the topic DB.RP.
            raise HttpError(400, 'Ruby\'s list_databases is not supported. Use query("SHOW DATABASES"), or send POST.')
        return self._list_databases(request)

    @ApiRoute(
        "POST /query",
        "`Create` cluster or `Create` topic; for an existing topic `Describe` topic is enough",
        parameters=QUERY_NAMES,
        media=("application/json",),
        other_statuses=(400, 401, 403, 413, 500, 503),
        files=("application/x-www-form-urlencoded",),
        error_type=InfluxV1Problem,
        is_audited=False,
        descriptions={"q": "The statement, unless the body has it as a form field."},
        allows_standby=True,
    )
    async def run_statement(self, request: Request) -> Response:
        """Run InfluxQL's CREATE DATABASE or SHOW DATABASES."""
        async with self._admission.read_body(request, STATEMENT_BYTES_MAX) as body:
            statement = QueryParams(body).get("q") or request.query_params.get("q", "")
        if is_show_databases(statement):
            return self._list_databases(request)
        return await self._create_database(request, statement)

    async def _create_database(self, request: Request, statement: str) -> Response:
        run = self._databases.ensure_topic if request.method == "POST" else self._databases.check_topic
        name = parse_create_database(statement)
        access = get_request_access(request)
        # An agent that may only write gets no error if its topic exists.
        if not access.may_describe(name):
            check_topic_or_cluster(self._node.access, access.requester, Operation.CREATE, name)
        try:
            await run(name, access.requester)
        except TopicNotCreatedError as error:
            # After 403, Telegraf stops sending the statement before each write.
            raise HttpError(403, str(error)) from error
        return JSONResponse({"results": [{"statement_id": 0}]})

    @ApiRoute(
        "POST /write",
        "`Write` topic; for a new topic also `Create` cluster or `Create` topic",
        status=204,
        parameters=WRITE_V1_NAMES,
        other_statuses=INFLUX_WRITE_STATUSES,
        required=["db"],
        files=("text/plain",),
        error_type=InfluxV1Problem,
        quota=QuotaKey.PRODUCER_BYTE_RATE,
        is_audited=False,
        descriptions={"db": "The topic.", "rp": "A retention policy other than the default selects the topic DB.RP."},
    )
    async def write_v1(self, request: Request) -> Response:
        """Write points in line protocol, as in InfluxDB 1."""
        return await self._write(request, parse_database(request.query_params))

    @ApiRoute(
        "POST /api/v2/write",
        "`Write` topic; for a new topic also `Create` cluster or `Create` topic",
        status=204,
        parameters=WRITE_V2_NAMES,
        other_statuses=INFLUX_WRITE_STATUSES,
        required=["bucket"],
        files=("text/plain",),
        error_type=InfluxV2Problem,
        quota=QuotaKey.PRODUCER_BYTE_RATE,
        is_audited=False,
        descriptions={"bucket": "The topic, or DB/RP for the topic DB.RP."},
    )
    async def write_v2(self, request: Request) -> Response:
        """Write points in line protocol, as in InfluxDB 2."""
        return await self._write(request, parse_bucket(request.query_params))

    @ApiRoute(
        "POST /api/v3/write_lp",
        "`Write` topic; for a new topic also `Create` cluster or `Create` topic",
        status=204,
        parameters=WRITE_V3_NAMES,
        other_statuses=INFLUX_WRITE_STATUSES,
        required=["db"],
        files=("text/plain",),
        error_type=InfluxV3Problem,
        quota=QuotaKey.PRODUCER_BYTE_RATE,
        is_audited=False,
        descriptions={
            "db": "The topic, or DB/RP for the topic DB.RP.",
            "precision": "The unit of time: auto (the default), nanosecond, microsecond, millisecond or second.",
            "accept_partial": "With false, an invalid line rejects the whole request.",
            "no_sync": "With true, the client does not require durability. The write is durable nevertheless.",
        },
    )
    async def write_v3(self, request: Request) -> Response:
        """Write points in line protocol, as in InfluxDB 3."""
        parameters = request.query_params
        parse_switch(parameters, "no_sync", default=False)  # A committed write satisfies both values.
        accepts_partial = parse_switch(parameters, "accept_partial", default=True)
        return await self._write(request, parse_bucket(parameters, "db"), is_v3=True, accepts_partial=accepts_partial)

    def _list_databases(self, request: Request) -> Response:
        names = (one.name for one in self._node.topics.all() if reads_lines(one.configs))
        series: dict[str, object] = {"name": "databases", "columns": ["name"]}
        if visible := filter_describable(self._node.access, get_requester(request), ResourceType.TOPIC, names):
            series["values"] = [[name] for name in sorted(visible)]
        return JSONResponse({"results": [{"statement_id": 0, "series": [series]}]})

    async def _write(
        self, request: Request, name: str, *, is_v3: bool = False, accepts_partial: bool = True
    ) -> Response:
        access = get_request_access(request)
        access.require(Operation.WRITE, ResourceType.TOPIC, name)
        unit_ns = parse_precision(request.query_params, "auto" if is_v3 else "ns")
        if (encoding := request.headers.get("content-encoding", "").strip().lower()) not in CONTENT_ENCODINGS:
            raise HttpError(415, f"Content-Encoding {encoding!r} is not supported. Use gzip or zstd.")
        try:
            topic = await self._databases.ensure_topic(name, access.requester)
            async with self._admission.read_body(request) as body:
                await self._require_leaders(topic)
                parsed = await self._parse(topic, body, unit_ns)
                if parsed.dropped and not accepts_partial:
                    return _make_v3_error(V3_REJECTED_WRITE, _describe_line(parsed.dropped[0]))
                with self._admission.reserve_decoded(parsed.size_bytes - len(body)):
                    result = await self._inserts.insert_batches(topic, parsed.records)
        except TopicNotCreatedError as error:
            raise HttpError(404, f'{DATABASE_NOT_FOUND}: "{name}". {error}') from error
        except (UnknownTopicError, UnknownTopicIdError, UnknownPartitionError) as error:
            raise HttpError(503, f"Topic {name!r} was deleted during the request. Send the points again.") from error
        self._metrics.rows_inserted += result.written_count
        # A failure is returned and not raised, so that the body counts against the client's quota.
        return _make_response(parsed, result, is_v3=is_v3)

    async def _require_leaders(self, topic: Topic) -> None:
        """Raise NotLeaderError unless all of several partitions have leaders.

        Otherwise each retry would store its points once more in the partitions that do have one.
        """

        def find_leaderless() -> int | None:
            indexes = range(topic.partition_count)
            return next((one for one in indexes if self._node.partitions.get_leader(topic, one)[0] < 0), None)

        if topic.partition_count == 1 or find_leaderless() is None:
            return
        await self._node.leaders.wait_for_leaders([topic])
        if (index := find_leaderless()) is not None:
            raise self._node.leaders.explain_error(topic, index, NotLeaderError(is_rejected=True))

    async def _parse(self, topic: Topic, body: bytes, unit_ns: int | None) -> ParsedWrite:
        arguments = body, unit_ns, known_limits(self._node.streams, topic, self._now_ms()), self._body_bytes_max
        has_window = is_deduplicating(topic.configs)
        if (parsed := try_parse_briefly(*arguments, is_deduplicating=has_window)) is not None:
            return parsed
        parse = partial(parse_write, *arguments, is_deduplicating=has_window)
        return await anyio.to_thread.run_sync(parse, limiter=self._limiter)


def _make_response(parsed: ParsedWrite, result: InsertResult, *, is_v3: bool) -> Response:
    failures = result.failures()
    for error, _ in failures:
        if isinstance(error, StandbyError) or classify_error(error).status not in PERMANENT_STATUSES:
            stored = f"{result.accepted_count} of {len(parsed.records)} points are known to be stored."
            return problem_response(503, "SERVICE_UNAVAILABLE", f"{str(error).removesuffix('.')}. {stored}")
    if not (dropped_count := parsed.dropped_count + sum(count for _, count in failures)):
        return Response(status_code=204)
    causes = [f"{'unable to parse ' * one.is_malformed}line {one.number}: {one.cause}" for one in parsed.dropped]
    causes += [str(error) for error, _ in failures[:1]]
    summary = f"{'; '.join(causes)} dropped={dropped_count}"
    if is_v3:
        # Telegraf logs `data` only at the debug level, so the message has the causes too.
        return _make_v3_error(f"{V3_PARTIAL_WRITE}: {summary}", [*map(_describe_line, parsed.dropped)])
    return problem_response(400, "INVALID_RECORD", f"partial write: {summary}")


def _describe_line(line: DroppedLine) -> InfluxLineProblem:
    return InfluxLineProblem(line.text, line.number, line.cause)


def _make_v3_error(message: str, lines: list[InfluxLineProblem] | InfluxLineProblem) -> Response:
    return Response(msgspec.json.encode(InfluxV3Problem(message, lines)), 400, media_type="application/json")
