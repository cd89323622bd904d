"""Idempotent producer state of a write split: sequence checks and duplicate detection. Does no I/O.

`ProducerTable` is the committed, replicated state, and only executed commands change it. `PendingProducers` overlays it
on the leader with the entries that are appended but not yet committed. Both apply the same rules:

- An unknown producer may start at any sequence, because its state may have expired or been evicted. No client
  therefore notices that it was forgotten.
- Within an epoch, a batch must continue at the last sequence + 1. After 2^31 - 1 comes 0.
- A higher epoch must start at 0, and a lower epoch is fenced. The end of a transaction may also start an epoch.
- A batch with the same first and last sequence as one of the last 5 is a duplicate and gets that batch's base offset.
  An older batch that this epoch certainly wrote is a duplicate without an offset (DuplicateSequenceError).

The table holds `PRODUCERS_MAX` producers. Beyond that, it evicts the producer whose last append is earliest in the log,
unless that producer has an open transaction. This rule needs no clock, so all replicas evict the same producers.
Sources: KIP-98, KIP-360 and Kafka's ProducerStateManager.
"""

from collections.abc import Container, Sequence

import msgspec

from store.records.batches import BatchHeader

from ..errors import DuplicateSequenceError, InvalidProducerEpochError, OutOfOrderSequenceError

RECENT_BATCHES_MAX = 5
PRODUCERS_MAX = 10_000
# The approximate memory of one producer in one partition.
PRODUCER_BYTES = 220
SEQUENCES = 1 << 31
_KEPT_BATCHES = slice(1 - RECENT_BATCHES_MAX, None)


class RecentBatch(msgspec.Struct, array_like=True, frozen=True, gc=False):
    first_sequence: int
    last_sequence: int
    base_offset: int


class ProducerSequence(msgspec.Struct, frozen=True, gc=False):
    """The fields of a batch header that idempotence checks use."""

    producer_id: int
    epoch: int
    first_sequence: int
    record_count: int


def read_sequence(header: BatchHeader) -> ProducerSequence:
    """Return a batch's sequence numbers. The records that `deduplicate.ms` has dropped from it keep theirs."""
    return ProducerSequence(
        header.producer_id, header.producer_epoch, header.base_sequence, header.last_offset_delta + 1
    )


class ProducerState(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The sequence state of one producer. `batches` holds its last `RECENT_BATCHES_MAX` of this epoch, oldest first.

    `written_count` is the number of consecutive sequences, ending at the last one, that the epoch is known to have
    written, up to 2^31. The state is immutable, so checkpoints and `Open` commands need not copy it.
    `idle_since_ms` is the time of the first sweep after the last write, or 0 before it.
    """

    producer_id: int
    epoch: int
    written_count: int = 0
    batches: tuple[RecentBatch, ...] = ()
    idle_since_ms: int = 0

    def find_duplicate(self, batch: ProducerSequence) -> RecentBatch | None:
        """Return the recent batch that `batch` duplicates, or None if `batch` is the next one in sequence.

        Raises: InvalidProducerEpochError, OutOfOrderSequenceError, DuplicateSequenceError.
        """
        if batch.epoch < self.epoch:
            raise InvalidProducerEpochError(
                f"Producer {batch.producer_id} sent epoch {batch.epoch}, but its current epoch is {self.epoch}."
            )
        if batch.epoch > self.epoch or not self.batches:
            if batch.first_sequence != 0:
                raise OutOfOrderSequenceError(
                    f"Producer {batch.producer_id} started epoch {batch.epoch} at sequence {batch.first_sequence}"
                    " instead of 0."
                )
            return None
        expected = (self.batches[-1].last_sequence + 1) % SEQUENCES
        if batch.first_sequence == expected:
            return None
        last_sequence = compute_last_sequence(batch)
        for recent in reversed(self.batches):
            if recent.first_sequence == batch.first_sequence and recent.last_sequence == last_sequence:
                return recent
        behind_count = (expected - batch.first_sequence) % SEQUENCES
        if batch.record_count <= behind_count <= self.written_count:
            raise DuplicateSequenceError(
                f"Producer {batch.producer_id} already wrote sequence {batch.first_sequence}. Its offset is unknown"
                f" because it is older than the last {len(self.batches)} batches."
            )
        raise OutOfOrderSequenceError(
            f"Producer {batch.producer_id} sent sequence {batch.first_sequence}, but {expected} was expected."
        )


def _with_epoch(state: ProducerState | None, producer_id: int, epoch: int) -> ProducerState:
    """Return a producer's state in `epoch`, which has no sequence history if the epoch is new."""
    return state if state is not None and state.epoch == epoch else ProducerState(producer_id, epoch)


def _with_mark(state: ProducerState, idle_since_ms: int) -> ProducerState:
    return ProducerState(state.producer_id, state.epoch, state.written_count, state.batches, idle_since_ms)


def _with_batch(
    state: ProducerState | None, producer_id: int, epoch: int, first: int, count: int, base_offset: int
) -> ProducerState:
    batches = (RecentBatch(first, (first + count - 1) % SEQUENCES, base_offset),)
    if state is not None and state.epoch == epoch:
        batches, count = state.batches[_KEPT_BATCHES] + batches, state.written_count + count
    return ProducerState(producer_id, epoch, count if count < SEQUENCES else SEQUENCES, batches)


def compute_last_sequence(batch: ProducerSequence) -> int:
    return (batch.first_sequence + batch.record_count - 1) % SEQUENCES


class ProducerTable:
    """The committed state of a partition's producers, ordered by last append, oldest first."""

    __slots__ = ("_count_max", "states")

    def __init__(self, states: Sequence[ProducerState] = (), *, count_max: int = PRODUCERS_MAX) -> None:
        self._count_max = count_max
        self.states = {state.producer_id: state for state in states}

    def __len__(self) -> int:
        return len(self.states)

    def get(self, producer_id: int) -> ProducerState | None:
        return self.states.get(producer_id)

    def add(self, batch: ProducerSequence, base_offset: int, pinned: Container[int] = ()) -> None:
        """Record a committed batch that the leader has validated. Producers in `pinned` are never evicted."""
        before = self.states.pop(batch.producer_id, None)
        self.states[batch.producer_id] = _with_batch(
            before, batch.producer_id, batch.epoch, batch.first_sequence, batch.record_count, base_offset
        )
        if before is None:
            self._evict_oldest(pinned)

    def begin_epoch(self, producer_id: int, epoch: int, pinned: Container[int] = ()) -> None:
        """Set a producer's epoch after its transaction has ended. Producers in `pinned` are never evicted."""
        state = _with_epoch(self.states.get(producer_id), producer_id, epoch)
        self.states[producer_id] = _with_mark(state, 0) if state.idle_since_ms else state
        self._evict_oldest(pinned)

    def sweep(self, now_ms: int, before_ms: int, pinned: Container[int]) -> None:
        """Mark the unmarked producers, and forget those marked at or before `before_ms` unless they are `pinned`."""
        # A dictionary does not shrink when its keys are deleted.
        self.states = {
            producer_id: state if state.idle_since_ms else _with_mark(state, now_ms)
            for producer_id, state in self.states.items()
            if not 0 < state.idle_since_ms <= before_ms or producer_id in pinned
        }

    def find_oldest_mark(self) -> int | None:
        """Return the lowest `idle_since_ms`, or None if the table is empty."""
        return min((state.idle_since_ms for state in self.states.values()), default=None)

    def _evict_oldest(self, pinned: Container[int]) -> None:
        if len(self.states) > self._count_max:
            del self.states[next(producer_id for producer_id in self.states if producer_id not in pinned)]

    def snapshot(self) -> tuple[ProducerState, ...]:
        return tuple(self.states.values())


class PendingProducers:
    """The leader's view of producer state: the committed table, overlaid with appended but uncommitted batches."""

    __slots__ = ("_committed", "_pending")

    def __init__(self, committed: ProducerTable) -> None:
        self._committed = committed
        # By producer id: its state before the pending changes, and after each of them.
        self._pending: dict[int, list[ProducerState | None]] = {}

    @property
    def is_empty(self) -> bool:
        """Whether no producer has an uncommitted change."""
        return not self._pending

    def knows(self, producer_id: int) -> bool:
        return producer_id in self._pending or self._committed.get(producer_id) is not None

    def find_duplicate(self, batch: ProducerSequence) -> RecentBatch | None:
        """Return the pending or committed batch that `batch` duplicates, or None if `batch` may be appended.

        Raises: InvalidProducerEpochError, OutOfOrderSequenceError, DuplicateSequenceError.
        """
        states = self._pending.get(batch.producer_id)
        producer = states[-1] if states else self._committed.get(batch.producer_id)
        return None if producer is None else producer.find_duplicate(batch)

    def admit(self, fields: tuple[int, ...], base_offset: int) -> RecentBatch | None:
        """Add the batch with the `fields` of a `ProducerSequence`, unless `find_duplicate` returns one or raises."""
        producer_id, epoch, first, count = fields
        states = self._pending.get(producer_id) or [self._committed.states.get(producer_id)]
        if (state := states[-1]) is not None:
            is_next = state.epoch == epoch and state.batches and state.batches[-1].last_sequence + 1 == first
            if not is_next and (duplicate := state.find_duplicate(ProducerSequence(*fields))) is not None:
                return duplicate
        states.append(_with_batch(state, producer_id, epoch, first, count, base_offset))
        self._pending[producer_id] = states
        return None

    def add(self, batch: ProducerSequence, base_offset: int) -> None:
        states = self._pending.setdefault(batch.producer_id, [self._committed.get(batch.producer_id)])
        states.append(
            _with_batch(
                states[-1], batch.producer_id, batch.epoch, batch.first_sequence, batch.record_count, base_offset
            )
        )

    def begin_epoch(self, producer_id: int, epoch: int) -> None:
        states = self._pending.setdefault(producer_id, [self._committed.get(producer_id)])
        states.append(_with_epoch(states[-1], producer_id, epoch))

    def on_committed(self, producer_id: int) -> None:
        """Record that one pending change of the producer has been committed and is now in the committed table."""
        if (states := self._pending.get(producer_id)) is not None:
            del states[0]
            if len(states) == 1:
                del self._pending[producer_id]

    def try_commit(self, producer_id: int) -> bool:
        """Move the producer's oldest pending batch to the table, unless its state there is new or has changed since."""
        table = self._committed.states
        if (states := self._pending.get(producer_id)) is None or table.get(producer_id, ()) is not states[0]:
            return False
        del table[producer_id], states[0]
        table[producer_id] = states[0]  # pyright: ignore[reportArgumentType] - only the first state can be None
        if len(states) == 1:
            del self._pending[producer_id]
        return True

    def clear(self) -> None:
        """Discard all pending changes, which may never be committed once leadership has ended."""
        self._pending.clear()
