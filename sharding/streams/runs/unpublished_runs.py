"""Deletes the runs of a seal that lost the race against a change to `cleanup.policy=compact`.

The catalog never publishes those runs, but the leader has written them and the other replicas have copied them. They
hold values that compaction removes, and an erasure waits until they are gone, so they cannot wait for the daily sweep.
"""

import logging
from collections.abc import Sequence
from pathlib import Path
from typing import Final
from uuid import UUID

import anyio
import anyio.to_thread

from oscompat.folders import find_paths

from ...cluster.catalog import NO_COMPACTED_RUNS_MIN_FORMAT
from ...errors import ShardingError
from ..local_topics import LocalTopics, TimeNode
from .file_removal import FileRemover
from .historic_splits import split_folder
from .transfer import RunReplicator

CHECK_S: Final = 60.0


class UnpublishedRuns:
    """Deletes the unpublished runs of compacted topics, based only on the catalog and the topic folders."""

    def __init__(
        self,
        node: TimeNode,
        topics: LocalTopics,
        copies: RunReplicator,
        removals: FileRemover,
        topics_folder: Path,
        *,
        logger: logging.Logger,
    ) -> None:
        self._node = node
        self._topics = topics
        self._copies = copies
        self._removals = removals
        self._topics_folder = topics_folder
        self._logger = logger

    async def run(self) -> None:
        while True:
            await anyio.sleep(CHECK_S)
            try:
                await self.remove()
            except (ShardingError, OSError) as error:
                self._logger.info("The unpublished runs of compacted topics are kept until the next check: %s", error)

    async def remove(self) -> None:
        """Delete the split folders of compacted topics that have no manifest. Raises: ShardingError, OSError."""
        compacted = [topic_id for topic_id, local in self._topics.by_id.items() if local.topic.is_compacted]
        if not compacted or not self._node.may_use(NO_COMPACTED_RUNS_MIN_FORMAT):
            return
        splits = await anyio.to_thread.run_sync(_list_splits, self._topics_folder, compacted)
        if not any(self._is_unpublished(*split) for split in splits):
            return
        # The topic may have stopped being compacted, and then the files may belong to a new seal.
        await self._node.catalog_barrier()
        for topic_id, number in splits:
            if self._is_unpublished(topic_id, number):
                self._copies.forget_split(topic_id, number)
                self._removals.add([split_folder(self._topics_folder, topic_id, number)], ())
        await self._removals.remove_unused()

    def _is_unpublished(self, topic_id: bytes, number: int) -> bool:
        topic = self._topics.find(topic_id)
        return topic is not None and topic.is_compacted and number not in self._node.catalog.get_manifests(topic_id)


def _list_splits(topics_folder: Path, topic_ids: Sequence[bytes]) -> list[tuple[bytes, int]]:
    """Return the topic id and the number of each split that has a folder."""
    return [
        (topic_id, int(path.name))
        for topic_id in topic_ids
        for path in find_paths(topics_folder / str(UUID(bytes=topic_id)))
        if path.name.isdecimal()
    ]
