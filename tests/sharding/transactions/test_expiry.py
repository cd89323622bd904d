"""Unused transactional ids expire after a week, and a brief clock error expires none."""

import logging

import pytest

from sharding.api.topics import NewTopic
from sharding.transactions.expiry import EXPIRY_MS, TransactionalIdExpiry
from sharding.transactions.local_ids import iter_coordinated_ids, iter_open_ids
from tests.support.node_cluster import NodeInstance, node_cluster
from tests.support.transactions import TransactionalProducer

pytestmark = pytest.mark.virtual_time

MINUTE_MS = 60_000


async def names(member: NodeInstance) -> set[str]:
    return {known.name async for _, known in iter_coordinated_ids(member.node.shards)}


async def test_ids_expire_a_week_after_their_last_change_unless_a_transaction_is_open() -> None:
    async with node_cluster(1) as cluster:
        (member,) = cluster.running
        topic = await member.node.topic_admin.create_topic(NewTopic(name="t", partitions=1))
        await cluster.wait_for_leader(topic)
        idle, used, writing = (TransactionalProducer(member.node, name) for name in ("resting", "used", "writing"))
        for one in (idle, used, writing):
            await one.init()
        await writing.write(topic, 0, member.rows(b"a"), member.now_ms())
        assert [known.name for known in iter_open_ids(member.node.shards)] == ["writing"]
        ahead_ms = EXPIRY_MS - MINUTE_MS
        expiry = TransactionalIdExpiry(
            member.node.shards, now_ms=lambda: member.now_ms() + ahead_ms, logger=logging.getLogger("test")
        )
        await expiry.check()
        await expiry.check()
        assert await names(member) == {"resting", "used", "writing"}, "a week has not passed"
        # The clock jumps ahead and is corrected before the next check.
        ahead_ms = EXPIRY_MS + MINUTE_MS
        await expiry.check()
        ahead_ms = 0
        await expiry.check()
        ahead_ms = EXPIRY_MS + MINUTE_MS
        await expiry.check()
        assert await names(member) == {"resting", "used", "writing"}, "nothing expires at the first check"
        known_ms = member.now_ms()
        await cluster.until(lambda: member.now_ms() > known_ms, what="the clock advances")
        before = await used.init()
        await expiry.check()
        assert await names(member) == {"used", "writing"}
        # An expired id starts again at epoch 0.
        assert (await idle.init()).epoch == 0
        assert (await used.init()).epoch == before.epoch + 1
        await writing.end(is_commit=True)
        assert [*iter_open_ids(member.node.shards)] == []
