"""Counts how often the short paths of Produce and Fetch are taken."""

from collections import Counter

from gateway.kafka.frames import RequestFrameReader
from gateway.kafka.lone_produce import LonePath
from sharding.shards.partition import Partition

METHODS = [
    (Partition, "try_append"),
    (Partition, "read_tail"),
    (RequestFrameReader, "skip_frame"),
    (LonePath, "try_start"),
]


def count_short_paths(monkeypatch):
    """Return the calls by method and by the truth of their result. `skip_frame` stands for a request in a series."""
    counts = Counter()
    for kind, name in METHODS:
        method = getattr(kind, name)

        def counted(*arguments, method=method, **keywords):
            result = method(*arguments, **keywords)
            counts[method.__name__, bool(result)] += 1
            return result

        monkeypatch.setattr(kind, name, counted)
    return counts
