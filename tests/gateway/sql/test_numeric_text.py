"""Text that meets a number keeps its fraction, or the statement fails."""

from decimal import Decimal

import pytest

from store.errors import InvalidQueryError
from store.model.schema import Schema
from tests.gateway.sql.fields.test_resolver import Topics, open_topics, to_rows
from tests.gateway.sql.test_service import run_query
from tests.support.postgres_listener import postgres_listener

VALUES = [{"qty": 7, "n": 7, "word": "6.5", "price": 6.5, "big": str(2**63 - 1)}]
SCHEMA = Schema.of({"qty": "long", "word": "string", "price": "double"})
RESULTS = {
    "count(*) FROM t WHERE qty = {}": 0,
    "count(*) FROM t WHERE n > {}": 1,
    "count(*) FROM t WHERE qty IN ('1', {})": 0,
    "count(*) FROM t WHERE qty + 0 BETWEEN 1 AND {}": 0,
    "count(*) FROM t HAVING sum(qty) > {}": 1,
    "sum(qty) * {} FROM t": Decimal("45.5"),
    "price * {} FROM t": 42.25,
    "qty + {0} FROM t GROUP BY qty + {0}": Decimal("13.5"),
    "CASE qty WHEN {} THEN 1 END FROM t": None,
    "word = {0} AND price = {0} AND {0}::INT = 7 FROM t": True,
    "qty = {}::VARCHAR FROM t": False,
    "nullif(word, 7) || nullif(qty, {}) FROM t": "6.57",
    "qty = x FROM t, (SELECT {} AS x)": False,
}
ROUNDED = ("coalesce(qty, {}) FROM t", "list_contains([qty], {}) FROM t", "{} IN (SELECT qty FROM t)", "1 LIMIT {}")


async def test_a_quoted_fraction_is_not_rounded(tmp_path):
    async with open_topics(tmp_path) as topics:
        await topics.produce("t", VALUES, schema=SCHEMA)
        # The plan that this caches must not take the fraction.
        assert await topics.rows("SELECT count(*) FROM t WHERE qty = '7'") == [(1,)]
        for operand, parameters in (("'6.5'", []), ("$1", ["6.5"])):
            for text, expected in RESULTS.items():
                result = await run_query(topics.sql, f"SELECT {text.format(operand)}", parameters)
                assert to_rows(result) == [(expected,)], text
            for text in ROUNDED:
                with pytest.raises(InvalidQueryError, match=r"CAST\('6.5' AS DOUBLE\)"):
                    await run_query(topics.sql, f"SELECT {text.format(operand)}", parameters)
        for text in ROUNDED:
            await topics.rows("SELECT " + text.format("CAST('6.5' AS DOUBLE)"))
        for text in ("SELECT [qty] = '[6.5]' FROM t", "FROM range('6.5')"):
            with pytest.raises(InvalidQueryError, match="rounded"):
                await topics.rows(text)
        wrong = f"word = qty, word IN (7, 8), (_value->>'word') = 7, (_value->'price') <= 6, big = {2**63 - 2}"
        assert await topics.rows(f"SELECT {wrong}, qty = '65e-1', qty <> '7.0' FROM t") == [(False,) * 7]


async def test_the_step_of_a_stored_materialized_view_keeps_its_meaning(tmp_path):
    async with open_topics(tmp_path) as topics:
        await topics.produce("t", VALUES, schema=SCHEMA)
        result = await topics.sql.query(
            "SELECT coalesce(qty, '0.5') AS n FROM t WHERE qty = '6.5'", (), None, is_step=True
        )
        assert [row async for batch in result.batches for row in batch.to_pylist()] == [{"n": 7}]


@pytest.mark.system
async def test_postgres_parameters_and_new_materialized_views_keep_fractions(tmp_path):
    async with postgres_listener(tmp_path) as served, await served.connect() as connection:
        await Topics(served.node, served.sql).produce("t", VALUES, schema=SCHEMA)
        text = "SELECT sum(qty) * %s FROM t WHERE qty > %s AND NOT qty = ANY('{6.5}')"
        for is_prepared in (False, True):
            cursor = await connection.execute(text, ["0.25", "6.5"], prepare=is_prepared)
            assert await cursor.fetchall() == [(1.75,)]
        await connection.execute("CREATE MATERIALIZED VIEW v AS SELECT _ts, qty FROM t WHERE qty > '6.5'")
        assert "DECIMAL" in served.node.node.materialized.list_definitions()["v"].query.template
