"""Finds the deleted topics that may still have records in this node's log files.

A partition's `Drop` command follows its last record, so a log has such records only while it has that command. No state
lists these commands. The files of an open shard are searched for their bytes once, and later ones are observed. A
record that happens to contain such bytes only causes the log to be packed early.
"""

import re
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final
from weakref import WeakKeyDictionary, WeakSet

import anyio
import anyio.to_thread

from oscompat.folders import find_paths
from raft.storage.segments import segment_indexes, segment_name
from raft.storage.staged_files import FETCHED_SUFFIX

from ..shards.commands.command import CommandPosition
from ..shards.commands.splits import Drop
from ..shards.shard import Shard

CHUNK_BYTES: Final = 1 << 20
# Beyond this many topics, the log is searched again when they are needed.
OBSERVED_MAX: Final = 10_000
# The type, the version and the length of the command, and its msgpack array up to the topic id.
_DROP: Final = re.compile(
    rb"\x%02x\x%02x\0\0\0[\x14-\x18]\x92\xc4\x10(?=(.{16}))" % (Drop.TYPE, Drop.VERSION), re.DOTALL
)
_DROP_BYTES: Final = 25


class DroppedPartitions:
    def __init__(self, logs_folder: Path) -> None:
        self._logs_folder = logs_folder
        # The last segment with a `Drop`, by topic id.
        self._segments = WeakKeyDictionary[Shard, dict[bytes, int]]()
        self._searched = WeakSet[Shard]()
        self._lock = anyio.Lock()

    def find_last_segment(self, shard: Shard, topic_ids: Collection[bytes]) -> int | None:
        return max((at for one, at in self._segments.get(shard, {}).items() if one in topic_ids), default=None)

    async def list_topics(self, shards: Sequence[Shard], is_linked: Callable[[int], bool]) -> set[bytes]:
        """List the topics in the logs of the open `shards`, and of those that have left. Raises: OSError.

        While a shard `is_linked`, a seal keeps its deleted segments on the disk.
        """
        found, folders = set[bytes](), {*await anyio.to_thread.run_sync(find_paths, self._logs_folder, "[1-9]*")}
        async with self._lock:
            for shard in shards:
                folders.discard(self._logs_folder / str(shard.shard_id))
                if not (segments := shard.group.segments()):
                    continue
                await self._search_once(shard, folder := Path(shard.group.segment_path(segments[0][0])).parent)
                if self._segments[shard]:
                    names = [one.name for one in await anyio.to_thread.run_sync(find_paths, folder)]
                    if not is_linked(shard.shard_id) and not any(one.endswith(FETCHED_SUFFIX) for one in names):
                        first = min([segments[0][0], *segment_indexes(names)])
                        self._segments[shard] = {one: at for one, at in self._segments[shard].items() if at >= first}
                found.update(self._segments[shard])
        for folder in sorted(folders):
            found.update(await anyio.to_thread.run_sync(search_log, folder))
        return found

    async def _search_once(self, shard: Shard, folder: Path) -> None:
        if shard not in self._segments:
            self._segments[shard] = {}
            shard.observe_commands(Drop, partial(self._on_drop, shard))
            shard.observe_restores(partial(self._searched.discard, shard))
        while shard not in self._searched:
            self._searched.add(shard)
            try:
                found = await anyio.to_thread.run_sync(search_log, folder)
            except BaseException:
                self._searched.discard(shard)
                raise
            known = self._segments[shard]
            known.update({one: max(at, known.get(one, 0)) for one, at in found.items()})

    def _on_drop(self, shard: Shard, command: Drop, _result: object, at: CommandPosition) -> None:
        if len(self._segments[shard]) >= OBSERVED_MAX:
            self._segments[shard].clear()
            self._searched.discard(shard)
        self._segments[shard][command.topic_id] = at.segment


def search_log(folder: Path) -> dict[bytes, int]:
    """Return the last segment with a `Drop` by topic id, including released segments. Blocks. Raises: OSError."""
    found: dict[bytes, int] = {}
    for segment in segment_indexes([one.name for one in find_paths(folder)]):
        with suppress(FileNotFoundError), (folder / segment_name(segment)).open("rb") as file:
            tail = b""
            while chunk := file.read(CHUNK_BYTES):
                found.update(dict.fromkeys(_DROP.findall(tail + chunk), segment))
                tail = chunk[-_DROP_BYTES:]
    return found
