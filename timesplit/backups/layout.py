"""The file layout and manifest of a backup, and the rules that make each backup atomic.

    backup.json                                     lists every other file, with its size and SHA-256
    topics/<topic id>/<number>[-<generation>].pack  record batches as they were produced (store/packs/format.py)
    topics/<topic id>/<number>[-<last tick>].ticks  the topic's ticks (`ticks`)
    topics/<topic id>/<number>.hidden               the positions of deleted and erased events (`hidden_events`)
    lock                                            held by the backup that is in progress

Format 1 has no labels in its file names, no hidden events, no `SavedHistory`, and only the ticks that determine the
order of views. It is still written for clusters below data format 7. A topic keeps that form until it is saved again.
Format 3 adds sources. Only a backup that has some uses it, so that no older release restores it without them.

A file gets its final name once it is complete and durable, and is never changed. A backup adds files and then replaces
`backup.json` with one rename. Until then the previous backup remains valid, with all of its files. Files that
`backup.json` does not list were left by an interrupted backup, and the next backup reuses the complete ones.
"""

import fcntl
import hashlib
import os
from collections.abc import Generator, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final, Self
from uuid import UUID

import msgspec

from oscompat.files import sync_file
from sharding.api.backups import Origin, SavedSource
from store.runs.writer import make_folder, sync_folder

from .errors import BackupError, DamagedBackupError

FIRST_FORMAT: Final = 1
EXACT_FORMAT: Final = 2
FORMAT: Final = 3
MANIFEST: Final = "backup.json"
LOCK: Final = "lock"
PACK_SUFFIX: Final = ".pack"
TICKS_SUFFIX: Final = ".ticks"
HIDDEN_SUFFIX: Final = ".hidden"
NEW_SUFFIX: Final = ".new"


def parse_label(name: str) -> str | None:
    """Return the part of a file's name between its number and its suffix."""
    return Path(name).stem.partition("-")[2] or None


class SavedFile(msgspec.Struct, frozen=True):
    """A file of a backup. `name` is its path relative to the backup folder."""

    name: str
    bytes: int
    sha256: str


class SavedPartition(msgspec.Struct, frozen=True):
    """The saved offset range [first_offset, end_offset) of a partition. The first offset may be inside a batch.

    A topic with runs may have records below its `log_start`. DeleteRecords was called up to `deleted_end`. Both are 0
    in other topics, whose log starts at `first_offset`. The positions of `sources` are those at `end_offset`.
    """

    first_offset: int
    end_offset: int
    log_start: int = 0
    deleted_end: int = 0
    sources: list[SavedSource] = []


class SavedHistory(msgspec.Struct, frozen=True):
    """The event-time history of a topic, present only if all ticks after `origin` are saved.

    `split_ticks` has the last tick of each sealed split. `default_recovery_ms` is the cluster's default for the topic's
    `recovery.ms`.
    """

    origin: Origin | None
    split_ticks: list[int]
    default_recovery_ms: int


class SavedCommit(msgspec.Struct, frozen=True):
    """A consumer group's committed offset. `view` names a view, such as `__time`, or is empty for the topic."""

    group: str
    view: str
    partition: int
    offset: int
    metadata: str


class SavedTopic(msgspec.Struct, frozen=True):
    """A topic as of `saved_ms`. `configs` includes its schema, and `tick` is its last tick, or 0 without ticks.

    `default_header_ids` is the default of `schema.ids.headers` for a topic with a schema. `has_destination` means that
    the topic was synced; the destination itself is not saved.
    """

    name: str
    topic_id: str
    saved_ms: int
    replication_factor: int
    configs: dict[str, str]
    partitions: list[SavedPartition]
    tick: int
    watermark_ms: int | None
    commits: list[SavedCommit]
    files: list[SavedFile]
    history: SavedHistory | None = None
    default_header_ids: bool = False
    has_destination: bool = False

    @property
    def packs(self) -> list[SavedFile]:
        return [one for one in self.files if one.name.endswith(PACK_SUFFIX)]

    @property
    def ticks(self) -> list[SavedFile]:
        return [one for one in self.files if one.name.endswith(TICKS_SUFFIX)]

    @property
    def hidden_events(self) -> SavedFile | None:
        return next((one for one in self.files if one.name.endswith(HIDDEN_SUFFIX)), None)

    @property
    def offset_count(self) -> int:
        """The number of saved offsets, including transaction markers and erased, compacted or aborted records."""
        return sum(one.end_offset - one.first_offset for one in self.partitions)


class Backup(msgspec.Struct, frozen=True):
    """The manifest of a backup. `topics` is sorted by name and age; a deleted topic stays as last saved."""

    format: int
    cluster_id: str
    saved_ms: int
    topics: list[SavedTopic]


class _ChecksummedManifest(msgspec.Struct):
    """The contents of `backup.json`: the manifest, in exactly the bytes that were hashed, and its SHA-256."""

    sha256: str
    backup: msgspec.Raw


@contextmanager
def translate_disk_errors(path: Path) -> Generator[None]:
    """Convert an OSError of the enclosed code into a BackupError that names the file."""
    try:
        yield
    except BrokenPipeError:  # raised by our standard output, not by the disk
        raise
    except OSError as error:
        raise BackupError(f"{error.filename or path}: {error.strerror or error}") from error


class BackupFolder:
    def __init__(self, path: Path) -> None:
        self.path = path

    def read(self) -> Backup:
        """Read the manifest of the last complete backup. Raises: BackupError, DamagedBackupError, OSError."""
        try:
            envelope = msgspec.json.decode((self.path / MANIFEST).read_bytes(), type=_ChecksummedManifest)
            if hashlib.sha256(envelope.backup).hexdigest() != envelope.sha256:
                raise DamagedBackupError(f"{self.path / MANIFEST} is damaged: its SHA-256 does not match.")
            version = msgspec.json.decode(envelope.backup, type=dict[str, object])["format"]
            if version not in (FIRST_FORMAT, EXACT_FORMAT, FORMAT):
                raise BackupError(
                    f"{self.path / MANIFEST} has format {version}, but this release reads formats {FIRST_FORMAT} to"
                    f" {FORMAT}. Use a newer release."
                )
            return msgspec.json.decode(envelope.backup, type=Backup)
        except FileNotFoundError:
            raise BackupError(f"{self.path} holds no complete backup: {MANIFEST} is missing.") from None
        except (msgspec.DecodeError, KeyError, UnicodeDecodeError) as error:
            raise DamagedBackupError(f"{self.path / MANIFEST} is damaged: {error}") from error

    def read_if_present(self) -> Backup | None:
        """Read the manifest like `read`, but return None if the folder has no backup yet."""
        return self.read() if (self.path / MANIFEST).exists() else None

    def write(self, backup: Backup) -> None:
        """Replace the manifest atomically, then delete the topic files that it no longer lists."""
        content = msgspec.json.format(msgspec.json.encode(backup), indent=1)
        envelope = _ChecksummedManifest(hashlib.sha256(content).hexdigest(), msgspec.Raw(content))
        new = self.path / (MANIFEST + NEW_SUFFIX)
        with new.open("wb") as file:
            file.write(msgspec.json.encode(envelope))
            file.flush()
            sync_file(file.fileno())
        new.rename(self.path / MANIFEST)
        sync_folder(self.path)
        listed = {one.name for topic in backup.topics for one in topic.files}
        for path in sorted((self.path / "topics").glob("*/*")):
            if str(path.relative_to(self.path)) not in listed and path.suffix in {
                PACK_SUFFIX,
                TICKS_SUFFIX,
                HIDDEN_SUFFIX,
                NEW_SUFFIX,
            }:
                path.unlink()

    def topic_folder(self, topic_id: str) -> Path:
        """Return a topic's folder, creating it if necessary. Raises ValueError if `topic_id` is not a UUID."""
        folder = self.path / "topics" / str(UUID(topic_id))
        make_folder(folder)
        return folder

    def new_path(self, topic_id: str, label: str | None, suffix: str) -> Path:
        """Return a path whose number is above those of the topic's existing files."""
        folder = self.topic_folder(topic_id)
        numbers = [text for path in folder.iterdir() if (text := path.stem.partition("-")[0]).isdecimal()]
        number = max(map(int, numbers), default=0) + 1
        return folder / (f"{number:08}{suffix}" if label is None else f"{number:08}-{label}{suffix}")

    def describe_file(self, path: Path) -> SavedFile:
        """Return the manifest entry (name, size and SHA-256) for a complete file."""
        with path.open("rb") as file:
            digest = hashlib.file_digest(file, "sha256").hexdigest()
        return SavedFile(str(path.relative_to(self.path)), path.stat().st_size, digest)

    def verify_files(self, topics: Sequence[SavedTopic]) -> Iterator[str]:
        """Yield a message for each file of these topics that is missing or corrupt."""
        for one in (file for topic in topics for file in topic.files):
            path = self.path / one.name
            try:
                found = self.describe_file(path)
            except OSError as error:
                yield f"{path}: {error.strerror}"
                continue
            if found.bytes != one.bytes:
                yield f"{path}: the file has {found.bytes} bytes, but {one.bytes} were saved"
            elif found.sha256 != one.sha256:
                yield f"{path}: the SHA-256 differs from the saved one"


class BackupLock:
    """An exclusive lock on a backup folder, so that one backup writes at a time. It ends with the process."""

    def __init__(self, folder: Path) -> None:
        """Create and lock the folder. Raises BackupError if it is locked or holds other files, and OSError."""
        make_folder(folder)
        own_names = {LOCK, "topics", MANIFEST + NEW_SUFFIX}
        if not (folder / MANIFEST).exists() and any(one.name not in own_names for one in folder.iterdir()):
            raise BackupError(f"{folder} contains files that are not a backup. Use an empty or new folder.")
        self._descriptor = os.open(folder / LOCK, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o644)
        try:
            fcntl.flock(self._descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            os.close(self._descriptor)
            raise BackupError(f"Another backup into {folder} is in progress.") from error

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        os.close(self._descriptor)
