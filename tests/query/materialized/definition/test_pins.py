"""Only a change of a type, a path or a formula blocks a view, and a wider type does not."""

import pytest
from msgspec.structs import replace

from query.materialized.definition.pins import are_equivalent, is_only_widened
from query.materialized.definition.statements import parse_view_statement
from query.sql.binding.postgres.dialect import DIALECT, PostgresDialect
from sharding.services.alter_topic import TopicChanges, alter_topic
from tests.support.view_node import ANYONE, SUMS, view_node

pytestmark = pytest.mark.virtual_time


@pytest.mark.parametrize(
    ("pin", "other", "is_equivalent"),
    [
        ("n=long", "n=long lenient", True),
        ("n=double lenient", "n=double from n logical", True),
        ("n=double of com.acme.Row", "n=double of com.acme.Line", True),
        ("n=timestamp", "n=timestamp(ms)", True),
        ("c=double = a * 2, a=long lenient, value.format=line", "c=double = a * 2, a=long, value.format=line", True),
        ("a, b=long lenient", "a, b=long", True),
        ("n=long", "n=double", False),
        ("n=long", "", False),
        ("n=timestamp", "n=timestamp(s)", False),
        ("n=long from a.lenient", "n=long from a", False),
        ("n=long", "n=long, value.format=line", False),
        ("c=double = a * 2, a=long", "c=double = a * 3, a=long", False),
        ("c=double = a * 2, a=long", "c=double = a * 2, a=long from b", False),
    ],
)
def test_pins_are_compared_by_type_path_and_formula(pin, other, is_equivalent):
    assert are_equivalent({"n": pin}, {"n": other}) == are_equivalent({"n": other}, {"n": pin}) == is_equivalent


async def test_a_view_continues_with_a_pin_or_a_schema_that_has_the_word_lenient(tmp_path):
    async with view_node(tmp_path) as one:
        await one.define(SUMS)
        definition = one.make_context().definition
        stored = replace(definition, pins=definition.pins | {"n": "n=long lenient"}, version=2)
        await one.node.materialized.replace(one.node.topics.get("v").topic_id.bytes, stored)
        for second, declaration in enumerate(["long", "long lenient", "long logical"]):
            await one.node.topic_admin.set_topic_configs("t", {"schema": f'{{"n": "{declaration}"}}'})
            await one.write((1_000 * second, 1), (1_000 * second, {"n": "2"}))
            await one.close_before(1_000 * second + 1_000)
            await one.catch_up()
        assert await one.rows() == [(0, 3), (1_000, 3), (2_000, 3)]


async def test_a_view_follows_a_declared_double_unless_its_division_would_stop_truncating(tmp_path):
    dialect = PostgresDialect("", {DIALECT: "postgresql"})
    async with view_node(tmp_path) as one:
        for name, value in {"plain": "n", "halves": "n / 2"}.items():
            statement = parse_view_statement(f"CREATE MATERIALIZED VIEW {name} AS SELECT _ts, {value} AS r FROM t")
            await one.views.execute(statement, ANYONE, dialect)
        await alter_topic(one.node, "t", TopicChanges(schema={"n": "double"}))
        definitions = one.node.materialized.list_definitions()
        assert [name for name, definition in definitions.items() if is_only_widened(one.node, definition)] == ["plain"]
