"""Readers other than SQL get the first fraction of an attribute that a materialized view has guessed as a `long`."""

import asyncio
from contextlib import nullcontext
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from cep.engine.pins import TopicSource
from gateway.http.app import build_app
from gateway.kafka.apis import alter_configs, describe_configs
from gateway.kafka.configs import TOPIC as TOPIC_RESOURCE
from gateway.wire.messages.alter_configs import AlterableConfig, AlterConfigsResource
from query.materialized.definition.replacements import follow_widening
from sharding.services.alter_topic import TopicChanges, alter_topic
from sharding.topics.configs import GUESSED, WIDENED
from tests.query.materialized.definition.test_declarations import compute, group, produce
from tests.support.asgi import Client
from tests.support.view_node import view_node

pytestmark = pytest.mark.virtual_time

TOPIC = "/api/v1/topics/p"


async def guess_longs(one):
    await produce(one, {"q": 3, "id": 1}, {"q": 4, "id": 2})
    await one.define(group("sum(q) AS r, max(id) AS top"))
    return Client(build_app(one.node, is_ready=bool, render_metrics=bytes, now_ms=one.node.now_ms, history=one.history))


@pytest.mark.parametrize(
    ("route", "query", "column", "expected"),
    [
        ("aggregate", "agg=sum(q)", "sum(q)", [9.5]),
        ("events", "columns=q&where=q<3", "q", [2.5]),
        ("latest", "by=_key&columns=q", "q", [2.5]),
    ],
)
async def test_an_http_query_gets_the_first_fraction(tmp_path, route, query, column, expected):
    async with view_node(tmp_path) as one:
        client = await guess_longs(one)
        await one.write((2, {"q": 2.5}), topic="p")
        response = await client.get(f"{TOPIC}/{route}", f"{query}&format=json&strict=true")
        assert [row[column] for row in response.json()["rows"]] == expected


async def test_a_follower_gets_the_first_fraction(tmp_path):
    async with view_node(tmp_path) as one:
        client = await guess_longs(one)
        following = asyncio.create_task(client.get(f"{TOPIC}/events", "follow=true&columns=q"))
        await one.time.until(lambda: len(client.last.rows) == 2)
        await one.write((2, {"q": 2.5}), topic="p")
        await one.time.until(lambda: len(client.last.rows) == 3)
        client.disconnect()
        assert [row["q"] for row in (await one.wait(following)).rows] == [3, 4, 2.5]


async def test_a_window_query_gets_the_first_fraction(tmp_path):
    agg = "sum(q)"
    async with view_node(tmp_path) as one:
        client = await guess_longs(one)
        await one.write((2, {"q": 2.5}), topic="p")
        response = await client.post("/api/v1/queries", {"topic": "p", "windows": {"tumbling": "1h"}, "agg": agg})
        assert [row[agg] for row in response.rows] == [9.5]


async def test_an_app_pins_a_summed_guess_as_a_double_until_the_user_declares_it(tmp_path, monkeypatch):
    def list_types():
        context = SimpleNamespace(node=one.node, server=SimpleNamespace(registry=None))
        return TopicSource.from_configs(describe_configs._describe_source("p", context)).declarations

    monkeypatch.setattr(describe_configs, "check_topic", Mock())
    async with view_node(tmp_path) as one:
        await guess_longs(one)
        assert list_types() == {"q": "double", "id": "long"}
        await alter_topic(one.node, "p", TopicChanges(schema={"q": "long"}))
        assert list_types() == {"q": "long", "id": "long"}


@pytest.fixture
def replace_configs(monkeypatch):
    """Return a function that handles AlterConfigs for the topic `p`."""

    async def replace(one, configs):
        entries = [AlterableConfig(name, value) for name, value in configs.items()]
        resource = AlterConfigsResource(TOPIC_RESOURCE, "p", entries)
        await alter_configs._replace(resource, (), SimpleNamespace(node=one.node), is_dry_run=False)

    monkeypatch.setattr(alter_configs, "check_topic", Mock())
    monkeypatch.setattr(alter_configs, "audited", Mock(return_value=nullcontext()))
    return replace


@pytest.mark.parametrize("is_only_schema", [False, True])
async def test_settings_that_were_read_before_a_widening_do_not_undo_it(tmp_path, replace_configs, is_only_schema):
    async with view_node(tmp_path) as one:
        await guess_longs(one)
        reads = []
        for value in ({"q": 2.5, "id": 1}, {"q": 1, "id": 2.5}):
            reads.append(one.node.topics.get("p").configs)
            await one.write((2, value), topic="p")
            await one.query("SELECT sum(q), max(id) FROM p")

        for stale in reads:
            sent = {name: text for name, text in stale.items() if name.startswith("lateness") or name == "schema"}
            await replace_configs(one, {**(sent if is_only_schema else stale), "segment.ms": "60000"})
            topic = one.node.topics.get("p")
            assert topic.schema.declared() == {"q": "double", "id": "double"}
            assert topic.configs[GUESSED] == topic.configs[WIDENED] == '["id","q"]'
            assert topic.configs["segment.ms"] == "60000"
        assert await follow_widening(one.node, one.sql, "v", one.make_context().definition)
        assert await compute(one, "r, top") == [(10.5, 2.5)]

        await alter_topic(one.node, "p", TopicChanges(schema={"id": "long"}))
        topic = one.node.topics.get("p")
        assert (topic.schema.declared()["id"], topic.configs[WIDENED]) == ("long", '["q"]')


async def test_a_widening_that_overtakes_a_write_of_the_settings_stays(tmp_path, monkeypatch, replace_configs):
    async def widen_first(*arguments, **options):
        monkeypatch.setattr(admin, "_apply_configs", apply_configs)
        assert await one.query("SELECT sum(q) FROM p") == [(9.5,)]
        return await apply_configs(*arguments, **options)

    async with view_node(tmp_path) as one:
        await guess_longs(one)
        await one.write((2, {"q": 2.5}), topic="p")
        admin = one.node.topic_admin
        apply_configs = admin._apply_configs
        monkeypatch.setattr(admin, "_apply_configs", widen_first)
        await replace_configs(one, one.node.topics.get("p").configs)
        assert one.node.topics.get("p").schema.declared() == {"q": "double", "id": "long"}


async def test_the_setting_schema_can_narrow_a_guess_that_has_always_been_a_double(tmp_path, replace_configs):
    async with view_node(tmp_path) as one:
        await produce(one, {"q": 0.5})
        await one.define(group("sum(q) AS r"))
        await replace_configs(one, {**one.node.topics.get("p").configs, "schema": '{"q": "long"}'})
        topic = one.node.topics.get("p")
        assert (topic.schema.declared(), topic.configs.get(GUESSED)) == ({"q": "long"}, None)
