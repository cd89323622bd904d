"""Stored keys show the partitioners that have placed them, and no others."""

import zlib
from collections import Counter
from random import Random

import pytest
from aiokafka.partitioner import murmur2

from sharding.topics.hash_counts import count_hashes, list_used_partitioners

KEYS = [f"meter-{number}".encode() for number in range(400)]


def by_java(key: bytes, partition_count: int) -> int:
    return (murmur2(key) & 0x7FFFFFFF) % partition_count


def by_librdkafka(key: bytes, partition_count: int) -> int:
    return zlib.crc32(key) % partition_count


def find_used(places: list[tuple[bytes, int]], partition_count: int) -> list[str]:
    counts = Counter[str]()
    for key, index in places:
        counts.update(count_hashes([key], index, partition_count))
    return list_used_partitioners(counts, partition_count)


@pytest.mark.parametrize("partition_count", [2, 3, 6, 50])
def test_each_hash_is_recognized_alone_and_beside_the_other(partition_count: int) -> None:
    java = [(key, by_java(key, partition_count)) for key in KEYS]
    librdkafka = [(key, by_librdkafka(key, partition_count)) for key in KEYS]
    assert find_used(java, partition_count) == ["murmur2"]
    assert find_used(librdkafka, partition_count) == ["crc32"]
    assert find_used(librdkafka + java[:8], partition_count) == ["murmur2", "crc32"]


def test_keys_on_which_both_hashes_agree_prove_nothing() -> None:
    agreeing = [(key, by_java(key, 3)) for key in KEYS if by_java(key, 3) == by_librdkafka(key, 3)]
    assert agreeing
    assert find_used(agreeing, 3) == []


@pytest.mark.parametrize("partition_count", [2, 3, 6, 50])
def test_keys_that_fit_a_hash_by_chance_do_not_count(partition_count: int) -> None:
    random = Random(partition_count)
    others = [(key, random.randrange(partition_count)) for key in KEYS]
    assert find_used(others, partition_count) == []
    librdkafka = [(key, by_librdkafka(key, partition_count)) for key in KEYS]
    assert find_used(librdkafka + others[:100], partition_count) == ["crc32"]


def test_a_hash_is_recognized_after_partitions_were_added() -> None:
    assert find_used([(key, by_librdkafka(key, 4)) for key in KEYS], 8) == ["crc32"]
