"""Fixed histories of materialized views. Replay one with `scenario.simulate(seed, echo=print, **plan)`."""

import pytest

from tests.simulation.materialized.mutants import MATERIALIZED_MUTANTS, QUIET
from tests.simulation.materialized.schedules import BackupDuringSteps, ErasureDuringStep, LongRevocation
from tests.simulation.materialized.story import MaterializedScenario
from tests.simulation.mutants import search_for_bug

pytestmark = pytest.mark.timeout(600)

# The scenario, its seed, the fixed fields of its plan, and what must have happened in it.
HISTORIES = {
    "spread source": (MaterializedScenario, 4, {}, ["histories with a spread source", "OR REPLACE", "stragglers"]),
    "erasure": (ErasureDuringStep, 0, QUIET | {"views": ("filtered", "filtered_originals")}, ["erasures"]),
    "retention": (
        LongRevocation,
        0,
        QUIET | {"views": ("sums", "pairs"), "operations": ("revoke",), "has_retention": True},
        ["steps that skipped expired events", "stragglers missed"],
    ),
    "restore": (BackupDuringSteps, 0, QUIET | {"views": ("keyed_sums", "sums_of_sums")}, ["restores"]),
}


@pytest.mark.parametrize("name", HISTORIES)
def test_a_history_is_clean_and_its_operations_take_effect(name):
    scenario, seed, plan, expected = HISTORIES[name]
    outcome = scenario.simulate(seed, **plan)
    assert outcome.problems == []
    assert [operation for operation in (*expected, "rows checked") if not outcome.counts[operation]] == []


@pytest.mark.evidence
@pytest.mark.parametrize("mutant", MATERIALIZED_MUTANTS, ids=lambda mutant: mutant.name)
def test_a_planted_bug_is_found_in_a_history_that_is_clean_without_it(mutant):
    found = search_for_bug(mutant)
    assert found is not None, f"not found in {mutant.seeds_max} seeds"
    assert mutant.run(found[1].seed, **mutant.fixed).problems == []


@pytest.mark.evidence
@pytest.mark.parametrize("seed", [6, 8])
def test_a_seed_gives_the_same_trace_again(seed):
    assert MaterializedScenario.simulate(seed).digest == MaterializedScenario.simulate(seed).digest
