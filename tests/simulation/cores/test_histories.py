"""Seeded simulation of one to five Raft cores: no committed entry is lost under faults, and the members converge."""

import os
import subprocess
import sys

import pytest

from tests.simulation.cores.engines import ENGINES, Engine
from tests.simulation.cores.faults import FAULTS, THEMES
from tests.simulation.cores.world import World
from tests.support.tiers import sampled

OTHERS = {name: engine for name, engine in ENGINES.items() if name != "native"}


@pytest.mark.parametrize("block", sampled(range(16), quick_count=1))
def test_histories_with_random_faults_are_clean(block: int) -> None:
    for seed in range(block * 20, block * 20 + 20):
        World(seed).run()


@pytest.mark.parametrize("theme", sorted(THEMES))
@pytest.mark.parametrize("seeds", sampled([range(5), range(5, 40)], quick_count=1), ids=str)
def test_histories_of_each_fault_theme_are_clean(theme: str, seeds: range) -> None:
    for seed in seeds:
        World(seed, theme).run()


@pytest.mark.parametrize("engine", OTHERS.values(), ids=OTHERS)
@pytest.mark.parametrize("seeds", sampled([range(8), range(8, 160)], quick_count=1), ids=str)
def test_histories_are_clean_with_pysyncobj(seeds: range, engine: Engine) -> None:
    counts = [World(seed, None, engine).run().counts for seed in seeds]
    assert sum(count["acknowledged"] for count in counts) > 25 * len(seeds), "too few entries were acknowledged"


@pytest.mark.parametrize("engine", OTHERS.values(), ids=OTHERS)
@pytest.mark.parametrize("theme", sorted(THEMES))
@pytest.mark.parametrize("seeds", sampled([range(1), range(1, 15)], quick_count=1), ids=str)
def test_histories_of_each_fault_theme_are_clean_with_pysyncobj(theme: str, engine: Engine, seeds: range) -> None:
    for seed in seeds:
        World(seed, theme, engine).run()


def test_every_fault_and_recovery_path_is_exercised() -> None:
    missing = {*FAULTS, "acknowledged", "reads", "elections", "installed", "healed", "lost", "duplicated"}
    for seed in range(250):
        missing -= {name for name, count in World(seed).run().counts.items() if count > 0}
        if not missing:
            break
    assert not missing


@pytest.mark.parametrize("engine", ENGINES.values(), ids=ENGINES)
@pytest.mark.parametrize("seeds", sampled([range(3), range(3, 20)], quick_count=1), ids=str)
def test_a_seed_always_gives_the_same_history(engine: Engine, seeds: range) -> None:
    traces = [World(seed, None, engine).run().trace for seed in seeds]
    assert traces == [World(seed, None, engine).run().trace for seed in seeds]
    assert len(set(traces)) == len(seeds)


@pytest.mark.parametrize("seed_count", sampled([3, 12], quick_count=1))
def test_a_history_does_not_depend_on_the_hashing_of_strings(seed_count: int) -> None:
    program = (
        "from tests.simulation.cores.world import World; from tests.simulation.cores.engines import NATIVE, mixed; "
        f"print([World(seed, None, engine).run().trace for engine in (NATIVE, mixed) for seed in range({seed_count})])"
    )
    outputs = {
        subprocess.run(
            [sys.executable, "-c", program],
            env={**os.environ, "PYTHONHASHSEED": hash_seed, "PYTHONPATH": "."},
            check=True,
            capture_output=True,
        ).stdout
        for hash_seed in ("1", "2")
    }
    assert len(outputs) == 1
