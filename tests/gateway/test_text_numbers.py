"""The strings that `schema.text.numbers` lists are never ordered as text, neither by `where` nor in a view's copy."""

import operator
from decimal import Decimal
from urllib.parse import urlencode

import pytest

from gateway.http.app import build_app
from sharding.topics.configs import TEXT_NUMBERS
from store.errors import InvalidQueryError
from tests.support.asgi import Client
from tests.support.view_node import view_node

pytestmark = pytest.mark.virtual_time

NUMBERS = ["9.50", "10.25", "-3", "-20", "5", "5.00", "18446744073709551615", "0.10000000000000000001", "0.1", "1e3"]
SIGNS = {"<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge, "=": operator.eq, "!=": operator.ne}


async def write_numbers(one):
    """Write the numbers and a null to the marked attribute `n`, and to the unmarked `plain`."""
    await one.create_source("p", {"n": "string", "plain": "string"}, 1, {TEXT_NUMBERS: '["n"]'})
    await one.write(*enumerate({"n": text, "plain": text} for text in [*NUMBERS, None]), topic="p")
    return Client(build_app(one.node, is_ready=bool, render_metrics=bytes, now_ms=one.node.now_ms, history=one.history))


async def request(client, where, route="events", topic="p", **parameters):
    return await client.get(
        f"/api/v1/topics/{topic}/{route}", urlencode({"where": where, "format": "json", **parameters})
    )


async def select(client, where, topic="p"):
    return [row["n"] for row in (await request(client, where, topic=topic)).json()["rows"]]


@pytest.mark.parametrize("is_sealed", [False, True])
async def test_where_compares_marked_strings_as_exact_numbers(tmp_path, is_sealed):
    async with view_node(tmp_path) as one:
        client = await write_numbers(one)
        if is_sealed:
            await one.close_before(1_000, "p")
            assert await one.wait(one.node.streams.get("p").seal())
        for constant in ("5", "9.5", "-4", "18446744073709551614", "0.10000000000000000001", "2e19"):
            for sign, compare in SIGNS.items():
                expected = [text for text in NUMBERS if compare(Decimal(text), Decimal(constant))]
                assert await select(client, f"n {sign} {constant}") == expected
                assert await select(client, f"not n {sign} {constant}") == [
                    text for text in NUMBERS if text not in expected
                ]
        assert await select(client, "n between '9' and 11") == ["9.50", "10.25"]
        assert await select(client, "n = '5'") == ["5"]
        assert await select(client, "n in (5, '-3', '9.5', null)") == ["-3", "5", "5.00", None]
        assert await select(client, "n not in (5, '-3') and n < 0.1") == ["-20"]
        assert await select(client, "plain > 5") == [text for text in NUMBERS if text > "5"]

        assert (await request(client, "n > 10", "aggregate")).json()["rows"][0]["count"] == 3
        assert len((await request(client, "n > 10", "latest", by="n")).json()["rows"]) == 3
        body = {"topic": "p", "windows": {"tumbling": "1h"}, "where": "n > 10"}
        assert [row["count"] for row in (await client.post("/api/v1/queries", body)).rows] == [3]


async def test_where_rejects_an_order_that_involves_other_text(tmp_path):
    async with view_node(tmp_path) as one:
        client = await write_numbers(one)
        response = await request(client, "n > 'abc'")
        assert (response.status, "'abc'" in response.json()["detail"]) == (400, True)
        await one.write((20, {"n": "unknown"}), topic="p")
        response = await request(client, "n > 5")
        assert (response.status, "TRY_CAST" in response.json()["detail"]) == (400, True)
        assert await select(client, "n = 9.5") == ["9.50"]


async def test_a_view_and_its_cascade_keep_the_mark_of_a_copy(tmp_path):
    async with view_node(tmp_path) as one:
        client = await write_numbers(one)
        await one.define('SELECT _ts, n, trim(n) AS "Edited", n::VARCHAR AS text, length(n) AS size, plain FROM p')
        await one.define("SELECT * FROM v", "w")
        await one.close_before(1_000, "p")
        for name in ("v", "w"):
            await one.catch_up(name)
            assert one.node.topics.get(name).configs[TEXT_NUMBERS] == '["Edited","n"]'
        for table in ("v", "w", '"v.__current"'):
            for column in ("n", "Edited"):
                with pytest.raises(InvalidQueryError, match="TRY_CAST"):
                    await one.query(f"SELECT max({column}) FROM {table}")
            assert await one.query(f"SELECT max(text), max(plain) FROM {table}") == [("9.50", "9.50")]
        assert await select(client, "n > 1000", "v") == ["18446744073709551615"]


async def test_a_replacement_derives_the_marks_again(tmp_path):
    async with view_node(tmp_path) as one:
        await write_numbers(one)
        for columns, expected in (
            ("plain AS a", None),
            ("n AS a", '["a"]'),
            ("n AS a, n AS b", '["a","b"]'),
            ("n::VARCHAR AS a, plain AS b", None),
        ):
            await one.define(f"SELECT _ts, {columns} FROM p")
            assert one.node.topics.get("v").configs.get(TEXT_NUMBERS) == expected


@pytest.mark.parametrize(
    "query",
    [
        "SELECT date_trunc('hour', _ts) AS began, n, last(n) AS copy, last(plain) AS other FROM p GROUP BY ALL",
        'SELECT t._ts, l.n, l.n AS copy, l.plain FROM t LEFT JOIN "p.__latest" l ON l._key = t._key',
        """SELECT * FROM p MATCH_RECOGNIZE (
            PARTITION BY n ORDER BY _ts MEASURES LAST(_ts) AS _ts, b.n AS copy, b.plain AS other
            AFTER MATCH SKIP TO NEXT ROW PATTERN (a b) WITHIN INTERVAL 1 minute DEFINE b AS b.plain = a.plain)""",
    ],
)
async def test_windows_joins_and_patterns_keep_the_mark(tmp_path, query):
    async with view_node(tmp_path) as one:
        await write_numbers(one)
        await one.define(query)
        assert one.node.topics.get("v").configs[TEXT_NUMBERS] == '["copy","n"]'


async def test_a_pattern_orders_marked_strings_only_with_a_cast(tmp_path):
    text = "SELECT * FROM {} MATCH_RECOGNIZE (ORDER BY _ts MEASURES LAST(n) AS n PATTERN (a b) DEFINE b AS {}) LIMIT 1"
    async with view_node(tmp_path) as one:
        client = await write_numbers(one)
        for table, condition in (
            ("p", "n > PREV(n)"),
            ("p", "greatest(n, a.n) = n"),
            ("(SELECT * FROM p WHERE n > '5')", "true"),
        ):
            with pytest.raises(InvalidQueryError, match="numbers in text"):
                await one.query(text.format(table, condition))
        assert await one.query(text.format("p", "CAST(n AS DOUBLE) > CAST(PREV(n) AS DOUBLE)")) == [("10.25",)]
        assert await one.query(text.format("p", "plain < PREV(plain)")) == [("10.25",)]
        steps = [{"step": "a", "where": "n > prev(n)"}]
        response = await client.post("/api/v1/queries", {"topic": "p", "pattern": steps})
        assert "numbers in text" in str(response.json())
