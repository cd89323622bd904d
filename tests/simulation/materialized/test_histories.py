"""Fixed histories of materialized views. Replay one with `scenario.simulate(seed, echo=print, **plan)`."""

import pytest

from tests.simulation.materialized.corrections import Corrections
from tests.simulation.materialized.mutants import QUIET
from tests.simulation.materialized.schedules import BackupDuringSteps, ErasureDuringStep, LongRevocation
from tests.simulation.materialized.story import MaterializedScenario
from tests.simulation.search import search_for_events
from tests.support.tiers import get_size, sampled

pytestmark = pytest.mark.timeout(600)

FIRST_SEED = get_size("FIRST", 1)
SPREAD = QUIET | {
    "nodes": 4,
    "partitions": 2,
    "is_spread": True,
    "views": ("keyed_sums", "originals"),
    "operations": ("revoke", "replace"),
    "delay_ms": 300,
    "backfill_s": 1.5,
    "log_keep_bytes": 1 << 20,
    "has_transactions": True,
}
FAILOVER = QUIET | {
    "nodes": 3,
    "partitions": 2,
    "seconds": 3.0,
    "backfill_s": 0.5,
    "views": ("rated", "rated_sums"),
    "operations": ("replace",),
    "faults": {"kill": 2.0},
    "query_s": 0.005,
    "has_large_windows": True,
}
# The scenario, the fixed fields of its plan, and what must have happened in it.
HISTORIES = {
    "spread source": (MaterializedScenario, SPREAD, ["histories with a spread source", "OR REPLACE", "stragglers"]),
    "erasure": (ErasureDuringStep, QUIET | {"views": ("filtered", "filtered_originals")}, ["erasures"]),
    "retention": (
        LongRevocation,
        QUIET | {"views": ("sums", "pairs"), "operations": ("revoke",), "has_retention": True},
        ["steps that skipped expired events", "stragglers missed"],
    ),
    "restore": (BackupDuringSteps, QUIET | {"views": ("keyed_sums", "sums_of_sums")}, ["restores"]),
    "corrections": (
        Corrections,
        QUIET | {"views": ("keyed_sums", "sums_of_sums")},
        ["deleted events and rows", "refreshes", "marked views"],
    ),
}


@pytest.mark.parametrize("name", sampled(HISTORIES, quick_count=2))
def test_a_history_is_clean_and_its_operations_take_effect(name):
    scenario, plan, expected = HISTORIES[name]
    search_for_events(scenario.simulate, [*expected, "rows checked"], **plan)


@pytest.mark.evidence
@pytest.mark.parametrize("seed", [6, 7, 8])
def test_a_seed_gives_the_same_trace_again(seed):
    assert MaterializedScenario.simulate(seed).digest == MaterializedScenario.simulate(seed).digest


@pytest.mark.evidence
def test_lookups_replacements_and_large_windows_survive_failovers():
    events = [
        "rows with an updated lookup",
        "rows with an added column",
        "parts of a millisecond",
        "compressed batches of steps",
        "kill during the commit of a step",
    ]
    search_for_events(MaterializedScenario.simulate, events, **FAILOVER)


@pytest.mark.evidence
@pytest.mark.parametrize("seed", range(1, 13))
def test_random_deletions_and_refreshes_leave_no_wrong_row_without_a_warning(seed):
    assert Corrections.simulate(seed).problems == []


HOPPING_PLANS = [
    {"views": ("hops", "tops_of_hops"), "operations": ("revoke", "replace", "move", "seal")},
    {"views": ("hops", "tops"), "operations": ("replace", "backup")},
    {"views": ("hops",), "operations": ("erase", "revoke")},
]


@pytest.mark.evidence
@pytest.mark.parametrize("scenario", [MaterializedScenario, Corrections])
@pytest.mark.parametrize("seed", range(FIRST_SEED, FIRST_SEED + get_size("SEEDS", 6)))
def test_hopping_and_ranking_views_survive_kills(scenario, seed):
    plan = HOPPING_PLANS[seed % len(HOPPING_PLANS)]
    assert scenario.simulate(seed, faults={"kill": 2.0}, **plan).problems == []
