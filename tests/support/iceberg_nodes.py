"""In-process nodes whose topic `s` has an Iceberg table in a `MemoryBucket`, and a reader for that table."""

import asyncio
from contextlib import asynccontextmanager

import pytest
from pyiceberg.catalog.noop import NoopCatalog
from pyiceberg.manifest import ManifestEntryStatus
from pyiceberg.table import Table
from pyiceberg.table.metadata import TableMetadataUtil

from sharding.cluster.catalog import Catalog
from sharding.iceberg import service, sweeper, updater
from sharding.remote import guarded_bucket, janitor
from sharding.streams.runs import evictor, merger, uploader
from tests.support.memory_bucket import MemoryBucket
from tests.support.query_cluster import SCHEMA
from tests.support.spread_cluster import SpreadCluster
from timesplit.iceberg.node_files import NodeFileIO
from timesplit.iceberg.table_job import run_job

COLUMNS = ("_partition", "_offset", "_key", "n")


async def build_in_thread(job, serve):
    loop = asyncio.get_running_loop()

    def send(request):
        return asyncio.run_coroutine_threadsafe(serve(request), loop).result(60)

    return await asyncio.to_thread(run_job, job, send)


class BucketIO(NodeFileIO):
    def __init__(self, bucket):
        super().__init__(None)
        self.bucket = bucket

    def read(self, location):
        return self.bucket.objects[location.removeprefix(f"{self.bucket.url}/")]


def to_tuples(rows):
    return sorted(tuple(row.get(name, row.get("kafka_partition")) for name in COLUMNS) for row in rows)


class IcebergNodes(SpreadCluster):
    """Tables are updated only by `update`, unless the cluster `is_automatic`."""

    bucket: MemoryBucket

    def __init__(self, folder, size):
        super().__init__(folder, size)
        self._old_format = pytest.MonkeyPatch()

    @property
    def records(self):
        return self.running[0].node.catalog.remote

    @property
    def topic_id(self):
        return self.topic("s").topic_id.bytes

    async def create_stream(self, replicas=((1,), (1,)), schema=SCHEMA, **configs):
        configs = {"remote_storage_enable": "true", "iceberg_enable": "true", **configs}
        await self.create_on("s", [[*one] for one in replicas], schema=schema, **configs)
        self.split_count = 0

    async def add_splits(self, count=1, *, has_late=False, is_uploaded=True):
        for _ in range(count):
            self.split_count += 1
            await self.write("s", 10, 1_000 * self.split_count, 1_000 * self.split_count + 1_000)
            if has_late:
                await self.write("s", 3, 0, 1_000)
            await self.seal(self.topic("s"))
        if is_uploaded:
            await self.wait_for_uploads()

    async def wait_for_uploads(self):
        def is_uploaded(catalog):
            manifests = catalog.get_manifests(self.topic_id).items()
            return all(catalog.remote.find_split(self.topic_id, (at, one.version)) for at, one in manifests)

        await self.until(lambda: all(is_uploaded(one.node.catalog) for one in self.running), what="the uploads")

    async def merge(self, first, end):
        """Merge the splits at these indexes."""
        leader = await self.wait_for_leader("s")
        services, published = leader.services, self.history(leader.node_id, "s").published
        await services.run_merges._merge(services.topics.get(self.topic_id), published[first:end])

    def withhold_field_ids(self):
        """Create topics, runs and tables as data format 7 did, until `upgrade`. No node may restart meanwhile."""
        self._old_format.setattr(Catalog, "assign_field_ids", lambda _, topic, **__: topic)
        self._old_format.setattr(updater.TableUpdater, "_needs_table_ids", False)

    def upgrade(self):
        self._old_format.undo()

    async def make_updater(self, node_id=None):
        node = self.node(node_id) if node_id else (await self.wait_for_leader("s")).node
        return updater.TableUpdater(self.topic_id, node.shard_access, node.remote, node.time)

    async def update(self):
        """Update the table as a new leader would, and return it."""
        await (one := await self.make_updater()).update()
        assert one.error is None
        return await self.load()

    async def load(self, node_id=None):
        return await load_table(self.node(node_id or self.running[0].node_id), self.bucket, "s")

    def expect_rows(self, matches=lambda _: True):
        return to_tuples(row for row in self.rows["s"] if matches(row))


async def load_table(node, bucket, name):
    location, content = await node.iceberg.load_table(name)
    metadata = TableMetadataUtil.parse_raw(content.decode())
    return Table(("timesplit", name), metadata, location, BucketIO(bucket), NoopCatalog("test"))


def read_rows(table, **scan):
    return to_tuples(table.scan(**scan).to_arrow().to_pylist())


def read_appended(table):
    """Return the rows that an incremental reader gets from all snapshots."""
    import pyarrow.parquet as pq

    found = []
    for snapshot in (one for one in table.snapshots() if one.summary.operation.value == "append"):
        for manifest in snapshot.manifests(table.io):
            for entry in manifest.fetch_manifest_entry(table.io):
                if (entry.status, entry.snapshot_id) == (ManifestEntryStatus.ADDED, snapshot.snapshot_id):
                    found += pq.read_table(table.io.new_input(entry.data_file.file_path).open()).to_pylist()
    return to_tuples(found)


def list_operations(table):
    return [one.summary.operation.value for one in table.snapshots()]


def list_data_files(table):
    return sorted(task.file.file_path for task in table.scan().plan_files())


@asynccontextmanager
async def iceberg_nodes(folder, size=1, *, settings=None, is_automatic=False, has_listeners=False, has_field_ids=True):
    nodes = IcebergNodes(folder, size)
    nodes.bucket, nodes.has_listeners = MemoryBucket(), has_listeners
    nodes.remote = settings or nodes.bucket.settings(build_table=build_in_thread, table_update_ms=20)
    with pytest.MonkeyPatch.context() as patch:
        for module in (janitor, uploader, evictor, service, sweeper):
            patch.setattr(module, "POLL_S", 0.02)
        for name in ("IDLE_POLL_S", "RETRY_S", "SCAN_S"):
            patch.setattr(janitor, name, 0.02)
        patch.setattr(uploader, "RETRY_S", 0.02)
        patch.setattr(guarded_bucket, "TRIAL_S", 0)
        patch.setattr(merger, "CHECK_S", 3_600)
        if not is_automatic:
            patch.setattr(updater.TableUpdater, "is_due", False)
        try:
            if not has_field_ids:
                nodes.withhold_field_ids()
            await nodes.start(*range(1, size + 1))
            yield nodes
        finally:
            nodes.upgrade()
            await nodes.close()
