"""The limits of the expiring cache."""

from sharding.runtime.expiring_cache import ExpiringCache


async def test_the_oldest_values_make_room_by_size_and_the_newest_is_always_kept() -> None:
    cache = ExpiringCache[str](10, 60.0, bytes_max=100)
    for key, size_bytes, kept in (("a", 60, "a"), ("b", 40, "ab"), ("c", 10, "bc"), ("d", 500, "d"), ("e", 1, "e")):
        cache.put(key, key, size_bytes)
        assert "".join(filter(None, map(cache.get, "abcde"))) == kept
    cache.clear()
