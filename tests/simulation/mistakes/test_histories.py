"""One history of each mistake. Replay one with `scenario.simulate(seed, echo=print, **plan)`."""

import pytest

from tests.simulation.mistakes.clock import SMALL_ERROR_MS, YEAR_MS, WrongClock
from tests.simulation.mistakes.disk import ReturningDisk
from tests.simulation.mistakes.mutants import ONE_NODE
from tests.simulation.mistakes.objects import ReturningObjects
from tests.simulation.mistakes.restores import (
    EdgeRestore,
    RestoreAfterRecreation,
    RestoreThroughLaggingNode,
)
from tests.simulation.mistakes.story import MISTAKES, simulate_mistake
from tests.simulation.search import search_for_events
from tests.support.tiers import sampled

pytestmark = pytest.mark.timeout(600)


class LateDisk(ReturningDisk):
    HASTY_SHARE = 0.0


class LateObjects(ReturningObjects):
    HASTY_SHARE = 0.0


ERASED = ["network partitions", "erasures that ended before the repair"]
TWO_NODES = ONE_NODE | {"nodes": 2, "log_keep_bytes": 1 << 20}
# The scenario, the fixed fields of its plan, and what must have happened in it.
HISTORIES = {
    "disk": (
        LateDisk,
        {"replication_factor": 3, "history_replication": -1, "log_keep_bytes": 2 << 10},
        [*ERASED, "disks that returned"],
    ),
    "objects": (LateObjects, TWO_NODES | {"cache_bytes": 1 << 20}, [*ERASED, "objects that returned"]),
    "cloud": (
        RestoreAfterRecreation,
        {"erases_in_cloud": True, "has_link_outages": True},
        ["topics recreated before their restore", "erasures in the cloud"],
    ),
    "restore through a lagging node": (RestoreThroughLaggingNode, {}, ["restores through a lagging node"]),
    "edge": (
        EdgeRestore,
        {"erases_in_cloud": True, "has_link_outages": False},
        ["restores of an edge", "channels diverged", "erased keys written again"],
    ),
    "large clock error": (
        WrongClock,
        {"error_ms": YEAR_MS, "starts_alone": True, "restarts_again": True, **TWO_NODES},
        ["read-only starts"],
    ),
    "small clock error": (WrongClock, {"error_ms": SMALL_ERROR_MS, **ONE_NODE}, ["watermarks reported as ahead"]),
}


@pytest.mark.parametrize("name", sampled(HISTORIES, quick_count=2))
def test_a_history_is_clean_and_its_operations_take_effect(name):
    scenario, plan, expected = HISTORIES[name]
    search_for_events(scenario.simulate, expected, **plan)


@pytest.mark.evidence
@pytest.mark.parametrize("seed", range(len(MISTAKES)))
def test_a_seed_gives_the_same_trace_again(seed):
    assert simulate_mistake(seed).digest == simulate_mistake(seed).digest
