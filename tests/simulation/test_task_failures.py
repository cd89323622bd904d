"""A history fails when a supervised task raises, although the supervisor keeps the node running."""

import pytest

from raft.tasks import start_service, start_task
from sharding.cluster.replicas.membership import Membership
from tests.simulation.run import simulate


async def fail():
    raise KeyError("planted")


async def fail_with_any_error():
    raise OSError("planted")


@pytest.mark.parametrize(
    "start", [lambda: start_service("service", fail), lambda: start_task("once", fail_with_any_error())]
)
def test_an_exception_in_a_supervised_task_is_a_problem_of_the_history(monkeypatch, start):
    original, started = Membership.start, []

    def start_both(membership):
        original(membership)
        if not started:
            started.append(start())

    monkeypatch.setattr(Membership, "start", start_both)
    outcome = simulate(0, seconds=0.2, nodes=3, is_changing=False, has_upgrades=False, faults={}, has_streams=False)
    assert any("planted" in problem for problem in outcome.problems)
