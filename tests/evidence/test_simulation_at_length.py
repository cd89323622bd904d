"""Long simulation runs: new seeds find no problems, and every planted bug is found within its seed budget."""

import os
import time

import pytest

from tests.simulation.engines import ENGINES
from tests.simulation.lifecycle.mutants import LIFECYCLE_MUTANTS
from tests.simulation.mutants import MUTANTS, Mutant, search_for_bug
from tests.simulation.run import simulate
from tests.simulation.scale_out.mutants import SCALE_OUT_MUTANTS

DURATION_S = float(os.environ.get("SIMULATION_S", "120"))

pytestmark = [pytest.mark.evidence, pytest.mark.timeout(3600)]


@pytest.mark.parametrize("engine", sorted(ENGINES))
def test_new_seeds_are_clean(engine: str) -> None:
    """Run as many seeds as the time allows. `make simulate NEW=1 FOR_S=…` runs longer."""
    first = time.time_ns() // 1_000_000_000
    end_s = time.monotonic() + DURATION_S
    bad: dict[int, object] = {}
    seed = first
    while time.monotonic() < end_s:
        if not (outcome := simulate(seed, engine)).is_clean:
            bad[seed] = outcome.problems
        seed += 1
    print(f"\n{engine}: {seed - first} histories from seed {first}")
    assert bad == {}


@pytest.mark.parametrize("mutant", [*MUTANTS, *LIFECYCLE_MUTANTS, *SCALE_OUT_MUTANTS], ids=lambda mutant: mutant.name)
def test_a_planted_bug_is_found(mutant: Mutant) -> None:
    found = search_for_bug(mutant)
    assert found is not None, f"not found in {mutant.seeds_max} seeds"
    print(f"\n{mutant.name}: seed {found[0]} of {mutant.seeds_max}: {found[1].problems[0]}")
