"""The edge delivers each record once and in order, and reports why it cannot."""

import pytest

from sharding.api.sync import SyncState
from tests.support.synced_nodes import synced_nodes

pytestmark = pytest.mark.virtual_time


def numbered(first, end):
    return [b'{"n": %d}' % number for number in range(first, end)]


async def test_a_backlog_and_later_records_arrive_in_order():
    async with synced_nodes() as (edge, cloud):
        await edge.append("t", *numbered(0, 3_000))
        await edge.add()
        await edge.append("t", *numbered(3_000, 3_010))
        status = await edge.drain()
        assert cloud.values() == numbered(0, 3_010)
        assert (status.state, status.unsent_count, status.unsent_bytes) == (SyncState.CAUGHT_UP, 0, 0)
        assert edge.sync.counts.record_count == 3_010
        assert edge.sync.list_led_statuses() == [status]
        await edge.sync.remove("t")
        assert edge.sync.list_topics() == []
