"""In-process nodes with Kafka and HTTP listeners, on which a test can back up, restore and compare topics.

Retention, expiry and compaction run only when the test calls them, so a topic does not change under a comparison.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import TypeVar
from unittest.mock import patch

import click
import pytest
from click.testing import CliRunner, Result

from sharding.api.cuts import CutResult
from sharding.api.partitions import PartitionApi
from sharding.packs import compactor as pack_rewriting
from sharding.packs import retention
from sharding.streams.runs import expiry
from store.model.events import Record
from store.records.batches import decode_records
from tests.support.node_cluster import wall_ms
from tests.support.partitions import append_with_retry
from tests.support.time_nodes import TimeNodes
from timesplit.backups.cuts import CutTaker
from timesplit.backups.layout import Backup
from timesplit.backups.restore import RestoredTopic, restore
from timesplit.backups.save import save
from timesplit.backups.storage import BackupStorage, FolderStorage
from timesplit.clients.kafka import Commit, KafkaCluster
from timesplit.clients.listener_selection import Servers
from timesplit.clients.node_address import NodeTarget
from timesplit.clients.node_client import RetryingClient

T = TypeVar("T")
NEVER_S = 3_600.0


class BackupNodes(TimeNodes):
    """A cluster for backup tests. `skipped_ms` is added to the nodes' clocks."""

    def __init__(self, folder: Path, size: int, **settings: object) -> None:
        super().__init__(folder, size, has_listeners=True, **settings)
        self.backup_folder = folder / "backup"
        self.backup_storage: BackupStorage = FolderStorage(self.backup_folder)
        self.skipped_ms = 0
        self.warnings: list[str] = []

    def now_ms(self) -> int:
        return wall_ms() + self.skipped_ms

    def _node_options(self, node_id: int) -> dict[str, object]:
        return {**super()._node_options(node_id), "now_ms": self.now_ms}

    def client(self, node_id: int = 1) -> RetryingClient:
        return RetryingClient(NodeTarget(self.addresses[node_id][1]))

    async def http(self, method: str, path: str, body: object = None, **query: object) -> dict:
        texts = {name: str(value) for name, value in query.items()}
        return await asyncio.to_thread(self.client().request, method, path, query=texts, body=body)

    async def kafka(self, use: Callable[[KafkaCluster], T]) -> T:
        def call() -> T:
            with KafkaCluster(Servers([self.addresses[1][0]])) as kafka:
                return use(kafka)

        return await asyncio.to_thread(call)

    async def backup(self, *names: str, **options: object) -> Backup:
        return await asyncio.to_thread(
            save, self.client(), self.backup_storage, names, _ignore, self.warnings.append, **options
        )

    async def restore(self, name: str, new_name: str, generation: int | None = None) -> RestoredTopic:
        results: list[RestoredTopic] = []
        client = self.client(max(self.addresses))
        await asyncio.to_thread(
            restore, client, self.backup_storage, [name], new_name, results.append, generation=generation
        )
        for member in self.running:
            await member.node.shard_access.catalog_barrier()
        return results[0]

    async def run_command(self, command: click.Command, *arguments: str) -> Result:
        """Run `backup` or `restore` on the backup's folder. The exit code is the result's `return_value`."""
        words = [self.backup_storage.location, *arguments, "--http", self.addresses[1][1]]
        return await asyncio.to_thread(
            CliRunner().invoke, command, words, standalone_mode=False, catch_exceptions=False
        )

    async def at_leader(self, name: str, index: int, use: Callable[[PartitionApi], Awaitable[T]]) -> T:
        async def call() -> T:
            leader = await self.wait_for_leader(self.node(1).topics.get(name), index)
            return await use(leader.partition(name, index))

        return await self._retry(call)

    async def produce(self, name: str, index: int, rows: Sequence[Record]) -> None:
        leader = await self.wait_for_leader(self.node(1).topics.get(name), index)
        await append_with_retry(lambda: leader.partition(name, index), rows, self.now_ms)

    async def configure(self, name: str, configs: dict[str, str | None]) -> None:
        await self.node(1).topic_admin.set_topic_configs(name, configs)
        for member in self.running:
            await member.node.shard_access.catalog_barrier()

    async def apply_retention(self, name: str, setting: str) -> None:
        """Delete everything that expires when `setting` (`retention.ms` or `history.retention.ms`) is 0."""
        await self.configure(name, {"history.retention.ms": "-1", setting: "0"})
        self.skipped_ms += 120_000
        for member in self.running:
            await member.node.maintenance.retention.expire_all()
            await member.services.expiry.check()
        await self.configure(name, {"history.retention.ms": None, setting: None})

    async def compact(self) -> None:
        self.skipped_ms += 180_000
        for member in self.running:
            await member.node.maintenance.packer.rewriter.rewrite_due()

    async def read_log(self, name: str, partition_count: int) -> list[tuple[int, int, list[Record]]]:
        """Return the log start, the end and the committed records of each partition of a topic or view."""

        def read(kafka: KafkaCluster) -> list[tuple[int, int, list[Record]]]:
            logs = []
            for topic_partition, (start, end) in kafka.fetch_bounds(
                [(name, index) for index in range(partition_count)]
            ).items():
                batches = kafka.read_batches(topic_partition, start, end, is_read_committed=True)
                rows = [row for batch in batches for row in decode_records(batch.content) if row.offset >= start]
                logs.append((start, end, rows))
            return logs

        return await self.kafka(read)

    async def read_commits(self, group: str, name: str) -> list[Commit]:
        """Return the group's offsets in a topic and its views, without the topic's name."""
        commits = [
            one for one in await self.kafka(lambda kafka: kafka.fetch_commits(group)) if one.topic.startswith(name)
        ]
        return sorted(one._replace(topic=one.topic.removeprefix(name)) for one in commits)


def deny_exact_cuts(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make backups put their cut together from parts, as they do for a user without Describe on the cluster."""
    monkeypatch.setattr(CutTaker, "_request_cut", lambda *_: (None, CutResult(None, "The cut was denied")))


def _ignore(_: object) -> None:
    pass


@asynccontextmanager
async def backup_nodes(folder: Path, size: int = 1, **settings: object) -> AsyncIterator[BackupNodes]:
    nodes = BackupNodes(folder, size, **settings)
    with (
        patch.object(retention, "CHECK_S", NEVER_S),
        patch.object(expiry, "CHECK_S", NEVER_S),
        patch.object(pack_rewriting, "CHECK_INTERVAL_S", NEVER_S),
    ):
        await nodes.start(*range(1, size + 1))
        try:
            yield nodes
        finally:
            await nodes.close()
