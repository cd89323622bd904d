"""The block cache returns an object's bytes, with few requests and within its size."""

from concurrent.futures import ThreadPoolExecutor
from random import Random

import pytest

from sharding.cluster.remote_catalog import RemoteObject
from sharding.errors import RemoteStorageError
from sharding.remote.bandwidth import BandwidthLimit
from sharding.remote.block_cache import BlockCache
from store.limits.nonblocking import WouldWaitError, without_waiting

BLOCK = 16 << 10
DATA = Random(1).randbytes(40 * BLOCK + 5)
STORED = RemoteObject("a", len(DATA), "")


class Reader:
    def __init__(self, folder, block_count=64):
        self.requests, self.listed, self.is_down = [], {"a"}, False
        self.folder = folder / "cache"
        self.cache = BlockCache(
            self.folder, block_count * BLOCK, fetch=self.fetch, is_listed=self.listed.__contains__, block_bytes=BLOCK
        )

    def fetch(self, _key, position, length):
        if self.is_down:
            raise RemoteStorageError("down")
        self.requests.append((position // BLOCK, -(-length // BLOCK)))
        return memoryview(DATA)[position : position + length]

    def stored_bytes(self):
        return sum(path.stat().st_size for path in self.folder.glob("*"))


@pytest.mark.parametrize("block_count", [0, 3, 64])
def test_concurrent_reads_return_the_objects_bytes_within_the_cache_size(tmp_path, block_count):
    reader, random = Reader(tmp_path, block_count), Random(2)
    ranges = [(random.randrange(len(DATA) + 9), random.randrange(12 * BLOCK)) for _ in range(200)]
    with ThreadPoolExecutor(4) as pool:
        found = [*pool.map(lambda one: reader.cache.read(STORED, *one), ranges)]
    assert found == [DATA[position : position + length] for position, length in ranges]
    assert reader.stored_bytes() <= block_count * BLOCK


def test_sequential_reads_double_the_request_size_and_a_second_pass_needs_none(tmp_path):
    reader = Reader(tmp_path)
    for position in [*range(0, len(DATA), 1000)] * 2:
        reader.cache.read(STORED, position, 1000)
    assert reader.requests == [(0, 1), (1, 2), (3, 4), (7, 8), (15, 8), (23, 8), (31, 8), (39, 2)]


def test_blocks_of_a_retired_object_are_dropped_and_not_cached_again(tmp_path):
    reader = Reader(tmp_path)
    reader.cache.read(STORED, 0, 3 * BLOCK)
    reader.listed.clear()
    reader.cache.drop_unlisted()
    assert reader.cache.read(STORED, 5, 10) == DATA[5:15]
    assert reader.stored_bytes() == reader.cache.size_bytes == 0


def test_a_failed_read_is_retried_and_a_lost_or_short_block_is_fetched_again(tmp_path):
    reader = Reader(tmp_path)
    reader.is_down = True
    with pytest.raises(RemoteStorageError):
        reader.cache.read(STORED, 0, 10)
    reader.is_down = False
    reader.cache.read(STORED, 0, 2 * BLOCK)
    first, second = reader.folder.iterdir()
    first.unlink()
    second.write_bytes(b"x")
    assert reader.cache.read(STORED, 0, 2 * BLOCK) == DATA[: 2 * BLOCK]


def test_the_event_loop_never_waits_for_the_bucket(tmp_path):
    reader = Reader(tmp_path)
    with without_waiting(), pytest.raises(WouldWaitError):
        reader.cache.read(STORED, 0, 10)
    assert not reader.requests


def test_the_bandwidth_limit_delays_the_next_transfer_and_follows_a_changed_rate():
    now, rate = [0.0], [100]
    limit = BandwidthLimit(lambda: rate[0], lambda: now[0])
    assert [limit.try_reserve(500), limit.try_reserve(1)] == [0, 5]
    now[0], rate[0] = 1, 250
    assert limit.try_reserve(1) == 1
    now[0] = 2
    assert limit.try_reserve(1) == 0


def test_two_readers_of_one_object_each_get_read_ahead(tmp_path):
    reader = Reader(tmp_path)
    for block in range(15):
        for first in (0, 20):
            reader.cache.read(STORED, (first + block) * BLOCK, BLOCK)
    assert [count for _, count in reader.requests] == [1, 1, 2, 2, 4, 4, 8, 8]
