"""Bounded searches, for tests that need something to happen in a history.

Any change to the product's messages or timing changes the history of every seed, so no test may rely on a chosen seed.
It fixes the plan or uses a schedule, so that most seeds will do, and searches for the first one that does.
"""

import re
from collections import Counter
from collections.abc import Callable, Sequence
from unittest.mock import patch
from zlib import crc32

from .run import Outcome
from .world import World

# A search ends at its first finding, so a high bound costs nothing. An event that occurs in a fifth of all histories is
# missed once in 7,500 searches. A rarer one needs a schedule.
SEEDS_MAX = 40
OUTDATED_PATCH = re.compile("(Type|Attribute|Name)Error: ")


def search_for_events(
    simulate: Callable[..., Outcome], events: Sequence[str], first_seed: int | None = None, **fixed: object
) -> Outcome:
    """Return the first history whose counts and metrics include all events. A problem in any history fails at once."""
    if first_seed is None:
        # Tests start at different seeds, because a seed also decides the catalog's Raft engine and the nodes' speeds.
        first_seed = crc32(" ".join(events).encode()) % SEEDS_MAX
    misses = Counter[str]()
    for seed in range(first_seed, first_seed + SEEDS_MAX):
        outcome = simulate(seed, **fixed)
        assert outcome.is_clean, f"seed {seed} with {fixed}: {outcome.problems}"
        missing = [one for one in events if not (outcome.counts[one] or outcome.metrics.get(one))]
        if not missing:
            return outcome
        misses.update(missing)
    raise AssertionError(f"none of {SEEDS_MAX} histories has all events; histories without each: {dict(misses)}")


def search_for_problem(simulate: Callable[[int], Outcome], rule: str) -> Outcome | None:
    """Return the first history in which a planted bug causes a problem that contains `rule`, which is listed first."""
    for seed in range(SEEDS_MAX):
        with patch.object(World, "wanted_problem", rule):
            outcome = simulate(seed)
        if any(rule in problem for problem in outcome.problems):
            # A patch with an outdated signature would fail every history and prove nothing.
            assert not any(map(OUTDATED_PATCH.search, outcome.problems)), f"outdated patch: {outcome.problems}"
            outcome.problems.sort(key=lambda problem: rule not in problem)
            return outcome
    return None
