"""Scrubbing of runs: a corrupted run is copied from another replica, and a single node seals it again."""

from functools import partial
from pathlib import Path

import pytest

from oscompat.folders import find_paths
from sharding.maintenance.repair import FileKind
from sharding.maintenance.scrub import ScrubProgress
from store.model.queries import EventsQuery
from tests.support.node_cluster import wall_ms
from tests.support.time_nodes import TimeNodes

pytestmark = pytest.mark.virtual_time


async def count(nodes: TimeNodes, node_id: int) -> int:
    result = await nodes.query_events(node_id, nodes.node(node_id).topics.get("t"), EventsQuery())
    return sum([batch.num_rows async for batch in result.batches])


async def test_corrupted_run_is_copied_again(tmp_path: Path) -> None:
    for size in (2, 1):
        nodes = TimeNodes(tmp_path / str(size), size)
        try:
            await nodes.start(*range(1, size + 1))
            topic = await nodes.create(partitions=1)
            now_ms = wall_ms()
            await nodes.insert(1, topic, [now_ms - number for number in range(50)])
            await nodes.seal(topic)
            folder = tmp_path / str(size) / "node1" / "topics"
            await nodes.until(lambda folder=folder: find_paths(folder, "**/main*.parquet"), what="the run is here")
            (path,) = find_paths(folder, "**/main*.parquet")
            intact = path.read_bytes()
            services = nodes[1].services
            (manifest,) = services.topics.by_id[topic.topic_id.bytes].history.published
            await nodes.until(partial(services.tick_copies.has_copy, manifest))
            path.write_bytes(intact[:200] + bytes([intact[200] ^ 4]) + intact[201:])
            scrubber = nodes.node(1).maintenance.scrubber
            await scrubber.run_pass(ScrubProgress(0))
            await nodes.until(lambda scrubber=scrubber: scrubber.count_repaired()[FileKind.RUN] == 1, what="a repair")
            assert path.read_bytes() == intact if size > 1 else services.repairs.resealed_count == 1
            assert await count(nodes, 1) == 50
            assert scrubber.count_damaged()[FileKind.RUN] == 0
        finally:
            await nodes.close()
