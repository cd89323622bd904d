"""Quoted numbers are text, and a statement fails if their order as numbers would change its result."""

import re

import pytest

from query.sql.engine.executor import StatementExecutor
from query.sql.engine.worker_messages import BATCH_ROWS
from query.sql.passes.text_order import OrderCheck
from sharding.errors import TimedOutError
from sharding.topics.text_numbers import mark_text_numbers
from store.errors import InvalidQueryError
from store.model.schema import Schema
from tests.query.sql.sources.fields.test_resolver import Topics, open_topics
from tests.query.sql.test_service import run_query
from tests.support.postgres_listener import postgres_listener

TRADES = [
    {"symbol": symbol, "price": price, "order_id": price, "declared": price, "rate": f"0.{n}5", "id": 10**29 - 2 + n}
    for n, (symbol, price) in enumerate([("a", "9.50"), ("b", "10.25"), ("b", "11.00"), ("c", "100.00")])
]
# The first value of the result for numbers and for text.
AMBIGUOUS = {
    "SELECT max({}) FROM t": (100, "9.50"),
    "SELECT min({}) OVER () FROM t": (9.5, "10.25"),
    "SELECT max({}, 1) FROM t": ([100], ["9.50"]),
    "SELECT symbol FROM t WHERE {} > '50'": ("c", "a"),
    "SELECT count(*) FROM t WHERE {} BETWEEN '10' AND '20'": (2, 3),
    "SELECT symbol FROM t ORDER BY {}": ("a", "b"),
    "SELECT {} FROM t ORDER BY 1 LIMIT 1": (9.5, "10.25"),
    "SELECT {}, count(*) FROM t GROUP BY ALL ORDER BY ALL": (9.5, "10.25"),
    "SELECT {0} AS p FROM t UNION SELECT {0} FROM t ORDER BY p": (9.5, "10.25"),
    "WITH c AS (SELECT coalesce({}, '0') AS p FROM t) SELECT max(p) FROM c": (100, "9.50"),
    "SELECT p.max() FROM (SELECT {} AS p FROM t)": (100, "9.50"),
    "SELECT max(COLUMNS(*)) FROM (SELECT {} AS p FROM t)": (100, "9.50"),
    "SELECT arg_max(symbol, {}) FROM t": ("c", "a"),
    "SELECT first(symbol ORDER BY {}) FROM t": ("a", "b"),
    "SELECT symbol FROM t QUALIFY rank() OVER (ORDER BY {}) = 1": ("a", "b"),
    "SELECT list_sort(list({}))[1] FROM t": (9.5, "10.25"),
    "WITH c AS (SELECT {} AS p FROM t) SELECT min(a.p::REAL) FROM c a ASOF JOIN c b ON a.p > b.p": (10.25, 9.5),
    "SELECT max(if(symbol > '', {}, NULL)) FROM t": (100, "9.50"),
    "FROM (SELECT 'a' AS s, {} AS p FROM t) PIVOT (max(p) FOR s IN ('a'))": (100, "9.50"),
    "SELECT max(v) FROM (UNPIVOT (SELECT symbol, {} AS p FROM t) ON p INTO NAME n VALUE v)": (100, "9.50"),
    "SELECT max(value) FROM (UNPIVOT (SELECT {} AS p FROM t) ON COLUMNS(*))": (100, "9.50"),
    "SELECT max(p) FROM (SELECT unnest([{}]) AS p FROM t)": (100, "9.50"),
    "SELECT max(p) FROM t, unnest([{}]) u(p)": (100, "9.50"),
    "SELECT {} FROM t ORDER BY _partition, 1 DESC LIMIT 1": (100, "9.50"),
    "SELECT {} FROM t WHERE symbol > 'a' ORDER BY 1 LIMIT 1 OFFSET 1": (11, "100.00"),
    "SELECT DISTINCT {} FROM t ORDER BY 1": (9.5, "10.25"),
    "SELECT {} FROM t GROUP BY 1 ORDER BY 1": (9.5, "10.25"),
    "SELECT list(symbol ORDER BY {})[1] FROM t": ("a", "b"),
    "SELECT percentile_disc(0) WITHIN GROUP (ORDER BY {}) FROM t": (9.5, "10.25"),
    "SELECT max([{}][1]) FROM t": (100, "9.50"),
    "SELECT max(r.p) FROM (SELECT struct_pack(p := {}) AS r FROM t)": (100, "9.50"),
    "SELECT max(({}, symbol))[2] FROM t": ("c", "a"),
    "SELECT max(a) FROM (SELECT _ts, 'a' AS s, {} AS p FROM t) PIVOT (first(p) FOR s IN ('a'))": (100, "9.50"),
    "FROM (SELECT symbol, 'a' AS s, {} AS p FROM t) PIVOT (first(p) FOR s IN ('a')) ORDER BY 2": ("a", "b"),
    "SELECT symbol FROM t WHERE {0} >= ALL (SELECT {0} FROM t)": ("c", "a"),
    "SELECT list(DISTINCT {0} ORDER BY {0})[1] FROM t": (9.5, "10.25"),
    "SELECT DISTINCT ON (_partition) {} AS p FROM t ORDER BY p, _ts": (9.5, "10.25"),
    "SELECT (SELECT max({}) FROM t), count(*) FROM t": (100, "9.50"),
    "SELECT max({}) FROM (FROM t ORDER BY _ts DESC LIMIT 3)": (100, "11.00"),
    "(SELECT symbol FROM t ORDER BY _ts LIMIT 3) ORDER BY {}": ("a", "b"),
    "SELECT {}, random() FROM t ORDER BY 1": (9.5, "10.25"),
    "SELECT count(*) FROM t WHERE {} >= '9.500'": (4, 0),
    "SELECT symbol FROM t ORDER BY (_partition, {})": ("a", "b"),
    "SELECT [x FOR x IN list({}) IF x > '50'][1] FROM t": (100, "9.50"),
    "SELECT list_reduce(list({}), lambda a, b: greatest(a, b)) FROM t": (100, "9.50"),
    "WITH RECURSIVE r(p) AS (SELECT {} FROM t UNION SELECT p FROM r) SELECT max(p) FROM r": (100, "9.50"),
    "SELECT max(r.p) FROM (SELECT struct_pack(o := order_id, p := {}) AS r FROM t)": (100, "9.50"),
    "SELECT list_max([try(x) FOR x IN flatten(list([{}]))]) FROM t": (100, "9.50"),
    'SELECT "max"::DOUBLE FROM (SUMMARIZE SELECT {} FROM t)': (100, 9.5),
    "SUMMARIZE SELECT {} AS p FROM t": ("p", "p"),
    "WITH c AS (SELECT _offset AS n, {} AS p FROM t) SELECT count(*) FROM c ASOF JOIN (FROM c WHERE n = 0) USING (p)": (
        4,
        1,
    ),
    "SELECT max(p) FROM t, (VALUES (symbol, {}), ('', NULL)) v(s, p)": (100, "9.50"),
    "FROM (SELECT symbol, {} FROM t) ORDER BY #2": ("a", "b"),
    "SELECT symbol, p FROM (SELECT 0 AS n, symbol, {} AS p FROM t) ORDER BY n, #2": ("a", "b"),
    "SELECT max(#2) FROM (SELECT symbol, {} FROM t)": (100, "9.50"),
    "SELECT #2, #1 FROM (SELECT {}, symbol FROM t) ORDER BY #2": ("a", "b"),
    "SELECT max(p) FROM (SELECT #1 FROM (SELECT {} AS p FROM t))": (100, "9.50"),
    "SELECT max(p) FROM (SELECT COLUMNS('p') FROM (SELECT {} AS p FROM t))": (100, "9.50"),
    "SELECT max(s).p FROM (SELECT {} AS p FROM t) s": (100, "9.50"),
    "SELECT symbol FROM (SELECT {} AS p, symbol FROM t) s ORDER BY s": ("a", "b"),
    "SELECT list_max([x[1] FOR x IN list([{}])]) FROM t": (100, "9.50"),
    "SELECT [x['p'] FOR x IN list(struct_pack(p := {})) IF x['p'] > '50'][1] FROM t": (100, "9.50"),
}
CLEAR = {
    "SELECT min, max FROM (SUMMARIZE SELECT lower(rate), order_id, price::DOUBLE FROM t)": ("0.05", "0.35"),
    "SELECT count(*) FROM t a ASOF JOIN t b USING (price, rate)": (4,),
    "SELECT max(o), max(r) FROM t, (VALUES (order_id, price, rate)) v(o, p, r)": ("9.50", "0.35"),
    "SELECT max(#1) FROM (SELECT order_id, price FROM t)": ("9.50",),
    "FROM (SELECT symbol, price FROM t) ORDER BY #1, #2": ("a", "9.50"),
    "SELECT price FROM (SELECT symbol, price FROM t) s ORDER BY s": ("9.50",),
    "SELECT max(r.order_id) FROM (SELECT s AS r FROM (SELECT order_id, price FROM t) s)": ("9.50",),
    "SELECT max(symbol || price), max(lpad(price, 6, '0')), max(lower(order_id)) FROM t": ("c100.00", "100.00", "9.50"),
    "SELECT left(price, 1) AS p, count(*) FROM t GROUP BY p ORDER BY count(*), p": ("9", 1),
    "SELECT DISTINCT concat(symbol, price) FROM t ORDER BY concat(symbol, price)": ("a9.50",),
    "SELECT max(_value->>'price'), max(json_extract_string(_value, 'price')) FROM t": ("9.50", "9.50"),
    "SELECT price FROM t ORDER BY price COLLATE nocase": ("10.25",),
    "SELECT price FROM t ORDER BY (order_id, price), {'o': order_id, 'p': price}": ("10.25",),
    "SELECT max((order_id, price))[2], count_if((order_id, price) > ('11.00', '1')) FROM t": ("9.50", 2),
    "SELECT max(r.o) FROM (SELECT {'o': order_id, 'p': price} AS r FROM t)": ("9.50",),
    "SELECT [r.p FOR r IN list({'o': order_id, 'p': price}) IF r.o > '50'] FROM t": (["9.50"],),
    "SELECT list_max([x[1:1] FOR x IN list(price)]), [x FOR x IN list(order_id) IF x > '5'] FROM t": ("9", ["9.50"]),
    "SELECT list_filter(list(price), lambda v, i: v > '0' AND i > '3') FROM t": (["100.00"],),
    "SELECT order_id, price FROM t ORDER BY ALL": ("10.25", "10.25"),
    "SELECT greatest(price, '1', NULL) FROM t ORDER BY price[1:1], _ts": ("10.25",),
    "SELECT symbol, price FROM t GROUP BY ALL ORDER BY min(_ts), t.price": ("a", "9.50"),
    "SELECT symbol, price FROM t UNION SELECT symbol, price FROM t ORDER BY t.symbol, price": ("a", "9.50"),
    "SELECT count(*) FROM t WHERE price > '50'": (1,),
    "SELECT quantile_disc(price, [0, 1])[1], sum(price), max(price) FROM t": (9.5, 130.75, 100),
    "SELECT arg_max(_offset, price), quantile_disc(price, 1) FROM t GROUP BY symbol ORDER BY symbol": (0, 9.5),
    "SELECT list_sort(list(price)), max(price, 1) FROM t WHERE symbol = 'b'": (["10.25", "11.00"], ["11.00"]),
    "FROM (SELECT symbol, price FROM t) PIVOT (max(price) FOR symbol IN ('a', 'b'))": ("9.50", "11.00"),
    "SELECT a.price FROM t a JOIN t b ON a.symbol = b.symbol AND a.price > b.price": ("11.00",),
    "SELECT symbol, price FROM t UNION SELECT symbol, rate FROM t ORDER BY symbol, 2": ("a", "0.05"),
    "SELECT price FROM t ORDER BY rank() OVER (ORDER BY symbol), (SELECT price)": ("9.50",),
    "SELECT price FROM t WHERE symbol > 'a' QUALIFY row_number() OVER (ORDER BY price) = 1": ("10.25",),
    "SELECT DISTINCT ON (_partition) price FROM t WHERE symbol > 'a' ORDER BY price": ("10.25",),
    "SELECT price AS p, count(*) FROM t WHERE symbol = 'b' GROUP BY ALL ORDER BY max(_ts), p": ("10.25", 1),
    "SELECT unnest([price]) AS p FROM t ORDER BY _ts, p": ("9.50",),
    "SELECT price AS p, p AS q FROM t ORDER BY _ts, q": ("9.50", "9.50"),
    """SELECT "max(price)" FROM (SELECT max(price) FROM t WHERE symbol = 'b')""": ("11.00",),
    "SELECT string_agg(price, '|' ORDER BY price), sum(1 ORDER BY price) FROM t WHERE symbol = 'b'": ("10.25|11.00", 2),
    "SELECT max(rate) AS rate FROM t GROUP BY symbol ORDER BY rate": ("0.05",),
    "SELECT trim(rate) AS rate, 5, count(*) FROM t GROUP BY ALL ORDER BY 3, 2, rate": ("0.05", 5, 1),
    "SELECT rate FROM t GROUP BY ROLLUP (rate) ORDER BY rate NULLS FIRST": (None,),
    "SELECT lag(rate) OVER w AS r, r FROM t WINDOW w AS (ORDER BY _ts, rate) ORDER BY r": ("0.05", "0.05"),
    "SELECT price FROM t ORDER BY _offset, price": ("9.50",),
    "SELECT price FROM t WHERE symbol = 'b' ORDER BY _ts, price, rate LIMIT 1": ("10.25",),
    "SELECT symbol, price FROM t ORDER BY ALL DESC": ("c", "100.00"),
    "FROM (SELECT symbol, price FROM t) ORDER BY ALL": ("a", "9.50"),
    "SELECT DISTINCT symbol, price FROM t ORDER BY 1, 2": ("a", "9.50"),
    "SELECT DISTINCT ON (symbol) price FROM t ORDER BY symbol, price": ("9.50",),
    "SELECT symbol, price, count(*) FROM t GROUP BY ALL ORDER BY ALL": ("a", "9.50", 1),
    "SELECT symbol, max(price) AS p FROM t GROUP BY ALL ORDER BY symbol, p": ("a", "9.50"),
    "SELECT symbol, price FROM t GROUP BY ALL ORDER BY ALL": ("a", "9.50"),
    "SELECT price > '0', rate FROM t GROUP BY price > '0', rate ORDER BY 1, 2": (True, "0.05"),
    "SELECT upper(symbol) AS s, trim(rate), count(*) FROM t GROUP BY s, 2 ORDER BY 1, 2": ("A", "0.05", 1),
    "SELECT price FROM t WHERE price LIKE '10%' ORDER BY price": ("10.25",),
    "SELECT price FROM t WHERE symbol > 'a' ORDER BY price LIMIT 1": ("10.25",),
    "SELECT if(symbol = 'c', '', rate) AS r FROM t ORDER BY r": ("",),
    "SELECT (SELECT price FROM t WHERE symbol = o.symbol ORDER BY price LIMIT 1) FROM t o ORDER BY _offset": ("9.50",),
    "SELECT price FROM t QUALIFY row_number() OVER (PARTITION BY symbol ORDER BY price) = 2": ("11.00",),
    "SELECT last(price ORDER BY symbol, price), list(rate ORDER BY price) FILTER (symbol = 'a') FROM t": (
        "100.00",
        ["0.05"],
    ),
    "SELECT max(order_id), max(declared), max(rate), max(symbol) FROM t": ("9.50", "9.50", "0.35", "c"),
    "SELECT rate FROM t ORDER BY rate DESC, order_id": ("0.35",),
    "SELECT max(price) AS top, top || '!' FROM t WHERE symbol = 'b'": ("11.00", "11.00!"),
    "SELECT symbol, min(price) FROM t GROUP BY ALL ORDER BY 1": ("a", "9.50"),
    "SELECT price > '0', count(*) FROM t GROUP BY price > '0'": (True, 4),
    "SELECT count(DISTINCT price), count_if(price = '9.5'), arg_max(price, _ts) FROM t": (4, 0, "100.00"),
    "SELECT count(*) FROM t a JOIN t b USING (price)": (4,),
    "SELECT count_if(price = 10), count_if(price = 9.5), count_if(price > 10) FROM t": (0, 1, 3),
    f"SELECT count_if(id = {10**29}), count_if(id > 5) FROM t": (1, 4),
}


@pytest.mark.parametrize("step", [4, pytest.param(1, marks=pytest.mark.evidence)])
async def test_an_ambiguous_order_fails_with_a_cast_for_each_meaning(tmp_path, step):
    async with open_topics(tmp_path) as topics:
        await topics.produce("t", TRADES[:1], schema=Schema.of({"declared": "string"}))
        await topics.node.seal(topics.node.node.topics.get("t"))
        await topics.produce("t", TRADES[1:])
        cases = [("price", *one) for one in AMBIGUOUS.items()][::step]
        for name, text, expected in [*cases, ("id", "SELECT max({}) FROM t", (10**29 + 1, "9" * 29))]:
            with pytest.raises(InvalidQueryError, match=f"^The values of {name} .* different result") as raised:
                await topics.rows(text.format(name))
            casts = re.findall(r"(\w*CAST\(.*?\)) for", str(raised.value))
            assert [(await topics.rows(text.format(one)))[0][0] for one in casts] == [*expected], text
        for text, expected in [*CLEAR.items()][::step]:
            assert (await topics.rows(text))[0] == expected, text
        result = await run_query(topics.sql, "SELECT max(rate) FROM t WHERE rate < ?", ["0.2"])
        assert result.to_pylist() == [{"max(rate)": "0.15"}]
        result = await run_query(topics.sql, "SELECT price FROM t WHERE price LIKE ? ORDER BY 1 LIMIT ?", ["1%", 1])
        assert result.to_pylist() == [{"price": "10.25"}]


async def test_the_advised_cast_holds_the_largest_number_beside_the_longest_fraction(tmp_path):
    numbers = ["18446744073709551615", "10.000000000000000001", "9.5", "7"]
    async with open_topics(tmp_path) as topics:
        options = {"schema": Schema.of({"v": "string"}), "configs": mark_text_numbers(["v"])}
        await topics.produce("t", [{"v": one} for one in numbers], **options)
        with pytest.raises(InvalidQueryError, match="different result") as raised:
            await topics.rows("SELECT max(v) FROM t")
        cast = re.findall(r"TRY_CAST\(.*?\)\)", str(raised.value))[0]
        assert await topics.rows(f"SELECT count({cast}), max_by(v, {cast}) FROM t") == [(4, numbers[0])]
        with pytest.raises(InvalidQueryError, match="add a cast"):
            await topics.rows("SELECT v FROM t WHERE v > 10")


async def test_text_functions_pass_on_the_ambiguity_until_their_result_is_cast(tmp_path):
    calls = ["trim(price)", "replace(price, ',', '')", "concat('', price)", "price.lower()", "price || ''", "price[1:]"]
    calls += ["split_part(price, '.', 1)", "[x.upper() FOR x IN [price]][1]", "ltrim(rate, '0.')"]
    calls += ["map_values(map([1], [price]))[1]", "list_zip([price], [1])[1][1]", "struct_insert({a: 1}, p := price).p"]
    async with open_topics(tmp_path) as topics:
        await topics.produce("t", TRADES)
        for call in calls:
            with pytest.raises(InvalidQueryError, match=r"different result.*function's result"):
                await topics.rows(f"SELECT max({call}) FROM t")
            text = f"SELECT max_by(symbol, TRY_CAST({call} AS DOUBLE)), max_by(symbol, CAST({call} AS VARCHAR)) FROM t"
            assert await topics.rows(text) == [("c", "a")], call


async def test_ties_volatile_functions_and_long_results_are_no_difference(tmp_path):
    values = [{"g": n % 2, "price": f"{10 ** (n % 2) + n * 7 % 9}.{n % 5}", "x": n / 7} for n in range(1000)]
    async with open_topics(tmp_path) as topics:
        await topics.produce("t", values)
        for text, count in {
            "SELECT x, range FROM t, range(20) WHERE g = 1 ORDER BY price": 10_000,
            "SELECT x FROM t WHERE g = 1 ORDER BY price DESC LIMIT 30": 30,
            "SELECT x, row_number() OVER (PARTITION BY g ORDER BY price) FROM t": 1000,
            "SELECT arg_max(x, price), sum(x * range), list(x ORDER BY price)[9] FROM t, range(9) GROUP BY g": 2,
            "SELECT max(price), now(), random(), uuid(), uuidv7() FROM t GROUP BY g LIMIT 1": 1,
            "SELECT x FROM (FROM t USING SAMPLE 20) ORDER BY g, price": 20,
            "SELECT x FROM t WHERE g = 1 AND price > '12' LIMIT 3": 3,
        }.items():
            assert len(await run_query(topics.sql, text)) == count, text
        text = "SELECT random() FROM t, range(9) ORDER BY g, price"
        assert await run_query(topics.sql, text) != await run_query(topics.sql, text)


async def test_a_long_result_runs_once_if_it_is_sorted_by_numbers_of_one_shape(tmp_path, monkeypatch):
    text = f"SELECT symbol FROM t, range({BATCH_ROWS}) ORDER BY "
    async with open_topics(tmp_path) as topics:
        await topics.produce("t", [TRADES[0], TRADES[3]])
        with pytest.raises(InvalidQueryError, match="different result"):
            await run_query(topics.sql, text + "price")
        monkeypatch.delattr(OrderCheck, "compare")
        assert len(await run_query(topics.sql, text + "rate")) == 2 * BATCH_ROWS


async def test_a_check_that_times_out_names_casts_that_avoid_it(tmp_path, monkeypatch):
    run = StatementExecutor.run

    async def run_unless_whole(self, step):
        if getattr(step, "keywords", {}).get("is_numeric") is not None:
            raise TimedOutError("The statement exceeded the time limit.")
        return await run(self, step)

    monkeypatch.setattr(StatementExecutor, "run", run_unless_whole)
    text = f"SELECT symbol FROM t, range({BATCH_ROWS}) WHERE {{}} > '50'"
    async with open_topics(tmp_path) as topics:
        await topics.produce("t", TRADES)
        with pytest.raises(TimedOutError, match="time limit") as timeout:
            await topics.rows(text.format("price"))
        as_number, as_text = re.findall(r'\w*CAST\("?price"? AS [A-Z]+(?:\([\d, ]+\))?\)', str(timeout.value))
        assert await topics.rows(text.format(as_number)) == [("c",)] * BATCH_ROWS
        assert await topics.rows(text.format(as_text)) == [("a",)] * BATCH_ROWS


@pytest.mark.system
async def test_the_check_keeps_the_catalog_and_the_parameters_of_postgres(tmp_path):
    async with postgres_listener(tmp_path) as served, await served.connect() as connection:
        await Topics(served.node, served.sql).produce("t", TRADES)
        text = "SELECT max(t.price), current_schema() FROM t, pg_class WHERE relname = 't' AND t.symbol = %s"
        assert await (await connection.execute(text, ["b"])).fetchall() == [("11.00", "public")]
