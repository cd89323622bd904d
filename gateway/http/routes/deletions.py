"""HTTP endpoints that count and delete the records of a time range. The list of erasures reports their progress."""

from base64 import b64decode
from dataclasses import dataclass
from typing import Final

import msgspec
from starlette.datastructures import QueryParams
from starlette.requests import Request
from starlette.responses import Response

from query.deletions.messages import DeletionPreview, DeletionRequest, StartedDeletion
from query.deletions.service import DeletionService
from sharding.access.interfaces import Operation, ResourceType
from sharding.api.node import NodeApi
from store.model.timestamps import format_timestamp_ms

from ..admission import Admission
from ..api_route import WRITE_STATUSES, ApiRoute
from ..authorization import audit_success
from ..parameters import parse_deletion_range, read_parameters
from ..problems import HttpError
from ..request_access import RequestAccess, get_request_access

PERMISSION: Final = "`Read` and `Delete` topic"
BOUNDS: Final = frozenset(("from", "to"))
KEY_NAMES: Final = ("key", "key_base64")


@dataclass(frozen=True, slots=True)
class DeletionEndpoints:
    node: NodeApi
    deletions: DeletionService
    admission: Admission

    @ApiRoute(
        "GET /topics/{topic}/deletions",
        PERMISSION,
        DeletionPreview,
        parameters=("from", "to", "tz", *KEY_NAMES),
        required=("from", "to"),
        descriptions={
            "tz": "The time zone of a bound that names none. The default is UTC.",
            "key": "Count only the records with this key, also in Avro, Protobuf or JSON. It can be repeated.",
            "key_base64": "Count only the records with exactly these bytes as their key. It can be repeated.",
        },
    )
    async def count_records(self, request: Request) -> Response:
        """Count the records that a deletion of a time range would remove, and get the requests that delete them."""
        access = _authorize(request)
        others = [item for item in request.query_params.multi_items() if item[0] not in KEY_NAMES]
        bounds = read_parameters(QueryParams(others), BOUNDS.union(KEY_NAMES, ["tz"]))
        if not BOUNDS.issubset(bounds):
            raise HttpError(400, "The parameters from and to are both required.")
        span = parse_deletion_range(bounds, self.node.now_ms())
        ticket = self.admission.admit_query()
        try:
            topic = request.path_params["topic"]
            preview = await self.deletions.count(topic, span, _parse_keys(request), access.may_describe)
        finally:
            ticket.close()
        return Response(msgspec.json.encode(preview), media_type="application/json")

    @ApiRoute(
        "POST /topics/{topic}/deletions",
        PERMISSION,
        StartedDeletion,
        202,
        body=DeletionRequest,
        other_statuses=WRITE_STATUSES,
    )
    async def start_deletion(self, request: Request) -> Response:
        """Delete the counted records of a time range."""
        _authorize(request)
        body = await self.admission.read_json(request, DeletionRequest)
        ticket = self.admission.admit_query()
        try:
            started = await self.deletions.delete(request.path_params["topic"], body)
        finally:
            ticket.close()
        first, end = format_timestamp_ms(body.from_ms), format_timestamp_ms(body.to_ms)
        audit_success(request, f"POST {request.scope['path']} ({started.count} records from {first} up to {end})")
        return Response(msgspec.json.encode(started), 202, media_type="application/json")


def _authorize(request: Request) -> RequestAccess:
    """Require `Read` too, because the count shows which keys have records."""
    access = get_request_access(request)
    for operation in (Operation.READ, Operation.DELETE):
        access.require(operation, ResourceType.TOPIC, request.path_params["topic"])
    return access


def _parse_keys(request: Request) -> list[str | bytes] | None:
    keys: list[str | bytes] = [*request.query_params.getlist("key")]
    try:
        keys += [b64decode(text, validate=True) for text in request.query_params.getlist("key_base64")]
    except ValueError as error:
        raise HttpError(400, f"key_base64: {error}") from error
    return keys or None
