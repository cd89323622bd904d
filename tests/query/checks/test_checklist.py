"""Every kind of faulty data goes through every reader. All readers share one node, that of an embedded database."""

import asyncio
import json
import warnings
from typing import NamedTuple
from urllib.parse import urlencode

import pytest

import timesplit
from gateway.http.app import build_app
from query.checks.checklist import CHECKS, Check, check_records
from query.checks.column_gaps import check_column_gaps
from query.checks.guess_losses import check_lost_digits
from query.patterns.service import CepQueryService
from store.inspection.warning_codes import WarningCode
from tests.support.asgi import Client
from tests.support.polling import until_true, wait_until
from timesplit.errors import DataWarning

START_MS = 1_699_920_000_000


class Fault(NamedTuple):
    """A column of `write_faults`, and the warning that a check must give a query that filters by it."""

    check: Check
    topic: str
    column: str
    code: WarningCode


FAULTS = (
    Fault(check_records, "declared", "mistyped", WarningCode.MISTYPED_VALUE),
    Fault(check_lost_digits, "guessed", "cut", WarningCode.LOST_DIGITS),
    Fault(check_lost_digits, "guessed", "rounded", WarningCode.LOST_DIGITS),
    Fault(check_column_gaps, "replaced", "added", WarningCode.VIEW_COLUMN_GAP),
)


class Readers:
    """Each `read_` method filters a topic by a column, and returns the codes of the result's warnings.

    They ask for the result with its warnings, because some of those would otherwise be errors.
    """

    def __init__(self, database):
        self.database = database
        self._portal = database._node._portal
        self._assembly = database._node._core.assembly
        node = self._assembly.node
        history = CepQueryService(node, self._assembly.queries.processes)
        self._app = build_app(node, is_ready=bool, render_metrics=bytes, now_ms=node.now_ms, history=history)

    def read_sql_in_store(self, topic, column):
        counts = self._assembly.queries.sql.counts
        duckdb_count = counts.duckdb
        codes = list_codes(self.database.sql, f"SELECT count(*) FROM {topic} WHERE {column} IS NOT NULL")
        assert counts.duckdb == duckdb_count
        return codes

    def read_sql_in_duckdb(self, topic, column):
        return self._run_in_duckdb(f"SELECT md5({column}::VARCHAR) FROM {topic} WHERE {column} IS NOT NULL")

    def read_sql_latest(self, topic, column):
        codes = self._run_in_duckdb(f'SELECT md5({column}::VARCHAR) FROM "{topic}.__latest" WHERE {column} IS NOT NULL')
        return codes - {WarningCode.LATEST_OF_VIEW.text}

    def read_match_recognize(self, topic, column):
        clauses = f"ORDER BY _ts MEASURES COUNT(*) AS found PATTERN (a) DEFINE a AS {column} IS NOT NULL"
        return self._run_in_duckdb(f"SELECT found FROM {topic} MATCH_RECOGNIZE ({clauses})")

    def read_pattern(self, topic, column):
        return self._post_query(topic, column, pattern=[{"step": "first"}], within="1h")

    def read_windows(self, topic, column):
        return self._post_query(topic, column, windows={"tumbling": "1h"}, agg="count")

    def read_http_events(self, topic, column):
        return self._get(topic, column, "events", columns=column)

    def read_http_aggregate(self, topic, column):
        return self._get(topic, column, "aggregate", agg="count")

    def read_http_latest(self, topic, column):
        return self._get(topic, column, "latest", by="_key", columns=column)

    def read_embedded_events(self, topic, column):
        return list_codes(self.database.events, topic, where=f"{column} is not null", columns=[column])

    def read_embedded_aggregate(self, topic, column):
        return list_codes(self.database.aggregate, topic, where=f"{column} is not null")

    def read_embedded_latest(self, topic, column):
        return list_codes(self.database.latest, topic, "_key", where=f"{column} is not null", columns=[column])

    def get_type(self, topic, column):
        return self.database._node.topic(topic).schema.declared()[column]

    def get(self, path, query):
        """Return the start of a response, which has the headers and need not end."""

        async def request():
            client = Client(self._app)
            response = asyncio.create_task(client.get(f"/api/v1/topics/{path}", f"{query}&strict=false"))
            await until_true(lambda: client.last.status, what="the headers")
            client.disconnect()
            return await response

        return self._portal.call(request)

    def _run_in_duckdb(self, statement):
        counts = self._assembly.queries.sql.counts
        duckdb_count = counts.duckdb
        codes = list_codes(self.database.sql, statement)
        assert counts.duckdb > duckdb_count
        return codes

    def _get(self, topic, column, route, **parameters):
        query = urlencode({"where": f"{column} is not null", "format": "json", **parameters})
        return self._request("GET", f"/api/v1/topics/{topic}/{route}", None, query)

    def _post_query(self, topic, column, **fields):
        body = json.dumps({"topic": topic, "where": f"{column} is not null", **fields}).encode()
        return self._request("POST", "/api/v1/queries", [body], "format=json")

    def _request(self, method, path, body, query):
        async def request():
            return await Client(self._app).request(method, path, body, query=f"{query}&strict=false")

        response = self._portal.call(request)
        assert response.status == 200, response.body
        return {warning["code"] for warning in response.json()["meta"].get("warnings", ())}


READERS = [name for name in vars(Readers) if name.startswith("read_")]


def list_codes(query, *arguments, **options):
    """Run a query of the embedded database, and return the codes of its warnings."""
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always", DataWarning)
        query(*arguments, strict=False, **options)
    return {warning.message.code for warning in caught}


def create_topic(database, name, schema=None):
    database.create_topic(name, partitions=1, schema=schema, configs={"retention.ms": -1})


def insert(database, topic, offset_ms, value):
    database.insert(topic, timesplit.Record(value=value, key="a", timestamp=START_MS + offset_ms))


def guess_attributes(database, topic, value):
    create_topic(database, topic)
    insert(database, topic, 0, value)
    database.sql(f"CREATE MATERIALIZED VIEW guessing AS SELECT _ts, {', '.join(value)} FROM {topic}")
    database.sql("DROP MATERIALIZED VIEW guessing")  # Its steps would widen the attributes.


def write_faults(database):
    create_topic(database, "declared", schema={"mistyped": "long", "n": "long"})
    insert(database, "declared", 0, {"mistyped": 1, "n": 1})
    insert(database, "declared", 1, {"mistyped": "many", "n": 1})

    guess_attributes(database, "guessed", {"cut": "2026-01-05T09:30:00.123Z", "rounded": 0.5, "n": 1})
    insert(database, "guessed", 1, {"cut": "2026-01-05T09:30:00.123456789Z", "rounded": 2**60 + 1, "n": 1})

    guess_attributes(database, "widening", dict.fromkeys(READERS, 1))  # Each reader has its own column to widen.

    create_topic(database, "source", schema={"n": "long"})
    insert(database, "source", 0, {"n": 1})
    database.sql("CREATE MATERIALIZED VIEW replaced AS SELECT _ts, _key, n FROM source")
    database.seal("source")
    wait_until(lambda: len(database.events("replaced")), what="the view's rows")
    database.sql("CREATE OR REPLACE MATERIALIZED VIEW replaced AS SELECT _ts, _key, n, n + 1 AS added FROM source")


@pytest.fixture(scope="module")
def readers(tmp_path_factory):
    with timesplit.open(tmp_path_factory.mktemp("checks")) as database:
        write_faults(database)
        yield Readers(database)


def test_every_check_has_a_row_of_faulty_data():
    assert {fault.check for fault in FAULTS} == set(CHECKS)


@pytest.mark.parametrize("reader", READERS)
@pytest.mark.parametrize("fault", FAULTS, ids=lambda fault: f"{fault.topic}.{fault.column}")
def test_every_reader_reports_every_fault(readers, reader, fault):
    assert getattr(readers, reader)(fault.topic, fault.column) == {fault.code.text}


# A match of a pattern has all attributes of its events.
@pytest.mark.parametrize("reader", [reader for reader in READERS if reader != "read_pattern"])
def test_no_reader_reports_the_fault_of_a_column_that_it_does_not_use(readers, reader):
    for topic in ("declared", "guessed", "replaced"):
        assert getattr(readers, reader)(topic, "n") == set(), topic


@pytest.mark.parametrize("reader", READERS)
def test_every_reader_widens_a_guessed_attribute_instead_of_warning(readers, reader):
    insert(readers.database, "widening", 1, {**dict.fromkeys(READERS, 1), reader: 2.5})
    assert readers.get_type("widening", reader) == "long"
    assert getattr(readers, reader)("widening", reader) == set()
    assert readers.get_type("widening", reader) == "double"


@pytest.mark.parametrize("route", ["events?columns=_ts", "aggregate?every=1h", "aggregate?emit=changes"])
@pytest.mark.parametrize("fault", FAULTS, ids=lambda fault: f"{fault.topic}.{fault.column}")
def test_a_follower_gets_the_warning_of_a_query(readers, route, fault):
    name, _, query = route.partition("?")
    where = urlencode({"where": f"{fault.column} is not null"})
    expected = readers.get(f"{fault.topic}/aggregate", where)
    followed = readers.get(f"{fault.topic}/{name}", f"{query}&{where}&follow=true")
    assert followed.headers["x-warnings"] == expected.headers["x-warnings"]
