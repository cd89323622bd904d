"""The stream workload and its checks: queries on any replica, event-time views, and agreement on ticks."""

import asyncio
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

from sharding.cluster.catalog import TopicRecord
from sharding.errors import ShardingError
from sharding.streams.time_services import TimeServices
from store.model.queries import AggregateQuery, Function, Measure
from store.model.schema import Schema
from tests.support.emissions import emitted_ticks

from .client import Client
from .history import CountResult, History, PartitionKey
from .process import WALL_MS
from .workloads import Workload

if TYPE_CHECKING:
    from .cluster import Cluster
    from .process import NodeProcess

SCHEMA = Schema.of({"w": "string", "n": "long"}, ["n"])
COUNT = AggregateQuery(measures=[Measure(Function.COUNT)])
DEADLINE_S = 3.0
# How far the watermark may pass the last event because of ticks that only publish a new cut.
STEPS_MS = 500


def list_view_partitions(topic: str, partitions: int) -> list[PartitionKey]:
    """Return the partitions of a stream's views that consumers read."""
    keyed = [(f"{topic}.__time.keyed", partition) for partition in range(partitions)]
    return [(f"{topic}.__time", 0), (f"{topic}.__ticks", 0), *keyed]


class CountQuerier(Workload):
    """Counts all events of a topic with linearizable queries on random nodes."""

    def __init__(self, client: Client, history: History, cluster: "Cluster", topic: str, *, mean_s: float) -> None:
        super().__init__(client, history)
        self._cluster = cluster
        self._topic = topic
        self._mean_s = mean_s

    async def run(self) -> None:
        while not self.should_stop:
            await self.sleep(self._mean_s)
            process = self.client.random.choice(self._cluster.processes)
            start_s = self.now
            count = await self._query(process)
            if count is not None:
                self.history.count_results.append(CountResult(self._topic, process.node_id, start_s, self.now, count))

    async def _query(self, process: "NodeProcess") -> int | None:
        """Run the query in the node's event loop. Return None if it fails, times out, or the node is down."""
        node, incarnation = process.live_node, process.incarnation
        if node is None or incarnation is None:
            return None
        future: asyncio.Future[int | None] = asyncio.get_running_loop().create_future()

        def resolve(count: int | None) -> None:
            if not future.done():
                future.set_result(count)

        async def work() -> None:
            try:
                table = (await node.streams.get(self._topic).aggregate(COUNT)).table
                count = int(table.column("count")[0].as_py()) if table.num_rows else 0
            except ShardingError as error:
                self.client.world.trace("query", process.node_id, type(error).__name__)
                count = None
            self.client.loop.call_soon_threadsafe(resolve, count)

        incarnation.loop.start(work())
        try:
            async with asyncio.timeout(DEADLINE_S):
                return await future
        except TimeoutError:
            return None


def find_indexing_nodes(cluster: "Cluster", topic: str) -> Iterator[tuple[int, TimeServices, TopicRecord]]:
    """Yield the nodes that index a topic. Other nodes may know the topic without having a replica."""
    for process in cluster.usable:
        node = process.live_node
        record = None if node is None else node.catalog.find_topic(topic)
        if node is None or node.time is None or record is None:
            continue
        local_topic = node.time.topics.by_id.get(record.topic_id)
        if local_topic is not None and local_topic.live_index is not None:
            yield process.node_id, node.time, record


def check_replicas_agree(cluster: "Cluster", topic: str) -> list[str]:
    """Compare the ticks, and the event counts of the views after each tick, across all replicas."""
    seen: list[tuple[int, dict[str, object]]] = []
    for node_id, time, record in find_indexing_nodes(cluster, topic):
        live = time.topics.by_id[record.topic_id].live
        facts: dict[str, object] = {
            f"tick {tick.number}": (tick.watermark_ms, tuple(tick.cut)) for tick in emitted_ticks(time, record.topic_id)
        }
        ledger = live.ledger
        for number in () if ledger is None else range(ledger.before.number + 1, ledger.last.number + 1):
            totals = ledger.totals_at(number)
            for partition, counts in enumerate(zip(totals.fresh, totals.late, totals.shown_late, strict=True)):
                # A node without partition 0 counts only its own partitions.
                if live.is_mirroring or partition not in live.remote:
                    facts[f"the output of tick {number} in partition {partition}"] = counts
        seen.append((node_id, facts))
    return list(_compare_facts(topic, seen))


def check_transaction_watermarks(cluster: "Cluster", history: History, topic: str) -> list[str]:
    """Report a watermark that passed an open transaction or followed the timestamps of aborted records."""
    for _, time, record in find_indexing_nodes(cluster, topic):
        ticks = emitted_ticks(time, record.topic_id)
        committed = {tp: {value for _, value in history.committed[tp]} for tp in history.committed}
        times_s = [one.start_s for one in history.sent if not committed.get(one.tp, set()).isdisjoint(one.values)]
        bound_ms = WALL_MS + int(max(times_s, default=0) * 1000) + STEPS_MS
        found = [f"the watermark of {topic} is {ticks[-1].watermark_ms}, but no event is later than {bound_ms}"]
        found = found if ticks[-1].watermark_ms > bound_ms else []
        for partition in range(len(record.shards)):
            offsets = {offset for offset, _ in history.committed[topic, partition]}
            for batch in cluster.monitor.timed_batches.get((record.topic_id, partition), ()):
                covers = (at for at, tick in enumerate(ticks) if tick.cut[partition] > batch.first_offset)
                before = ticks[max(next(covers, 0) - 1, 0)]
                is_late = before.number > 0 and batch.greatest_ms <= before.watermark_ms
                if is_late and batch.least_ms > batch.fence_ms and batch.first_offset in offsets:
                    found.append(f"wrongly late: {batch} of {topic}-{partition} was on time, but {before} passed it")
        return found
    return []


def _compare_facts(topic: str, seen: Sequence[tuple[int, dict[str, object]]]) -> list[str]:
    return [
        f"replicas disagree: {key} of {topic} is {one[key]} on {one_id}, {other[key]} on {other_id}"
        for at, (one_id, one) in enumerate(seen)
        for other_id, other in seen[at + 1 :]
        for key in one
        if key in other and one[key] != other[key]
    ]
