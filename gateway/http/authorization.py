"""Authorization, quotas and audit logging for HTTP routes.

Each route requires the same ACLs as the equivalent Kafka API. If no ACL exists, every request is allowed. Permissions
are checked before any lookup, so that an unauthorized client cannot learn whether a topic exists.
"""

import re
from collections.abc import Awaitable, Callable, Iterable, Mapping
from functools import partial
from typing import Final, NamedTuple

from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from sharding.access.interfaces import (
    ANONYMOUS,
    CLUSTER_NAME,
    WILDCARD,
    AccessApi,
    Operation,
    QuotaKey,
    Requester,
    ResourceType,
)
from sharding.errors import ForbiddenError, ShardingError

from ..audit import AuditOutcome
from ..throttle import Throttle
from .authentication import HttpAuthenticator
from .problems import error_response
from .problems import problem_response as make_problem
from .registry_operations import REGISTRY_OPERATIONS
from .request_access import get_request_access
from .streaming_response import MeteredResponse

Handler = Callable[[Request], Awaitable[Response]]


class RequiredPermission(NamedTuple):
    """The permission that a route requires.

    `parameter` is the path parameter that names the resource, or empty if the resource is the cluster.
    """

    operation: Operation
    resource_type: ResourceType
    parameter: str

    def __str__(self) -> str:
        """Format the permission as Kafka's tools do, such as "`DescribeConfigs` topic"."""
        operation_name = self.operation.name.title().replace("_", "")
        return f"`{operation_name}` {self.resource_type.name.lower()}"


OPEN: Final = ""
"""Marks a route that requires neither authentication nor authorization."""


def topic(operation: Operation) -> RequiredPermission:
    return RequiredPermission(operation, ResourceType.TOPIC, "topic")


def group(operation: Operation) -> RequiredPermission:
    return RequiredPermission(operation, ResourceType.GROUP, "group")


def cluster(operation: Operation) -> RequiredPermission:
    return RequiredPermission(operation, ResourceType.CLUSTER, "")


ROUTE_PERMISSIONS: Final[Mapping[str, RequiredPermission | str]] = {
    # Keyed by method and path. A string describes a check that the handler makes itself, because the path is not enough
    # to decide it.
    "GET /": OPEN,
    "GET /openapi.json": OPEN,
    "GET /health": OPEN,
    "GET /health/live": OPEN,
    "GET /health/ready": OPEN,
    "GET /metrics": cluster(Operation.DESCRIBE),
    "POST /write": "`Write` topic; for a new topic also `Create` cluster or `Create` topic",
    "POST /api/v2/write": "`Write` topic; for a new topic also `Create` cluster or `Create` topic",
    "GET /iceberg/v1/config": "`Read` on at least one topic",
    "GET /iceberg/v1/namespaces": "`Read` on at least one topic",
    "GET /iceberg/v1/namespaces/{namespace}": "`Read` on at least one topic",
    "GET /iceberg/v1/namespaces/{namespace}/tables": "`Read` topic",
    "GET /iceberg/v1/namespaces/{namespace}/tables/{topic}": "`Read` topic",
    "POST /iceberg/v1/oauth/tokens": OPEN,
    "GET /ping": OPEN,
    "GET /query": OPEN,
    "POST /query": "`Create` cluster or `Create` topic; for an existing topic `Describe` topic is enough",
    "GET /login": OPEN,
    "POST /login": OPEN,
    "DELETE /login": OPEN,
    "GET /topics": "`Describe` topic",
    "POST /topics": "`Create` cluster or `Create` topic",
    "GET /topics/{topic}": topic(Operation.DESCRIBE),
    "PATCH /topics/{topic}": "`AlterConfigs` topic; for partitions `Alter` topic",
    "DELETE /topics/{topic}": "`Delete` cluster or `Delete` topic",
    "GET /topics/{topic}/configs": topic(Operation.DESCRIBE_CONFIGS),
    "POST /topics/{topic}/records": topic(Operation.WRITE),
    "POST /topics/{topic}/flush": "`Write` topic or `Read` topic",
    "GET /topics/{topic}/limits": topic(Operation.WRITE),
    "GET /topics/{topic}/events": topic(Operation.READ),
    "GET /topics/{topic}/aggregate": topic(Operation.READ),
    "GET /topics/{topic}/latest": topic(Operation.READ),
    "GET /topics/{topic}/unread": topic(Operation.READ),
    "GET /topics/{topic}/proposal": topic(Operation.READ),
    "GET /topics/{topic}/time-survey": topic(Operation.READ),
    "GET /topics/{topic}/offsets": topic(Operation.DESCRIBE),
    "GET /topics/{topic}/splits": topic(Operation.DESCRIBE),
    "POST /topics/{topic}/splits/seal": topic(Operation.ALTER),
    "GET /topics/{topic}/partitions": topic(Operation.DESCRIBE),
    "GET /topics/{topic}/watermark": topic(Operation.DESCRIBE),
    "GET /topics/{topic}/groups": topic(Operation.DESCRIBE),
    "GET /topics/{topic}/ticks": topic(Operation.DESCRIBE),
    "POST /topics/{topic}/ticks": topic(Operation.ALTER),
    "GET /topics/{topic}/backup/partition": topic(Operation.DESCRIBE),
    "GET /topics/{topic}/backup/history": topic(Operation.READ),
    "GET /topics/{topic}/backup/ticks": topic(Operation.DESCRIBE),
    "GET /topics/{topic}/backup/hidden": topic(Operation.READ),
    "GET /topics/{topic}/backup/sources": topic(Operation.READ),
    "POST /topics/{topic}/restore/batches": "`Alter` topic, `Write` topic",
    "POST /topics/{topic}/restore/ticks": topic(Operation.ALTER),
    "POST /topics/{topic}/restore/start": topic(Operation.DELETE),
    "POST /topics/{topic}/restore/sources": topic(Operation.ALTER),
    "GET /topics/{topic}/erasures": topic(Operation.DESCRIBE),
    "POST /topics/{topic}/erasures": topic(Operation.DELETE),
    "GET /topics/{topic}/sources": topic(Operation.DESCRIBE),
    "POST /topics/{topic}/sources/{source}": topic(Operation.WRITE),
    "PUT /topics/{topic}/sources/{source}": topic(Operation.ALTER),
    "DELETE /topics/{topic}/sources/{source}": topic(Operation.ALTER),
    "GET /sources": "`Describe` topic",
    "GET /topics/{topic}/sync": topic(Operation.DESCRIBE),
    "PUT /topics/{topic}/sync": "`Alter` cluster, `Read` topic",
    "DELETE /topics/{topic}/sync": topic(Operation.DELETE),
    "POST /topics/{topic}/sync/wait": topic(Operation.DESCRIBE),
    "POST /topics/{topic}/sync/pause": topic(Operation.ALTER),
    "POST /topics/{topic}/sync/resume": topic(Operation.ALTER),
    "POST /topics/{topic}/sync/skip": topic(Operation.DELETE),
    "GET /sync": "`Describe` topic",
    "POST /preview": "`Write` on at least one topic",
    "GET /apps": "`Read` topic `timesplit.apps`",
    "GET /sql": "`Read` on each queried topic",
    "POST /sql": "`Read` on each queried topic",
    "POST /queries": "`Read` on each queried topic",
    "GET /groups": "`Describe` cluster or `Describe` group",
    "GET /groups/{group}": group(Operation.DESCRIBE),
    "DELETE /groups/{group}": group(Operation.DELETE),
    "POST /groups/{group}/offsets": "`Read` group, `Read` topic",
    "GET /schema-registry": "`Describe` on at least one topic",
    "POST /schema-registry/adopt": "`Alter` and `AlterConfigs` topic `_schemas`",
    **{name: operation.permission for name, operation in REGISTRY_OPERATIONS.items()},
    "GET /users": cluster(Operation.DESCRIBE),
    "PUT /users/{user}": cluster(Operation.ALTER),
    "DELETE /users/{user}": cluster(Operation.ALTER),
    "GET /acls": cluster(Operation.DESCRIBE),
    "POST /acls": cluster(Operation.ALTER),
    "DELETE /acls": cluster(Operation.ALTER),
    "GET /quotas": cluster(Operation.DESCRIBE_CONFIGS),
    "PUT /quotas": cluster(Operation.ALTER_CONFIGS),
    "DELETE /quotas": cluster(Operation.ALTER_CONFIGS),
    "GET /cluster": "nothing, or `Describe` cluster to list shards",
    "GET /cluster/disk": cluster(Operation.DESCRIBE),
    "GET /cluster/disk/times": cluster(Operation.DESCRIBE),
    "GET /cluster/chronicle": cluster(Operation.DESCRIBE),
    "POST /cluster/grow": cluster(Operation.ALTER),
    "PUT /cluster/shards/{shard}": cluster(Operation.ALTER),
    "GET /cluster/balance": cluster(Operation.DESCRIBE),
    "PUT /cluster/balance": cluster(Operation.ALTER),
    "PUT /cluster/nodes/{node}/drain": cluster(Operation.ALTER),
    "DELETE /cluster/nodes/{node}/drain": cluster(Operation.ALTER),
    "DELETE /cluster/nodes/{node}": cluster(Operation.ALTER),
    "POST /cluster/unpin": cluster(Operation.ALTER),
    "POST /cluster/prune": cluster(Operation.ALTER),
    "GET /cluster/remote": cluster(Operation.DESCRIBE),
    "POST /cluster/remote/check": cluster(Operation.ALTER),
    "GET /cluster/remote/adoption": cluster(Operation.ALTER),
    "POST /cluster/remote/adoption": cluster(Operation.ALTER),
}

ROUTE_QUOTAS: Final[Mapping[str, QuotaKey]] = {
    "POST /topics/{topic}/records": QuotaKey.PRODUCER_BYTE_RATE,
    "POST /topics/{topic}/restore/batches": QuotaKey.PRODUCER_BYTE_RATE,
    "POST /topics/{topic}/sources/{source}": QuotaKey.PRODUCER_BYTE_RATE,
    "POST /write": QuotaKey.PRODUCER_BYTE_RATE,
    "POST /api/v2/write": QuotaKey.PRODUCER_BYTE_RATE,
    "GET /topics/{topic}/events": QuotaKey.CONSUMER_BYTE_RATE,
    "GET /topics/{topic}/aggregate": QuotaKey.CONSUMER_BYTE_RATE,
    "GET /sql": QuotaKey.CONSUMER_BYTE_RATE,
    "POST /sql": QuotaKey.CONSUMER_BYTE_RATE,
    "POST /queries": QuotaKey.CONSUMER_BYTE_RATE,
    "GET /topics/{topic}/latest": QuotaKey.CONSUMER_BYTE_RATE,
}
"""The routes that count against a byte-rate quota."""
UNAUDITED_ROUTES: Final = frozenset(
    {
        "POST /topics/{topic}/records",
        "POST /topics/{topic}/flush",
        "POST /topics/{topic}/restore/batches",
        "POST /topics/{topic}/sources/{source}",
        "POST /topics/{topic}/sync/wait",
        "POST /write",
        "POST /api/v2/write",
        "POST /query",
        "POST /login",
        "DELETE /login",
        "POST /sql",
        "POST /queries",
        "POST /preview",
        "POST /subjects/{subject}",
        "POST /compatibility/subjects/{subject}/versions",
        "POST /compatibility/subjects/{subject}/versions/{version}",
    }
)
"""Non-GET routes whose success is not written to the audit log here. Logins have their own audit entries."""
_IMPLIES_DESCRIBE: Final = (Operation.DESCRIBE, Operation.READ, Operation.WRITE, Operation.DELETE, Operation.ALTER)
_CONVERTOR: Final = re.compile(r":\w+")


class RouteGuard:
    """Wraps route handlers with authentication, authorization and quota enforcement.

    Denied requests and changes are written to the audit log.
    """

    def __init__(self, login: HttpAuthenticator, throttle: Throttle) -> None:
        self._login = login
        self._throttle = throttle

    def route(self, method: str, path: str, handler: Handler) -> Route:
        """Create a route that enforces the permission listed for it in `ROUTE_PERMISSIONS`."""
        name = f"{method} {_CONVERTOR.sub('', path)}"
        permission = ROUTE_PERMISSIONS[name]
        quota_key = ROUTE_QUOTAS.get(name)
        is_audited = method != "GET" and name not in UNAUDITED_ROUTES

        async def guarded(request: Request) -> Response:
            request.state.access = access = await self._login.authenticate(request)
            requester = access.requester
            action = f"{request.method} {request.scope['path']}"
            try:
                if isinstance(permission, RequiredPermission):
                    resource = request.path_params[permission.parameter] if permission.parameter else CLUSTER_NAME
                    access.require(permission.operation, permission.resource_type, resource)
                response = await (
                    handler(request) if quota_key is None else self._run_with_quota(request, quota_key, handler)
                )
            except ForbiddenError as error:
                self._login.audit.record(
                    str(requester.principal), requester.host, action, AuditOutcome.DENIED, str(error)
                )
                return error_response(error, status=401 if requester.principal == ANONYMOUS else None)
            except ShardingError as error:
                if is_audited:
                    # After some of these errors, the change may still have been applied.
                    self._login.audit.record(
                        str(requester.principal), requester.host, action, AuditOutcome.FAILED, str(error)
                    )
                raise
            if is_audited and response.status_code < 300:
                for audited_action in getattr(request.state, "deeds", (action,)):
                    self._login.audit.record(
                        str(requester.principal), requester.host, audited_action, AuditOutcome.DONE
                    )
            return response

        return Route(path, handler if permission == OPEN else guarded, methods=[method])

    async def _run_with_quota(self, request: Request, key: QuotaKey, handler: Handler) -> Response:
        requester, throttle = get_requester(request), self._throttle
        if wait_ms := throttle.wait_ms(requester, key):
            rejection = make_problem(
                429,
                "THROTTLING_QUOTA_EXCEEDED",
                f"{requester.principal} has exceeded its {key} quota. Retry after the delay in the Retry-After header.",
            )
            rejection.headers["Retry-After"] = str(-(-wait_ms // 1_000))
            return rejection
        request.state.quota_wait_ms = partial(throttle.wait_ms, requester, key)
        response = await handler(request)
        if key is QuotaKey.PRODUCER_BYTE_RATE:
            throttle.charge(requester, key, request.state.body_bytes)
            return response
        if type(response) is Response:
            throttle.charge(requester, key, len(response.body))
            return response
        return MeteredResponse(response, lambda count: throttle.charge(requester, key, count))


def check_topic_or_cluster(access: AccessApi, requester: Requester, operation: Operation, name: str) -> None:
    """Require the operation on either the cluster or the topic, as for creating and deleting topics.

    Raises: ForbiddenError.
    """
    if not access.is_allowed(requester, operation, ResourceType.CLUSTER, CLUSTER_NAME):
        access.require_allowed(requester, operation, ResourceType.TOPIC, name)


def filter_describable(access: AccessApi, requester: Requester, kind: ResourceType, names: Iterable[str]) -> set[str]:
    """Return the resource names that the requester may describe.

    Raises ForbiddenError if the requester could never see any resource of this type.
    """
    if not any(access.is_allowed_on_any(requester, operation, kind) for operation in _IMPLIES_DESCRIBE):
        access.require_allowed(requester, Operation.DESCRIBE, kind, WILDCARD)
    return {name for name in names if access.is_allowed(requester, Operation.DESCRIBE, kind, name)}


def get_requester(request: Request) -> Requester:
    """Return the authenticated sender of a request. Routes marked `OPEN` have none."""
    return get_request_access(request).requester


def audit_success(request: Request, *actions: str) -> None:
    """Set the audit log entries for a successful request, replacing the default of its method and path."""
    request.state.deeds = actions
