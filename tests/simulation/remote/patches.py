"""The patches that let uploads, deletions and sweeps run in a short history, and let threads wait for the bucket."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from unittest.mock import patch

from tests.support.worker_threads import SimEvent, SimLock

from .bucket import LINGER_S

MARKER_MS = 1_000
PATCHES = {
    "sharding.cluster.remote_commands.DELETION_DELAY_MS": 1_500,
    "sharding.iceberg.sweeper.POLL_S": 0.5,
    "sharding.iceberg.sweeper.RETRY_S": 0.5,
    "sharding.iceberg.sweeper.SWEEP_S": 2.0,
    "sharding.remote.guarded_bucket.TRIAL_S": 0.3,
    "sharding.remote.janitor.ABANDONED_AFTER_MS": 2_000,
    "sharding.remote.janitor.IDLE_POLL_S": 0.5,
    "sharding.remote.janitor.RETRY_S": 0.5,
    "sharding.remote.janitor.SCAN_S": 0.5,
    "sharding.remote.janitor.SWEEP_S": 2.0,
    "sharding.remote.pack_evictor.RETRY_S": 0.5,
    "sharding.remote.pack_service.IDLE_POLL_S": 0.5,
    "sharding.remote.pack_uploader.RETRY_S": 0.5,
    "sharding.remote.uploads.BASE_TIMEOUT_S": 1.5,
    # The clocks of the nodes differ by up to 100 ms.
    "sharding.remote.uploads.LINGER_MS": int(1000 * LINGER_S) + 100,
    "sharding.streams.runs.evictor.RETRY_S": 0.5,
    "sharding.streams.runs.uploader.RETRY_S": 0.5,
    "sharding.streams.runs.uploader.UNREADABLE_RETRY_S": 2.0,
    "sharding.remote.block_cache.Event": SimEvent,
    "store.packs.directory.Lock": SimLock,
    "store.runs.columns.Lock": SimLock,
}


@contextmanager
def remote_patches() -> Iterator[None]:
    with ExitStack() as stack:
        for name, value in PATCHES.items():
            stack.enter_context(patch(name, value))
        yield
