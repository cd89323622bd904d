"""HTTP endpoints for event-time queries on a topic: events, aggregate, latest, offsets, splits, seal, watermark."""

from collections.abc import AsyncGenerator, Awaitable, Callable
from typing import TYPE_CHECKING, TypeVar

import anyio
import anyio.to_thread
import msgspec
from msgspec.structs import replace
from starlette.datastructures import QueryParams
from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from query.events import CheckedStream, EventQueryService
from sharding.access.interfaces import QuotaKey
from sharding.api.admission import GuardedBatches, get_ticket
from sharding.api.node import NodeApi
from sharding.api.streams import (
    BlockingTransaction,
    PartitionEnd,
    RewriteProgress,
    SplitDescription,
    StreamApi,
)
from sharding.services.stream_access import open_stream
from sharding.services.watermark_reasons import explain_watermark

from ..admission import Admission
from ..api_route import FOLLOW_MEDIA_TYPES, ROW_MEDIA_TYPES, WRITE_STATUSES, ApiRoute, Needs
from ..consistency import parse_consistency
from ..follow import FollowResponder, is_following, make_event_feed, make_window_feed
from ..metrics import HttpMetrics
from ..parameters import (
    AGGREGATE_NAMES,
    EVENTS_NAMES,
    LATEST_NAMES,
    LIMIT_MAX,
    SEAL_NAMES,
    SPAN_NAMES,
    SPLITS_NAMES,
    QueryT,
    compare_text_numbers,
    parse_after_and_wait,
    parse_aggregate_query,
    parse_events_query,
    parse_latest_query,
    parse_range_query,
    parse_seal_watermark_ms,
    parse_sealed_only,
)
from ..problems import HttpError
from ..request_access import get_request_access
from ..response_models import OffsetsAnswer, RowsAnswer, SplitAnswer, SplitsAnswer, WatermarkAnswer
from ..result_formats import ResultFormat, Rows, meta_json, negotiate_format, read_policy, result_headers
from ..settings import HttpSettings
from ..streaming_response import ResponseResources, start_response

if TYPE_CHECKING:
    import pyarrow as pa

BATCH_ROWS = 8_192
POLL_S = 1.0
T = TypeVar("T")


class StreamEndpoints:
    """The routes under /topics/{topic} that query its events, splits and watermark."""

    def __init__(
        self,
        node: NodeApi,
        admission: Admission,
        settings: HttpSettings,
        metrics: HttpMetrics,
        now_ms: Callable[[], int],
        is_stopping: Callable[[], bool],
    ) -> None:
        self._node = node
        self._admission = admission
        self._settings = settings
        self._metrics = metrics
        self._now_ms = now_ms
        self._is_stopping = is_stopping
        self._limiter = anyio.CapacityLimiter(settings.query_threads)
        self._queries = EventQueryService(node)
        self._follow_responder = FollowResponder(admission, settings, metrics, is_stopping, self._in_thread)

    @ApiRoute(
        "GET /topics/{topic}/events",
        Needs.READ_TOPIC,
        RowsAnswer,
        parameters=EVENTS_NAMES,
        media=FOLLOW_MEDIA_TYPES,
        other_statuses=(410, 413),
        quota=QuotaKey.CONSUMER_BYTE_RATE,
        integers={"limit": {"minimum": 1, "maximum": LIMIT_MAX}},
    )
    async def events(self, request: Request) -> Response:
        """Read the events in a time range."""
        stream = await self._queries.open(request.path_params["topic"])
        query = self._parse_query(request, parse_events_query)
        consistency = parse_consistency(request.query_params)
        if is_following(request.query_params):
            return await self._follow_responder.respond(request, make_event_feed(request, stream, query, consistency))
        after, wait_s = parse_after_and_wait(request.query_params)
        if after is not None:
            await self._wait_beyond(request, stream, after, wait_s)

        async def run_query() -> Rows:
            result = await stream.events(query, after=after, consistency=consistency)
            return Rows(
                schema=result.schema,
                batches=result.batches,
                meta=result.meta,
                cursor=result.cursor,
                limit_count=query.limit_count,
            )

        return await self._respond(request, ResultFormat.JSONL, run_query)

    async def _wait_beyond(self, request: Request, stream: CheckedStream, after: str, wait_s: float) -> None:
        """Long-poll until there are events after the token, the time is up, the client leaves or the node stops.

        Waiting does not count against the query limit, so many clients can wait at once.
        """
        while wait_s > 0 and not self._is_stopping() and not await request.is_disconnected():
            if await stream.wait_for_records(after, min(wait_s, POLL_S)):
                return
            get_request_access(request).recheck()
            wait_s -= POLL_S

    @ApiRoute(
        "GET /topics/{topic}/aggregate",
        Needs.READ_TOPIC,
        RowsAnswer,
        parameters=AGGREGATE_NAMES,
        media=FOLLOW_MEDIA_TYPES,
        other_statuses=(410, 413),
        quota=QuotaKey.CONSUMER_BYTE_RATE,
    )
    async def aggregate(self, request: Request) -> Response:
        """Aggregate events by time window and group."""
        stream = await self._queries.open(request.path_params["topic"])
        query = self._parse_query(request, parse_aggregate_query)
        consistency = parse_consistency(request.query_params)
        if is_following(request.query_params):
            return await self._follow_responder.respond(request, make_window_feed(request, stream, query, consistency))
        if follow_only := [name for name in ("after", "emit") if name in request.query_params]:
            raise HttpError(400, f"{follow_only[0]} requires follow=true.")

        async def run_query() -> Rows:
            result = await stream.aggregate(query, consistency=consistency)
            table = result.table
            return Rows(
                schema=table.schema,
                batches=_batches(table),
                meta=result.meta,
                limit_count=len(table),
            )

        return await self._respond(request, ResultFormat.JSON, run_query)

    @ApiRoute(
        "GET /topics/{topic}/latest",
        Needs.READ_TOPIC,
        RowsAnswer,
        parameters=LATEST_NAMES,
        media=ROW_MEDIA_TYPES,
        other_statuses=(410, 413),
        required=["by"],
        quota=QuotaKey.CONSUMER_BYTE_RATE,
        integers={"limit": {"minimum": 1, "maximum": LIMIT_MAX}},
    )
    async def latest(self, request: Request) -> Response:
        """Get the newest event for each key or attribute value."""
        stream = await self._queries.open(request.path_params["topic"])
        query = self._parse_query(request, parse_latest_query)
        consistency = parse_consistency(request.query_params)

        async def run_query() -> Rows:
            result = await stream.events(query, consistency=consistency)
            return Rows(
                schema=result.schema,
                batches=result.batches,
                meta=result.meta,
                is_usually_small=True,
            )

        return await self._respond(request, ResultFormat.JSONL, run_query)

    @ApiRoute(
        "GET /topics/{topic}/offsets", Needs.DESCRIBE_TOPIC, OffsetsAnswer, parameters=SPAN_NAMES, other_statuses=(410,)
    )
    async def offsets(self, request: Request) -> Response:
        """Get the offsets for a time range."""
        stream = await self._stream(request)
        span = parse_range_query(request.query_params, self._now_ms())
        consistency = parse_consistency(request.query_params)
        ticket = self._admission.admit_query()
        try:
            found = await stream.offsets(span, consistency=consistency)
        finally:
            ticket.close()
        return JSONResponse(
            {
                "partitions": [
                    {
                        "partition": p.partition,
                        "first_offset": p.first_offset,
                        "end_offset": p.end_offset,
                        "count": p.count,
                    }
                    for p in found.partitions
                ],
                "meta": meta_json(found.meta),
            },
            headers=result_headers(found.meta),
        )

    @ApiRoute("GET /topics/{topic}/splits", Needs.DESCRIBE_TOPIC, SplitsAnswer, parameters=SPLITS_NAMES)
    async def splits(self, request: Request) -> Response:
        """List a topic's time splits."""
        stream = await self._stream(request, is_status_only=True)
        is_sealed_only = parse_sealed_only(request.query_params)
        splits = stream.describe_sealed_splits() if is_sealed_only else await stream.describe_splits()
        return JSONResponse({"splits": [split_json(split) for split in splits]})

    @ApiRoute(
        "POST /topics/{topic}/splits/seal",
        Needs.ALTER_TOPIC,
        SplitAnswer,
        parameters=SEAL_NAMES,
        other_statuses=(204, *WRITE_STATUSES),
        forward_to="leader",
    )
    async def seal(self, request: Request) -> Response:
        """Seal the open split now (204 if it is empty)."""
        stream = await self._stream(request)
        at_least_ms = parse_seal_watermark_ms(request.query_params, self._now_ms())
        split = await stream.seal(at_least_ms=at_least_ms)
        return Response(status_code=204) if split is None else JSONResponse(split_json(split))

    @ApiRoute(
        "POST /topics/{topic}/splits/rewrite",
        Needs.ALTER_TOPIC,
        RewriteProgress,
        other_statuses=WRITE_STATUSES,
        forward_to="leader",
        allows_standby=True,
    )
    async def rewrite(self, request: Request) -> Response:
        """Rewrite the runs that lack Parquet field ids, and report how many splits are left."""
        return JSONResponse(msgspec.to_builtins(await (await self._stream(request)).add_field_ids()))

    @ApiRoute("GET /topics/{topic}/watermark", Needs.DESCRIBE_TOPIC, WatermarkAnswer)
    async def watermark(self, request: Request) -> Response:
        """Get a topic's event-time watermark."""
        found = await (await self._stream(request, is_status_only=True)).describe_watermark()
        return JSONResponse(
            {
                "tick": found.tick,
                "watermark": found.watermark_ms,
                "cut": list(found.cut),
                "late_count": found.late_count,
                "ahead": found.ahead and _end_json(found.ahead),
                "held_by": found.held_by and _end_json(found.held_by),
                "transaction": found.transaction and _transaction_json(found.transaction),
                "aborted": found.aborted and _transaction_json(found.aborted),
                "recovery": found.recovery and msgspec.to_builtins(found.recovery),
                "source": found.source,
                "is_leased": found.is_leased,
                "reason": await explain_watermark(self._node, request.path_params["topic"], found),
            }
        )

    async def _stream(self, request: Request, *, is_status_only: bool = False) -> StreamApi:
        return await open_stream(self._node, request.path_params["topic"], is_status_only=is_status_only)

    def _parse_query(self, request: Request, parse: Callable[[QueryParams, int], QueryT]) -> QueryT:
        query = parse(request.query_params, self._now_ms())
        return compare_text_numbers(query, request.query_params, self._node.topics.find(request.path_params["topic"]))

    async def _respond(
        self, request: Request, default: ResultFormat, run_query: Callable[[], Awaitable[Rows]]
    ) -> Response:
        form = negotiate_format(request, default)
        policy = read_policy(request, self._settings)
        resources = ResponseResources(self._admission.admit_query(), self._metrics, self._settings.stall_deadline_s)
        ticket = get_ticket()

        async def respond() -> Response:
            ticket.watch_erasures([request.path_params["topic"]])
            rows = await run_query()
            rows = replace(rows, batches=GuardedBatches(rows.batches, ticket), policy=policy)
            return await start_response(request, form, rows, self._in_thread, resources)

        try:
            return await ticket.start(respond)
        except BaseException:
            resources.ticket.close()
            raise

    async def _in_thread(self, work: Callable[[], T], /) -> T:
        return await anyio.to_thread.run_sync(work, limiter=self._limiter)


def _end_json(end: PartitionEnd) -> dict[str, object]:
    return {"partition": end.partition, "client_id": end.client_id, "last_ms": end.last_ms}


def _transaction_json(transaction: BlockingTransaction) -> dict[str, object]:
    return {
        "transactional_id": transaction.transactional_id,
        "partition": transaction.partition,
        "first_offset": transaction.first_offset,
        "client_id": transaction.client_id,
    }


def split_json(split: SplitDescription) -> dict[str, object]:
    return {
        "number": split.number,
        "state": split.state,
        "first_ms": split.first_ms,
        "last_ms": split.last_ms,
        "count": split.count,
        "bytes": split.bytes,
        "end_offsets": list(split.end_offsets),
        "files": list(split.files),
        "opened_ms": split.opened_ms,
        "sha256": dict(split.sha256),
        "first_number": split.first_number,
        "has_schema": split.has_schema,
        "has_field_ids": split.has_field_ids,
        "has_narrow_numbers": split.has_narrow_numbers,
        "has_missed_erasures": split.has_missed_erasures,
        "loss": split.loss,
        "holders": list(split.holders),
        "storage": split.storage,
        "objects": list(split.objects),
    }


async def _batches(table: "pa.Table") -> AsyncGenerator["pa.RecordBatch"]:
    for batch in table.to_batches(max_chunksize=BATCH_ROWS):
        yield batch
