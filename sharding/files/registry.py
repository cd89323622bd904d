"""The registry of local data files: who writes them, who reads them, and which folders have changed.

Runs are stored as `topics/<topic uuid>/<split>/<run>`. Writers reserve their names and readers take pins, and neither
deletes anything. Nothing here is persistent: the directory says which files exist, and the catalog which are listed. A
run is served only after `add`, so a listed run that is missing or damaged is simply one that has yet to be added.

Only the event loop may use the registry.
"""

import asyncio
from collections.abc import AsyncGenerator, Collection, Generator, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, Self
from uuid import UUID

import anyio.to_thread

from oscompat.folders import find_paths
from store.runs.manifest import SplitManifest

from .names import NODES_MAX, PART_SUFFIX, RUN_NAME, compute_attempt_ms, find_run_name
from .rule import FileRole, LocalFile

EXPORTS_NAME: Final = "exports"
"""The folder in a data directory that holds the data files of Iceberg tables."""
# A pin keeps a closed run for at most this long, so that a stalled reader cannot block an erasure.
PINNED_MAX_S: Final = 3_600.0
# The split number that stands for a topic's files outside its splits.
NO_SPLIT: Final = -1

SplitKey = tuple[bytes, int]


def split_folder(topics_folder: Path, topic_id: bytes, number: int) -> Path:
    return topics_folder / str(UUID(bytes=topic_id)) / str(number)


def exports_folder(topics_folder: Path, topic_id: bytes | None = None) -> Path:
    """Return the folder of one topic's exports, or of all."""
    folder = topics_folder.parent / EXPORTS_NAME
    return folder if topic_id is None else folder / str(UUID(bytes=topic_id))


@dataclass(frozen=True, slots=True, eq=False)
class Reservation:
    """Covers the runs for one `version` of a split's manifest, and all files that are named after them.

    A writer also declares its `temporary` files and where their records come from, because an erasure must know of
    them before they exist: the `inputs` of a rewrite, or the `shard_ids` whose files a seal links.
    """

    split: SplitKey
    version: int
    run_names: Collection[str]
    temporary: Collection[Path] = ()
    inputs: Sequence[SplitManifest] = ()
    shard_ids: Collection[int] = ()

    @classmethod
    def from_manifest(cls, manifest: SplitManifest, temporary: Collection[Path] = ()) -> Self:
        return cls((manifest.topic_id, manifest.number), manifest.version, [*manifest.sha256], temporary)

    def conflicts_with(self, other: Self) -> bool:
        are_writers = bool(self.temporary and other.temporary)
        return are_writers and self.split == other.split and not {*self.run_names}.isdisjoint(other.run_names)


class Pin:
    """Keeps a topic's runs on the disk until it is released, which the end of a `with` block does too.

    A reader takes it before it chooses its runs. It covers `splits`, or with None also the splits that are opened
    later. `held` has the deadline of each covered run that has been closed, by split number and name.
    """

    __slots__ = ("_files", "first_split", "held", "splits", "topic_id")

    def __init__(self, files: "FileRegistry", topic_id: bytes, splits: Mapping[int, SplitManifest] | None) -> None:
        self._files = files
        self.topic_id = topic_id
        self.splits = splits
        self.first_split = 0
        self.held: dict[tuple[int, str], float] = {}

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.release()

    def narrow(self, first_split: int = 0) -> None:
        """Leave out earlier splits and those opened from now on, so that a long query does not delay their deletion."""
        if self.splits is None:
            self.splits, self.first_split = self._files.get_open(self.topic_id), first_split

    def share(self) -> "Pin":
        """Return another pin of the same runs, for a reader that outlives this one."""
        other = self._files.pin(self.topic_id, self.splits)
        other.held, other.first_split = {**self.held}, self.first_split
        return other

    def release(self) -> None:
        self._files.unpin(self)


def _now_s() -> float:
    return asyncio.get_running_loop().time()


@dataclass(slots=True)
class _FileRecord:
    """See `LocalFile`. Each reservation makes a new record."""

    version: int | None = None
    is_complete: bool = False
    is_discarded: bool = False
    confirmed: object = None
    since_s: float = field(default_factory=_now_s)


class FileRegistry:
    """The collector empties `changed_splits`, `changed_topics` and `unscanned_topics` whenever `wake` is set."""

    def __init__(self, topics_folder: Path) -> None:
        self.topics_folder = topics_folder.absolute()
        self.reservations: list[Reservation] = []
        self.changed_splits: set[SplitKey] = set()
        self.changed_topics: dict[bytes, set[int]] = {}
        self.unscanned_topics: set[bytes] = set()
        # The splits in which a reservation has ended since the collector last listed folders.
        self.released_splits: set[SplitKey] = set()
        self.wake = asyncio.Event()
        self._records: dict[SplitKey, dict[str, _FileRecord]] = {}
        # The inner mappings are replaced on each change, so that a pin can refer to one.
        self._open: dict[bytes, Mapping[int, SplitManifest]] = {}
        self._pins: dict[bytes, set[Pin]] = {}
        self._deletion: SplitKey | None = None
        self._released = asyncio.Event()
        self._attempt_ms = 0

    def get_folder(self, topic_id: bytes, number: int = NO_SPLIT) -> Path:
        folder = split_folder(self.topics_folder, topic_id, number)
        return folder.parent if number == NO_SPLIT else folder

    # Writers.

    def take_attempt(self, node_id: int, now_ms: int, inputs: Iterable[SplitManifest] = ()) -> int:
        """Return a number for run names above all earlier ones and those of `inputs`, even if the clock steps back."""
        input_ms = compute_attempt_ms(run.name for one in inputs for run in one.runs)
        self._attempt_ms = max(now_ms, self._attempt_ms + 1, input_ms + 1)
        return self._attempt_ms * NODES_MAX + node_id % NODES_MAX

    @asynccontextmanager
    async def reserve(self, reservation: Reservation) -> AsyncGenerator[None]:
        """Protect runs from deletion. Wait for a deletion that has begun, and for earlier writers of the same runs."""
        earlier = [*filter(reservation.conflicts_with, self.reservations)]
        deletion = self._deletion if self._deletion and self._deletion[0] == reservation.split[0] else ()
        self.reservations.append(reservation)
        try:
            while self._deletion == deletion or any(one in self.reservations for one in earlier):
                await self._released.wait()
            yield
        finally:
            for name in reservation.run_names:
                is_complete = self._get_record(reservation.split, name).is_complete
                self._records[reservation.split][name] = _FileRecord(reservation.version, is_complete)
            self.reservations.remove(reservation)
            self.released_splits.add(reservation.split)
            self._on_released()
            self._on_changed(reservation.split)

    def add(self, manifest: SplitManifest) -> None:
        """Record that a split's runs are complete, so that they may be served."""
        for record in self._get_records(manifest):
            record.version, record.is_complete = manifest.version, True

    def invalidate(self, manifest: SplitManifest) -> None:
        """Undo `add`. The files stay for as long as the rule keeps them."""
        for record in self._get_records(manifest):
            record.is_complete = False

    def has_runs(self, manifest: SplitManifest) -> bool:
        records = self._records.get((manifest.topic_id, manifest.number), {})
        return all(run.name in records and records[run.name].is_complete for run in manifest.runs)

    def discard(self, split: SplitKey, names: Iterable[str]) -> None:
        """Declare that no publication relies on these files. This has no effect on a listed or reserved run."""
        for name in names:
            self._get_record(split, name).is_discarded = True
        self._on_changed(split)

    # Readers.

    def get_open(self, topic_id: bytes) -> Mapping[int, SplitManifest]:
        return self._open.get(topic_id, {})

    def set_open(self, topic_id: bytes, splits: Mapping[int, SplitManifest]) -> None:
        """Record which local splits are offered to new readers. The others are then kept only by existing pins."""
        for number, manifest in self._open.pop(topic_id, {}).items():
            if splits.get(number) is not manifest:
                held = {(number, run.name): _now_s() + PINNED_MAX_S for run in manifest.runs}
                for pin in self._pins.get(topic_id, ()):
                    if pin.splits is None or (number >= pin.first_split and pin.splits.get(number) == manifest):
                        pin.held |= held
                self._on_changed((topic_id, number))
                if not splits:
                    self._on_changed((topic_id, NO_SPLIT))
        if splits:
            self._open[topic_id] = splits

    def pin(self, topic_id: bytes, splits: Mapping[int, SplitManifest] | None = None) -> Pin:
        pin = Pin(self, topic_id, splits)
        self._pins.setdefault(topic_id, set()).add(pin)
        return pin

    def unpin(self, pin: Pin) -> None:
        if (pins := self._pins.get(pin.topic_id)) is not None and pin in pins:
            pins.remove(pin)
            if not pins:
                del self._pins[pin.topic_id]
            for number, _ in pin.held:
                self._on_changed((pin.topic_id, number))

    # Erasures.

    def links_shard(self, shard_id: int) -> bool:
        """Return whether a running seal keeps log segments or packs of a shard on the disk."""
        return any(shard_id in one.shard_ids for one in self.reservations)

    async def list_temporary(self, topic_id: bytes, shard_id: int | None = None) -> set[Path]:
        """List a topic's temporary files, and those of all seals on a shard. Raises: OSError.

        The input of another topic's seal counts because it links entire log segments of the shard.
        """
        found = await anyio.to_thread.run_sync(find_paths, self.get_folder(topic_id), "*/*")
        linked = {path for one in self.reservations if shard_id in one.shard_ids for path in one.temporary}
        return linked | {one for one in found if not RUN_NAME.fullmatch(one.name)}

    # Collection.

    def recheck(self, topic_id: bytes, numbers: Iterable[int] = ()) -> None:
        """Report that the catalog has changed for a topic, and that these open splits belong on other nodes."""
        self.changed_topics.setdefault(topic_id, set()).update(numbers)
        self.wake.set()

    def rescan(self, topic_id: bytes) -> None:
        """Have all files of a topic examined, including those that the registry does not know."""
        self.unscanned_topics.add(topic_id)
        self.wake.set()

    def describe(self, split: SplitKey, path: Path) -> LocalFile:
        topic_id, number = split
        if number == NO_SPLIT and path == exports_folder(self.topics_folder, topic_id):
            return LocalFile(FileRole.EXPORTS, is_open=topic_id in self._open)
        if (name := find_run_name(path.name)) is None:
            # A writer may use files that are not named after its runs.
            return LocalFile(FileRole.TEMPORARY, is_reserved=any(one.split == split for one in self.reservations))
        run, opened, now_s = self._get_record(split, name), self.get_open(topic_id).get(number), _now_s()
        role = FileRole.PART if path.suffix == PART_SUFFIX else FileRole.TEMPORARY
        return LocalFile(
            FileRole.RUN if name == path.name else role,
            name,
            run.version,
            age_s=now_s - run.since_s,
            is_reserved=any(one.split == split and name in one.run_names for one in self.reservations),
            is_complete=run.is_complete,
            is_discarded=self._get_record(split, path.name).is_discarded,
            is_open=opened is not None and name in opened.sha256,
            is_pinned=any(now_s < pin.held.get((number, name), now_s) for pin in self._pins.get(topic_id, ())),
            confirmed=run.confirmed,
        )

    @contextmanager
    def record_hand_over(self, manifest: SplitManifest, assignment: object) -> Generator[None]:
        """Record the holders' confirmations if the block succeeds, unless a reservation has replaced the records."""
        records = self._get_records(manifest)
        yield
        for record in records:
            record.confirmed = assignment
        self._on_changed((manifest.topic_id, manifest.number))

    @contextmanager
    def record_deletion(self, split: SplitKey, paths: Iterable[Path]) -> Generator[None]:
        """Hold back the topic's new writers during a deletion, which may also remove their empty folders."""
        for path in paths:
            self._get_record(split, path.name).is_complete = False
        self._deletion = split
        try:
            yield
        finally:
            self._deletion = None
            self._on_released()

    def retain(self, split: SplitKey, paths: Iterable[Path]) -> None:
        """Forget all files of a split but these and the open ones, unless it has changed since they were listed."""
        if split not in self.changed_splits and all(one.split != split for one in self.reservations):
            names = {name for path in paths for name in (path.name, find_run_name(path.name))}
            if (opened := self.get_open(split[0]).get(split[1])) is not None:
                names.update(opened.sha256)
            if records := {name: one for name, one in self._records.pop(split, {}).items() if name in names}:
                self._records[split] = records

    def _get_record(self, split: SplitKey, name: str) -> _FileRecord:
        records = self._records.setdefault(split, {})
        return records.get(name) or records.setdefault(name, _FileRecord())

    def _get_records(self, manifest: SplitManifest) -> list[_FileRecord]:
        return [self._get_record((manifest.topic_id, manifest.number), run.name) for run in manifest.runs]

    def _on_changed(self, split: SplitKey) -> None:
        self.changed_splits.add(split)
        self.wake.set()

    def _on_released(self) -> None:
        self._released.set()
        self._released = asyncio.Event()
