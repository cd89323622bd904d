"""Merges several inputs into one stream, ordered by (timestamp, stream, partition, offset).

Each input reports a watermark, and the merged watermark is their minimum. Events at or before it are released in total
order, and all others are buffered. An event that arrives at or before an emitted watermark is marked late, and is never
emitted out of order. Inputs are mostly sorted already, and Python's sort merges sorted runs, so ordering costs about
one comparison per event.
"""

from bisect import bisect_left
from collections.abc import Sequence
from heapq import heappop, heappush

from ..errors import BufferFullError
from ..model.events import NEVER_MS, Batch, Deferred, Event

WAITING_EVENTS_MAX = 5_000_000
# New events are merged into the sorted buffer once they exceed 1/4 of it, so each event moves O(log n) times.
FRESH_SHARE = 4


class OrderedMerge:
    """Buffers events until the merged watermark reaches them. `watermark_ms` never decreases."""

    def __init__(self, inputs: Sequence[int], *, waiting_max: int = WAITING_EVENTS_MAX) -> None:
        assert inputs, "A merge needs at least one input."
        self._complete_ms = dict.fromkeys(inputs, NEVER_MS)
        self._sorted: list[Event] = []
        self._fresh: list[Event] = []
        self._late: list[Event] = []
        self._deferred: list[Deferred] = []  # A heap.
        self._waiting_max = waiting_max
        self.watermark_ms = NEVER_MS
        self.late_count = 0

    @property
    def waiting_count(self) -> int:
        return len(self._sorted) + len(self._fresh) + len(self._deferred)

    @property
    def complete_ms(self) -> list[int]:
        """The watermark of each input."""
        return list(self._complete_ms.values())

    @property
    def slowest(self) -> int:
        """The input with the lowest watermark, which holds back the merged watermark."""
        return min(self._complete_ms, key=self._complete_ms.__getitem__)

    def push(self, events: Sequence[Event]) -> None:
        """Buffer events of any input, in any order. Raises BufferFullError."""
        watermark_ms = self.watermark_ms
        late = [event for event in events if event[0] <= watermark_ms]
        if late:
            self._late += late
            events = [event for event in events if event[0] > watermark_ms]
        self._fresh += events
        if self.waiting_count > self._waiting_max:
            raise BufferFullError(
                f"{self.waiting_count} events are waiting for the watermark, but the limit is {self._waiting_max}."
                f" Input {self.slowest} is behind."
            )

    def push_late(self, events: Sequence[Event]) -> None:
        """Add events that their own input marked as late, which does not depend on other inputs or on replays."""
        self._late += events

    def push_deferred(self, events: Sequence[Deferred]) -> None:
        for one in events:
            heappush(self._deferred, one)

    def advance_watermark(self, stream: int, watermark_ms: int) -> None:
        """Record that an input has no more events at or before `watermark_ms`. A lower watermark is ignored."""
        assert stream in self._complete_ms, f"The merge has no input {stream}."
        self._complete_ms[stream] = max(self._complete_ms[stream], watermark_ms)

    def pop(self) -> Batch | None:
        """Return the events that became final or were late since the last call, or None if nothing changed."""
        reached_ms = min(self._complete_ms.values())
        if reached_ms <= self.watermark_ms and not self._late:
            return None
        events = self._pop_sorted(reached_ms) if reached_ms > self.watermark_ms else []
        late, self._late = sorted(self._late), []
        self.late_count += len(late)
        self.watermark_ms = max(self.watermark_ms, reached_ms)
        due: list[Deferred] = []
        while self._deferred and self._deferred[0][0] <= reached_ms:
            due.append(heappop(self._deferred))
        return Batch(events, self.watermark_ms, late, due)

    def _pop_sorted(self, reached_ms: int) -> list[Event]:
        self._fresh.sort()
        events = _pop_through(self._sorted, reached_ms) + _pop_through(self._fresh, reached_ms)
        events.sort()
        if len(self._fresh) * FRESH_SHARE > len(self._sorted):
            self._sorted += self._fresh
            self._sorted.sort()
            self._fresh = []
        return events


def _pop_through(run: list[Event], reached_ms: int) -> list[Event]:
    end = bisect_left(run, (reached_ms + 1,))
    taken = run[:end]
    del run[:end]
    return taken
