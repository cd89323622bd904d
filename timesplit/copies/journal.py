"""The progress of a copy, stored in a consumer group of the new topic, so that any machine can continue it.

Counting the copied records is not enough, because compaction, erasure and retention change the source between two runs.
Each batch is therefore announced before it is sent, with the source offset that follows it. A partition has at most one
announced batch, and a later run finds out from the new topic's log whether it was stored.

A run locks the group, so an earlier run can announce nothing more. That run's last batch may still arrive. All runs
therefore share one producer id, which is derived from the new topic's id, and continue its sequence, and an announced
batch that is not stored is repeated with the same end. The cluster stores one of the two, and either covers the range.
"""

import time
from collections.abc import Iterator, Mapping, Sequence
from typing import Final
from uuid import UUID

import msgspec
from msgspec.structs import replace

from gateway.wire.error_codes import ErrorCode
from store.records.batches import NO_PRODUCER, Producer, read_header

from ..clients.group_lock import LOST_CODES, acquire_lock, release_lock
from ..clients.kafka import NO_MEMBER, BelowLogStartError, CodedKafkaError, Commit, KafkaCluster
from ..clients.producer import SEQUENCES, PartitionProducer
from ..clients.source_topic import SourceTopic
from .chunks import Chunk, pack_tombstones
from .errors import CopyError
from .tombstones import MissingKeys, find_missing_keys

GROUP_PREFIX: Final = "timesplit-copy-"
# The nodes allocate only lower producer ids.
PRODUCER_ID_MIN: Final = 1 << 62
RENEW_S: Final = 60
# Nodes of release 0.5 also respond with the first.
SEQUENCE_CODES: Final = (ErrorCode.DUPLICATE_SEQUENCE_NUMBER, ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER)


class CopyState(msgspec.Struct, frozen=True):
    """What a copy reads. While it is unfinished, `suspended` has the settings to give back to the new topic."""

    source_id: str
    uses_producer_time: bool
    suspended: Mapping[str, str | None] | None = None


class _Entry(msgspec.Struct, frozen=True):
    """One partition's progress: the `count` records before the source offset `position` are copied.

    A batch of `announced_count` records, up to `announced_position`, may be stored in the new topic from `offset` on.
    """

    state: CopyState
    offset: int
    position: int = 0
    count: int = 0
    announced_position: int = 0
    announced_count: int = 0

    def settle(self, offset: int, stored_count: int) -> "_Entry":
        """Without `stored_count`, the announcement remains, because its batch may still arrive."""
        if stored_count:
            return _Entry(self.state, offset, self.announced_position, self.count + stored_count)
        return replace(self, offset=offset)


class CopyJournal:
    """Stores each chunk in the new topic exactly once. Methods raise CopyError and RetriesExhaustedError."""

    def __init__(self, kafka: KafkaCluster, topic: str, topic_id: str) -> None:
        self._kafka = kafka
        self._topic = topic
        self._group = GROUP_PREFIX + topic_id
        self._producer = Producer(PRODUCER_ID_MIN + UUID(topic_id).int % PRODUCER_ID_MIN, 0, 0)
        self._member = NO_MEMBER
        self._committed_s = time.monotonic()
        self._entries = self._load()

    def lock(self) -> None:
        """Fence any other run, and read its final progress."""
        try:
            self._member = acquire_lock(self._kafka, self._group)
        except CodedKafkaError as error:
            raise CopyError(
                f"Cannot lock group {self._group}: {error.code.name}. The user needs Read on groups with the prefix"
                f" {GROUP_PREFIX!r}, and only one copy may use the group at a time."
            ) from error
        self._entries = self._load()

    def renew_lock(self) -> None:
        """Keep the lock from expiring while no chunk is stored."""
        if time.monotonic() - self._committed_s > RENEW_S:
            self._commit({0: self._entries[0]})

    def _load(self) -> dict[int, _Entry]:
        try:
            return {
                commit.partition: msgspec.json.decode(commit.metadata, type=_Entry)
                for commit in self._kafka.fetch_commits(self._group)
                if commit.topic == self._topic
            }
        except msgspec.DecodeError as error:
            raise CopyError(
                f"The offsets of group {self._group} were not committed by a copy, so its progress is lost. Copy to a"
                " new topic."
            ) from error

    @property
    def state(self) -> CopyState | None:
        """The state of the copy, or None if no copy has written to the topic."""
        return self._entries[0].state if self._entries else None

    @property
    def record_count(self) -> int:
        return sum(entry.count for entry in self._entries.values())

    def position(self, index: int) -> int:
        """Return the source offset from which a partition remains to be copied."""
        return self._entries[index].position

    def find_missing_keys(
        self, source: SourceTopic, target: SourceTopic, index: int, end: int
    ) -> Iterator[MissingKeys]:
        """Yield the copied keys that the source no longer has, unless all its offsets below `end` were copied."""
        if 0 < self._entries[index].count < end:
            yield from find_missing_keys(source, target, index, self._producer.id, self.renew_lock)

    def store_tombstones(self, index: int, keys: Sequence[bytes], timestamp_ms: int) -> None:
        """Delete keys. This uses no sequence numbers, which stand for the source's records, and may be repeated."""
        for content in pack_tombstones(keys, timestamp_ms):
            self._commit({index: self._entries[index]})  # This fails in a run that was fenced.
            producer = PartitionProducer(self._kafka, (self._topic, index), NO_PRODUCER)
            producer.send(content, read_header(content))
            producer.finish()

    def choose_next(self, index: int, remaining: range, count_max: int) -> range:
        """Return the source offsets to copy next: the rest of a batch that must be repeated, or else `count_max`."""
        end = self._entries[index].announced_position
        return remaining[: end - remaining.start if remaining.start < end else count_max]

    def begin(self, state: CopyState, partition_count: int) -> None:
        """Settle the batches that an earlier run has announced, and save the state."""
        bounds = self._kafka.fetch_bounds((self._topic, index) for index in range(partition_count))
        for (_, index), (_, end) in bounds.items():
            entry = self._entries.get(index) or _Entry(state, end)
            self._entries[index] = entry.settle(end, self._count_stored(index, entry, end))
        self.save(state)

    def save(self, state: CopyState) -> None:
        self._entries = {index: replace(entry, state=state) for index, entry in self._entries.items()}
        self._commit(self._entries)

    def finish(self) -> None:
        """Save that the new topic has its own settings again, and drop announcements whose records no longer exist."""
        self._entries = {
            index: _Entry(replace(entry.state, suspended=None), entry.offset, entry.position, entry.count)
            for index, entry in self._entries.items()
        }
        self._commit(self._entries)
        release_lock(self._kafka, self._group, self._member)

    def store(self, index: int, chunk: Chunk) -> None:
        """Append the next chunk of a partition, and wait until it is acknowledged."""
        header = read_header(chunk.content)
        entry = replace(self._entries[index], announced_position=chunk.end_offset, announced_count=header.record_count)
        self._commit({index: entry})
        producer = PartitionProducer(self._kafka, (self._topic, index), self._producer, entry.count)
        producer.send(chunk.content, header)
        try:
            producer.finish()
        except CodedKafkaError as error:
            if error.code not in SEQUENCE_CODES:
                raise
            raise CopyError(
                f"Another copy has written to partition {index} of {self._topic}, so this one has stopped. No record is"
                " lost or duplicated. If the other copy is no longer running, run the command again."
            ) from error
        assert producer.end_offset is not None, "The batch was acknowledged without an offset."
        self._entries[index] = entry.settle(producer.end_offset, header.record_count)

    def _count_stored(self, index: int, entry: _Entry, end: int) -> int:
        """Return the record count of the stored announced batch, or 0. Records that were removed count as its own."""
        if not entry.announced_count:
            return 0
        offset, own_count, stored_count = entry.offset, end - entry.offset, 0
        while offset < end:
            start, offset = offset, end
            try:
                batches = self._kafka.read_batches((self._topic, index), start, end)
                for header in (batch.header for batch in batches):
                    if header.producer_id != self._producer.id:
                        own_count -= header.last_offset_delta + 1
                    elif header.base_sequence != entry.count % SEQUENCES:
                        raise CopyError(
                            f"The progress in group {self._group} does not match partition {index} of {self._topic},"
                            " so the copy cannot be continued. Copy to a new topic."
                        )
                    else:
                        # The original of a repeated batch may be longer than announced.
                        stored_count = header.last_offset - header.base_offset + 1
            except BelowLogStartError as error:
                offset = error.log_start
        return max(stored_count, entry.announced_count if own_count >= entry.announced_count else 0)

    def _commit(self, entries: Mapping[int, _Entry]) -> None:
        commits = [
            Commit(self._topic, index, entry.offset, msgspec.json.encode(entry).decode())
            for index, entry in entries.items()
        ]
        self._committed_s = time.monotonic()
        if (code := self._kafka.commit(self._group, commits, self._member)) in LOST_CODES:
            raise CopyError(
                f"Another copy to {self._topic} has taken over, or this one was paused for too long ({code.name}). No"
                " record is lost or duplicated. If no other copy is running, run the command again."
            )
        if code:
            raise CopyError(
                f"Cannot save the progress of the copy in group {self._group}: {code.name}. The user needs Read on"
                f" {self._topic} and on groups with the prefix {GROUP_PREFIX!r}."
            )
