"""Pure rules for the memory budget: the memory states and the response to each.

The live indexes of open and closed splits grow until their events are sealed into runs. Splits are therefore sealed
early, largest first, as RocksDB flushes its largest memtables, and the streams that hold the most memory are throttled.
One function, `plan_relief`, decides both what is freed and which topics are restricted, so that records are rejected
only while sealing or packing is freeing memory. A rejection that never ends would be worse than none.
"""

from collections.abc import Sequence
from enum import IntEnum
from itertools import accumulate
from typing import Final, NamedTuple

# Below this share of the limit, the topics are not the cause of memory pressure.
NOTABLE_SHARE: Final = 1 / 16
# A topic is a cause of memory pressure if it holds at least this fraction of what the largest one holds.
CAUSE_FRACTION: Final = 1 / 4
# The shares of the limit at which throttling begins, and at which it is strongest.
THROTTLE_SHARES: Final = 0.55, 0.73
# Limits the delay for a byte, so that small batches always wait less than large ones.
HEADROOM_FRACTION_MIN: Final = 0.02
# The largest share of the limit for one open split. A smaller split seals faster and frees its memory sooner.
SPLIT_SHARE: Final = 1 / 12
# The shares of the limit for events that cannot be sealed because the watermark waits for a source. Above the first,
# the sources that are ahead are throttled. Above the second, the watermark stops waiting.
HELD_SHARE: Final = 1 / 12
HELD_SHARE_MAX: Final = 1 / 6
# Hysteresis: a state is left only when usage is this share of the limit below its threshold, so that writes do not
# flap.
HYSTERESIS_SHARE: Final = 1 / 20
# All caches together get CACHE_SHARE of the limit, or LARGE_CACHE_SHARE of the part above a base if that is more.
CACHE_SHARE: Final = 1 / 8
LARGE_CACHE_SHARE: Final = 1 / 4
LARGE_BASE_BYTES: Final = 1 << 30
UNLIMITED_CACHE_BYTES: Final = 192 << 20
# The largest share of the limit that Python's allocator is assumed to keep for reuse.
REUSABLE_SHARE: Final = 1 / 16
# The assumed maximum fill rate. Indexing events of a narrow schema at full speed reaches a twentieth of it.
FILL_BYTES_PER_S: Final = 200 << 20
CHECK_MIN_S: Final = 0.05
CHECK_MAX_S: Final = 1.0
SEALED_AT_ONCE_MAX: Final = 8
# A new index is paused only once it has this share of the limit, because fewer events do not show the size of one.
SAMPLE_SHARE: Final = 1 / 256


class MemoryState(IntEnum):
    """The level of memory pressure. Each level includes the measures of the lower ones. The numbers never change.

    - SHORT: caches are reduced.
    - TIGHT: caches are emptied, the largest splits are sealed early, and their streams are throttled.
    - FULL: the records of the largest topics are rejected.
    - SPENT: all but the smallest live indexes stop growing, and queries wait for them.
    """

    ROOMY = 0
    SHORT = 1
    TIGHT = 2
    FULL = 3
    SPENT = 4


# Shares of the limit. They leave out what queries hold, which `api.admission` limits.
THRESHOLDS: Final = (
    (MemoryState.SPENT, 0.8),
    (MemoryState.FULL, 0.75),
    (MemoryState.TIGHT, 0.55),
    (MemoryState.SHORT, 0.45),
)


class TopicMemory(NamedTuple):
    """The memory of a topic once its committed records are indexed, by what frees it.

    A cut frees `open_bytes`, pending seals free `closed_bytes`, and packing frees `offset_bytes`. No seal can free
    `held_bytes` now, because their events are not final or the topic is compacted.
    """

    topic_id: bytes
    open_bytes: int = 0
    closed_bytes: int = 0
    held_bytes: int = 0
    offset_bytes: int = 0

    @property
    def sealable_bytes(self) -> int:
        return self.open_bytes + self.closed_bytes

    @property
    def total_bytes(self) -> int:
        return self.open_bytes + self.closed_bytes + self.held_bytes + self.offset_bytes


class BacklogMemory(NamedTuple):
    """The memory that a new live index has and still needs, and how much of both a seal would make unnecessary."""

    topic_id: bytes
    indexed_bytes: int
    unindexed_bytes: int
    sealable_bytes: int

    def is_sampled(self, bytes_max: int) -> bool:
        return self.indexed_bytes >= SAMPLE_SHARE * bytes_max

    def is_worth_sealing(self, bytes_max: int) -> bool:
        return self.sealable_bytes >= NOTABLE_SHARE * bytes_max


class Relief(NamedTuple):
    """The response to the memory usage. Topics are given by id, and the live indexes of `paused` stop growing."""

    to_seal: Sequence[bytes] = ()
    paused: Sequence[bytes] = ()
    throttled: Sequence[bytes] = ()
    rejected: Sequence[bytes] = ()
    is_sealing_urgent: bool = False
    is_packing_urgent: bool = False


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


def compute_memory_state(used_bytes: int, topic_bytes: int, bytes_max: int, before: MemoryState) -> MemoryState:
    """Return the memory state, which is at most TIGHT unless the topics hold a notable amount.

    `used_bytes` excludes reusable memory. `topic_bytes` is the part in live indexes, ticks and offset indexes.
    """
    max_state = MemoryState.SPENT if topic_bytes >= NOTABLE_SHARE * bytes_max else MemoryState.TIGHT
    for state, share in THRESHOLDS:
        slack = HYSTERESIS_SHARE if before >= state else 0
        if used_bytes > (share - slack) * bytes_max:
            return min(state, max_state)
    return MemoryState.ROOMY


def choose_oversized(backlogs: Sequence[BacklogMemory], used_bytes: int, bytes_max: int) -> list[BacklogMemory]:
    """Choose the backlogs that must not be indexed now. They then take no memory, so their writers are not restricted.

    A backlog that can be sealed is indexed only if that throttles nobody. Any other is indexed if it fits at all.
    """
    oversized: list[BacklogMemory] = []
    for backlog in sorted(backlogs, key=lambda one: one.unindexed_bytes):
        state = MemoryState.TIGHT if backlog.is_worth_sealing(bytes_max) else MemoryState.SPENT
        fits = used_bytes + backlog.unindexed_bytes <= dict(THRESHOLDS)[state] * bytes_max
        if fits or backlog.unindexed_bytes < NOTABLE_SHARE * bytes_max:
            used_bytes += backlog.unindexed_bytes
        else:
            oversized.append(backlog)
    return oversized


def plan_relief(topics: Sequence[TopicMemory], expected_bytes: int, bytes_max: int, state: MemoryState) -> Relief:
    """Decide how to free memory and which topics to restrict. `expected_bytes` is the usage once all is indexed."""
    sealable_bytes, offset_bytes = sum(one.sealable_bytes for one in topics), sum(one.offset_bytes for one in topics)
    paused = _choose_topics_to_pause(topics, bytes_max) if state is MemoryState.SPENT else ()
    is_tight = state >= MemoryState.TIGHT or expected_bytes > THROTTLE_SHARES[0] * bytes_max
    if not is_tight or sealable_bytes + offset_bytes < NOTABLE_SHARE * bytes_max:
        return Relief(_choose_topics_to_seal(topics, 0, bytes_max), paused)
    seals, packs = sealable_bytes >= CAUSE_FRACTION * offset_bytes, offset_bytes >= CAUSE_FRACTION * sealable_bytes
    excess_bytes = expected_bytes - THRESHOLDS[-1][1] * bytes_max - sum(one.closed_bytes for one in topics)
    cause_bytes = CAUSE_FRACTION * max(one.total_bytes for one in topics)
    # The lag of a paused stream can dwarf any other topic, and only rejection stops an offset index from growing.
    causes = [one for one in topics if one.total_bytes >= cause_bytes or one.offset_bytes >= NOTABLE_SHARE * bytes_max]
    relieved = [one.topic_id for one in causes if (seals and one.sealable_bytes) or (packs and one.offset_bytes)]
    return Relief(
        to_seal=_choose_topics_to_seal(topics, excess_bytes if seals else 0, bytes_max),
        paused=paused,
        throttled=[one.topic_id for one in causes if seals and one.sealable_bytes],
        rejected=relieved if state >= MemoryState.FULL else (),
        is_sealing_urgent=seals,
        is_packing_urgent=packs,
    )


def _choose_topics_to_seal(topics: Sequence[TopicMemory], excess_bytes: float, bytes_max: int) -> list[bytes]:
    """Choose the open splits that are too large for this node, and the largest ones that make up `excess_bytes`.

    Comparatively small splits stay open, because their seals would only delay those that free more.
    """
    small_bytes = CAUSE_FRACTION * max((one.sealable_bytes for one in topics), default=0)
    chosen: list[bytes] = []
    for one in sorted(topics, key=lambda one: one.open_bytes, reverse=True)[:SEALED_AT_ONCE_MAX]:
        if one.open_bytes >= SPLIT_SHARE * bytes_max or (excess_bytes > 0 and one.open_bytes > small_bytes):
            chosen.append(one.topic_id)
            excess_bytes -= one.open_bytes
    return chosen


def _choose_topics_to_pause(topics: Sequence[TopicMemory], bytes_max: int) -> list[bytes]:
    """Choose all topics but the smallest, which together hold less than a notable share."""
    ranked = sorted(topics, key=lambda one: one.total_bytes)
    sums = accumulate(one.total_bytes for one in ranked)
    return [one.topic_id for one, size in zip(ranked, sums, strict=True) if size >= NOTABLE_SHARE * bytes_max]


def compute_byte_delay_ms(expected_bytes: int, bytes_max: int) -> float:
    """Return how long a throttled writer waits for each byte that it adds to a live index.

    The delay grows as the headroom shrinks, so usage settles where any number of writers match the sealing rate. It
    grows with the square, so that some headroom is left at the end of a long seal.
    """
    first_bytes, last_bytes = (share * bytes_max for share in THROTTLE_SHARES)
    range_bytes = last_bytes - first_bytes
    headroom = min(max((last_bytes - expected_bytes) / range_bytes, HEADROOM_FRACTION_MIN), 1)
    return 1000 * (1 - headroom) / headroom**2 / min(range_bytes, FILL_BYTES_PER_S)


def compute_cache_budget(bytes_max: int) -> int:
    """Return the bytes that all caches together may use while there is no memory pressure. 0 is no memory limit."""
    if not bytes_max:
        return UNLIMITED_CACHE_BYTES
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
