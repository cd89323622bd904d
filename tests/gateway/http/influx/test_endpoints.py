"""The InfluxDB API of complete nodes. tests/programs/test_metrics_agents.py runs the real agents."""

import asyncio
import gzip
import json
import threading
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from gateway.audit import AuditLog
from gateway.authentication.login_throttle import LoginThrottle
from gateway.authentication.request_auth import AuthServices
from gateway.http.app import build_app
from gateway.http.influx import databases
from gateway.http.influx.databases import NEW_TOPIC_CONFIGS
from gateway.http.settings import HttpSettings
from sharding import errors
from sharding.access.interfaces import CLUSTER_NAME, Mechanism, Operation, QuotaEntity, QuotaKey, ResourceType
from sharding.access.users import ITERATIONS_MIN, derive_credential
from sharding.api.topics import NewTopic
from sharding.services.inserts import BatchOutcome, InsertResult, Inserts
from sharding.topics.partitioner import partition_for_key
from store.decoding import event_times, line_protocol
from store.encoding.compression import Compression, compress
from tests.gateway.http.test_authentication import FakeTokenChecker
from tests.gateway.http.test_authorization import basic
from tests.sharding.access.samples import acl
from tests.support.asgi import AsgiResponse, Client
from tests.support.backup_nodes import backup_nodes
from tests.support.fake_clock import FakeClock
from tests.support.faulty_disk import FaultyDisk
from tests.support.node_cluster import NodeInstance, node_cluster, opened_node
from tests.support.openapi_validator import OpenApiValidator
from tests.support.time_node import time_node

NOW_MS = 1_700_000_000_000
NOW_NS = NOW_MS * 10**6
LINE = {"value.format": "line"}
# Telegraf 1.37.2 sent these bodies and headers. It sends its gzip bodies in chunks.
TELEGRAF_STATEMENT = b"q=CREATE+DATABASE+%22telegraf%22"
TELEGRAF_LINES = [
    b"cpu,cpu=cpu0,host=a usage_idle=98.5,n=3i 1700000000000000000",
    b'system,host=a uptime_format="1 day,  2:03",n_cpus=2i 1700000000000000000',
]
TELEGRAF_HEADERS = {"content_encoding": "gzip", "content_type": "text/plain; charset=utf-8"}


class Agent:
    """A client of one node's HTTP API. `audited` has the node's audit records."""

    def __init__(self, member: NodeInstance, *, tokens: FakeTokenChecker | None = None, **settings: int) -> None:
        self.member, self.node = member, member.node
        self.audited: list[dict] = []
        self.is_ready = True
        audit = AuditLog(lambda line: self.audited.append(json.loads(line)))
        app = build_app(
            member.node,
            is_ready=lambda: self.is_ready,
            render_metrics=lambda _: (b"", "text/plain"),
            now_ms=member.now_ms,
            settings=HttpSettings(**settings),
            logins=AuthServices(
                throttle=LoginThrottle(first_delay_ms=0), audit=audit, tokens=tokens, now_ms=lambda: NOW_MS
            ),
        )
        self.client = Client(OpenApiValidator(app))

    async def post(self, target: str, *chunks: bytes, **headers: str) -> AsgiResponse:
        path, _, query = target.partition("?")
        response = await self.client.request("POST", path, list(chunks), query=query, **headers)
        assert response.headers["x-influxdb-version"].startswith("1.8")
        return response

    async def create(self, name: str, configs: dict[str, str], partitions: int = 1) -> None:
        await self.node.topic_admin.create_topic(NewTopic(name=name, partitions=partitions, configs=configs))

    def values(self, topic: str) -> list[bytes | None]:
        return [record.value for record in self.member.records(topic)]

    def topic_names(self) -> list[str]:
        return [topic.name for topic in self.node.topics.all()]


@asynccontextmanager
async def open_agent(*, auto_create_topics: bool = True, **settings: int) -> AsyncIterator[Agent]:
    async with opened_node(FaultyDisk(), auto_create_topics=auto_create_topics, partitions=8) as member:
        yield Agent(member, **settings)


def read_error(response: AsgiResponse, status: int) -> str:
    assert response.status == status, response
    body = response.json()
    return body.get("error") or body["message"]


async def test_the_requests_of_telegraf_create_a_topic_and_store_each_point() -> None:
    async with open_agent() as agent:
        for _ in range(2):
            created = await agent.post("/query", TELEGRAF_STATEMENT, content_type="application/x-www-form-urlencoded")
            assert (created.status, created.json()) == (200, {"results": [{"statement_id": 0}]})
        body = gzip.compress(b"".join(line + b"\n" for line in TELEGRAF_LINES))
        v1 = await agent.post("/write?db=telegraf", body[:10], body[10:], **TELEGRAF_HEADERS)
        v2 = await agent.post("/api/v2/write?bucket=telegraf&org=", body, authorization="Token", **TELEGRAF_HEADERS)
        assert (v1.status, v1.body, v2.status, v2.body) == (204, b"", 204, b"")
        keys = [b"cpu,cpu=cpu0,host=a", b"system,host=a"]
        assert [(one.key, one.value, one.timestamp_ms) for one in agent.member.records("telegraf")] == [
            (key, line, NOW_MS) for key, line in zip(keys, TELEGRAF_LINES, strict=True)
        ] * 2
        topic = agent.node.topics.get("telegraf")
        assert (topic.partition_count, topic.configs, topic.retention_ms) == (1, NEW_TOPIC_CONFIGS, 7 * 86_400_000)
        assert [(one["what"], one["outcome"]) for one in agent.audited] == [("create topic 'telegraf'", "done")]


async def test_times_are_stored_in_nanoseconds_and_default_to_the_clock_in_the_given_precision() -> None:
    async with open_agent() as agent:
        units = {"": 1, "n": 1, "u": 10**3, "us": 10**3, "ms": 10**6, "s": 10**9, "m": 60 * 10**9, "h": 3600 * 10**9}
        for precision in units:
            assert (await agent.post(f"/write?db=t&precision={precision}", b"m v=1 7\r\n\n# note\nm v=2")).status == 204
        times_ns = [time_ns for unit in units.values() for time_ns in (7 * unit, NOW_NS // unit * unit)]
        stored = [(int(one.value.split()[-1]), one.timestamp_ms) for one in agent.member.records("t")]
        assert stored == [(time_ns, time_ns // 10**6) for time_ns in times_ns]


async def test_points_that_cannot_be_stored_are_reported_after_the_others_are_stored() -> None:
    async with open_agent() as agent:
        await agent.create("t", NEW_TOPIC_CONFIGS | {"max.message.bytes": "1000"})
        future, large = b"m v=1 %d" % (NOW_NS + 2 * 3600 * 10**9), b'm v="%s" 1' % (b"x" * 2000)
        body = b"\n".join([b"m v=1 1", "database not found é".encode(), future, b"m v=1 -1", large, b"m v=2 2"])
        v1, v2 = await agent.post("/write?db=t", body), await agent.post("/api/v2/write?bucket=t", body)
        message = read_error(v1, 400)
        assert v2.json() == {"code": "invalid", "message": message}
        assert message.startswith("partial write: unable to parse")
        assert message.endswith("dropped=4")
        for fact in ("line 2", "line 3", "message.timestamp.after.max.ms", "before 1970", "max.message.bytes"):
            assert fact in message
        assert "database not found" not in message, "Telegraf would send the batch again"
        assert v1.headers["x-influxdb-error"].isascii()
        assert agent.values("t") == [b"m v=1 1", b"m v=2 2"] * 2


@pytest.mark.parametrize("codec", [Compression.NONE, Compression.GZIP, Compression.ZSTD])
async def test_a_body_of_several_batches_keeps_its_order(codec: Compression) -> None:
    async with open_agent() as agent:
        lines = [b'm,host=%d note="%s" %d' % (number % 7, b"x" * 200, number) for number in range(3_000)]
        assert (await agent.post("/write?db=t", compress(codec, b"\n".join(lines)))).status == 204
        assert agent.values("t") == lines


async def test_a_body_that_is_too_large_or_damaged_stores_nothing() -> None:
    async with open_agent(body_bytes_max=200_000) as agent:
        for body, status, fact in [
            (b"m v=1\n" * 40_000, 413, "200000 bytes"),
            (gzip.compress(b"m v=1\n" * 40_000), 413, "decompresses"),
            (b"m v=1" + b"\n" * 100_001, 413, "100000 lines"),
            (gzip.compress(b"m v=1\n" * 100)[:-12], 400, "damaged"),
        ]:
            assert fact in read_error(await agent.post("/write?db=t", body), status)
        assert "gzip" in read_error(await agent.post("/write?db=t", b"m v=1", content_encoding="br"), 415)
        assert "precision" in read_error(await agent.post("/write?db=t&precision=d", b"m v=1"), 400)
        assert (await agent.post("/write?db=t")).status == 204
        assert agent.values("t") == []


async def test_only_a_topic_with_line_protocol_accepts_points() -> None:
    async with open_agent() as agent:
        await agent.create("orders", {"view.enabled": "true"})
        for response in (
            await agent.post("/write?db=orders", b"m v=1"),
            await agent.post("/query?q=CREATE DATABASE orders"),
        ):
            assert "timesplit topics alter orders --config value.format=line" in read_error(response, 400)
        assert "read-only" in read_error(await agent.post("/write?db=orders.__time", b"m v=1"), 400)
        for name in ("__consumer_offsets", "_schemas", "timesplit.apps", "new.__time"):
            assert "reserved" in read_error(await agent.post(f"/write?db={name}", b"m v=1"), 400)
        assert (agent.topic_names(), agent.values("orders")) == (["orders"], [])
        await agent.create("seconds", NEW_TOPIC_CONFIGS | {"event.time.format": "s"})
        assert "event.time.format=ns" in read_error(await agent.post("/write?db=seconds&precision=s", b"m v=1 1"), 400)


async def test_a_topic_with_another_source_of_event_time_keeps_it() -> None:
    async with open_agent() as agent:
        await agent.create("field", LINE | {"event.time.path": "at", "event.time.format": "ms"})
        await agent.create("clock", LINE | {"message.timestamp.type": "LogAppendTime"})
        for name, time_ms in {"field": 5, "clock": NOW_MS}.items():
            assert (await agent.post(f"/write?db={name}", b"m at=5i -1\nm at=5i %d" % (2 * NOW_NS))).status == 204
            assert [one.timestamp_ms for one in agent.member.records(name)] == [time_ms] * 2


async def test_points_that_the_leader_rejects_for_good_count_as_dropped() -> None:
    async with open_agent() as agent:
        await agent.create("t", LINE | {"event.time.path": "at", "event.time.missing": "reject"})
        assert read_error(await agent.post("/write?db=t", b"m v=1\nm v=2\nbad"), 400).endswith("dropped=3")


async def test_no_topic_is_created_if_auto_creation_is_off() -> None:
    async with open_agent(auto_create_topics=False) as agent:
        assert read_error(await agent.post("/write?db=t", b"m v=1"), 404).startswith('database not found: "t"')
        assert (await agent.post("/api/v2/write?bucket=t", b"m v=1")).json()["code"] == "not found"
        assert "auto_create_topics" in read_error(await agent.post("/query?q=CREATE DATABASE t"), 403)
        assert agent.topic_names() == []
        await agent.create("t", LINE)
        assert (await agent.post("/query?q=CREATE DATABASE t")).status == 200
        assert (await agent.post("/write?db=t", b"m v=1")).status == 204


async def test_concurrent_writes_create_no_more_topics_than_the_limit() -> None:
    async with open_agent(influx_topics_max=2) as agent:
        await agent.create("json", {})
        responses = await asyncio.gather(*(agent.post(f"/write?db={name}", b"m v=1") for name in "aabbcd"))
        created = set(agent.topic_names()) - {"json"}
        assert len(created) == 2
        for name, response in zip("aabbcd", responses, strict=True):
            assert response.status == 204 if name in created else "influx_topics_max" in read_error(response, 404)
            assert (await agent.client.get("/query", f"q=CREATE DATABASE {name}")).status == (
                200 if name in created else 403
            )


async def test_ping_follows_readiness_and_get_creates_nothing() -> None:
    async with open_agent() as agent:
        for method in ("GET", "HEAD"):
            pong = await agent.client.get("/ping", method=method)
            assert (pong.status, pong.headers["x-influxdb-build"]) == (204, "Timesplit")
        assert (await agent.client.get("/ping", "verbose=true")).json() == {"version": "1.8.10"}
        for method in ("GET", "HEAD"):
            query = "consistency=all&q=CREATE DATABASE t WITH REPLICATION 1"
            assert (await agent.client.get("/query", query, method=method)).status == 200
        assert "reserved" in read_error(await agent.client.get("/query", "q=CREATE DATABASE _t"), 400)
        assert agent.topic_names() == []
        agent.is_ready = False
        assert (await agent.client.get("/ping")).status == 503


async def add_user(agent: Agent, *permissions: tuple[Operation, str]) -> None:
    made = derive_credential("s3cret", Mechanism.SCRAM_SHA_256, b"salt", ITERATIONS_MIN)
    await agent.node.access.set_credential("bob", Mechanism.SCRAM_SHA_256, made)
    admin = acl("User:admin", Operation.ALL, CLUSTER_NAME, kind=ResourceType.CLUSTER)
    await agent.node.access.add_acls([admin, *(acl("User:bob", *one) for one in permissions)])


async def test_every_form_of_credentials_works_and_none_is_logged(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("DEBUG")
    async with open_agent() as agent:
        await agent.create("t", LINE)
        await add_user(agent, (Operation.WRITE, "t"))
        responses = [
            await agent.post(target, b"m v=1", **headers)
            for password in ("s3cret", "s3cret2")
            for target, headers in [
                (f"/write?db=t&u=bob&p={password}", {}),
                ("/write?db=t", {"authorization": basic("bob", password)}),
                ("/api/v2/write?bucket=t", {"authorization": f"Token bob:{password}"}),
                ("/api/v3/write_lp?db=t", {"authorization": f"Bearer bob:{password}"}),
            ]
        ]
        assert [one.status for one in responses] == [204] * 4 + [401] * 4
        bare = await agent.post("/api/v2/write?bucket=t", b"m v=1", authorization="Token s3cret")
        assert "USER:PASSWORD" in read_error(bare, 401)
        assert len(agent.values("t")) == 4
        assert {one["outcome"] for one in agent.audited} == {"done", "failed", "denied"}
        assert "s3cret" not in f"{agent.audited}{caplog.text}{responses}{bare}"


async def test_writing_needs_write_and_creating_needs_create() -> None:
    async with open_agent() as agent:
        for name in ("own", "other"):
            await agent.create(name, LINE)
        await add_user(agent, *((Operation.WRITE, one) for one in ("own", "new", "missing")), (Operation.CREATE, "new"))
        for name, status in {"own": 204, "new": 204, "missing": 403, "other": 403, "none": 403}.items():
            for target in (
                f"/write?db={name}",
                f"/api/v2/write?bucket={name}",
                f"/api/v3/write_lp?db={name}",
                f"/query?q=CREATE DATABASE {name}",
            ):
                body = b"" if "query" in target else b"m v=1"
                expected = 200 if status == 204 and not body else status
                assert (await agent.post(target, body, authorization="Token bob:s3cret")).status == expected, target
                assert (await agent.post(target, body)).status == 401, target
        assert (agent.topic_names(), agent.values("other")) == (["new", "other", "own"], [])
        assert any((one["who"], one["what"]) == ("User:bob", "create topic 'new'") for one in agent.audited)


async def test_an_exceeded_quota_or_memory_budget_is_a_temporary_failure() -> None:
    async with open_agent(body_budget_bytes=2_000) as agent:
        assert "memory budget" in read_error(await agent.post("/write?db=t", b"m v=1\n" * 400), 503)
        await add_user(agent, (Operation.WRITE, "t"))
        await agent.node.access.change_quotas(QuotaEntity("bob"), {QuotaKey.PRODUCER_BYTE_RATE: 10.0})
        # A partial write counts too. The quota covers 100 bytes at once.
        assert (await agent.post("/write?db=t&u=bob&p=s3cret", b"m v=1\n" * 49 + b"broken")).status == 400
        for target in ("/write?db=t", "/api/v2/write?bucket=t", "/api/v3/write_lp?db=t"):
            throttled = await agent.post(target, b"m v=1", authorization="Token bob:s3cret")
            assert "quota" in read_error(throttled, 503)
            assert throttled.headers["retry-after"] == "20"
        assert len(agent.values("t")) == 49


async def test_a_temporary_failure_takes_precedence_over_a_malformed_line(monkeypatch: pytest.MonkeyPatch) -> None:
    async with open_agent() as agent:
        for kind in (errors.StorageFullError, errors.TimedOutError, errors.OverloadedError, errors.UnknownTopicIdError):

            async def fail(*_: object, kind: type[Exception] = kind) -> InsertResult:
                return InsertResult(
                    [BatchOutcome([0], errors.InvalidRecordError("x")), BatchOutcome([1], kind("temporary"))]
                )

            monkeypatch.setattr(Inserts, "insert_batches", fail)
            message = read_error(await agent.post("/write?db=t", b"m v=1\nbad\nm v=2"), 503)
            assert "temporary" in message
            assert "partial write" not in message, "Telegraf would drop the batch"


@pytest.mark.virtual_time
async def test_any_node_accepts_a_write_and_each_series_keeps_its_order() -> None:
    async with node_cluster(3, auto_create_topics=False) as cluster:
        agents = [Agent(member) for member in cluster.running]
        request = NewTopic(name="t", partitions=3, replication_factor=1, configs=LINE)
        await agents[0].node.topic_admin.create_topic(request)
        series = [b"m,host=%d" % number for number in range(12)]
        for number, agent in enumerate(agents[::-1] * 2):
            body = b"".join(b"%s v=%d 1\n" % (key, 2 * number + step) for step in (0, 1) for key in series)
            assert (await agent.post("/write?db=t", body)).status == 204
        for key in series:
            index = partition_for_key(key, 3)
            found = [one.value for one in cluster.leader("t", index).records("t", index) if one.key == key]
            assert found == [b"%s v=%d 1" % (key, value) for value in range(12)]

        # While one partition is down, retries store nothing in the others.
        lost = cluster.leader("t", 0)
        await cluster.crash(lost.node_id)
        agent = next(one for one in agents if one.member is not lost)
        topic = agent.node.topics.get("t")
        await cluster.until(lambda: agent.node.partitions.get_leader(topic, 0)[0] < 0)
        counts = [len(cluster.leader("t", index).records("t", index)) for index in (1, 2)]
        assert (await agent.post("/write?db=t", body)).status == 503
        assert [len(cluster.leader("t", index).records("t", index)) for index in (1, 2)] == counts


@pytest.mark.virtual_time
async def test_nodes_create_a_topic_once_and_report_a_lost_quorum_as_temporary() -> None:
    async with node_cluster(3) as cluster:
        agents = [Agent(member) for member in cluster.running]
        responses = await asyncio.gather(*(agent.post("/write?db=t", b"m v=1 1") for agent in agents))
        assert [one.status for one in responses] == [204] * 3
        assert len(cluster.leader("t").records("t")) == agents[0].node.topics.get("t").replication_factor == 3
        await cluster.crash(2)
        await cluster.crash(3)
        for name in ("t", "new"):
            assert "database not found" not in read_error(await agents[0].post(f"/write?db={name}", b"m v=1"), 503)


async def test_a_topic_that_is_being_restored_is_a_temporary_failure() -> None:
    async with open_agent() as agent:
        await agent.create("t", LINE | {"restoring": "true"})
        assert "restor" in read_error(await agent.post("/write?db=t", b"m v=1"), 503)


async def test_with_late_policy_reject_only_the_late_points_are_dropped(tmp_path: Path) -> None:
    async with time_node(tmp_path, FakeClock(NOW_MS)) as started:
        agent = Agent(started.instance)
        await agent.create("t", NEW_TOPIC_CONFIGS | {"late.policy": "reject"})
        assert (await agent.post("/write?db=t", b"m v=1")).status == 204
        await started.until(lambda: started.node.streams.get("t").watermark().watermark_ms, what="a watermark")
        body = b"m v=2 %d\nm v=3 %d" % (NOW_MS - 60_000, NOW_MS + 1)
        message = read_error(await agent.post("/write?db=t&precision=ms", body), 400)
        assert "line 1" in message
        assert "is late" in message
        assert [one.timestamp_ms for one in agent.member.records("t")] == [NOW_MS, NOW_MS + 1]


async def test_an_oauth_token_is_authorized_and_an_unavailable_issuer_is_a_temporary_failure() -> None:
    async with opened_node(FaultyDisk()) as member:
        agent = Agent(member, tokens=FakeTokenChecker())
        await agent.create("t", LINE)
        await add_user(agent, (Operation.WRITE, "t"))
        for target in ("/write?db=t", "/api/v2/write?bucket=t"):
            for token, status in {"bob": 204, "carol": 403, "late": 401, "new": 503}.items():
                assert (await agent.post(target, b"m v=1", authorization=f"Token {token}")).status == status, token
        assert len(agent.values("t")) == 2


async def test_another_website_can_neither_write_nor_create() -> None:
    async with open_agent(is_local_only=True) as agent:
        for target in ("/write?db=t", "/api/v2/write?bucket=t", "/api/v3/write_lp?db=t", "/query?q=CREATE DATABASE t"):
            path, _, query = target.partition("?")
            for origin, host, status in [
                ("http://site.example", "localhost", 403),
                ("null", "localhost", 403),
                ("http://site.example", "site.example", 421),
            ]:
                response = await agent.client.request("POST", path, [b"m v=1"], query=query, origin=origin, host=host)
                assert response.status == status, (target, origin)
        assert agent.topic_names() == []


@pytest.mark.virtual_time
async def test_a_slow_creation_counts_against_the_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    async with node_cluster(1) as cluster:
        agent = Agent(cluster.running[0], influx_topics_max=1)
        changes = agent.node.topic_admin._changes
        create = changes._create

        async def create_slowly(*arguments: object) -> None:
            await asyncio.sleep(databases.CREATION_DEADLINE_S + 5)
            await create(*arguments)

        monkeypatch.setattr(changes, "_create", create_slowly)
        first = asyncio.create_task(agent.post("/write?db=a", b"m v=1 1"))
        await asyncio.sleep(databases.CREATION_DEADLINE_S - 5)
        await asyncio.gather(first, agent.post("/write?db=b", b"m v=1 1"))
        await asyncio.sleep(2 * databases.CREATION_DEADLINE_S)
        assert agent.topic_names() == ["a"]


async def test_invalid_lines_are_not_explained_on_the_event_loop(monkeypatch: pytest.MonkeyPatch) -> None:
    threads = []
    monkeypatch.setattr(line_protocol, "_explain", lambda _: threads.append(threading.current_thread()) or "invalid")
    async with open_agent() as agent:
        assert "line 2: invalid" in read_error(await agent.post("/write?db=t", b"m v=1 1\nbad"), 400)
        assert agent.values("t") == [b"m v=1 1"]
    assert threading.current_thread() not in threads


async def test_the_leader_does_not_parse_the_points_of_its_own_node_again(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(event_times.EventTimeReader, "read")
    async with open_agent() as agent:
        assert (await agent.post("/write?db=t", b"m v=1 2999999\nm time=5i 1000000")).status == 204
        assert [one.timestamp_ms for one in agent.member.records("t")] == [2, 1]


async def test_an_auto_created_topic_is_restored_without_an_erased_series(tmp_path: Path) -> None:
    async with backup_nodes(tmp_path) as nodes:
        agent = Agent(nodes.running[0])
        assert (await agent.post("/write?db=t&precision=s", b"m,user=ada v=1 1\nm,user=bob v=2 2")).status == 204
        await nodes.http("PATCH", "/topics/t", {"schema": {"user": "string", "v": "double"}})
        await nodes.http("POST", "/topics/t/erasures", {"key": "m,user=ada"})
        await nodes.backup()
        assert (await nodes.restore("t", "copy")).record_count == 1
        assert (await agent.post("/write?db=copy&precision=s", b"m,user=eve v=3 3")).status == 204
        assert NEW_TOPIC_CONFIGS.items() <= agent.node.topics.get("copy").configs.items()
        for name, expected in {"t": [("bob", 2)], "copy": [("bob", 2), ("eve", 3)]}.items():
            rows = (await nodes.http("GET", f"/topics/{name}/events", format="json"))["rows"]
            assert [(one["user"], one["v"]) for one in rows] == expected


async def test_influxdb_3_guesses_the_unit_of_each_timestamp_unless_it_is_given() -> None:
    async with open_agent() as agent:
        await agent.create("t.week", LINE | {"message.timestamp.type": "LogAppendTime"})
        guessed = {
            0: 1,
            5 * 10**9 - 1: 10**9,
            5 * 10**9: 10**6,
            -5 * 10**12: 10**3,
            5 * 10**15 - 1: 10**3,
            NOW_NS + 1: 1,
        }
        body = gzip.compress(b"".join(b"m v=1 %d\n" % time for time in guessed) + b"m v=1")
        for options in ("", "&precision=auto&no_sync=true&accept_partial=false"):
            assert (await agent.post(f"/api/v3/write_lp?db=t/week{options}", body, **TELEGRAF_HEADERS)).status == 204
        expected = [*(time * unit for time, unit in guessed.items()), NOW_NS] * 2
        for precision, unit in {
            "second": 10**9,
            "millisecond": 10**6,
            "microsecond": 10**3,
            "nanosecond": 1,
            "n": 1,
        }.items():
            assert (await agent.post(f"/api/v3/write_lp?db=t/week&precision={precision}", b"m v=1 7")).status == 204
            expected.append(7 * unit)
        assert [int(one.split()[-1]) for one in agent.values("t.week")] == expected


async def test_influxdb_3_lists_rejected_lines_and_stores_the_others_only_if_it_may() -> None:
    async with open_agent() as agent:
        body = b'm v="a\nb" 1\nm v=2 -1\r\n\nbad\xff\nm v=3 3'
        whole = await agent.post("/api/v3/write_lp?db=t&accept_partial=false", body)
        assert read_error(whole, 400) == "parsing failed for write_lp endpoint"
        for name in ("precision", "accept_partial", "no_sync"):
            assert name in read_error(await agent.post(f"/api/v3/write_lp?db=t&{name}=x", body), 400)
        assert "db parameter" in read_error(await agent.post("/api/v3/write_lp", body), 400)
        assert agent.values("t") == []
        partial = await agent.post("/api/v3/write_lp?db=t", body)
        assert read_error(partial, 400).startswith("partial write of line protocol occurred")
        lines = partial.json()["data"]
        assert [(one["line_number"], one["original_line"]) for one in lines] == [(3, "m v=2 -1"), (5, "bad\ufffd")]
        assert "1970" in lines[0]["error_message"]
        assert whole.json()["data"] == lines[0]
        assert [one.timestamp_ms for one in agent.member.records("t")] == [1_000, 3_000]


async def test_show_databases_lists_the_topics_with_line_protocol_that_the_user_may_describe() -> None:
    async with open_agent() as agent:

        async def show(login: str = "") -> dict:
            response = await agent.client.get("/query", f"q=SHOW+DATABASES&{login}")
            assert (await agent.post(f"/query?{login}", b"q=+show++databases%3B")).json() == response.json()
            return response.json()["results"][0]["series"][0]

        await agent.create("json", {})
        assert await show() == {"name": "databases", "columns": ["name"]}
        for name in ("own", "other"):
            await agent.create(name, NEW_TOPIC_CONFIGS)
        assert (await show())["values"] == [["other"], ["own"]]
        await add_user(agent, (Operation.WRITE, "own"))
        assert (await show("u=bob&p=s3cret"))["values"] == [["own"]]
        assert (await agent.client.get("/query", "q=SHOW+DATABASES")).status == 401


async def test_spaces_in_a_name_become_underscores_also_for_acls() -> None:
    async with open_agent() as agent:
        await add_user(agent, (Operation.ALL, "Home_Assistant"))
        login = {"authorization": "Token bob:s3cret"}
        assert (await agent.post('/query?q=CREATE DATABASE "Home Assistant"', **login)).status == 200
        for target in ("/write?db=", "/api/v2/write?bucket=", "/api/v3/write_lp?db="):
            assert (await agent.post(f"{target}Home+Assistant", b"m v=1", **login)).status == 204
            assert "Other_Home" in read_error(await agent.post(f"{target}Other%20Home", b"m v=1", **login), 403)
        assert (agent.topic_names(), len(agent.values("Home_Assistant"))) == (["Home_Assistant"], 3)


async def test_a_name_with_spaces_bypasses_neither_a_denial_nor_a_reserved_name() -> None:
    async with open_agent() as agent:
        assert "reserved" in read_error(await agent.post("/write?db=+schemas", b"m v=1"), 400)
        await agent.create("a_b", LINE)
        await add_user(agent, (Operation.ALL, "a b"))
        for target in ("/write?db=a+b", "/api/v3/write_lp?db=a+b", '/query?q=CREATE DATABASE "a b"'):
            assert (await agent.post(target, b"m v=1", authorization="Token bob:s3cret")).status == 403
        assert b"a_b" not in (await agent.client.get("/query", "q=SHOW+DATABASES&u=bob&p=s3cret")).body
        assert agent.values("a_b") == []


async def test_fluentd_gets_the_error_that_lets_it_start_before_its_topic_exists() -> None:
    async with open_agent() as agent:
        check = await agent.client.request("GET", "/query", query="q=SHOW+DATABASES", user_agent="Ruby")
        assert "list_databases" in read_error(check, 400)
        assert (await agent.post("/write?db=fluentd&precision=s", b"m v=1", user_agent="Ruby")).status == 204
        listed = await agent.client.request("GET", "/query", query="q=SHOW+DATABASES&db=", user_agent="Ruby")
        assert listed.json()["results"][0]["series"][0]["values"] == [["fluentd"]]
