"""HTTP endpoints of remote storage. Every node serves them for the whole cluster.

- `GET /cluster/remote` returns the contents of the object store, the upload lag, and each node's cache and problems.
- `POST /cluster/remote/check` has every node test its access. A problem is a result, so the status is 200.
- `GET /cluster/remote/adoption` compares the bucket with the catalog, and `POST` ends the conflict.
"""

from dataclasses import dataclass

import msgspec
from starlette.requests import Request
from starlette.responses import Response

from sharding.api.node import NodeApi
from sharding.api.remote import RemoteCheck, RemoteStatus
from sharding.errors import InvalidRequestError

from ..api_route import WRITE_STATUSES, ApiRoute, Needs
from ..authorization import audit_success
from ..request_access import get_request_access
from ..sync_models import render_model


class AdoptionResponse(msgspec.Struct):
    """The catalog's objects that the bucket lacks, and the objects without a record.

    `keeps_unknown` is always true: an adoption keeps the latter by default. Commands of release 0.5 look for the field.
    """

    missing_count: int
    unknown_count: int
    unknown_bytes: int
    keeps_unknown: bool = True


@dataclass(frozen=True, slots=True)
class RemoteEndpoints:
    node: NodeApi

    @ApiRoute("GET /cluster/remote", Needs.DESCRIBE_CLUSTER, RemoteStatus)
    async def describe(self, request: Request) -> Response:
        """Get the upload lag, contents and problems of the object store."""
        status = await self.node.remote.describe()
        may_describe = get_request_access(request).may_describe
        status.topics = [one for one in status.topics if may_describe(one.topic)]
        status.tables = [one for one in status.tables if may_describe(one.topic)]
        return render_model(status)

    @ApiRoute("POST /cluster/remote/check", Needs.ALTER_CLUSTER, RemoteCheck, allows_standby=True)
    async def check(self, request: Request) -> Response:
        """Test every node's access to the object store."""
        del request
        return render_model(await self.node.remote.check())

    @ApiRoute("GET /cluster/remote/adoption", Needs.ALTER_CLUSTER, AdoptionResponse, other_statuses=(400,))
    async def preview_adoption(self, request: Request) -> Response:
        """Compare the object store with the catalog."""
        del request
        return render_model(AdoptionResponse(*await self.node.remote.preview_adoption()))

    @ApiRoute(
        "POST /cluster/remote/adoption",
        Needs.ALTER_CLUSTER,
        status=204,
        parameters=("unknown",),
        descriptions={"unknown": "`keep` (the default) or `delete` the objects that the catalog does not know."},
        other_statuses=(400, *WRITE_STATUSES),
        allows_standby=True,
    )
    async def adopt(self, request: Request) -> Response:
        """Take over the objects from another copy of this cluster."""
        if (action := request.query_params.get("unknown", "keep")) not in {"keep", "delete"}:
            raise InvalidRequestError(f"The parameter `unknown` must be `keep` or `delete`, not {action[:40]!r}.")
        await self.node.remote.adopt(deletes_unknown=action == "delete")
        audit_success(request, f"adopt the objects in the object store, and {action} the unknown ones")
        return Response(status_code=204)
