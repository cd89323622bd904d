"""Rewrites the splits and uploaded packs that were lost during an erasure, once they are back.

Until then, the ledger lists them as `unsearched`: queries and views filter such a split, and nobody reads such a pack.
The leader of partition 0 rewrites the splits, and each shard's leader its packs. A name leaves the ledger only after a
purge of the replaced objects has been requested.
"""

from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from typing import Final

import anyio
import anyio.to_thread

from raft.errors import RaftError
from store.errors import StoreError
from store.records.erasure_ledger import make_split_name
from store.runs.manifest import SplitManifest

from ..cluster.erasure_commands import ForgetUnsearched
from ..cluster.remote_catalog import RemotePack
from ..cluster.remote_commands import ExpediteDeletions
from ..errors import MissingObjectError, ShardingError
from ..shards.shard import Shard
from .context import ErasureContext

POLL_S: Final = 5.0
# The pause between attempts for a file doubles up to this.
RETRY_MAX_S: Final = 60.0

_EXPECTED_ERRORS: Final = (ShardingError, StoreError, RaftError, OSError, TimeoutError)


class ReturnedFiles:
    def __init__(
        self, context: ErasureContext, rewrite_pack: Callable[[Shard, bytes, RemotePack], Awaitable[None]]
    ) -> None:
        self._context = context
        self._cluster = context.cluster
        self._storage = context.remote.storage
        self._rewrite_pack = rewrite_pack
        # By topic id and name: the time of the next attempt, and the pause before it.
        self._retries: dict[tuple[bytes, str], tuple[float, float]] = {}

    async def step(self) -> float:
        """Try the rewrites that are due, and return the seconds until the next call."""
        topic_ids = [topic_id for topic_id, one in self._cluster.catalog.ledgers.items() if one.unsearched]
        work = {(topic_id, name): one for topic_id in topic_ids for name, one in self._list_work(topic_id)}
        self._retries = {key: one for key, one in self._retries.items() if key in work}
        for key, attempt in work.items():
            due_s, pause_s = self._retries.get(key, (0.0, POLL_S))
            if anyio.current_time() < due_s:
                continue
            try:
                await attempt()
            except MissingObjectError, FileNotFoundError:
                pass  # It is still lost, which the scrub reports.
            except _EXPECTED_ERRORS as error:
                self._cluster.logger.warning("Cannot yet rewrite a file that has missed an erasure: %s", error)
            self._retries[key] = anyio.current_time() + pause_s, min(2 * pause_s, RETRY_MAX_S)
        return POLL_S

    def _list_work(self, topic_id: bytes) -> Iterator[tuple[str, Callable[[], Awaitable[None]]]]:
        catalog = self._cluster.catalog
        unsearched, shard_ids = catalog.get_ledger(topic_id).unsearched, catalog.topics[topic_id].shards
        for pack in catalog.remote.get_topic(topic_id).packs:
            shard = self._cluster.shards.get(shard_ids[pack.ranges[0].partition])
            if pack.stored.key in unsearched and shard is not None and shard.is_leader:
                yield pack.stored.key, partial(self._rewrite_pack, shard, topic_id, pack)
        if self._context.time.topics.find_led(topic_id) is None:
            return
        for manifest in self._context.list_published(topic_id):
            if (name := make_split_name(manifest.key)) in unsearched:
                yield name, partial(self._rewrite_split, manifest)
        splits = {make_split_name((number, one.version)) for number, one in catalog.get_manifests(topic_id).items()}
        if gone := tuple(one for one in unsearched if one not in splits and not self._storage.is_listed(one)):
            yield "", partial(self._forget, topic_id, gone)

    async def _rewrite_split(self, manifest: SplitManifest) -> None:
        time = self._context.time
        if (uploaded := time.topics.find_uploaded(manifest)) is not None and uploaded.is_evicted:
            for stored in uploaded.objects:
                await self._storage.bucket.head(stored.key)
        elif time.topics.is_holder(manifest):
            for run in manifest.runs:
                path = time.files.get_folder(manifest.topic_id, manifest.number) / run.name
                await anyio.to_thread.run_sync(path.stat)
        await time.run_merges.erase(manifest.topic_id, {(manifest.number, run.name) for run in manifest.runs})

    async def _forget(self, topic_id: bytes, names: tuple[str, ...]) -> None:
        if self._storage.records.may_have_objects(topic_id):
            await self._storage.submit(ExpediteDeletions(topic_id))
        await self._storage.submit(ForgetUnsearched(topic_id, names))
