"""GET /apps: lists `cep` apps as running, stopped or unresponsive, from the reports that they write to a topic."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final, cast

import orjson
from starlette.requests import Request
from starlette.responses import Response

from sharding.access.interfaces import Operation, ResourceType
from sharding.api.node import NodeApi
from sharding.errors import UnknownTopicError
from sharding.services.stream_access import open_stream
from store.model.events import TIMESTAMP_MS_MAX, TimeRange
from store.model.queries import EventsQuery, Order

from ..admission import Admission
from ..api_route import ApiRoute
from ..authorization import get_requester
from ..response_models import AppsAnswer

if TYPE_CHECKING:
    import pyarrow as pa

TOPIC: Final = "timesplit.apps"
APPS_MAX: Final = 1_000
REPORT_AGE_MS_MAX: Final = 86_400_000
# Consecutive reads overlap by this much, to catch reports that were still in flight during the previous read.
OVERLAP_MS: Final = 10_000
# An app counts as unresponsive after it has missed this many reports.
MISSED_REPORTS_MAX: Final = 3
DEFAULT_INTERVAL_MS: Final = 10_000


@dataclass(slots=True)
class _ReportCache:
    """The newest report of each app by consumer group, and the timestamp up to which the topic has been read."""

    topic_id: object = None
    read_to_ms: int = 0
    reports: dict[str, dict[str, object]] = field(default_factory=dict[str, dict[str, object]])


class AppEndpoints:
    """Serves the list of apps. Each request reads only the reports since the previous one, and at most one day."""

    def __init__(self, node: NodeApi, admission: Admission, now_ms: Callable[[], int]) -> None:
        self._node = node
        self._admission = admission
        self._now_ms = now_ms
        self._cache = _ReportCache()

    @ApiRoute("GET /apps", "`Read` topic `timesplit.apps`", AppsAnswer, other_statuses=(307, 504))
    async def list_apps(self, request: Request) -> Response:
        """List cep apps with their latest status reports."""
        self._node.access.require_allowed(get_requester(request), Operation.READ, ResourceType.TOPIC, TOPIC)
        now_ms = self._now_ms()
        try:
            topic_id = self._node.topics.get(TOPIC).topic_id
        except UnknownTopicError:
            return _apps_response([])
        cache = self._cache if self._cache.topic_id == topic_id else _ReportCache(topic_id)
        oldest_ms = now_ms - REPORT_AGE_MS_MAX
        query = EventsQuery(
            span=TimeRange(first_ms=max(0, oldest_ms, cache.read_to_ms - OVERLAP_MS), end_ms=TIMESTAMP_MS_MAX),
            columns=("_ts", "_value"),
            order=Order.TIME_DESCENDING,
            limit_count=APPS_MAX,
            newest_by=("_key",),
        )
        ticket = self._admission.admit_query()
        try:
            stream = await open_stream(self._node, TOPIC)
            result = await stream.events(query)
            merged = dict(cache.reports)
            async for batch in result.batches:
                _merge_reports(merged, batch)
        finally:
            ticket.close()
        recent = sorted(merged.values(), key=_reported_ms, reverse=True)[:APPS_MAX]
        recent = [one for one in recent if _reported_ms(one) >= oldest_ms]
        self._cache = _ReportCache(topic_id, now_ms, {cast("str", one["group"]): one for one in recent})
        return _apps_response([{**one, "state": _app_state(one, now_ms)} for one in sorted(recent, key=_sort_key)])


def _apps_response(apps: list[dict[str, object]]) -> Response:
    return Response(orjson.dumps({"apps": apps}), media_type="application/json")


def _merge_reports(reports: dict[str, dict[str, object]], batch: "pa.RecordBatch") -> None:
    """Update `reports` with the newer reports in a batch.

    Other records are skipped, since any client can write them.
    """
    for row in cast("list[dict[str, object]]", batch.to_pylist()):
        value, reported_ms = row["_value"], cast("int", row["_ts"])
        try:
            report = orjson.loads(cast("bytes", value)) if value else None
        except orjson.JSONDecodeError:
            continue
        if not isinstance(report, dict):
            continue
        fields = cast("dict[str, object]", report)
        group, before = fields.get("group"), reports.get(str(fields.get("group")))
        if isinstance(group, str) and isinstance(fields.get("app"), str) and _reported_ms(before) <= reported_ms:
            reports[group] = {**fields, "reported": reported_ms}


def _reported_ms(report: Mapping[str, object] | None) -> int:
    return 0 if report is None else cast("int", report["reported"])


def _sort_key(report: Mapping[str, object]) -> tuple[str, str]:
    return str(report["app"]), str(report["group"])


def _app_state(report: Mapping[str, object], now_ms: int) -> str:
    if report.get("is_over") is True:
        return "ended"
    every_ms = report.get("every_ms")
    due_ms = every_ms if isinstance(every_ms, int) and every_ms > 0 else DEFAULT_INTERVAL_MS
    return "away" if now_ms - _reported_ms(report) > MISSED_REPORTS_MAX * due_ms else "works"
