"""Packs in the object store: what is uploaded and evicted, and that readers and replicas see no difference."""

from itertools import pairwise

import pytest

from sharding.errors import RemoteStorageError
from tests.sharding.remote.pack_sites import EVICTED, TIERED, make_values, pack_site, short_pauses  # noqa: F401


async def test_evicted_records_are_found_by_offset_and_time_and_an_outage_is_an_error(tmp_path):
    async with pack_site(tmp_path, TIERED) as site:
        first_ms = site.wall.now_ms()
        await site.write(0, 200, step_ms=10)
        assert site.partition.uploaded_end is None
        await site.configure(EVICTED)
        await site.until_evicted(200)
        assert (site.partition.log_start, site.partition.uploaded_end) == (0, 200)
        site.bucket.failing = {"read"}
        for request in (site.read, lambda: site.partition.find_offset_by_time(first_ms)):
            with pytest.raises(RemoteStorageError):
                await request()
        site.bucket.failing = set()
        assert (await site.partition.find_max_timestamp()).offset == 199
        assert await site.read() == make_values(0, 200)
        assert (await site.partition.find_offset_by_time(first_ms + 305)).offset == 30
        await site.stop(1)
        await site.start(1)
        await site.wait_for_leader("t")
        assert await site.read() == make_values(0, 200)
        assert all(one[1] == following[0] for one, following in pairwise(site.list_ranges()))
        assert not site.list_gaps()
