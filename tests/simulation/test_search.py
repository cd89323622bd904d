"""A search skips histories that lack what it wants, and never one that has failed."""

import asyncio
from collections import Counter

import pytest

from tests.simulation.engines import ENGINES
from tests.simulation.options import draw_options
from tests.simulation.run import Outcome, Scenario, run_scenario
from tests.simulation.search import search_for_events, search_for_problem


def make_outcome(seed, problems=(), **counts):
    return Outcome(seed, "seeded", None, "", [*problems], Counter(counts), 0.0, 0.0, 0)


def test_a_search_ends_at_the_first_history_that_has_all_events():
    found = search_for_events(lambda seed: make_outcome(seed, kills=seed % 2, moves=seed // 2), ["kills", "moves"], 0)
    assert found.seed == 3


def test_a_failed_history_ends_a_search_although_the_next_one_would_pass():
    with pytest.raises(AssertionError, match=r"seed 0.*lost record"):
        search_for_events(lambda seed: make_outcome(seed, [] if seed else ["lost record"], kills=seed), ["kills"], 0)


def test_a_search_names_the_event_that_never_occurs():
    with pytest.raises(AssertionError, match="moves"):
        search_for_events(lambda seed: make_outcome(seed, kills=1), ["kills", "moves"])


def test_only_the_expected_problem_counts_as_finding_a_bug():
    def simulate(seed):
        return make_outcome(seed, ["lost record" if seed == 2 else "no leader"])

    assert search_for_problem(simulate, "lost").seed == 2
    assert search_for_problem(simulate, "duplicate") is None


@pytest.mark.parametrize("engine", ENGINES)
def test_a_history_ends_at_the_problem_that_is_searched_for(engine):
    class ThreeProblems(Scenario):
        async def run(self):
            for problem in "no leader", "lost record", "duplicate":
                self.world.report_problem(problem)
                await asyncio.sleep(1)

    found = search_for_problem(lambda seed: run_scenario(ThreeProblems, seed, engine, draw_options(seed), None), "lost")
    assert [one.partition(": ")[2] for one in found.problems] == ["lost record", "no leader"]
