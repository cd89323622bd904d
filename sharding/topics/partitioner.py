"""The key partitioner (murmur2), compatible with Kafka's Java producer, for single keys and in bulk. Does no I/O.

`partition_by_crc32` is the default of librdkafka, which differs.
"""

import zlib
from collections.abc import Callable, Iterable, Mapping
from typing import Final

import numpy as np
from numpy.typing import NDArray

_SEED: Final = 0x9747B28C
_M: Final = 0x5BD1E995
_MASK: Final = 0xFFFFFFFF
# The number of equally long keys from which vectorized hashing is faster.
VECTORIZE_MIN_KEYS: Final = 16


def murmur2(key: bytes) -> int:
    """Return the unsigned 32-bit hash. Kafka's default partitioner uses `toPositive(murmur2(key)) % partitions`."""
    length = len(key)
    h = (_SEED ^ length) & _MASK
    aligned_length = length & ~3
    for i in range(0, aligned_length, 4):
        k = int.from_bytes(key[i : i + 4], "little") * _M & _MASK
        k = (k ^ k >> 24) * _M & _MASK
        h = (h * _M & _MASK) ^ k
    if aligned_length < length:
        h = (h ^ int.from_bytes(key[aligned_length:], "little")) * _M & _MASK
    h = (h ^ h >> 13) * _M & _MASK
    return h ^ h >> 15


def partition_for_key(key: bytes, partition_count: int) -> int:
    return (murmur2(key) & 0x7FFFFFFF) % partition_count


def partition_by_crc32(key: bytes, partition_count: int) -> int:
    return zlib.crc32(key) % partition_count


Partitioner = Callable[[bytes, int], int]
"""Returns the partition of a key, given the number of partitions."""
PARTITIONERS: Final[Mapping[str, Partitioner]] = {"murmur2": partition_for_key, "crc32": partition_by_crc32}
DEFAULT_PARTITIONER: Final = "murmur2"


def partition_keys(
    keys: Iterable[bytes], partition_count: int, partitioner: str = DEFAULT_PARTITIONER
) -> dict[bytes, int]:
    """Return the partition of each key. With murmur2, keys of equal length are hashed together with NumPy."""
    if partitioner != "murmur2":
        return {key: PARTITIONERS[partitioner](key, partition_count) for key in keys}
    by_length: dict[int, list[bytes]] = {}
    for key in keys:
        by_length.setdefault(len(key), []).append(key)
    found: dict[bytes, int] = {}
    for length, group in by_length.items():
        if len(group) < VECTORIZE_MIN_KEYS:
            found.update((key, partition_for_key(key, partition_count)) for key in group)
        else:
            found.update(
                zip(group, ((_murmur2_many(group, length) & 0x7FFFFFFF) % partition_count).tolist(), strict=True)
            )
    return found


def _murmur2_many(keys: list[bytes], length: int) -> NDArray[np.uint32]:
    """Compute `murmur2` for many keys of the same length."""
    padding, m = bytes(-length % 4), np.uint32(_M)
    words = np.frombuffer(padding.join(keys) + padding, "<u4").reshape(len(keys), -(-length // 4))
    h = np.full(len(keys), _SEED ^ length, np.uint32)
    for column in range(length // 4):
        h = _mix_words(h, words[:, column])
    if padding:
        h = (h ^ words[:, -1]) * m
    h = (h ^ h >> 13) * m
    return (h ^ h >> 15).astype(np.uint32)


def _mix_words(hashes: NDArray[np.uint32], words: NDArray[np.uint32]) -> NDArray[np.uint32]:
    k = words * np.uint32(_M)
    return (hashes * np.uint32(_M)) ^ ((k ^ k >> 24) * np.uint32(_M))
