"""Recovery on either side of edge sync, with a real sender. A survivor that is behind is an older copy of a node."""

import shutil
from contextlib import asynccontextmanager
from itertools import pairwise

import anyio
import pytest

from sharding.api.sources import Gap
from sharding.api.sync import SyncState
from sharding.api.topics import NewTopic
from sharding.services.inserts import Inserts
from sharding.streams.runs import seal_runner
from sharding.streams.stored_records import iter_records
from sharding.topics.batch_builder import NewRecord
from store.model.queries import EventsQuery
from store.records.event_rows import select_offsets
from tests.support.environments import merge_in_thread
from tests.support.sync_link import SyncLink
from tests.support.synced_nodes import SCHEMA, Cloud, Edge, make_destination, numbered
from tests.support.wired_nodes import WiredNodes
from tests.timesplit.offline.test_recover import get_topic, read_topic, recover, settle

STREAM = {"lateness.ms": "0", "idle.ms": "10", "tick.ms": "10", "sync.hold.ms": "0"}


class Survivor(WiredNodes):
    """Node 1 with the topic `t`, and the copies of its directory."""

    is_up = False

    def find_node(self):
        return self[1] if self.is_up else None

    async def boot(self):
        await self.start(1, members=f"1@{self.peers[1]}")
        await self.on_any(lambda node: node.shard_access.catalog_barrier())
        self.is_up = True

    async def halt(self):
        self.is_up = False
        await self.stop(1)

    async def keep_copy(self):
        await self.halt()
        shutil.copytree(self.data(1), self.folder / "copy")
        await self.boot()

    async def recover(self, *, older=(), lost=(), lost_folders=()):
        """Recover with the `older` shards from the copy and without the `lost` ones. They are "catalog" or "data"."""
        shard_ids = {"catalog": 0, "data": self[1].catalog.find_topic("t").shards[0]}
        await self.halt()
        for name in (*older, *lost):
            shutil.rmtree(self.data(1) / (path := f"shards/{shard_ids[name]}"))
            if name in older:
                shutil.copytree(self.folder / "copy" / path, self.data(1) / path)
        for pattern in lost_folders:
            (folder,) = self.data(1).glob(pattern.format(**shard_ids))
            shutil.rmtree(folder)
        report = get_topic(recover(self.data(1)))
        await self.boot()
        return report

    async def seal(self):
        await settle(self[1])
        assert await self[1].streams.get("t").seal() is not None

    async def values(self):
        return [one.value for one in await self.on_any(lambda node: read_topic(node, "t"))]


@pytest.fixture(autouse=True)
def _seal_in_threads(monkeypatch):
    monkeypatch.setattr(seal_runner, "merge_in_process", lambda job, _timeout_ms, **_: merge_in_thread(job))


@asynccontextmanager
async def survivor_with(folder, other, **environment):
    async with Survivor(folder) as survivor:
        survivor.environment = environment
        try:
            await other.start(1)
            await other.create()
            await survivor.boot()
            await survivor[1].topic_admin.create_topic(NewTopic(name="t", partitions=1, schema=SCHEMA, configs=STREAM))
            yield survivor
        finally:
            await other.close()


@asynccontextmanager
async def cloud_survivor(folder):
    edge = Edge(None, shards_per_node=1, balance_ms=0)
    async with survivor_with(folder, edge) as cloud:
        edge.link.get_node = cloud.find_node
        yield edge.running[0].node, cloud


@asynccontextmanager
async def edge_survivor(folder):
    cloud = Cloud(1, shards_per_node=1, balance_ms=0)
    async with survivor_with(folder, cloud, uplink=SyncLink(lambda: cloud.running[0].node)) as edge:
        yield edge, cloud


async def insert(node, first, end):
    inserts = Inserts(node, now_ms=node.now_ms, limiter=anyio.CapacityLimiter(1))
    rows = [NewRecord(value, timestamp_ms=1_000 + number) for number, value in enumerate(numbered(first, end), first)]
    for result in await inserts.insert(node.topics.get("t"), rows):
        assert not isinstance(result, Exception), result


async def deliver(node, first, end):
    """Insert records at the edge, and return its status once they are delivered or it has stopped."""
    await insert(node, first, end)
    return (await node.sync.wait("t", 60))[1]


async def resume(node):
    await node.sync.resume("t")
    is_delivered, status = await node.sync.wait("t", 60)
    assert is_delivered, status.problem
    return status


async def test_an_edge_sends_again_what_a_cloud_survivor_lacks(tmp_path):
    async with cloud_survivor(tmp_path) as (edge, cloud):
        await edge.sync.add("t", make_destination())
        await deliver(edge, 0, 2)
        await cloud.keep_copy()
        await deliver(edge, 2, 4)
        assert "plant" in "".join((await cloud.recover(older=["data"])).notes)
        assert (await deliver(edge, 4, 5)).state is SyncState.CAUGHT_UP
        assert await cloud.values() == numbered(0, 5)


async def test_a_source_that_the_surviving_catalog_lacks_keeps_its_position(tmp_path):
    async with cloud_survivor(tmp_path) as (edge, cloud):
        await cloud.keep_copy()
        await edge.sync.add("t", make_destination())
        await deliver(edge, 0, 2)
        assert "--owner" in "".join((await cloud.recover(older=["catalog"])).notes)
        assert (await deliver(edge, 2, 3)).state is SyncState.CAUGHT_UP
        assert await cloud.values() == numbered(0, 3)


@pytest.mark.parametrize("is_sealed", [False, True], ids=["lost partition", "log behind the sealed history"])
async def test_an_edge_diverges_if_its_position_does_not_fit_the_surviving_records(tmp_path, is_sealed):
    async with cloud_survivor(tmp_path) as (edge, cloud):
        await edge.sync.add("t", make_destination())
        await deliver(edge, 0, 2)
        await cloud.keep_copy()
        await deliver(edge, 2, 4)
        if is_sealed:
            await cloud.seal()
        report = await (cloud.recover(older=["data"]) if is_sealed else cloud.recover(lost=["data"]))
        assert "timesplit sync resume" in "".join(report.notes)
        assert (await deliver(edge, 4, 5)).state is SyncState.DIVERGED
        await resume(edge)
        result = await cloud[1].streams.get("t").events(EventsQuery(columns=["n"]))
        assert [n async for batch in result.batches for n in batch["n"].to_pylist()] == [*range(5)]


@pytest.mark.parametrize("has_runs", [True, False], ids=["missing packs", "lost split"])
async def test_a_loss_before_the_end_offset_names_the_source_and_repeats_no_record(tmp_path, has_runs):
    async with cloud_survivor(tmp_path) as (edge, cloud):
        await edge.sync.add("t", make_destination())
        for first in (0, 2):
            await deliver(edge, first, first + 2)
            await cloud.seal()
        assert not (await cloud.recover()).losses  # A recovery moves the log's records into packs.
        report = await cloud.recover(lost_folders=["packs/{data}", *([] if has_runs else ["topics/*/0"])])
        assert (report.sealed_events, "sources: plant." in report.losses[-1]) == (4 if has_runs else 2, True)
        status = await deliver(edge, 4, 5)
        assert (status.state, status.channels[0].gaps) == (SyncState.CAUGHT_UP, [])
        assert await cloud.values() == numbered(4, 5)


async def query_records(node, **fields):
    return [one async for page in iter_records(node.streams.get("t"), EventsQuery(**fields)) for one in page]


async def test_the_origin_headers_around_a_loss_show_which_offsets_to_copy_from_the_edge(tmp_path):
    async with cloud_survivor(tmp_path) as (edge, cloud):
        await edge.sync.add("t", make_destination())
        await deliver(edge, 0, 2)
        await cloud.seal()
        await deliver(edge, 2, 5)
        await cloud.recover()  # A recovery moves the log's records into packs.
        await deliver(edge, 5, 6)
        assert "sources: plant." in (await cloud.recover(lost_folders=["packs/{data}"])).losses[-1]
        origins = [dict(one.headers)["timesplit.source"] for one in await query_records(cloud[1])]
        offsets = [int(one.removeprefix(b"plant/0:")) for one in origins]
        (missing,) = [(before + 1, after) for before, after in pairwise(offsets) if after > before + 1]
        lost = await query_records(edge, conditions=select_offsets({0: range(*missing)}))
        inserts = Inserts(cloud[1], now_ms=cloud[1].now_ms, limiter=anyio.CapacityLimiter(1))
        rows = [NewRecord(one.value, timestamp_ms=one.timestamp_ms) for one in lost]
        await inserts.insert(cloud[1].topics.get("t"), rows)
        await deliver(edge, 6, 7)
        found = [(one.timestamp_ms, one.value) for one in await query_records(cloud[1])]
        assert found == [*enumerate(numbered(0, 7), 1_000)]


async def test_an_edge_survivor_that_has_everything_continues(tmp_path):
    async with edge_survivor(tmp_path) as (edge, cloud):
        await edge[1].sync.add("t", make_destination())
        await deliver(edge[1], 0, 2)
        assert "timesplit sync status t" in "".join((await edge.recover()).notes)
        assert (await deliver(edge[1], 2, 3)).state is SyncState.CAUGHT_UP
        assert cloud.values() == numbered(0, 3)


@pytest.mark.parametrize("damage", ["older", "lost"])
async def test_an_edge_survivor_diverges_instead_of_skipping_reused_offsets(tmp_path, damage):
    async with edge_survivor(tmp_path) as (edge, cloud):
        await insert(edge[1], 100, 102)
        await edge[1].sync.add("t", make_destination(), start="latest")
        await deliver(edge[1], 0, 2)
        await edge.keep_copy()
        await deliver(edge[1], 2, 4)
        await edge.recover(**{damage: ["data"]})
        assert (await deliver(edge[1], 4, 9)).state is SyncState.DIVERGED
        await resume(edge[1])
        assert cloud.values() == numbered(0, 9)


async def test_unsent_records_that_only_the_runs_of_an_edge_survivor_have_are_a_gap_until_it_starts_over(tmp_path):
    async with edge_survivor(tmp_path) as (edge, cloud):
        await edge[1].sync.add("t", make_destination())
        await deliver(edge[1], 0, 2)
        await edge[1].sync.pause("t")
        await edge.keep_copy()
        await insert(edge[1], 2, 4)
        await edge.seal()
        assert "offsets 2 to 3 cannot be synced" in "".join((await edge.recover(older=["data"])).losses)
        await insert(edge[1], 4, 5)
        assert (await resume(edge[1])).channels[0].gaps == [Gap(2, 4, "lost")]
        assert cloud.values() == numbered(0, 2) + numbered(4, 5)
        await edge[1].sync.remove("t")
        await edge[1].sync.add("t", make_destination())
        assert not (await edge[1].sync.wait("t", 60))[0]
        await resume(edge[1])
        assert sorted(cloud.values()) == numbered(0, 5)


async def test_a_destination_that_the_surviving_catalog_lacks_is_reported(tmp_path):
    async with edge_survivor(tmp_path) as (edge, _):
        await edge.keep_copy()
        await edge[1].sync.add("t", make_destination())
        await deliver(edge[1], 0, 1)
        assert "timesplit sync add t" in "".join((await edge.recover(older=["catalog"])).notes)
