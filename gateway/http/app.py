"""The ASGI application of the HTTP listener, which serves the routes that its endpoints declare."""

from collections.abc import Awaitable, Callable, Sequence
from functools import cache
from pathlib import Path

import msgspec
from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.routing import Mount, Route
from starlette.types import ASGIApp

from query.deletions.service import DeletionService
from query.materialized.service import MaterializedViews
from query.patterns.errors import HistoryEndedError
from query.patterns.service import CepQueryService
from query.sql.service import SqlService
from query.sql.syntax.errors import SqlEndedError
from sharding.api.node import NodeApi
from sharding.errors import ShardingError
from sharding.runtime.rpc import Rpc
from sharding.services.consumer_lag import ConsumerLagTracker
from sharding.services.remote_groups import GroupRpcs
from store.errors import StoreError

from ..authentication.request_auth import AuthServices
from ..registry.service import RegistryService
from ..throttle import Throttle
from .admission import Admission
from .api_route import API, OPEN, ApiRoute, Handler, Needs, find_routes
from .authentication import HttpAuthenticator
from .authorization import RouteGuard
from .body_parts import BodyParts
from .console_files import ConsoleFiles
from .console_login import ConsoleLogin
from .forwarder import ForwardedError, RequestForwarder, on_forwarded_error
from .health_reason import Reason
from .iceberg_catalog import IcebergCatalog, adapt_catalog_routes
from .influx.endpoints import InfluxEndpoints
from .influx.protocol import adapt_route
from .manual import MANUAL_PATH, Manual
from .metrics import HttpMetrics
from .metrics_filter import filter_metrics
from .middleware import RequestMiddleware
from .problem_responses import on_error, on_route_error
from .problems import RETRY_AFTER_S, HttpError
from .registry_operations import RegistryRoute
from .registry_routes import EncodedPathRoute
from .request_access import get_request_access
from .response_models import LiveAnswer, ReadyAnswer
from .routes.acls import AclEndpoints
from .routes.alter_topic import AlterTopicEndpoint
from .routes.backups import BackupEndpoints
from .routes.balancing import BalancingEndpoints
from .routes.body_parts import body_part_handler
from .routes.cep_apps import AppEndpoints
from .routes.cep_queries import CepQueryEndpoint
from .routes.cluster import ClusterEndpoints
from .routes.consumer_lag import ConsumerLagEndpoint
from .routes.decode_failures import decode_failures_handler
from .routes.deletions import DeletionEndpoints
from .routes.erasures import ErasureEndpoints
from .routes.groups import GroupEndpoints
from .routes.kafka_tunnel import ServeKafka, kafka_tunnel_handler
from .routes.lateness import lateness_handler
from .routes.leases import lease_handler
from .routes.mirrored_offsets import MirroredOffsetEndpoints
from .routes.mirrors import MirrorEndpoints
from .routes.partitions import PartitionEndpoints
from .routes.previews import preview_handler
from .routes.producers import ProducerEndpoints
from .routes.proposal import proposal_handler
from .routes.quotas import QuotaEndpoints
from .routes.registry import RegistryEndpoints
from .routes.remote import RemoteEndpoints
from .routes.reset_offsets import ResetOffsetsEndpoint
from .routes.sources import SourceEndpoints
from .routes.sql import SqlEndpoint
from .routes.standbys import StandbyEndpoints
from .routes.streams import StreamEndpoints
from .routes.sync import SyncEndpoints
from .routes.ticks import TickEndpoints
from .routes.time_survey import time_survey_handler
from .routes.times import time_handler
from .routes.topic_configs import topic_configs_handler
from .routes.topic_limits import limits_handler
from .routes.topics import TopicEndpoints
from .routes.users import UserEndpoints
from .routing import LookupRouter, MultilineMount
from .settings import HttpSettings

STATIC = Path(__file__).parent / "static"


def build_app(  # noqa: PLR0913 - all but one are keyword-only
    node: NodeApi,
    *,
    is_ready: Callable[[], bool],
    render_metrics: Callable[[str], Awaitable[tuple[bytes, str]]],
    now_ms: Callable[[], int],
    is_stopping: Callable[[], bool] = bool,
    settings: HttpSettings | None = None,
    http_metrics: HttpMetrics | None = None,
    logins: AuthServices | None = None,
    warnings: Sequence[str] = (),
    reasons: Callable[[], Sequence[Reason]] = tuple,
    sql_service: SqlService | None = None,
    views: MaterializedViews | None = None,
    history: CepQueryService | None = None,
    lag_tracker: ConsumerLagTracker | None = None,
    rpc: Rpc | None = None,
    registry: RegistryService | None = None,
    serve_kafka: ServeKafka | None = None,
    requires_login: bool = False,
) -> ASGIApp:
    """Build the ASGI application that serves the REST API and the console.

    - `is_ready` decides the status of /health/ready, and `warnings` and `reasons` supply its details.
    - `is_stopping` ends long polls and `follow=true` responses.
    - `render_metrics` takes an Accept header and returns the body of /metrics and its media type.
    - `http_metrics` receives the listener's own counters.
    - `sql_service` runs SQL, `history` runs pattern and window queries, and `lag_tracker` tracks consumer lag.
    - `views` creates and drops materialized views.
    - `rpc` reaches the other nodes. Without it, the node forwards nothing and reports only its own groups.
    - `registry` is the built-in schema registry.
    - `serve_kafka` serves the Kafka requests that backups and restores send over HTTP.
    - `requires_login` means that no Kafka listener of this node accepts anonymous clients.
    """
    settings = settings or HttpSettings()
    http_metrics = http_metrics or HttpMetrics()
    logins = logins or AuthServices()
    throttle = Throttle(node.access, logins.now_ms)
    parts = BodyParts(node.access, rpc, throttle, settings.body_budget_bytes, http_metrics)
    admission = Admission(settings, http_metrics, parts, node.streams.admission)
    group_calls = GroupRpcs(node, rpc)
    forwarder = RequestForwarder(node, rpc, admission, settings, http_metrics, now_ms)
    console_files = ConsoleFiles(STATIC)
    login = HttpAuthenticator(node.access, node.cluster_id, logins, now_ms, is_exposed=settings.is_exposed)
    influx = InfluxEndpoints(
        node, admission, settings, http_metrics, audit=logins.audit, now_ms=now_ms, is_ready=is_ready
    )
    deletions = DeletionService(node, None if registry is None else registry.key_eraser.find_spellings)
    guard = RouteGuard(login, throttle, node)

    def bind(routes: Sequence[tuple[ApiRoute, Handler]]) -> list[Route]:
        return [guard.route(one, handler) for one, handler in routes]

    def bind_forwarded(routes: Sequence[tuple[ApiRoute, Handler]]) -> list[Route]:
        return bind([(one, forwarder.wrap(one, handler)) for one, handler in routes])

    @ApiRoute("GET /health/live", OPEN, LiveAnswer)
    async def live(_: Request) -> Response:
        """Check liveness: 200 while the process responds."""
        return JSONResponse({"status": "live", "node_id": node.node_id, "cluster_id": node.cluster_id})

    @ApiRoute(
        "GET /health", OPEN, ReadyAnswer, other_statuses=(503,), summary="Check readiness (same as /health/ready)"
    )
    @ApiRoute(
        "GET /health/ready",
        OPEN,
        ReadyAnswer,
        other_statuses=(503,),
        summary="Check readiness: 200 if the node is ready, otherwise 503 with the reasons",
    )
    async def ready(_: Request) -> Response:
        status = 200 if is_ready() else 503
        buffered = node.buffers.state()
        body: dict[str, object] = {
            "status": "ready" if status == 200 else "not ready",
            "buffered_rpo_ms": buffered.rpo_ms,
        }
        if buffered.taken_records:
            body["buffered"] = {
                "records": buffered.records,
                "oldest_ms": buffered.oldest_ms,
                "lost_records": buffered.lost_records,
            }
        details = {"reasons": [msgspec.to_builtins(one) for one in reasons()], "warnings": list(warnings)}
        headers = {"Retry-After": str(RETRY_AFTER_S)} if status == 503 else None
        return JSONResponse(body | {name: one for name, one in details.items() if one}, status, headers)

    @ApiRoute("GET /metrics", Needs.DESCRIBE_CLUSTER, media=("text/plain", "application/openmetrics-text"))
    async def metrics(request: Request) -> Response:
        """Get Prometheus metrics."""
        text, media_type = await render_metrics(request.headers.get("accept", ""))
        if node.access.has_acls:
            text = filter_metrics(text, get_request_access(request).may_describe)
        return Response(text, media_type=media_type)

    @ApiRoute("GET /openapi.json", OPEN, media=("application/json",))
    async def openapi(_: Request) -> Response:
        """Get this OpenAPI document."""
        return Response(encode_document(), media_type="application/json")

    @cache
    def encode_document() -> bytes:
        from .openapi import build_document  # imported lazily to keep startup fast

        return msgspec.json.encode(build_document(app.state.declared))

    found = find_routes(
        ConsoleLogin(login, node.access, admission),
        TopicEndpoints(node, admission, settings, http_metrics, now_ms),
        ProducerEndpoints(node, admission, settings, http_metrics, now_ms),
        AlterTopicEndpoint(node, admission),
        topic_configs_handler(node),
        limits_handler(node, now_ms),
        lease_handler(node, admission),
        StreamEndpoints(node, admission, settings, http_metrics, now_ms, is_stopping),
        time_handler(now_ms),
        lateness_handler(node),
        PartitionEndpoints(node),
        decode_failures_handler(node),
        proposal_handler(node, admission),
        time_survey_handler(node, admission),
        ConsumerLagEndpoint(node, lag_tracker, now_ms),
        TickEndpoints(node, admission),
        BackupEndpoints(node, admission),
        MirrorEndpoints(node, admission),
        MirroredOffsetEndpoints(node, admission),
        StandbyEndpoints(node, admission, requires_login),
        kafka_tunnel_handler(node, serve_kafka, admission),
        ErasureEndpoints(
            node.topics,
            node.erasures,
            None if registry is None else registry.key_eraser,
            admission,
            parts,
            node.mirrors,
        ),
        DeletionEndpoints(node, deletions, admission),
        SourceEndpoints(node, admission, http_metrics),
        SyncEndpoints(node, admission),
        preview_handler(node, admission, settings, now_ms),
        body_part_handler(node.access, admission, parts),
        AppEndpoints(node, admission, now_ms),
        SqlEndpoint(sql_service, node, admission, settings, http_metrics, views=views, audit=logins.audit),
        CepQueryEndpoint(history, node, admission, settings, http_metrics, now_ms),
        GroupEndpoints(node, group_calls, lag_tracker),
        ResetOffsetsEndpoint(node, group_calls, lag_tracker, admission, now_ms),
        RegistryEndpoints(registry, node.access, admission),
        UserEndpoints(node.access, admission),
        AclEndpoints(node.access, admission),
        QuotaEndpoints(node.access, admission),
        ClusterEndpoints(node, admission, now_ms),
        BalancingEndpoints(node, admission),
        RemoteEndpoints(node),
    )
    prefixed = [one for one in found if not isinstance(one[0], RegistryRoute)]
    confluent = [one for one in found if isinstance(one[0], RegistryRoute)]
    root = find_routes(console_files, openapi, ready, live, metrics)
    influxdb, iceberg = find_routes(influx), find_routes(IcebergCatalog(node, login, admission))
    api = bind_forwarded(prefixed)
    app = Starlette(
        routes=[
            LookupRouter(API, api),
            *map(adapt_route, bind(influxdb)),
            *bind_forwarded(root),
            MultilineMount(API, api),
            Mount("/static", console_files),
            Mount(MANUAL_PATH, Manual()),
            *map(EncodedPathRoute, bind(confluent)),
            *adapt_catalog_routes(bind(iceberg)),
        ],
        exception_handlers={
            HttpError: on_error,
            ForwardedError: on_forwarded_error,
            ShardingError: on_error,
            StoreError: on_error,
            SqlEndedError: on_error,
            HistoryEndedError: on_error,
            HTTPException: on_route_error,
            Exception: on_error,
        },
    )
    sections = ("", root + influxdb + iceberg), (API, prefixed), ("", confluent)
    app.state.declared = [(prefix, one) for prefix, routes in sections for one, _ in routes]

    def trusts_machine() -> bool:
        return settings.is_local_only and not node.access.has_acls and not login.needs_login()

    # The middleware is outermost, so that it also sees the responses to unhandled exceptions.
    return RequestMiddleware(app, admission, http_metrics, trusts_machine)
