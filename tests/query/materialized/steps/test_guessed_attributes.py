"""CREATE MATERIALIZED VIEW changes no result. The reference is a twin topic whose fields stay undeclared."""

import random
from decimal import Decimal

import pytest

from query.checks import guess_losses
from query.materialized.definition.replacements import follow_widening
from query.materialized.definition.statements import parse_view_statement
from query.materialized.errors import BlockedError, WidenedError
from query.sql.binding.postgres.dialect import DIALECT, PostgresDialect
from sharding.errors import InvalidConfigError
from sharding.services.alter_topic import TopicChanges, alter_topic
from sharding.topics.configs import GUESSED, SUMMED
from sharding.topics.guessed_attributes import list_guessed
from store.errors import InvalidQueryError
from store.model.events import Record
from tests.query.materialized.definition.test_declarations import compute, group, produce, run_remedy
from tests.query.sql.passes.test_record_texts import write
from tests.support.tiers import sampled
from tests.support.view_node import ANYONE, START_MS, view_node

pytestmark = pytest.mark.virtual_time

BIG = 2**53 + 1
FORMS = [
    "({} + {})", "({} - {})", "({} * {})", "({} / (abs({}) + 1))", "({} % (abs({}) + 1))", "coalesce({}, {})",
    "greatest({}, {})", "(CASE WHEN qty > 5 THEN {} ELSE {} END)", "({}::BIGINT / 2 + {})", "(round({}) - {})",
]  # fmt: skip


def generate_number(rng, depth):
    if not depth:
        return rng.choice(["qty", "qty", "box.n", "price", "10", "3"])
    return rng.choice(FORMS).format(generate_number(rng, depth - 1), generate_number(rng, rng.randrange(depth)))


async def select(one, text, dialect=None):
    result = await one.sql.query(text, (), None, dialect=dialect)
    return [tuple(row.values()) async for batch in result.batches for row in batch.to_pylist()]


def get_declared(one, topic="p"):
    return one.node.topics.get(topic).schema.declared()


@pytest.mark.parametrize("name", sampled(["postgresql", "duckdb"], quick_count=1))
async def test_statements_have_the_same_values_before_and_after_create_and_in_the_view(tmp_path, name):
    rng = random.Random(136)
    dialect = PostgresDialect("", {DIALECT: name})
    values = [{"qty": rng.randrange(20), "box": {"n": rng.randrange(-9, 9)}, "price": at / 4} for at in range(12)]
    numbers = ["qty", "qty / 10", "qty // 10", *(generate_number(rng, rng.randint(1, 2)) for _ in range(12))]
    # The dialect `postgresql` rejects the text of a numeric quotient.
    spelled = [number for number in numbers if name == "duckdb" or "/" not in number]
    items = [*(f"sum({number})" for number in numbers), *(f"max('pack of ' || {number})" for number in spelled)]
    columns = ", ".join(f"{item} AS c{at}" for at, item in enumerate(items))
    names = ", ".join(f"c{at}" for at in range(len(items)))
    query = f"SELECT date_trunc('second', _ts) AS began, qty / 10 AS size, {columns} FROM p GROUP BY 1, 2"
    statements = [
        f"SELECT size, {names} FROM ({query}) AS rows ORDER BY size",
        f"SELECT {', '.join(f'({number})::VARCHAR' for number in spelled)} FROM p ORDER BY _offset",
        "SELECT sum(qty) / count(*), max(qty) / 4 FROM p WHERE qty / 2 > 1",
        "SELECT half FROM (SELECT qty AS own FROM p) AS inner_rows, LATERAL (SELECT own / 2 AS half) AS l ORDER BY 1",
    ]
    async with view_node(tmp_path) as one:
        await produce(one, *values)
        before = [await select(one, text, dialect) for text in statements]
        await one.views.execute(parse_view_statement(f"CREATE MATERIALIZED VIEW v AS {query}"), ANYONE, dialect)
        assert [await select(one, text, dialect) for text in statements] == before
        await compute(one, "size")
        stored = await select(one, f"SELECT size, {names} FROM v ORDER BY size")
        # A view stores a decimal as a double.
        expected = [[float(value) if isinstance(value, Decimal) else value for value in row] for row in before[0]]
        assert [list(row) for row in stored] == [pytest.approx(row) for row in expected]


@pytest.mark.parametrize("case", sampled([(2.5, True), (BIG, False), (1e30, False)], quick_count=1))
async def test_other_statements_keep_later_values_without_a_step(tmp_path, case):
    later, is_dropped = case
    async with view_node(tmp_path) as one:
        for topic in ("p", "twin"):
            await produce(one, {"a": 3}, topic=topic)
        await one.define(group("sum(a) AS r"))
        if is_dropped:
            await one.execute("DROP MATERIALIZED VIEW v")
        for topic in ("p", "twin"):
            await one.write((5, {"a": later}), topic=topic)
        for text in ("SELECT a FROM {} ORDER BY _offset", "SELECT a::VARCHAR FROM {} WHERE a <> 3"):
            assert await one.query(text.format("p")) == await one.query(text.format("twin"))
        assert await one.list_problems("SELECT sum(a) FROM p") == []


@pytest.mark.parametrize("is_queried", sampled([True, False], quick_count=1))
async def test_a_first_fraction_widens_a_view_and_its_cascade(tmp_path, is_queried):
    async def wait_for_rows(end_ms):
        await one.close_before(end_ms, "p")
        for _ in range(600):
            if (await one.position("w")).complete_before_ms >= START_MS + end_ms:
                return
            deadline_ms = one.node.now_ms() + 200
            await one.time.until(lambda deadline_ms=deadline_ms: one.node.now_ms() >= deadline_ms)
        raise AssertionError(await one.query("SELECT * FROM information_schema.materialized_views"))

    async with view_node(tmp_path) as one:
        await produce(one, {"a": 3, "b": {"c": 1}, "whole": 7})
        await one.define(group("sum(a) AS r, sum(b.c) AS c, sum(whole) AS whole"))
        await one.define(group("sum(r + c) AS r", "v"), "w")
        one.views.scheduler.start()
        await wait_for_rows(1_000)
        await one.write((1_000, {"a": 2.5, "b": {"c": 0.25}, "whole": 1}), topic="p")
        if is_queried:
            assert await one.wait(one.query('SELECT r FROM "w.__current" ORDER BY _ts')) == [(4,), (2.75,)]
        await wait_for_rows(2_000)
        assert await one.rows("r", "w") == [(0, 4), (1_000, 2.75)]
        assert get_declared(one) == {"a": "double", "b.c": "double from b.c", "whole": "long"}
        assert await one.list_problems("SELECT r FROM v") == []


async def test_a_fraction_in_a_lookup_table_or_beside_other_faults_widens_too(tmp_path):
    async with view_node(tmp_path) as one:
        await produce(one, {"id": 1, "a": 3})
        await produce(one, {"s": "k", "id": 1, "rate": 2}, topic="z", configs={"cleanup.policy": "compact"})
        await one.define('SELECT p._ts, a * rate AS r FROM p JOIN "z.__latest" USING (id)')
        await one.write((1, {"a": "many"}), topic="p")
        assert await one.list_problems("SELECT sum(a) FROM p") == [("mistyped", 1)]
        assert get_declared(one)["a"] == "long"
        await one.write((2, {"a": 0.5}), topic="p")
        assert await one.query("SELECT sum(a) FROM p") == [(3.5,)]
        await one.write((1, {"s": "k", "id": 1, "rate": 2.5}), topic="z")
        await one.close_before(1_000, "p")
        for _ in ("a", "rate"):
            with pytest.raises(WidenedError):
                await one.catch_up()
            assert await follow_widening(one.node, one.sql, "v", one.make_context().definition)
        await one.catch_up()
        assert await one.rows("r") == [(0, 7.5)]


@pytest.mark.parametrize("values", sampled([(0.5, BIG), (BIG, 0.5)], quick_count=1))
async def test_a_view_rounds_a_large_integer_only_with_the_consent_of_the_user(tmp_path, values):
    async with view_node(tmp_path) as one:
        await produce(one, {"a": values[0]})
        await one.define(query := group("max(a) AS r"))
        await one.write((1, {"a": values[1]}), topic="p")
        with pytest.raises(BlockedError, match="round") as caught:
            await compute(one)
        await run_remedy(one, caught.value)
        await one.define(query)
        assert await compute(one) == [(float(BIG),)]


async def test_a_statement_whose_types_were_announced_fails_once(tmp_path):
    async with view_node(tmp_path) as one:
        await produce(one, {"a": 1})
        await one.define(group("sum(a) AS r"))
        await one.write((1, {"a": 0.5}), topic="p")
        with pytest.raises(InvalidQueryError, match="double"):
            await one.sql.query("SELECT a FROM p", (), None, is_announced=True)
        assert await one.query("SELECT min(a) FROM p") == [(0.5,)]


async def test_a_time_in_text_reads_later_epoch_milliseconds(tmp_path):
    async with view_node(tmp_path) as one:
        await produce(one, {"a": "2023-11-14T00:00:00.120000Z"})
        await one.define(group("epoch_ms(max(a)) AS r"))
        await one.write((1, {"a": START_MS + 123}), topic="p")
        assert await one.list_problems("SELECT max(a) FROM p") == []
        assert await compute(one) == [(START_MS + 123,)]


@pytest.mark.parametrize(
    "case",
    sampled(
        [
            ("2023-11-14T00:00:00Z", "2023-11-14T00:00:00.000123Z", "epoch_ns(max(a))", 123_000),
            (START_MS // 1_000, START_MS // 1_000 + 0.000125, "round(max(a::DOUBLE) % 1 * 1e6)::BIGINT", 125),
            ("2023-11-14T00:00:00Z", "2023-11-14T00:00:00.000123456Z", "epoch_ns(max(a))", 123_456),
            ("2023-11-14T00:00:00.000001Z", "2023-11-14T00:00:00.000123456Z", "epoch_ns(max(a))", 123_456),
        ],
        quick_count=2,
    ),
)
async def test_a_finer_time_warns_and_blocks_until_the_remedy_keeps_its_digits(tmp_path, case):
    first, later, measure, fraction = case
    async with view_node(tmp_path) as one:
        await produce(one, {"a": first})
        await one.define(group("epoch_ns(max(a)) % 1000000000 AS r"))
        await one.write((1, {"a": later}), topic="p")
        assert await one.list_problems("SELECT max(a) FROM p") == [("mistyped", 1)]
        assert await one.list_problems("SELECT count(*) FROM p") == []
        with pytest.raises(BlockedError, match="cuts") as caught:
            await compute(one)
        await run_remedy(one, str(caught.value).split("`")[1])
        await one.define(group(f"{measure} % 1000000000 AS r"))
        assert await compute(one) == [(fraction,)]


async def test_a_rounded_integer_warns_queries_and_blocks_a_lookup_until_it_is_overwritten(tmp_path):
    async with view_node(tmp_path) as one:
        await produce(one, {"id": 1})
        await produce(one, {"s": "k", "id": 1, "rate": 0.5}, topic="z", configs={"cleanup.policy": "compact"})
        await one.define('SELECT p._ts, rate AS r FROM p JOIN "z.__latest" USING (id)')
        await one.write((1, {"s": "k", "id": 1, "rate": BIG}), topic="z")
        statements = ['SELECT max(rate) FROM "z.__latest"', 'SELECT mode(rate) FROM "z.__latest"']
        for text in statements:
            assert await one.list_problems(text) == [("mistyped", 1)]
        with pytest.raises(BlockedError, match=str(BIG)):
            await compute(one)
        await one.write((2, {"s": "k", "id": 1, "rate": 2**60}), topic="z")
        for text in statements:
            assert await one.list_problems(text) == []
        assert await compute(one) == [(2**60,)]


async def test_a_widened_view_keeps_its_cast_of_keys_and_its_options(tmp_path):
    query = "SELECT _ts, _key, _key::VARCHAR AS id, a FROM p"
    async with view_node(tmp_path) as one:
        await produce(one, {"a": 1})
        await one.define(query)
        await one.define(query.replace("FROM p", "FROM v"), "cascade")
        before = dict(one.node.materialized.list_definitions())
        await write(one, "p", [Record(0, START_MS + 1, "Köln".encode(), b'{"a": 0.5}')])
        assert await one.query("SELECT sum(a) FROM p") == [(1.5,)]
        for name in ("v", "cascade"):
            assert await follow_widening(one.node, one.sql, name, before[name])
            assert await compute(one, "id, a", name=name) == [("", 1), ("Köln", 0.5)]
            after = one.node.materialized.list_definitions()[name]
            assert after.pins.keys() == before[name].pins.keys()
            for option in ("text", "owner", "owner_host", "delay_ms", "source_id"):
                assert getattr(after, option) == getattr(before[name], option)


async def test_only_a_view_that_names_a_field_in_another_case_blocks_once_both_occur(tmp_path):
    async with view_node(tmp_path) as one:
        await produce(one, {"X": 10})
        await one.define("SELECT _ts, x AS r FROM p")
        await one.define("SELECT _ts, X AS r FROM p", "exact")
        assert await compute(one) == [(10,)]
        await one.write((5, {"x": 1, "X": 50}), topic="p")
        await one.catch_up("exact")
        assert await one.rows("r", "exact") == [(0, 10), (5, 50)]
        with pytest.raises(BlockedError) as caught:
            await one.catch_up()
        await run_remedy(one, str(caught.value).replace("NAME", "small"), "long")
        await one.define("SELECT _ts, small AS r FROM p")
        await one.catch_up()
        assert await one.rows("r") == [(0, 10), (5, 1)]


async def test_a_declaration_of_the_user_ends_the_guess(tmp_path):
    def get_guessed():
        return list_guessed(one.node.topics.get("p").configs)

    dialect = PostgresDialect("", {DIALECT: "postgresql"})
    async with view_node(tmp_path) as one:
        await produce(one, {"a": 3, "b": 3, "c": 3, "d": 3})
        await one.define(group("sum(a + b + c + d) AS r"))
        await alter_topic(one.node, "p", TopicChanges(schema={"a": "long", "other": "string"}))
        assert await select(one, "SELECT a / 2, b / 2 FROM p", dialect) == [(1, 1.5)]
        await one.node.topic_admin.set_topic_configs("p", {"schema": '{"a": "long", "b": "double", "d": "long"}'})
        assert get_guessed() == ["d"]
        await one.write((1, {"a": 0.5}), topic="p")
        assert await one.list_problems("SELECT sum(a) FROM p") == [("mistyped", 1)]
        with pytest.raises(InvalidConfigError, match=GUESSED):
            await one.node.topic_admin.set_topic_configs("p", {GUESSED: "d"})
        await alter_topic(one.node, "p", TopicChanges(schema={"d": None}))
        assert not {GUESSED, SUMMED} & one.node.topics.get("p").configs.keys()


async def test_a_double_column_takes_the_sum_of_a_newly_guessed_long(tmp_path):
    async with view_node(tmp_path) as one:
        await produce(one, {"a": 0.5, "b": 2})
        await one.define(group("sum(a) AS r"))
        await one.define(group("sum(b) AS r"))
        assert await compute(one) == [(2,)]
        with pytest.raises(InvalidQueryError, match="from double to string"):
            await one.define(group("max(b::VARCHAR) AS r"))


async def test_the_notice_of_a_count_mentions_no_attribute(tmp_path):
    async with view_node(tmp_path) as one:
        await produce(one, {"a": 1})
        (notice,) = await one.define(group("count(*) AS r"))
        assert "stream" in notice.message
        assert "attribute" not in notice.message


async def test_the_times_of_a_run_are_checked_once_and_a_later_cut_is_still_found(tmp_path, monkeypatch):
    def check_times(decoder, scan, *rest):
        checked.extend(source for source in scan.sources if source.is_historic)
        return original(decoder, scan, *rest)

    async def seal():
        await one.wait(one.node.streams.get("p").seal(at_least_ms=START_MS + 1_000))

    checked, original = [], guess_losses._check_times
    monkeypatch.setattr(guess_losses, "_check_times", check_times)
    async with view_node(tmp_path) as one:
        await produce(one, {"a": "2026-01-05T09:30:00.123Z"})
        await one.define(group("max(a) AS r"))
        await seal()
        for _ in range(2):
            assert await one.list_problems("SELECT max(a) FROM p") == []
        assert len(checked) == 1
        await one.write((1, {"a": "2026-01-05T09:30:00.123456Z"}), topic="p")
        assert await one.list_problems("SELECT max(a) FROM p") == [("mistyped", 1)]
        await seal()
        for _ in range(2):
            assert await one.list_problems("SELECT max(a) FROM p") == [("mistyped", 1)]
