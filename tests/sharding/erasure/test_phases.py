"""The state machine under every interleaving of visits, moves of a record, failed passes and leader changes."""

from typing import NamedTuple

import pytest
from msgspec.structs import replace

from sharding.erasure.phases import Pass, Phase, Report, advance, begin_pass
from sharding.erasure.status import ResidueLocation
from store.records.erasures import SALT_BYTES, Erasure

A, B = ((0, Erasure.of(key, bytes(SALT_BYTES), 10)) for key in (b"a", b"b"))
RUN = 0, "main.parquet"
ROUNDS = Phase.FIRST_ROUND, Phase.SECOND_ROUND
BUCKET = {"uploaded pack", "uploaded run", "old object"}
SEEN_PLACES = {
    Phase.LOG: {"log"},
    Phase.PACKS: {"pack"},
    Phase.RUNS: {"run"},
    Phase.LEFTOVERS: {"temporary file"},
    Phase.SEGMENTS: {"released segment"},
    Phase.SEALS: {"seal"},
    Phase.BUCKET: BUCKET,
    Phase.UPLOADED_PACKS: {"uploaded pack"},
    Phase.REPLICAS: {"follower", "new replica"},
    Phase.HANDOVER: {"former home node"},
    Phase.UPLOADED_RUNS: {"uploaded run"},
    Phase.FORMER_REPLICAS: {"former home node", "former replica"},
    Phase.SPILLED_ROWS: {"statement", "spill file"},
    Phase.DELETED_TOPICS: {"deleted topic"},
    Phase.PLACEMENT: {"new replica"},
    Phase.FIRST_UPLOAD: BUCKET,
    Phase.OLD_OBJECTS: {"old object"},
}
# The places through which a record moves before it is deleted, and a phase without which it would be missed.
JOURNEYS = [
    (Phase.LOG, "log", "pack", "run"),
    (Phase.PACKS, "pack", "run", "holder 1"),
    (Phase.RUNS, "run", "temporary file"),
    (Phase.LEFTOVERS, "pack", "temporary file"),
    (Phase.SEGMENTS, "log", "released segment"),
    (Phase.SEALS, "pack", "seal"),
    (Phase.UPLOADED_PACKS, "pack", "uploaded pack", "old object"),
    (Phase.REPLICAS, "follower", "holder 1", "holder 2"),
    (Phase.HANDOVER, "former home node", "holder 1"),
    (Phase.FIRST_ROUND, "holder 1", "holder 2"),
    (Phase.SECOND_ROUND, "holder 2", "holder 1"),
    (Phase.UPLOADED_RUNS, "holder 1", "uploaded run", "old object"),
    (Phase.FORMER_REPLICAS, "holder 1", "former replica"),
    (Phase.SPILLED_ROWS, "statement", "spill file"),
    (Phase.DELETED_TOPICS, "deleted topic"),
    (Phase.PLACEMENT, "former replica", "new replica"),
    (Phase.FIRST_UPLOAD, "follower", "old object"),
    (Phase.OLD_OBJECTS, "uploaded run", "old object"),
    (Phase.CACHES, "old object"),
]


class World(NamedTuple):
    """`places` begins with the record's current place. A node caches the record for as long as the bucket has it."""

    places: tuple[str, ...]
    is_cached: bool = False
    purge_number: int = 0

    def has(self, places):
        return bool(self.places) and self.places[0] in places

    def list_futures(self):
        if not self.places or (self.has({"old object"}) and not self.purge_number):
            return [self]
        moved = World(self.places[1:], self.is_cached or self.has(BUCKET), self.purge_number)
        return [self, *moved.list_futures()]


def list_visits(state, world):
    """Yield each possible report with the world after it. The holders of a round report in either order."""
    if state.phase in ROUNDS:
        for later in world.list_futures():
            uploaded = frozenset([RUN] if world.has({"uploaded run"}) or later.has({"uploaded run"}) else [])
            for first, second in (("holder 1", "holder 2"), ("holder 2", "holder 1")):
                left = (A,) if world.has({first}) or later.has({second}) else ()
                yield Report(left, uploaded_runs=uploaded), later
                yield Report(left, dirty_runs=(RUN,) if left else (), uploaded_runs=uploaded), later
        return
    if state.phase is Phase.PURGE:
        world = world._replace(purge_number=1)
    if state.phase is Phase.CACHES:
        world = world._replace(is_cached=False)
    is_left = world.has(SEEN_PLACES.get(state.phase, ()))
    if state.phase in (Phase.LEADER, Phase.REPLICAS):
        ignored = {(A, ResidueLocation.RUN)} if state.phase is Phase.LEADER else set()
        is_left = is_left or bool(state.progress.residue - ignored)
    yield Report((A,) if is_left else (), purge_number=world.purge_number), world


def explore(places, skipped=None):
    """Yield every reachable state with its world."""
    pending, seen = [(begin_pass(Pass(), (A,), is_leader=True), World(tuple(places)))], set()
    while pending:
        state, world = pending.pop()
        progress = replace(state.progress, purges=(*state.progress.purges.items(),))
        if (key := (replace(state, progress=progress, due_purges=(*state.due_purges.items(),)), world)) in seen:
            continue
        seen.add(key)
        yield state, world
        pending += [(state, one) for one in world.list_futures()]
        # The pass fails here, this node loses its leadership for a while, or another node takes over.
        for previous in (state, begin_pass(state, (A,), is_leader=False), Pass()):
            pending.append((begin_pass(previous, (A,), is_leader=True), world))
        if state.phase < Phase.END:
            visits = [(Report(), world)] if state.phase is skipped else list_visits(state, world)
            pending += [(advance(state, report), after) for report, after in visits]


def is_early_end(state, world):
    return state.phase is Phase.END and (world.places or world.is_cached)


@pytest.mark.parametrize("journey", JOURNEYS, ids=lambda one: one[0].name)
def test_an_erasure_never_ends_before_a_moving_record_is_gone_and_always_ends_afterwards(journey):
    needed, *places = journey
    for state, world in explore(places):
        assert not is_early_end(state, world)
        if state.phase is Phase.LOG and not world.places:
            assert run_pass(state, (A,)).ended == (A,)
    assert any(is_early_end(*one) for one in explore(places, skipped=needed))


class Outcome(NamedTuple):
    state: Pass
    phases: list[Phase]
    ended: tuple


def run_pass(previous=None, erasures=(A, B), **reports):
    """Run a leader's pass with these reports by phase name. All other locations are clean."""
    state, phases = begin_pass(previous or Pass(), erasures, is_leader=True), []
    while state.phase is not Phase.IDLE:
        phases.append(state.phase)
        state = advance(state, reports.get(state.phase.name, Report()))
    return Outcome(state, phases, state.candidates if Phase.END in phases else ())


@pytest.mark.parametrize("phase", ["LEADER", "UPLOADED_PACKS", "REPLICAS", "SPILLED_ROWS", "OLD_OBJECTS"])
def test_an_erasure_does_not_wait_for_another(phase):
    assert run_pass(BUCKET=Report([A, B]), **{phase: Report([A])}).ended == (B,)


@pytest.mark.parametrize("phase", ["FIRST_ROUND", "SECOND_ROUND", "FORMER_REPLICAS", "CACHES"])
def test_a_complete_erasure_stays_open_until_an_unreachable_node_has_reported(phase):
    down = {"BUCKET": Report([A, B]), phase: Report(unreachable=[3])}
    state, _, ended = run_pass(**down)
    assert (ended, state.progress.complete) == ((), {A, B})
    assert run_pass(state, REPLICAS=Report([A]), **down).state.progress.complete == {A, B}
    assert not begin_pass(state, (A, B), is_leader=False).progress.complete
    returned = run_pass(state, FORMER_REPLICAS=Report([A, B]))
    assert not returned.ended
    assert not returned.state.progress.complete
    last = run_pass(returned.state)
    assert last.ended == (A, B)
    assert Phase.PURGE not in last.phases
    assert (Phase.CACHES in last.phases) == (phase == "CACHES")


def test_a_missing_run_counts_as_lost_only_if_every_node_has_searched_all_its_files():
    assert run_pass(FIRST_ROUND=Report(has_missing_runs=True)).ended == (A, B)
    for doubt in ({"left": [A, B]}, {"unreachable": [3]}):
        state, phases, ended = run_pass(FIRST_ROUND=Report(has_missing_runs=True, **doubt))
        assert (ended, state.progress.complete, state.progress.awaits_runs) == ((), set(), True)
        assert Phase.SECOND_ROUND not in phases


def test_a_blocked_pass_still_has_runs_rewritten_and_stale_data_deleted_but_purges_nothing():
    blocked = {"BUCKET": Report([A, B]), "REPLICAS": Report([A, B]), "FIRST_ROUND": Report([A, B], dirty_runs=[RUN])}
    assert run_pass(**blocked).phases[-6:] == [
        Phase.FIRST_ROUND,
        Phase.REWRITE_RUNS,
        Phase.FORMER_REPLICAS,
        Phase.SPILLED_ROWS,
        Phase.DELETED_TOPICS,
        Phase.PLACEMENT,
    ]


def test_a_clean_run_is_searched_after_its_eviction_only_for_a_new_erasure():
    evicted = Report(uploaded_runs=frozenset([RUN]))
    state = run_pass(erasures=(A,), FIRST_ROUND=replace(evicted, clean_runs=[RUN]), SECOND_ROUND=evicted).state
    assert Phase.UPLOADED_RUNS not in run_pass(state, (A,), FIRST_ROUND=evicted).phases
    assert Phase.UPLOADED_RUNS in run_pass(state, (A, B), FIRST_ROUND=evicted).phases


def test_a_replica_has_no_report_on_a_new_erasure_until_it_has_visited_all_its_files():
    state = begin_pass(run_pass(erasures=(A,)).state, (A, B), is_leader=False)
    while state.phase is not Phase.END_SPLIT:
        assert state.progress.residue is None
        state = advance(state, Report([B] if state.phase is Phase.PACKS else []))
    assert state.progress.residue == {(B, ResidueLocation.PACK)}
