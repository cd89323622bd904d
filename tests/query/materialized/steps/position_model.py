"""A source and a materialized view in memory, whose steps use the real decisions and transitions.

The model knows only which events exist and what became of each. It checks a position against that by the position's
documented meaning, without any function of `positions.py`.
"""

from copy import copy
from types import SimpleNamespace
from typing import NamedTuple

import numpy as np
from msgspec.structs import replace

from query.materialized.steps import positions, refresh_rules
from query.materialized.steps.decisions import Action, Backlog, decide, find_bounds, has_more_work
from query.materialized.steps.positions import Losses, SourceState
from query.materialized.steps.step_planner import Stragglers, choose_range, is_aggregated, select_stragglers
from sharding.api.materialized import QueryKind, StepQuery, TimeGrid, ViewDefinition, ViewPosition
from sharding.api.time_grids import FIRST_MS
from sharding.streams.deletion_marks import add_marks, find_affected
from store.model.events import TIMESTAMP_MS_MIN, TimeRange

PARTITION_COUNT = 2
LATENESS_MS = 6
"""No event is further ahead of the closed time than this."""


def make_definition(kind, width_ms=1, **fields):
    query = StepQuery(kind=kind, template="q", columns=(), time_column="_ts", keeps_key=False, grid=TimeGrid(width_ms))
    definition = ViewDefinition(
        text="", query=query, source="t", source_id=b"t", pins={}, delay_ms=0, owner="", owner_host=""
    )
    return replace(definition, **fields)


class Event(NamedTuple):
    number: int
    time_ms: int
    partition: int
    offset: int

    def is_below(self, offsets):
        return self.partition < len(offsets) and self.offset < offsets[self.partition]


class StepOptions(NamedTuple):
    """The budget of a step, and what happens to it. `racing_event` is written just before the range's query."""

    width_ms: int = 100
    straggler_count: int = 100
    rows_per_ms_max: int = 100
    racing_event: tuple[int, int] | None = None
    crashes: bool = False


class World:
    """All fields are immutable values, so a shallow copy is a backup."""

    def __init__(self, kind):
        self.definition = make_definition(kind, 3 if kind is QueryKind.WINDOW else 1)
        self.position = ViewPosition()
        self.events = ()  # All that the current source has had.
        self.expired = frozenset()
        self.late_and_expired = frozenset()  # Only of a windowed view.
        self.ends = (0,) * PARTITION_COUNT
        self.closed_ms = 10
        self.expired_ms = TIMESTAMP_MS_MIN
        self.expired_offsets = ()
        self.written = ()
        self.missed = ()
        self.skipped = frozenset()  # The events below the position when it was bound to their source.
        self.lost = ()  # The events that a restore has removed before their time was written.
        self.deleted = frozenset()  # The events of deleted time ranges.
        self.has_refreshed = False
        self.event_count = 0
        self.backup = None

    # What happens around the view

    def produce(self, ahead_ms, partition):
        self.event_count += 1
        self.events += (Event(self.event_count, self.closed_ms + ahead_ms, partition, self.ends[partition]),)
        self.ends = tuple(end + (index == partition) for index, end in enumerate(self.ends))

    def close(self, width_ms):
        self.closed_ms += width_ms

    def expire(self, age_ms):
        time_ms = self.closed_ms - age_ms
        if time_ms > self.expired_ms:
            self.expired_ms = time_ms
            self.expired_offsets = self.ends
            self.expired |= {event for event in self.events if event.time_ms <= time_ms}
            if self.definition.query.kind is QueryKind.WINDOW:
                written_ms = self.position.complete_before_ms
                self.late_and_expired |= {event for event in self.expired if event.time_ms < written_ms}

    def replace_query(self):
        query = replace(self.definition.query, template=self.definition.query.template + "'")
        self.definition = replace(self.definition, query=query, version=self.definition.version + 1)

    def recreate_source(self):
        self.definition = replace(self.definition, source_id=self.definition.source_id + b"'")
        self.events = ()
        self.ends = (0,) * PARTITION_COUNT
        self.expired_ms = TIMESTAMP_MS_MIN
        self.expired_offsets = ()
        self.lost = ()

    def delete(self, age_ms, width_ms):
        span = TimeRange(first_ms=self.closed_ms - age_ms, end_ms=self.closed_ms - age_ms + width_ms)
        self.deleted |= {event for event in self.events if span.covers(event.time_ms)}
        self.events = tuple(event for event in self.events if event not in self.deleted)
        query = self.definition.query
        self.position = add_marks(self.position, query, find_affected(query, [(span.first_ms, span.end_ms)]))

    def refresh(self, age_ms, width_ms):
        """Replace the rows of a range if the real rules allow it, and check that this loses none."""
        position, query = self.position, self.definition.query
        source = SourceState(self.ends, self.closed_ms, self.expired_ms)
        wanted = TimeRange(first_ms=self.closed_ms - age_ms, end_ms=self.closed_ms - age_ms + width_ms)
        span = refresh_rules.choose_span(query, position, wanted)
        is_running = decide(position, self.definition, source).action is Action.INSPECT
        if span.is_empty or not is_running or position.partial_offsets or position.is_blocked:
            return
        losses = refresh_rules.list_losses(query, position, source, ())
        if refresh_rules.explain_losses("v", self.definition, span, losses):
            return
        rows = tuple(event for event in self._select(span) if event.is_below(position.offsets))
        replaced = {event for event in self.written if span.covers(event.time_ms)}
        assert replaced - self.deleted <= set(rows), "a refresh loses an event"
        self.written = tuple(event for event in self.written if event not in replaced) + rows
        self.missed = tuple(event for event in self.missed if not span.covers(event.time_ms))
        self.position = refresh_rules.clear_faults(position, query, span)
        self.has_refreshed = True
        self._check_accounts()

    def block(self):
        self.position = positions.block(self.position)

    def back_up(self):
        self.backup = copy(self)

    def restore(self):
        backup = self.backup
        if backup is None:
            return
        lost = backup.lost
        if backup.position.has_started and backup.definition.source_id == self.definition.source_id:
            unwritten = [event for event in self.events if event.time_ms >= backup.position.complete_before_ms]
            lost += tuple(event for event in unwritten if event not in backup.events)
        # The clock and the numbers of events do not go back.
        kept = {"closed_ms": self.closed_ms, "event_count": self.event_count, "backup": backup, "lost": lost}
        vars(self).update(vars(backup) | kept)
        self.position = replace(self.position, is_restored=self.position.has_started)

    # A step, with the reads of `Step` and queries that select events

    def step(self, options):
        """Return whether another step is due."""
        definition, query = self.definition, self.definition.query
        source = SourceState(self.ends, self.closed_ms, self.expired_ms)
        action = decide(self.position, definition, source).action
        if action is not Action.INSPECT:
            is_rebound = action is Action.REBIND
            position = positions.rebind(self.position, query, source.ends) if is_rebound else self.position
            position = positions.resume(position, query, source.ends, can_mark=True, is_rebound=is_rebound)
            if is_rebound and not options.crashes:
                self.skipped |= {event for event in self.events if event.time_ms < position.complete_before_ms}
            self._commit(position, (), (), options)
            return True

        before = positions.adopt_query(self.position, definition)
        backlog = self._read_backlog(before, source, options)
        if decide(before, definition, source, backlog).action is Action.IDLE:
            return False
        computed = self._compute(before, backlog, options)
        if computed is None:
            return True
        position, rows, missed = computed
        passed = positions.find_resumed_range(before, position)
        if passed is not None:
            first_new_ms = self._find_first_ms(passed, position.resumed_offsets)
            position = positions.extend_incomplete(position, query, passed, first_new_ms, LATENESS_MS)
        is_due = has_more_work(before, position, backlog)
        self._commit(positions.update_catching_up(position, source, has_more_work=is_due), rows, missed, options)
        return is_due

    def _read_backlog(self, before, source, options):
        query = self.definition.query
        bounds = find_bounds(before, self.definition, source)
        search = positions.locate_stragglers(before, query, bounds.intact_ms)
        stragglers = self._find_stragglers(search, before.offsets if before.partial_offsets else source.ends, options)
        expired_offsets = self.expired_offsets if positions.needs_expired_offsets(before, query) else ()
        position = positions.record_losses(before, self.definition, source, Losses(bounds.intact_ms, expired_offsets))
        return Backlog(bounds, stragglers, position)

    def _compute(self, before, backlog, options):
        query, due, position = self.definition.query, backlog.bounds.due, backlog.position
        if before.partial_offsets and not due.is_empty:
            search = positions.locate_part(before, query, backlog.bounds.intact_ms)
            part = self._find_stragglers(search, before.offsets, options)
            return positions.cover_part(position, part), *self._query_stragglers(search, part)

        search = positions.locate_stragglers(before, query, backlog.bounds.intact_ms)
        stragglers = backlog.stragglers
        rows = ()
        if stragglers.is_complete and not due.is_empty:
            filled = choose_range(query, self._find_first_ms(due), due.end_ms, options.width_ms)
            is_divisible_ms = not is_aggregated(query) and filled.end_ms == filled.first_ms + 1
            if is_divisible_ms and len(self._select(filled)) > options.rows_per_ms_max:
                position = positions.begin_parts(position, filled.first_ms, PARTITION_COUNT)
            else:
                if options.racing_event:
                    self.produce(*options.racing_event)
                rows = tuple(event for event in self._select(due) if event.time_ms < filled.end_ms)
                position = positions.advance(position, filled.end_ms)
                stragglers = self._find_stragglers(search, self.ends, options)
                if not stragglers.is_complete:
                    return None
        late_rows, missed = self._query_stragglers(search, stragglers)
        return positions.cover_stragglers(position, stragglers), late_rows + rows, missed

    def _select(self, span, firsts=()):
        retained = (event for event in self.events if event not in self.expired)
        return [event for event in retained if span.covers(event.time_ms) and not event.is_below(firsts)]

    def _find_first_ms(self, span, firsts=()):
        return min((event.time_ms for event in self._select(span, firsts)), default=span.end_ms)

    def _find_stragglers(self, search, ends, options):
        events = sorted(self._select(search.span, search.firsts), key=lambda event: event.time_ms)
        if not events:
            return Stragglers(ends)
        _, timestamps, partitions, offsets = np.array(events, np.int64).T
        block = SimpleNamespace(timestamps=timestamps, partitions=partitions, offsets=offsets)
        limits = {"intact_ms": search.intact_ms, "count_max": options.straggler_count}
        return select_stragglers([block], self.definition.query, (search.firsts, ends), **limits)

    def _query_stragglers(self, search, stragglers):
        """Return the stragglers that become rows, and the others."""
        events = [event for event in self._select(search.span, search.firsts) if event.is_below(stragglers.offsets)]
        rows = tuple(event for event in events if any(span.covers(event.time_ms) for span in stragglers.spans))
        return rows, tuple(event for event in events if event not in rows)

    def _commit(self, position, rows, missed, options):
        if options.crashes:
            return
        before = self.position
        self.position = positions.stamp(position, before, self.definition, 0)
        self.written += rows
        self.missed += missed
        assert self.position.complete_before_ms >= before.complete_before_ms, "the time moves back"
        if before.has_started and before.source_id == self.position.source_id:
            pairs = zip(before.offsets, self.position.offsets, strict=True)
            assert all(old <= new for old, new in pairs), "the offsets move back"
        self._check_accounts()

    # The invariants

    def _check_accounts(self):
        position = self.position
        processed = self.written + self.missed
        assert len(set(processed)) == len(processed), "an event is processed twice"
        # A refresh of a part of the missed events cannot lower their count.
        is_upper_bound = self.has_refreshed and position.missed.count > len(self.missed)
        assert is_upper_bound or position.missed.count == len(self.missed), "the count of missed events is wrong"
        for event in self.deleted.intersection(self.written):
            assert any(first <= event.time_ms < end for first, end in position.outdated), "a deletion has no mark"
        for event in self.missed:
            assert any(first <= event.time_ms < end for first, end in position.list_missed()), "a miss has no range"
        for event in self.events:
            if not self._is_covered(event):
                assert event not in processed, "a processed event will be read again"
            elif event not in processed:
                assert self._is_reported_as_lost(event), "an event is lost in silence"
        for event in self.lost:
            if event.time_ms < position.complete_before_ms and not self._has_overdue_successor(event):
                is_reported = _has_time(position.incomplete, event) or event.time_ms < position.rebound_ms
                assert is_reported, "a restore loses an event in silence"

    def _has_overdue_successor(self, lost):
        """The incomplete range assumes that no event after a restore is behind a lost one by more than the lateness."""
        return any(event.number > lost.number and event.time_ms + LATENESS_MS < lost.time_ms for event in self.events)

    def _is_covered(self, event):
        position = self.position
        if event.time_ms == position.complete_before_ms:
            return event.is_below(position.partial_offsets)
        return event.time_ms < position.complete_before_ms and event.is_below(position.offsets)

    def _is_reported_as_lost(self, event):
        if event in self.skipped:
            return event.time_ms < self.position.skipped_before_ms
        if _has_time(self.position.gaps, event):
            return True
        # A window's position does not record the late events that expire before a step has counted them.
        return event in self.late_and_expired

    def finish(self):
        """Run steps until the view is idle, and check that it has then covered every event."""
        self.close(LATENESS_MS + 3)
        for _ in range(20):
            if not self.step(StepOptions()):
                break
        position = self.position
        assert not self.step(StepOptions()), "the steps do not end"
        assert self.position == position, "an idle view commits"
        assert position.complete_before_ms > FIRST_MS
        assert not any((position.is_blocked, position.is_catching_up, position.is_restored, position.partial_offsets))
        assert all(self._is_covered(event) for event in self.events), "an event is never read"


def _has_time(tally, event):
    return tally.first_ms <= event.time_ms < tally.end_ms
