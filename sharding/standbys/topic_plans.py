"""Decides which offsets and ticks of a topic a round reads, and whether it has reached the cut. Pure."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import takewhile, zip_longest
from typing import Final

from ..api.backups import TickRecord
from ..api.materialized import ViewPosition
from ..api.standbys import ROUND_BYTES
from ..backups.cut_readings import PartitionKey, PartitionReading
from ..backups.cuts import CutReadings
from ..cluster.catalog import TopicRecord
from ..topics.configs import is_view_enabled, makes_runs
from .messages import CopyPosition, PartitionRecords, TickTotals, TopicStart
from .record_reads import RecordQuery, RecordResult
from .tick_copies import TickPage, TickQuery

# The views of a stream that keeps ticking are compared after this many ticks.
COMPARISON_TICKS: Final = 60


@dataclass
class TopicPlan:
    """One topic of the primary during a round. It has no `position` if the standby has no copy yet.

    With a `delay`, the round has no data for it. A `conflict` is a delay that makes another attempt worthwhile.
    """

    record: TopicRecord
    position: CopyPosition | None
    ledger_number: int
    deletion_number: int
    cut: list[PartitionReading] = field(default_factory=list[PartitionReading])
    cut_tick: int = 0
    view_position: ViewPosition | None = None
    start: TopicStart | None = None
    last_tick: TickRecord | None = None
    totals: TickTotals | None = None
    ticks: list[TickRecord] = field(default_factory=list[TickRecord])
    split_tick: int | None = None
    tick_bytes_max: int = ROUND_BYTES
    partition_count: int = 0
    records: list[PartitionRecords] = field(default_factory=list[PartitionRecords])
    delay: str = ""
    conflict: str = ""

    def take_cut(self, readings: CutReadings) -> None:
        topic_id, self.partition_count = self.record.topic_id, self.record.partition_count
        head = readings.heads.get((topic_id, 0))
        ends = [readings.ends.get((topic_id, index)) for index in range(self.partition_count)]
        if head is None or None in ends:
            self.delay = f"A partition is not available on the primary. {readings.obstacle}"
            return
        self.cut_tick = head.tick
        self.cut = [reading for reading in ends if reading is not None]
        if self.record.materialized is not None:
            # The position accounts for exactly the rows that the view had at that reading.
            self.cut, self.view_position = [head], head.view_position or ViewPosition()
            if head.has_unrecorded_deletion:
                self.reject("It is being refreshed.")
        if self.position is not None and self.position.is_stopped:
            self.delay = "A partition was not available on the standby."

    def reject(self, conflict: str) -> None:
        self.delay = self.conflict = conflict

    def make_tick_query(self) -> TickQuery | None:
        position, is_stream = self.position, makes_runs(self.record.configs)
        if self.delay or not (self.cut_tick or is_stream):
            return None
        if position is None:
            return TickQuery(None, self.cut_tick, wants_start=True, bytes_max=self.tick_bytes_max)
        is_converted = is_stream and not position.makes_runs
        is_behind = position.tick < self.cut_tick or len(position.ends) < self.partition_count
        wants_totals = not is_converted and self._is_comparison_due(position)
        if not (is_converted or is_behind or wants_totals or position.is_in_doubt):
            return None
        return TickQuery(position.tick, self.cut_tick, is_converted, wants_totals, self.tick_bytes_max)

    def _is_comparison_due(self, position: CopyPosition) -> bool:
        if not is_view_enabled(self.record.configs):
            return False
        interval = COMPARISON_TICKS if position.compared_tick and position.tick < self.cut_tick else 1
        return position.is_in_doubt or position.tick - position.compared_tick >= interval

    def take_ticks(self, page: TickPage) -> None:
        self.start, self.last_tick, self.ticks = page.start, page.last_tick, page.ticks
        self.totals, self.split_tick = page.totals, page.split_tick
        if self._must_erase_first(page):
            self.start = None
        if self.position is not None and page.next_width is not None:
            # Once a partition has been added, a topic accepts no tick that lacks it.
            self.partition_count = min(self.partition_count, max(len(self.position.ends), page.next_width))
        self.ticks = [*takewhile(lambda tick: len(tick.cut) <= self.partition_count, self.ticks)]

    def _must_erase_first(self, page: TickPage) -> bool:
        """Return whether a plain copy lacks erasures that had ended when its source became a stream.

        Its views would count those events. An erasure after the change is still open, or has left a trace in the runs.
        """
        position = self.position
        if position is None or page.has_erased_events or any(reading.open_erasure_count for reading in self.cut):
            return False
        return min(position.erasures.applied, position.deletions.applied) < self.ledger_number

    def choose_start(self) -> None:
        """Choose where a new copy begins. A stream also needs the events that only its runs have."""
        if self.position is not None or self.delay:
            return
        origin = None if self.start is None else self.start.origin
        bounds = [[reading.offsets.log_start for reading in self.cut]]
        if self.start is not None:
            bounds += [self.start.first_offsets, [] if origin is None else origin.last_tick.cut]
        columns = zip_longest(*bounds)
        firsts = [min(offset for offset in column if offset is not None) for column in columns]
        self.start = TopicStart(firsts[: self.partition_count], origin)

    @property
    def first_tick(self) -> int:
        if self.position is not None:
            return self.position.tick
        return 0 if self.start is None or self.start.origin is None else self.start.origin.last_tick.tick

    @property
    def first_offsets(self) -> list[int]:
        known = self.position.ends if self.position is not None else self.start.first_offsets if self.start else []
        return [*known, *[0] * self.partition_count][: self.partition_count]

    def list_queries(self) -> Iterator[RecordQuery]:
        """Yield the reads that reach the cut, or only the last tick if the round cannot take all ticks."""
        if self.delay:
            return
        is_limited = bool(self.ticks) and self.ticks[-1].tick < self.cut_tick
        tokens = [] if self.position is None else self.position.log_tokens
        for index, first in enumerate(self.first_offsets):
            reading = self.cut[index]
            end = reading.offsets.stable_end
            if is_limited:
                end = min(end, self.ticks[-1].to_tick().cut_offset(index))
            if self.position is not None and self.position.is_in_doubt:
                end = min(end, first + 1)
            token = reading.log_token if self.position is None else tokens[index] if index < len(tokens) else 0
            if first < end or token != reading.log_token:
                yield RecordQuery(reading.key, first, max(first, end), token)

    def take_records(self, results: Mapping[PartitionKey, RecordResult]) -> None:
        for reading in self.cut:
            if (result := results.get(reading.key)) is None:
                continue
            # A read that ends earlier is continued by the next round, which then gets the superseding records.
            is_at_cut = result.records is not None and result.records.end_offset == reading.offsets.stable_end
            if result.records is None:
                self.reject(f"Partition {reading.key[1]} cannot be read on the primary. {result.error}")
            elif result.deleted_end != reading.deleted_end or (is_at_cut and result.is_superseded):
                self.reject("Its records were deleted or compacted during each attempt.")
            elif result.log_token != reading.log_token:
                self.reject("Its leader moved during each attempt.")
            elif result.has_unrecorded_deletion and self.view_position is not None:
                self.reject("It is being refreshed.")
            else:
                self.records.append(result.records)
        ends = self.list_ends()
        self.ticks = [*takewhile(lambda tick: is_covered(tick, ends), self.ticks)]

    def list_ends(self) -> list[int]:
        """Return the ends that the copy has after this round."""
        read = {records.index: records.end_offset for records in self.records}
        return [read.get(index, first) for index, first in enumerate(self.first_offsets)]

    @property
    def is_whole(self) -> bool:
        last_tick = self.ticks[-1].tick if self.ticks else self.first_tick
        cut_ends = [reading.offsets.stable_end for reading in self.cut]
        return not self.delay and last_tick == self.cut_tick and self.list_ends() == cut_ends

    @property
    def is_idle(self) -> bool:
        """Whether the copy was at the cut before this round, with nothing to compare and no open transaction."""
        has_work = bool(self.records or self.ticks) or self.totals is not None or self.start is not None
        has_open_transaction = any(one.offsets.stable_end < one.offsets.end_offset for one in self.cut)
        return self.is_whole and not has_work and not has_open_transaction

    def find_blocked_partition(self) -> int | None:
        """Return a partition in which an open transaction precedes records that are settled."""
        return next((one.key[1] for one in self.cut if one.settled_end > one.offsets.stable_end), None)


def share_tick_bytes(plans: Sequence[TopicPlan], bytes_max: int) -> None:
    """Divide a round's limit among the topics that need ticks."""
    behind = [plan for plan in plans if plan.first_tick < plan.cut_tick]
    for plan in behind:
        plan.tick_bytes_max = bytes_max // len(behind)


def is_covered(tick: TickRecord, ends: Sequence[int]) -> bool:
    return all(cut <= end for cut, end in zip(tick.cut, ends, strict=False))
