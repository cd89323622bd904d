"""What a materialized view's step does next, and where it ends."""

import pytest
from msgspec.structs import replace

from query.materialized.steps.decisions import Action, Backlog, decide, find_bounds
from query.materialized.steps.step_planner import Stragglers
from sharding.api.materialized import Tally, ViewPosition
from sharding.services.lookup_states import LookupLag, LookupState
from store.model.events import TIMESTAMP_MS_MIN, TimeRange
from tests.query.materialized.steps.test_positions import ROWS, RUNNING, SOURCE, SUMS

BLOCKED_SOURCE = SOURCE._replace(upstream=replace(RUNNING, is_blocked=True))
WAITING = LookupState(TIMESTAMP_MS_MIN, wait=LookupLag("z", "z", "It is behind."))
CATCHING_UP = replace(RUNNING, is_catching_up=True)


@pytest.mark.parametrize(
    ("position", "action"),
    [
        (ViewPosition(), Action.INSPECT),
        (RUNNING, Action.INSPECT),
        (replace(RUNNING, source_id=b"old"), Action.REBIND),
        (replace(RUNNING, offsets_epoch=1), Action.REBIND),
        (replace(RUNNING, offsets=(5, 6)), Action.REBIND),
        (replace(RUNNING, source_id=b"old", is_restored=True), Action.REBIND),
        (replace(RUNNING, is_restored=True), Action.RESUME),
    ],
)
def test_offsets_are_made_valid_before_the_backlog_is_read(position, action):
    assert decide(position, SUMS, SOURCE).action is action


@pytest.mark.parametrize(
    ("position", "source", "found", "action"),
    [
        (RUNNING, SOURCE._replace(closed_ms=109), {}, Action.IDLE),
        (RUNNING, SOURCE._replace(closed_ms=110), {}, Action.COMPUTE),
        (RUNNING, SOURCE._replace(closed_ms=110), {"lost_keys": "gone"}, Action.BLOCK),
        (RUNNING, SOURCE._replace(closed_ms=110, lookups=LookupState(109)), {}, Action.IDLE),
        (RUNNING, SOURCE._replace(closed_ms=110, lookups=LookupState(110)), {}, Action.COMPUTE),
        # A wait is committed once, and only if it keeps the view from work.
        (RUNNING, SOURCE._replace(closed_ms=109, lookups=WAITING), {}, Action.IDLE),
        (RUNNING, SOURCE._replace(closed_ms=110, lookups=WAITING), {}, Action.COMPUTE),
        (CATCHING_UP, SOURCE._replace(closed_ms=110, lookups=WAITING), {}, Action.IDLE),
        (RUNNING, SOURCE._replace(upstream=CATCHING_UP), {}, Action.COMPUTE),
        (RUNNING, SOURCE, {"stragglers": Stragglers((6, 5), event_count=1)}, Action.COMPUTE),
        (RUNNING, SOURCE, {"stragglers": Stragglers((6, 5), missed=Tally(1, 0, 1))}, Action.COMPUTE),
        (RUNNING, SOURCE, {"position": replace(RUNNING, gaps=Tally(1, 0, 1))}, Action.COMPUTE),
        (RUNNING, BLOCKED_SOURCE, {}, Action.BLOCK),
        (RUNNING, BLOCKED_SOURCE._replace(closed_ms=110), {}, Action.COMPUTE),
        (replace(RUNNING, is_blocked=True), SOURCE, {}, Action.COMPUTE),
        (CATCHING_UP, SOURCE, {}, Action.COMPUTE),
        (CATCHING_UP, SOURCE._replace(awaits_mirror=True), {}, Action.IDLE),
        (CATCHING_UP, SOURCE._replace(upstream=CATCHING_UP), {}, Action.IDLE),
    ],
)
def test_a_step_commits_only_for_work_news_or_another_status(position, source, found, action):
    backlog = Backlog(find_bounds(position, SUMS, source), Stragglers(source.ends), position)._replace(**found)
    assert decide(position, SUMS, source, backlog).action is action


def test_only_windows_skip_the_time_that_has_partly_expired():
    source = SOURCE._replace(closed_ms=205, expired_ms=123)
    assert find_bounds(RUNNING, SUMS, source).due == TimeRange(first_ms=130, end_ms=200)
    assert find_bounds(RUNNING, replace(ROWS, delay_ms=20), source).due == TimeRange(first_ms=100, end_ms=185)
