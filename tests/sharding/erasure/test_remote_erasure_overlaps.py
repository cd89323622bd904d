"""An erasure during a first upload or a merge, or in a topic with an Iceberg table, removes only its key."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from sharding.cluster.remote_catalog import ObjectState
from tests.sharding.erasure.test_erasures import KEY, read_keys
from tests.sharding.erasure.test_remote_erasures import (
    append,
    list_dirty,
    short_erasure_pauses,  # noqa: F401 - a fixture
    wait_for_status,
    wait_until_over,
)
from tests.sharding.remote.pack_sites import EVICTED, TIERED, pack_site
from tests.sharding.remote.pack_sites import short_pauses as short_pack_pauses  # noqa: F401 - a fixture
from tests.sharding.streams.runs.test_tiering import short_pauses as short_run_pauses  # noqa: F401 - a fixture
from tests.sharding.streams.runs.test_tiering import wait_for_storage
from tests.support.disk_bytes import files_with
from tests.support.iceberg_nodes import iceberg_nodes, read_rows, to_tuples
from tests.support.object_bytes import objects_with

pytestmark = pytest.mark.evidence

PUT_DEADLINE_MS = 60_000


@asynccontextmanager
async def open_stream(tmp_path, *, has_table=False):
    """Yield a node with the empty stream `s`, which will have `KEY` among its keys."""
    async with iceberg_nodes(tmp_path / "nodes", is_automatic=True) as nodes:
        nodes.keys[:3] = [KEY] * 3
        await nodes.create_stream(iceberg_enable=str(has_table).lower(), local_retention_ms="0")
        yield nodes


async def finish_erasure(nodes):
    """Wait for the erasure, while the clock passes the deadlines of the uploads that it aborts."""
    storage = nodes.node(1).remote.storage
    read_clock_ms, purges = storage.now_ms, lambda: nodes.records.get_purges(nodes.topic_id)
    await nodes.until(lambda: purges().requested, what="the purge has begun")
    storage.now_ms = lambda: read_clock_ms() + PUT_DEADLINE_MS
    await wait_until_over(nodes, "s")


async def check_stream(nodes, tmp_path):
    assert list_dirty(nodes, tmp_path) == files_with(tmp_path / "nodes", KEY) == []
    await wait_for_storage(nodes, *["remote" for _ in nodes.history(1, "s").published[1:]], "uploaded")
    assert list_dirty(nodes, tmp_path) == []
    await nodes.check_queries("s")
    await nodes.check_views("s")


async def wait_for_held_key(nodes, tmp_path, suffix=".parquet"):
    """Wait until a PUT with the key is in flight, and return the object's key."""
    held = nodes.bucket.held
    await nodes.until(lambda: any(one.endswith(suffix) for one in held), what="an upload has begun")
    (key,) = (one for one in objects_with(held, KEY, tmp_path / "scratch") if one.endswith(suffix))
    return key


def hold_result(monkeypatch, owner, name):
    """Make the first call of a method wait before it returns. Return the events of its arrival and its release."""
    original, is_reached, is_released = getattr(owner, name), asyncio.Event(), asyncio.Event()

    async def call(*arguments):
        monkeypatch.setattr(owner, name, original)
        result = await original(*arguments)
        is_reached.set()
        await is_released.wait()
        return result

    monkeypatch.setattr(owner, name, call)
    return is_reached, is_released


async def test_the_first_pack_of_a_topic_arrives_after_the_erasure_has_aborted_it(tmp_path):
    async with pack_site(tmp_path, EVICTED) as site:
        site.bucket.is_holding = True
        await append(site, [KEY])
        key = await wait_for_held_key(site, tmp_path, ".pack")
        await append(site, [b"a", KEY, b"b"])
        await site.first.erasures.erase("t", KEY)
        await wait_for_status(site, "aborted uploads")
        site.bucket.is_holding = False
        await site.until_evicted(4)
        assert ("read", key) in site.bucket.requests
        site.wall.advance(PUT_DEADLINE_MS)
        await wait_until_over(site)
        assert list_dirty(site, tmp_path) == files_with(tmp_path, KEY) == []
        assert await read_keys(site.partition) == {1: b"a", 3: b"b"}


async def test_the_first_run_of_a_topic_arrives_after_the_erasure_has_replaced_it(tmp_path):
    async with open_stream(tmp_path) as nodes:
        nodes.bucket.is_holding = True
        await nodes.add_splits(2, is_uploaded=False)
        key = await wait_for_held_key(nodes, tmp_path)
        await nodes.erase_key("s", KEY)
        await nodes.until(lambda: all(one.version > 1 for one in nodes.history(1, "s").published))
        nodes.bucket.is_holding = False
        await nodes.until(lambda: ("read", key) in nodes.bucket.requests, what="the stale run has arrived")
        await finish_erasure(nodes)
        await check_stream(nodes, tmp_path)


async def test_a_merge_of_uploaded_packs_ends_after_the_erasure_has_begun(tmp_path, monkeypatch):
    async with pack_site(tmp_path, {**TIERED, "segment.ms": "1"}) as site:
        rewriter = site.first.maintenance.packer.rewriter
        await rewriter.close()  # Only the test starts a merge.
        keys = [KEY if number % 50 == 7 else b"%d" % number for number in range(400)]
        await append(site, keys)
        await site.until_packed()
        await site.until(lambda: site.partition.uploaded_end == len(keys))
        is_reached, is_released = hold_result(monkeypatch, rewriter, "_run_job")
        merging = asyncio.ensure_future(rewriter.rewrite_due())
        await site.until(is_reached.is_set, what="the merge has written its output")
        assert list_dirty(site, tmp_path)
        await site.first.erasures.erase("t", KEY)
        await site.until(lambda: rewriter._rewrite_lock.statistics().tasks_waiting, what="the erasure waits")
        is_released.set()
        await merging
        await wait_until_over(site)
        assert list_dirty(site, tmp_path) == files_with(tmp_path, KEY) == []
        await site.configure({"local.retention.ms": "0"})
        await site.until_evicted(len(keys))
        assert await read_keys(site.partition) == {at: key for at, key in enumerate(keys) if key != KEY}


@pytest.mark.parametrize("step", ["_fetch_inputs", "_run_job"])
async def test_an_erasure_waits_for_a_merge_of_evicted_runs_and_cleans_its_result(tmp_path, monkeypatch, step):
    async with open_stream(tmp_path) as nodes:
        await nodes.add_splits(3)
        await wait_for_storage(nodes, "remote", "remote", "uploaded")
        is_reached, is_released = hold_result(monkeypatch, nodes[1].services.run_merges, step)
        merging = asyncio.ensure_future(nodes.merge(0, 2))
        await nodes.until(is_reached.is_set)
        await nodes.erase_key("s", KEY)
        await wait_for_status(nodes, "temporary", "s")
        is_released.set()
        await merging
        await finish_erasure(nodes)
        await check_stream(nodes, tmp_path)


async def test_a_merged_run_arrives_after_the_erasure_has_replaced_it(tmp_path):
    async with open_stream(tmp_path) as nodes:
        await nodes.add_splits(3)
        await wait_for_storage(nodes, "remote", "remote", "uploaded")
        inputs = list_dirty(nodes, tmp_path)
        nodes.bucket.is_holding = True
        await nodes.merge(0, 2)
        await wait_for_held_key(nodes, tmp_path)
        assert sum(nodes.records.has_state(one, ObjectState.RETIRED) for one in inputs) == 2
        await nodes.erase_key("s", KEY)
        await nodes.until(lambda: nodes.history(1, "s").published[0].version > 2)
        nodes.bucket.is_holding = False
        await finish_erasure(nodes)
        await check_stream(nodes, tmp_path)


async def test_an_iceberg_table_loses_only_the_erased_rows_also_in_its_copies_of_runs(tmp_path):
    async with open_stream(tmp_path, has_table=True) as nodes:

        async def check_table(rows):
            await nodes.until(lambda: nodes.node(1).iceberg.list_statuses()[0].rows == len(rows))
            assert read_rows(await nodes.load()) == to_tuples(rows)

        await nodes.add_splits(3, has_late=True)
        await wait_for_storage(nodes, "remote", "remote", "uploaded")
        # The table lists a copy of the run that this cuts.
        await nodes[1].partition("s", 0).raise_log_start(2)
        nodes.hidden |= {(0, 0), (0, 1)}
        await check_table(rows := [row for row in nodes.rows["s"] if (row["_partition"], row["_offset"]) >= (0, 2)])
        copies = {one.stored.key for one in nodes.records.get_topic(nodes.topic_id).copies}
        assert copies.intersection(list_dirty(nodes, tmp_path))

        await nodes.erase_key("s", KEY)
        await finish_erasure(nodes)
        assert list_dirty(nodes, tmp_path) == []
        await check_table([row for row in rows if row["_key"] != KEY])
        await check_stream(nodes, tmp_path)
