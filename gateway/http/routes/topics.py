"""HTTP endpoints that list, describe, create and delete topics, and append records to them."""

from collections.abc import Callable, Sequence
from itertools import islice
from typing import Annotated, TypeVar

import anyio
import anyio.to_thread
import msgspec
import orjson
from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from sharding.access.interfaces import Operation, QuotaKey, Requester, ResourceType
from sharding.api.backups import Origin
from sharding.api.buffers import Flushed
from sharding.api.mirrors import MirrorRecord, Offset
from sharding.api.node import NodeApi
from sharding.api.topics import NewTopic, Topic
from sharding.services.inserts import BatchOutcome, Duplicate, InsertResult, Inserts, Outcome, Stored, is_rejection
from sharding.topics.batch_builder import NewRecord
from sharding.topics.configs import reads_lines
from sharding.topics.guessed_attributes import list_guessed
from sharding.topics.text_numbers import extract_marks, parse_text_numbers
from store.limits.traceback_cleanup import release_locals_on_error
from store.model.schema import Schema

from ...files.envelopes import RecordEnvelope
from ...files.topic_limits import TopicLimits
from ..admission import Admission
from ..api_route import WRITE_STATUSES, ApiRoute, Needs
from ..authorization import audit_success, check_topic_or_cluster, filter_describable, get_requester
from ..lone_record import WHOLE_BODY, peek_lone_record
from ..metrics import HttpMetrics
from ..parameters import parse_flag
from ..problem_responses import error_response
from ..problems import HttpError
from ..record_bodies import (
    FILE_MEDIA_TYPES,
    RECORDS_NAMES,
    BodySpec,
    FileRejectedError,
    is_compressed,
    parse_body_spec,
    parse_records,
    records_bytes,
)
from ..response_models import RecordPlace, RecordsAnswer, TopicAnswer, TopicsAnswer
from ..settings import HttpSettings
from .topic_limits import known_limits

# Requests up to these sizes are processed on the event loop, and larger ones in a thread.
INLINE_BYTES_MAX = 64 * 1024
INLINE_RECORDS_MAX = 1_000

T = TypeVar("T")
Setting = str | int | float | bool


class Record(RecordEnvelope):
    """A record to append.

    `value` is any JSON value, or null for no value. `timestamp` is RFC 3339 or epoch milliseconds and defaults to now.
    `partition` is derived from the key by default.
    """


class RecordsWanted(msgspec.Struct):
    records: list[Record]


class TopicWanted(msgspec.Struct, forbid_unknown_fields=True):
    """A new topic. For `partitions` and `replication_factor`, -1 selects the node's setting.

    `schema` maps each attribute to its type, and makes the topic an event stream. `aggregates` lists the attributes
    whose aggregates are precomputed, and `indexes` those that are indexed for lookups by value. `configs` has the topic
    settings. Only restores set `first_offsets`, `origin` and `mirror`.

    With the default replication factor, a topic gets fewer replicas while the cluster is too small, and grows when
    nodes join. `wanted_replication_factor` replaces `replication_factor` with another number that behaves like that.
    """

    name: str
    partitions: int = -1
    replication_factor: int = -1
    wanted_replication_factor: Annotated[int, msgspec.Meta(ge=0, le=32_767)] = 0
    schema: dict[str, str] | None = None
    aggregates: list[str] | None = None
    indexes: list[str] | None = None
    configs: dict[str, Setting] = msgspec.field(default_factory=dict[str, Setting])
    first_offsets: list[Offset] = msgspec.field(default_factory=list[Offset])
    origin: Origin | None = None
    mirror: MirrorRecord | None = None


def setting_text(value: Setting) -> str:
    """Format a setting's value as Kafka does, such as `500` or `true`."""
    return str(value).lower() if isinstance(value, bool) else str(value)


async def describe_topics(node: NodeApi, topics: Sequence[Topic], requester: Requester) -> list[dict[str, object]]:
    """Convert topics to JSON.

    `offsets` has [log start, end] of each partition, or null if no replica responds. `configs` is null unless the
    requester has the DescribeConfigs permission. Only a topic with `deduplicate.ms` has `deduplication`.
    """
    partitions = [(topic, index) for topic in topics for index in range(topic.partition_count)]
    ranges = iter(await node.partition_reads.list_offset_ranges(partitions))
    reports = await node.deduplication_reports.describe(topics)
    descriptions: list[dict[str, object]] = []
    for topic in topics:
        description = {**_topic_json(node, topic, requester), "offsets": [*islice(ranges, topic.partition_count)]}
        if topic.wanted_replication_factor:
            description["wanted_replication_factor"] = topic.wanted_replication_factor
        if topic.topic_id in reports:
            description["deduplication"] = msgspec.to_builtins(reports[topic.topic_id])
        descriptions.append(description)
    return descriptions


async def describe_topic(node: NodeApi, topic: Topic, requester: Requester) -> dict[str, object]:
    return (await describe_topics(node, [topic], requester))[0]


def _topic_json(node: NodeApi, topic: Topic, requester: Requester) -> dict[str, object]:
    schema = topic.schema
    may_describe_configs = node.access.is_allowed(requester, Operation.DESCRIBE_CONFIGS, ResourceType.TOPIC, topic.name)
    if (mirror := msgspec.to_builtins(node.mirrors.find_state(topic.topic_id))) and not may_describe_configs:
        mirror["source"]["settings"] = {}
    return {
        "name": topic.name,
        "topic_id": str(topic.topic_id),
        "partitions": topic.partition_count,
        "replication_factor": topic.replication_factor,
        "configs": dict(topic.configs) if may_describe_configs else None,
        "retention_ms": int(topic.configs.get("retention.ms", topic.retention_ms)),
        "retention": msgspec.to_builtins(node.topic_admin.describe_retention(topic)),
        # Clients compare `schema` with the plain types that they declared.
        "schema": None if schema is None else schema.simplified(),
        "declarations": {} if schema is None else schema.unbound(),
        "bindings": {} if schema is None else schema.bound(),
        "columns": {} if schema is None else schema.attributes,
        "aggregates": [] if schema is None else [schema.key_of(column) for column in schema.aggregates],
        "indexes": [] if schema is None else [schema.key_of(column) for column in schema.indexes],
        "is_materialized": topic.is_materialized,
        "is_mirror": topic.is_mirror,
        "is_standby": topic.is_standby,
        "mirror": mirror,
    }


class TopicEndpoints:
    """The routes under /topics that manage topics and append records."""

    def __init__(
        self,
        node: NodeApi,
        admission: Admission,
        settings: HttpSettings,
        metrics: HttpMetrics,
        now_ms: Callable[[], int],
    ) -> None:
        self._node = node
        self._admission = admission
        self._size_limits = settings.body_bytes_max, settings.decoded_bytes_max
        self._metrics = metrics
        self._now_ms = now_ms
        self._limiter = anyio.CapacityLimiter(1)
        self._inserts = Inserts(node, now_ms=now_ms, limiter=self._limiter)

    @ApiRoute(
        "GET /topics",
        "`Describe` topic",
        TopicsAnswer,
        parameters=("fresh",),
        descriptions={"fresh": "If true, the node first catches up with the catalog, which needs a quorum."},
        summary="List the topics that the user may describe",
    )
    async def list_topics(self, request: Request) -> Response:
        """List the topics that the requester may describe."""
        if parse_flag(request.query_params, "fresh"):
            await self._node.backups.catch_up()
        requester, topics = get_requester(request), list(self._node.topics.all())
        visible = filter_describable(self._node.access, requester, ResourceType.TOPIC, (one.name for one in topics))
        listed = [one for one in topics if one.name in visible]
        return JSONResponse({"topics": await describe_topics(self._node, listed, requester)})

    @ApiRoute("GET /topics/{topic}", Needs.DESCRIBE_TOPIC, TopicAnswer)
    async def describe(self, request: Request) -> Response:
        """Describe a topic."""
        return JSONResponse(await describe_topic(self._node, self._topic(request), get_requester(request)))

    @ApiRoute(
        "POST /topics",
        "`Create` cluster or `Create` topic",
        TopicAnswer,
        201,
        body=TopicWanted,
        other_statuses=WRITE_STATUSES,
    )
    async def create(self, request: Request) -> Response:
        """Create a topic."""
        body = await self._admission.read_json(request, TopicWanted)
        requester = get_requester(request)
        check_topic_or_cluster(self._node.access, requester, Operation.CREATE, body.name)
        if body.schema is None and (body.aggregates, body.indexes) != (None, None):
            raise HttpError(400, "`aggregates` and `indexes` require a `schema`.")
        configs = {name: setting_text(value) for name, value in body.configs.items()}
        schema = None
        if body.schema is not None:
            declarations, configs = extract_marks(body.schema, configs)
            schema = Schema.of(declarations, body.aggregates or (), body.indexes or ())
        topic = await self._node.topic_admin.create_topic(
            NewTopic(
                name=body.name,
                partitions=body.partitions,
                replication_factor=body.replication_factor,
                wanted_replication_factor=body.wanted_replication_factor,
                configs=configs,
                schema=schema,
                should_expand_names=True,
                first_offsets=body.first_offsets,
                origin=body.origin,
                mirror=body.mirror,
            )
        )
        audit_success(request, f"create topic {topic.name!r}")
        return JSONResponse(await describe_topic(self._node, topic, requester), 201)

    @ApiRoute("DELETE /topics/{topic}", "`Delete` cluster or `Delete` topic", status=204, other_statuses=WRITE_STATUSES)
    async def delete(self, request: Request) -> Response:
        """Delete a topic."""
        name = request.path_params["topic"]
        check_topic_or_cluster(self._node.access, get_requester(request), Operation.DELETE, name)
        await self._node.topic_admin.delete_topic(name)
        return Response(status_code=204)

    @ApiRoute(
        "POST /topics/{topic}/records",
        Needs.WRITE_TOPIC,
        RecordsAnswer,
        parameters=RECORDS_NAMES,
        body=RecordsWanted,
        other_statuses=(415, 504, 507),
        files=FILE_MEDIA_TYPES,
        quota=QuotaKey.PRODUCER_BYTE_RATE,
        is_audited=False,
        descriptions={"key": "The field, column or path that contains the key."},
        summary="Append records, which are durable when the response arrives unless ack=buffer is set",
    )
    async def append_records(self, request: Request) -> Response:
        """Append records, and respond with the partition and offset of each in request order, or their count.

        The records are durable when the response is sent, unless `ack=buffer` is set.
        """
        topic = self._topic(request)
        if (record := peek_lone_record(request.scope)) is not None:
            return await self._append_lone(request, topic, record)
        spec = parse_body_spec(
            request.headers,
            request.query_params,
            topic.schema,
            *self._size_limits,
            keeps_lines=reads_lines(topic.configs),
            text_numbers=parse_text_numbers(topic.configs),
            guessed=frozenset(list_guessed(topic.configs)),
        )
        file_warnings: list[str] = []
        async with self._admission.read_body(request) as body:
            limits = known_limits(self._node.streams, topic, self._now_ms())
            try:
                with release_locals_on_error():
                    result = await self._store(topic, body, spec, limits, file_warnings.extend)
            except FileRejectedError as error:
                result = InsertResult([BatchOutcome(range(error.record_count), error.reason)])
        is_small = not spec.has_positions or sum(len(rows) for rows, _ in result.batches) <= INLINE_RECORDS_MAX
        response = await self._compute(
            is_small, lambda: _append_response(topic, result, file_warnings, has_positions=spec.has_positions)
        )
        return self._complete_response(response, topic, result)

    async def _append_lone(self, request: Request, topic: Topic, record: NewRecord) -> Response:
        request.state.body_bytes = size_bytes = len(request.scope[WHOLE_BODY])
        self._admission.reserve_body(size_bytes)
        try:
            result = await self._inserts.insert_batches(topic, [record], is_upload=True)
        finally:
            self._admission.release_body(size_bytes)
        return self._complete_response(_append_response(topic, result, has_positions=True), topic, result)

    def _complete_response(self, response: Response, topic: Topic, result: InsertResult) -> Response:
        response.raw_headers.append((b"x-as-of", result.make_token(topic).encode()))
        self._metrics.rows_inserted += result.written_count
        return response

    async def _store(
        self,
        topic: Topic,
        body: bytes,
        spec: BodySpec,
        limits: TopicLimits | None,
        on_warnings: Callable[[Sequence[str]], None],
    ) -> InsertResult:
        is_small = spec.is_plain and len(body) <= INLINE_BYTES_MAX and not is_compressed(body)
        records = await self._compute(is_small, lambda: parse_records(body, spec, limits, on_warnings))
        with self._admission.reserve_decoded(0 if is_small else records_bytes(records) - len(body)):
            return await self._inserts.insert_batches(topic, records, spec.ack, is_upload=True)

    @ApiRoute(
        "POST /topics/{topic}/flush",
        "`Write` topic or `Read` topic",
        Flushed,
        is_audited=False,
        summary="Wait until records written with ack=buffer are committed",
        allows_standby=True,
    )
    async def flush(self, request: Request) -> Response:
        """Respond once all records that were previously acknowledged with `ack=buffer` are committed.

        Read permission is sufficient, as for a backup, because a flush stores nothing that would not be stored anyway.
        """
        access, requester, name = self._node.access, get_requester(request), request.path_params["topic"]
        if not access.is_allowed(requester, Operation.READ, ResourceType.TOPIC, name):
            access.require_allowed(requester, Operation.WRITE, ResourceType.TOPIC, name)
        return JSONResponse(msgspec.to_builtins(await self._node.buffers.flush(self._topic(request).topic_id)))

    def _topic(self, request: Request) -> Topic:
        return self._node.topics.get(request.path_params["topic"])

    async def _compute(self, is_small: bool, work: Callable[[], T]) -> T:
        if is_small:
            return work()
        return await anyio.to_thread.run_sync(work, limiter=self._limiter)


def _to_place(outcome: Outcome) -> RecordPlace | None:
    if not isinstance(outcome, Stored):
        return None
    return RecordPlace(outcome.partition, outcome.offset, duplicate=isinstance(outcome, Duplicate))


def _append_response(
    topic: Topic, result: InsertResult, file_warnings: Sequence[str] = (), *, has_positions: bool
) -> Response:
    failures, rpo_ms, duplicate_count = result.failures(), result.rpo_ms, result.duplicate_count
    stored: dict[str, object] = {"count": result.accepted_count - duplicate_count}
    if has_positions:
        outcomes = result.to_list()
        is_plain = not failures and rpo_ms is None and not duplicate_count
        places = outcomes if is_plain else list(map(_to_place, outcomes))
        stored = {"records": orjson.Fragment(msgspec.json.encode(places))}
    if duplicate_count:
        stored["duplicate_count"] = duplicate_count
    rpo_field = {} if rpo_ms is None else {"rpo_ms": rpo_ms}
    if failures:
        # One error stands for all. A rejection must not hide an unknown outcome, or the client would send duplicates.
        reported = next((error for error, _ in failures if not is_rejection(error)), failures[0][0])
        return error_response(reported, refused=sum(count for _, count in failures), **stored, **rpo_field)
    body = {"ack": "quorum" if rpo_ms is None else "buffer", **rpo_field, **stored}
    if warnings := result.lateness.list_warnings(topic.name):
        body |= {"late_count": result.lateness.late_count, "warnings": warnings}
    if file_warnings:
        body["warnings"] = [*warnings, *file_warnings]
    return Response(orjson.dumps(body), media_type="application/json")
