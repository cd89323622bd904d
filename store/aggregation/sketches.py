"""Approximate quantiles and distinct counts, for groups whose values do not fit in memory.

Both sketches are deterministic: the same values in the same batches give the same estimate.
"""

import math
from typing import Final, Self
from zlib import crc32

import msgspec
import numpy as np
from numpy.typing import NDArray

QUANTILE_TAG: Final = b"KLL1"
DISTINCT_TAG: Final = b"HLL1"

# Each level of a quantile sketch holds this fraction of the values of the level above, but at least LEVEL_VALUES_MIN.
LEVEL_RATIO: Final = 2 / 3
LEVEL_VALUES_MIN: Final = 8
# With more levels, the sum of the weights could overflow.
LEVELS_MAX: Final = 48

# A register takes one byte, so this many use the memory of one value.
REGISTERS_PER_VALUE: Final = 8
# The low bits of a hash choose the register. The others give the rank, whatever the number of registers.
INDEX_BITS: Final = 16
RANK_BITS: Final = 64 - INDEX_BITS


class QuantileSketch:
    """A KLL quantile sketch (Karnin, Lang and Liberty, 2016), with a rank error of 0.1% to 1% depending on detail.

    A value in level `i` stands for `2**i` values of the input. A full level passes every second value to the next.
    """

    def __init__(self, detail: int, levels: list[NDArray[np.float64]]) -> None:
        self._detail = detail
        self._levels = levels

    @classmethod
    def of(cls, detail: int) -> Self:
        """Create an empty sketch, whose top level holds about `detail` values."""
        return cls(detail, [np.zeros(0)])

    @classmethod
    def deserialize(cls, data: bytes) -> Self:
        """Restore a sketch from `serialize`. Raises ValueError or msgspec.DecodeError."""
        detail, levels = msgspec.msgpack.decode(_remove_tag(data, QUANTILE_TAG), type=tuple[int, list[bytes]])
        if detail < 1 or not 0 < len(levels) <= LEVELS_MAX:
            raise ValueError("a quantile sketch has an invalid size")
        return cls(detail, [np.frombuffer(level, "<f8") for level in levels])

    def serialize(self) -> bytes:
        levels = [level.astype("<f8", copy=False).tobytes() for level in self._levels]
        return QUANTILE_TAG + msgspec.msgpack.encode((self._detail, levels))

    @property
    def size(self) -> int:
        return sum(map(len, self._levels))

    def add(self, values: NDArray[np.generic]) -> None:
        numbers = values.astype(np.float64, copy=False)
        self._extend(0, numbers[~np.isnan(numbers)])
        self._compact()

    def merge(self, other: Self) -> None:
        for height, level in enumerate(other._levels):
            self._extend(height, level)
        self._compact()

    def coarsen(self, detail: int) -> Self:
        sketch = self.of(detail)
        sketch.merge(self)
        return sketch

    def at(self, rank: float) -> float:
        """Return the smallest kept value with at least this fraction of the input at or below it."""
        if not self.size:
            return math.nan
        values: NDArray[np.float64] = np.concatenate(self._levels)
        weights = np.repeat(1 << np.arange(len(self._levels)), [len(level) for level in self._levels])
        order = np.argsort(values)
        totals = np.cumsum(weights[order])
        position = int(np.searchsorted(totals, rank * float(totals[-1])))
        return float(values[order][position])

    def _extend(self, height: int, values: NDArray[np.float64]) -> None:
        if height == len(self._levels):
            self._levels.append(np.zeros(0))
        self._levels[height] = np.concatenate((self._levels[height], values))

    def _compact(self) -> None:
        """Halve the lowest full level, until all levels together fit."""
        while self.size > sum(self._list_capacities()):
            capacities = self._list_capacities()
            height = next(at for at, level in enumerate(self._levels) if len(level) > capacities[at])
            level = np.sort(self._levels[height])
            unpaired = len(level) % 2
            # The checksum is the coin that chooses between the values of each pair, so that the errors cancel out.
            # It includes the size of the input so far, because equal batches would otherwise get the same coin.
            first = unpaired + crc32(level.data, self._count_input() % 2**32) % 2
            self._levels[height] = level[:unpaired].copy()
            self._extend(height + 1, level[first::2])

    def _count_input(self) -> int:
        return sum(len(level) << height for height, level in enumerate(self._levels))

    def _list_capacities(self) -> list[int]:
        depths = reversed(range(len(self._levels)))
        return [max(LEVEL_VALUES_MIN, int(self._detail * LEVEL_RATIO**depth)) for depth in depths]


class DistinctSketch:
    """A HyperLogLog sketch, with a typical error of 0.6% to 2.3% depending on detail.

    Each register holds the highest rank among its hashes. A hash's rank is the position of its first set bit.
    """

    def __init__(self, registers: NDArray[np.uint8]) -> None:
        self._registers = registers

    @classmethod
    def of(cls, detail: int) -> Self:
        """Create an empty sketch that uses the memory of `detail` values, which is a power of two."""
        return cls(np.zeros(detail * REGISTERS_PER_VALUE, np.uint8))

    @classmethod
    def deserialize(cls, data: bytes) -> Self:
        """Restore a sketch from `serialize`. Raises ValueError."""
        registers = np.frombuffer(_remove_tag(data, DISTINCT_TAG), np.uint8).copy()
        count = len(registers)
        has_valid_count = count.bit_count() == 1 and REGISTERS_PER_VALUE <= count <= 1 << INDEX_BITS
        if not has_valid_count or registers.max() > RANK_BITS + 1:
            raise ValueError("a sketch of distinct values has invalid registers")
        return cls(registers)

    def serialize(self) -> bytes:
        return DISTINCT_TAG + self._registers.tobytes()

    @property
    def size(self) -> int:
        return len(self._registers) // REGISTERS_PER_VALUE

    def add(self, values: NDArray[np.generic]) -> None:
        hashes = _mix(values.astype(np.uint64))
        # The exponent of a whole number is its length in bits.
        _, bit_lengths = np.frexp((hashes >> np.uint64(INDEX_BITS)).astype(np.float64))
        indexes = (hashes & np.uint64(len(self._registers) - 1)).astype(np.intp)
        np.maximum.at(self._registers, indexes, (RANK_BITS + 1 - bit_lengths).astype(np.uint8))

    def merge(self, other: Self) -> None:
        count = min(len(self._registers), len(other._registers))
        self._registers = np.maximum(self._fold(count), other._fold(count))

    def coarsen(self, detail: int) -> Self:
        sketch = self.of(detail)
        sketch.merge(self)
        return sketch

    @property
    def count(self) -> int:
        """The estimate of Ertl (2017), which needs no table of corrections for small counts."""
        register_count = len(self._registers)
        shares = np.bincount(self._registers) / register_count
        if shares[0] == 1:
            return 0
        total = _weigh_empty_registers(float(shares[0])) + float(shares[1:] @ 0.5 ** np.arange(1, len(shares)))
        return round(register_count / (2 * math.log(2) * total))

    def _fold(self, count: int) -> NDArray[np.uint8]:
        """Return the registers that a sketch with only `count` of them would have."""
        return self._registers.reshape(-1, count).max(axis=0)


def _mix(words: NDArray[np.uint64]) -> NDArray[np.uint64]:
    """Hash each word with the steps of SplitMix64."""
    words = words + np.uint64(0x9E3779B97F4A7C15)
    words = (words ^ (words >> np.uint64(30))) * np.uint64(0xBF58476D1CE4E5B9)
    words = (words ^ (words >> np.uint64(27))) * np.uint64(0x94D049BB133111EB)
    return words ^ (words >> np.uint64(31))


def _weigh_empty_registers(share: float) -> float:
    """Return Ertl's series sigma for the share of empty registers. Later terms are too small to matter."""
    return share + sum(share ** (2**term) * 2 ** (term - 1) for term in range(1, 32))


def _remove_tag(data: bytes, tag: bytes) -> bytes:
    if not data.startswith(tag):
        raise ValueError("a sketch has another format, as happens until all nodes run the same release")
    return data[len(tag) :]
