"""Whole-node simulation with fixed seeds on both engines, and determinism of histories across processes."""

import os
import subprocess
import sys
from dataclasses import asdict
from pathlib import Path

import pytest

from tests.simulation.engines import ENGINES
from tests.simulation.options import draw_options
from tests.simulation.run import HASHED_TYPES, deterministic_hashes, simulate
from tests.simulation.search import search_for_events
from tests.support.short_paths import count_short_paths
from tests.support.tiers import sampled

ROOT = Path(__file__).parent.parent.parent
SEEDS = range(20)
STREAM_SEED = 5  # Only this seed has streams, because they are the most expensive part.
# The options of these seeds cover joins, moves, upgrades, recreated topics, packs, transactions and streams.
QUICK_SEEDS = {"seeded": (0, 1, STREAM_SEED), "trio": (1,)}
# These seeds draw the highest load, which would make them several times as expensive as the others.
LIGHTER_LOADS = {
    4: {"producers": 1, "transactors": 1, "produce_s": 0.1},
    STREAM_SEED: {"committers": 0, "partitions": 2, "produce_s": 0.1},
}
HISTORIES = [
    pytest.param(seed, engine, marks=() if seed in QUICK_SEEDS[engine] else pytest.mark.evidence)
    for seed in SEEDS
    for engine in sorted(ENGINES)
]
PRINT_DIGESTS = (
    "import gc, sys; gc.disable(); from tests.simulation.run import simulate; "
    "print(*(simulate(3, sys.argv[1], seconds=1.5, has_streams=True).digest for _ in range(int(sys.argv[2]))))"
)


@pytest.mark.parametrize(("seed", "engine"), HISTORIES)
def test_a_history_is_clean(seed: int, engine: str, monkeypatch) -> None:
    """Faults may prevent all progress. The search then continues with the same options."""
    counts = count_short_paths(monkeypatch)
    options = draw_options(seed, seconds=2.0, has_streams=seed == STREAM_SEED, **LIGHTER_LOADS.get(seed, {}))
    expected = ["records acknowledged", "merges"] if options.has_streams else ["records acknowledged"]
    outcome = search_for_events(simulate, expected, seed, engine=engine, **asdict(options))
    assert outcome.seed < seed + 8, "most histories make no progress"
    if seed == 0:
        assert counts["try_append", True]
        assert counts["read_tail", True]


@pytest.mark.parametrize("engine", sampled(sorted(ENGINES), quick_count=1))
def test_a_seed_gives_the_same_trace_in_every_process(engine: str) -> None:
    """The history queries a stream, so the first one in a process imports modules lazily."""
    first, later = _run_histories(engine, count=2, hash_seed="1")
    assert first == later, "the trace depends on earlier histories"
    assert _run_histories(engine, count=1, hash_seed="4242") == [first], "the trace depends on PYTHONHASHSEED"


@pytest.mark.parametrize("kind", HASHED_TYPES)
def test_set_order_does_not_depend_on_memory_addresses(kind: type) -> None:
    objects = [object.__new__(kind) for _ in range(50)]
    for order in (objects, objects[::-1]):
        with deterministic_hashes(HASHED_TYPES):
            assert [*{*order}] == order


def test_engines_and_seeds_give_different_histories() -> None:
    digests = {
        simulate(seed, engine, seconds=0.3, nodes=1, has_streams=False).digest for seed in (1, 2) for engine in ENGINES
    }
    assert len(digests) == 4


def _run_histories(engine: str, *, count: int, hash_seed: str) -> list[str]:
    """Run the same history `count` times in a new process, and return the digests."""
    done = subprocess.run(
        [sys.executable, "-c", PRINT_DIGESTS, engine, str(count)],
        cwd=ROOT,
        env={**os.environ, "PYTHONHASHSEED": hash_seed, "PYTHONPATH": str(ROOT)},
        capture_output=True,
        text=True,
        check=True,
    )
    return done.stdout.split()
