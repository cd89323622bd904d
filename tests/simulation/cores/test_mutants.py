"""The Raft core simulator finds planted bugs."""

import pytest

from tests.simulation.cores.mutants import Mutant
from tests.simulation.cores.pysyncobj_mutants import MUTANTS

# A scripted attack is cheap. Of the bugs that need a search, `make evidence` tests all but these.
QUICK_SEARCHES = {
    "acknowledges_before_the_fsync",
    "votes_twice_in_a_term",
    "votes_for_a_shorter_log",
    "truncates_always",
}
CASES = [
    pytest.param(
        mutant, id=mutant.name, marks=() if mutant.attack or mutant.name in QUICK_SEARCHES else pytest.mark.evidence
    )
    for mutant in MUTANTS
]


@pytest.mark.parametrize("mutant", CASES)
def test_a_planted_bug_is_found(mutant: Mutant) -> None:
    assert mutant.find_failure() is not None
