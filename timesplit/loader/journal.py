"""The progress of a load, stored in the cluster so that an interrupted load can be resumed from any machine.

An unfinished load is represented by a consumer group without members. For each partition, the group has a committed
offset whose metadata holds the producer id and the number of the load's records before that offset. Later batches are
identified by their producer id. The stored records are therefore known exactly, without a commit for each batch.

A standby or a restore copies the group, but not the producer ids. The metadata therefore names the topic's
*incarnation*, which changes with its id and with each promotion. A load that another incarnation has begun is *moved*:
its counts are only lower bounds, and any record from its start on may belong to it.
"""

import hashlib
import socket
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from sharding.api.mirrors import MirrorRecord
from sharding.topics.configs import is_deduplicating
from sharding.topics.partitioner import DEFAULT_PARTITIONER
from store.records.batches import Producer
from store.records.raw_batches import RawBatch

from ..clients.dropped_records import count_dropped
from ..clients.kafka import BelowLogStartError, Commit, KafkaCluster
from .errors import LoadError

GROUP_PREFIX: Final = "timesplit-load-"
# Commit metadata is limited to 4 KiB.
SOURCES_MAX: Final = 100


class PartitionProgress(NamedTuple):
    """The number of a load's records that are stored in one partition, between the offsets `start` and `offset`."""

    records: int
    offset: int
    start: int


class LoadAttempt(NamedTuple):
    """One run of the command.

    `versions` identifies its files' versions, `group` those and the topic, and `sources` their paths on this host.
    """

    group: str
    options: str
    sources: Sequence[str]
    versions: str


class LoadProgress(NamedTuple):
    """An unfinished load. `is_by_content`: its files have changed, so the counts no longer identify rows.

    `needs_producer` means that the producer is that of another incarnation. `is_moved` stays true once it is replaced.
    `partitioner` has placed the keys, so the counts apply only with it.
    """

    group: str
    producer: Producer
    stored: Mapping[int, PartitionProgress]
    options: str
    sources: Sequence[str]
    versions: str
    is_by_content: bool = False
    is_moved: bool = False
    needs_producer: bool = False
    partitioner: str = DEFAULT_PARTITIONER

    @property
    def record_count(self) -> int:
        return sum(stored.records for stored in self.stored.values())


class _CommitMetadata(msgspec.Struct):
    """The metadata of a committed offset. Earlier releases omit the fields that have defaults.

    `options` is recorded because the load options determine which records the rows become.
    """

    producer: int
    epoch: int
    count: int
    options: str
    start: int | None = None
    sources: Sequence[str] = ()
    is_by_content: bool = False
    versions: str = ""
    incarnation: str = ""
    is_moved: bool = False
    partitioner: str = DEFAULT_PARTITIONER


def make_attempt(topic_id: str, files: Sequence[Path], options: str) -> LoadAttempt:
    facts = [(path.name, path.stat().st_size, path.stat().st_mtime_ns) for path in files]
    sources = [_short_hash([socket.gethostname(), ascii(path.resolve())]) for path in files[:SOURCES_MAX]]
    return LoadAttempt(GROUP_PREFIX + _short_hash([topic_id, facts]), options, sources, _short_hash(facts))


def _short_hash(facts: object) -> str:
    return hashlib.sha256(msgspec.json.encode(facts)).hexdigest()[:16]


class Journal:
    """Reads and saves the progress of unfinished loads into one topic. Its methods can raise RetriesExhaustedError."""

    def __init__(
        self, kafka: KafkaCluster, topic: str, topic_id: str, partition_count: int, standby_source: MirrorRecord | None
    ) -> None:
        self._kafka = kafka
        self._topic = topic
        self._incarnation = _short_hash([topic_id, standby_source and standby_source.promoted_ms])
        self.standby_source = standby_source
        self.partition_count = partition_count

    def read(self, group: str) -> LoadProgress | None:
        """Return the progress of the group's load, or None if it has none for this topic."""
        commits = [commit for commit in self._kafka.fetch_commits(group) if commit.topic == self._topic]
        try:
            decoded = [msgspec.json.decode(commit.metadata, type=_CommitMetadata) for commit in commits]
        except msgspec.DecodeError as error:
            raise LoadError(
                f"Group {group} has offsets that were not committed by a load. Delete the group and try again."
            ) from error
        if not decoded:
            return None
        first, ends = decoded[0], self._fetch_end_offsets()
        producer = Producer(first.producer, first.epoch, 0)
        is_foreign = first.incarnation != self._incarnation if first.incarnation else self.standby_source is not None
        stored: dict[int, PartitionProgress] = {}
        for commit, metadata in zip(commits, decoded, strict=True):
            index = commit.partition
            uncommitted = () if is_foreign else self.read_batches(producer, index, commit.offset, ends[index])
            # A record that was dropped as a duplicate keeps its offset and its sequence number.
            count = metadata.count + sum(batch.header.last_offset_delta + 1 for batch in uncommitted)
            stored[index] = PartitionProgress(
                count, ends[index], commit.offset - metadata.count if metadata.start is None else metadata.start
            )
        return LoadProgress(
            group,
            producer,
            stored,
            first.options,
            first.sources,
            first.versions,
            is_by_content=first.is_by_content,
            is_moved=first.is_moved or is_foreign,
            needs_producer=is_foreign,
            partitioner=first.partitioner,
        )

    def begin(self, attempt: LoadAttempt, earlier: LoadProgress | None, partitioner: str) -> LoadProgress:
        """Record the start of a new load, or of another attempt at an earlier one. Raises: LoadError."""
        progress = earlier or LoadProgress(
            attempt.group, self._kafka.init_producer(), {}, attempt.options, attempt.sources, attempt.versions
        )
        if progress.needs_producer:
            progress = progress._replace(producer=self._kafka.init_producer(), needs_producer=False)
        stored = {
            index: progress.stored.get(index, PartitionProgress(0, end, end))
            for index, end in self._fetch_end_offsets().items()
        }
        progress = progress._replace(stored=stored, versions=attempt.versions, partitioner=partitioner)
        self.save(progress)
        return progress

    def save(self, progress: LoadProgress) -> None:
        """Commit the progress to the load's consumer group. Raises LoadError if the commit is rejected."""
        producer = progress.producer
        commits: list[Commit] = []
        for index, (count, offset, start) in progress.stored.items():
            metadata = _CommitMetadata(
                producer=producer.id,
                epoch=producer.epoch,
                count=count,
                options=progress.options,
                start=start,
                sources=progress.sources,
                is_by_content=progress.is_by_content,
                versions=progress.versions,
                incarnation=self._incarnation,
                is_moved=progress.is_moved,
                partitioner=progress.partitioner,
            )
            commits.append(Commit(self._topic, index, offset, msgspec.json.encode(metadata).decode()))
        if code := self._kafka.commit(progress.group, commits):
            hint = f" {describe_acls(self._topic)}" if "AUTHORIZATION" in code.name else ""
            raise LoadError(f"Cannot save the progress of the load in group {progress.group}: {code.name}.{hint}")

    def count_duplicates(self, before: LoadProgress, configs: Mapping[str, str]) -> int:
        """Count the records that a topic with these settings has dropped since the load was at `before`."""
        if not is_deduplicating(configs):
            return 0
        starts = {index: stored.offset for index, stored in before.stored.items()}
        return count_dropped(self._kafka, self._topic, before.producer.id, starts)

    def read_batches(self, producer: Producer, index: int, offset: int, end: int) -> Iterator[RawBatch]:
        """Read the producer's batches in an offset range of a partition, as far as they are still in the log."""
        for batch in self.read_all_batches(index, offset, end):
            if (batch.header.producer_id, batch.header.producer_epoch) == (producer.id, producer.epoch):
                yield batch

    def read_all_batches(self, index: int, offset: int, end: int) -> Iterator[RawBatch]:
        while offset < end:
            try:
                for batch in self._kafka.read_batches((self._topic, index), offset, end):
                    offset = batch.header.last_offset + 1
                    yield batch
            except BelowLogStartError as error:
                offset = max(offset, error.log_start)
            else:
                return

    def fetch_log_starts(self) -> list[int]:
        bounds = self._kafka.fetch_bounds((self._topic, index) for index in range(self.partition_count))
        return [bounds[self._topic, index].log_start for index in range(self.partition_count)]

    def _fetch_end_offsets(self) -> dict[int, int]:
        bounds = self._kafka.fetch_bounds((self._topic, index) for index in range(self.partition_count))
        return {index: bounds[self._topic, index].end for index in range(self.partition_count)}


def describe_acls(topic: str) -> str:
    return (
        f"A load needs Write and Read on the topic {topic},"
        f" and Read and Delete on groups with the prefix {GROUP_PREFIX!r}."
    )
