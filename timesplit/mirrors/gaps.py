"""Evidence that a partition of the source has no record where a fetch returns none.

An empty response proves nothing, however often it is repeated: a read from tiered storage that times out looks exactly
like a gap. A gap before a batch is harmless, because a fetch returns that batch. But before Kafka 4.0 (KAFKA-17076),
the cleaner can remove the last batches of a log whose active segment is empty, and then no batch follows. So a range
is skipped only on one of two proofs:

1. A fetch that includes uncommitted records returns a batch after the range.
2. The batches before the range are as large as the whole log on the leader's disk, so that there is no other. That size
   omits tiered segments. Therefore the topic must not be tiered, and in case the broker hides that setting, a search by
   timestamp must find no record in the range either.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final, Protocol

from store.records.batches import BatchHeader

# The second proof reads the whole partition, so it begins only after this many empty responses for one offset and end.
EMPTY_FETCHES_MIN: Final = 3
# One attempt makes at most this many fetches, and the next continues where it stopped.
FETCHES_MAX: Final = 8
TIMESTAMP_MS_MAX: Final = (1 << 63) - 1
# The settings of Apache Kafka, Confluent and Redpanda.
TIERING_SETTINGS: Final = ("remote.storage.enable", "confluent.tier.enable", "redpanda.remote.read")


class UnprovenGapError(Exception):
    """A proof is impossible for now. The message completes a sentence that ends with "because"."""


class SourceLog(Protocol):
    """One partition on its leader. The methods raise SourceUnavailableError and BatchError."""

    def read_headers(self, offset: int) -> Sequence[BatchHeader]:
        """Fetch once, including uncommitted records."""
        ...

    def read_size_bytes(self) -> int | None:
        """Return the size of the local segments, or None if the broker does not report it."""
        ...

    def find_offset(self, timestamp_ms: int) -> int | None:
        """Return the offset of the first record with at least this timestamp."""
        ...

    def read_settings(self, names: Sequence[str]) -> Mapping[str, str]: ...


@dataclass(frozen=True, slots=True)
class EmptyFetch:
    """A response that had room for a batch, but has none although `offset` is below `stable_end`."""

    offset: int
    log_start: int
    stable_end: int
    high_watermark: int


@dataclass(slots=True)
class _Tally:
    """The batches from the log's start up to `next_offset`, read while the log had this end and size."""

    high_watermark: int
    log_bytes: int
    next_offset: int
    read_bytes: int = 0
    max_timestamp_ms: int = -1
    is_proven: bool = False


class GapProver:
    """Collects the evidence for one partition over several rounds. It is valid for one leader epoch of one topic id."""

    def __init__(self) -> None:
        self.read_count = 0
        self._empty_place: tuple[int, int] | None = None
        self._empty_count = 0
        self._tally: _Tally | None = None

    def find_gap(self, log: SourceLog, empty: EmptyFetch) -> range:
        """Return the offsets from `empty.offset` on that are proven to have no record, which may be none.

        Raises UnprovenGapError if further attempts are unlikely to find a proof, and whatever `log` raises.
        """
        if self._is_in_proven_tail(empty):
            return range(empty.offset, empty.stable_end)
        place = (empty.offset, empty.high_watermark)
        if place != self._empty_place:
            self._empty_place = place
            self._empty_count = 0
        self._empty_count += 1

        if empty.stable_end < empty.high_watermark:
            # The first batch of the open transaction follows the gap, if there is one.
            headers = log.read_headers(empty.offset)
            next_batch = headers[0].base_offset if headers else empty.offset
            return range(empty.offset, min(next_batch, empty.stable_end))

        if self._empty_count >= EMPTY_FETCHES_MIN:
            self._count_bytes(log, empty)
        return range(empty.offset, empty.stable_end if self._is_in_proven_tail(empty) else empty.offset)

    def _is_in_proven_tail(self, empty: EmptyFetch) -> bool:
        tally = self._tally
        if tally is None or not tally.is_proven:
            return False
        return tally.next_offset <= empty.offset and tally.high_watermark == empty.high_watermark

    def _count_bytes(self, log: SourceLog, empty: EmptyFetch) -> None:
        """Continue to add up the sizes of the log's batches, and complete the proof if they equal the log's size."""
        _check_settings(log.read_settings(["cleanup.policy", *TIERING_SETTINGS]))
        log_bytes = log.read_size_bytes()
        if log_bytes is None:
            raise UnprovenGapError("the source does not report the log's size, which needs Describe on the cluster")
        tally = self._tally
        if tally is None or (tally.high_watermark, tally.log_bytes) != (empty.high_watermark, log_bytes):
            tally = self._tally = _Tally(empty.high_watermark, log_bytes, empty.log_start)

        for _ in range(FETCHES_MAX):
            if tally.read_bytes >= log_bytes or tally.next_offset > empty.offset:
                break
            self._add_batches(log, tally)

        if tally.next_offset > empty.offset:
            return
        # The cleaner may have rewritten the log while it was read.
        if tally.read_bytes != log_bytes or log.read_size_bytes() != log_bytes:
            return
        found = log.find_offset(min(tally.max_timestamp_ms + 1, TIMESTAMP_MS_MAX))
        if found is not None and tally.next_offset <= found < tally.high_watermark:
            raise UnprovenGapError(f"a search by timestamp finds a record at offset {found}")
        tally.is_proven = True

    def _add_batches(self, log: SourceLog, tally: _Tally) -> None:
        headers = [header for header in log.read_headers(tally.next_offset) if header.last_offset >= tally.next_offset]
        if not headers:
            raise UnprovenGapError("the log is larger than the batches that the source has returned")
        tally.next_offset = headers[-1].last_offset + 1
        tally.read_bytes += sum(header.length_bytes for header in headers)
        tally.max_timestamp_ms = max(tally.max_timestamp_ms, *(header.max_timestamp_ms for header in headers))
        self.read_count += 1


def _check_settings(settings: Mapping[str, str]) -> None:
    if "compact" not in settings.get("cleanup.policy", ""):
        raise UnprovenGapError("the topic is not compacted")
    for name in TIERING_SETTINGS:
        if settings.get(name) == "true":
            raise UnprovenGapError(f"the topic has {name}=true, and its tiered storage may be slow")
