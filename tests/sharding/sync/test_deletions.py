"""The deletion of a time range stays on its own side of edge sync."""

import pytest

from tests.support.range_deletions import delete_range
from tests.support.synced_nodes import make_destination, synced_nodes

from . import test_batch_preparer, test_sealed_history, test_unsent_records

pytestmark = pytest.mark.virtual_time


async def test_a_deletion_is_not_passed_on_and_drops_no_later_delivery():
    write = test_batch_preparer.write
    async with synced_nodes() as (edge, cloud):
        await write(edge, (10, b"a", b"first"), (20, b"a", b"second"))
        await edge.add()
        await edge.drain()
        await delete_range(edge.node(1), "t", 10, 11)
        await delete_range(cloud.node(1), "t", 20, 21, keys=[b"a"])
        await delete_range(cloud.node(1), "t", 21, 22)
        await write(edge, (20, b"a", b"corrected"), (21, None, b"delayed"))
        await edge.drain()
        stored = await test_unsent_records.read_records(cloud[1].partition("t"))
        assert [record.value for record in stored] == [b"first", b"corrected", b"delayed"]
        assert (await cloud.source()).erased_count == 0


async def test_an_edge_that_has_deleted_all_its_unsent_records_keeps_syncing(tmp_path):
    write, deliver = test_unsent_records.write, test_unsent_records.deliver
    async with test_unsent_records.paused_edge(tmp_path, {}) as (edge, _):
        await write(edge, 0, 60)
        await delete_range(edge.node, "t", 0, edge.clock.now_ms())
        await edge.until(lambda: not edge.instance.partition("t").chain.erasures, step_ms=1_000)
        assert await deliver(edge) == []
        await write(edge, 60, 62)
        assert await deliver(edge) == [60, 61]
        assert (await edge.node.sync.get_status("t")).gap_offset_count == 0


async def test_unsent_history_is_delivered_without_a_range_that_has_emptied_a_split(tmp_path):
    async with test_sealed_history.sealed_stream(tmp_path) as (nodes, _, rows):
        times = [row.timestamp_ms for row in rows[20:40]]
        deleted = range(min(times), max(times) + 1)
        await delete_range(nodes.node(1), "s", deleted.start, deleted.stop)
        await nodes.seal(nodes.topic("s"))
        await nodes.wait_until_erased("s")
        await nodes.node(1).sync.add("s", make_destination())
        status, delivered = await test_sealed_history.deliver(nodes)
        assert delivered == [row for row in rows if row.timestamp_ms not in deleted]
        assert status.channels[0].gaps == []
