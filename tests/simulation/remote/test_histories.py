"""Fixed histories with an object store. Replay one with `RemoteScenario.simulate(seed, echo=print, **plan)`."""

import pytest

from tests.simulation.remote.bucket import FAULTS
from tests.simulation.remote.plan import MINIMAL_PLAN
from tests.simulation.remote.story import RemoteScenario
from tests.simulation.search import search_for_events
from tests.support.tiers import sampled

pytestmark = pytest.mark.timeout(600)

# What the plan of a history adds to the smallest one, and what must have happened in it.
HISTORIES = {
    "faults": (
        {"bucket_faults": tuple(FAULTS), "faults": {"kill": 1.0}, "has_transactions": True, "has_table": True},
        ["kill", "splits evicted", "offsets evicted", "reads of evicted data", "table updates", "objects deleted"],
    ),
    "removals": (
        {"removals": ("erase", "delete_records"), "operations": ("toggle_storage",), "seconds": 5.0},
        ["erasures", "DeleteRecords", "remote storage disabled", "objects deleted"],
    ),
    "copy": ({"copy": "twin", "seconds": 1.0}, ["copies that found a conflict"]),
}


@pytest.mark.parametrize("name", sampled(HISTORIES, quick_count=1))
def test_a_history_is_clean_and_its_operations_take_effect(name):
    plan, expected = HISTORIES[name]
    search_for_events(RemoteScenario.simulate, expected, **MINIMAL_PLAN | plan)


@pytest.mark.evidence
def test_a_seed_gives_the_same_trace_again():
    plan, _ = HISTORIES["faults"]
    first, second = (RemoteScenario.simulate(1, **MINIMAL_PLAN | plan) for _ in range(2))
    assert first.digest == second.digest
