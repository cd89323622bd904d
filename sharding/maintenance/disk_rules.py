"""Pure rules for the disk budget: the reserve, the disk states and the check interval.

The *reserve* is the part of the disk that records never fill. It keeps reads, commits and ticks working, and above all
the deletions that free space. When less than twice the reserve is free, everything that can be freed is freed
immediately. Uploaded files are evicted earlier, below three times the reserve, so that a node whose history is in the
object store does not stay nearly full.

Only work that frees space writes into the reserve: packing, and sealing or joining files for their upload. Records of
uploaded streams cannot be evicted before they are sealed, so the space for their runs does not count as free.
"""

from collections.abc import Collection, Sequence
from enum import IntEnum
from typing import Final, NamedTuple

MIB: Final = 1 << 20
GIB: Final = 1 << 30

RESERVE_MIN: Final = 256 * MIB
RESERVE_MAX: Final = 20 * GIB
# On a small file system, at least seven eighths are available for records.
SMALL_SHARE: Final = 8
# The reserve of an embedded node, which shares the disk with the user's other data.
EMBEDDED_RESERVE: Final = 64 * MIB

EVICTION_RESERVES: Final = 3
# The block cache keeps this share of the reserve, because remote reads are slow without read-ahead.
CACHE_RESERVE_SHARE: Final = 4

# One job writes at most this share of the free space, which leaves room for the jobs that run beside it.
JOB_SHARE: Final = 4
# A longer backlog is sealed in several splits, each of which frees space for the next.
SEAL_BYTES_MAX: Final = 512 * MIB
SEAL_RESERVE_SHARE: Final = 4
# A seal sorts at least this much in memory. It may spill the rest, which stays on the disk until the runs are complete.
SEAL_UNSPILLED_BYTES: Final = 32 * MIB
# Until the next check, any record may be one that needs space in the log, in a spill file and in a run.
SEAL_RECORD_COST: Final = 3

# The assumed maximum fill rate. The check intervals aim to let at most a quarter of the reserve fill between two
# checks.
FILL_BYTES_PER_S: Final = 500 * MIB
CHECK_MIN_S: Final = 0.01
CHECK_FULL_S: Final = 0.1
CHECK_MAX_S: Final = 1.0
# Checks take at most a twentieth of the time.
CHECK_SHARE: Final = 20


class DiskState(IntEnum):
    """How full a node's disk is. The numbers are sent between nodes and never change their meaning.

    In SHORT, everything that can be freed is freed immediately. In FULL, records are also rejected.
    """

    ROOMY = 0
    SHORT = 1
    FULL = 2


class DiskSpace(NamedTuple):
    """The total and free bytes of the disk space that a node may use.

    `device` identifies the file system if the node may use all of it, in competition with the machine's other nodes.
    `withheld_bytes` of the total are neither used nor free, such as the blocks that ext4 reserves for root.
    """

    total_bytes: int
    free_bytes: int
    device: int | None = None
    withheld_bytes: int = 0


def limit_space(disk: DiskSpace, used_bytes: int, bytes_max: int) -> DiskSpace:
    """Return the space of a node that uses `used_bytes` and is limited to `bytes_max` (0 means the entire disk)."""
    if not bytes_max:
        return disk
    total_bytes, free_bytes = min(bytes_max, disk.total_bytes), max(0, min(bytes_max - used_bytes, disk.free_bytes))
    return DiskSpace(total_bytes, free_bytes, None, max(0, total_bytes - disk.total_bytes + disk.withheld_bytes))


def compute_reserve(total_bytes: int, *, is_embedded: bool = False) -> int:
    """Return the default disk reserve for a disk of `total_bytes`."""
    preferred = EMBEDDED_RESERVE if is_embedded else min(max(total_bytes // 20, RESERVE_MIN), RESERVE_MAX)
    return min(preferred, total_bytes // SMALL_SHARE)


def compute_disk_state(free_bytes: int, reserve_bytes: int, before: DiskState) -> DiskState:
    """Return the disk state for the given free space, with hysteresis so that writes do not flap.

    A state is left only when the free space exceeds its threshold by an eighth of the reserve.
    """
    for state, bound in ((DiskState.FULL, reserve_bytes), (DiskState.SHORT, 2 * reserve_bytes)):
        if free_bytes < bound + (compute_margin_bytes(reserve_bytes) if before >= state else 0):
            return state
    return DiskState.ROOMY


def compute_margin_bytes(reserve_bytes: int) -> int:
    return reserve_bytes // 8


def needs_eviction(free_bytes: int, reserve_bytes: int) -> bool:
    return free_bytes < EVICTION_RESERVES * reserve_bytes


def compute_job_bytes(free_bytes: int, reserve_bytes: int) -> int:
    """Return how much a job that frees space may write. It must fit even if records fill the disk meanwhile."""
    return max(1, min(free_bytes, 2 * reserve_bytes) // JOB_SHARE)


def compute_seal_bytes(unsealed_bytes: int, reserve_bytes: int) -> int:
    """Return the space beyond the reserve that is set aside for sealing the records of uploaded streams."""
    run_bytes = min(unsealed_bytes, SEAL_BYTES_MAX)
    spilled_bytes = max(0, run_bytes - SEAL_UNSPILLED_BYTES)
    return max(0, run_bytes + spilled_bytes - reserve_bytes // SEAL_RESERVE_SHARE)


def compute_cache_limit(free_bytes: int, reserve_bytes: int, cached_bytes: int) -> int:
    """Return the size up to which the block cache may grow, or to which it must shrink, before files are evicted."""
    # The margin keeps the cache's own growth from starting an eviction.
    margin_bytes = reserve_bytes // CACHE_RESERVE_SHARE
    return max(margin_bytes, cached_bytes + free_bytes - EVICTION_RESERVES * reserve_bytes - margin_bytes)


def compute_pause_s(free_bytes: int, reserve_bytes: int, check_s: float, record_cost: int = 1) -> float:
    """Return the seconds until the next free-space check.

    The check comes before the reserve could be reached, but the pause is at least 20 times `check_s`, the duration of
    the last check.
    """
    if not reserve_bytes:
        return max(CHECK_MAX_S, check_s * CHECK_SHARE)
    min_s = min(max(reserve_bytes / 4 / FILL_BYTES_PER_S, CHECK_MIN_S), CHECK_FULL_S)
    until_full_s = (free_bytes - reserve_bytes) / record_cost / FILL_BYTES_PER_S
    return max(min(max(until_full_s, min_s), CHECK_MAX_S), check_s * CHECK_SHARE)


def has_quorum_space(voters: Sequence[int], live: Collection[int], full: Collection[int]) -> bool:
    """Return whether a shard may accept records: a majority of its voters is live and has disk space.

    If no voter's disk is full, the result is True even without a live majority, because disk space is not the problem.
    """
    if not any(one in full for one in voters):
        return True
    return 2 * sum(one in live and one not in full for one in voters) > len(voters)
