"""Backups and erasures of topics that take part in edge sync, with a real sender."""

import asyncio
import json
from contextlib import asynccontextmanager

import pytest
from click.testing import CliRunner

from sharding.api.sources import Gap
from sharding.api.sync import SyncState
from sharding.api.topics import NewTopic
from sharding.cluster.sync_catalog import DestinationRecord
from store.index.tick_emission import ViewKind
from store.model.events import Record
from tests.support.backup_nodes import backup_nodes
from tests.support.node_cluster import wall_ms
from tests.support.partitions import append_with_retry
from tests.support.synced_nodes import Edge, make_destination, numbered
from tests.support.transactions import TransactionalProducer
from timesplit.backups import topic_loader
from timesplit.clients.node_client import ClientError
from timesplit.commands import erase, sources


@asynccontextmanager
async def synced(folder, size=1, **configs):
    async with backup_nodes(folder, size) as cloud:
        edge = Edge(cloud, shards_per_node=1, balance_ms=0)
        try:
            await edge.start(1)
            await edge.create()
            await cloud.create(partitions=2, **configs)
            await edge.add(linger_ms=60_000)
            yield edge, cloud
        finally:
            await edge.close()


async def deliver(edge, first, end):
    rows = [Record(at, wall_ms(), value, value) for at, value in enumerate(numbered(first, end))]
    await append_with_retry(lambda: edge.leader("t").partition("t", 0), rows, wall_ms)
    await edge.drain(timeout_s=60)


async def replace_with_backup(edge, cloud):
    await edge.sync.pause("t")
    await cloud.http("DELETE", "/topics/t")
    return await cloud.restore("t", "t")


async def catch_up(edge, first, end):
    await edge.sync.resume("t")
    await deliver(edge, first, end)


async def read_values(cloud, name="t"):
    return [row.value for _, _, rows in await cloud.read_log(name, 2) for row in rows]


@pytest.mark.parametrize(
    ("size", "configs"),
    [
        (1, {}),
        (1, {"cleanup_policy": "compact", "view_enabled": "false"}),
        pytest.param(3, {}, marks=pytest.mark.evidence),
    ],
)
async def test_an_edge_sends_again_exactly_what_came_after_an_incremental_backup(tmp_path, size, configs):
    async with synced(tmp_path, size, **configs) as (edge, cloud):
        for first in (0, 3):
            await deliver(edge, first, first + 3)
            await cloud.backup("t")
        await deliver(edge, 6, 9)
        assert "timesplit sources t" in (await replace_with_backup(edge, cloud)).notes[0]
        assert await read_values(cloud) == numbered(0, 6)
        await catch_up(edge, 9, 10)
        assert await read_values(cloud) == numbered(0, 10)
        (found,) = await cloud.node(1).sources.list_sources("t")
        assert (found.owner, found.delivered_count, found.gap_offset_count) == ("User:edge", 10, 0)


async def test_a_resume_repeats_nothing_after_the_topic_was_recreated_and_then_restored(tmp_path):
    async with synced(tmp_path) as (edge, cloud):
        await deliver(edge, 0, 3)
        await cloud.seal(cloud.node(1).topics.get("t"))
        await cloud.backup("t")
        await cloud.http("DELETE", "/topics/t")
        await cloud.create()
        await edge.until_stopped()
        await catch_up(edge, 3, 5)
        await cloud.http("DELETE", "/topics/t")
        await cloud.restore("t", "t")
        await edge.until_stopped()
        await catch_up(edge, 5, 6)
        assert await read_values(cloud) == numbered(0, 6)
        result = await asyncio.to_thread(CliRunner().invoke, sources.command, ["t", "--http", cloud.addresses[1][1]])
        assert result.output.splitlines()[-1].split()[:3] == ["plant", "3", "sent"]


async def test_a_restore_repeats_no_erased_record_and_reports_what_the_edge_no_longer_has(tmp_path):
    async with synced(tmp_path) as (edge, cloud):
        await deliver(edge, 0, 3)
        await cloud.node(1).erasures.erase("t", numbered(2, 3)[0])
        await cloud.backup("t")
        await deliver(edge, 3, 7)
        await edge.leader("t").partition("t", 0).raise_log_start(5)
        await replace_with_backup(edge, cloud)
        await catch_up(edge, 7, 8)
        assert await read_values(cloud) == numbered(0, 2) + numbered(5, 8)
        (found,) = await cloud.node(1).sources.list_sources("t")
        assert [*found.channels[0].gaps] == (await edge.status()).channels[0].gaps == [Gap(3, 5, "lost")]


async def test_a_backup_has_the_deliveries_behind_an_open_transaction(tmp_path):
    async with synced(tmp_path) as (edge, cloud):
        producer = TransactionalProducer(cloud.node(1), "writer")
        await producer.init()
        await producer.write(cloud.node(1).topics.get("t"), 0, [Record(0, wall_ms(), b"k", b"{}")], wall_ms())
        await deliver(edge, 0, 2)
        assert (await cloud.backup("t")).topics[0].partitions[0].end_offset == 3
        await replace_with_backup(edge, cloud)
        await catch_up(edge, 2, 3)
        assert await read_values(cloud) == numbered(0, 3)


async def test_a_copy_has_the_same_sources_and_results(tmp_path, monkeypatch):
    monkeypatch.setattr(topic_loader, "REQUEST_SOURCES_BYTES", 1)
    async with synced(tmp_path, lateness_ms="0", idle_ms="10", tick_ms="10", sync_hold_ms="0") as (edge, cloud):
        node = cloud.node(1)
        await deliver(edge, 0, 3)
        await edge.sync.pause("t")
        await cloud.settle(node.topics.get("t"))
        await cloud.seal(node.topics.get("t"))
        await cloud.configure("t", {"sync.hold.ms": "-1"})
        for name in ("retired", "waiting"):
            await node.sources.add("t", name, owner="User:ann")
        await node.sources.retire("t", "retired")
        await cloud.backup("t")
        assert "--retire" in (await cloud.restore("t", "copy")).notes[0]
        assert await node.sources.list_sources("copy") == await node.sources.list_sources("t")
        views = [await cloud.read(node.topics.get(name), ViewKind.TIME) for name in ("t", "copy")]
        assert views[0] == views[1]
        assert len(views[0]) == 3


async def test_sources_are_loaded_only_into_a_restoring_topic_and_only_once(tmp_path):
    async with synced(tmp_path) as (edge, cloud):
        await deliver(edge, 0, 1)
        (saved,) = (await cloud.http("GET", "/topics/t/backup/sources", partition=0))["sources"]
        await cloud.create("new", 1, restoring="true")

        async def load(name, one):
            await cloud.http("POST", f"/topics/{name}/restore/sources", {"partition": 0, "sources": [one]})

        def with_channel(**fields):
            return {**saved, "channels": [{**saved["channels"][0], **fields}]}

        for name, one, fact in [
            ("t", saved, "not being restored"),
            ("new", {**saved, "name": "a/b"}, "source name"),
            ("new", {**saved, "owner": ""}, "owner"),
            ("new", with_channel(token=""), "token"),
            ("new", with_channel(offset=-1), "offset"),
            ("new", with_channel(gaps=[{"start": 2, "end": 1, "cause": "lost"}]), "gap"),
            ("new", with_channel(gaps=[{"start": 1, "end": 2, "cause": "other"}]), "gap"),
        ]:
            with pytest.raises(ClientError, match=fact):
                await load(name, one)
        await load("new", saved)
        await load("new", {**with_channel(offset=9), "owner": "User:other"})
        assert (await cloud.http("GET", "/topics/new/backup/sources", partition=0))["sources"] == [saved]


async def test_a_restored_edge_topic_has_no_destination_and_the_restore_says_so(tmp_path):
    async with backup_nodes(tmp_path) as nodes:
        await nodes.node(1).topic_admin.create_topic(NewTopic(name="t", partitions=1))
        topic_id = nodes.node(1).topics.get("t").topic_id.bytes
        record = DestinationRecord(sync_id=b"sync", destination=make_destination(), is_paused=True)
        nodes.node(1).catalog.sync.destinations[topic_id] = record
        await nodes.backup("t")
        assert "timesplit sync add copy" in (await nodes.restore("t", "copy")).notes[0]
        assert nodes.node(1).sync.list_topics() == ["t"]


async def test_an_edge_that_first_delivered_after_the_backup_diverges(tmp_path):
    async with synced(tmp_path) as (edge, cloud):
        await cloud.create("earlier", 2)
        await cloud.backup("earlier")
        await deliver(edge, 0, 2)
        await cloud.http("DELETE", "/topics/t")
        await cloud.restore("earlier", "t")
        await append_with_retry(
            lambda: edge.leader("t").partition("t", 0), [Record(0, wall_ms(), b"k", b"{}")], wall_ms
        )
        assert (await edge.until_stopped()).state is SyncState.DIVERGED
        await catch_up(edge, 2, 3)
        assert await read_values(cloud) == [*numbered(0, 2), b"{}", *numbered(2, 3)]


async def test_erase_names_the_active_sources_that_are_behind_oldest_first(tmp_path):
    async with synced(tmp_path) as (edge, cloud):
        await deliver(edge, 0, 1)
        for name in ("retired", "unseen"):
            await cloud.node(1).sources.add("t", name)
        await cloud.node(1).sources.retire("t", "retired")

        async def run(*options):
            arguments = ["t", "--key", "k", "--no-wait", "--http", cloud.addresses[1][1], *options]
            return (
                await asyncio.to_thread(CliRunner().invoke, erase.command, arguments, catch_exceptions=False)
            ).output

        assert [one["name"] for one in json.loads(await run("--json"))["lagging_sources"]] == ["unseen", "plant"]
        printed = await run()
        assert all(fact in printed for fact in ("unseen", "plant", "timesplit erase", "timesplit sources t"))
