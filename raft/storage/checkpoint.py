"""The `checkpoint` file of a group: the state machine's state at an applied entry, and the log layout up to it.

The layout is big-endian: magic, u32 CRC32C of the rest, u64 metadata size, u64 state size, metadata (msgpack), state.
The file is replaced atomically, and the old one remains until the new one is durable.

A log that starts at entry 1 can be opened without a checkpoint, only more slowly. A compacted log would be useless
without one, so there the previous checkpoint is kept as `checkpoint.before`, along with the segments after it. Segments
older than the first one that either checkpoint lists are deleted.
"""

from __future__ import annotations

import asyncio
import struct
import sys
from array import array
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

import msgspec
from crc32c import crc32c

from oscompat.pinned_paths import get_logger

from ..errors import ForeignDirectoryError, UnknownFormatError
from ..interfaces import GroupId, Index, Term
from .disk import NO_SPACE, Disk, create_durably
from .segments import Segment, SegmentPlan, segment_indexes, segment_name

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

CHECKPOINT_NAME = "checkpoint"
PREVIOUS_NAME = "checkpoint.before"
CHECKPOINT_NAMES = frozenset({CHECKPOINT_NAME, PREVIOUS_NAME})
CHECKPOINT_MAGIC = b"tmspltCP"
CHECKPOINT_FORMAT = 1
FRAME = struct.Struct(">8sIQQ")
CRC_END = 12

logger = get_logger(__name__)


class SegmentMetadata(msgspec.Struct, frozen=True, array_like=True):
    """The serialized form of a `Segment`. `positions` is an array of little-endian u32."""

    first_index: Index
    file_bytes: int
    last_index: Index
    end_position: int
    positions: bytes


class CheckpointMetadata(msgspec.Struct, frozen=True, array_like=True, kw_only=True):
    """The log metadata in a checkpoint.

    `term_starts` has ascending (first index, term) pairs. `configuration` is the last one at or before `applied`.
    """

    format: int = CHECKPOINT_FORMAT
    group_id: GroupId
    applied: Index
    applied_term: Term
    configuration: bytes | None
    term_starts: tuple[tuple[Index, Term], ...]
    segments: tuple[SegmentMetadata, ...]


@dataclass(frozen=True, slots=True)
class Checkpoint:
    """Log metadata and state machine state. `crc` is that of the file it was read from, if any."""

    metadata: CheckpointMetadata
    state: bytes
    crc: int = field(default=0, compare=False)


@dataclass(frozen=True, slots=True)
class CheckpointJob:
    directory: str
    metadata: CheckpointMetadata
    state: bytes | Callable[[], bytes]


@dataclass(frozen=True, slots=True)
class FlushMarker:
    """A flush marker in the checkpoint queue. Its event is set once all earlier jobs are written."""

    event: asyncio.Event


class CheckpointWriter:
    """Writes checkpoints atomically. It is used by one thread only."""

    def __init__(self, disk: Disk) -> None:
        self._disk = disk

    def write(self, jobs: Sequence[CheckpointJob]) -> None:
        """Write the newest checkpoint of each group, and delete the segments that are no longer needed.

        Raises: OSError, except for a full disk, in which case the previous checkpoint is kept.
        """
        for directory, job in {job.directory: job for job in jobs}.items():
            checkpoint = Checkpoint(job.metadata, job.state() if callable(job.state) else job.state)
            try:
                save_checkpoint(self._disk, directory, checkpoint)
                remove_obsolete_segments(self._disk, directory, checkpoint)
            except OSError as error:
                if error.errno not in NO_SPACE:
                    raise
                logger.warning(
                    "Cannot write a checkpoint in %s because the disk is full. The previous one is kept: %s",
                    directory,
                    error,
                )


def save_checkpoint(disk: Disk, directory: str, checkpoint: Checkpoint) -> None:
    metadata = msgspec.msgpack.encode(checkpoint.metadata)
    state = checkpoint.state
    lengths = FRAME.pack(CHECKPOINT_MAGIC, 0, len(metadata), len(state))[CRC_END:]
    crc = crc32c(state, crc32c(metadata, crc32c(lengths)))
    head = CHECKPOINT_MAGIC + crc.to_bytes(4) + lengths
    size = len(head) + len(metadata) + len(state)
    path = f"{directory}/{CHECKPOINT_NAME}"
    keeps_previous = _first_index(checkpoint.metadata) != 1 and _is_current_intact(disk, directory)
    previous_path = f"{directory}/{PREVIOUS_NAME}" if keeps_previous else None
    create_durably(disk, path, size, [head, metadata, state], replaced=previous_path).close()


def _is_current_intact(disk: Disk, directory: str) -> bool:
    """Return whether the current checkpoint file is intact. A corrupt one must not replace `checkpoint.before`."""
    return CHECKPOINT_NAME in disk.names(directory) and _is_intact(disk.map(f"{directory}/{CHECKPOINT_NAME}"))


def recover_checkpoint(disk: Disk, directory: str, group_id: GroupId) -> Checkpoint | None:
    """Return the newest intact checkpoint at startup, promoting `checkpoint.before` if the current one is unusable.

    Raises: UnknownFormatError, ForeignDirectoryError, OSError.
    """
    newest = read_checkpoint(disk, directory, group_id)
    if newest is not None:
        return newest
    before = read_checkpoint(disk, directory, group_id, PREVIOUS_NAME)
    if before is not None:
        logger.warning(
            "The latest checkpoint in %s is damaged or missing. Using the previous one, at entry %s.",
            directory,
            before.metadata.applied,
        )
        disk.rename(f"{directory}/{PREVIOUS_NAME}", f"{directory}/{CHECKPOINT_NAME}")
        disk.sync_directory(directory)
    return before


def remove_checkpoints(disk: Disk, directory: str) -> None:
    """Durably delete both checkpoints, because the log that they describe is gone. Raises: OSError."""
    found = CHECKPOINT_NAMES & {*disk.names(directory)}
    for name in found:
        disk.remove(f"{directory}/{name}")
    if found:
        disk.sync_directory(directory)


def first_retained_index(disk: Disk, directory: str, newest: CheckpointMetadata) -> Index:
    """Return the first index of the oldest segment that either of the two checkpoints needs."""
    if PREVIOUS_NAME not in disk.names(directory):
        return _first_index(newest)
    content = disk.map(f"{directory}/{PREVIOUS_NAME}")
    try:
        metadata = msgspec.msgpack.decode(_slice_metadata(content), type=CheckpointMetadata)
    except struct.error, msgspec.DecodeError:
        return Index(1)  # it is damaged, and the next checkpoint will replace it
    return min(_first_index(newest), _first_index(metadata))


def _first_index(metadata: CheckpointMetadata) -> Index:
    return metadata.segments[0].first_index if metadata.segments else Index(1)


def remove_obsolete_segments(disk: Disk, directory: str, durable: Checkpoint) -> None:
    """Delete the segments that no checkpoint needs. Existing memory maps stay readable. Raises: OSError."""
    first_index = first_retained_index(disk, directory, durable.metadata)
    obsolete = [first for first in segment_indexes(disk.names(directory)) if first < first_index]
    for first in obsolete:
        disk.remove(f"{directory}/{segment_name(first)}")
    if obsolete:
        disk.sync_directory(directory)


def read_checkpoint(disk: Disk, directory: str, group_id: GroupId, name: str = CHECKPOINT_NAME) -> Checkpoint | None:
    """Read a checkpoint file, or return None if it is missing or damaged.

    Raises: UnknownFormatError, ForeignDirectoryError.
    """
    if name not in disk.names(directory):
        return None
    path = f"{directory}/{name}"
    checkpoint = decode_checkpoint(path, memoryview(disk.read(path)), group_id)
    if checkpoint is None:
        logger.warning("The checkpoint %s is damaged.", path)
    return checkpoint


def decode_checkpoint(path: str, content: memoryview, group_id: GroupId) -> Checkpoint | None:
    """Decode a checkpoint file, or return None if it is damaged. Raises: UnknownFormatError, ForeignDirectoryError."""
    if not _is_intact(content):
        return None
    encoded = _slice_metadata(content)
    version = msgspec.msgpack.decode(encoded, type=list[object])[0]
    if version != CHECKPOINT_FORMAT:
        raise UnknownFormatError(f"{path} has checkpoint format {version}, but only {CHECKPOINT_FORMAT} is supported.")
    metadata = msgspec.msgpack.decode(encoded, type=CheckpointMetadata)
    if metadata.group_id != group_id:
        raise ForeignDirectoryError(f"{path} belongs to Raft group {metadata.group_id}, not to group {group_id}.")
    return Checkpoint(metadata, bytes(content[FRAME.size + len(encoded) :]), checkpoint_crc(content))


def checkpoint_crc(content: memoryview) -> int:
    """Return the CRC in a checkpoint's header, which also serves to identify the checkpoint."""
    return FRAME.unpack_from(content)[1]


def _slice_metadata(content: memoryview) -> memoryview:
    return content[FRAME.size : FRAME.size + FRAME.unpack_from(content)[2]]


def _is_intact(content: memoryview) -> bool:
    if len(content) < FRAME.size:
        return False
    magic, crc, metadata_bytes, state_bytes = FRAME.unpack_from(content)
    is_complete = FRAME.size + metadata_bytes + state_bytes == len(content)
    return magic == CHECKPOINT_MAGIC and is_complete and crc == crc32c(content[CRC_END:])


def to_segment_metadata(segment: Segment) -> SegmentMetadata:
    plan = segment.plan
    positions = _little_endian(segment.positions).tobytes()
    return SegmentMetadata(plan.first_index, plan.file_bytes, segment.last_index, segment.end_position, positions)


def from_segment_metadata(metadata: SegmentMetadata) -> Segment:
    positions = array("I")
    positions.frombytes(metadata.positions)
    plan = SegmentPlan(metadata.first_index, metadata.file_bytes)
    return Segment(plan, metadata.last_index, metadata.end_position, _little_endian(positions))


def _little_endian(positions: array[int]) -> array[int]:
    if sys.byteorder == "little":
        return positions
    swapped = positions[:]
    swapped.byteswap()
    return swapped
