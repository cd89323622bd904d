"""The declaration of an HTTP route, from which routing, authorization and the OpenAPI document are derived."""

from collections.abc import Awaitable, Callable, Collection, Mapping
from enum import Enum
from inspect import isfunction
from typing import Any, Final, Literal, NamedTuple, TypeVar

import msgspec
from starlette.requests import Request
from starlette.responses import Response

from sharding.access.interfaces import Operation, QuotaKey, ResourceType

Handler = Callable[[Request], Awaitable[Response]]
Function = TypeVar("Function", bound=Callable[..., Awaitable[Response]])

API: Final = "/api/v1"
OPEN: Final = ""
"""Marks a route that requires neither authentication nor authorization."""
ROW_MEDIA_TYPES: Final = (
    "application/x-ndjson",
    "text/csv",
    "application/vnd.apache.arrow.stream",
    "application/vnd.apache.parquet",
)
FOLLOW_MEDIA_TYPES: Final = (*ROW_MEDIA_TYPES, "text/event-stream")
WRITE_STATUSES: Final = (409, 504)


class Needs(Enum):
    """A permission on the cluster, or on the topic or group that the path names."""

    ALTER_CLUSTER = Operation.ALTER, ResourceType.CLUSTER
    ALTER_CONFIGS_CLUSTER = Operation.ALTER_CONFIGS, ResourceType.CLUSTER
    DESCRIBE_CLUSTER = Operation.DESCRIBE, ResourceType.CLUSTER
    DESCRIBE_CONFIGS_CLUSTER = Operation.DESCRIBE_CONFIGS, ResourceType.CLUSTER
    DELETE_GROUP = Operation.DELETE, ResourceType.GROUP
    DESCRIBE_GROUP = Operation.DESCRIBE, ResourceType.GROUP
    ALTER_TOPIC = Operation.ALTER, ResourceType.TOPIC
    DELETE_TOPIC = Operation.DELETE, ResourceType.TOPIC
    DESCRIBE_CONFIGS_TOPIC = Operation.DESCRIBE_CONFIGS, ResourceType.TOPIC
    DESCRIBE_TOPIC = Operation.DESCRIBE, ResourceType.TOPIC
    READ_TOPIC = Operation.READ, ResourceType.TOPIC
    WRITE_TOPIC = Operation.WRITE, ResourceType.TOPIC

    def __str__(self) -> str:
        """Format the permission as Kafka's tools do, such as "`DescribeConfigs` topic"."""
        operation, resource_type = self.value
        return f"`{operation.name.title().replace('_', '')}` {resource_type.name.lower()}"


class ApiRoute(NamedTuple):
    """A decorator that declares a handler's method and path, such as "GET /topics".

    A `permission` that is text describes a check that the handler makes itself, because the path is not enough to
    decide it. Successful requests other than GET go to the audit log if the route `is_audited`. The default `summary`
    is the first line of the handler's docstring. `forward_to` names the node to which others forward the request, which
    must be safe to repeat there. A route that `takes_query_slot` has one on the node that serves it, and on the node
    that receives it until the last byte is sent.

    A standby rejects every route but a GET and those under /standby, unless it `allows_standby`. Such a route changes
    nothing that a standby copies, or its handler rejects the requests that would.

    `response` is the JSON response type, if any, and `media` lists the other response media types. `other_statuses`
    adds to the common statuses. `parameters` are the query parameters, of which `required` must be given. `body` is the
    JSON request type, and `files` lists the other request media types. `descriptions` replace those of
    `parameter_docs`, and `integers` has the bounds of integer parameters.

    A route of another product's API has that product's `error_type`. Its path has no prefix, and `other_statuses`
    lists all statuses of its own errors.
    """

    name: str
    permission: Needs | str
    response: type[msgspec.Struct] | None = None
    status: int = 200
    parameters: Collection[str] = ()
    body: type[msgspec.Struct] | None = None
    media: tuple[str, ...] = ()
    other_statuses: tuple[int, ...] = ()
    required: Collection[str] = ()
    files: tuple[str, ...] = ()
    error_type: type[msgspec.Struct] | None = None
    summary: str = ""
    descriptions: Mapping[str, str] = {}
    integers: Mapping[str, Mapping[str, int]] = {}
    quota: QuotaKey | None = None
    is_audited: bool = True
    takes_query_slot: bool = False
    forward_to: Literal["leader", "coordinator"] | None = None
    allows_standby: bool = False

    @property
    def is_rejected_by_standby(self) -> bool:
        method, path = self.name.split(" ")
        return not (method == "GET" or self.allows_standby or path.startswith("/standby/"))

    def __call__(self, handler: Function) -> Function:
        summary = self.summary or (handler.__doc__ or "").partition("\n")[0].removesuffix(".")
        vars(handler).setdefault("api_routes", []).insert(0, self._replace(summary=summary))
        return handler


def find_routes(*owners: object) -> list[tuple[ApiRoute, Handler]]:
    """Return the declared routes of functions, and of the methods of objects."""
    handlers: list[Any] = []
    for owner in owners:
        handlers += [owner, *(getattr(owner, name) for name, one in vars(type(owner)).items() if isfunction(one))]
    return [(route, handler) for handler in handlers for route in getattr(handler, "api_routes", ())]
