"""Caches that share one budget."""

import random
from weakref import ref

import pytest

from store.limits.lru_cache import BytesCache
from store.limits.scan_resistant_cache import ScanResistantCache
from store.limits.shared_budget import SharedBudget

BUDGET = 64_000


def share(*weights):
    budget, caches = SharedBudget(BUDGET), [ScanResistantCache(BUDGET), *(BytesCache(BUDGET) for _ in weights[1:])]
    for cache, weight in zip(caches, weights, strict=True):
        budget.add(cache, weight)
    return budget, caches


def fill(cache):
    for _ in range(1_000):
        cache.put(object(), "", 100)


@pytest.mark.parametrize("order", [(0, 1, 2), (2, 1, 0), (1, 0, 2)])
def test_the_caches_in_use_divide_the_whole_budget_by_weight(order):
    _budget, caches = share(*(weights := (6, 3, 1)))
    for count in (1, 2, 3):
        fill(caches[order[count - 1]])
        total = sum(weights[at] for at in order[:count])
        for at in order[:count]:
            assert caches[at].size_bytes == pytest.approx(BUDGET * weights[at] / total, abs=BUDGET / 32)
    for at in order[1:]:
        caches[at].remove_if(lambda _: True)
    fill(caches[order[0]])
    assert caches[order[0]].size_bytes > 0.95 * BUDGET


def test_a_cache_keeps_its_own_limit():
    budget, _ = share(1)
    budget.add(small := BytesCache(1_000))
    fill(small)
    assert small.size_bytes == 1_000


def test_the_caches_never_exceed_a_changing_budget():
    rng, (budget, caches), limit = random.Random(1), share(6, 3, 1, 1), BUDGET
    for key in range(5_000):
        if rng.random() < 0.005:
            budget.limit(limit := rng.choice((0, BUDGET // 4, BUDGET, BUDGET)))
        rng.choice(caches).put(key, "", int(2 ** rng.uniform(1, 15)))
        assert budget.size_bytes <= limit


def test_a_discarded_budget_frees_its_caches_at_once():
    budget, caches = share(1, 1)
    find = ref(caches[0])
    del budget, caches
    assert find() is None
