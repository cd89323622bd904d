"""The Raft core simulator finds planted bugs."""

import pytest

from tests.simulation.cores.mutants import Mutant
from tests.simulation.cores.pysyncobj_mutants import MUTANTS


@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_a_planted_bug_is_found(mutant: Mutant) -> None:
    assert mutant.find_failure() is not None
