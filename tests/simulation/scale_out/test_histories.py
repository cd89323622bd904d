"""Fixed scale-out histories. Replay one with `simulate_scale_out(seed, echo=print, **plan)`."""

import os
import subprocess
import sys

import pytest

from tests.simulation.ledger import ROOT
from tests.simulation.scale_out.schedules import MINIMAL_PLAN, RetiredOnlyReplica, SurvivorWithoutLastTick
from tests.simulation.scale_out.story import simulate_scale_out
from tests.simulation.search import search_for_events

pytestmark = pytest.mark.timeout(600)

SHORT_PLAN = MINIMAL_PLAN | {"nodes": 4, "changes": ("join",), "seconds": 1.5, "divides_queries": True}


def test_every_node_answers_while_one_joins():
    expected = ["joins", "linearizable queries on a node with some or no shards"]
    search_for_events(simulate_scale_out, expected, **SHORT_PLAN)


@pytest.mark.evidence
def test_every_node_answers_during_a_rolling_upgrade():
    search_for_events(simulate_scale_out, ["upgrades"], **SHORT_PLAN | {"nodes": 3, "changes": ("upgrade",)})


@pytest.mark.evidence
# In 34, a node is unregistered during peer discovery. In 61, a shard changes its leader during an erasure of runs.
@pytest.mark.parametrize("seed", [*range(6), 34, 61])
def test_a_random_history_is_clean(seed):
    """Replay with `make simulate SCALE_OUT=1 SEED=…`."""
    outcome = simulate_scale_out(seed)
    assert outcome.problems == []
    assert outcome.metrics["query results checked"] > 0


@pytest.mark.evidence
@pytest.mark.parametrize(
    ("schedule", "fixed"),
    [(RetiredOnlyReplica, {}), (SurvivorWithoutLastTick, {}), (SurvivorWithoutLastTick, {"divides_queries": True})],
)
def test_a_schedule_is_survived(schedule, fixed):
    outcome = schedule.simulate(0, **fixed)
    assert outcome.problems == []
    assert outcome.counts["schedules arranged"] == 1


@pytest.mark.evidence
def test_a_seed_gives_the_same_trace_in_another_process():
    program = (
        "from tests.simulation.scale_out.story import simulate_scale_out; "
        f"print(simulate_scale_out(1, **{SHORT_PLAN}).digest)"
    )
    environment = {**os.environ, "PYTHONHASHSEED": "4242", "PYTHONPATH": str(ROOT)}
    printed = subprocess.check_output([sys.executable, "-c", program], cwd=ROOT, env=environment, text=True)
    assert printed.strip() == simulate_scale_out(1, **SHORT_PLAN).digest
