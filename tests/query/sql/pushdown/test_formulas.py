"""The node's evaluator gives DuckDB's values, types and errors in every dialect, or leaves the statement to DuckDB."""

import json
import random
from contextlib import asynccontextmanager

import pyarrow as pa
import pytest

from query.sql.binding.postgres.dialect import PostgresDialect
from query.sql.pushdown.formulas import program
from query.sql.stages import analysis, direct_execution
from sharding.api.topics import NewTopic
from store.errors import InvalidQueryError
from store.model.events import Record
from store.model.schema import Schema
from tests.query.sql.pushdown.random_formulas import ATTRIBUTES, generate_rows, generate_statement
from tests.query.sql.test_service import REQUESTER, START_MS, run_sql_service
from tests.support.fake_clock import FakeClock
from tests.support.partitions import append_with_retry
from tests.support.tiers import sampled
from tests.support.time_node import time_node

DIALECTS = {
    "native": None,
    "duckdb": PostgresDialect("user", {"postgres_dialect": "duckdb"}),
    "postgresql": PostgresDialect("user", {"postgres_dialect": "postgresql"}),
    "berlin": PostgresDialect("user", {"postgres_dialect": "postgresql", "TimeZone": "Europe/Berlin"}),
}
ORDINARY = "FROM t WHERE g < 'h' AND g > 'g0'"
COMMON = (
    f'SELECT floor(extract(epoch from _ts)/60)*60 AS "time", avg(x) {ORDINARY} GROUP BY 1 ORDER BY 1',
    f"SELECT to_timestamp(floor(extract(epoch from _ts)/120)*120), g, max(x) {ORDINARY} GROUP BY 1, 2 ORDER BY 1, 2",
    f"SELECT extract(epoch from _ts) AS time, x * n {ORDINARY} ORDER BY _ts DESC LIMIT 10 OFFSET 1",
    f"SELECT max(x) - min(x), sum(x) / count(x), coalesce(sum(n), 0), 'all' AS metric {ORDINARY}",
    "SELECT coalesce(sum(n), 0), count(*) + 1, max(x) * 2 FROM t WHERE g = 'none'",
    "SELECT g, max(x) * 2 FROM t WHERE g = 'none' GROUP BY g",
    f"SELECT g, round(max(x) * 2), round(avg(n), 1) {ORDINARY} GROUP BY g ORDER BY 2 DESC, 1",
    f"SELECT g, 100.0 * sum(n) / nullif(count(*), 0) AS share {ORDINARY} GROUP BY g ORDER BY share, g LIMIT 3",
    f"SELECT g, CASE WHEN sum(n) > 400 THEN 'high' ELSE 'low' END {ORDINARY} GROUP BY 1 HAVING count(*) > 1 ORDER BY 1",
    f"SELECT date_trunc('minute', _ts), count(*) {ORDINARY} GROUP BY 1 HAVING max(n) < 400 ORDER BY 1 DESC LIMIT 3",
    f"SELECT DISTINCT ON (g) g, x / 2 {ORDINARY} ORDER BY g, _ts DESC",
)
ROUNDED_NUMERIC = f"SELECT g, round(avg(x)::numeric, 2), avg(n) * 8 {ORDINARY} GROUP BY g ORDER BY g"
DATES = f"SELECT _ts::date, count(*) {ORDINARY} GROUP BY 1 ORDER BY 1"
NAMES = (
    f"SELECT g, sum(n) AS total, total * 2 {ORDINARY} GROUP BY g HAVING total > 300 ORDER BY -total, g",
    f"SELECT g, -max(n) AS n {ORDINARY} GROUP BY g HAVING n < -300 ORDER BY g",
    f"SELECT -n AS n, count(*) {ORDINARY} GROUP BY t.n HAVING n > 300 ORDER BY n + 0",
    f"SELECT -n AS n, count(*) {ORDINARY} GROUP BY t.n ORDER BY n",
    f"SELECT floor(epoch(_ts) / 60) AS _ts, count(*) {ORDINARY} GROUP BY 1 HAVING _ts IS NOT NULL ORDER BY 1",
    f"SELECT epoch(_ts), count(*) {ORDINARY} GROUP BY floor(epoch(_ts) / 60)",
    f"SELECT n + 1, count(*) {ORDINARY} GROUP BY g",
    f"SELECT count(*) + 1, count(*) + 1, 5, NULL {ORDINARY}",
    DATES,
    f"SELECT 7 {ORDINARY} HAVING 1 = 1",
    f"SELECT 7 {ORDINARY} LIMIT 2",
)


@asynccontextmanager
async def open_service(folder, seed):
    """Yield a service over a topic `t` with the generated rows."""
    async with time_node(folder, FakeClock(START_MS + 86_400_000)) as node, run_sql_service(node, folder) as sql:
        topic = await node.node.topic_admin.create_topic(NewTopic(name="t", partitions=1, schema=Schema.of(ATTRIBUTES)))
        rows = generate_rows(seed)
        records = [Record(at, START_MS + at * 17_001, None, json.dumps(row).encode()) for at, row in enumerate(rows)]
        await append_with_retry(lambda: node.node.partitions.get(topic, 0), records, node.clock.now_ms)
        yield sql


async def read_outcome(sql, text, dialect):
    """Return all that a client sees of a statement. The text of the values tells 0.0 from -0.0."""
    try:
        result = await sql.query(text, (), REQUESTER, dialect=dialect)
        table = pa.Table.from_batches([batch async for batch in result.batches], result.schema)
    except InvalidQueryError as error:
        return str(error)
    fields, columns = [], []
    for field, column in zip(table.schema, table.columns, strict=True):
        kind = pa.timestamp("us", "UTC") if pa.types.is_timestamp(field.type) and field.type.tz else field.type
        fields.append((field.name, kind, field.metadata or {}))
        columns.append(repr(column.cast(kind).to_pylist()))
    return fields, columns, [warning.message for warning in result.meta.warnings]


async def compare(sql, text, dialect, monkeypatch):
    """Check a statement against its run in DuckDB, and return whether the node has computed it."""
    before = sql.counts.cached + sql.counts.planned
    found = await read_outcome(sql, text, dialect)
    is_computed = sql.counts.cached + sql.counts.planned > before
    with monkeypatch.context() as patch:
        patch.setattr(analysis, "plan_whole_statement", lambda _: None)
        patch.setattr("query.sql.service.find_cached_plan", lambda *_: None)
        assert found == await read_outcome(sql, text, dialect), (text, dialect)
    return is_computed


@pytest.mark.flow
async def test_common_expressions_run_from_a_cached_plan_and_names_keep_their_meaning(tmp_path, monkeypatch):
    async with open_service(tmp_path, 1) as sql:
        for name, dialect in DIALECTS.items():
            texts = {"native": COMMON, "postgresql": (*COMMON, ROUNDED_NUMERIC)}.get(name, COMMON[:3])
            for text in texts:
                assert await compare(sql, text, dialect, monkeypatch), (text, name)
                cached_count = sql.counts.cached
                await read_outcome(sql, text.replace("'h'", "'g5'"), dialect)
                assert sql.counts.cached == cached_count + 1, (text, name)
        for text in NAMES:
            await compare(sql, text, DIALECTS["native"], monkeypatch)
        await compare(sql, DATES, DIALECTS["berlin"], monkeypatch)
        await check_declined_runs(sql, monkeypatch)
        await check_literals(sql)


async def check_literals(sql):
    for dialect in (DIALECTS["native"], DIALECTS["duckdb"], DIALECTS["postgresql"]):
        for text, is_cached in (
            ("SELECT 1", True),
            ("select 'a' AS b, 2.50, NULL", True),
            ("SELECT 1 WHERE random() < 2", False),
            ("SELECT now() IS NULL", False),
        ):
            cached_count = sql.counts.cached
            assert await read_outcome(sql, text, dialect) == await read_outcome(sql, text, dialect)
            assert sql.counts.cached == cached_count + is_cached, text


async def check_declined_runs(sql, monkeypatch):
    template = "SELECT g, 10 / max(x) FROM t WHERE g = '{}' GROUP BY g"
    assert await compare(sql, template.format("g1"), None, monkeypatch)
    assert not await compare(sql, template.format("xx0"), None, monkeypatch)
    paths = [await compare(sql, template.format("g1"), None, monkeypatch) for _ in range(program.SKIPPED_RUNS + 1)]
    assert paths == [False] * program.SKIPPED_RUNS + [True]

    template = f"SELECT max(n) > {1e-33:.33f} FROM t WHERE g = '{{}}'"
    assert await compare(sql, template.format("g1"), None, monkeypatch)
    assert not await compare(sql, template.format("xn4"), None, monkeypatch)

    text = "SELECT n % 2.5 FROM t ORDER BY _ts LIMIT 3"
    assert not await compare(sql, text, None, monkeypatch)
    with monkeypatch.context() as patch:
        patch.delattr(direct_execution, "plan_formulas")  # The cache remembers that there is no program.
        assert not await compare(sql, text, None, monkeypatch)

    monkeypatch.setattr(program, "TEXT_CHARACTERS_MAX", 50)
    for item in ("'a literal'", "coalesce(g, 'a'), nullif(g, 'g1')"):
        template = f"SELECT {item} {ORDINARY} ORDER BY _ts LIMIT {{}}"
        assert await compare(sql, template.format(2), None, monkeypatch)
        assert not await compare(sql, template.format(20), None, monkeypatch)

    monkeypatch.setattr(program, "STEPS_MAX", 50)
    assert not await compare(sql, f"SELECT x + 1 {ORDINARY} ORDER BY _ts", None, monkeypatch)


@pytest.mark.parametrize("seed", sampled(range(24), quick_count=1))
async def test_generated_expressions_give_the_results_and_errors_of_duckdb(tmp_path, monkeypatch, seed):
    draw, count = random.Random(seed), 20
    async with open_service(tmp_path, seed) as sql:
        for name in ("native", "postgresql"):
            texts = [generate_statement(draw) for _ in range(count)]
            computed = [await compare(sql, text, DIALECTS[name], monkeypatch) for text in texts]
            assert sum(computed) > count / 3, name
