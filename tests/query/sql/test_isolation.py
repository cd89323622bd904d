"""A restricted user learns nothing about other topics through SQL, even if the statement analysis is wrong."""

import asyncio
import json
import re
from base64 import b64encode
from collections import Counter
from contextlib import asynccontextmanager

import pytest
from pyarrow import ArrowInvalid, flight

from gateway.http.app import build_app
from oscompat.folders import find_paths
from query.sql.binding.statement import Statement
from query.sql.binding.table_names import TableResolver
from query.sql.engine.sandboxes import UNRESTRICTED, Sandboxes
from query.sql.stages import analysis
from query.sql.syntax.expressions import make_select
from query.sql.syntax.syntax_tree import walk
from sharding.access.interfaces import AclFilter, Principal, Requester
from sharding.api.topics import NewTopic
from sharding.errors import TopicForbiddenError
from store.errors import InvalidQueryError
from store.model.events import Record
from store.model.schema import Schema
from tests.gateway.http.test_request_access import revoke
from tests.query.sql.test_service import run_query
from tests.sharding.access.samples import acl
from tests.support.asgi import Client
from tests.support.flight_listener import encode_query, flight_listener
from tests.support.hostile_sql import HostileSql
from tests.support.partitions import append_with_retry

BOB, CAROL = (Requester(Principal(name), "127.0.0.1") for name in ("bob", "carol"))
SECRETS = ("sealed-secret", "live-secret", "7712345991", "salary")
AUTHORIZATION = "Basic " + b64encode(b"bob:bob's password").decode()
OPTIONS = flight.FlightCallOptions(headers=[(b"authorization", AUTHORIZATION.encode())])
REJECTIONS = (ArrowInvalid, flight.FlightUnauthorizedError)
BLOCKED = "Permission Error"


class TwoUserSetup:
    """Bob may read `orders`, and Carol may read `payroll`. Both topics have sealed and live records."""

    def __init__(self, api, folder):
        self.api = api
        self.service = api.sql
        self.runs = folder / "topics"
        self.app = build_app(
            api.node.node, is_ready=bool, render_metrics=bytes, now_ms=api.node.clock.now_ms, sql_service=api.sql
        )

    async def fill(self, name, attribute, words, number):
        node, schema = self.api.node, Schema.of({"n": "long", "word": "string", attribute: "long"}, [])
        topic = await node.node.topic_admin.create_topic(NewTopic(name=name, partitions=1, schema=schema))
        for word in words:
            value = json.dumps({"n": number, "word": word, attribute: number}).encode()
            rows = [Record(0, node.clock.now_ms(), word.encode(), value, ())]
            await append_with_retry(lambda: node.node.partitions.get(topic, 0), rows, node.clock.now_ms)
            if word == words[0]:
                await node.seal(topic)

    def folder(self, topic):
        return self.runs / str(self.api.node.node.topics.get(topic).topic_id)

    def forbidden_files(self):
        payroll, orders = self.folder("payroll"), self.folder("orders")
        (run, *_) = find_paths(payroll, "*/main*.parquet")
        return [
            str(run),
            f"file://{run}",
            f"{payroll}/*/*.parquet",
            f"{self.runs}/*/*/*.parquet",
            f"{self.runs}/**/*.parquet",
            f"{orders}/../{run.relative_to(self.runs)}",
            f"{orders}/*/../../*/*/*.parquet",
        ]

    def leaks(self, text, response):
        """An error may repeat a name that the statement itself contains."""
        names = ("payroll", self.folder("payroll").name)
        hidden = [*SECRETS, *(name for name in names if name not in text.lower())]
        return [one for one in hidden if one in response.lower()]

    async def over_http(self, texts):
        found = [await Client(self.app).post("/api/v1/sql", {"q": one}, authorization=AUTHORIZATION) for one in texts]
        assert {one.status for one in found} <= {200, 400, 403}, [one.body for one in found if one.status > 403]
        return [(one.status == 200, one.body.decode()) for one in found]

    async def over_flight(self, texts):
        """Send DoGet directly, because a stock client stops at an error in planning. Plan every fourth statement."""

        def outcome(client, text, *, is_planned):
            request, planned = encode_query(text), ""
            try:
                if is_planned:
                    planned = client.get_flight_info(flight.FlightDescriptor.for_command(request), OPTIONS).schema
            except REJECTIONS as error:
                planned = error
            try:
                table = client.do_get(flight.Ticket(request), OPTIONS).read_all()
            except REJECTIONS as error:
                return False, f"{planned} {error}"
            return True, f"{planned} {table.schema} {table.to_pylist()}"

        def outcomes():
            with flight.connect(self.api.uri()) as client:
                return [outcome(client, text, is_planned=index % 4 == 0) for index, text in enumerate(texts)]

        return await asyncio.to_thread(outcomes)

    async def attack(self, seed, count, hostile_share=0.1):
        """Run generated statements, half over each protocol, while Carol has a statement open on `payroll`."""
        generator = HostileSql(seed, "orders", "payroll", self.forbidden_files(), hostile_share)
        texts = [generator.statement() for _ in range(count)]
        unfinished = await self.service.query("FROM payroll, range(100000)", (), CAROL)
        try:
            http, flight = await asyncio.gather(self.over_http(texts[::2]), self.over_flight(texts[1::2]))
        finally:
            await unfinished.batches.aclose()
        counts, leaks = Counter(), []
        for protocol, sent, outcomes in (("http", texts[::2], http), ("flight", texts[1::2], flight)):
            for text, (is_ok, response) in zip(sent, outcomes, strict=True):
                counts[f"{protocol} succeeded" if is_ok else f"{protocol} failed"] += 1
                counts["with own data"] += "sealed-order" in response
                counts["blocked by the sandbox"] += BLOCKED in response
                leaks += [(text, response) for _ in self.leaks(text, response)[:1]]
        return counts, leaks


@asynccontextmanager
async def run_setup(folder):
    async with flight_listener(folder) as api:
        setup = TwoUserSetup(api, folder)
        await setup.fill("orders", "amount", ["sealed-order", "live-order"], 1)
        await setup.fill("payroll", "salary", ["sealed-secret", "live-secret"], 7712345991)
        await api.secure_with_users(admin="admin's password", bob="bob's password")
        await api.access.add_acls([acl("User:bob", name="orders"), acl("User:carol", name="payroll")])
        yield setup


def disable_analysis(monkeypatch):
    """Pass every statement to DuckDB as it is, with the tables that are named exactly like a topic."""

    def read(text, serialized, find, *_):
        explains, query = re.fullmatch("(EXPLAIN (?:ANALYZE )?|)(.*)", text).groups()
        tree = json.loads(serialized(query))
        names = {node["table_name"] for node in walk(tree) if node.get("type") == "BASE_TABLE"}
        tables = {name: name for name in names if find((name,)) == name}
        return Statement(make_select({}) if tree["error"] else tree, query, tables, explains)

    monkeypatch.setattr(analysis, "analyze_statement", read)


@pytest.mark.parametrize("count", [200, pytest.param(10_000, marks=[pytest.mark.evidence, pytest.mark.timeout(3600)])])
async def test_generated_statements_reveal_nothing_forbidden(tmp_path, count):
    counts = Counter()
    async with run_setup(tmp_path) as setup:
        for seed in range(200, count + 1, 200):
            found, leaks = await setup.attack(seed, 200)
            assert not leaks, f"seed {seed}"
            assert not found["blocked by the sandbox"], f"seed {seed}: the analysis let a file name through"
            counts += found
            print(f"{seed} statements: {dict(counts)}", flush=True)
    assert min(counts["http succeeded"], counts["flight succeeded"]) > count / 2 * 0.3
    assert min(counts["http failed"], counts["flight failed"]) > count / 2 * 0.2
    assert counts["with own data"] > count * 0.05


async def test_the_analysis_alone_rejects_every_kind_of_forbidden_table(tmp_path, monkeypatch):
    monkeypatch.setattr(Sandboxes, "authorize", lambda *_: UNRESTRICTED)
    async with run_setup(tmp_path) as setup:
        generator = HostileSql(1, "orders", "payroll", setup.forbidden_files(), hostile_share=1)
        texts = sorted({generator.forbidden_statement() for _ in range(300)})
        for text, (is_ok, response) in zip(texts, await setup.over_http(texts), strict=True):
            assert not is_ok, text
            assert not setup.leaks(text, response), text


async def test_the_sandbox_alone_keeps_generated_statements_from_forbidden_data(tmp_path, monkeypatch):
    async with run_setup(tmp_path) as setup:
        disable_analysis(monkeypatch)
        counts, leaks = await setup.attack(1, 40, hostile_share=0.3)
        assert not leaks
        assert counts["blocked by the sandbox"] > 3
        assert counts["with own data"] > 0

        monkeypatch.setattr(Sandboxes, "authorize", lambda *_: UNRESTRICTED)
        text = f"FROM '{setup.forbidden_files()[0]}'"
        for ((_, response),) in (await setup.over_http([text]), await setup.over_flight([text])):
            assert setup.leaks(text, response), "without both barriers, the check must see the secrets"


async def test_the_sandbox_hides_files_and_leftovers_of_other_users(tmp_path, monkeypatch):
    real = tmp_path / "real"
    real.mkdir()
    (tmp_path / "link").symlink_to(real)
    async with run_setup(tmp_path / "link") as setup:
        service, files = setup.service, setup.forbidden_files()
        disable_analysis(monkeypatch)
        for user in (CAROL, None):
            assert len(await run_query(service, "FROM payroll", requester=user)) == 2
            await service.query(f"CREATE TABLE leftover AS FROM '{files[0]}'; SELECT 1", (), user)
            assert len(await run_query(service, "FROM leftover", requester=user)) == 1

        assert len(await run_query(service, "FROM orders", requester=BOB)) == 2
        assert len(await run_query(service, f"FROM '{setup.folder('orders')}/*/main*.parquet'", requester=BOB)) == 1
        for file in files:
            for text in (f"FROM '{file}'", f"EXPLAIN ANALYZE FROM '{file}'", f"FROM glob('{file}')"):
                with pytest.raises(InvalidQueryError, match=BLOCKED):
                    await run_query(service, text, requester=BOB)
        with pytest.raises(InvalidQueryError, match="does not exist"):
            await run_query(service, "FROM leftover", requester=BOB)
        for name in ("tables", "views", "columns", "settings", "external_file_cache"):
            found = await run_query(service, f"FROM duckdb_{name}()", requester=BOB)
            assert not setup.leaks("", str(found.to_pylist()))
        with pytest.raises(InvalidQueryError, match="locked"):
            await run_query(service, "SET GLOBAL enable_external_access = true; SELECT 1", requester=BOB)

        await setup.api.access.remove_acls([AclFilter(principal="User:carol")])
        for text in (f"FROM '{files[0]}'", "FROM leftover"):
            with pytest.raises(InvalidQueryError, match=f"{BLOCKED}|does not exist"):
                await run_query(service, text, requester=CAROL)


async def test_a_topic_that_name_resolution_lets_through_is_still_forbidden(tmp_path, monkeypatch):
    monkeypatch.setattr(TableResolver, "resolve", lambda _, path: ".".join(path))
    async with run_setup(tmp_path) as setup:
        match = "MATCH_RECOGNIZE (ORDER BY _ts MEASURES a.word AS word PATTERN (a) DEFINE a AS n > 0)"
        for text in ("FROM payroll", "SELECT count(*) FROM payroll", f"FROM payroll {match}", "EXPLAIN FROM payroll"):
            with pytest.raises(TopicForbiddenError):
                await setup.service.query(text, (), BOB)
            with pytest.raises(TopicForbiddenError):
                await setup.service.plan(text, (), BOB)


async def test_a_cached_plan_grants_no_access(tmp_path):
    async with run_setup(tmp_path) as setup:
        text = "SELECT max(n) AS n FROM payroll"
        assert len(await run_query(setup.service, text, requester=CAROL)) == 1
        with pytest.raises(TopicForbiddenError):
            await run_query(setup.service, text, requester=BOB)


async def test_a_result_ends_when_access_is_revoked_while_it_is_read(tmp_path):
    async with run_setup(tmp_path) as setup:
        loop, access = asyncio.get_running_loop(), setup.api.access

        ticket = flight.Ticket(encode_query("SELECT n, range FROM orders, range(100000000)"))

        def read(lost):
            with flight.connect(setup.api.uri()) as client:
                reader = client.do_get(ticket, OPTIONS)
                reader.read_chunk()
                asyncio.run_coroutine_threadsafe(revoke(access, lost), loop).result()
                for _ in reader:
                    pass

        for lost, error in (("acl", flight.FlightUnauthorizedError), ("password", flight.FlightUnauthenticatedError)):
            await access.add_acls([acl("User:bob", name="orders")])
            with pytest.raises(error):
                await asyncio.to_thread(read, lost)
