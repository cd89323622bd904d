"""The remaining file of a lost split neither delays other erasures nor causes repeated work."""

from unittest.mock import patch

import pytest

from tests.sharding.erasure import test_remote_erasures as remote
from tests.sharding.erasure.test_erasures import KEY
from tests.sharding.erasure.test_remote_erasures import (  # noqa: F401 - fixtures
    short_erasure_pauses,
    short_pack_pauses,
    short_run_pauses,
)
from tests.sharding.streams.runs.test_split_repair import (
    prevent_reseal,
    short_repair_pauses,  # noqa: F401 - a fixture
    wait_for_lost,
)
from tests.sharding.streams.runs.test_tiering import create_history, seal_splits, wait_for_storage
from tests.support.memory_bucket import MemoryBucket
from tests.support.query_cluster import SCHEMA
from tests.support.spread_cluster import spread_cluster

pytestmark = pytest.mark.virtual_time


@pytest.mark.parametrize("is_evicted", [False, True])
async def test_half_a_split_delays_only_the_erasures_of_its_own_keys(tmp_path, is_evicted):
    async with spread_cluster(tmp_path, 1, (bucket := MemoryBucket()).settings()) as nodes:
        await create_history(nodes, 1, **({"local_retention_ms": "0", "segment_ms": "1"} if is_evicted else {}))
        node, other = nodes.node(1), nodes.rows["s"][0]["_key"]
        nodes.keys = [KEY] * 9
        await nodes.write("s", 10, 0, 500)
        await seal_splits(nodes, [1, 2])
        await wait_for_storage(nodes, *["remote" if is_evicted else "uploaded"] * 2, "uploaded")
        await prevent_reseal(nodes)
        lost = nodes.history(1, "s").published[1]
        del bucket.objects[node.time.topics.find_uploaded(lost).objects[0].key]
        if not is_evicted:
            next(tmp_path.glob("node1/topics/*/1/main*.parquet")).unlink()
            node.time.copies.request_check(lost)
        await node.remote.janitor.sweep()
        await wait_for_lost(nodes, 1)
        stuck = await node.erasures.erase("s", KEY)
        await node.erasures.erase("s", other)

        async def is_only_one_open():
            found = [one for one in await node.erasures.list_erasures("s") if not one.is_over]
            return [one.erasure_id for one in found] == [stuck.erasure_id] and "cannot be rewritten" in str(found)

        await nodes.wait_for(is_only_one_open, "the other erasure has ended")
        assert other not in {*nodes.list_stored_keys(), *remote.read_run_keys(bucket)}


async def test_the_remaining_file_of_a_lost_split_is_hashed_again_only_after_a_change(tmp_path):
    async with spread_cluster(tmp_path, 1) as nodes:
        await nodes.create_on("s", [[1]], schema=SCHEMA)
        await seal_splits(nodes, range(2))
        await prevent_reseal(nodes)
        (path,), copies = tmp_path.glob("node1/topics/*/0/main*.parquet"), nodes.node(1).time.copies
        path.write_bytes((content := path.read_bytes())[::-1])
        copies.request_check(lost := nodes.history(1, "s").published[0])
        await wait_for_lost(nodes, 1)
        await copies.try_fetch(lost)
        with patch("sharding.streams.runs.transfer.compute_sha256") as compute:
            assert not await copies.try_fetch(lost)
        compute.assert_not_called()
        path.write_bytes(content)
        await wait_for_lost(nodes, 0)
        await nodes.check_queries("s")
