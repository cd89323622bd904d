"""The admission policy and the memory accounting of the scan-resistant cache."""

import random
from types import SimpleNamespace

from store.limits.scan_resistant_cache import GHOSTS_MIN, ScanResistantCache

ENTRY_BYTES = 10


def make_cache(entry_count):
    return ScanResistantCache(entry_count * ENTRY_BYTES)


def use(cache, keys):
    """Look up each key, load it after a miss, and return the number of hits."""
    before = cache.hit_count
    for key in keys:
        if cache.get_many([key]) == [None]:
            cache.put(key, f"value {key}", ENTRY_BYTES)
    return cache.hit_count - before


def test_a_check_for_several_keys_sees_both_lists_and_is_not_a_use():
    cache = make_cache(16)
    use(cache, range(16))
    assert cache.contains_all(range(16))
    assert not cache.contains_all([0, 16, 15])
    assert cache.hit_count == 0


def test_a_working_set_that_fits_is_cached_after_its_first_use():
    cache = make_cache(100)
    assert [use(cache, range(100)) for _ in range(2)] == [0, 100]
    assert (cache.hit_count, cache.miss_count) == (100, 100)
    assert cache.get_many([7, -1]) == ["value 7", None]


def test_a_new_working_set_replaces_an_old_one_by_its_second_use():
    cache = make_cache(100)
    for _ in range(5):
        use(cache, range(1_000, 1_100))
    assert [use(cache, range(85)) for _ in range(3)][-1] == 85


def test_a_long_scan_does_not_displace_the_working_set():
    cache = make_cache(100)
    use(cache, range(80))
    # A query may look up a column twice.
    use(cache, [key for key in range(1_000, 5_000) for _ in range(2)])
    assert use(cache, range(80)) == 80


def test_a_small_working_set_that_arrives_in_a_full_cache_survives_a_scan():
    cache = make_cache(100)
    use(cache, range(1_000, 1_100))
    use(cache, [*range(5)] * 3)
    use(cache, range(2_000, 3_000))
    assert use(cache, range(5)) == 5


def test_a_loop_larger_than_the_cache_keeps_getting_hits():
    cache = make_cache(100)
    assert [use(cache, range(250)) for _ in range(5)] == [0, 87, 87, 87, 87]


def test_a_shared_part_counts_once_and_only_while_an_entry_refers_to_it():
    cache, shared = make_cache(100), SimpleNamespace(size_bytes=200)
    cache.put(1, "a", 10, shared)
    shared.size_bytes = 300
    cache.put(2, "b", 10, shared)
    assert cache.size_bytes == 320
    cache.remove_if(lambda key: key == 1)
    assert cache.size_bytes == 310
    cache.remove_if(lambda key: key == 2)
    assert cache.size_bytes == 0


def test_a_scan_with_large_shared_parts_does_not_displace_the_working_set():
    cache = make_cache(100)
    use(cache, range(80))
    for key in range(1_000, 1_100):
        cache.put(key, "codes", 1, SimpleNamespace(size_bytes=(100, 400, 2_000)[key % 3]))
    assert use(cache, range(80)) == 80


def test_the_size_is_exact_and_within_the_capacity_under_any_operations():
    rng, cache = random.Random(3), ScanResistantCache(1_000)
    parts = [None, *(SimpleNamespace(size_bytes=size) for size in (50, 200, 480))]
    sizes = {key: rng.choice((1, 20, 90, 400, 600)) for key in range(60)}
    for _ in range(3_000):
        key, action = rng.randrange(60), rng.random()
        if action < 0.01:
            cache.resize(rng.choice((0, 0.25, 1, 1)))
        elif action < 0.02:
            cache.remove_if(lambda one, key=key: one % 7 == key % 7)
        elif cache.get_many([key]) == [None]:
            cache.put(key, key, sizes[key], parts[key % 4])
        kept = [key for key in sizes if key in cache]
        shared_bytes = sum(parts[number].size_bytes for number in {key % 4 for key in kept} - {0})
        assert cache.size_bytes == sum(sizes[key] for key in kept) + shared_bytes <= cache.bytes_max
    cache.resize(0)
    assert cache.size_bytes == cache._probation_bytes == 0


def test_the_history_of_evicted_keys_is_bounded():
    cache = make_cache(10)
    use(cache, range(3 * GHOSTS_MIN))
    assert len(cache._ghosts) == GHOSTS_MIN
