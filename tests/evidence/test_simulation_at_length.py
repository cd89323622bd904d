"""A range of seeds of each kind of simulated history has no problems."""

import pytest

from tests.simulation.__main__ import KINDS
from tests.simulation.engines import ENGINES
from tests.support.tiers import get_size

# The tests of tests/simulation use lower seeds.
FIRST = get_size("FIRST", 100)


def list_engines(kind):
    engine = get_size("ENGINE", "both" if kind == "nodes" else "seeded")
    return sorted(ENGINES) if engine == "both" else [engine]


@pytest.mark.evidence
@pytest.mark.timeout(600)
@pytest.mark.parametrize("seed", range(FIRST, FIRST + get_size("SEEDS", 10)))
@pytest.mark.parametrize(
    ("kind", "engine"),
    [(kind, engine) for kind in get_size("KINDS", ",".join(KINDS)).split(",") for engine in list_engines(kind)],
)
def test_a_history_is_clean(request, kind, engine, seed):
    outcome = KINDS[kind].simulate(seed, engine)
    flag = "" if kind == "nodes" else f" --{kind}"
    assert outcome.is_clean, (
        f"{outcome.problems}\nReplay: python -m tests.simulation{flag} --seed {seed} --engine {engine}"
    )
    request.node.user_properties += [(str(name), int(count)) for name, count in outcome.counts.items()]
