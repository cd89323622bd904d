"""GET /topics/{topic}/groups: the consumer lag of a topic's groups, and the lag history of one group."""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass

from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from sharding.access.interfaces import CLUSTER_NAME, Operation, ResourceType
from sharding.api.node import NodeApi
from sharding.errors import GroupNotFoundError
from sharding.groups.lag_history import LagPoint
from sharding.services.consumer_lag import ConsumerLagTracker
from sharding.services.partition_lag import ConsumerLag
from sharding.services.remote_lag import LagSelection
from store.model.events import TimeRange

from ..api_route import ApiRoute, Needs
from ..authorization import get_requester
from ..parameters import GROUP_SPAN_NAMES, parse_group_and_range
from ..response_models import StandingsAnswer


@dataclass(frozen=True, slots=True)
class ConsumerLagEndpoint:
    """Serves consumer lag by topic. `lag_tracker` is None if this node tracks no consumer groups."""

    node: NodeApi
    lag_tracker: ConsumerLagTracker | None
    now_ms: Callable[[], int]

    @ApiRoute(
        "GET /topics/{topic}/groups",
        Needs.DESCRIBE_TOPIC,
        StandingsAnswer,
        parameters=GROUP_SPAN_NAMES,
        descriptions={"from": "The start of the lag history.", "to": "The end of the lag history."},
        summary="Get the consumer lag of a topic's groups, in records and in event time",
    )
    async def list_lag(self, request: Request) -> Response:
        """List the lag of the groups that the requester may describe. `group=` selects one and adds its history."""
        group_id, span = parse_group_and_range(request.query_params, self.now_ms())
        topic, may, requester = (
            self.node.topics.get(request.path_params["topic"]),
            self.node.access.is_allowed,
            get_requester(request),
        )
        if self.lag_tracker is None:
            return JSONResponse({"groups": []})
        may_describe_cluster = may(requester, Operation.DESCRIBE, ResourceType.CLUSTER, CLUSTER_NAME)
        found = [
            one
            for one in await self.lag_tracker.list_series(LagSelection(topic.topic_id.bytes, group_id))
            if may_describe_cluster or may(requester, Operation.DESCRIBE, ResourceType.GROUP, one.group_id)
        ]
        if group_id is not None and not found:
            raise GroupNotFoundError(
                f"Group {group_id!r} does not exist or does not read topic {topic.name!r}, or is inactive"
                " and beyond the limit of measured groups."
            )
        rows: list[dict[str, object]] = []
        for one in found:
            row: dict[str, object] = {"group": one.group_id, **one.lag._asdict()}
            if group_id is not None:
                row["history"] = [point._asdict() for point in _points_in_range(one.history, span)]
            rows.append(row)
        return JSONResponse({"groups": rows})


def _points_in_range(points: Sequence[LagPoint], span: TimeRange) -> Sequence[LagPoint]:
    """Return the points in a time range, plus the last one at or before its start and the first from its end on."""
    first = bisect_right(points, span.first_ms, key=lambda point: point.at_ms)
    end = bisect_left(points, span.end_ms, key=lambda point: point.at_ms)
    return points[max(0, first - 1) : end + 1]


def lag_by_topic_json(lags: Mapping[str, ConsumerLag], is_visible: Callable[[str], bool]) -> list[dict[str, object]]:
    return [{"topic": topic, **one._asdict()} for topic, one in sorted(lags.items()) if is_visible(topic)]
