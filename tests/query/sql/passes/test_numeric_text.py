"""Text that meets a number keeps its fraction, or the statement fails."""

from datetime import UTC
from decimal import Decimal

import psycopg
import pytest

from store.errors import InvalidQueryError
from store.model.schema import Schema
from tests.query.sql.sources.fields.test_resolver import Topics, open_topics, to_rows
from tests.query.sql.test_service import run_query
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
    "count(*) FROM t JOIN (VALUES ({})) x(q) ON qty = q": 0,
    "count(*) FROM t JOIN (VALUES ({}), ('7')) x(qty) USING (qty)": 1,
    "count(*) FROM t, unnest([{}]) x(q) WHERE qty = q": 0,
    "count(*) FROM t, (SELECT unnest([{}]) q) WHERE qty = q": 0,
    "qty = [{}][1] OR 7 = string_split(word, ',')[1] OR 7 = word[1:3] FROM t": False,
    "qty = trim({}) OR qty = r.a FROM t, (SELECT struct_pack(a := word) r FROM t)": False,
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


async def test_text_with_more_digits_than_a_decimal_does_not_equal_a_shorter_number(tmp_path):
    words = ["10", f"10.{'0' * 30}", f"10.{'0' * 30}1", f"9.{'9' * 30}", f"10.{'0' * 18}4"]
    async with open_topics(tmp_path) as topics:
        await topics.produce("t", [{"word": word, "qty": 10} for word in words], schema=SCHEMA)
        assert await topics.rows("SELECT count_if(word = 10), count_if(word <> qty) FROM t") == [(2, 3)]


async def test_a_join_by_name_keeps_fractions_and_hexadecimal_text_still_matches(tmp_path):
    texts, numbers = "(SELECT word q FROM t) a", "(SELECT qty q FROM t) b"
    async with open_topics(tmp_path) as topics:
        values = [{"word": word, "qty": qty, "q": qty} for word, qty in (("7", 7), ("6.5", 6), ("0x10", 16))]
        await topics.produce("t", values, schema=SCHEMA)
        for text, expected in {
            "SELECT qty FROM t WHERE word = 16": [(16,)],
            "SELECT nullif(word, 16) FROM t": [("6.5",), ("7",), (None,)],
            "SELECT nullif(nullif(word, 7), 6) = 16 FROM t": [(False,), (True,), (None,)],
            f"SELECT b.q FROM {texts} FULL JOIN (SELECT '5.5' q) USING (q) JOIN {numbers} USING (q)": [(7,), (16,)],
            f"SELECT b.q FROM {numbers} NATURAL FULL JOIN (SELECT 1 q) NATURAL JOIN {texts}": [(7,), (16,)],
            f"FROM {numbers} JOIN (SELECT COLUMNS('q') FROM {texts}) USING (q)": [(7,), (16,)],
            f"FROM {numbers} NATURAL JOIN (SELECT COLUMNS('q') FROM {texts})": [(7,), (16,)],
            f"FROM {numbers} JOIN unnest(['6.5', '6']) u(q) USING (q)": [(6,)],
            f"FROM (SELECT COLUMNS('q') FROM {texts}) WHERE q = 7": [("7",)],
            f"FROM {texts} WHERE #1 = 7": [("7",)],
            f"FROM {texts} WHERE COLUMNS(*) = 7": [("7",)],
            "SELECT len([w FOR w IN list(word) IF w = 7]) FROM t": [(1,)],
            f"FROM {texts} JOIN {numbers} USING (q)": [("0x10",), ("7",)],
            f"FROM {numbers} NATURAL JOIN {texts}": [(7,), (16,)],
            f"SELECT a.*, b.* FROM {texts} LEFT JOIN {numbers} USING (q)": [("0x10", 16), ("6.5", None), ("7", 7)],
            f"FROM {texts} ANTI JOIN {numbers} USING (q)": [("6.5",)],
            f"SELECT first(t.q), count(*) FROM t JOIN {numbers} USING (q) JOIN {texts} USING (q)": [(7, 2)],
            "FROM (SELECT qty + 0 q FROM t) NATURAL JOIN (SELECT trim(word) q FROM t)": [(7,), (16,)],
            f"SELECT count(a) FROM (SELECT '7' q) a JOIN {numbers} USING (q)": [(1,)],
            f"SELECT count(a) FROM {texts} JOIN {numbers} ON a.q = b.q": [(2,)],
        }.items():
            assert await topics.rows(f"{text} ORDER BY 1") == expected, text
        with pytest.raises(InvalidQueryError, match="with ON"):
            await topics.rows(f"SELECT count(a) FROM {texts} JOIN {numbers} USING (q)")


async def test_the_step_of_a_stored_materialized_view_keeps_its_meaning(tmp_path):
    async with open_topics(tmp_path) as topics:
        await topics.produce("t", VALUES, schema=SCHEMA)
        result = await topics.sql.query(
            "SELECT coalesce(qty, '0.5') AS n FROM t WHERE qty = '6.5'", (), None, step_zone=UTC
        )
        assert [row async for batch in result.batches for row in batch.to_pylist()] == [{"n": 7}]


@pytest.mark.system
async def test_postgres_parameters_and_new_materialized_views_keep_fractions(tmp_path):
    async with postgres_listener(tmp_path) as served, await served.connect() as connection:
        await Topics(served.node, served.sql).produce("t", VALUES, schema=SCHEMA)
        text = "SELECT sum(qty) * %s FROM t WHERE qty > %s AND NOT qty = ANY('{6.5}')"
        with pytest.raises(psycopg.errors.InvalidTextRepresentation, match="bigint"):
            await connection.execute(text, ["0.25", "6.5"])
        await connection.execute("SET postgres_dialect = duckdb")
        for is_prepared in (False, True):
            cursor = await connection.execute(text, ["0.25", "6.5"], prepare=is_prepared)
            assert await cursor.fetchall() == [(1.75,)]
        await connection.execute("CREATE MATERIALIZED VIEW v AS SELECT _ts, qty FROM t WHERE qty > '6.5'")
        assert "DECIMAL" in served.node.node.materialized.list_definitions()["v"].query.template
