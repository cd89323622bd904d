"""The transitions of a materialized view's position."""

import pytest
from msgspec.structs import replace

from query.materialized.steps import positions
from query.materialized.steps.positions import Losses, QueryFaults, SourceState
from query.materialized.steps.step_planner import Stragglers
from sharding.api.materialized import Lookup, QueryKind, Tally, ViewPosition
from sharding.api.time_grids import END_MS
from store.model.events import TimeRange
from tests.query.materialized.steps.position_model import make_definition

ROWS = make_definition(QueryKind.ROW)
UNIQUE = make_definition(QueryKind.DEDUPLICATION)
SUMS = make_definition(QueryKind.WINDOW, 10)
RUNNING = ViewPosition(complete_before_ms=100, offsets=(5, 5), source_id=b"t", start_ms=20, is_catching_up=False)
SOURCE = SourceState(ends=(5, 5), closed_ms=100)


@pytest.mark.parametrize(("time_ms", "end_ms"), [(100, 100), (104, 110)])
def test_rebinding_skips_only_the_rest_of_a_window_that_was_begun(time_ms, end_ms):
    position = positions.rebind(replace(RUNNING, complete_before_ms=time_ms), SUMS.query, (1, 0))
    assert position.offsets == (1, 0)
    assert position.complete_before_ms == position.rebound_ms == position.skipped_before_ms == end_ms
    assert position.gaps == Tally(1, time_ms - 1, end_ms)


def test_rebinding_abandons_a_millisecond_that_was_written_in_part():
    position = positions.rebind(replace(RUNNING, partial_offsets=(2, 0)), ROWS.query, (1, 0))
    assert (position.complete_before_ms, position.partial_offsets, position.gaps) == (101, (), Tally(1, 100, 101))


@pytest.mark.parametrize(
    ("definition", "is_rebound", "incomplete"),
    [(ROWS, False, Tally(0, 100, 101)), (ROWS, True, Tally(1, 100, 101)), (SUMS, False, Tally(1, 100, 110))],
)
def test_a_restore_is_shown_for_windows_and_after_rebinding(definition, is_rebound, incomplete):
    restored = replace(RUNNING, is_restored=True)
    position = positions.resume(restored, definition.query, (7, 5), can_mark=True, is_rebound=is_rebound)
    assert position == replace(RUNNING, resumed_offsets=(7, 5), incomplete=incomplete)
    assert positions.resume(restored, definition.query, (7, 5), can_mark=False, is_rebound=is_rebound) == RUNNING


@pytest.mark.parametrize(
    ("first_new_ms", "lateness_ms", "end_ms", "resumed_offsets"),
    [(200, 30, 201, (7, 5)), (150, 30, 181, ()), (150, END_MS, 151, ())],
)
def test_the_incomplete_range_ends_a_lateness_after_the_first_new_event(
    first_new_ms, lateness_ms, end_ms, resumed_offsets
):
    advanced = replace(RUNNING, complete_before_ms=200, resumed_offsets=(7, 5))
    passed = positions.find_resumed_range(RUNNING, advanced)
    position = positions.extend_incomplete(advanced, ROWS.query, passed, first_new_ms, lateness_ms)
    assert (position.incomplete, position.resumed_offsets) == (Tally(0, 100, end_ms), resumed_offsets)


def test_only_another_deduplication_misses_the_stragglers_of_the_written_time():
    position = positions.stamp(RUNNING, RUNNING, UNIQUE, 0)
    replaced = replace(UNIQUE, query=replace(UNIQUE.query, template="other"))
    assert positions.adopt_query(position, UNIQUE) == position
    assert positions.adopt_query(position, ROWS) == position
    assert positions.adopt_query(position, replaced).rebound_ms == 100
    assert positions.adopt_query(replace(position, partial_offsets=(1, 0)), replaced).rebound_ms == 101


def test_the_faults_of_a_materialized_source_are_inherited_once():
    upstream = ViewPosition(missed=Tally(2, 15, 16), inherited=Tally(1, 31, 32), incomplete=Tally(0, 55, 56))
    position = positions.inherit_faults(RUNNING, SUMS.query, upstream)
    assert (position.inherited, position.incomplete) == (Tally(3, 10, 32), Tally(1, 50, 60))
    assert positions.inherit_faults(position, SUMS.query, upstream) == position


def test_expired_time_is_recorded_as_a_gap_once():
    position = positions.record_losses(RUNNING, SUMS, SOURCE, Losses(intact_ms=130))
    assert (position.gaps, position.skipped_before_ms) == (Tally(1, 100, 130), 130)
    assert positions.record_losses(position, SUMS, SOURCE, Losses(intact_ms=130)) == position


def test_events_that_expire_unread_put_all_rows_in_doubt():
    assert positions.record_losses(RUNNING, ROWS, SOURCE, Losses(50, expired_offsets=(5, 5))) == RUNNING
    assert positions.record_losses(RUNNING, ROWS, SOURCE, Losses(50, expired_offsets=(5, 6))).gaps == Tally(1, 20, 100)


@pytest.mark.parametrize(
    ("expired_at_creation_ms", "survivor_ms", "gaps"),
    [(45, None, Tally()), (25, None, Tally(1, 20, 50)), (45, 13, Tally(1, 10, 50))],
)
def test_a_new_view_has_a_gap_only_for_events_that_existed_at_its_creation(expired_at_creation_ms, survivor_ms, gaps):
    definition = replace(SUMS, expired_ms=expired_at_creation_ms)
    source = SOURCE._replace(expired_ms=45)
    assert positions.find_survivor_range(ViewPosition(), SUMS.query, source, 50) == TimeRange(end_ms=40)
    position = positions.record_losses(ViewPosition(), definition, source, Losses(50, survivor_ms=survivor_ms))
    assert (position.start_ms, position.skipped_before_ms, position.gaps) == (50, 50, gaps)


def test_floors_belong_to_one_version_of_the_definition():
    definition = replace(ROWS, lookups=(Lookup("prices", first_offsets=(3,)),))
    assert positions.raise_floors(RUNNING, definition, ((3,),)) == RUNNING
    position = positions.raise_floors(RUNNING, definition, ((8,),))
    assert positions.get_floors(position, definition) == ((8,),)
    assert positions.get_floors(position, replace(definition, version=2)) == ((3,),)


def test_the_time_passes_a_large_millisecond_with_its_last_part():
    position = positions.begin_parts(RUNNING, 120, 2)
    position = positions.cover_part(position, Stragglers((5, 2), is_complete=False))
    assert position == replace(RUNNING, complete_before_ms=120, partial_offsets=(5, 2))
    assert positions.cover_part(position, Stragglers((5, 5))) == replace(RUNNING, complete_before_ms=121)


def test_a_warning_without_a_count_extends_the_range_of_mistyped_values():
    sampled = [QueryFaults(TimeRange(first_ms=ms, end_ms=ms + 10), 2, mistyped_count=0) for ms in (0, 10)]
    clean = QueryFaults(TimeRange(first_ms=20, end_ms=30))
    position = positions.add_faults(RUNNING, [*sampled, clean])
    assert (position.mistyped, position.non_finite) == (Tally(1, 0, 20), Tally(4, 0, 20))


def test_a_view_catches_up_again_after_a_blockage_but_not_after_a_delay():
    blocked = positions.block(RUNNING)
    assert not positions.update_catching_up(RUNNING, SOURCE, has_more_work=True).is_catching_up
    assert positions.update_catching_up(blocked, SOURCE, has_more_work=True).is_catching_up
    assert not positions.update_catching_up(blocked, SOURCE, has_more_work=False).is_catching_up
    mirrored = SOURCE._replace(awaits_mirror=True)
    assert positions.update_catching_up(blocked, mirrored, has_more_work=False).is_catching_up


def test_the_stamp_binds_the_position_ends_a_blockage_and_dates_deletions():
    definition = replace(ROWS, source_id=b"new", offsets_epoch=2)
    position = positions.stamp(positions.advance(positions.block(RUNNING), 200), RUNNING, definition, 3)
    assert positions.is_bound(position, definition, (5, 5))
    assert (position.is_blocked, position.deleted_count, position.deleted_before_ms) == (False, 3, 100)
    assert positions.stamp(position, position, definition, 3) == position
