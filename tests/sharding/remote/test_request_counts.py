"""The request counts from which docs/operations/object-storage.md computes the monthly costs."""

import asyncio
from collections import Counter

import pytest

from sharding.cluster.remote_catalog import DELETION_DELAY_MS
from sharding.cluster.remote_commands import ReplacePacks
from tests.support.memory_bucket import MemoryBucket

from .test_monitor import create_topic_with_object, run_nodes
from .test_objects import short_pauses, site  # noqa: F401 - a fixture

pytestmark = pytest.mark.virtual_time


def take_counts(bucket):
    """Return the requests since the last call, by folder and kind."""
    requests, bucket.requests = bucket.requests, []
    return Counter(f"{key.split('/')[1]} {kind}" for kind, key in requests)


async def test_an_idle_minute_costs_one_probe_and_one_marker():
    async with run_nodes(bucket := MemoryBucket(), probe_ms=2_000, marker_ms=2_000) as cluster:
        await create_topic_with_object(cluster, bucket)
        await asyncio.sleep(3)
        bucket.requests.clear()
        await asyncio.sleep(2)
        probe = [f"probes {kind}" for kind in ("put", "read", "head", "list", "delete")]
        assert take_counts(bucket) == Counter([*probe, "topics head", "markers list", "markers put", "markers delete"])


async def test_an_object_costs_a_fixed_number_of_requests_from_its_upload_to_its_deletion(tmp_path):
    async with site(tmp_path, bucket := MemoryBucket(), marker_ms=3_600_000) as one:
        await one.until(lambda: ("list", one.storage.records.topics_prefix) in bucket.requests)
        bucket.requests.clear()
        stored = await one.upload()
        await one.until(lambda: len(bucket.keys("/journal/")) == 2 and "delete" in dict(bucket.requests))
        assert await one.storage.confirm_evictable([stored])
        await one.storage.submit(ReplacePacks(one.topic_id, removed=(stored.key,)))
        await one.until(
            lambda: len(bucket.keys("/journal/")) == 3 and one.storage.records.objects[stored.key].delete_ms
        )
        one.advance_clock(2 * DELETION_DELAY_MS)
        await one.until(lambda: not one.storage.records.objects)
        assert take_counts(bucket) == {
            "topics put": 1,
            "topics head": 2,
            "topics read": 2,
            "topics delete": 1,
            "journal put": 2,
            "markers list": 3,
            "markers put": 2,
            "markers head": 1,
            "markers delete": 2,
        }
