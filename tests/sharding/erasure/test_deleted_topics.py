"""An erasure ends only once the deleted topics, which may have had the key, have left every disk and the bucket."""

from unittest.mock import patch

import pytest

from sharding.api.topics import NewTopic
from sharding.erasure import dropped_partitions
from sharding.erasure.locations import deleted_topics
from sharding.shards.commands.splits import Drop
from sharding.shards.commands.table import encode
from store.model.events import Record
from tests.sharding.erasure.test_erasures import KEY, read_keys
from tests.sharding.erasure.test_erasures_on_nodes import write
from tests.sharding.erasure.test_former_replicas import shard_of
from tests.sharding.erasure.test_materialized_views import ADA, erase, fill, finish
from tests.sharding.erasure.test_remote_erasures import list_dirty, wait_for_status, wait_until_over
from tests.sharding.erasure.test_remote_erasures import write as write_evicted
from tests.sharding.packs.test_packer_on_nodes import PackingCluster
from tests.sharding.remote.pack_sites import EVICTED, pack_site, short_pauses  # noqa: F401 - a fixture
from tests.support import partitions
from tests.support.disk_bytes import files_with
from tests.support.live_files import list_files
from tests.support.services import pause_service, resume_service
from tests.support.view_node import view_node

pytestmark = pytest.mark.virtual_time


@pytest.fixture(autouse=True)
def short_polls(monkeypatch):
    for name in ("POLL_S", "IDLE_POLL_S", "RETRY_S"):
        monkeypatch.setattr(deleted_topics, name, 0.03)
    for name in ("POLL_S", "POLL_MAX_S", "RETRY_S"):
        monkeypatch.setattr(f"sharding.erasure.eraser.{name}", 0.03)


async def drop_views(one):
    for name in "av":
        await one.execute(f"DROP MATERIALIZED VIEW {name}")


@pytest.mark.parametrize("partition", [0, 200, 70_000])
def test_a_drop_is_found_across_any_chunk_boundary(tmp_path, monkeypatch, partition):
    monkeypatch.setattr(dropped_partitions, "CHUNK_BYTES", 32)
    topic_id = b"\n" * 16
    for padding in range(32):
        (tmp_path / dropped_partitions.segment_name(7)).write_bytes(
            b"".join([bytes(padding), *encode(Drop(topic_id, partition))])
        )
        assert dropped_partitions.search_log(tmp_path) == {topic_id: 7}


@pytest.mark.parametrize("is_restarted", [False, True])
@pytest.mark.real_time
async def test_views_that_were_dropped_before_the_erasure_leave_the_disk(tmp_path, is_restarted):
    async with view_node(tmp_path) as one:
        await fill(one)
        await one.wait(one.node.streams.get("v").seal())
        await drop_views(one)
        if not is_restarted:
            await erase(one, ADA)
            await finish(one)
            assert files_with(tmp_path, ADA.encode()) == []
            return
        for shard in one.node.shards.values():
            shard.save_checkpoint()
    async with view_node(tmp_path, one.time.clock) as one:
        await erase(one, ADA)
        await finish(one)
        assert files_with(tmp_path, ADA.encode()) == []


async def test_an_erasure_is_not_over_while_a_view_that_was_dropped_meanwhile_is_on_the_disk(tmp_path):
    async with view_node(tmp_path) as one:
        await fill(one)
        eraser, source_id = one.node.erasures.eraser, one.node.topics.get("t").topic_id.bytes
        visit_until = eraser._visit_until

        async def visit_source(jobs, end):
            await visit_until([job for job in jobs if job.topic_id == source_id], end)

        await pause_service("purge deleted topics")
        with patch.object(eraser, "_visit_until", visit_source):
            await erase(one, ADA)
            await finish(one, lambda found: all("materialized" in text for text in found.nodes[0].left))
            while any(job.topic_id == source_id for job in eraser._jobs.values()):
                await one.wait(eraser.run_pass())
            await drop_views(one)
            (found,) = await one.node.erasures.list_erasures("t")
            assert not found.is_over
            assert "deleted topics" in found.nodes[0].left[0]
        resume_service("purge deleted topics")
        await finish(one)
        assert files_with(tmp_path, ADA.encode()) == []


async def test_other_shards_are_purged_on_all_replicas_and_on_one_that_returns_later(tmp_path):
    cluster = PackingCluster(folder=tmp_path)
    try:
        await cluster.start(1, 2, 3)
        admin = cluster.node(1).topic_admin
        topic = await admin.create_topic(NewTopic(name="t", replication_factor=1))
        copy, kept = [await admin.create_topic(NewTopic(name=one, replication_factor=3)) for one in ("copy", "kept")]
        await write(cluster, topic, 0, 5)
        await write(cluster, copy, 0, 150)
        await cluster.until(lambda: list_files(tmp_path, f"**/{copy.topic_id}.*"), what="the copy is packed")
        leader = cluster.leader(kept, 0).partition(kept)
        await partitions.append(leader, [Record(0, cluster.wall.now_ms(), b"k", b"v")], now_ms=cluster.wall.now_ms())
        await admin.delete_topic("copy")
        (home,) = shard_of(cluster, topic).replicas
        await cluster.stop(down := home % 3 + 1)
        await cluster.wait_for_leader(kept)
        before = files_with(tmp_path, KEY)

        await cluster.node(home).erasures.erase("t", KEY)
        await wait_until_over(cluster)
        left = files_with(tmp_path, KEY)
        assert len({path.partition("/")[0] for path in before}) == 3
        assert len({path.partition("/")[0] for path in left}) == 1

        await cluster.start(down)
        await cluster.until(lambda: not files_with(tmp_path, KEY), what="the returned node has purged the topic")
        await cluster.wait_for_leader(kept)
        assert await read_keys(cluster.leader(kept, 0).partition(kept)) == {0: b"k"}
    finally:
        await cluster.close()


async def test_the_objects_of_a_deleted_topic_do_not_wait_for_a_day(tmp_path):
    async with pack_site(tmp_path, EVICTED) as site:
        await write_evicted(site, [b"a", KEY])
        site.bucket.failing = {"delete"}
        await site.first.topic_admin.delete_topic("t")
        await site.first.topic_admin.create_topic(NewTopic(name="t"))
        await site.first.erasures.erase("t", KEY)
        await wait_for_status(site, "deleted topics")
        assert list_dirty(site, tmp_path)
        site.bucket.failing.clear()
        await wait_until_over(site)
        assert list_dirty(site, tmp_path) == []
        assert files_with(tmp_path, KEY) == []
