"""Finds out from stored keys and their partitions which partitioners have placed them. Does no I/O."""

import math
from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Final

from .partitioner import PARTITIONERS

NO_PARTITIONER: Final = "none"
"""The entry for keys that no known partitioner puts into their partition."""
DEVIATIONS_MIN: Final = 3
"""The number of standard deviations by which a partitioner's keys must exceed those that fit it by chance."""


def count_hashes(keys: Iterable[bytes], index: int, partition_count: int) -> dict[str, int]:
    """Count a partition's keys by the only partitioner that puts them there. A key that fits both proves nothing."""
    counts = Counter[str]()
    for key in keys:
        fitting = [name for name, partition in PARTITIONERS.items() if partition(key, partition_count) == index]
        if not fitting:
            counts[NO_PARTITIONER] += 1
        elif len(fitting) == 1:
            counts[fitting[0]] += 1
    return dict(counts)


def list_used_partitioners(counts: Mapping[str, int], partition_count: int) -> list[str]:
    """Return the partitioners that more keys fit than chance explains.

    Some keys are placed otherwise: by an explicit partition, by another client's hash, or before partitions were added.
    With n partitions, such a key fits a given partitioner alone 1/(n-1) times as often as it fits neither.
    """
    chance_count = counts.get(NO_PARTITIONER, 0) / (partition_count - 1)
    deviation = math.sqrt(chance_count * partition_count / (partition_count - 1))
    threshold = chance_count + DEVIATIONS_MIN * deviation
    return [name for name in PARTITIONERS if counts.get(name, 0) > threshold]
