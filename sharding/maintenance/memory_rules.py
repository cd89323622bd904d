"""Pure rules for the memory budget: the memory states and the response to each.

The live indexes of open and closed splits grow until their events are sealed into runs. Splits are therefore sealed
early, largest first, as RocksDB flushes its largest memtables. Records are rejected only if sealing or packing will
free memory, because a rejection that never ends would be worse than none.
"""

from collections.abc import Iterable, Sequence
from enum import IntEnum
from typing import Final, NamedTuple

# Below this share of the limit, live indexes and offset indexes are not the cause of memory pressure.
NOTABLE_SHARE: Final = 1 / 16
# The largest share of the limit for one open split. A smaller split seals faster and frees its memory sooner.
SPLIT_SHARE: Final = 1 / 12
# The largest share of the limit for events that cannot be sealed because the watermark waits for a source.
HELD_SHARE: Final = 1 / 12
# Hysteresis: a state is left only when usage is this share of the limit below its threshold, so that writes do not
# flap.
HYSTERESIS_SHARE: Final = 1 / 20
# All caches together get CACHE_SHARE of the limit, or LARGE_CACHE_SHARE of the part above a base if that is more.
CACHE_SHARE: Final = 1 / 8
LARGE_CACHE_SHARE: Final = 1 / 4
LARGE_BASE_BYTES: Final = 1 << 30
# The largest share of the limit that Python's allocator is assumed to keep for reuse.
REUSABLE_SHARE: Final = 1 / 16
# The assumed maximum fill rate. Indexing events of a narrow schema at full speed reaches a twentieth of it.
FILL_BYTES_PER_S: Final = 200 << 20
CHECK_MIN_S: Final = 0.05
CHECK_MAX_S: Final = 1.0
SEALED_AT_ONCE_MAX: Final = 8


class MemoryState(IntEnum):
    """The level of memory pressure. Each level includes the measures of the lower ones. The numbers never change.

    - SHORT: caches are reduced.
    - TIGHT: caches are emptied, and the largest splits are sealed early.
    - FULL: records are rejected.
    - SPENT: live indexes stop growing, and queries wait for them.
    """

    ROOMY = 0
    SHORT = 1
    TIGHT = 2
    FULL = 3
    SPENT = 4


# Shares of the limit. A fifth is left for queries, which are accepted in every state, and for requests in flight.
THRESHOLDS: Final = (
    (MemoryState.SPENT, 0.8),
    (MemoryState.FULL, 0.75),
    (MemoryState.TIGHT, 0.55),
    (MemoryState.SHORT, 0.45),
)


class UnsealedSize(NamedTuple):
    """The size of a topic's live index once it has all committed records, for the open split and the closed ones."""

    topic_id: bytes
    open_bytes: int
    closed_bytes: int


def estimate_reusable_bytes(before_bytes: int, used_change: int, live_change: int, bytes_max: int) -> int:
    """Estimate the freed memory that Python keeps for reuse and that the operating system still counts as used.

    Python does not report it. The estimate rises when the live indexes shrink by more than the process does, and falls
    when they grow by more than the process does.
    """
    if live_change < 0:
        estimate = before_bytes + min(max(used_change - live_change, 0), -live_change)
    else:
        estimate = before_bytes - max(live_change - max(used_change, 0), 0)
    return min(max(estimate, 0), int(REUSABLE_SHARE * bytes_max))


def compute_memory_state(used_bytes: int, freeable_bytes: int, bytes_max: int, before: MemoryState) -> MemoryState:
    """Return the memory state, which is at most TIGHT unless sealing and packing can free a notable amount.

    `used_bytes` excludes reusable memory. `freeable_bytes` is what sealing and packing will free.
    """
    max_state = MemoryState.SPENT if freeable_bytes >= NOTABLE_SHARE * bytes_max else MemoryState.TIGHT
    for state, share in THRESHOLDS:
        slack = HYSTERESIS_SHARE if before >= state else 0
        if used_bytes > (share - slack) * bytes_max:
            return min(state, max_state)
    return MemoryState.ROOMY


def choose_topics_to_seal(
    topics: Iterable[UnsealedSize], used_bytes: int, bytes_max: int, state: MemoryState
) -> list[bytes]:
    """Return the ids of the topics whose open splits should end now to free memory.

    These are the splits that are too large for this node and, from TIGHT on, the largest ones. Of the largest, only as
    many are chosen as are needed in addition to the closed splits that are already being sealed.
    """
    ranked: Sequence[UnsealedSize] = sorted(topics, key=lambda one: one.open_bytes, reverse=True)
    unsealed_bytes = sum(one.open_bytes + one.closed_bytes for one in ranked)
    excess_bytes = 0.0
    if state >= MemoryState.TIGHT and unsealed_bytes >= NOTABLE_SHARE * bytes_max:
        excess_bytes = used_bytes - THRESHOLDS[-1][1] * bytes_max - sum(one.closed_bytes for one in ranked)
    chosen: list[bytes] = []
    for one in ranked[:SEALED_AT_ONCE_MAX]:
        if not one.open_bytes or (excess_bytes <= 0 and one.open_bytes < SPLIT_SHARE * bytes_max):
            break
        chosen.append(one.topic_id)
        excess_bytes -= one.open_bytes
    return chosen


def compute_cache_budget(bytes_max: int) -> int:
    """Return the bytes that all caches together may use while there is no memory pressure."""
    return int(max(CACHE_SHARE * bytes_max, LARGE_CACHE_SHARE * (bytes_max - LARGE_BASE_BYTES)))


def compute_cache_share(caches_bytes: int, bytes_max: int, state: MemoryState) -> float:
    """Return the fraction of their normal size that caches may use. `caches_bytes` is their normal total size."""
    if state >= MemoryState.TIGHT:
        return 0.0
    usual = min(1.0, max(1, compute_cache_budget(bytes_max)) / caches_bytes)
    return usual if state is MemoryState.ROOMY else usual / 4


def compute_pause_s(used_bytes: int, bytes_max: int, state: MemoryState) -> float:
    """Return the seconds until the next memory check, short enough not to overshoot the next threshold by much."""
    if state >= MemoryState.FULL:
        return CHECK_MIN_S
    bound = next(share for one, share in reversed(THRESHOLDS) if one > state)
    return min(max((bound * bytes_max - used_bytes) / FILL_BYTES_PER_S, CHECK_MIN_S), CHECK_MAX_S)
