"""Verification and online repair of one file of a shard: a log segment, the checkpoints or a pack.

Corrupt data is rewritten from another replica. A log entry is overwritten in place, and a pack is written as a new file
that replaces the damaged one. A corrupt checkpoint is replaced by the next checkpoint. Data that no replica has intact
is reported by topic, partition and offsets.
"""

import logging
from collections.abc import Awaitable, Callable, Mapping, Sequence
from enum import StrEnum
from pathlib import Path
from typing import Final, NamedTuple, TypeVar

import anyio
import anyio.to_thread

from raft.errors import CorruptLogError, RaftError, SegmentReleasedError
from raft.interfaces import Index, NodeId, SegmentCheck
from store.errors import BatchError, DamagedPackError
from store.jobs.pack_repair import repair_pack
from store.jobs.verification import FrameDamage, find_damaged_frames
from store.limits.read_throttle import Throttle, no_throttle
from store.packs.names import PackName
from store.packs.reader import PackFile
from store.records.batches import check_crc, read_header
from store.records.offset_index import OffsetIndex

from ..shards.shard import Shard
from .repair_rpc import RepairSource

CHECKPOINTS: Final = "checkpoints"
# Checkpoints are written in the background, so their repair polls for the result.
POLLS_MAX: Final = 100
POLL_S: Final = 0.1

T = TypeVar("T")
ReplacePack = Callable[[Shard, NodeId, Path], Awaitable[bool]]


class FileKind(StrEnum):
    """A kind of file, as it appears in metric labels."""

    LOG = "log"
    CHECKPOINT = "checkpoint"
    PACK = "pack"
    RUN = "run"
    OBJECT = "object"


class LostRange(NamedTuple):
    """A half-open offset range of a partition that cannot be read on this node."""

    topic_id: bytes
    partition: int
    first_offset: int
    end_offset: int


class RepairOutcome(NamedTuple):
    """The result of a repair. `remaining` describes the damage that is left, or is None if the file is now intact."""

    was_damaged: bool
    remaining: str | None = None
    lost: Sequence[LostRange] = ()


INTACT: Final = RepairOutcome(was_damaged=False)
REPAIRED: Final = RepairOutcome(was_damaged=True)


class FileRepairer:
    """Verifies and repairs the files of a shard. Callers must not repair the same file concurrently.

    `replace_pack` replaces a damaged pack by fetching all packs of its topic from another replica, if the topic is
    copied that way (compacted topics are).
    """

    def __init__(
        self,
        source: RepairSource,
        replace_pack: ReplacePack,
        *,
        limiter: anyio.CapacityLimiter,
        logger: logging.Logger,
    ) -> None:
        self._source = source
        self._replace_pack = replace_pack
        self._limiter = limiter
        self._logger = logger

    async def is_intact(self, shard: Shard, kind: FileKind, name: str, pace: Throttle) -> bool:
        """Return whether a file is intact or no longer exists, without repairing it. `pace` limits the read rate.

        Raises: OSError, and any error of `pace`.
        """
        if kind is FileKind.CHECKPOINT:
            return not await self._in_thread(shard.group.find_damaged_checkpoints)
        if kind is FileKind.PACK:
            path = _find_pack(shard, name)
            return path is None or await self._in_thread(lambda: _is_pack_intact(path, pace))
        if (check := shard.group.check_segment(Index(int(name)))) is None:
            return True
        try:
            return await self._in_thread(lambda: check.find_next_corruption(pace)) is None
        except SegmentReleasedError:
            return True
        except CorruptLogError:
            return False

    async def repair(self, shard: Shard, kind: FileKind, name: str) -> RepairOutcome:
        """Verify a file at full speed and repair any damage. Raises: OSError."""
        if kind is FileKind.CHECKPOINT:
            return await self._repair_checkpoints(shard)
        if kind is FileKind.PACK:
            path = _find_pack(shard, name)
            return INTACT if path is None else await self._repair_pack(shard, path)
        check = shard.group.check_segment(Index(int(name)))
        return INTACT if check is None else await self._repair_segment(shard, int(name), check)

    async def _in_thread(self, work: Callable[[], T]) -> T:
        return await anyio.to_thread.run_sync(work, limiter=self._limiter)

    # Logs.

    async def _repair_segment(self, shard: Shard, segment: int, check: SegmentCheck) -> RepairOutcome:
        before = None
        try:
            while (flaw := await self._in_thread(lambda: check.find_next_corruption(no_throttle))) is not None:
                entry = b"" if flaw.index is None else await self._source.fetch_entry(shard, flaw.index)
                if entry is None or flaw == before:
                    description = f"{flaw.path}: corrupt from byte {flaw.position}"
                    return RepairOutcome(
                        True, description, await self._in_thread(lambda: _find_lost_ranges(shard, segment))
                    )
                await check.repair(entry)
                self._logger.warning("Repaired %s, which was corrupt at byte %d.", flaw.path, flaw.position)
                before = flaw
        except SegmentReleasedError:
            return INTACT if before is None else REPAIRED
        except RaftError as error:
            return RepairOutcome(True, str(error), await self._in_thread(lambda: _find_lost_ranges(shard, segment)))
        return INTACT if before is None else REPAIRED

    async def _repair_checkpoints(self, shard: Shard) -> RepairOutcome:
        damaged: Sequence[str] = ()
        for attempt in range(POLLS_MAX):
            if not (damaged := await self._in_thread(shard.group.find_damaged_checkpoints)):
                return REPAIRED if attempt else INTACT
            if shard.group.is_stopped:
                break
            # Each new checkpoint replaces one of the stored ones.
            if attempt % (POLLS_MAX // 4) == 0:
                shard.save_checkpoint()
            await anyio.sleep(POLL_S)
        return RepairOutcome(True, f"{' and '.join(damaged)} of shard {shard.shard_id}")

    # Packs.

    async def _repair_pack(self, shard: Shard, path: Path) -> RepairOutcome:
        topic_id = PackName.parse(path.name).topic_id
        try:
            pack, flaws = await self._in_thread(lambda: _find_flaws(path))
        except FileNotFoundError:
            return INTACT
        except DamagedPackError as error:
            if await self._try_replace_from_peer(shard, path):
                return REPAIRED
            spans = [LostRange(*key, first, end) for key, first, end in shard.history.ranges(path)]
            return RepairOutcome(True, str(error), spans)
        if not flaws and not pack.is_recovered:
            return INTACT
        found: dict[int, bytes] = {}
        lost: list[FrameDamage] = []
        for flaw in flaws:
            if flaw.lost is None:
                continue
            head = pack.footer.head(flaw.row)
            key = topic_id, head.partition
            raw = await self._source.fetch_batches(shard, key, head.first_offset, head.end_offset)
            # The batches differ if the other replica has compacted more or less than this one.
            if raw is None or len(raw) != head.raw_bytes:
                lost.append(flaw)
            else:
                found[flaw.row] = raw
        if lost and await self._try_replace_from_peer(shard, path):
            return REPAIRED
        if lost:
            heads = [pack.footer.head(flaw.row) for flaw in lost]
            spans = [
                LostRange(topic_id, head.partition, *(flaw.lost or ())) for flaw, head in zip(lost, heads, strict=True)
            ]
            return RepairOutcome(True, f"{path}: {lost[0].what}", spans)
        return await self._replace(shard, path, found)

    async def _try_replace_from_peer(self, shard: Shard, path: Path) -> bool:
        for node_id in self._source.list_sources(shard):
            try:
                if await self._replace_pack(shard, node_id, path):
                    return True
            except RaftError as error:
                self._logger.info("Cannot replace %s yet: %s", path, error)
        return False

    async def _replace(self, shard: Shard, path: Path, batches: Mapping[int, bytes]) -> RepairOutcome:
        name = PackName.parse(path.name)

        def replace() -> Path | None:
            target = _next_name(path, name)
            repair_pack(path, target, batches)
            is_replaced = shard.history.replace(name.topic_id, [path], [target])
            (path if is_replaced else target).unlink(missing_ok=True)
            return target if is_replaced else None

        try:
            if (target := await self._in_thread(replace)) is not None:
                self._logger.warning("Replaced the corrupt pack %s with %s.", path, target.name)
        except FileNotFoundError:
            return INTACT
        except DamagedPackError as error:
            return RepairOutcome(True, str(error))
        return REPAIRED


def _find_pack(shard: Shard, name: str) -> Path | None:
    return next((path for path, _ in shard.history.files() if path.name == name), None)


def _next_name(path: Path, name: PackName) -> Path:
    while (target := path.with_name(str(name))).exists():
        name = name._replace(version=name.version + 1)
    return target


def _is_pack_intact(path: Path, pace: Throttle) -> bool:
    try:
        pack = PackFile(path)
        return not pack.is_recovered and next(find_damaged_frames(pack, pace), None) is None
    except FileNotFoundError:
        return True
    except DamagedPackError:
        return False


def _find_flaws(path: Path) -> tuple[PackFile, list[FrameDamage]]:
    pack = PackFile(path)
    return pack, list(find_damaged_frames(pack))


def _find_lost_ranges(shard: Shard, segment: int) -> list[LostRange]:
    """Return the offset ranges of the batches in a log segment that fail their CRC or offset check."""
    lost: list[LostRange] = []
    for (topic_id, partition), chain in tuple(shard.state.chains.items()):
        for position, length, first, end in _locate_batches(chain.index, segment):
            try:
                batch = shard.group.read(segment, position, length)
                header = read_header(batch)
                check_crc(batch, header)
                is_intact = (header.base_offset, header.last_offset + 1) == (first, end)
            except SegmentReleasedError:
                return []
            except BatchError:
                is_intact = False
            if not is_intact:
                lost.append(LostRange(topic_id, partition, first, end))
    return lost


def _locate_batches(index: OffsetIndex, segment: int) -> list[list[int]]:
    rows = index.columns_before(segment + 1, 0)
    return rows[rows[:, 0] == segment][:, 1:5].tolist()
