"""Deletes the local runs of topics and splits that were moved to other nodes.

Until every holder has copied the runs, this node's may be the only ones. It therefore deletes them only after all
holders have confirmed a durable copy, and once no query reads them (`file_removal`).

Two nodes cannot both delete in reliance on each other. A node confirms only while its catalog lists it as a holder, and
it deletes only if the split's holders have not changed since before it asked the others.
"""

import logging
from collections.abc import Callable
from contextlib import suppress
from itertools import filterfalse
from pathlib import Path
from typing import Final
from uuid import UUID

import anyio
import anyio.lowlevel
import anyio.to_thread

from store.runs.manifest import ManifestKey, SplitManifest

from ...errors import SealingError, ShardingError
from ..local_topics import LocalTopic, LocalTopics, StreamTopic, TimeNode
from .exported_files import exports_folder
from .file_removal import FileRemover
from .transfer import RunReplicator

CHECK_S: Final = 600.0
# The pause while a single split is waiting for its new holders.
RETRY_S: Final = 2.0


class MovedRunCleaner:
    """Finds and deletes the runs of moved topics. The catalog and the topic folders determine what is deleted."""

    def __init__(  # noqa: PLR0913 - every part that uses runs
        self,
        node: TimeNode,
        topics: LocalTopics,
        copies: RunReplicator,
        removals: FileRemover,
        topics_folder: Path,
        *,
        is_sealing: Callable[[bytes], bool],
        logger: logging.Logger,
    ) -> None:
        self._is_sealing = is_sealing
        self._node = node
        self._topics = topics
        self._copies = copies
        self._removals = removals
        self._topics_folder = topics_folder
        self._logger = logger
        # The topics whose files are waiting for their last readers.
        self._deleting: set[bytes] = set()
        # The same for single splits.
        self._releasing: set[tuple[bytes, ManifestKey]] = set()
        self._wake = anyio.Event()
        self._has_waiting_splits = False

    async def run(self) -> None:
        """Check for moved topics periodically until cancelled."""
        while True:
            with anyio.move_on_after(RETRY_S if self._has_waiting_splits else CHECK_S):
                await self._wake.wait()
            self._wake = anyio.Event()
            await self.check()

    def check_now(self) -> None:
        """Check now instead of at the next interval, because an erasure waits for the runs to be deleted."""
        self._wake.set()

    async def check(self) -> None:
        """Schedule the deletion of the local runs of every topic that has moved to other nodes."""
        if self._node.peers is None:
            return
        self._has_waiting_splits = False
        for topic_id in [*self._node.catalog.holders]:
            await self._release_splits(topic_id)
        for topic_id in await anyio.to_thread.run_sync(_list_topic_folders, self._topics_folder):
            await anyio.lowlevel.checkpoint()  # There may be thousands of topics.
            topic = self._topics.find(topic_id)
            if topic is None or topic_id in self._deleting or not self._topics.has_left(topic):
                continue
            if topic_id in self._node.catalog.holders or self._is_sealing(topic_id):
                # Any node may hold splits of such a topic, or be about to. A seal deletes its own files.
                continue
            try:
                await self._hand_over(topic)
            except ShardingError as error:
                self._logger.info("The local runs of the moved topic %s are kept for now: %s", topic.name, error)
            except Exception:
                self._logger.exception("Cannot delete the local runs of the moved topic %s.", topic.name)

    async def _release_splits(self, topic_id: bytes) -> None:
        """Hand over the splits that this node stores although it is not their holder."""
        if (local := self._topics.by_id.get(topic_id)) is None:
            return
        surplus = [one.manifest for one in local.history.stored if not self._topics.is_holder(one.manifest)]
        # An interrupted copy leaves files of a split that was never open here.
        missing = [one for one in local.history.missing if (topic_id, one.key) not in self._releasing]
        elsewhere = [one for one in missing if not self._topics.is_holder(one)]
        for manifest in [*surplus, *await anyio.to_thread.run_sync(self._copies.select_stored, elsewhere)]:
            try:
                await self._hand_over_split(local, manifest)
            except ShardingError as error:
                self._has_waiting_splits = True
                name = local.topic.name
                self._logger.debug(
                    "The runs of split %d of topic %s are kept for now: %s", manifest.number, name, error
                )

    async def _hand_over_split(self, local: LocalTopic, manifest: SplitManifest) -> None:
        await self._node.catalog_barrier()
        assignment = self._find_assignment(local, manifest)
        if assignment is None or self._topics.is_holder(manifest):
            return
        await self._copies.replicate(manifest, self._topics.list_holders(manifest), to_all=True)
        if self._find_assignment(local, manifest) is not assignment:
            raise SealingError("The split was moved or replaced while its runs were being copied.")
        opened = [one for one in local.history.splits if one.manifest.key == manifest.key]
        for split in opened:
            local.history.release_split(split)
        self._copies.release(manifest)
        self._releasing.add(key := (manifest.topic_id, manifest.key))

        async def delete_files() -> None:
            try:
                await self._copies.delete_released(manifest)
            finally:
                self._releasing.discard(key)

        self._removals.when_unused([run for split in opened for run in split.opened.runs], delete_files)

    def _find_assignment(self, local: LocalTopic, manifest: SplitManifest) -> object:
        """Return the catalog record that names a published split's holders. Each change makes a new object."""
        catalog = self._node.catalog
        current = catalog.get_manifests(manifest.topic_id).get(manifest.number)
        if current is None or current.version != manifest.version or self._topics.is_evicted(manifest):
            return None
        return catalog.find_holder_record(manifest.topic_id, manifest.number) or catalog.shards[local.topic.shards[0]]

    async def _hand_over(self, topic: StreamTopic) -> None:
        """Copy a moved topic's runs to all its replicas, then schedule their local deletion. Raises: ShardingError."""
        # An outdated catalog may list the wrong replicas.
        await self._node.catalog_barrier()
        topic = self._topics.get(topic.topic_id)
        history, replicas = self._topics.get_history(topic), self._topics.list_home_nodes(topic)
        # Include splits that are incomplete here, because some of their runs may exist nowhere else.
        stored = await anyio.to_thread.run_sync(self._copies.select_stored, history.published)
        for manifest in filterfalse(self._topics.is_evicted, stored):
            await self._copies.replicate(manifest, replicas, to_all=True)
        # A busy stream has published further splits by now, which matter only if they are stored here.
        published = history.published
        is_unchanged = stored == await anyio.to_thread.run_sync(self._copies.select_stored, published)
        current = self._topics.get(topic.topic_id)
        is_placed = topic.topic_id in self._node.catalog.holders
        if is_placed or not self._topics.has_left(current) or self._topics.list_home_nodes(current) != replicas:
            raise SealingError("The topic was moved again while its runs were being copied.")
        if not is_unchanged or history.published != published:
            raise SealingError("The topic's runs changed while they were being copied.")
        runs = [run for split in history.release() for run in split.opened.runs]
        self._copies.forget(topic.topic_id)
        self._deleting.add(topic.topic_id)

        async def delete_files() -> None:
            try:
                if await self._copies.delete_moved_topic(topic.topic_id):
                    self._logger.info("Deleted the local runs of the moved topic %s.", topic.name)
            finally:
                self._deleting.discard(topic.topic_id)

        self._removals.when_unused(runs, delete_files)


def _list_topic_folders(topics_folder: Path) -> list[bytes]:
    found: set[bytes] = set()
    for folder in (topics_folder, exports_folder(topics_folder)):
        for path in folder.iterdir() if folder.is_dir() else ():
            with suppress(ValueError):  # Not a topic folder.
                found.add(UUID(path.name).bytes)
    return sorted(found)
