"""HTTP endpoints of the cloud's side of edge sync.

- `POST /topics/{topic}/sources/{source}` takes a delivery and responds with a receipt (`sharding.sync.messages`).
- `PUT` on that path registers a source, and `DELETE` retires it.
- `POST /heartbeats` takes the combined heartbeats of a metered edge (`sharding.sync.heartbeat_messages`).
- `GET /topics/{topic}/sources` lists a topic's sources, and `GET /sources` those of all topics.

Edges derive their state from the status and the title of an error, so neither may change.
"""

from collections.abc import Generator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial

import msgspec
from starlette.requests import Request
from starlette.responses import Response

from sharding.access.interfaces import WILDCARD, Operation, QuotaKey, ResourceType
from sharding.api.node import NodeApi
from sharding.errors import NotLeaderError, OverloadedError, SourceAheadError, TimedOutError, UnknownTopicError
from sharding.sync.heartbeat_messages import REQUEST_BYTES_MAX
from sharding.sync.messages import BODY_BYTES_MAX, CONTENT_TYPE, check_source_name
from sharding.sync.messages import CONTENT_TYPE as DELIVERY_MEDIA_TYPE

from ..admission import Admission
from ..api_route import ApiRoute, Needs
from ..authorization import audit_success, filter_describable, get_requester
from ..metrics import HttpMetrics
from ..problems import HttpError
from ..request_access import get_request_access
from ..sync_models import SourceResponse, SourcesResponse, TopicSources, TopicSourcesResponse, render_model


class SourceRequest(msgspec.Struct, forbid_unknown_fields=True):
    """Body of PUT /topics/{topic}/sources/{source}. `owner` is the user who may deliver, as alice or User:alice."""

    owner: str | None = None


@dataclass(frozen=True, slots=True)
class SourceEndpoints:
    node: NodeApi
    admission: Admission
    metrics: HttpMetrics

    @ApiRoute(
        "POST /topics/{topic}/sources/{source}",
        Needs.WRITE_TOPIC,
        media=(DELIVERY_MEDIA_TYPE,),
        other_statuses=(408, 413, 507),
        files=(DELIVERY_MEDIA_TYPE,),
        quota=QuotaKey.PRODUCER_BYTE_RATE,
        is_audited=False,
    )
    async def deliver(self, request: Request) -> Response:
        """Commit a delivery from an edge."""
        topic, source = _parse_names(request)
        access = get_request_access(request)
        async with self.admission.read_slow_body(request, BODY_BYTES_MAX) as body:
            access.recheck()
            with _report_overload_as_unavailable():
                result = await self.node.sources.deliver(topic, source, str(access.requester.principal), body)
        self.metrics.rows_inserted += result.record_count
        # The quota counts the decompressed size.
        request.state.body_bytes = max(len(body), result.size_bytes)
        return Response(result.response, media_type=CONTENT_TYPE)

    @ApiRoute(
        "POST /heartbeats",
        "`Write` on each topic",
        media=(DELIVERY_MEDIA_TYPE,),
        other_statuses=(400, 408, 413),
        files=(DELIVERY_MEDIA_TYPE,),
        quota=QuotaKey.PRODUCER_BYTE_RATE,
        is_audited=False,
    )
    async def confirm_heartbeats(self, request: Request) -> Response:
        """Commit the combined heartbeats of a metered edge."""
        access = get_request_access(request)
        if not self.node.access.is_allowed_on_any(access.requester, Operation.WRITE, ResourceType.TOPIC):
            access.require(Operation.WRITE, ResourceType.TOPIC, WILDCARD)
        may_write = partial(self.node.access.is_allowed, access.requester, Operation.WRITE, ResourceType.TOPIC)
        async with self.admission.read_slow_body(request, REQUEST_BYTES_MAX) as body:
            access.recheck()
            result = await self.node.sources.confirm_heartbeats(str(access.requester.principal), body, may_write)
        request.state.body_bytes = max(len(body), result.size_bytes)
        return Response(result.response, media_type=CONTENT_TYPE)

    @ApiRoute("GET /topics/{topic}/sources", Needs.DESCRIBE_TOPIC, SourcesResponse)
    async def list_sources(self, request: Request) -> Response:
        """List the edges that deliver to a topic."""
        return render_model(SourcesResponse(await self._list(request.path_params["topic"])))

    @ApiRoute("GET /sources", "`Describe` topic", TopicSourcesResponse)
    async def list_all_sources(self, request: Request) -> Response:
        """List the sources of all topics that the user may describe."""
        names = self.node.sources.list_topics()
        topics: list[TopicSources] = []
        for name in sorted(filter_describable(self.node.access, get_requester(request), ResourceType.TOPIC, names)):
            try:
                topics.append(TopicSources(name, await self._list(name), None))
            except UnknownTopicError:
                continue
            except (NotLeaderError, TimedOutError) as error:
                topics.append(TopicSources(name, [], str(error)))
        return render_model(TopicSourcesResponse(topics))

    @ApiRoute("PUT /topics/{topic}/sources/{source}", Needs.ALTER_TOPIC, status=204, body=SourceRequest)
    async def add(self, request: Request) -> Response:
        """Register or reactivate a source, or change its owner."""
        topic, source = _parse_names(request)
        owner = _parse_owner((await self.admission.read_json(request, SourceRequest)).owner)
        with _report_overload_as_unavailable():
            await self.node.sources.add(topic, source, owner=owner)
        audit_success(request, f"add source {source!r} of topic {topic!r}" + (f" for {owner}" if owner else ""))
        return Response(status_code=204)

    @ApiRoute("DELETE /topics/{topic}/sources/{source}", Needs.ALTER_TOPIC, status=204)
    async def retire(self, request: Request) -> Response:
        """Retire a source."""
        topic, source = _parse_names(request)
        with _report_overload_as_unavailable():
            await self.node.sources.retire(topic, source)
        audit_success(request, f"retire source {source!r} of topic {topic!r}")
        return Response(status_code=204)

    async def _list(self, topic: str) -> list[SourceResponse]:
        return msgspec.convert(await self.node.sources.list_sources(topic), list[SourceResponse], from_attributes=True)


def _parse_names(request: Request) -> tuple[str, str]:
    """Return the topic and the source of the request's path. Raises: InvalidRequestError."""
    check_source_name(request.path_params["source"])
    return request.path_params["topic"], request.path_params["source"]


def _parse_owner(text: str | None) -> str | None:
    if text is None:
        return None
    if not (name := text.removeprefix("User:")):
        raise HttpError(400, "owner must be a user name, such as alice.")
    return f"User:{name}"


@contextmanager
def _report_overload_as_unavailable() -> Generator[None]:
    """Respond with 503 instead of 429 to a wait that no slower client would avoid, such as one for a restore."""
    try:
        yield
    except SourceAheadError:
        raise
    except OverloadedError as error:
        raise HttpError(503, str(error)) from error
