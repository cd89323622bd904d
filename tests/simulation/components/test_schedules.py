"""Each schedule passes on the product, and finds the bug that is planted in its component."""

from unittest.mock import AsyncMock, patch

import pytest

from gateway.registry.service import RegistryService
from tests.simulation.components import schedules
from tests.simulation.search import search_for_problem
from tests.support.tiers import sampled


async def read_without_catching_up(service: RegistryService, query):
    if not service.log.is_loaded:
        await service.log.catch_up()
    return await query(service.log.state)


# By schedule: what the bug replaces, the replacement, and the problem that must be reported.
BUGS = {
    schedules.FullFollowers: ("sharding.maintenance.disk_budget.has_quorum_space", lambda *_: True, "into the reserve"),
    schedules.TightFollower: ("sharding.maintenance.memory_rules._choose_topics_to_seal", lambda *_: [], "never freed"),
    schedules.RottenPack: ("sharding.maintenance.repair._is_pack_intact", lambda *_: True, "not replaced"),
    schedules.RegistryFailover: (
        "gateway.registry.service.RegistryService.read",
        read_without_catching_up,
        "lacks an acknowledged schema",
    ),
    schedules.LoneFormerLeader: (
        "raft.read_only.ReadOnlyGroup.read_barrier",
        AsyncMock(return_value=0),
        "served as linearizable",
    ),
}
pytestmark = pytest.mark.parametrize("schedule", BUGS)


@pytest.mark.parametrize("seed", sampled([2, 0, 1, 3], quick_count=1))
def test_a_schedule_is_clean(schedule, seed):
    assert schedule.simulate(seed).problems == []


def test_a_schedule_finds_its_planted_bug(schedule):
    target, bug, expected = BUGS[schedule]
    with patch(target, bug):
        assert search_for_problem(schedule.simulate, expected)
