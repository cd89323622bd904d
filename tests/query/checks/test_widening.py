"""A long that Timesplit has chosen widens without a view, and says why if it does not."""

import json

import pytest

from query.checks.sealed_widening import SealedWidener
from query.checks.widening import explain_obstacle
from query.sql.binding.postgres.dialect import DIALECT, PostgresDialect
from sharding.services.alter_topic import TopicChanges, alter_topic
from sharding.topics.configs import GUESSED
from sharding.topics.guessed_attributes import list_guessed
from tests.query.materialized.steps.test_guessed_attributes import get_declared, select
from tests.support.view_node import START_MS, view_node

pytestmark = pytest.mark.virtual_time


async def guess(one, *keys, **changes):
    marks = {GUESSED: json.dumps(keys)}
    await alter_topic(one.node, "t", TopicChanges(configs=marks, schema=dict.fromkeys(keys, "long"), **changes))


async def test_a_change_adds_its_guesses_to_the_others_and_declares_the_rest(tmp_path):
    async with view_node(tmp_path) as one:
        await guess(one, "a", "b")
        await guess(one, "c")
        changes = TopicChanges(configs={GUESSED: '["d", "n"]'}, schema={"b": "long", "d": "long", "e": "long"})
        await alter_topic(one.node, "t", changes)
        assert list_guessed(one.node.topics.get("t").configs) == ["a", "c", "d"]


async def test_one_query_widens_several_attributes_and_the_operand_of_a_formula(tmp_path):
    async with view_node(tmp_path) as one:
        await guess(one, "a", "b", "c")
        await alter_topic(one.node, "t", TopicChanges(schema={"twice": "double = c * 2"}))
        await one.write((0, {"a": 1, "b": 1, "c": 1}), (1, {"a": 0.5, "b": "0.25", "c": 1.5}))
        assert await one.query("SELECT sum(a), sum(b), sum(twice) FROM t") == [(1.5, 1.25, 5)]


async def test_an_indexed_attribute_widens_and_keeps_its_index(tmp_path):
    async with view_node(tmp_path) as one:
        await guess(one, "n", indexes=["n"])
        await one.write((0, 1), (1, 0.5))
        assert await one.query("SELECT n FROM t WHERE n = 0.5") == [(0.5,)]
        assert await one.query("SELECT n FROM t WHERE n = 1") == [(1,)]
        assert list(one.node.topics.get("t").schema.indexes) == ["n"]


@pytest.mark.parametrize("values", [[2**53 + 1, 0.5], [2**63 + 1]])
async def test_an_attribute_that_cannot_widen_keeps_its_warning_with_the_reason(tmp_path, values):
    async with view_node(tmp_path) as one:
        await guess(one, "n")
        await one.write(*enumerate(values))
        result = await one.sql.query("SELECT max(n) FROM t", (), None)
        await result.batches.aclose()
        (warning,) = result.meta.warnings
        assert (warning.code, get_declared(one, "t")["n"]) == ("narrow_type", "long")
        assert "round" in warning.message
        assert warning.message.endswith(warning.command)
        assert explain_obstacle(one.node, warning) == warning


async def test_a_sealed_fraction_widens_its_attribute_without_a_query(tmp_path):
    async with view_node(tmp_path) as one:
        await guess(one, "n", "whole")
        widener = SealedWidener(one.node)
        widener.start()
        try:
            await one.write((0, {"n": 0.5, "whole": 1}))
            await one.wait(one.node.streams.get("t").seal(at_least_ms=START_MS + 1_000))
            await one.time.until(lambda: get_declared(one, "t")["n"] == "double")
        finally:
            await widener.close()
        assert get_declared(one, "t")["whole"] == "long"


async def test_a_cached_formula_follows_the_guesses_of_its_topic(tmp_path):
    async def divide():
        results = [await select(one, "SELECT max(n) / 2, sum(x) * 2 FROM t", dialect) for _ in range(3)]
        assert results == [results[0]] * 3
        return results[0][0][0]

    dialect = PostgresDialect("", {DIALECT: "postgresql"})
    async with view_node(tmp_path) as one:
        await one.write((0, {"n": 3, "x": 1}))
        assert await divide() == 1
        await guess(one, "n")
        assert await divide() == 1.5
        await alter_topic(one.node, "t", TopicChanges(schema={"n": "long"}))
        assert await divide() == 1
