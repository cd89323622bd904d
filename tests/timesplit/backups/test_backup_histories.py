"""After any history of operations and incremental backups, a restored topic equals its source."""

import random
from contextlib import suppress
from pathlib import Path

import pytest

from sharding.api.topics import Topic
from sharding.backups import hidden_events, service
from sharding.errors import InvalidTimestampError, OpenErasureError
from sharding.streams.catch_up import catch_up
from sharding.topics.configs import has_events, is_compacted, is_view_enabled
from store.model.events import Record
from tests.store.runs.test_ledger_pages import limit_pages
from tests.support.backup_nodes import BackupNodes, backup_nodes
from tests.support.transactions import TransactionalProducer
from timesplit.backups import topic_loader
from timesplit.clients.kafka import Commit

T0 = 1_600_000_000_000
SOURCE, COPY, GROUP = "source", "copy", "readers"
TIMING = {"lateness.ms": "500", "idle.ms": "30", "tick.ms": "10"}
COMPACTION = {"max.compaction.lag.ms": "1", "delete.retention.ms": "1"}
KINDS = {
    "stream": {"schema": '{"n": "long"}'},
    "plain": {},
    "compacted": {"cleanup.policy": "compact"},
}
COMMON = {"produce": 8, "transact": 3, "backup": 4, "erase": 2, "commit": 2, "change_settings": 2, "add_partition": 0.5}
LOG_OPERATIONS = {"delete_records": 1.5, "seal": 3, "expire_log": 1, "expire_history": 1}
WEIGHTS = {
    "stream": {**COMMON, **LOG_OPERATIONS, "settle": 4, "change_schema": 1, "merge_runs": 0.5},
    "plain": {**COMMON, **LOG_OPERATIONS, "seal": 1, "change_schema": 0.3},
    "compacted": {**COMMON, "compact": 5, "toggle_compaction": 1},
}


class History:
    """Applies random operations to the topic `SOURCE`."""

    def __init__(self, nodes: BackupNodes, seed: int) -> None:
        self.nodes = nodes
        self.random = random.Random(seed)
        self.event_ms = T0
        self.transactions = 0

    @property
    def topic(self) -> Topic:
        return self.nodes.node(1).topics.get(SOURCE)

    def make_rows(self) -> list[Record]:
        self.event_ms += 1000
        return [
            Record(
                row,
                self.event_ms + self.random.choice([0, 0, 10, 900, -2500]),
                b"k%d" % self.random.randrange(6),
                None if self.random.random() < 0.2 else b'{"n": %d, "m": 1.5}' % self.random.randrange(100),
                self.random.choice([(), (("h", b"1"),)]),
            )
            for row in range(self.random.randint(1, 6))
        ]

    def choose_partition(self) -> int:
        return self.random.randrange(self.topic.partition_count)

    async def produce(self) -> None:
        with suppress(InvalidTimestampError):  # late.policy=reject
            await self.nodes.produce(SOURCE, self.choose_partition(), self.make_rows())

    async def transact(self) -> None:
        """Write a transaction, which a backup or another producer may overtake."""
        if len(self.nodes.running) > 1:
            return  # `TransactionalProducer` needs coordinator and partition on one node
        self.transactions += 1
        producer = TransactionalProducer(self.nodes.node(1), f"producer-{self.transactions}")
        await producer.init()
        with suppress(InvalidTimestampError):
            await producer.write(self.topic, self.choose_partition(), self.make_rows(), self.nodes.now_ms())
        await self.random.choice([self.produce, self.produce, self.backup])()
        await producer.end(is_commit=self.random.random() < 0.6)
        chains = [chain for shard in self.nodes.node(1).shards.values() for chain in shard.state.chains.values()]
        await self.nodes.until(
            lambda: not any(chain.transactions.admitted or chain.transactions.has_records for chain in chains),
            what="the transaction markers are written",
        )

    async def backup(self) -> None:
        await self.nodes.backup()

    async def erase(self) -> None:
        await self.nodes.node(1).erasures.erase(SOURCE, b"k%d" % self.random.randrange(6))

    async def delete_records(self) -> None:
        share = self.random.random()
        await self.nodes.at_leader(
            SOURCE, self.choose_partition(), lambda one: one.raise_log_start(int(share * one.high_watermark))
        )

    async def seal(self) -> None:
        await self.nodes.http("POST", f"/topics/{SOURCE}/splits/seal")

    async def settle(self) -> None:
        await settle(self.nodes, SOURCE)

    async def expire_log(self) -> None:
        await self.nodes.apply_retention(SOURCE, "retention.ms")

    async def expire_history(self) -> None:
        await self.nodes.apply_retention(SOURCE, "history.retention.ms")

    async def merge_runs(self) -> None:
        for life in self.nodes.running:
            await life.services.run_merges.check()

    async def compact(self) -> None:
        """Compact the same records on every replica.

        Each replica compacts only the records that it has applied. A backup reads the leaders and a query reads the
        local replicas, so a follower that lagged here would show superseded records that the backup does not have.
        """
        for life in self.nodes.running:
            await life.node.shard_access.catalog_barrier()
            await catch_up(life.services.topics, self.topic.topic_id.bytes)
        await self.nodes.compact()

    async def toggle_compaction(self) -> None:
        policy = "delete" if is_compacted(self.topic.configs) else "compact"
        with suppress(OpenErasureError):
            await self.nodes.configure(SOURCE, {"cleanup.policy": policy})

    async def change_settings(self) -> None:
        name, values = self.random.choice(
            [
                ("late.policy", ["accept", "side", "side", "reject"]),
                ("late.policy", ["accept", "side"]),
                ("lateness.ms", ["0", "500", "3000"]),
                ("recovery.ms", ["0", "5000"]),
            ]
        )
        await self.nodes.configure(SOURCE, {name: self.random.choice(values)})

    async def change_schema(self) -> None:
        schema = self.random.choice(['{"n": "long"}', '{"n": "double", "m": "double"}'])
        with suppress(OpenErasureError):
            await self.nodes.configure(SOURCE, {"schema": schema})

    async def add_partition(self) -> None:
        await self.nodes.node(1).topic_admin.create_partitions(SOURCE, self.topic.partition_count + 1)

    async def commit(self) -> None:
        place = self.random.choice(
            [(SOURCE + view, index) for view, count in list_views(self.topic) for index in range(count)]
        )
        share = self.random.random()
        await self.nodes.kafka(
            lambda kafka: kafka.commit(
                GROUP, [Commit(*place, int(share * kafka.fetch_bounds([place])[place].end), "note")]
            )
        )


def list_views(topic: Topic) -> list[tuple[str, int]]:
    """Return the suffix and the partition count of the topic itself and of each view."""
    count = topic.partition_count
    views = [(".__time", 1), (".__time.keyed", count), (".__late", 1), (".__ticks", 1)]
    return [("", count), *(views if is_view_enabled(topic.configs) else [])]


async def settle(nodes: BackupNodes, name: str) -> None:
    """Wait until every event of a stream is final."""
    topic = nodes.node(1).topics.get(name)

    def is_final() -> bool:
        for life in nodes.running:
            topics = life.services.topics
            held = topics.by_id[topic.topic_id.bytes]
            if not topics.is_opened(held.topic) or held.live_index is None:
                return False
            tick, chains = topics.last_tick(held.topic), [one for _, one in topics.shards_and_chains(held.topic)]
            greatest_ms = max(chain.newest.greatest_ms for chain in chains)
            if greatest_ms < 0:
                continue
            if tick.watermark_ms < greatest_ms or not tick.covers([chain.stable_end for chain in chains]):
                return False
            if held.ledger.last.number < tick.number:
                return False
        return True

    if has_events(topic.configs):
        await nodes.http("GET", f"/topics/{name}/aggregate", format="json")
        await nodes.until(is_final, what=f"every event of {name} is final")


async def describe(nodes: BackupNodes, name: str, tick_count: int) -> dict[str, object]:
    """Return everything that clients can see of a topic. Ticks after the backup depend on timing, and are left out."""
    await settle(nodes, name)
    topic = nodes.node(1).topics.get(name)
    facts: dict[str, object] = {"configs": topic.configs, "commits": await nodes.read_commits(GROUP, name)}
    for view, count in list_views(topic):
        logs = await nodes.read_log(name + view, count)
        if view == ".__ticks":
            logs = [(start, [row for row in rows if row.offset < tick_count]) for start, _, rows in logs]
        facts[f"log{view}"] = logs
    columns = "_ts,_partition,_offset,_key,_value,_late" + (",n" if topic.schema else "")
    for complete in "now", "watermark":
        for resource, query in ("events", {"columns": columns}), ("aggregate", {"agg": "count", "every": "5s"}):
            response = await nodes.http("GET", f"/topics/{name}/{resource}", complete=complete, format="json", **query)
            facts[f"{resource}, {complete}"] = response["rows"]
    facts["count"] = (await nodes.http("GET", f"/topics/{name}/aggregate", format="json"))["rows"]
    return facts


async def check_history(folder: Path, kind: str, seed: int, node_count: int, patch: pytest.MonkeyPatch) -> None:
    if seed % 2:
        patch.setattr(hidden_events, "PAGE_EVENTS_MAX", 2)
        patch.setattr(service, "PAGE_TICKS_MAX", 2)
        limit_pages(patch, 3)
        patch.setattr(topic_loader, "REQUEST_BYTES", 200)
        patch.setattr(topic_loader, "REQUEST_TICKS_MAX", 2)
        patch.setattr(topic_loader, "SPLIT_OFFSETS", 5)
    async with backup_nodes(folder, node_count) as nodes:
        await nodes.http(
            "POST", "/topics", {"name": SOURCE, "partitions": 2, "configs": TIMING | COMPACTION | KINDS[kind]}
        )
        history = History(nodes, seed)
        operations = history.random.choices(list(WEIGHTS[kind]), list(WEIGHTS[kind].values()), k=50)
        print(operations)
        for operation in ["produce", *operations, "commit"]:
            await getattr(history, operation)()
        # These would reject every record of the source.
        await nodes.configure(SOURCE, {"max.message.bytes": "10", "message.timestamp.before.max.ms": "1"})
        if not has_events(history.topic.configs):
            await nodes.until(
                lambda: not nodes[1].services.sealer.is_busy(history.topic.topic_id.bytes), what="sealing"
            )
        # The copy is the source of a second backup, whose restore must be the same again.
        for source, copy in (SOURCE, COPY), (COPY, "second"):
            saved = next(one for one in (await nodes.backup(source)).topics if one.name == source)
            assert (await nodes.restore(source, copy)).notes == []
            expected, found = [await describe(nodes, name, saved.tick) for name in (source, copy)]
            for name, value in expected.items():
                assert found[name] == value, f"{name} of {copy}"


@pytest.mark.parametrize(
    ("kind", "seed"),
    [
        ("stream", 1),
        pytest.param("plain", 16, marks=pytest.mark.evidence),
        pytest.param("compacted", 0, marks=pytest.mark.evidence),
    ],
)
async def test_a_restore_equals_its_source(
    tmp_path: Path, kind: str, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    await check_history(tmp_path, kind, seed, 1, monkeypatch)


@pytest.mark.evidence
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("seed", range(20, 30))
async def test_a_restore_equals_its_source_in_many_histories(
    tmp_path: Path, kind: str, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    await check_history(tmp_path, kind, seed, 1 if seed % 5 else 3, monkeypatch)
