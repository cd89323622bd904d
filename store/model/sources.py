"""The `Source` protocol, through which queries read events from live indexes, runs and packs."""

from collections.abc import Iterator, Sequence
from typing import Protocol

from .blocks import Block, Int32Array, Int64Array
from .events import Record, TimeRange
from .summaries import Summary


class Source(Protocol):
    """A set of events that a query can read, such as a snapshot of a partition's live index or one run.

    A source is immutable: every call sees the same events. Calls may come from a worker thread.
    """

    @property
    def count(self) -> int: ...

    @property
    def span(self) -> TimeRange:
        """The smallest half-open time range that covers every event. It is empty if `count` is 0."""
        ...

    @property
    def is_historic(self) -> bool: ...

    def blocks(self, span: TimeRange, attributes: Sequence[str]) -> Iterator[Block]:
        """Yield the events whose timestamp is in `span`, in event order, as non-overlapping blocks."""
        ...

    def summary(self, span: TimeRange, attributes: Sequence[str]) -> Summary:
        """Count the events in `span` and aggregate `attributes`, using precomputed aggregates where possible."""
        ...

    def records(self, partitions: Int32Array, offsets: Int64Array) -> list[Record]:
        """Fetch the records at these partitions and offsets, in the given order. They must be in this source."""
        ...


def get_lateness(source: Source) -> bool | None:
    """Return whether all (True) or none (False) of a source's events are late.

    A source that knows this, as a run does, has an `is_late` property. Return None if it must be determined per event
    from the ticks (`store.index.lateness`).
    """
    return getattr(source, "is_late", None)
