"""A deleted time range leaves the bucket and every replica, and stays deleted if an old disk or a lost file returns."""

import pyarrow.parquet as pq
import pytest

from sharding.api.topics import NewTopic
from sharding.errors import OpenErasureError
from tests.sharding.erasure import test_remote_erasures as remote
from tests.sharding.erasure.test_erasures import KEY, read_keys
from tests.sharding.erasure.test_new_streams import list_offsets
from tests.sharding.erasure.test_remote_erasures import (  # noqa: F401 - fixtures
    short_erasure_pauses,
    short_pack_pauses,
    short_run_pauses,
)
from tests.sharding.erasure.test_returning_data import (
    change_disk,
    pause_rewrites,
    pause_searches,
    short_checks,  # noqa: F401 - a fixture
    wait_for_erasures,
)
from tests.sharding.remote.pack_sites import EVICTED, pack_site
from tests.sharding.streams.runs.test_tiering import create_history, seal_splits, wait_for_storage
from tests.support.live_files import read_files
from tests.support.memory_bucket import MemoryBucket
from tests.support.query_cluster import SCHEMA
from tests.support.range_deletions import delete_range, delete_rows
from tests.support.services import paused_service
from tests.support.spread_cluster import spread_cluster

pytestmark = pytest.mark.virtual_time
SCHEMA_TEXT = '{"n": "long"}'


def list_local_positions(nodes):
    """Return the partition and offset of each event in the runs of any node."""
    columns = ["_partition", "_offset"]
    tables = read_files(nodes.folder, "node*/topics/**/*.parquet", lambda path: pq.ParquetFile(path).read(columns))
    return {(row["_partition"], row["_offset"]) for table in tables.values() for row in table.to_pylist()}


async def check_stream(nodes):
    await nodes.check_queries("s")
    await nodes.check_views("s")


async def test_only_the_uploaded_packs_of_the_range_are_downloaded_and_rewritten(tmp_path):
    async with pack_site(tmp_path, EVICTED) as site:
        await remote.write(site, [b"a"])
        outside, first_ms = [pack.stored.key for pack in site.packs], site.wall.now_ms()
        await remote.write(site, [KEY, KEY])
        site.bucket.requests.clear()
        await delete_range(site.first, "t", first_ms, first_ms + 1)
        await remote.wait_until_over(site)
        assert not [key for key in outside if ("read", key) in site.bucket.requests]
        assert remote.list_dirty(site, tmp_path) == []
        assert await read_keys(site.partition) == {0: b"a"}


async def test_only_the_evicted_splits_of_the_range_are_downloaded_and_rewritten(tmp_path):
    async with spread_cluster(tmp_path, 1, (bucket := MemoryBucket()).settings()) as nodes:
        topic = await create_history(nodes, 0, local_retention_ms="0", segment_ms="1")
        for number in range(4):
            await nodes.write("s", 10, 1_000 * number, 1_000 * number + 1_000)
            await nodes.seal(topic)
        await wait_for_storage(nodes, "remote", "remote", "remote", "uploaded")
        splits = nodes.node(1).catalog.remote.get_topic(topic.topic_id.bytes).splits
        outside = [stored.key for stored in splits[0].objects]
        bucket.requests.clear()
        # This empties one split, and takes a part of the next.
        await delete_rows(nodes, "s", 1_000, 2_500)
        await nodes.wait_until_erased("s")
        assert not [key for key in outside if ("read", key) in bucket.requests]
        uploaded = set().union(*remote.read_run_keys(bucket).values())
        assert uploaded == {(row["_partition"], row["_offset"]) for row in nodes.rows["s"]} - nodes.hidden
        await check_stream(nodes)


async def test_a_deletion_does_not_purge_a_deleted_topic_from_the_bucket(tmp_path):
    async with pack_site(tmp_path, EVICTED) as site:
        await remote.write(site, [KEY])
        await site.first.topic_admin.delete_topic("t")
        await site.first.topic_admin.create_topic(NewTopic(name="other"))
        await delete_range(site.first, "other", 0, 1, ends=[1])
        await remote.wait_until_over(site, "other")
        await site.first.erasures.eraser.deleted_topics.step()
        await site.first.remote.janitor.step()
        assert remote.list_dirty(site, tmp_path)

        await site.first.erasures.erase("other", KEY)
        await site.until(lambda: not remote.list_dirty(site, tmp_path))


async def test_a_plain_topic_becomes_a_stream_only_after_its_deletion(tmp_path):
    async with pack_site(tmp_path, {}) as site:
        first_ms = site.wall.now_ms()
        for keys in [b"a", b"b"], [b"c"]:
            await remote.append(site, keys)
        async with paused_service("erase"):
            await delete_range(site.first, "t", first_ms, first_ms + 1)
            with pytest.raises(OpenErasureError):
                await site.configure({"schema": SCHEMA_TEXT})
        await remote.wait_until_over(site)
        await site.configure({"schema": SCHEMA_TEXT})
        assert await list_offsets(site.first) == [2]


@pytest.mark.parametrize("has_old_disk", [False, pytest.param(True, marks=pytest.mark.evidence)])
async def test_a_replica_that_missed_a_deletion_loses_the_range_and_keeps_its_correction(tmp_path, has_old_disk):
    async with spread_cluster(tmp_path, 3) as nodes:
        topic = await nodes.create_on("s", [[1, 2, 3]], schema=SCHEMA)
        await seal_splits(nodes, [0])
        await nodes.write("s", 10, 2_000, 2_500)
        await nodes.until_settled()
        await (change_disk(nodes, 3, "empty") if has_old_disk else nodes.stop(3))
        await nodes.seal(topic)
        await delete_rows(nodes, "s", 1_200, 2_300)
        await nodes.write("s", 5, 1_200, 2_300)
        await nodes.tick("s", 3_000)
        if has_old_disk:
            await wait_for_erasures(nodes)
            async with pause_searches():
                await change_disk(nodes, 3, "disk-3")
                await nodes.check_queries("s")
        else:
            await nodes.start(3)
        await nodes.wait_until_erased("s")
        await wait_for_erasures(nodes)
        await nodes.until(lambda: nodes.hidden.isdisjoint(list_local_positions(nodes)))
        await check_stream(nodes)


async def test_a_spread_stream_loses_the_range_also_from_a_split_that_was_lost_meanwhile(tmp_path):
    async with spread_cluster(tmp_path, 2) as nodes:
        await nodes.create_on("s", [[1], [2]], schema=SCHEMA)
        await seal_splits(nodes, range(2))
        (path,) = tmp_path.glob("node1/topics/*/0/main*.parquet")
        async with pause_rewrites():
            away = path.rename(tmp_path / "away")
            await delete_rows(nodes, "s", 1_200, 2_300)
            await nodes.wait_until_erased("s")
            path.parent.mkdir(exist_ok=True)
            away.rename(path)
            await check_stream(nodes)
        await nodes.until(lambda: nodes.hidden.isdisjoint(list_local_positions(nodes)), limit_s=60)
        await check_stream(nodes)
