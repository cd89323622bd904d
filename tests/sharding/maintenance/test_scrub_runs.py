"""Scrubbing of runs: a corrupted run is copied from another replica, and a single node reports what it held."""

from pathlib import Path

from oscompat.folders import find_paths
from sharding.maintenance.repair import FileKind
from sharding.maintenance.scrub import ScrubProgress
from store.model.queries import EventsQuery
from tests.support.node_cluster import wall_ms
from tests.support.time_nodes import TimeNodes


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
            path.write_bytes(intact[:200] + bytes([intact[200] ^ 4]) + intact[201:])
            scrubber = nodes.node(1).maintenance.scrubber
            await scrubber.run_pass(ScrubProgress(0))
            if size > 1:
                await nodes.until(
                    lambda scrubber=scrubber: scrubber.count_repaired()[FileKind.RUN] == 1, what="it is copied again"
                )
                assert path.read_bytes() == intact
                assert await count(nodes, 1) == 50
                assert scrubber.count_damaged()[FileKind.RUN] == 0
            else:
                (damage,) = (await nodes.node(1).cluster.describe()).damages
                assert damage.kind == "run"
                assert ": t, events from " in damage.what
        finally:
            await nodes.close()
