"""Planted bugs, each of which removes one rule of the product. The check that a bug names must find it."""

from collections.abc import Callable
from unittest.mock import AsyncMock, patch

from sharding.cluster.remote_catalog import ObjectState, RemoteCatalog, RemotePack
from sharding.cluster.remote_commands import ReplacePacks
from sharding.iceberg.job_files import read_metadata
from sharding.remote.guarded_bucket import GuardedBucket
from sharding.remote.janitor import Janitor
from sharding.remote.ownership import Ownership
from sharding.remote.pack_evictor import PackEvictor
from sharding.remote.pack_reader import describe_ranges
from sharding.remote.pack_uploader import PackUploader
from sharding.remote.storage import RemoteStorage
from sharding.shards.commands.splits import RaiseLocalStart

from ..mutants import BugPatch, Mutant, make_directed
from ..scale_out.mutants import combine
from .bucket import Fate
from .plan import MINIMAL_PLAN
from .schedules import ErasureWhileExportFails, FailoverAfterDisabling, FrozenUploader, OverdueDeletion
from .story import RemoteScenario
from .tables import parse_run_keys


def eviction_precedes_verification() -> BugPatch:
    async def read_nothing(_storage, _stored):
        yield memoryview(b"")

    return combine(
        patch.object(RemoteStorage, "read_verified", read_nothing),
        patch.object(RemoteStorage, "confirm_evictable", AsyncMock(return_value=True)),
    )


def retry_reuses_the_key_of_a_run() -> BugPatch:
    make_key = RemoteCatalog.make_key

    def make_same_key(records, topic_id, token, name):
        return make_key(records, topic_id, "0" if name.endswith(".parquet") else token, name)

    return patch.object(RemoteCatalog, "make_key", make_same_key)


def upload_opens_its_pack_before_committing_the_key() -> BugPatch:
    async def upload(self, topic, size_bytes):
        name = f"shard-{topic.shard.shard_id}.pack"
        if (plan := await self.plan_due(topic)) is not None:
            async with (
                self._files.open(topic.shard, plan, {}) as pack,
                self._uploader.begin(topic.topic_id, [name], size_bytes) as begun,
            ):
                added = RemotePack(await begun.put(name, pack.path), describe_ranges(pack, topic.aborted))
                await self._storage.submit(ReplacePacks(topic.topic_id, (added,)))

    return patch.object(PackUploader, "_upload", upload)


def followers_evict_without_their_leader() -> BugPatch:
    evict, execute, leaders = PackEvictor._evict, RaiseLocalStart.execute, []

    async def note_leader(self, topic, due):
        leaders.append(topic.shard.state)
        await evict(self, topic, due)

    def execute_on_followers(self, state, at):
        if not any(one is state for one in leaders):
            execute(self, state, at)

    return combine(
        patch.object(PackEvictor, "_evict", note_leader), patch.object(RaiseLocalStart, "execute", execute_on_followers)
    )


def sweep_covers_the_table_metadata() -> BugPatch:
    list_pages = GuardedBucket.list_pages

    async def list_more(self, prefix):
        for one in dict.fromkeys([prefix, prefix.removesuffix("topics/") + "iceberg/" * prefix.endswith("/topics/")]):
            async for page in list_pages(self, one):
                yield page

    return patch.object(GuardedBucket, "list_pages", list_more)


def foreign_markers_are_ignored() -> BugPatch:
    list_markers = Ownership._list_markers

    async def list_known(self):
        names, own = await list_markers(self), self._storage.records.marker
        return {name: number for name, number in names.items() if name == own.name or number < own.number}

    return patch.object(Ownership, "_list_markers", list_known)


def deletion_waits_for_the_table() -> BugPatch:
    delete_due = Janitor._delete_due

    async def delete_unless_named(self):
        records = self._storage.records
        for table in [one for one in records.tables.values() if one.metadata_name]:
            keys = parse_run_keys(await read_metadata(self._storage, table.make_key(table.metadata_name)))
            if any(records.has_state(key, ObjectState.RETIRED) for key in keys):
                return
        await delete_due(self)

    return patch.object(Janitor, "_delete_due", delete_unless_named)


def _mutant(plant: Callable[[], BugPatch], rule: str, **fixed: object) -> Mutant:
    name = plant.__name__.replace("_", " ")
    return Mutant(name, plant, MINIMAL_PLAN | fixed, RemoteScenario.simulate, rule)


REMOTE_MUTANTS = (
    _mutant(eviction_precedes_verification, "listed object has another hash", bucket_faults=(Fate.IS_CORRUPTED,)),
    make_directed(retry_reuses_the_key_of_a_run, "listed object is missing", OverdueDeletion),
    make_directed(upload_opens_its_pack_before_committing_the_key, "erased key is listed", FrozenUploader),
    make_directed(followers_evict_without_their_leader, "evicted offset is not in the bucket", FailoverAfterDisabling),
    _mutant(sweep_covers_the_table_metadata, "table metadata is missing", has_table=True),
    _mutant(foreign_markers_are_ignored, "listed object is missing", copy="stale"),
    make_directed(deletion_waits_for_the_table, "the erasure does not end", ErasureWhileExportFails),
)
