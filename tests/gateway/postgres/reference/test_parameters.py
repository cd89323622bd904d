"""A statement gives the same result with parameters as with literals, or an error."""

import json
from collections import Counter
from decimal import Decimal
from urllib.request import urlopen

import pyarrow as pa
import pytest

import timesplit
from tests.support.postgresql_server import run_postgresql
from tests.support.tiers import list_rounds

from .generator import generate
from .parameters import PsycopgClient, iter_outcomes, open_client
from .servers import open_postgresql, run_node

REJECTED_SHARES_MAX = {"psycopg": 0.05, "asyncpg": 0.25, "http": 0.05}
"""asyncpg rejects a number if the context leaves its type open, as in `$1 || 'x'`. It does so with PostgreSQL too."""
CLIENTS = [
    ("psycopg", "postgresql"),
    ("asyncpg", "postgresql"),
    pytest.param("psycopg", "duckdb", marks=pytest.mark.evidence),
    pytest.param("asyncpg", "duckdb", marks=pytest.mark.evidence),
    ("http", "duckdb"),
]
IN_DUCKDB = (
    "SELECT format('%s: %s', tag, n) FROM t WHERE n > 0 AND tag IS NOT NULL ORDER BY id",
    "SELECT date_part('second', _ts), date_part('milliseconds', _ts) FROM t ORDER BY id",
    "SELECT (9007199254740993::bigint + n * 3)::text FROM t ORDER BY id",
    "SELECT ((n + 9007199254740993) * (SELECT 3))::text FROM t ORDER BY id",
    "SELECT (v + 9007199254740993)::text FROM (SELECT id, n * 3 AS v FROM t) u ORDER BY id",
)
WITH_FRACTIONS = (
    "SELECT 2.5::bigint, 0.5::text, 1.50::text, (0.1 + 0.2)::text, 0.30000000000000004::text",
    "SELECT (9007199254740993 + 0.5)::text, [0.25, 0.5]::text",
    "SELECT (n * 0.1)::text, n * 0.1 = 0.3, floor(n * 0.28)::text FROM t ORDER BY id",
)
DIVISIONS = (
    "SELECT (7 + 2) / 2, 7 / (1 + 1), (7 * 3) / (4 - 2), 7 / 2 / 2, (-(7)) / 2, (SELECT 7) / 2",
    "SELECT coalesce(7, 1) / 2, greatest(7, 1) / least(2, 3), max(7) / 2",
    "SELECT n / nullif(2, 0), (7 + 2) / id, x + (7 + 2) / 2, CASE WHEN ok THEN 7 ELSE 3 END / 2 FROM t ORDER BY id",
)
IN_POSTGRESQL = (
    "SELECT trunc(x::numeric, 2), trunc(x::numeric, 2::int), round((n + 11708) / 1000.0, 2)::text FROM t ORDER BY id",
    "SELECT id / CASE WHEN ok THEN 2 ELSE 3 END, n = ANY(ARRAY[3, 7]::bigint[]), id / 4.0 FROM t ORDER BY id",
    "SELECT (extract(epoch FROM _ts) * 1000)::text, extract(epoch FROM _ts) * 1000000 FROM t ORDER BY id",
    "SELECT '2026-01-05 10:00:00.1234567'::timestamp, _ts - '2026-01-01' FROM t ORDER BY id",
    "SELECT ('2026-01-01 00:00:00.123456' || id || '1')::timestamptz FROM t ORDER BY id",
    "SELECT _ts + '1 month - 1 day', to_char(x, 'FM$990.00') FROM t WHERE _ts >= '20260105' ORDER BY id",
    "SELECT percentile_cont(0.25) WITHIN GROUP (ORDER BY _ts - '20260105T0930') FROM t",
    "SELECT (SELECT count(*) FROM generate_series(_ts::date, '20261101', '1 day')) FROM t ORDER BY id",
    "SELECT count(*) OVER (ORDER BY _ts RANGE '1 day' PRECEDING) FROM t ORDER BY id",
    "SELECT cardinality((ARRAY[n, id])[1:1]) FROM t ORDER BY id",
    "SELECT sum(CASE WHEN ok THEN 1 ELSE 0 END) / 2, sum(3) / 5 FROM t",
)
DEPENDING_ON_VALUES = (
    "SELECT row_to_json(v) FROM (VALUES (1, timestamptz '2024-02-29 00:07+00'), (2, '2021-01-03 12:59+00')) v(n, d)",
    "SET TIME ZONE 'America/New_York'",
    "SELECT percentile_cont(0.5) WITHIN GROUP (ORDER BY extract(epoch FROM _ts - '2026-01-01')) FROM t",
    "SELECT _key || 'é' = 'k1é' FROM t ORDER BY id",
    "SELECT value FROM jsonb_array_elements('[1, null]')",
)


@pytest.fixture(scope="module")
def node():
    with run_node() as running:
        yield running


def check(outcomes, rejected_share_max):
    counts = Counter(kind for kind, _ in outcomes)
    assert [description for kind, description in outcomes if kind == "values"] == []
    assert counts["same"] > 0
    assert counts["rejected"] <= rejected_share_max * len(outcomes), outcomes


def compare_with_literals(node, name, dialect, statements):
    with open_client(name, *node) as client:
        return [*iter_outcomes(client, [f"SET postgres_dialect = {dialect}", *statements])]


@pytest.mark.parametrize(("name", "dialect"), CLIENTS)
def test_rules_that_read_a_literal_read_a_parameter_too(node, name, dialect):
    statements = IN_POSTGRESQL if dialect == "postgresql" else IN_DUCKDB
    outcomes = compare_with_literals(node, name, dialect, ["SET TIME ZONE 'UTC'", *statements])
    assert len(outcomes) == len(statements)
    check(outcomes, 0)


@pytest.mark.parametrize("name", ["http", "psycopg"])
def test_a_fraction_is_the_decimal_that_its_literal_is(node, name):
    outcomes = compare_with_literals(node, name, "duckdb", WITH_FRACTIONS)
    assert len(outcomes) == len(WITH_FRACTIONS)
    check(outcomes, 0)


def test_a_factor_that_a_driver_converts_to_the_described_double_is_a_decimal(node):
    with open_client("asyncpg", *node) as client:
        client.run("SET postgres_dialect = duckdb")
        text = "SELECT n * $1, (n * $1)::text, [n * $1] FROM t WHERE id = 6"
        assert client.run(text, [Decimal("0.1")]) == [(0.3, "0.3", [0.3])]


def test_a_division_of_parameters_without_types_follows_their_values(node):
    outcomes = compare_with_literals(node, "asyncpg", "postgresql", DIVISIONS)
    assert len(outcomes) == len(DIVISIONS)
    check(outcomes, 0)
    with open_client("asyncpg", *node) as client:
        client.run("SET postgres_dialect = postgresql")
        for divisor, quotient in ((2, 3), (Decimal("2.0"), 3.5), (0.5, 14)):
            assert client.run("SELECT n / nullif($1, $2) FROM t WHERE id = 1", [divisor, 0]) == [(quotient,)]
        # PostgreSQL accepts this one, and makes both parameters doubles.
        assert client.run("SELECT abs($1) / $2", [7, 2]) == client.run("SELECT abs(7::float8) / 2::float8")


@pytest.mark.parametrize("dialect", ["postgresql", "duckdb"])
def test_a_parameter_that_is_declared_as_a_double_equals_its_literal_cast_to_a_double(node, dialect):
    text = "SELECT {0}::bigint, (n * {1})::text, n / {2} FROM t ORDER BY id"
    values = [2.5, 0.1, 2.0]
    with open_client("psycopg", *node) as client:
        client.run(f"SET postgres_dialect = {dialect}")
        expected = client.run(text.format(*(f"{value}::float8" for value in values)))
        assert client.run(text.format("$1", "$2", "$3"), values) == expected


def test_a_connected_program_keeps_the_types_of_its_numbers(node):
    with timesplit.connect(f"http://{node[0].http}") as database:
        found = database.sql("SELECT (3 * $1)::text AS a, (3 * $2)::text AS b", [0.1, Decimal("0.1")])
    assert found.to_pylist() == [{"a": str(3 * 0.1), "b": "0.3"}]


def test_http_requests_with_fractions_keep_their_types_their_range_and_their_pushdown(node):
    def post(text, values, form):
        body = json.dumps({"q": text, "params": values}).encode()
        with urlopen(f"http://{node[0].http}/api/v1/sql?format={form}", body, timeout=60) as response:
            return response.read()

    text = "SELECT 3 * $1 AS a, {'b': [$1]} AS nested, MAP {1: $1} AS by_number, 1.5 AS own"
    table = pa.ipc.open_stream(post(text, [0.1], "arrow")).read_all()
    assert table.to_pylist() == [{"a": 0.3, "nested": {"b": [0.1]}, "by_number": [(1, 0.1)], "own": Decimal("1.5")}]
    assert pa.types.is_decimal(table.schema.field("own").type)

    for value in (0.12345678901234566, 1234567.891):  # The scale and the digits of the product overflow a decimal.
        found = json.loads(post("SELECT $1 * $1 * $1 AS a", [value], "jsonl"))
        assert found == {"a": value * value * value}

    text = "SELECT if(range = 399999, 1000000000, 1)::BIGINT * $1 * $1 AS a FROM range(400000)"
    value = 0.12345678901234566
    table = pa.ipc.open_stream(post(text, [value], "arrow")).read_all()
    assert (table.num_rows, table["a"][-1].as_py()) == (400_000, 10**9 * value * value)

    table = pa.ipc.open_stream(post("SELECT floor(18014398509481986 * $1) AS a", [0.5], "arrow")).read_all()
    assert table.to_pylist() == [{"a": float(2**53 + 1)}]

    found = json.loads(post("SELECT count(*) AS a FROM t WHERE x > $1", [0.1 + 0.2], "json"))
    assert found["rows"] == [{"a": 3}]
    assert found["meta"]["plan"]["from_index"] == 1


def test_the_types_of_parameters_are_known_in_the_expressions_and_tables_around_them(node):
    check(compare_with_literals(node, "psycopg", "postgresql", DEPENDING_ON_VALUES), 0)


@pytest.mark.parametrize(("name", "dialect"), CLIENTS)
def test_a_sample_of_generated_statements_gives_the_results_of_their_literals(node, name, dialect):
    check(compare_with_literals(node, name, dialect, generate(seed=0, count=8)), 0.3)


@pytest.mark.evidence
@pytest.mark.parametrize(("name", "dialect"), CLIENTS)
@pytest.mark.parametrize(("seed", "count"), list_rounds("STATEMENTS", 2_000, round_size=500))
@pytest.mark.timeout(900)
def test_generated_statements_give_the_results_of_their_literals(node, name, dialect, seed, count):
    check(compare_with_literals(node, name, dialect, generate(seed, count)), REJECTED_SHARES_MAX[name])


@pytest.mark.evidence
@pytest.mark.parametrize(("seed", "count"), list_rounds("STATEMENTS", 2_000, round_size=500))
@pytest.mark.timeout(900)
def test_generated_statements_with_parameters_give_the_results_of_postgresql(node, seed, count):
    with run_postgresql() as (port, _), open_postgresql(port) as server, open_client("psycopg", *node) as client:
        client.run("SET postgres_dialect = postgresql")
        outcomes = [*iter_outcomes(client, generate(seed, count), reference=PsycopgClient(server))]
    check(outcomes, 0.1)
