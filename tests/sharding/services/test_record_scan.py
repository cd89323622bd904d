"""A scan has the records that queries or consumers alone would miss."""

import pytest

from store.model.events import Record
from tests.sharding.packs.test_packer import packing_node
from tests.support.fake_clock import FakeClock
from tests.support.partitions import append
from tests.support.transactions import TransactionalProducer

pytestmark = pytest.mark.virtual_time


async def test_a_scan_reads_runs_below_the_log_start_and_open_transactions(tmp_path):
    clock, positions = FakeClock(), {}
    async with packing_node(tmp_path, clock) as node:
        topic = await node.create(retention_ms="1000", history_retention_ms="-1")

        async def scan():
            pages = node.instance.registry.key_eraser._scanner.scan(topic, positions)
            columns = [(one.read_keys(), one.read_values(), one.find_header("h")) async for one in pages]
            return [row for spans in columns for row in zip(*(one.to_list() for one in spans), strict=True)]

        partition = node.node.partitions.get(topic, 1)
        await append(partition, [Record(0, clock.now_ms(), b"\0\xff", b"old", (("h", b"1"),))], now_ms=clock.now_ms())
        await node.seal(topic)
        clock.advance(5_000)
        await node.node.maintenance.retention.expire_all()
        assert partition.log_start == 1
        producer = TransactionalProducer(node.node, "p")
        await producer.init()
        await producer.write(topic, 0, [Record(0, clock.now_ms(), None, b"open", (("h", b"2"),))], clock.now_ms())
        assert await scan() == [(None, b"open", b"2"), (b"\0\xff", b"old", b"1")]
        assert await scan() == []
