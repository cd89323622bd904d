"""The translation in cases that PostgreSQL lacks. `tests/gateway/postgres/reference` compares the others with it."""

from decimal import Decimal
from uuid import UUID

import pyarrow as pa

from gateway.postgres.rows import encode_rows
from gateway.postgres.statements import list_columns
from query.materialized.definition.statements import parse_view_statement
from query.sql.binding.postgres.dialect import PostgresDialect
from query.sql.engine.process import SqlConnection
from tests.query.sql.sources.fields.test_resolver import to_rows
from tests.support.view_node import ANYONE, view_node

POSTGRESQL = PostgresDialect("alice", {"postgres_dialect": "postgresql"})
DUCKDB = PostgresDialect("alice", {"postgres_dialect": "duckdb"})
EVENTS = ((0, {"s": "a", "n": 7, "x": 2.5, "extra": 7}), (1, {"s": "b", "extra": 9}))
OWN_SYNTAX = (
    "DESCRIBE t",
    "SELECT min(COLUMNS('^[nx]$')) * 2, sum(COLUMNS('^[nx]$')) FROM t",
    "SELECT sqrt(COLUMNS('^[nx]$')) FROM t ORDER BY ALL",
    "SELECT [v * 2 FOR v IN [n]], s.upper(), {a: n + 1}, n // 2, TRY_CAST(s AS numeric) FROM t ORDER BY s",
    "SELECT unnest({a: n, b: x}), x / 2 AS h, h / 2, round(x, 1) FROM t ORDER BY s",
    "FROM (SELECT s, n::int AS n, x FROM t) PIVOT (sum(n), avg(x) FOR s IN ('a', 'b'))",
    "SELECT (_value->>'extra')::int * 2, (_value->>'x')::float8 / 2, count(*) FROM t GROUP BY ALL ORDER BY ALL",
    "SELECT x::int, extra::text FROM t WHERE extra > 1 QUALIFY rank() OVER (ORDER BY extra DESC) = 1",
    "SELECT a.n FROM t a ASOF JOIN t b ON a._ts >= b._ts ORDER BY #1",
)


async def run(one, text, *parameters, dialect=POSTGRESQL):
    found = await one.sql.query(text, parameters, None, dialect=dialect)
    return to_rows(pa.Table.from_batches([batch async for batch in found.batches], found.schema)), found.meta


async def test_a_division_truncates_only_certain_integers_and_warns_of_other_whole_numbers(tmp_path):
    async with view_node(tmp_path) as one:
        await one.write(*EVENTS)
        for dialect, item, value, affects_result in (
            (POSTGRESQL, "n / 2", 3, []),
            (POSTGRESQL, "(SELECT max(extra) + 2 FROM t) / 2", 5.5, [True]),
            (POSTGRESQL, "extra::bigint / 2", 3, []),
            (POSTGRESQL, "extra::numeric / 2", 3.5, []),
            (POSTGRESQL, "count(extra) / 2", 0, []),
            (DUCKDB, "n / 2", 3.5, []),
            (DUCKDB, "n // 2 + x / 2 + extract(second FROM _ts) + extract(hour FROM _ts) / 2", 4.25, []),
            (None, "n / 2", 3.5, []),
        ):
            rows, meta = await run(one, f"SELECT {item} FROM t WHERE s = 'a'", dialect=dialect)
            assert rows == [(value,)], item
            assert [each.affects_result for each in meta.warnings if "division" in each.message] == affects_result, item
        for divisor, value in ((2, 3), (2.0, 3.5), (Decimal("2.0"), 3.5), (None, None)):
            assert (await run(one, "SELECT max(n) / $1 FROM t", divisor))[0] == [(value,)]
        assert (await run(one, "SELECT max(extra) FROM (SELECT extra::int FROM t)"))[0] == [(9,)]
        assert (await run(one, "SELECT sum(n) * $1 FROM t", Decimal("0.1")))[0] == [(Decimal("0.7"),)]
        assert (await run(one, "SELECT sum(n) FROM t UNION SELECT $1 ORDER BY 1", "10.5"))[0] == [(7,), (10.5,)]
        _, meta = await run(one, "SELECT n AS extra FROM t WHERE extra > 8")
        assert [(each.code, '"t".extra' in each.message) for each in meta.warnings] == [("hidden_field", True)]
        assert (await run(one, 'SELECT s AS extra FROM t WHERE "t".extra > 8'))[0] == [("b",)]
        text = (
            "CREATE MATERIALIZED VIEW v AS SELECT date_trunc('second', _ts) d, sum(n::int) / 2 AS n FROM t GROUP BY d"
        )
        await one.views.execute(parse_view_statement(text), ANYONE, POSTGRESQL)
        await one.close_before(1_000)
        await one.catch_up()
        assert await one.rows() == [(0, 3)]


async def test_duckdbs_syntax_stays_and_nested_rewrites_stay_small(tmp_path):
    async with view_node(tmp_path) as one:
        await one.write(*EVENTS)
        for text in (*OWN_SYNTAX, f"SELECT {'sqrt(' * 20}max(x){')' * 20}, avg(n){' + 1' * 20} FROM t"):
            assert (await run(one, text))[0] == (await run(one, text, dialect=None))[0], text


async def test_plans_and_types_are_cached_and_descriptions_match_results(tmp_path, monkeypatch):
    direct = "SELECT s, avg(n), avg(x) FROM t GROUP BY s ORDER BY 2 DESC"
    groups = "SELECT floor(extract(epoch FROM _ts) / 60) * 60, max(n) / 2 FROM t WHERE n > {} GROUP BY 1"
    async with view_node(tmp_path) as one:
        await one.write(*EVENTS)
        for text, expected in {
            direct: [("s", "text"), ("avg", "numeric"), ("avg", "float8")],
            groups.format(1): [("?column?", "numeric"), ("?column?", "int8")],
            f"SELECT '[1]'::json, '{UUID(int=1)}'::uuid": [("json", "json"), ("uuid", "uuid")],
        }.items():
            columns = list_columns((await one.sql.plan(text, (), None, dialect=POSTGRESQL)).schema)
            found = await one.sql.query(text, (), None, dialect=POSTGRESQL)
            [batch] = [each async for each in found.batches]
            assert list_columns(found.schema) == columns
            assert [(name, kind.name) for name, kind in columns] == expected
        assert encode_rows(batch, [kind for _, kind in columns], [1, 1]).endswith(b"[1]\0\0\0\x10" + UUID(int=1).bytes)
        texts, compute = [], SqlConnection.compute
        monkeypatch.setattr(SqlConnection, "compute", lambda *given: texts.append(given[1]) or compute(*given))
        assert (await run(one, groups.format(2)))[1].plan["from_index"] == 1
        assert not [text for text in texts if "DESCRIBE" in text]
        monkeypatch.delattr(SqlConnection, "query")
        assert (await run(one, direct))[0] == [("b", None, None), ("a", 7, 2.5)]


async def test_equal_intervals_stay_apart_in_each_dialect_and_in_a_view(tmp_path):
    shifts = "max(day(DATE '2026-01-01' + n * INTERVAL 1 MONTH)) a, max(day(DATE '2026-01-01' + n * {})) b FROM t"
    async with view_node(tmp_path) as one:
        await one.write(*EVENTS)
        for dialect in (None, DUCKDB, POSTGRESQL):
            assert (await run(one, f"SELECT {shifts.format('$1::interval')}", "30 days", dialect=dialect))[0] == [
                (1, 30)
            ]
        text = f"CREATE MATERIALIZED VIEW v AS SELECT date_trunc('second', _ts) d, {shifts} GROUP BY d"
        await one.views.execute(parse_view_statement(text.format("INTERVAL 30 DAYS")), ANYONE, None)
        await one.close_before(1_000)
        await one.catch_up()
        assert await one.rows(columns="a, b") == [(0, 1, 30)]


async def test_a_star_starts_with_an_undeclared_field_of_using(tmp_path):
    async with view_node(tmp_path) as one:
        await one.write(*EVENTS)
        [row], _ = await run(one, "SELECT * FROM t WHERE s = 'b'")
        assert (await run(one, "SELECT * FROM t JOIN (VALUES (1, 9)) v(m, extra) USING (extra)"))[0] == [(9, *row, 1)]


async def test_a_nested_field_is_not_encoded_twice(tmp_path):
    async with view_node(tmp_path) as one:
        await one.write((0, {"doc": {"a": 1}}))
        rows, _ = await run(one, "SELECT jsonb_agg(doc), json_agg(u) FROM (SELECT doc FROM t) u")
        assert rows == [('[{"a":1}]', '[{"doc":{"a":1}}]')]
