"""The patches that let erasure, compaction and retention run in a short simulated history."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from unittest.mock import patch

# Background work that runs once a minute or less would make a history hundreds of times as expensive.
INTERVALS = {
    "sharding.cluster.replicas.cleanup.CHECK_INTERVAL_S": 1.0,
    "sharding.erasure.eraser.POLL_MAX_S": 0.5,
    "sharding.erasure.eraser.RETRY_S": 0.5,
    "sharding.packs.compactor.CLOCK_MS": 250,
    "sharding.packs.compactor.LAG_MS_MIN": 100,
    "sharding.packs.compactor.CHECK_INTERVAL_S": 0.5,
    "sharding.packs.packer.SWEEP_S": 1.0,
    "sharding.packs.retention.CHECK_S": 1.0,
    "sharding.shards.shard.CLOCK_MS": 250,
    "sharding.streams.runs.expiry.CHECK_S": 1.0,
    "sharding.streams.runs.merger.CHECK_S": 2.0,
    "sharding.streams.runs.merger.RETRY_MS": 2_000,
    "timesplit.clients.erasure_progress.POLL_INTERVAL_S": 0.2,
}


@contextmanager
def short_intervals() -> Iterator[None]:
    with ExitStack() as stack:
        for name, value in INTERVALS.items():
            stack.enter_context(patch(name, value))
        yield
