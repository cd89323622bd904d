"""Fixed edge sync histories. Replay one with `simulate_sync(seed, echo=print, **plan.to_fields())`."""

import os
import subprocess
import sys

import pytest

from tests.simulation.ledger import ROOT
from tests.simulation.search import search_for_events
from tests.simulation.sync.plan import SHORT_HOLD_MS, EdgePlan, Plan
from tests.simulation.sync.story import simulate_sync
from tests.support.tiers import sampled

# The plan of a history, and what must have happened in it.
HISTORIES = {
    "faults": (
        Plan(
            edges=(EdgePlan(partitions=2, cleanup="retention"), EdgePlan(has_transactions=True)),
            partitions=2,
            edge_faults=("power cut",),
            link_unreliability=0.15,
            aimed_power_cuts="cloud",
        ),
        ["power cut", "power cuts of the cloud in a delivery", "responses lost", "records within the hold"],
    ),
    "copies": (
        Plan(edges=(EdgePlan(copy="clone"), EdgePlan(copy="image"))),
        ["devices cloned", "images restored", "channels diverged"],
    ),
    "metered": (
        Plan(edges=(EdgePlan(partitions=3, is_metered=True),), link_unreliability=0.15, restores_cloud=True),
        ["combined heartbeats", "records within the hold", "restores of the cloud"],
    ),
    "restore": (Plan(restores_cloud=True), ["restores of the cloud"]),
    "dead source": (
        Plan(
            edges=(EdgePlan(odd_records=("future", "large")), EdgePlan(has_filter=True, odd_records=("large",))),
            hold_ms=SHORT_HOLD_MS,
            has_dead_source=True,
        ),
        ["watermarks that passed a dead source", "late events", "gaps: skipped", "final queries with rows"],
    ),
}


@pytest.mark.parametrize("name", sampled(HISTORIES, quick_count=2))
def test_a_history_is_clean_and_its_operations_take_effect(name):
    plan, expected = HISTORIES[name]
    search_for_events(simulate_sync, expected, **plan.to_fields())


@pytest.mark.evidence
@pytest.mark.parametrize("seed", range(20))
def test_a_random_history_is_clean(seed):
    """Replay with `make simulate SYNC=1 SEED=…`."""
    assert simulate_sync(seed).problems == []


@pytest.mark.evidence
def test_a_seed_gives_the_same_trace_in_another_process():
    program = "from tests.simulation.sync.story import simulate_sync; print(simulate_sync(1).digest)"
    environment = {**os.environ, "PYTHONHASHSEED": "4242", "PYTHONPATH": str(ROOT)}
    printed = subprocess.check_output([sys.executable, "-c", program], cwd=ROOT, env=environment, text=True)
    assert printed.strip() == simulate_sync(1).digest
