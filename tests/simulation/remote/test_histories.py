"""Fixed histories with an object store. Replay one with `RemoteScenario.simulate(seed, echo=print, **plan)`."""

from collections import Counter

import pytest

from tests.simulation.mutants import search_for_bug
from tests.simulation.remote.bucket import FAULTS
from tests.simulation.remote.mutants import REMOTE_MUTANTS
from tests.simulation.remote.plan import MINIMAL_PLAN
from tests.simulation.remote.story import RemoteScenario

pytestmark = pytest.mark.timeout(600)

# The seed, what its plan adds to the smallest one, and what must have happened in it.
HISTORIES = {
    "faults": (
        1,
        {"bucket_faults": tuple(FAULTS), "faults": {"kill": 1.0}, "has_transactions": True, "has_table": True},
        ["kill", "splits evicted", "offsets evicted", "reads of evicted data", "table updates", "objects deleted"],
    ),
    "removals": (
        0,
        {"removals": ("erase", "delete_records"), "operations": ("toggle_storage",), "seconds": 5.0},
        ["erasures", "DeleteRecords", "remote storage disabled", "objects deleted"],
    ),
    "copy": (0, {"copy": "twin", "seconds": 1.0}, ["copies that found a conflict"]),
}


@pytest.mark.parametrize("name", HISTORIES)
def test_a_history_is_clean_and_its_operations_take_effect(name):
    seed, plan, expected = HISTORIES[name]
    outcome = RemoteScenario.simulate(seed, **MINIMAL_PLAN | plan)
    assert outcome.problems == []
    happened = outcome.counts + Counter(outcome.metrics)
    assert [operation for operation in expected if not happened[operation]] == []


@pytest.mark.evidence
@pytest.mark.parametrize("mutant", REMOTE_MUTANTS, ids=lambda mutant: mutant.name)
def test_a_planted_bug_is_found_in_a_history_that_is_clean_without_it(mutant):
    found = search_for_bug(mutant)
    assert found is not None, f"not found in {mutant.seeds_max} seeds"
    assert mutant.run(found[1].seed, **mutant.fixed).problems == []


@pytest.mark.evidence
def test_a_seed_gives_the_same_trace_again():
    _, plan, _ = HISTORIES["faults"]
    first, second = (RemoteScenario.simulate(1, **MINIMAL_PLAN | plan) for _ in range(2))
    assert first.digest == second.digest
