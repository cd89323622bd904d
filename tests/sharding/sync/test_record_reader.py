"""The sender with stored batches that are damaged or very large."""

import asyncio
import tracemalloc
from unittest.mock import patch

import pytest

from sharding.api.sources import Gap
from sharding.api.sync import SyncCause
from sharding.shards.shard import Shard
from sharding.sync import record_reader
from sharding.sync.backlog import _find_batch_least_ms
from sharding.sync.record_codec import INFLATED_BYTES_MAX, decode_records
from sharding.sync.record_reader import read_excerpt
from store.encoding.compression import Compression
from store.model.events import Record
from store.records.batches import HEADER_BYTES, encode_batch, read_header, split_batches, stamp_max_timestamp
from tests.support.node_cluster import wall_ms
from tests.support.partitions import checked
from tests.support.synced_nodes import numbered, synced_nodes

pytestmark = pytest.mark.virtual_time
MIB = 1 << 20


async def append_compressed(edge, values, index=0):
    partition, done = edge[1].partition("t", index), asyncio.get_running_loop().create_future()
    batch = encode_batch(edge[1].rows(*values), base_offset=0, compression=Compression.ZSTD)
    partition.append(
        checked(partition, memoryview(bytearray(batch))), acks=-1, now_ms=wall_ms(), on_done=done.set_result
    )
    assert not isinstance(await done, Exception)


def flip_a_value(batch):
    batch[-3] ^= 1


def break_a_length(batch):
    batch[HEADER_BYTES] = 0x7E
    stamp_max_timestamp(batch, read_header(batch), read_header(batch).max_timestamp_ms)  # This corrects the CRC.


@pytest.mark.parametrize("damage", [flip_a_value, break_a_length])
async def test_a_damaged_batch_blocks_the_channel_until_it_is_skipped(damage):
    read_batches = Shard.read_batches

    def read_damaged(*arguments):
        joined = bytearray().join(read_batches(*arguments))
        batches = [joined[at : at + header.length_bytes] for at, header in split_batches(joined)]
        for batch in batches:
            if read_header(batch).base_offset == 2:
                damage(batch)
        return [*map(memoryview, batches)]

    async with synced_nodes() as (edge, cloud):
        for first in (0, 2, 4):
            await edge.append("t", *numbered(first, first + 2))
        with patch.object(Shard, "read_batches", read_damaged):
            await edge.add()
            status = await edge.until_stopped()
            assert (status.problem.cause, status.channels[0].offset) == (SyncCause.LOCAL_DISK, 2)
            await edge.sync.skip("t")
            assert (await edge.drain()).channels[0].gaps == [Gap(2, 4, "skipped")]
        assert cloud.values() == [*numbered(0, 2), *numbered(4, 6)]


@pytest.mark.parametrize("size_bytes", [INFLATED_BYTES_MAX - 20, INFLATED_BYTES_MAX + 3 * MIB])
async def test_a_record_above_the_limit_of_a_delivery_is_the_only_one_to_be_skipped(size_bytes):
    async with synced_nodes() as (edge, cloud):
        await append_compressed(edge, [b"a", bytes(size_bytes), b"b"])
        await edge.add()
        status = await edge.until_stopped()
        assert (status.problem.cause, "offset 1 " in status.problem.message) == (SyncCause.TOO_LARGE, True)
        await edge.sync.skip("t")
        assert (await edge.drain()).channels[0].gaps == [Gap(1, 2, "skipped")]
        assert cloud.values() == [b"a", b"b"]


async def test_a_large_batch_between_small_ones_arrives_once_and_in_order():
    async with synced_nodes() as (edge, cloud):
        values = [b"%1000d" % number for number in range(3_000)]
        for part in (values[:5], values[5:-5], values[-5:]):
            await append_compressed(edge, part)
        await edge.add()
        await edge.drain()
        assert cloud.values() == values


async def test_only_large_batches_wait_for_the_lock_and_they_are_not_decompressed_at_once():
    async with synced_nodes(1, 2) as (edge, _):
        values = [b"%100000d" % number for number in range(400)]
        await append_compressed(edge, values)
        await append_compressed(edge, [b"small"], index=1)
        lock = asyncio.Lock()
        async with lock:
            large = asyncio.create_task(read_excerpt(edge[1].partition("t"), 390, MIB // 2, None, lock))
            assert (await read_excerpt(edge[1].partition("t", 1), 0, MIB, None, lock)).record_count == 1
            assert not (await asyncio.wait([large], timeout=1))[0]
            tracemalloc.start()
        try:
            excerpt = await large
            peak_bytes = tracemalloc.get_traced_memory()[1]
        finally:
            tracemalloc.stop()
        assert decode_records(excerpt.records, 390, excerpt.end_offset).values == values[390:395]
        assert peak_bytes < 20 * MIB


def test_the_lowest_timestamp_of_a_large_batch_is_found_in_its_last_window():
    rows = [Record(at, 9 - at, None, bytes(record_reader.SMALL_BYTES_MAX)) for at in range(3)]
    batch = encode_batch(rows, base_offset=0, compression=Compression.ZSTD)
    assert _find_batch_least_ms(batch, read_header(batch)) == 7
