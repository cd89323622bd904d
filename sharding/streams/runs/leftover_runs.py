"""Finds and deletes files under `topics/` that no manifest lists, and that may still hold erased records.

Temporary files (partial copies, scratch folders, links to the input of a seal) cannot be searched. Runs that were
copied but never published are searched, but never rewritten. The daily sweep deletes both too late for an erasure.
`unpublished_runs` covers the seals of compacted topics.
"""

from collections.abc import Collection, Mapping
from pathlib import Path
from uuid import UUID

import anyio.to_thread

from oscompat.folders import find_paths
from store.jobs.verification import RUN_SUFFIX

from ..local_topics import LocalTopics, TimeNode
from .file_removal import FileRemover
from .historic_splits import split_folder
from .merger import RunMerger
from .sealer import Sealer
from .transfer import RunReplicator, make_part_name


class LeftoverRuns:
    """Lists and deletes temporary files and unpublished runs for an erasure. All paths are absolute."""

    def __init__(  # noqa: PLR0913 - every part that writes or deletes runs
        self,
        node: TimeNode,
        topics: LocalTopics,
        topics_folder: Path,
        *,
        copies: RunReplicator,
        sealer: Sealer,
        merges: RunMerger,
        removals: FileRemover,
    ) -> None:
        self._node = node
        self._topics = topics
        self._topics_folder = topics_folder.absolute()
        self._copies = copies
        self._sealer = sealer
        self._merges = merges
        self._removals = removals

    async def temporary_files(self, topic_id: bytes, shard_id: int) -> set[Path]:
        """List a topic's temporary files, and the input folders of all seals on the same shard. Raises: OSError.

        The input of another topic's seal counts because it links entire log segments of the shard.
        """
        folder = self._topics_folder / str(UUID(bytes=topic_id))
        own = {one for one in await anyio.to_thread.run_sync(find_paths, folder, "*/*") if one.suffix != RUN_SUFFIX}
        return own | {path for path, shard_ids in self._sealer.input_folders.items() if shard_id in shard_ids}

    async def list_doubtful_files(self, topic_id: bytes) -> set[Path]:
        """List the temporary files that may hold erased records even if all logs and published runs are clean.

        Running jobs count before they have written anything. Raises: OSError.
        """
        folder = self._topics_folder / str(UUID(bytes=topic_id))
        merges = self._merges.scratch_folders
        running = {
            one
            for one in (*self._copies.part_files, *merges, *self._sealer.input_folders)
            if one.is_relative_to(folder)
        }
        found = running | await self.temporary_files(topic_id, -1)
        if (local := self._topics.find_local(topic_id)) is None:
            return found
        published = local.history.published
        keys, newest = {one.key for one in published}, max((one.number for one in published), default=-1)
        copied = {(one.number, make_part_name(run)) for one in published for run in one.runs}

        def is_clean(path: Path) -> bool:
            number = int(path.relative_to(folder).parts[0])
            if (inputs := merges.get(path)) is not None:
                return all(one.key in keys for one in inputs)
            # A stream's erased records leave the log only once they are published, so the next split has none.
            return (number, path.name) in copied or (number > newest and local.topic.makes_runs)

        return {one for one in found if not is_clean(one)}

    async def delete(
        self,
        topic_id: bytes,
        temporary: Collection[Path],
        has_erased: Mapping[Path, bool],
        *,
        is_history_clean: bool = False,
    ) -> None:
        """Delete the `temporary` files that no job uses, and the runs with erased records that cannot be published.

        `has_erased` has the result of the search for each run. `is_history_clean` stands for the result of the runs
        that are on other nodes. Raises: ShardingError, OSError.
        """
        folder = self._topics_folder / str(UUID(bytes=topic_id))
        runs = {path.absolute(): is_hit for path, is_hit in has_erased.items()}
        hits = [path for path, is_hit in runs.items() if is_hit and path.parent.parent == folder]
        if self._find_abandoned(topic_id, hits, runs, is_history_clean=is_history_clean):
            # An outdated catalog may lack a run that is published.
            await self._node.catalog_barrier()
        for path in [
            *(one for one in temporary if one.parent.parent == folder),
            *self._find_abandoned(topic_id, hits, runs, is_history_clean=is_history_clean),
        ]:
            if not self._sealer.is_sealing(topic_id) and path not in self._merges.scratch_folders:
                await self._copies.discard(topic_id, path)

    def _find_abandoned(
        self, topic_id: bytes, hits: Collection[Path], has_erased: Mapping[Path, bool], *, is_history_clean: bool
    ) -> list[Path]:
        if not hits or (local := self._topics.find_local(topic_id)) is None:
            return []
        named = [
            split_folder(self._topics_folder, topic_id, manifest.number) / run.name
            for manifest in local.history.known_manifests().values()
            for run in manifest.runs
        ]
        # A merge can only replace its own input. If that is clean, no merge with erased records can be published.
        if any(has_erased.get(path, not is_history_clean) for path in named):
            return []
        newest = max((manifest.number for manifest in local.history.published), default=-1)
        return [path for path in hits if int(path.parent.name) <= newest and not self._removals.is_pending(path)]
