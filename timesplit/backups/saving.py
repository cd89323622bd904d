"""`timesplit backup`: what is new in a running cluster goes into a folder.

The moment that is saved lies at the beginning. First buffers are flushed. Then what groups have committed is read, and
of event streams the ticks so far; then the end of every partition, all at one moment. Up to there the records are
copied, whatever is written meanwhile. So every record that was acknowledged before is there, no group is ahead of its
topic, and a stream stands as it did at its last tick: what that had made final, and behind it what was still open.

Of transactions those are there that were committed. A partition ends where its oldest open one begins; the next backup
has what follows.
"""

import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple, cast

import msgspec

from sharding.cluster.view_names import split_view_name
from store.events import TIMESTAMP_MS_MIN
from store.pack_format import NEVER
from store.pack_writer import ArrivedBatch, Frame, frames

from ..clients.errors import GivenUpError
from ..clients.kafka import Batch, BelowLogStartError, Bounds, Commit, KafkaCluster, Place
from ..clients.servers import servers_of
from ..commands.asking import Asker, Row, listed_topics, path_of, rows_of
from .errors import BackupError
from .flushing import flush
from .folder import (
    FORMAT,
    PACK_SUFFIX,
    TICKS_SUFFIX,
    Backup,
    BackupFolder,
    Lock,
    SavedCommit,
    SavedFile,
    SavedPartition,
    SavedTopic,
    disk_faults_told,
    is_stream,
)
from .history import batches_of_runs
from .packing import PackedTopic, joins, write_packs
from .ticks import SavedTick, write_ticks


class SavedTicks(NamedTuple):
    """`number` and `watermark_ms` of the last one."""

    number: int
    watermark_ms: int | None
    files: list[SavedFile]


class Progress(NamedTuple):
    """What a backup has done for one topic."""

    topic: SavedTopic
    new_records: int
    new_bytes: int


def save(
    asker: Asker,
    path: Path,
    names: Sequence[str],
    on_topic: Callable[[Progress], None],
    on_doubt: Callable[[str], None],
) -> Backup:
    """Bring the backup in a folder up to now, of these topics or, without names, of all.

    `on_doubt` is told why buffered records may be missing.
    Raises: BackupError, AskError; then the backup that was there before is still there.
    """
    with disk_faults_told(path), Lock(path):
        folder = BackupFolder(path)
        before = folder.read_or_none()
        seen = asker.mapping("GET", "/cluster")
        cluster_id = cast("str", seen["cluster_id"])
        if before is not None and before.cluster_id != cluster_id:
            raise BackupError(
                f"{path} is a backup of cluster {before.cluster_id}, this is {cluster_id}: give a folder of its own"
            )
        listed = {cast("str", one["name"]): one for one in listed_topics(asker)}
        if unknown := [name for name in names if name not in listed]:
            raise BackupError(f"no topic {unknown[0]!r}")
        for doubt in flush(asker, names or list(listed), rows_of(seen, "nodes")):
            on_doubt(doubt)
        with KafkaCluster(servers_of(rows_of(seen, "nodes"), asker.credentials)) as kafka:
            known = {} if before is None else {one.topic_id: one for one in before.topics}
            saved = _Saving(asker, kafka, folder, known).save([listed[name] for name in names or listed], on_topic)
        topics = sorted({**known, **saved}.values(), key=lambda one: (one.name, one.saved_ms))
        backup = Backup(FORMAT, cluster_id, _now_ms(), topics)
        folder.write(backup)
        return backup


class _Saving:
    def __init__(
        self, asker: Asker, kafka: KafkaCluster, folder: BackupFolder, known: Mapping[str, SavedTopic]
    ) -> None:
        self._asker = asker
        self._kafka = kafka
        self._folder = folder
        self._known = known
        self._log_starts: dict[Place, int] = {}

    def save(self, topics: Sequence[Row], on_topic: Callable[[Progress], None]) -> dict[str, SavedTopic]:
        saved_ms = _now_ms()
        commits = self._commits()
        ticks = {cast("str", topic["topic_id"]): self._ticks(topic) for topic in topics if is_stream(_configs(topic))}
        names = {cast("str", topic["name"]): cast("int", topic["partitions"]) for topic in topics}
        places = [(name, index) for name, count in names.items() for index in range(count)]
        bounds = self._kafka.bounds(places, is_decided=True)
        self._log_starts = {place: found.log_start for place, found in bounds.items()}
        saved: dict[str, SavedTopic] = {}
        for topic in topics:
            name, topic_id = cast("str", topic["name"]), cast("str", topic["topic_id"])
            before = self._known.get(topic_id)
            partitions = _partitions(topic, [bounds[name, index] for index in range(names[name])], before)
            try:
                packs = self._packs(topic, partitions, before)
            except (BackupError, GivenUpError):
                if any(one["topic_id"] == topic_id for one in listed_topics(self._asker)):
                    raise
                # It was deleted meanwhile: what was saved of it stays.
                continue
            if not is_stream(_configs(topic)):
                # What retention has taken meanwhile may be in no pack.
                starts = [min(self._log_starts[name, index], one.end_offset) for index, one in enumerate(partitions)]
                partitions = [
                    SavedPartition(start, one.end_offset) for start, one in zip(starts, partitions, strict=True)
                ]
            of_ticks = ticks.get(topic_id, SavedTicks(0, None, []))
            saved[topic_id] = SavedTopic(
                name=name,
                topic_id=topic_id,
                saved_ms=saved_ms,
                replication_factor=cast("int", topic["replication_factor"]),
                configs=_configs(topic),
                partitions=partitions,
                tick=of_ticks.number,
                watermark_ms=of_ticks.watermark_ms,
                commits=[one for commit in commits if (one := _commit_of(name, *commit)) is not None],
                files=[*packs, *of_ticks.files],
            )
            on_topic(_progress(saved[topic_id], before))
        return saved

    def _commits(self) -> list[tuple[str, Commit]]:
        groups = [cast("str", one["group"]) for one in rows_of(self._asker.mapping("GET", "/groups"), "groups")]
        return [(group, commit) for group in groups for commit in self._kafka.commits(group)]

    def _ticks(self, topic: Row) -> "SavedTicks":
        """Those that were saved, and a file with the new ones."""
        topic_id, path = cast("str", topic["topic_id"]), path_of("topics", cast("str", topic["name"]), "ticks")
        before = self._known.get(topic_id)
        number = 0 if before is None else before.tick
        watermark_ms = None if before is None else before.watermark_ms
        files = [] if before is None else before.ticks

        def new_ticks() -> Iterator[SavedTick]:
            nonlocal number, watermark_ms
            while found := rows_of(self._asker.mapping("GET", path, query={"after": str(number)}), "ticks"):
                for row in found:
                    tick = msgspec.convert(row, SavedTick)
                    number, watermark_ms = tick.tick, tick.watermark
                    yield tick

        folder = self._folder.topic_folder(topic_id)
        made = write_ticks(folder / f"{_next_number(folder):08}{TICKS_SUFFIX}", new_ticks())
        return SavedTicks(number, watermark_ms, files if made is None else [*files, self._folder.saved(made)])

    def _packs(self, topic: Row, partitions: Sequence[SavedPartition], before: SavedTopic | None) -> list[SavedFile]:
        """The packs with the records of the partitions: those that were there, and new ones."""
        kept = [] if before is None else before.packs
        ends = {} if before is None else {index: one.end_offset for index, one in enumerate(before.partitions)}
        if before is not None and any(
            new.first_offset > old.first_offset for new, old in zip(partitions, before.partitions, strict=False)
        ):
            firsts = [one.first_offset for one in partitions]
            packed = PackedTopic([self._folder.path / one.name for one in kept])
            kept = [one for one in kept if packed.is_needed(self._folder.path / one.name, firsts)]
        folder = self._folder.topic_folder(cast("str", topic["topic_id"]))
        left = self._left_over(folder, {one.name for one in kept}, ends, partitions)
        numbers = iter(range(_next_number(folder), 1 << 31))

        def new_frames() -> Iterator[Frame]:
            for index, one in enumerate(partitions):
                start = max(ends.get(index, 0), one.first_offset)
                yield from frames(index, _covering(start, self._batches(topic, index, start, one.end_offset)))

        made = write_packs(new_frames(), lambda: folder / f"{next(numbers):08}{PACK_SUFFIX}")
        return [*kept, *left, *map(self._folder.saved, made)]

    def _left_over(
        self, folder: Path, named: set[str], ends: dict[int, int], partitions: Sequence[SavedPartition]
    ) -> list[SavedFile]:
        """The packs of a backup that was broken off, as far as they go on at `ends`, which rise with them."""
        found: list[SavedFile] = []
        for path in sorted(folder.glob(f"*{PACK_SUFFIX}")):
            if str(path.relative_to(self._folder.path)) in named:
                continue
            with_it = joins(path, ends)
            if with_it is None or any(end > partitions[index].end_offset for index, end in with_it.items()):
                path.unlink()
                continue
            ends.update(with_it)
            found.append(self._folder.saved(path))
        return found

    def _batches(self, topic: Row, index: int, start: int, end: int) -> Iterator[Batch]:
        """What retention has taken from the log of a stream is read from its runs; of others it is gone."""
        place = cast("str", topic["name"]), index
        while start < end:
            if (log_start := min(self._log_starts[place], end)) > start:
                if is_stream(_configs(topic)):
                    yield from batches_of_runs(self._asker, *place, start, log_start)
                start = log_start
            try:
                for batch in self._kafka.batches(place, start, end, is_decided=True):
                    yield batch
                    start = batch.header.last_offset + 1
            except BelowLogStartError as error:
                self._log_starts[place] = error.log_start
            else:
                return


def _progress(topic: SavedTopic, before: SavedTopic | None) -> Progress:
    ends = [] if before is None else [one.end_offset for one in before.partitions]
    ends += [0] * (len(topic.partitions) - len(ends))
    known = set[str]() if before is None else {one.name for one in before.files}
    return Progress(
        topic,
        sum(one.end_offset - max(one.first_offset, end) for one, end in zip(topic.partitions, ends, strict=True)),
        sum(one.bytes for one in topic.files if one.name not in known),
    )


def _covering(start: int, batches: Iterator[Batch]) -> Iterator[ArrivedBatch]:
    """Without a hole where transactions have their markers, so that a frame holds many of them."""
    for batch in batches:
        header, end = batch.header, batch.header.last_offset + 1
        # Only its cluster knows when it came.
        yield ArrivedBatch(
            batch.content, min(start, header.base_offset), end, TIMESTAMP_MS_MIN, header.max_timestamp_ms, NEVER
        )
        start = end


def _partitions(topic: Row, found: Sequence[Bounds], before: SavedTopic | None) -> list[SavedPartition]:
    """What retention takes from a topic's log goes here, too, but for streams: their runs have it.

    Raises: BackupError where less is there than was saved.
    """
    known = [] if before is None else before.partitions
    for index, (now, old) in enumerate(zip(found, known, strict=False)):
        if now.end < old.end_offset:
            raise BackupError(
                f"partition {index} of {topic['name']} ends at {now.end}, and was saved up to {old.end_offset}: "
                "the cluster was put back to an older state; give another folder"
            )
    return [SavedPartition(0 if is_stream(_configs(topic)) else one.log_start, one.end) for one in found]


def _configs(topic: Row) -> dict[str, str]:
    """As they hold: what the cluster's default was for this topic is written out."""
    if topic["configs"] is None:
        raise BackupError(
            f"a backup has the settings of {topic['name']}: who makes it needs DescribeConfigs of the topic"
        )
    configs = dict(cast("Mapping[str, str]", topic["configs"]))
    if (retention_ms := cast("int", topic["retention_ms"])) != -1:
        configs["retention.ms"] = str(retention_ms)
    return configs


def _commit_of(name: str, group: str, commit: Commit) -> SavedCommit | None:
    """None if it is for another topic."""
    of_view = split_view_name(commit.topic)
    topic, view = (commit.topic, "") if of_view is None else (of_view[0], of_view[1].value)
    return SavedCommit(group, view, commit.partition, commit.offset, commit.metadata) if topic == name else None


def _next_number(folder: Path) -> int:
    return max((int(path.stem) for path in folder.iterdir() if path.stem.isdecimal()), default=0) + 1


def _now_ms() -> int:
    return int(time.time() * 1000)
