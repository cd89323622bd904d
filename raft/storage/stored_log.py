"""Read-only access to the log of a group that is not open, and creation of a log from a given state.

A member does not store its commit index, so the entries after its checkpoint may or may not be committed.
"""

from collections.abc import Iterator
from dataclasses import dataclass

import msgspec

from ..configuration import Configuration, decode_configuration, encode_configuration
from ..errors import CorruptLogError
from ..interfaces import GroupId, Index, LogEnd, LogPosition, Term
from .checkpoint import (
    CHECKPOINT_NAMES,
    PREVIOUS_NAME,
    Checkpoint,
    CheckpointMetadata,
    read_checkpoint,
    save_checkpoint,
    to_segment_metadata,
)
from .damage_marker import read_damage_marker
from .disk import Disk, LocalDisk
from .entries import HEADER_BYTES, EntryKind, new_entry
from .hard_state import HARD_STATE_NAME, POSITIONS, HardState, HardStateFile
from .log import FIRST_SEGMENT_BYTES, SegmentLog
from .recovery import scan_intact_log
from .removed_member import is_being_removed
from .sector_records import find_newest_record
from .segments import PAGE_BYTES, DurableMark, Segment, SegmentPlan, create_segment, segment_indexes
from .staged_files import FETCHED_SUFFIX, INSTALLING_NAME


@dataclass(frozen=True, slots=True)
class StoredLog:
    """The intact prefix of a log. `term` is the highest that the member has seen.

    `damage` says why entries that were once durable are missing or unreadable, and is empty if there is no sign of it.
    """

    log: SegmentLog
    checkpoint: Checkpoint | None
    configuration: Configuration | None
    term: Term
    damage: str
    disk: "InstalledView"

    @property
    def end(self) -> LogEnd:
        return self.log.last_term, self.log.last_index

    def segment_path(self, segment: int) -> str:
        return self.disk.resolve(self.log.segment_path(segment))

    def iter_commands(self) -> Iterator[tuple[Term, Index, memoryview, LogPosition]]:
        """Yield the term, index, body and body position of each command entry after the checkpoint."""
        first = Index(1 if self.checkpoint is None else self.checkpoint.metadata.applied + 1)
        for entry, view in self.log.written_entries(first) if first <= self.log.last_index else ():
            if entry.kind is EntryKind.COMMANDS:
                position = LogPosition(self.log.find_segment(entry.index), entry.body.start)
                yield entry.term, entry.index, view[entry.body], position


class InstalledView(LocalDisk):
    """Shows a group's directory as it will be once an interrupted snapshot install is completed."""

    def __init__(self, disk: Disk, directory: str) -> None:
        """Raises: CorruptLogError, OSError."""
        self._disk = disk
        names = self._disk.names(directory)
        self._fetched: set[str] = set()
        if INSTALLING_NAME in names:
            path = f"{directory}/{INSTALLING_NAME}"
            try:
                snapshot = msgspec.json.decode(self._disk.read(path), type=list[str])
            except (msgspec.DecodeError, UnicodeDecodeError) as error:
                raise CorruptLogError(path, f"cannot decode the file: {error}") from error
            self._fetched = {f"{directory}/{name}" for name in snapshot if name + FETCHED_SUFFIX in names}
            others = [name for name in names if name not in CHECKPOINT_NAMES and not segment_indexes([name])]
            names = sorted([*others, *snapshot])
        self._names = names

    def resolve(self, path: str) -> str:
        return path + FETCHED_SUFFIX if path in self._fetched else path

    def names(self, path: str) -> list[str]:
        return self._names

    def read(self, path: str) -> bytes:
        return self._disk.read(self.resolve(path))

    def map(self, path: str) -> memoryview:
        return self._disk.map(self.resolve(path))


def read_stored_log(directory: str, group_id: GroupId, source: Disk | None = None) -> StoredLog | None:
    """Read a log without changing any file, or return None if the directory has none. This blocks.

    Raises: DataDirectoryError, OSError.
    """
    try:
        disk = InstalledView(source or LocalDisk(), directory)
    except FileNotFoundError, NotADirectoryError:
        return None
    names = disk.names(directory)
    if is_being_removed(disk, directory) or not (segment_indexes(names) or CHECKPOINT_NAMES & {*names}):
        return None
    newest = read_checkpoint(disk, directory, group_id) or read_checkpoint(disk, directory, group_id, PREVIOUS_NAME)
    log, checkpoint, configuration, error = scan_intact_log(disk, directory, group_id, newest)
    marker = read_damage_marker(disk, directory)
    damage = str(error or ("" if marker is None or marker.is_doubt else marker.reason))
    hard_state = disk.read(f"{directory}/{HARD_STATE_NAME}") if HARD_STATE_NAME in names else None
    vote = None if hard_state is None else find_newest_record(memoryview(hard_state), POSITIONS)
    term = Term(max(log.last_term, 0 if vote is None else vote.first))
    try:
        members = None if configuration is None else decode_configuration(configuration)
    except ValueError as cause:
        raise CorruptLogError(directory, f"cannot decode the configuration: {cause}") from cause
    return StoredLog(log, checkpoint, members, term, damage, disk)


def create_log(
    disk: Disk, directory: str, group_id: GroupId, start: LogEnd, configuration: Configuration, state: bytes
) -> None:
    """Durably create a compacted log whose only entry, at `start`, is the configuration, with `state` as checkpoint.

    No sequence of entries leads to `state`. The log therefore must not start at entry 1, so that every new member gets
    a snapshot. Raises: OSError.
    """
    term, index = start
    assert min(term, index) > 1, f"A compacted log cannot start with entry {index} of term {term}."
    disk.make_directory(directory)
    hard_state = HardStateFile(disk, directory, group_id)
    try:
        hard_state.save(HardState(term, None))
    finally:
        hard_state.close()
    body = encode_configuration(configuration)
    entry = new_entry(term, index, EntryKind.CONFIGURATION, len(body), [body])
    segment = Segment.empty(SegmentPlan(index, FIRST_SEGMENT_BYTES))
    file = create_segment(disk, directory, group_id, segment.plan, DurableMark(1, index))
    try:
        file.write([entry.header, body], PAGE_BYTES)
        file.sync()
    finally:
        file.close()
    segment.add(HEADER_BYTES + len(body))
    metadata = CheckpointMetadata(
        group_id=group_id,
        applied=index,
        applied_term=term,
        configuration=body,
        term_starts=((Index(1), Term(term - 1)), (index, term)),
        segments=(to_segment_metadata(segment),),
    )
    save_checkpoint(disk, directory, Checkpoint(metadata, state))
