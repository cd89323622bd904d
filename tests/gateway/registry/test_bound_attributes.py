"""Bindings and the warnings about them last through merges, eviction, sync and restores."""

import pytest

from sharding.streams.runs.historic_splits import HistoricSplit
from store.model.events import ALL_TIME, Record, TimeRange
from tests.gateway.registry.test_decoding import T0
from tests.gateway.registry.test_schema_evolution import NEW, OLD, apply_command, create, total
from tests.sharding.streams.runs.test_tiering import short_pauses, wait_for_storage  # noqa: F401 - a fixture
from tests.sharding.sync.test_writer_schemas import open_sides
from tests.support.backup_nodes import backup_nodes
from tests.support.built_in_registry import RegistryClient, record_schema
from tests.support.memory_bucket import MemoryBucket
from tests.support.old_runs import seal_old_runs, to_format_7
from tests.support.partitions import append_with_retry
from tests.support.registry_fixtures import prefix
from tests.support.spread_cluster import spread_cluster

RENAMED = record_schema(id="long", m={"type": "long", "aliases": ["n"]})
CONFIGS = {"lateness.ms": "600000", "idle.ms": "600000"}


async def register_versions(client, subject):
    """Return a value of each version. Their `n` is absent, 2 and 30."""
    rests = {OLD: b"\x02", NEW: b"\x02\x04", RENAMED: b"\x02\x3c"}
    await client.call("PUT", f"/config/{subject}", {"compatibility": "NONE"})
    return [prefix(await client.register(subject, schema)) + rest for schema, rest in rests.items()]


async def seal_each(client, values):
    node, topic = client.node, client.node.topics.get("s")
    for at, value in enumerate(values):
        await append_with_retry(lambda: node.partitions.get(topic, 0), [Record(0, T0 + at, None, value)], node.now_ms)
        await client.call("POST", "/api/v1/topics/s/ticks", {"watermark": T0 + at})
        await node.streams.get("s").seal()


async def test_evicted_runs_from_before_format_8_warn_until_the_attribute_is_bound(tmp_path, monkeypatch):
    seal_old_runs(monkeypatch, to_format_7)
    # The merger would rewrite the runs before they are evicted.
    monkeypatch.setattr(HistoricSplit, "predates_writers", lambda _: False)
    async with spread_cluster(tmp_path, 1, MemoryBucket().settings()) as nodes:
        client = RegistryClient(nodes[1].assembly)
        configs = {**CONFIGS, "remote.storage.enable": "true", "local.retention.ms": "0"}
        await create(client, "s", schema={"n": "long"}, configs=configs)
        old, new, _ = await register_versions(client, "R")
        await seal_each(client, [old, new, new])
        await wait_for_storage(nodes, "remote", "remote", "uploaded")

        async def query(span=ALL_TIME):
            found, warnings = await total(client, "s", span)
            return found, [one for one in warnings if one.problem != "unchecked"]

        found, (warning,) = await query()
        assert (found, "absent in schema" in warning.cause) == (4, True)
        assert await query(TimeRange(first_ms=T0 + 1)) == (4, [])
        await apply_command(client, warning)
        assert await query() == (9, [])


async def test_a_merge_keeps_bound_values_and_the_writers_for_warnings(tmp_path):
    async with spread_cluster(tmp_path, 1) as nodes:
        client = RegistryClient(nodes[1].assembly)
        values = await register_versions(client, "s-value")
        declared = {"n": "long", "m": "long of R alias n"}
        await create(client, "s", schema=declared, configs=CONFIGS)
        await seal_each(client, values * 3 + values[:1])
        history = nodes.history(1, "s")
        await nodes.until(lambda: not nodes[1].services.sealer.is_busy(nodes.topic("s").topic_id.bytes))
        await nodes[1].services.run_merges.check()
        await nodes.until(lambda: len(history.splits[0].manifest.numbers) > 1)
        assert await total(client, "s") == (4 * 5 + 3 * 32, [])
        found, (warning,) = await total(client, "s", TimeRange(end_ms=T0 + 3), "m")
        assert (found, warning.attribute) == (32, "m")


@pytest.mark.virtual_time
@pytest.mark.parametrize("mode", ["copy", "replace"])
async def test_the_cloud_binds_to_the_schemas_of_an_edge(mode):
    async with open_sides(sync_schemas=mode) as (edge, cloud, at_edge, in_cloud):
        await in_cloud.call("PATCH", "/api/v1/topics/t", {"schema": {"n": "long"}})
        values = await register_versions(at_edge, "t-value")
        for one in values:
            await edge.append("t", one)
        await edge.drain()
        assert (cloud.values() == values) == (mode == "copy")
        found, (warning,) = await total(in_cloud)
        await apply_command(in_cloud, warning)
        assert (found, await total(in_cloud)) == (32, (37, []))
        await edge.append("t", values[0])
        await edge.drain()
        assert await total(in_cloud) == (42, [])


async def test_a_restore_keeps_bindings_and_adds_no_new_ones(tmp_path):
    async with backup_nodes(tmp_path / "old") as source, backup_nodes(tmp_path / "new", seed=1) as target:
        target.backup_storage = source.backup_storage
        client, restored = (RegistryClient(one[1].assembly) for one in (source, target))
        await create(client, "s", schema={"early": "long from n"}, configs=CONFIGS)
        values = await register_versions(client, "s-value")
        bindings = (await client.call("PATCH", "/api/v1/topics/s", {"schema": {"n": "long"}}))["bindings"]
        assert [*bindings] == ["n"]
        await seal_each(client, values[:2])
        await source.produce("s", 0, [Record(at, T0 + 9, None, one) for at, one in enumerate(values)])
        await client.register("s-value", record_schema(id="long", n={"type": "long", "default": 1_000}))
        await source.backup("s")
        await target.restore("s", "s")
        assert (await restored.get("/api/v1/topics/s"))["bindings"] == bindings
        assert await total(restored, "s") == (44, [])
        found, (warning,) = await total(restored, "s", attribute="early")
        assert (found, warning.attribute) == (34, "early")
