"""HTTP routes over a fake node: requests reach the node, and its results and errors reach the client."""

import io
import json
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from unittest.mock import ANY, AsyncMock

import anyio
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from gateway.authentication.login_throttle import LoginThrottle
from gateway.authentication.request_auth import AuthServices
from gateway.http.admission import JSON_BYTES_MAX
from gateway.http.app import build_app
from gateway.http.health_reason import Reason
from gateway.http.metrics import HttpMetrics
from gateway.http.settings import HttpSettings
from gateway.http.streaming_response import ResponseAbortedError
from sharding.api.consistency import Consistency, ConsistencyLevel, Freshness
from sharding.api.groups import CommittedOffset
from sharding.errors import InvalidTimestampError, NotLeaderError, OverloadedError, TimedOutError
from sharding.groups.consumer_group import ClassicMemberData, ConsumerGroupState, ConsumerMember, describe_group
from sharding.groups.subscriptions import encode_assignment
from sharding.topics.partitioner import partition_for_key
from store.errors import InvalidQueryError, QueryTooLargeError
from store.model.events import ALL_TIME, TimeRange
from store.model.queries import AggregateQuery, EventsQuery
from store.records.batches import decode_records
from tests.sharding.groups.group_driver import make_join_spec
from tests.support.asgi import AsgiResponse, Client
from tests.support.fake_stream import FakeStream, FakeStreamNode, batch_of
from tests.support.openapi_validator import OpenApiValidator

API = "/api/v1"
NOW = 1_700_000_000_000


@dataclass
class ApiHarness:
    """The HTTP application over a fake node that has one stream, `t`, with three partitions."""

    node: FakeStreamNode = field(default_factory=FakeStreamNode)
    settings: HttpSettings = field(default_factory=HttpSettings)
    counted: HttpMetrics = field(default_factory=HttpMetrics)
    is_ready: bool = True
    is_stopping: bool = False
    logins: AuthServices = field(default_factory=lambda: AuthServices(throttle=LoginThrottle(first_delay_ms=0)))
    warnings: tuple[str, ...] = ()
    reasons: tuple[Reason, ...] = ()

    def __post_init__(self) -> None:
        self.stream: FakeStream = self.node.add_stream("t")

    def client(self) -> Client:
        app = build_app(
            self.node,
            is_ready=lambda: self.is_ready,
            is_stopping=lambda: self.is_stopping,
            render_metrics=AsyncMock(return_value=(b"figure 1\n", "text/plain; version=0.0.4; charset=utf-8")),
            now_ms=lambda: NOW,
            settings=self.settings,
            http_metrics=self.counted,
            logins=self.logins,
            warnings=self.warnings,
            reasons=lambda: self.reasons,
        )
        return Client(OpenApiValidator(app))


def run(work: Callable[[Client], Awaitable[AsgiResponse]], api: ApiHarness) -> AsgiResponse:
    async def send_request() -> AsgiResponse:
        with anyio.fail_after(20):
            return await work(api.client())

    return anyio.run(send_request)


def get(path: str, query: str = "", api: ApiHarness | None = None, **headers: str) -> AsgiResponse:
    return run(lambda client: client.get(path, query, **headers), api or ApiHarness())


def post(path: str, body: object, api: ApiHarness | None = None, **headers: str) -> AsgiResponse:
    return run(lambda client: client.post(path, body, **headers), api or ApiHarness())


def assert_problem(response: AsgiResponse, status: int, fragment: str) -> None:
    assert response.headers["content-type"] == "application/problem+json", response
    body = response.json()
    assert (response.status, body["status"]) == (status, status), body
    assert fragment in body["detail"], body


# Health checks and unknown paths.


def test_health_is_always_live_and_ready_only_when_the_node_is() -> None:
    api = ApiHarness(is_ready=False)
    assert get("/health/live", api=api).json() == {"status": "live", "node_id": 7, "cluster_id": "fake-cluster"}
    assert get("/health/ready", api=api).status == 503
    api.is_ready = True
    for path in ("/health/ready", "/health"):
        assert get(path, api=api).json()["status"] == "ready"


def test_health_reports_security_warnings() -> None:
    api = ApiHarness(warnings=("everybody gets in",))
    assert get("/health/ready", api=api).json()["warnings"] == ["everybody gets in"]
    assert "warnings" not in get("/health/ready").json()


def test_health_reports_why_the_node_is_not_ready_as_text_and_fields() -> None:
    api = ApiHarness(
        is_ready=False, reasons=(Reason("shard", "shard 5 has no leader yet", 5), Reason("disk", "it is full"))
    )
    response = get("/health/ready", api=api)
    assert response.status == 503
    shard = {"kind": "shard", "what": "shard 5 has no leader yet", "id": 5}
    assert response.json()["reasons"] == [shard, {"kind": "disk", "what": "it is full"}]


def test_metrics_and_the_console_are_served() -> None:
    response = get("/metrics")
    assert response.body == b"figure 1\n"
    assert response.headers["content-type"].startswith("text/plain; version=0.0.4")
    page = get("/")
    assert b"<title>Timesplit" in page.body
    assert "default-src 'self'" in page.headers["content-security-policy"]
    assert get("/static/app.js").status == 200


@pytest.mark.parametrize(
    ("path", "cache_control"), [("/static/app.js", "no-cache"), ("/", "no-cache"), (f"{API}/topics", "no-store")]
)
def test_cache_control_prevents_stale_assets_and_cached_data(path: str, cache_control: str) -> None:
    assert get(path).headers["cache-control"] == cache_control


@pytest.mark.parametrize("path", ["/nothing", f"{API}/nothing", "/static/nothing.js", f"{API}/topics/t/other"])
def test_an_unknown_path_is_a_problem(path: str) -> None:
    assert_problem(get(path), 404, path)


@pytest.mark.parametrize(
    ("path", "allowed"),
    [
        (f"{API}/topics", "GET, HEAD, POST"),
        (f"{API}/topics/t", "DELETE, GET, HEAD, PATCH"),
        (f"{API}/groups/a/b", "DELETE, GET, HEAD"),
        ("/metrics", "GET, HEAD"),
        ("/static/app.js", "GET, HEAD"),
        ("/manual/docs/index.md", "GET, HEAD"),
    ],
)
def test_a_wrong_method_is_a_problem_that_lists_the_allowed_ones(path: str, allowed: str) -> None:
    response = run(lambda client: client.get(path, method="PUT"), ApiHarness())
    assert_problem(response, 405, "PUT")
    assert response.headers["allow"] == allowed


async def test_an_internal_error_is_a_problem_without_internal_details() -> None:
    api = ApiHarness()
    api.stream.rejection = RuntimeError("secret")

    client = api.client()
    with pytest.raises(RuntimeError, match="secret"):
        await client.get(f"{API}/topics/t/watermark")

    response = client.last
    assert_problem(response, 500, "Internal server error")
    assert b"secret" not in response.body
    assert api.counted.requests == {500: 1}


@pytest.mark.parametrize(("origin", "status"), [("http://evil.example", 403), ("null", 403), ("http://node", 204)])
def test_cross_origin_requests_cannot_modify_anything(origin: str, status: int) -> None:
    api = ApiHarness()
    assert post(f"{API}/topics/t/splits/seal", b"", api, origin=origin).status == status
    assert get(f"{API}/topics", api=api, origin=origin).status == 200
    assert len(api.stream.requests) == (status == 204)


@pytest.mark.parametrize(
    ("host", "status"),
    [
        *((host, 200) for host in ("localhost:8080", "127.0.0.1", "[::1]:8080", "a.localhost", "desk:8080")),
        *((host, 421) for host in ("evil.example:8080", "localhost.evil.example", "127.0.0.1.evil.example", "[")),
    ],
)
def test_a_node_that_trusts_localhost_rejects_browsers_with_a_foreign_host_name(host: str, status: int) -> None:
    trusting = ApiHarness(settings=HttpSettings(is_local_only=True))
    browser = {"user-agent": "Mozilla/5.0 (X11; Linux x86_64)"}
    assert get(f"{API}/topics", api=trusting, host=host, **browser).status == status
    assert get(f"{API}/topics", api=trusting, host=host).status == 200
    assert get(f"{API}/topics", host=host, **browser).status == 200


# Topics and records.


def test_topics_are_listed_described_created_and_deleted() -> None:
    api = ApiHarness()
    body = {"name": "new", "partitions": 2, "configs": {"retention.ms": "5"}}
    created = post(f"{API}/topics", body, api)
    assert created.status == 201
    assert created.json()["partitions"] == 2
    assert created.json()["offsets"] == [[0, 0], [0, 0]]
    assert [topic["name"] for topic in get(f"{API}/topics", api=api).json()["topics"]] == ["new", "t"]
    assert get(f"{API}/topics/t", api=api).json()["name"] == "t"
    deleted = run(lambda client: client.request("DELETE", f"{API}/topics/new"), api)
    assert (deleted.status, deleted.body) == (204, b"")
    assert_problem(get(f"{API}/topics/new", api=api), 404, "new")
    assert_problem(post(f"{API}/topics", {"name": "t"}, api), 409, "t")


@pytest.mark.parametrize(
    ("body", "fragment"),
    [
        (b"{", "truncated"),
        ({}, "name"),
        ({"name": 5}, "name"),
        ({"name": "x", "other": 1}, "other"),
        ({"name": "x", "schema": {"a": "decimal"}}, "decimal"),
        ({"name": "x", "schema": {"a": "long"}, "aggregates": ["b"]}, "'b'"),
        ({"name": "x", "aggregates": ["b"]}, "schema"),
        ({"name": "x/y"}, "x/y"),
        (b"\xff\xfe", ""),
        (b"[" * 100_000, ""),
    ],
)
def test_an_invalid_topic_is_rejected(body: object, fragment: str) -> None:
    assert_problem(post(f"{API}/topics", body), 400, fragment)


def test_records_are_partitioned_by_murmur2_and_acknowledged_in_request_order() -> None:
    api = ApiHarness()
    rows = [{"key": f"k{i}", "value": {"i": i}, "timestamp": NOW + i} for i in range(50)]
    response = post(f"{API}/topics/t/records", {"records": rows}, api).json()
    assert response["ack"] == "quorum"
    for i, position in enumerate(response["records"]):
        assert position["partition"] == partition_for_key(f"k{i}".encode(), 3)
        batches = [batch for _, batch in api.node.logs["t", position["partition"]].batches]
        stored = next(r for batch in batches for r in decode_records(batch) if r.offset == position["offset"])
        assert (stored.key, stored.value, stored.timestamp_ms) == (f"k{i}".encode(), b'{"i": %d}' % i, NOW + i)
    assert api.counted.rows_inserted == 50


def test_json_lines_records_support_headers_partitions_and_null_values() -> None:
    api = ApiHarness()
    lines = b'{"value": null, "partition": 1, "headers": {"a": "b", "c": null}}\n\n{"value": "x", "partition": 1}\n'
    response = post(f"{API}/topics/t/records", lines, api, content_type="application/x-ndjson").json()
    assert response["records"] == [{"partition": 1, "offset": 0}, {"partition": 1, "offset": 1}]
    (found,) = [list(decode_records(batch)) for _, batch in api.node.logs["t", 1].batches]
    assert found[0].value is None
    assert list(found[0].headers) == [("a", b"b"), ("c", None)]
    assert (found[1].value, found[1].timestamp_ms) == (b'"x"', NOW)


async def test_records_without_a_key_are_distributed_round_robin_across_requests() -> None:
    api = ApiHarness()

    client = api.client()
    responses = [await client.post(f"{API}/topics/t/records", {"records": [{"value": 1}]}) for _ in range(6)]

    assert sorted([response.json()["records"][0]["partition"] for response in responses]) == [0, 0, 1, 1, 2, 2]


@pytest.mark.parametrize(
    ("record", "status", "fragment"),
    [
        ({"key": "no value"}, 400, "value"),
        ({"value": 1, "timestamp": -1}, 400, "timestamp"),
        ({"value": 1, "timestamp": 1 << 63}, 400, "timestamp"),
        ({"value": 1, "timestamp": "now"}, 400, "timestamp"),
        ({"value": 1, "timestamp": "1969-12-31T00:00:00Z"}, 400, "timestamp"),
        ({"value": 1, "partition": -1}, 400, "partition"),
        ({"value": 1, "partition": 3}, 404, "3"),
        ({"value": 1, "key": 5}, 400, "key"),
        ({"value": 1, "more": 5}, 400, "more"),
    ],
)
def test_an_invalid_record_is_rejected_and_nothing_is_stored(record: dict, status: int, fragment: str) -> None:
    api = ApiHarness()
    response = post(f"{API}/topics/t/records", {"records": [{"value": 0, "partition": 0}, record]}, api)
    assert_problem(response, status, fragment)
    assert api.node.appended == 0


def test_a_rejection_does_not_hide_an_unknown_outcome() -> None:
    api = ApiHarness()
    api.node.logs["t", 0].rejection = OverloadedError("too much in flight")
    api.node.logs["t", 1].rejection = TimedOutError("may be stored")
    rows = [{"value": number, "partition": number} for number in range(2)]
    assert_problem(post(f"{API}/topics/t/records", {"records": rows}, api), 504, "may be stored")


def test_a_partial_failure_reports_which_records_were_stored() -> None:
    api = ApiHarness()
    api.node.logs["t", 1].rejection = InvalidTimestampError("too far ahead")
    rows = [{"value": i, "partition": i % 2} for i in range(4)]
    response = post(f"{API}/topics/t/records", {"records": rows}, api)
    assert_problem(response, 400, "too far ahead")
    stored = [{"partition": 0, "offset": 0}, None, {"partition": 0, "offset": 1}, None]
    assert (response.json()["refused"], response.json()["records"]) == (2, stored)
    api.node.logs["t", 1].rejection = OverloadedError("too much in flight")
    response = post(f"{API}/topics/t/records", {"records": rows[1:2]}, api)
    assert_problem(response, 429, "in flight")
    assert response.headers["retry-after"] == "1"


def test_body_size_is_limited_per_request_and_in_total() -> None:
    api = ApiHarness(settings=HttpSettings(body_bytes_max=1000, body_budget_bytes=1500))
    assert_problem(post(f"{API}/topics/t/records", [b"x" * 600, b"y" * 600], api), 413, "1000")
    assert api.counted.body_bytes_buffered == 0
    api.counted.body_bytes_buffered = 1000
    assert_problem(post(f"{API}/topics/t/records", b"x" * 600, api), 429, "memory budget")
    assert api.counted.body_bytes_buffered == 1000


def test_a_body_that_never_ends_times_out() -> None:
    api = ApiHarness(settings=HttpSettings(body_deadline_s=0.05))

    async def send_request() -> AsgiResponse:
        client = api.client()
        app = client.app

        async def with_open_end(scope: dict, receive: Callable[[], Awaitable[dict]], send: object) -> None:
            async def stalled_receive() -> dict:
                message = await receive()
                return {**message, "more_body": True} if message["type"] == "http.request" else message

            await app(scope, stalled_receive, send)  # pyright: ignore[reportArgumentType] - as loose as ASGI

        client.app = with_open_end  # pyright: ignore[reportAttributeAccessIssue] - the same
        return await client.post(f"{API}/topics/t/records", b"{")

    assert_problem(anyio.run(send_request), 408, "0.05")
    assert api.counted.body_bytes_buffered == 0


def test_a_long_poll_waits_for_events_after_a_token() -> None:
    api = ApiHarness(is_ready=False)
    assert get(f"{API}/topics/t/events", "after=AB-_&wait=5s", api).status == 200
    query = EventsQuery(conditions=[])
    assert api.stream.requests == [*[("AB-_", 1.0)] * 3, (query, "AB-_")]
    api.stream.requests.clear()
    assert get(f"{API}/topics/t/events", "after=AB", api).status == 200
    api.is_stopping = True
    assert get(f"{API}/topics/t/events", "after=AB&wait=5s", api).status == 200, "a stopping node ends long polls"
    assert api.stream.requests == [(query, "AB")] * 2
    for wrong, fragment in {
        "wait=5s": "wait requires the after",
        "after=A&limit=5": "after cannot be combined",
        "after=A&complete=watermark": "after cannot be combined",
        "after=A&wait=61s": "maximum is 60s",
    }.items():
        assert_problem(get(f"{API}/topics/t/events", wrong, api), 400, fragment)


def test_a_setting_may_be_a_number_or_a_boolean() -> None:
    api = ApiHarness()
    configs = {"buffer.ms": 500, "min.cleanable.dirty.ratio": 0.5, "preallocate": False}
    texts = {"buffer.ms": "500", "min.cleanable.dirty.ratio": "0.5", "preallocate": "false"}
    api.node.topic_admin.create_topic = create_topic = AsyncMock(wraps=api.node.topic_admin.create_topic)
    assert post(f"{API}/topics", {"name": "new", "configs": configs}, api).status == 201
    assert create_topic.call_args.args[0].configs == texts
    assert patch({"configs": {"retention.ms": 500, "cleanup.policy": None}}, api).status == 200
    assert api.node.topic_settings["t"] == {"retention.ms": "500"}
    assert_problem(post(f"{API}/topics", {"name": "other", "configs": {"buffer.ms": [5]}}, api), 400, "configs")


def patch(body: object, api: ApiHarness, topic: str = "t") -> AsgiResponse:
    return run(lambda client: client.request("PATCH", f"{API}/topics/{topic}", [json.dumps(body).encode()]), api)


def test_a_topic_is_altered_and_described() -> None:
    api = ApiHarness()
    changed = patch({"configs": {"retention.ms": "5", "cleanup.policy": "delete"}, "partitions": 5}, api)
    assert (changed.status, changed.json()["name"], changed.json()["partitions"]) == (200, "t", 5)
    assert patch({"configs": {"cleanup.policy": None}}, api).status == 200
    assert api.node.topic_settings["t"] == {"retention.ms": "5"}
    assert_problem(patch({"configs": {"retention.ms": "6"}, "partitions": 1}, api), 400, "")
    assert_problem(patch({"configs": {"x": "6"}, "partitions": 9}, api), 400, "Unknown topic setting 'x'")
    assert (api.node.topic_settings["t"], len(api.node.topics.get("t").configs)) == ({"retention.ms": "5"}, 0)
    assert api.node.topics.get("t").partition_count == 5, "the change must be atomic"
    assert_problem(patch({}, api), 400, "changes nothing")
    assert_problem(patch({"partitions": 9}, api, "nowhere"), 404, "nowhere")


@pytest.mark.parametrize("name", ["team/app", "..", "a/../b", "/", "team/", "a?b#c%2F d", "\u00fc", "a\nb\n"])
def test_a_group_may_have_any_name(name: str) -> None:
    api = ApiHarness()
    api.node.groups.offsets[name] = {("t", 0): CommittedOffset(offset=3)}
    found = get(f"{API}/groups/{name}", api=api)
    assert (found.status, found.json()["group"]) == (200, name)
    assert run(lambda client: client.request("DELETE", f"{API}/groups/{name}"), api).status == 204
    assert name not in api.node.groups.offsets


def test_groups_are_listed_described_with_lag_and_deleted() -> None:
    api = ApiHarness()
    api.node.groups.offsets["g"] = {("t", 0): CommittedOffset(offset=3), ("gone", 0): CommittedOffset(offset=1)}
    api.node.logs["t", 0].high_watermark = 10
    assert [group["group"] for group in get(f"{API}/groups", api=api).json()["groups"]] == ["g"]
    found = get(f"{API}/groups/g", api=api).json()
    assert [(o["topic"], o["committed"], o["end"], o["lag"]) for o in found["offsets"]] == [
        ("gone", 1, None, None),
        ("t", 3, 10, 7),
    ]
    assert run(lambda client: client.request("DELETE", f"{API}/groups/g"), api).status == 204
    assert_problem(get(f"{API}/groups/g", api=api), 404, "g")


def test_a_group_is_described_with_its_member_assignments(monkeypatch: pytest.MonkeyPatch) -> None:
    api = ApiHarness()
    groups, topic_id = api.node.groups, api.node.topics.get("t").topic_id.bytes
    groups.joined["g"] = "m", 3, make_join_spec("m")
    groups.assignments["g"] = encode_assignment([("t", 2), ("t", 0)], 1)
    groups.offsets["g"] = {("t", 0): CommittedOffset(offset=3)}
    groups.pending["g"] = {("t", 0): 5, ("t", 1): 9}
    found = get(f"{API}/groups/g", api=api).json()
    (member,) = found["members"]
    assert (found["kind"], member["kind"], member["epoch"], member["assigned"]) == (
        "classic",
        "classic",
        3,
        {"t": [0, 2]},
    )
    assert [(o["committed"], o["pending"], o["lag"]) for o in found["offsets"]] == [
        (3, 5, 0),
        (None, 9, None),
        (None, None, 0),
    ]
    groups.assignments["g"] = b"others' own"
    assert get(f"{API}/groups/g", api=api).json()["members"][0]["assigned"] == {}

    has, wants = frozenset({(topic_id, 1), (b"deleted" * 2 + b"..", 0)}), frozenset({(topic_id, 0), (topic_id, 1)})
    new = ConsumerMember("new", epoch=7, assigned=has, target=wants)
    old = ConsumerMember("old", epoch=6, classic=ClassicMemberData(6_000, (("range", b""),)))
    state = ConsumerGroupState("g", epoch=7, target_epoch=7, members={"new": new, "old": old})
    monkeypatch.setattr(groups, "describe", lambda _: describe_group(state))
    found = get(f"{API}/groups/g", api=api).json()
    assert (found["kind"], found["generation"], found["state"]) == ("consumer", 7, "Reconciling")
    assert [(m["kind"], m["epoch"], m["assigned"], m["target"]) for m in found["members"]] == [
        ("consumer", 7, {"t": [1]}, {"t": [0, 1]}),
        ("classic", 6, {}, {}),
    ]


# Time queries.


def test_events_stream_in_the_requested_format_with_metadata_headers() -> None:
    api = ApiHarness()
    response = get(f"{API}/topics/t/events", "from=5&to=now&columns=_ts,_value&limit=7&order=-time", api)
    assert [row["_ts"] for row in response.rows] == [0, 1, 2, 3, 4]
    assert response.headers["content-type"] == "application/x-ndjson"
    expected = {"x-as-of": "token", "x-watermark": "5", "x-splits": "live=1;historic=2", "x-served-by": "7"}
    assert expected.items() <= response.headers.items()
    (query,) = api.stream.requests
    assert isinstance(query, EventsQuery)
    assert (query.span, query.limit_count, query.columns) == (TimeRange(first_ms=5, end_ms=NOW), 7, ["_ts", "_value"])
    assert api.stream.is_closed
    assert api.counted.queries_running == 0


@pytest.mark.parametrize(
    ("query", "accept"),
    [
        ("format=parquet", "*/*"),
        ("", "application/vnd.apache.parquet"),
        ("", "text/html, application/vnd.apache.parquet;q=0.5"),
        ("", "application/json;q=0.1, text/csv;q=0, Application/vnd.Apache.parquet; q=0.5, */*;q=0.8"),
    ],
)
def test_the_format_is_selected_by_parameter_or_accept_header(query: str, accept: str) -> None:
    response = get(f"{API}/topics/t/events", query, accept=accept)
    assert pq.read_table(io.BytesIO(response.body)).num_rows == 5
    assert response.headers["content-type"] == "application/vnd.apache.parquet"


def test_aggregate_offsets_watermark_splits_and_seal() -> None:
    api = ApiHarness()
    response = get(f"{API}/topics/t/aggregate", "agg=count,sum(x)&every=10ms&by=a,b&fill=null&format=json", api)
    assert response.json()["rows"] == [{"window_start": 0, "count": 2}, {"window_start": 10, "count": 3}]
    assert response.json()["meta"]["plan"] == {"leaves": 3, "events": 9}
    assert isinstance(api.stream.requests[0], AggregateQuery)
    assert len(get(f"{API}/topics/t/latest", "by=a,_key&at=9&from=2&format=json", api).json()["rows"]) == 5
    latest = api.stream.requests.pop()
    assert (latest.span, latest.newest_by) == (TimeRange(first_ms=2, end_ms=10), ["a", "_key"])
    offsets = get(f"{API}/topics/t/offsets", "from=1&to=2", api).json()
    assert offsets["partitions"] == [{"partition": 0, "first_offset": 1, "end_offset": 4, "count": 2}]
    assert offsets["meta"]["as_of"] == "token"
    assert get(f"{API}/topics/t/offsets", "", api).status == 200
    assert api.stream.requests[-2:] == [TimeRange(first_ms=1, end_ms=2), ALL_TIME]
    assert get(f"{API}/topics/t/watermark", "", api).json() == {
        "tick": 3, "watermark": 5, "cut": [7], "late_count": 1,
        "ahead": {"partition": 0, "client_id": "<b>fast</b>\x1b", "last_ms": 9}, "held_by": None,
        "aborted": None, "recovery": None, "source": None, "is_leased": False, "reason": ANY,
        "transaction": {"transactional_id": "<i>tx</i>", "partition": 0, "first_offset": 4, "client_id": None},
    }  # fmt: skip
    unread = {"partition": 0, "offset": 3, "timestamp": 5, "client_id": "<b>", "cause": "empty"}
    assert get(f"{API}/topics/t/unread", "", api).json() == {
        "unread": [unread],
        "warnings": [],
        "sampled": 0,
        "attributes": {},
    }
    assert get(f"{API}/topics/t/splits", "", api).json()["splits"][0]["state"] == "open"
    assert post(f"{API}/topics/t/splits/seal", b"", api).status == 204
    sealed = run(lambda client: client.request("POST", f"{API}/topics/t/splits/seal", query="watermark=9"), api)
    assert (sealed.json()["number"], api.stream.requests[-2]) == (0, 9)


BAD = [
    *(("lateness", f"target={one}", "target") for one in ("1", "0.0", "99", "nan", "")),
    ("events", "from=yesterday", "from"),
    ("events", "to=", "to"),
    ("events", "limit=0", "limit"),
    ("events", "limit=" + "9" * 5000, "limit"),
    ("events", "order=up", "order"),
    ("events", "complete=soon", "complete"),
    ("events", "format=xml", "format"),
    ("events", "form=json", "form"),
    ("events", "from=1&from=2", "2 times"),
    ("events", "columns=a,a", "columns"),
    ("events", "where=a~1", "where"),
    ("events", "where=a=1 or", "where"),
    ("events", "where=a='x", "where"),
    ("events", "where=" + "a" * 9000, "characters"),
    ("events", "every=1m", "every"),
    ("events", "consistency=strong", "consistency"),
    ("aggregate", "agg=quantile(x)", "agg"),
    ("aggregate", "every=1d&tz=Mars", "tz"),
    ("latest", "", "by"),
    ("latest", "by=a&at=soon", "at"),
    ("latest", "by=a&to=5", "to"),
    ("events", "consistency=sealed", "consistency"),
    ("aggregate", "consistency=eventual:5s", "consistency"),
    ("offsets", "consistency=bounded:soon", "consistency"),
    ("events", "consistency=snapshot:", "consistency"),
    ("events", "as_of=abc", "as_of"),
    ("events", "consistency=session&as_of=" + "a," * 33, "as_of"),
    ("events", "follow=yes", "follow"),
    ("events", "follow=true&limit=5", "limit"),
    ("events", "follow=true&complete=watermark", "complete"),
    ("events", "follow=true&after=a.b", "after"),
    ("aggregate", "after=abc", "follow"),
    ("aggregate", "emit=final&every=1m", "follow"),
    ("aggregate", "follow=true", "every"),
    ("aggregate", "follow=true&every=1m&emit=all", "emit"),
    ("aggregate", "follow=true&every=1m&fill=prev", "fill"),
    ("aggregate", "follow=true&every=1m&after=abc", "after"),
    ("aggregate", "agg=sum", "sum"),
    ("aggregate", "every=0s", "every"),
    ("aggregate", "every=" + "9" * 5000 + "d", "every"),
    ("aggregate", "fill=null", "every"),
    ("aggregate", "every=1m&fill=linear", "fill"),
    ("aggregate", "limit=5", "limit"),
    ("offsets", "limit=5", "limit"),
    ("offsets", "from=now-" + "9" * 12 + "d", "from"),
    ("offsets", "where=a=1", "where"),
]


@pytest.mark.parametrize(("route", "query", "fragment"), BAD, ids=[query[:30] for _, query, _ in BAD])
def test_an_invalid_parameter_is_rejected_by_name(route: str, query: str, fragment: str) -> None:
    api = ApiHarness()
    assert_problem(get(f"{API}/topics/t/{route}", query, api), 400, fragment)
    assert api.stream.requests == []
    assert api.counted.queries_running == 0


LEVELS = {
    "": Consistency(),
    "consistency=linearizable": Consistency(),
    "consistency=session": Consistency(level=ConsistencyLevel.SESSION),
    "consistency=session&as_of=abc,%20def": Consistency(level=ConsistencyLevel.SESSION, tokens=("abc", "def")),
    "consistency=bounded:5s": Consistency(level=ConsistencyLevel.BOUNDED, age_ms_max=5_000),
    "consistency=snapshot:abc": Consistency(level=ConsistencyLevel.SNAPSHOT, tokens=("abc",)),
    "consistency=eventual": Consistency(level=ConsistencyLevel.EVENTUAL),
}


@pytest.mark.parametrize("query", LEVELS)
def test_the_completeness_level_reaches_the_node_and_is_reported_in_the_response(query: str) -> None:
    api = ApiHarness()
    api.stream.freshness = Freshness(level=ConsistencyLevel.EVENTUAL, age_ms=1_200, incomplete_splits=[3, 4])
    assert get(f"{API}/topics/t/events", query, api).json()["title"] == "UNRELIABLE_RESULT"
    for route, override in ("events", "&strict=false"), ("aggregate", "&strict=false"), ("offsets", ""):
        response = get(f"{API}/topics/t/{route}", query + override, api)
        assert (response.status, api.stream.levels[-1]) == (200, LEVELS[query])
        assert response.headers["x-consistency"] == "eventual; age_ms=1200; lacks=3,4"
    assert response.json()["meta"]["consistency"] == {"level": "eventual", "age_ms": 1_200, "lacks": [3, 4]}
    table = pa.ipc.open_stream(get(f"{API}/topics/t/events", f"{query}&strict=false&format=arrow", api).body).read_all()
    assert table.schema.metadata == {b"as_of": b"token", b"consistency": b"eventual; age_ms=1200; lacks=3,4"}


def test_missing_partitions_are_all_in_the_body_and_the_first_hundred_in_the_header() -> None:
    api = ApiHarness()
    api.stream.freshness = Freshness(level=ConsistencyLevel.EVENTUAL, missing_partitions=range(500))
    response = get(f"{API}/topics/t/aggregate", "consistency=eventual&strict=false", api)
    assert response.json()["meta"]["consistency"]["missing_partitions"] == [*range(500)]
    assert response.headers["x-consistency"] == f"eventual; missing_partitions={','.join(map(str, range(100)))},..."


@pytest.mark.parametrize("route", ["events", "aggregate", "offsets", "splits", "watermark"])
def test_an_unknown_topic_is_404_on_every_route(route: str) -> None:
    assert_problem(get(f"{API}/topics/other/{route}"), 404, "other")


@pytest.mark.parametrize(
    ("error", "status"),
    [(InvalidQueryError("no x"), 400), (QueryTooLargeError("rows"), 413), (NotLeaderError(2, 1), 503)],
)
def test_an_error_in_the_first_batch_sets_the_status(error: Exception, status: int) -> None:
    for form in ("jsonl", "json", "csv", "arrow", "parquet"):
        api = ApiHarness()
        api.stream.fails_at, api.stream.error = 0, error
        assert_problem(get(f"{API}/topics/t/events", f"format={form}", api), status, str(error))
        assert (api.stream.is_closed, api.counted.queries_running) == (True, 0)


async def test_an_error_in_a_later_batch_aborts_the_response() -> None:
    api = ApiHarness()
    api.stream.fails_at, api.stream.error = 1, InvalidQueryError("late")

    client = api.client()
    with pytest.raises(ResponseAbortedError, match="late"):
        await client.get(f"{API}/topics/t/events")

    response = client.last
    assert (response.status, len(response.rows), response.is_complete) == (200, 3, False)
    assert (api.counted.responses_aborted, api.counted.queries_running) == (1, 0)


def test_a_query_is_cancelled_when_its_client_disconnects() -> None:
    api = ApiHarness()
    api.stream.is_endless = True

    async def send_request() -> AsgiResponse:
        client = api.client()
        client.on_chunk = lambda: client.disconnect() if api.stream.yielded_count > 3 else None
        with anyio.fail_after(30):
            return await client.get(f"{API}/topics/t/events")

    response = anyio.run(send_request)
    assert not response.is_complete
    assert api.stream.is_closed
    assert api.stream.yielded_count < 50
    assert (api.counted.responses_aborted, api.counted.queries_running) == (1, 0)


async def test_a_client_that_reads_nothing_times_out() -> None:
    api = ApiHarness(settings=HttpSettings(stall_deadline_s=0.05))

    client = api.client()
    client.stall = anyio.Event()
    with anyio.fail_after(30), pytest.raises(ResponseAbortedError):
        await client.get(f"{API}/topics/t/events")
    assert (api.stream.is_closed, api.counted.queries_running) == (True, 0)


async def test_queries_over_the_concurrency_limit_are_told_to_retry() -> None:
    api = ApiHarness(settings=HttpSettings(queries_max=2))

    app = api.client().app
    slow = [Client(app), Client(app)]
    responses: list[AsgiResponse] = []
    stall = anyio.Event()
    async with anyio.create_task_group() as tasks:
        for client in slow:
            client.stall = stall
            tasks.start_soon(client.get, f"{API}/topics/t/events")
        while api.counted.queries_running < 2:
            await anyio.lowlevel.checkpoint()
        responses += [await Client(app).get(f"{API}/topics/t/{route}") for route in ("events", "aggregate", "offsets")]
        responses.append(await Client(app).get(f"{API}/topics/t/watermark"))
        stall.set()
    responses.append(await Client(app).get(f"{API}/topics/t/events"))

    *rejected, watermark, after = responses
    for response in rejected:
        assert_problem(response, 429, "2 concurrent queries")
        assert response.headers["retry-after"] == "1"
    assert (watermark.status, after.status) == (200, 200)
    assert (api.counted.queries_rejected, api.counted.queries_running) == (3, 0)


def test_head_returns_only_headers() -> None:
    api = ApiHarness()
    response = run(lambda client: client.get(f"{API}/topics/t/events", method="HEAD"), api)
    assert (response.status, response.body, response.headers["x-as-of"]) == (200, b"", "token")
    assert "content-length" not in response.headers, "Content-Length would have to be that of the GET response"
    assert (api.stream.is_closed, api.counted.queries_running) == (True, 0)


def test_a_page_includes_the_next_cursor() -> None:
    api = ApiHarness()
    api.stream.cursor = "behind"
    assert get(f"{API}/topics/t/events", "limit=5", api).headers["x-cursor"] == "behind"
    api = ApiHarness()
    api.stream.cursor = "behind"
    assert get(f"{API}/topics/t/events", "limit=5&format=json", api).json()["cursor"] == "behind"
    api = ApiHarness()
    response = get(f"{API}/topics/t/events", "limit=500&format=json", api)
    assert "cursor" not in response.json()
    assert "x-cursor" not in response.headers


@pytest.mark.parametrize("query", ["aggregate?agg=count", "aggregate?agg=count&format=arrow", "events?limit=10"])
def test_a_small_response_is_sent_in_one_chunk_and_frees_its_query_slot(query: str) -> None:
    api = ApiHarness()
    path, _, query_string = query.partition("?")
    response = get(f"{API}/topics/t/{path}", query_string, api)
    assert (response.status, len(response.chunks), response.is_complete) == (200, 1, True)
    assert response.headers["content-length"] == str(len(response.body))
    assert response.headers["x-as-of"] == "token"
    assert api.counted.queries_running == 0


def test_a_large_response_is_streamed_in_chunks() -> None:
    api = ApiHarness()
    api.stream.batches = [batch_of(i * 1000, 1000) for i in range(20)]
    response = get(f"{API}/topics/t/events", "format=arrow", api)
    assert len(response.chunks) >= 20
    assert pa.ipc.open_stream(response.body).read_all().num_rows == 20_000


@pytest.mark.parametrize("path", ["/topics", "/topics/t/records", "/acls"])
def test_deeply_nested_or_oversized_json_is_rejected(path: str) -> None:
    deep = b'{"records": [{"value": ' + b"[" * 500_000 + b"]" * 500_000 + b"}]}"
    assert_problem(post(API + path, deep), 400, "")
    if not path.endswith("records"):
        assert_problem(
            post(API + path, b'{"name": "' + b"x" * JSON_BYTES_MAX + b'"}'), 413, f"limit of {JSON_BYTES_MAX} bytes"
        )
