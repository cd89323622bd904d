"""Attributes are bound to the registry's schemas when they are declared, and queries warn where they are not."""

import asyncio
import json
import shlex
from unittest.mock import AsyncMock

import pytest

from cep.engine.pins import TopicSource, list_fillable
from gateway.registry.writer_schemas import BuiltInSchemas
from sharding.api.topics import NewTopic
from sharding.errors import SchemaUnavailableError
from sharding.streams import missing_schemas, schema_lookup
from sharding.streams.runs import merger
from sharding.streams.runs.historic_splits import HistoricSplit
from sharding.topics.configs import parse_topic_schema
from store.errors import RegistryAwayError
from store.model import source_configs
from store.model.events import ALL_TIME, Record, TimeRange
from store.model.queries import AggregateQuery, Function, Measure
from store.model.schema import Schema
from tests.gateway.registry.test_decoding import T0, append_final, open_node
from tests.support.built_in_registry import RegistryClient, record_schema
from tests.support.node_cluster import node_cluster
from tests.support.old_runs import seal_old_runs, to_format_7
from tests.support.partitions import append_with_retry
from tests.support.polling import until_true
from tests.support.registry_fixtures import prefix

OLD = record_schema(id="long")
NEW = record_schema(id="long", n={"type": "long", "default": 5})


async def total(client, topic="t", span=ALL_TIME, attribute="n"):
    query = AggregateQuery(measures=[Measure(Function.SUM, attribute)], span=span)
    result = await client.node.streams.get(topic).aggregate(query)
    return result.table[f"sum({attribute})"][0].as_py(), [*result.meta.warnings]


async def create(client, name, **members):
    response = await client.send("POST", "/api/v1/topics", {"name": name, "partitions": 1, **members})
    assert response.status == 201, response.body
    return response.json()


async def append(client, name, *values):
    node, records = client.node, [Record(at, T0, str(at).encode(), one) for at, one in enumerate(values)]
    await append_with_retry(lambda: node.partitions.get(node.topics.get(name), 0), records, node.now_ms)


async def apply_command(client, warning):
    key, declaration = shlex.split(warning.command)[-1].split("=")
    return await client.call("PATCH", f"/api/v1/topics/{warning.topic}", {"schema": {key: declaration}})


async def test_only_a_declaration_changes_stored_rows_and_a_query_warns_about_its_own_range(tmp_path, monkeypatch):
    async with open_node(tmp_path, monkeypatch) as client:
        old_id = await client.register("t-value", OLD)
        await append_final(client, prefix(old_id) + b"\x02")
        await client.node.streams.get("t").seal()
        new_id = await client.register("t-value", NEW)
        await append_final(client, prefix(new_id) + b"\x02\x04")
        found, (warning,) = await total(client)
        assert (found, warning.cause) == (2, f"the field is absent in schema {old_id}, and n in schema {new_id}")
        assert await total(client, span=TimeRange(first_ms=T0 + 1)) == (2, [])

        described = await apply_command(client, warning)
        assert await total(client) == (7, [])
        # Released clients parse these.
        assert described["declarations"] == json.loads(described["configs"]["schema"]) == {"n": "long"}
        assert described["bindings"] == {"n": "long of R default 5"}
        await client.register("t-value", record_schema(id="long", n={"type": "long", "default": 6}))
    async with open_node(tmp_path, monkeypatch, is_new=False) as client:
        await client.node.shard_access.catalog_barrier()
        await client.node.leaders.wait_until_created("t")
        assert await total(client) == (7, [])
        await client.call("PATCH", "/api/v1/topics/t", {"schema": {"n": "long"}})
        assert await total(client) == (8, [])


async def test_a_query_warns_about_a_run_that_was_sealed_before_its_schema_arrived(tmp_path, monkeypatch):
    is_sealed, fetch = asyncio.Event(), BuiltInSchemas.fetch

    async def fetch_after_seal(schemas, schema_id):
        await is_sealed.wait()
        return await fetch(schemas, schema_id)

    monkeypatch.setattr(BuiltInSchemas, "fetch", fetch_after_seal)
    monkeypatch.setattr(schema_lookup, "BUILT_IN_WAIT_S", 0.01)
    monkeypatch.setattr(schema_lookup, "WAIT_S", 0)
    monkeypatch.setattr(merger, "_find_newest_outdated", lambda *_, **__: None)
    async with open_node(tmp_path, monkeypatch) as client:
        old_id = await client.register("t-value", OLD)
        await append_final(client, prefix(old_id) + b"\x02")
        stream = client.node.streams.get("t")
        await stream.seal()
        is_sealed.set()
        new_id = await client.register("t-value", NEW)
        await append_final(client, prefix(new_id) + b"\x02\x04")
        found, (warning,) = await total(client)
        assert (found, warning.cause) == (2, f"the field is absent in schema {old_id}, and n in schema {new_id}")
        assert await total(client, span=TimeRange(first_ms=T0 + 1)) == (2, [])
        assert [one.missing_schemas for one in stream._local.history.published] == [[old_id]]


async def test_new_attributes_are_bound_to_the_subject_and_to_the_records(tmp_path, monkeypatch):
    async with open_node(tmp_path, monkeypatch) as client:
        await client.register("created-value", NEW)
        assert (await create(client, "created", schema={"n": "long"}))["bindings"] == {"n": "long of R default 5"}
        ids = [await client.register("R", one) for one in (OLD, NEW)]
        values = prefix(ids[0]) + b"\x02", prefix(ids[1]) + b"\x02\x04"
        await create(client, "plain")
        await append(client, "plain", *values)
        await client.call("PATCH", "/api/v1/topics/plain", {"schema": {"n": "long"}})
        assert await total(client, "plain") == (7, [])

        await create(client, "compacted", schema={"n": "long"}, configs={"cleanup.policy": "compact"})
        await append(client, "compacted", *values)
        found, (warning,) = await total(client, "compacted")
        await apply_command(client, warning)
        assert (found, await total(client, "compacted")) == (2, (7, []))


async def test_the_first_query_has_the_values_of_a_new_version(tmp_path, monkeypatch):
    monkeypatch.setattr(schema_lookup, "WAIT_S", 0)
    async with open_node(tmp_path, monkeypatch) as client:
        await create(client, "compacted", schema={"n": "long"}, configs={"cleanup.policy": "compact"})
        for name in ("t", "compacted"):
            for version in (1, 2):
                schema = record_schema(n={"type": "long", "doc": f"{name} {version}"})
                await append(client, name, prefix(await client.register(f"{name}-value", schema)) + b"\x02")
                assert await total(client, name) == (version, [])


async def test_a_query_fails_instead_of_reading_null_if_the_schema_does_not_arrive(tmp_path, monkeypatch):
    monkeypatch.setattr(schema_lookup, "BUILT_IN_WAIT_S", 0)
    monkeypatch.setattr(schema_lookup, "WAIT_S", 0)
    monkeypatch.setattr(missing_schemas, "WAIT_S", 0)
    monkeypatch.setattr(BuiltInSchemas, "fetch", lambda *_: asyncio.Event().wait())
    async with open_node(tmp_path, monkeypatch) as client:
        schema_id = await client.register("t-value", NEW)
        await append(client, "t", prefix(schema_id) + b"\x02\x04")
        with pytest.raises(SchemaUnavailableError, match=str(schema_id)):
            await total(client)


@pytest.mark.parametrize("is_compacted", [True, False], ids=["compacted", "new attribute of a run"])
async def test_a_query_that_decodes_records_fails_while_the_registry_has_no_leader(tmp_path, monkeypatch, is_compacted):
    monkeypatch.setattr(schema_lookup, "RETRY_S", 0.02)
    async with open_node(tmp_path, monkeypatch) as client:
        await create(client, "c", configs={"cleanup.policy": "compact" if is_compacted else "delete"})
        schema_id = await client.register("R", NEW)
        with monkeypatch.context() as outage:
            outage.setattr(BuiltInSchemas, "has_schema", lambda *_: False)
            outage.setattr(BuiltInSchemas, "catch_up", AsyncMock(side_effect=RegistryAwayError("it has no leader")))
            await append(client, "c", prefix(schema_id) + b"\x02\x04")
            if not is_compacted:
                await client.call("POST", "/api/v1/topics/c/ticks", {"watermark": T0})
                await client.node.streams.get("c").seal()
            await client.call("PATCH", "/api/v1/topics/c", {"schema": {"n": "long"}})
            with pytest.raises(SchemaUnavailableError, match=f"{schema_id}.*no leader"):
                await total(client, "c")
            response = await client.send("GET", "/api/v1/topics/c/events?columns=n")
            assert (response.status, str(schema_id).encode() in response.body) == (503, True)
            await client.node.topic_admin.set_topic_configs("c", {"schema.ids.skipped": str(schema_id)})
            assert (await total(client, "c"))[0] is None
        await until_true(lambda: schema_id in client.node.time.schemas.registered.kinds)
        assert (await total(client, "c"))[0] == 2


async def test_runs_from_before_format_8_are_rewritten_with_their_writers(tmp_path, monkeypatch):
    async with open_node(tmp_path, monkeypatch) as client:
        services, ids = client.node.time, [await client.register("t-value", one) for one in (OLD, NEW)]
        history = services.topics.by_id[topic_id := client.node.topics.get("t").topic_id.bytes].history
        with monkeypatch.context() as before_format_8:
            seal_old_runs(before_format_8, to_format_7)
            before_format_8.setattr(HistoricSplit, "predates_writers", lambda _: False)
            await append_final(client, prefix(ids[0]) + b"\x02")
            await client.node.streams.get("t").seal()
            assert history.published[0].writers == []
        await append_final(client, prefix(ids[1]) + b"\x02\x04")
        await client.node.streams.get("t").seal()
        await until_true(lambda: not services.sealer.is_busy(topic_id))
        await services.run_merges.check()
        await until_true(
            lambda: [one for split in history.published for one in split.writers] == [(False, one, "R") for one in ids]
        )
        assert len((await total(client))[1]) == 1


@pytest.mark.virtual_time
async def test_a_node_without_the_topic_binds_and_warns_like_its_replica():
    async with node_cluster(3) as cluster:
        holder, other = (RegistryClient(cluster[one].assembly) for one in (1, 3))
        await holder.node.topic_admin.create_topic(NewTopic(name="t", replicas=[[1]], schema=Schema.of({"n": "long"})))
        ids = [await other.register("R", one) for one in (OLD, NEW)]
        await append(holder, "t", prefix(ids[0]) + b"\x02", prefix(ids[1]) + b"\x02\x04")
        found, (warning,) = await total(holder)
        assert await total(other) == (found, [warning]) == (2, [warning])
        snapshot = await other.node.streams.get("t").take_snapshot(ALL_TIME)
        assert await snapshot.find_warnings(["n"]) == [warning]
        await other.call("PATCH", "/api/v1/topics/t", {"schema": {"n": "long"}})
        await holder.node.shard_access.catalog_barrier()
        assert await total(holder) == await total(other) == (7, [])


def test_an_app_fills_in_a_bound_field_that_its_records_lack():
    configs = {source_configs.TOPIC_ID: "id", source_configs.REGISTRY_URL: "url"}
    configs |= {
        source_configs.BINDING_PREFIX + "n": "long of R default 5",
        source_configs.ATTRIBUTE_PREFIX + "n": "long",
    }
    schema = TopicSource.from_configs(configs).schema
    assert (schema.declared(), list_fillable(schema)) == ({"n": "long of R default 5"}, ["n"])


def test_a_binding_lapses_when_the_setting_schema_declares_another_field():
    bindings = {"schema.bindings": '{"n": "long of R number 1"}'}
    texts = {"long as m": "long of R number 1 as m", "long from m": "long from m"}
    for text, expected in texts.items():
        assert parse_topic_schema({"schema": json.dumps({"n": text}), **bindings}).declared() == {"n": expected}
