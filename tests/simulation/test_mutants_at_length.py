"""Every planted bug is found within its seed budget."""

import pytest

from .lifecycle.mutants import LIFECYCLE_MUTANTS
from .mutants import MUTANTS, Mutant, search_for_bug
from .scale_out.mutants import SCALE_OUT_MUTANTS

pytestmark = [pytest.mark.evidence, pytest.mark.timeout(3600)]


@pytest.mark.parametrize("mutant", [*MUTANTS, *LIFECYCLE_MUTANTS, *SCALE_OUT_MUTANTS], ids=lambda mutant: mutant.name)
def test_a_planted_bug_is_found(mutant: Mutant) -> None:
    found = search_for_bug(mutant)
    assert found is not None, f"not found in {mutant.seeds_max} seeds"
    assert mutant.run(found[1].seed, **mutant.fixed).problems == [], "the history also fails without the bug"
    print(f"\n{mutant.name}: seed {found[0]} of {mutant.seeds_max}: {found[1].problems[0]}")
