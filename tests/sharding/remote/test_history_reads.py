"""Reads of evicted offsets on a node whose catalog changes meanwhile."""

import pytest

from sharding.shards.history_reads import HistoryReader
from store.packs.directory import PackHistory
from store.records.batches import read_header
from tests.sharding.remote.pack_sites import EVICTED, pack_site, short_pauses  # noqa: F401 - a fixture

pytestmark = pytest.mark.virtual_time


async def test_a_catalog_that_catches_up_during_a_read_causes_no_gap(tmp_path):
    async with pack_site(tmp_path, EVICTED) as site:
        await site.write(0, 3)
        site.wall.advance(5_000)
        await site.until_evicted(3)
        reader = HistoryReader(*site.first.shard_access.get_shard_and_chain(site.topic_id, 0))
        outdated, get_remote = [PackHistory()], reader._get_remote
        reader._get_remote = lambda: outdated.pop() if outdated else get_remote()
        assert read_header(reader.read(0, 1, 3)[0]).base_offset == 0
