"""The best surviving replica of a shard, replayed in memory, with read-only access to its batches."""

from bisect import bisect_right
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from raft.interfaces import GroupId, Index
from raft.storage.stored_log import StoredLog, read_stored_log
from store.errors import DamagedPackError
from store.packs.atomic_swap import list_packs
from store.packs.directory import PackHistory
from store.packs.names import PackName
from store.records.batches import BatchHeader, split_batches
from store.records.erasures import Erasure

from ..cluster.data_shards import DATA_COMMANDS, new_sections
from ..cluster.remote_catalog import TermStarts
from ..groups.commands import EndTxnOffsets
from ..shards.commands.command import Command, CommandPosition
from ..shards.commands.erase import Erase
from ..shards.commands.table import CommandTable, decode_body
from ..shards.commands.ticks import CommitTick, Fence
from ..shards.commands.transactions import Mark
from ..shards.confirmed_ends import ConfirmedEnds
from ..shards.pack_reads import find_missing_ranges
from ..shards.shard_state import ShardState
from ..shards.watermark_rules import FenceResult

READ_BYTES = 1 << 20

PartitionKey = tuple[bytes, int]


def find_best_log(folders: Sequence[Path], shard_id: int) -> tuple[Path, StoredLog] | None:
    """Return the data directory whose log of a shard would win an election, and that log.

    Raises: raft.errors.DataDirectoryError, OSError.
    """
    logs = [(folder, read_stored_log(f"{folder}/shards/{shard_id}", GroupId(shard_id))) for folder in folders]
    return max(((folder, log) for folder, log in logs if log is not None), key=lambda one: one[1].end, default=None)


def find_divergence(stored: StoredLog, committed: TermStarts) -> int | None:
    """Return the first index after the checkpoint at which a log is known to differ from the committed one.

    By Raft's log matching, entries with the same index and term are equal, and so are all their predecessors. The last
    committed term has no known end, so only an older term contradicts it.
    """
    first = 1 if stored.checkpoint is None else stored.checkpoint.metadata.applied + 1
    last = stored.log.last_index
    # A later leader had all those entries, unless a damaged log has lost them. What it committed since must stay.
    if committed and stored.log.term(last) > committed[-1][1]:
        return None
    changes = {first, *(index for index, _ in (*committed, *stored.log.list_term_starts(last)))}
    for index in sorted(one for one in changes if first <= one <= last):
        if count := bisect_right(committed, index, key=lambda start: start[0]):
            term, expected = stored.log.term(Index(index)), committed[count - 1][1]
            if term < expected or (term > expected and count < len(committed)):
                return index
    return None


def replay_log(
    stored: StoredLog,
    state: ShardState,
    table: CommandTable,
    observe: Callable[[Command, object], None],
    on_restored: Callable[[], None] = lambda: None,
    *,
    end_index: int | None = None,
) -> None:
    """Apply a log's checkpoint and its later entries before `end_index`. Raises: raft.errors.DataDirectoryError."""
    if stored.checkpoint is not None:
        state.restore(stored.checkpoint.state)
        on_restored()
    for term, index, body, (segment, start) in stored.iter_commands():
        if end_index is not None and index >= end_index:
            break
        for command, position in decode_body(table, body):
            observe(command, command.execute(state, CommandPosition(term, index, segment, start + position)))


class SurvivingShard:
    """A data shard during a recovery. It is empty, and `stored` is None, if no replica survives.

    `packs` maps the file name of each usable pack to its source. `unusable_packs` are unreadable, or have offsets that
    the log has not reached, because they were copied ahead of a snapshot. `commits` has the producer id and number of
    the transactions that the replayed entries commit. The batches that the recovery adds are in `added`, which counts
    as the log segment `next_index`. The entries from `diverged_index` on were never committed, and are not replayed.
    `ended_erasures` has the erasures that the replayed entries end. `fences` has the result of each partition's
    last replayed fence, and `fence_terms` those of the replayed ticks, by topic id and tick number.
    """

    def __init__(self, shard_id: int, folders: Sequence[Path], committed: TermStarts) -> None:
        """Raises: raft.errors.DataDirectoryError, store.errors.PackError, OSError."""
        self.shard_id = shard_id
        self.state = ShardState(new_sections())
        self.stored: StoredLog | None = None
        self.history = PackHistory()
        self.packs: dict[PackName, Path] = {}
        self.unusable_packs: list[Path] = []
        self.commits: set[tuple[int, int]] = set()
        self.confirmed_ends = ConfirmedEnds(self.state)
        self.ended_erasures: dict[PartitionKey, list[Erasure]] = {}
        self.fences: dict[PartitionKey, FenceResult] = {}
        self.fence_terms: dict[tuple[bytes, int], tuple[int, ...]] = {}
        self.added = bytearray()
        self.diverged_index: int | None = None
        if (best := find_best_log(folders, shard_id)) is not None:
            folder, self.stored = best
            end_index = self.diverged_index = find_divergence(self.stored, committed)
            on_restored = self.confirmed_ends.on_restored
            replay_log(self.stored, self.state, DATA_COMMANDS, self._observe, on_restored, end_index=end_index)
            self._load_packs(folder / "packs" / str(shard_id))

    @property
    def next_index(self) -> Index:
        return choose_next_index(self.stored)

    def add_batch(self, batch: bytes | memoryview) -> int:
        """Store a new batch, and return its position in `added`."""
        self.added += batch
        return len(self.added) - len(batch)

    def find_first_stored(self, key: PartitionKey) -> int:
        """Return the lowest offset from which the packs and the log have a partition without a gap."""
        chain = self.state.chains[key]
        first = chain.index.first_offset if len(chain.index) else chain.newest.committed_offset
        for packed_first, packed_end in reversed(self.history.covered(*key)):
            if packed_end >= first:
                first = min(first, packed_first)
        return first

    def find_holes(self, key: PartitionKey) -> list[tuple[int, int]]:
        """Return the half-open ranges of retained offsets that are in neither the packs nor the log."""
        return [(first, end) for _, _, first, end in find_missing_ranges({key: self.state.chains[key]}, self.history)]

    def iter_batches(self, key: PartitionKey, offset: int, end_offset: int) -> Iterator[tuple[memoryview, BatchHeader]]:
        """Yield the surviving batches of an offset range that has no holes. Raises: DamagedPackError, OSError."""
        index = self.state.chains[key].index
        packed_end = min(end_offset, index.first_offset)
        while offset < packed_end and (views := self.history.read(*key, offset, READ_BYTES, packed_end)):
            for view in views:
                for position, header in split_batches(view):
                    offset = header.last_offset + 1
                    yield view[position : position + header.length_bytes], header
        for batch in index.between(offset, end_offset):
            if self.stored is not None and batch.segment != self.next_index:
                view = self.stored.log.read(batch.segment, batch.position, batch.length)
                yield from ((view, header) for _, header in split_batches(view))

    def _observe(self, command: Command, result: object) -> None:
        if isinstance(command, Mark | EndTxnOffsets) and command.is_commit:
            self.commits.add((command.producer_id, command.number))
        elif isinstance(command, Erase) and command.is_over:
            self.ended_erasures.setdefault((command.topic_id, command.partition), []).append(command.erasure)
        elif isinstance(command, Fence):
            self.confirmed_ends.on_fence(command)
            if isinstance(result, FenceResult):
                self.fences[command.topic_id, command.partition] = result
        elif isinstance(command, CommitTick) and result:
            self.fence_terms[command.topic_id, command.number] = command.fence_terms

    def _load_packs(self, folder: Path) -> None:
        chains = self.state.chains
        topic_ids = {topic_id for topic_id, _ in chains}
        for text, path in list_packs(folder).items():
            try:
                name = PackName.parse(text)
                if name.topic_id not in topic_ids:
                    continue
                self.history.add(name.topic_id, path)
            except DamagedPackError, ValueError:
                self.unusable_packs.append(path)
                continue
            if all(
                key in chains and end <= chains[key].newest.committed_offset for key, end in self.history.ends(path)
            ):
                self.packs[name] = path
            else:
                self.history.remove(path)
                self.unusable_packs.append(path)


def choose_next_index(stored: StoredLog | None) -> Index:
    """Return the index at which a recovered log starts. It follows the old log, because packs are named by index."""
    return Index(max(1, 0 if stored is None else stored.log.last_index) + 1)
