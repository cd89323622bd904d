"""The planted bugs of every kind of history are found."""

import pytest

from tests.simulation.__main__ import KINDS
from tests.simulation.mutants import Mutant, search_for_bug

pytestmark = [pytest.mark.evidence, pytest.mark.timeout(3600)]

MUTANTS = [pytest.param(one, id=f"{name}: {one.name}") for name, kind in KINDS.items() for one in kind.mutants]


@pytest.mark.parametrize("mutant", MUTANTS)
def test_a_planted_bug_is_found_in_a_history_that_is_clean_without_it(mutant: Mutant) -> None:
    found = search_for_bug(mutant)
    assert found is not None
    assert mutant.run(found.seed, **mutant.fixed).problems == []
    print(f"\n{mutant.name}: seed {found.seed}: {found.problems[0]}")
