"""An in-process cluster for streams whose shards or runs are on different nodes, with checks against brute force."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from unittest.mock import patch

from sharding.errors import NotReplicatedHereError
from sharding.remote.storage import RemoteSettings
from sharding.streams.runs import merger
from store.index.tick_emission import ViewKind
from store.model.queries import AggregateQuery, EventsQuery, Function, Measure
from store.model.ticks import Tick
from tests.support.live_files import list_files, read_files
from tests.support.query_cluster import QueryCluster
from tests.support.time_nodes import DEADLINE_S

COLUMNS = ["_ts", "_partition", "_offset", "_value", "n"]
SUM = AggregateQuery(measures=[Measure(Function.SUM, "n")])


class SpreadCluster(QueryCluster):
    """`hidden` has the (partition, offset) of events that views must leave out."""

    def __init__(self, folder: Path, size: int) -> None:
        super().__init__(folder, size)
        self.hidden: set[tuple[int, int]] = set()

    def topic(self, name: str):
        return self.running[0].node.topics.get(name)

    async def on_some_node(self, call):
        """Call `call(node)` on one node after another, as a client that follows redirects does."""

        async def attempt():
            for member in self.running[:-1]:
                try:
                    return await call(member.node)
                except NotReplicatedHereError:
                    continue
            return await call(self.running[-1].node)

        return await self._retry(attempt)

    async def read_ticks(self, name: str) -> list[Tick]:
        ticks: list[Tick] = []

        def read_page(node):
            return node.backups.read_ticks(name, len(ticks))

        while page := await self.on_some_node(read_page):
            ticks += [one.to_tick() for one in page]
        return ticks

    async def tick(self, name: str, watermark_ms: int) -> None:
        async def tick():
            return await (await self.wait_for_leader(name)).node.streams.get(name).tick(watermark_ms)

        await self._retry(tick)

    async def wait_for(self, condition, what: str) -> None:
        deadline_s = asyncio.get_running_loop().time() + 2 * DEADLINE_S
        while not await self._retry(condition):
            assert asyncio.get_running_loop().time() < deadline_s, f"{what} did not come true"
            await asyncio.sleep(0.05)

    def list_emitted(self, name: str, ticks: list[Tick]) -> list[tuple[dict, bool]]:
        """Return the rows in the order in which these ticks emit them, each with whether it is late."""
        found = []
        for row in self.rows[name]:
            ts, partition, offset = row["_ts"], row["_partition"], row["_offset"]
            at = next(
                (n for n, t in enumerate(ticks) if ts <= t.watermark_ms and offset < t.cut_offset(partition)), None
            )
            if at is not None:
                found.append(((at, ts, partition, offset), row, at > 0 and ts <= ticks[at - 1].watermark_ms))
        return [(row, is_late) for _, row, is_late in sorted(found, key=lambda one: one[0])]

    async def check_views(self, name: str) -> None:
        """Compare every view partition, and its searches by time, with what the committed ticks emit."""
        topic, ticks = self.topic(name), await self.read_ticks(name)
        emitted = self.list_emitted(name, ticks)
        views = {
            (ViewKind.TIME, 0): [row for row, _ in emitted],
            (ViewKind.LATE, 0): [r for r, late in emitted if late],
        }
        for index in range(topic.partition_count):
            views[ViewKind.KEYED, index] = [row for row, _ in emitted if row["_partition"] == index]
        for (kind, index), rows in views.items():
            view = f"{name}.{kind.value}"

            async def has_all(view=view, index=index, rows=rows):
                return (await self.wait_for_leader(name, index)).partition(view, index).high_watermark >= len(rows)

            await self.wait_for(has_all, f"{view}-{index} has all events")
            shown = [(at, row) for at, row in enumerate(rows) if (row["_partition"], row["_offset"]) not in self.hidden]
            records = await self.read(topic, kind, index)
            assert [(one.offset, one.timestamp_ms, one.value) for one in records] == [
                (at, row["_ts"], row["_value"]) for at, row in shown
            ], f"{view}-{index}"
            if rows:
                await self._check_searches(name, view, index, [row["_ts"] for row in rows])
        assert [one.timestamp_ms for one in await self.read(topic, ViewKind.TICKS)][: len(ticks)] == [
            one.watermark_ms for one in ticks
        ]

    async def _check_searches(self, name: str, view: str, index: int, times: list[int]) -> None:
        async def search():
            partition = (await self.wait_for_leader(name, index)).partition(view, index)
            return await partition.find_offset_by_time(middle), await partition.find_max_timestamp()

        middle = sorted(times)[len(times) // 2]
        found, latest = await self._retry(search)
        assert found.offset == next(at for at, ts in enumerate(times) if ts >= middle)
        assert latest.offset == times.index(max(times))

    async def check_queries(self, name: str) -> None:
        """Compare the events, their lateness and a sum on every running node with brute force."""
        late = {
            (r["_partition"], r["_offset"]) for r, one in self.list_emitted(name, await self.read_ticks(name)) if one
        }
        rows = self.expect(
            name, EventsQuery(columns=COLUMNS), lambda r: (r["_partition"], r["_offset"]) not in self.hidden
        )
        expected = [row | {"_late": (row["_partition"], row["_offset"]) in late} for row in rows]
        for member in self.running:
            node_id, query = member.node_id, EventsQuery(columns=[*COLUMNS, "_late"])
            assert await self._retry(lambda n=node_id, q=query: self.events(n, name, q)) == expected, f"node {node_id}"
            result = await self._retry(lambda n=node_id: self.stream(n, name).aggregate(SUM))
            assert result.table.column(0)[0].as_py() == sum(row["n"] for row in rows), f"node {node_id}"

    async def erase_key(self, name: str, key: bytes) -> None:
        self.hidden |= {(row["_partition"], row["_offset"]) for row in self.rows[name] if row["_key"] == key}
        await self._retry(lambda: self.running[0].node.erasures.erase(name, key))

    async def wait_until_erased(self, name: str) -> None:
        async def is_over():
            return all(one.is_over for one in await self.running[0].node.erasures.list_erasures(name))

        await self.wait_for(is_over, "the erasure has ended")

    async def run_manager(self) -> None:
        """Run a round of the partition manager, which these nodes otherwise do only every five seconds."""
        for member in self.running:
            if member.node.shard_access._catalog_shard.is_leader:
                await member.node.balancer._run_round()

    def list_stored_splits(self, node_id: int) -> set[int]:
        return {int(path.parent.name) for path in list_files(self.folder, f"node{node_id}/topics/*/*/main*.parquet")}

    def list_stored_keys(self) -> set[bytes]:
        """Return the keys in the Parquet files of all nodes."""
        import pyarrow.parquet as pq

        tables = read_files(self.folder, "node*/topics/**/*.parquet", lambda path: pq.ParquetFile(path).read(["_key"]))
        return {key for table in tables.values() for key in table.column(0).to_pylist()}


@asynccontextmanager
async def spread_cluster(folder: Path, size: int, remote: RemoteSettings | None = None) -> AsyncIterator[SpreadCluster]:
    nodes = SpreadCluster(folder, size)
    nodes.remote = remote
    try:
        with patch.object(merger, "CHECK_S", 3_600):
            await nodes.start(*range(1, size + 1))
            yield nodes
    finally:
        await nodes.close()
