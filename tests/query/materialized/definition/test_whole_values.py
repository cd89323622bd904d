"""A widening keeps the results of whole values, or the view warns. The reference is plain DuckDB with a `BIGINT`."""

import asyncio
import re
from unittest.mock import patch

import duckdb
import pytest
from msgspec.structs import replace

from query.materialized.definition.replacements import follow_widening
from query.materialized.definition.statements import parse_view_statement
from query.sql.binding.postgres.dialect import DIALECT, PostgresDialect
from sharding.api.widened_inputs import WidenedInputs, format_note, parse_note
from sharding.backups.materialized import restore_definition, save_view
from store.model.timestamps import format_timestamp_ms
from tests.query.materialized.definition.test_declarations import group, produce
from tests.support.tiers import sampled
from tests.support.view_node import ANYONE, START_MS, view_node

pytestmark = pytest.mark.virtual_time

PRICES = [21, 27, -27, -3, 0, 10**15 + 7, None]
ROW_FORMS = [
    "price // 10 * 10", "divide(price, 4)", "100 // (abs(price) + 1)", "price.divide(4)", "coalesce(price, 1) // qty",
    "price::VARCHAR", "TRY_CAST(-price AS TEXT)", "'EUR ' || price", "price || '/' || qty || '/' || price // 2",
    "(price // 10)::VARCHAR", "concat(price, '-', qty)", "concat_ws('-', qty, price)", "price.concat('x')",
    "format('{} of {:04d}', qty, coalesce(price // 1, 0)::BIGINT)", "format('{}', price)", "printf('%s!', price || '')",
    "to_json(price)::VARCHAR", "json_object('p', price, 'q', qty)::VARCHAR", "(price::JSON)::VARCHAR",
    "md5(price::VARCHAR)", "(hash(price) % 1000)::BIGINT", "(hash(price // 10) % 1000)::BIGINT",
    "list_transform([price], lambda x: x // 10)[1]", "length(price::VARCHAR)", "c0 || '+'",
    "(price / 2)::VARCHAR", "price::DOUBLE // 10", "price // 2.5", "price.abs() // 10",
    "price::VARIANT::VARCHAR", "cast_to_type(price, 'a')",
]  # fmt: skip
WINDOW_FORMS = [
    "sum(price) // count(*)", "sum(price // 10)", "max(price)::VARCHAR", "'sum ' || sum(price)",
    "string_agg(price, ',' ORDER BY price)", "count(*) FILTER (price // 10 = 2)", "(hash(sum(price)) % 1000)::BIGINT",
    "avg(price) // 2", "arg_max(qty::VARCHAR, price)",
]  # fmt: skip


def name_all(forms):
    return ", ".join(f"{form} AS c{at}" for at, form in enumerate(forms))


def ask_duckdb(items):
    rows = ", ".join(
        f"({at}, {'NULL' if price is None else price}::BIGINT, 3::BIGINT)" for at, price in enumerate(PRICES)
    )
    with duckdb.connect() as connection:
        return connection.sql(f"SELECT {items} FROM (VALUES {rows}) AS p(n, price, qty)").fetchall()


async def start(one):
    await produce(one, *({"price": price, "qty": 3, "paid": "2023-11-14T00:00:00.000123456Z"} for price in PRICES))


async def sell(one, second, *names):
    """Write the whole prices once more, and let some views compute them."""
    events = ((second * 1_000 + at, {"price": price, "qty": 3}) for at, price in enumerate(PRICES))
    await one.write(*events, topic="p")
    await one.close_before(second * 1_000 + 1_000, "p")
    for name in names:
        await one.catch_up(name)


async def widen(one, second, *names, field="price", topic="p"):
    await one.write((second * 1_000, {"s": "k", "price": 1, "qty": 3, field: 9.5}), topic=topic)
    await one.query(f"SELECT sum({field}) FROM {topic}")
    for name in names:
        assert await follow_widening(one.node, one.sql, name, one.make_context(name).definition)


def select_second(second, columns, name="v"):
    first, end = (format_timestamp_ms(START_MS + 1_000 * at) for at in (second, second + 1))
    return f"""SELECT {columns} FROM "{name}" WHERE _ts >= '{first}' AND _ts < '{end}'"""


async def read(one, second, columns="r", name="v"):
    return await one.query(f"{select_second(second, columns, name)} ORDER BY _ts")


async def list_warnings(one, text):
    result = await one.sql.query(text, (), None)
    await result.batches.aclose()
    return {warning.code: warning for warning in result.meta.warnings}


@pytest.mark.parametrize("forms", [ROW_FORMS, WINDOW_FORMS], ids=["rows", "windows"])
async def test_whole_values_keep_the_results_that_duckdb_gives_integers(tmp_path, forms):
    items = name_all(forms)
    columns = ", ".join(f"c{at}" for at in range(len(forms)))
    query = f"SELECT _ts, {items} FROM p" if forms is ROW_FORMS else group(items)
    expected = ask_duckdb(items)
    async with view_node(tmp_path) as one:
        await start(one)
        await one.define(query)
        await widen(one, 1, "v")
        await sell(one, 2)
        assert await read(one, 2, columns, "v.__current") == expected
        await one.catch_up()
        assert await read(one, 2, columns) == expected

        await widen(one, 3, "v", field="qty")
        template = one.make_context().definition.query.template
        await one.define(query)
        assert one.make_context().definition.query.template == template
        await sell(one, 4, "v")
        assert await read(one, 4, columns) == expected
        assert await one.list_problems("FROM v") == []


async def test_a_fraction_joins_its_band_and_other_statements_keep_the_meaning_of_a_double(tmp_path):
    query = group("price // 10 * 10 AS r, count(*) AS n, max(price || '') AS label") + " HAVING r BETWEEN 0 AND 20"
    keyed = "SELECT _ts, (price // 10)::VARCHAR AS _key, 1 AS r FROM p WHERE price // 10 = 2"
    async with view_node(tmp_path) as one:
        await start(one)
        await one.define(query)
        await one.define(keyed, "keyed")
        await widen(one, 1, "v", "keyed")
        await one.define("SELECT _ts, price // 10 AS r FROM p WHERE price = 27", "later")
        await one.define("SELECT _ts, price // 10 AS r FROM p WHERE price = 27", "later")
        await sell(one, 2, "v", "keyed", "later")
        assert await read(one, 1, "r, n, label") == [(0, 1, "9.5")]
        assert sorted(await read(one, 2, "r, n, label")) == [(0, 2, "0"), (20, 2, "27")]
        assert await read(one, 2, "_key", "keyed") == [(b"2",), (b"2",)]
        assert await read(one, 2, name="later") == [(2.7,)]
        assert await one.query("SELECT DISTINCT price // 10, price::VARCHAR FROM p WHERE price = 27") == [(2.7, "27.0")]


async def test_an_unaffected_view_keeps_its_template(tmp_path):
    forms = [
        "sum(price)", "sum(price / 2)::VARCHAR", "max(qty // 2)", "max(price::BIGINT // 2)", "max(price)::BIGINT || ''",
        "arg_max('a' || qty, price)", "max({'p': price, 's': 'a'}).s", "len(list(price) || list(price))",
        "median(price)::VARCHAR", "string_agg(qty, ',' ORDER BY price)", "max(if(price > 3, 'a', 'b'))",
        "bool_or(paid > _ts)",
    ]  # fmt: skip
    async with view_node(tmp_path) as one:
        await start(one)
        await one.define(group(name_all(forms)))
        template = one.make_context().definition.query.template
        await widen(one, 1, "v")
        assert one.make_context().definition.query.template == template


@pytest.mark.parametrize(
    "form",
    sampled(
        [
            "to_json(list(price ORDER BY price))::VARCHAR",
            "string_agg(DISTINCT price, ',' ORDER BY price)",
            "max((price * 1.10)::VARCHAR)",
            "list_aggregate(list(price ORDER BY price), 'string_agg')",
            "max(format('{} {:.1f}', coalesce(price, 0), qty / 2))",
            "length(json_group_array(price)::VARCHAR)",
        ],
        quick_count=1,
    ),
)
async def test_another_form_warns_from_the_widening_on_until_its_cast_is_written(tmp_path, form):
    async with view_node(tmp_path) as one:
        await start(one)
        await one.define(group(f"{form} AS r"))
        await one.define(group("max(r) AS r", "v"), "w")
        await sell(one, 1, "v", "w")
        await widen(one, 2, "v")
        assert "view_widened_input" in await list_warnings(one, select_second(2, "r", "v.__current"))
        await sell(one, 3, "v", "w")
        assert await list_warnings(one, select_second(1, "r")) == {}
        warning = (await list_warnings(one, select_second(3, "r")))["view_widened_input"]
        assert warning.affects_result
        assert "view_faulty_input" in await list_warnings(one, select_second(3, "r", "w"))

        as_long, as_double = re.findall(r"CAST\(price AS \w+\)", warning.message)
        await one.define(group(f"{form.replace('price', as_long)} AS r"))
        await sell(one, 4, "v")
        assert await read(one, 4) == ask_duckdb(form)
        await one.define(group(f"{form.replace('price', as_double)} AS r"))
        await sell(one, 5, "v")
        for second in (4, 5):
            assert await list_warnings(one, select_second(second, "r")) == {}
        assert [*await list_warnings(one, select_second(3, "r"))] == ["view_faulty_input"]


@pytest.mark.parametrize("name", sampled(["postgresql", "duckdb"], quick_count=1))
async def test_both_dialects_keep_their_results_in_a_cascade(tmp_path, name):
    dialect = PostgresDialect("", {DIALECT: name, "TimeZone": "Europe/Berlin"})
    forms = [
        "price / 10", "price / (qty + 1)", "price // 10", "price::text", "'EUR ' || price", "concat(price, 'x')",
        "to_json(price)::text", "price / 4.0", "price::numeric / 4", "price::double precision / qty",
    ]  # fmt: skip
    columns = ", ".join(f"c{at}" for at in range(len(forms)))
    queries = {
        "v": f"SELECT _ts, price, qty, {name_all(forms)} FROM p WHERE price < 100",
        "w": f"SELECT _ts, {name_all(forms)} FROM v",
    }
    async with view_node(tmp_path) as one:
        await start(one)
        for view, query in queries.items():
            await one.views.execute(
                parse_view_statement(f"CREATE MATERIALIZED VIEW {view} AS {query}"), ANYONE, dialect
            )
        await sell(one, 1, "v", "w")
        await widen(one, 2, "v")
        await sell(one, 3, "v", "w")
        for view in queries:
            assert await read(one, 3, columns, view) == await read(one, 1, columns, view)
            assert await one.list_problems(f"FROM {view}") == []


async def test_a_widened_column_of_a_lookup_table_keeps_its_results(tmp_path):
    async with view_node(tmp_path) as one:
        await produce(one, {"qty": 3, "price": 7.0 / 2})
        await produce(one, {"s": "other", "qty": 4, "price": 27}, topic="z", configs={"cleanup.policy": "compact"})
        await one.define('SELECT p._ts, z.price // 10 AS r, p.price // 2 AS own FROM p JOIN "z.__latest" z USING (qty)')
        await widen(one, 1, "v", topic="z")
        await one.write((2_000, {"qty": 4, "price": 3}), topic="p")
        await one.close_before(3_000, "p")
        await one.catch_up()
        assert await read(one, 2, "r, own") == [(2, 1.5)]


async def test_a_measure_keeps_its_results_and_text_inside_a_pattern_warns(tmp_path):
    def match(items, measure):
        return (
            f"SELECT _ts, {items} AS r FROM p MATCH_RECOGNIZE (ORDER BY _ts MEASURES LAST(_ts) AS _ts, {measure} AS m"
            " AFTER MATCH SKIP TO NEXT ROW PATTERN (A) WITHIN INTERVAL 1 second DEFINE A AS A.price = 27)"
        )

    async with view_node(tmp_path) as one:
        await start(one)
        await one.define(match("m // 10 || ''", "A.price"))
        await one.define(match("m", "'EUR ' || A.price"), "inside")
        await widen(one, 1, "v", "inside")
        await one.catch_up("inside")
        assert "view_widened_input" in await list_warnings(one, "FROM inside")
        await one.define(match("m", "'EUR ' || CAST(A.price AS BIGINT)"), "inside")
        await sell(one, 2, "v", "inside")
        for name, text in {"v": "2", "inside": "EUR 27"}.items():
            assert await read(one, 2, name=name) == [(text,)]
            assert await list_warnings(one, select_second(2, "r", name)) == {}


async def test_a_restored_view_keeps_its_results_although_a_backup_has_no_sql(tmp_path):
    query = "SELECT _ts, price // 10 AS r FROM p WHERE price = 27"
    async with view_node(tmp_path) as one:
        await start(one)
        await one.define(query)
        await widen(one, 1, "v")
        before = one.make_context().definition
        saved = save_view("v", {"v": before}, await one.position(), 0)
        assert saved.query.template == format_note(WidenedInputs({"": ("price",)}))
        restored = replace(restore_definition(saved, before.source_id, before.owner), version=before.version + 1)
        await one.node.materialized.replace(one.node.topics.get("v").topic_id.bytes, restored)
        await one.define(query)
        await sell(one, 2, "v")
        assert await read(one, 2) == [(2,)]


def test_a_note_is_one_comment_and_an_invalid_one_counts_as_none():
    inputs = WidenedInputs({"": ("a\nb",), "z": ("ü\r",)}, ("a\nb",))
    note = format_note(inputs)
    assert len(note.splitlines()) == 1
    assert parse_note(f"{note}SELECT 1") == inputs
    assert parse_note(note.replace("[", "{")) == parse_note(f"SELECT '\n{note}'") == WidenedInputs()


async def test_the_current_rows_of_a_cascade_wait_until_its_last_view_has_widened(tmp_path):
    async with view_node(tmp_path) as one:
        await start(one)
        await one.define("SELECT _ts, price FROM p")
        await one.define("SELECT _ts, price FROM v", "w")
        before = one.make_context("w").definition
        with patch("query.materialized.definition.replacements.widen_dependents"):
            await widen(one, 1, "v")
        current = asyncio.create_task(list_warnings(one, 'FROM "w.__current"'))
        await one.query("FROM v.__current")
        assert await follow_widening(one.node, one.sql, "w", before)
        assert await current == {}
