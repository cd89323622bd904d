"""With `history.replication`, each sealed split is stored on its own nodes."""

import shutil

import pytest

from sharding.cluster.catalog import HolderRecord
from sharding.cluster.catalog_commands import SetHolders
from sharding.errors import InvalidRequestError, NotLeaderError
from sharding.files.names import make_part_name
from sharding.files.registry import split_folder
from sharding.packs import compactor
from sharding.shards.disk_status import DiskStatus
from sharding.streams.runs import merger
from sharding.streams.runs.transfer import RunReplicator
from store.model.events import TimeRange
from store.model.queries import EventsQuery
from tests.support.file_collection import collect_files
from tests.support.query_cluster import SCHEMA
from tests.support.spread_cluster import COLUMNS, spread_cluster

pytestmark = pytest.mark.virtual_time


async def seal_splits(nodes, topic, count):
    for first_ms in range(1_000, 1_000 * count + 1, 1_000):
        await nodes.write("s", 10, first_ms - 200, first_ms + 1_000)
        await nodes.seal(topic)


async def wait_until_placed(nodes, copy_count):
    """Wait until each split has this many holders, and exactly those nodes store it."""

    def is_placed():
        catalog = nodes.running[0].node.catalog
        topic_id = catalog.find_topic("s").topic_id
        holders = {number: catalog.list_holders(topic_id, number) for number in catalog.get_manifests(topic_id)}
        return all(len(one) == copy_count for one in holders.values()) and all(
            nodes.list_stored_splits(one.node_id) == {number for number, ids in holders.items() if one.node_id in ids}
            for one in nodes.running
        )

    await nodes.until(is_placed, what=f"each split has {copy_count} copies")


@pytest.mark.system
async def test_splits_are_spread_merged_erased_and_gathered_without_changing_a_result(tmp_path):
    async with spread_cluster(tmp_path, 3) as nodes:
        topic = await nodes.create_on("s", [[1], [1]], schema=SCHEMA, history_replication="1")
        await seal_splits(nodes, topic, 9)
        await wait_until_placed(nodes, 1)
        assert all(2 <= len(nodes.list_stored_splits(one)) <= 4 for one in (1, 2, 3))
        described = await nodes.stream(2, "s").describe_splits()
        assert all(one.number in nodes.list_stored_splits(*one.holders) for one in described if one.state == "historic")
        await nodes.check_views("s")
        await nodes.check_queries("s")

        await nodes.erase_key("s", b"k3")
        await nodes.wait_until_erased("s")
        assert b"k3" not in nodes.list_stored_keys()
        merger, published = nodes[1].services.run_merges, nodes.history(1, "s").published
        merger._node.disk = DiskStatus(total_bytes=10 * sum(one.size_bytes for one in published))
        assert not await merger._choose_inputs(nodes[1].services.topics.get(topic.topic_id.bytes), published)
        merger._node.disk = DiskStatus(total_bytes=1 << 40)
        await merger.check()
        assert nodes.history(1, "s").published[0].numbers == range(8)
        await wait_until_placed(nodes, 1)
        await nodes.check_views("s")

        for text, copy_count in (("2", 2), ("-1", 1)):
            await nodes.node(1).topic_admin.set_topic_configs("s", {"history.replication": text})
            await nodes.run_manager()
            await wait_until_placed(nodes, copy_count)
            await nodes.check_queries("s")
        assert nodes.history(1, "s").is_whole


async def test_a_holder_keeps_its_copy_until_its_successor_has_one_and_cannot_be_removed(tmp_path, monkeypatch):
    async with spread_cluster(tmp_path, 3) as nodes:
        topic = await nodes.create_on("s", [[1]], schema=SCHEMA, history_replication="1")
        # Erasures search all nodes from the start, because a copy may arrive that is never published.
        assert topic.topic_id.bytes in nodes.node(1).catalog.holders
        await seal_splits(nodes, topic, 3)
        await wait_until_placed(nodes, 1)
        (number,), topic_id = nodes.list_stored_splits(3), topic.topic_id.bytes
        manifest = nodes.history(3, "s").find_published(number)

        async def fail(*_):
            raise OSError("The disk is full.")

        with monkeypatch.context() as patch:
            patch.setattr(RunReplicator, "_fetch_run", fail)
            command = SetHolders(topic_id, number, manifest.version, (3,), HolderRecord((2,), manifest.size_bytes))
            assert await nodes.node(1).shard_access.submit(0, command)
            await collect_files(nodes[3].services)
            assert nodes.list_stored_splits(3) == {number}
            await nodes.check_queries("s")
            # The new holder has no copy yet, so a backup gets the split's ticks from the former one.
            ticks = await nodes.node(1).backups.read_ticks("s", manifest.boundary.number)
            assert ticks[-1].tick == manifest.last_tick.number
        await wait_until_placed(nodes, 1)
        assert nodes.list_stored_splits(3) == set()

        # The files of an interrupted copy are deleted too.
        folder = split_folder(tmp_path / "node3" / "topics", topic_id, number)
        await nodes.until(lambda: not folder.exists())
        folder.mkdir(parents=True)
        for name in (manifest.runs[0].name, make_part_name(manifest.runs[0].name, manifest.runs[0].sha256)):
            (folder / name).write_bytes(b"partial")

        async def is_deleted():
            await collect_files(nodes[3].services)
            return not folder.exists()

        await nodes.wait_for(is_deleted, "the interrupted copy is deleted")

        held = nodes.list_stored_splits(2)
        await nodes.crash(2)
        with pytest.raises(NotLeaderError, match="sealed events"):
            await nodes.events(3, "s", EventsQuery(columns=COLUMNS))
        (other,) = (one for one in nodes.history(1, "s").published if one.number not in held)
        spans = [nodes.history(1, "s").find_published(one).span for one in held]
        time_ms = next(
            ms for ms in range(other.span.first_ms, other.span.end_ms) if not any(s.covers(ms) for s in spans)
        )
        query = EventsQuery(columns=COLUMNS, span=TimeRange(first_ms=time_ms, end_ms=time_ms + 1))
        assert await nodes._retry(lambda: nodes.events(3, "s", query)) == nodes.expect("s", query)
        assert nodes.node(1).catalog.list_held_topics(2) == ["s"]
        with pytest.raises(InvalidRequestError, match="drain 2"):
            await nodes.node(1).cluster_admin.remove_node(2)


async def test_a_split_that_no_node_has_is_left_out_of_merges(tmp_path, monkeypatch):
    monkeypatch.setattr(compactor, "MERGED_COUNT", 2)
    monkeypatch.setattr(merger, "MERGED_COUNT", 2)
    async with spread_cluster(tmp_path, 2) as nodes:
        topic = await nodes.create_on("s", [[1]], schema=SCHEMA, history_replication="1")
        await seal_splits(nodes, topic, 4)
        lost, services = nodes.history(1, "s").published[0], nodes[1].services
        # This has no effect if node 2 is the holder already.
        command = SetHolders(lost.topic_id, 0, lost.version, (1,), HolderRecord((2,), lost.size_bytes))
        await nodes.node(1).shard_access.submit(0, command)
        services.run_merges._node.disk = DiskStatus(total_bytes=1 << 40)
        await nodes.until(lambda: 0 not in nodes.list_stored_splits(1) and not services.sealer.is_busy(lost.topic_id))
        shutil.rmtree(split_folder(tmp_path / "node2" / "topics", lost.topic_id, 0))
        for _ in range(2):
            await services.run_merges.check()
        assert [[*one.numbers] for one in nodes.history(1, "s").published] == [[0], [1, 2], [3]]
