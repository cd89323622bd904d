"""Memory budget rules: state thresholds, early seals, rejections, and the bound under overload."""

from collections import deque

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from sharding.maintenance.memory_rules import (
    CHECK_MAX_S,
    CHECK_MIN_S,
    FILL_BYTES_PER_S,
    NOTABLE_SHARE,
    SEALED_AT_ONCE_MAX,
    SPLIT_SHARE,
    THRESHOLDS,
    BacklogMemory,
    MemoryState,
    TopicMemory,
    choose_oversized,
    compute_byte_delay_ms,
    compute_cache_budget,
    compute_cache_share,
    compute_memory_state,
    compute_pause_s,
    estimate_reusable_bytes,
    plan_relief,
)
from tests.support.tiers import example_count

MIB = 1 << 20
sizes = st.integers(0, 1 << 45)
bounds = st.integers(128 * MIB, 1 << 45)
states = st.sampled_from(MemoryState)
LIMIT_BYTES = 1_000
parts = st.just(0) | st.integers(0, 70) | st.integers(0, LIMIT_BYTES)
usages = st.integers(0, 2 * LIMIT_BYTES)
topic_lists = st.lists(st.tuples(parts, parts, parts, parts), max_size=2 * SEALED_AT_ONCE_MAX).map(
    lambda found: [TopicMemory(bytes([row]), *one) for row, one in enumerate(found)]
)


def plan(topics, used, before=MemoryState.ROOMY, most=LIMIT_BYTES):
    state = compute_memory_state(used, sum(one.total_bytes for one in topics), most, before)
    return plan_relief(topics, used, most, state)


@given(sizes, sizes, bounds, states)
def test_memory_states_have_hysteresis(used: int, freeable: int, most: int, before: MemoryState) -> None:
    after = compute_memory_state(used, freeable, most, before)
    assert compute_memory_state(used, freeable, most, after) is after, "The state must be stable for unchanged usage."
    assert after >= compute_memory_state(used, freeable, most, MemoryState.ROOMY)


@given(st.lists(sizes, min_size=2, max_size=2), sizes, bounds, states)
def test_less_memory_used_is_never_worse(used: list[int], freeable: int, most: int, before: MemoryState) -> None:
    less, more = sorted(used)
    assert compute_memory_state(less, freeable, most, before) <= compute_memory_state(more, freeable, most, before)


@given(sizes, bounds, states)
def test_records_are_rejected_only_if_memory_can_be_freed(used: int, most: int, before: MemoryState) -> None:
    assert compute_memory_state(used, int(NOTABLE_SHARE * most) - 1, most, before) <= MemoryState.TIGHT


@given(sizes, st.lists(st.tuples(st.integers(0, 60), st.integers(0, 20)), max_size=20))
def test_memory_retained_by_python_is_reused_before_usage_grows(others: int, steps: list[tuple[int, int]]) -> None:
    """Each step gives the size of the tracked parts and how much freed memory is released. `others` is fixed."""
    most, parts, kept, found = 1000 * MIB, 0, 0, 0
    for size, returned in steps:
        change = size * MIB - parts
        before = others + parts + kept
        kept = max(0, kept - change if change >= 0 else kept - change - min(returned * MIB, -change))
        parts += change
        found = estimate_reusable_bytes(found, others + parts + kept - before, change, most)
        assert found == min(kept, most // 16)


@given(topic_lists, usages, states)
@example([TopicMemory(b"a", open_bytes=40, offset_bytes=40)], 780, MemoryState.ROOMY)
@example([TopicMemory(b"a", open_bytes=70, held_bytes=600)], 780, MemoryState.ROOMY)
@example([TopicMemory(b"a", held_bytes=600)], 780, MemoryState.ROOMY)
def test_a_node_that_rejects_or_throttles_records_is_freeing_memory(topics, used, before):
    relief = plan(topics, used, before)
    freed = sum(
        one.closed_bytes
        + one.open_bytes * (one.topic_id in relief.to_seal)
        + one.offset_bytes * relief.is_packing_urgent
        for one in topics
    )
    assert freed or not (relief.rejected or relief.throttled)


@given(topic_lists, usages, states)
def test_largest_splits_are_cut_and_no_more_than_needed(topics, used, before):
    chosen = plan(topics, used, before).to_seal
    sizes_of = {one.topic_id: one.open_bytes for one in topics}
    assert len(chosen) <= SEALED_AT_ONCE_MAX
    left = [size for topic_id, size in sizes_of.items() if topic_id not in chosen]
    assert not chosen or min(sizes_of[one] for one in chosen) >= max(left, default=0)
    if any(sizes_of[one] < SPLIT_SHARE * LIMIT_BYTES for one in chosen):
        pending = sum(one.closed_bytes for one in topics) + sum(sizes_of[one] for one in chosen[:-1])
        assert used - pending > THRESHOLDS[-1][1] * LIMIT_BYTES, "Pending seals would have freed enough."


@given(topic_lists)
def test_the_indexes_that_grow_on_a_spent_node_are_small_together(topics):
    paused = plan(topics, 900).paused
    assert sum(one.total_bytes for one in topics if one.topic_id not in paused) < NOTABLE_SHARE * LIMIT_BYTES


def test_only_the_topics_that_hold_the_memory_are_restricted():
    quiet, plain = TopicMemory(b"quiet", 20, 5), TopicMemory(b"plain", offset_bytes=10)
    topics = [TopicMemory(b"flooded", 90, 200), quiet, plain]
    tight, spent = plan(topics, 600), plan(topics, 900)
    assert (tight.throttled, tight.rejected, tight.paused) == ([b"flooded"], (), ())
    assert spent.to_seal == spent.rejected == spent.paused == [b"flooded"]
    assert plan([quiet, plain._replace(offset_bytes=300)], 780).rejected == [b"plain"]


@given(st.integers(1, 1 << 40), bounds)
def test_caches_shrink_step_by_step(caches: int, most: int) -> None:
    shares = [compute_cache_share(caches, most, state) for state in MemoryState]
    assert shares == sorted(shares, reverse=True)
    assert 1 >= shares[0] > shares[1] > shares[2] == 0


@given(sizes, bounds, states)
def test_memory_checks_are_timely_but_not_constant(used: int, most: int, state: MemoryState) -> None:
    pause = compute_pause_s(used, most, state)
    assert CHECK_MIN_S <= pause <= CHECK_MAX_S
    later = used + int(pause * FILL_BYTES_PER_S)
    passed = [one for one, share in THRESHOLDS if one > state and used <= share * most < later - MIB]
    assert not passed or pause == CHECK_MIN_S


class NodeModel:
    """A memory model in which only events vary. A split's memory is freed all at once when its merge finishes."""

    def __init__(self, most: int, topic_count: int) -> None:
        self.most = most
        self.open = [0] * topic_count
        self.closed = deque[tuple[int, int]]()
        self.state = MemoryState.ROOMY
        self.relief = plan([], 0)

    @property
    def used(self) -> int:
        return 50 * MIB + sum(self.open) + sum(size for _, size in self.closed)

    def check_memory(self) -> float:
        """Check the memory, and return the seconds until the next check."""
        of_topics = [sum(size for row, size in self.closed if row == topic) for topic in range(len(self.open))]
        unsealed = [TopicMemory(bytes([row]), size, of_topics[row]) for row, size in enumerate(self.open)]
        self.state = compute_memory_state(self.used, self.used - 50 * MIB, self.most, self.state)
        self.relief = plan_relief(unsealed, self.used, self.most, self.state)
        for topic_id in self.relief.to_seal:
            self.closed.append((topic_id[0], self.open[topic_id[0]]))
            self.open[topic_id[0]] = 0
        return compute_pause_s(self.used, self.most, self.state)


@settings(max_examples=example_count(30))
@given(
    st.integers(160, 4096),
    st.lists(st.integers(0, 100), min_size=1, max_size=12).filter(any),
    st.integers(1, 60),
    st.integers(0, 512),
)
@example(160, [100], 1, 512)
def test_overload_stays_below_the_limit_and_rejections_end(
    most_mib: int, rates: list[int], merged_mib_per_s: int, behind_mib: int
) -> None:
    """`rates` are the topics' MiB per second, and `behind_mib` is accepted but not yet indexed."""
    node = NodeModel(most_mib * MIB, len(rates))
    behind, merged = behind_mib * MIB, 0.0
    slowed = min(1.0, FILL_BYTES_PER_S / MIB / sum(rates))
    for _ in range(500):
        pause = node.check_memory()
        for row, rate in enumerate(rates):
            if bytes([row]) not in (*node.relief.rejected, *node.relief.paused):
                node.open[row] += int(rate * slowed * pause * MIB)
        if node.state is MemoryState.FULL:
            # The backlog is indexed even while records are rejected.
            indexed = min(behind, int(FILL_BYTES_PER_S * pause))
            behind -= indexed
            node.open[0] += indexed
        merged += pause * merged_mib_per_s * MIB
        if node.closed and merged >= node.closed[0][1]:
            node.closed.popleft()
            merged = 0.0
        assert node.used < node.most
    for _ in range(1000):
        node.check_memory()
        if node.state < MemoryState.FULL:
            break
        assert node.closed, "Records are rejected, but no seal will free memory."
        node.closed.popleft()
    assert node.state < MemoryState.FULL


@pytest.mark.parametrize(("most_mib", "writer_count"), [(256, 1), (256, 50), (4_096, 5)])
def test_writers_at_twice_the_sealing_rate_are_slowed_to_it_and_never_rejected(most_mib, writer_count):
    node, step_ms, step_bytes, merged, sealed = NodeModel(most_mib * MIB, 1), 200, 4 * MIB, 0, 0
    for _ in range(2_000):
        node.check_memory()
        assert not node.relief.rejected
        delay_ms = compute_byte_delay_ms(node.used, node.most) if node.relief.throttled else 0
        node.open[0] += int(min(2 * step_bytes, writer_count * step_ms / delay_ms) if delay_ms else 2 * step_bytes)
        merged += step_bytes if node.closed else 0
        if node.closed and merged >= node.closed[0][1]:
            size = node.closed.popleft()[1]
            merged, sealed = merged - size, sealed + size
    assert sealed > 0.9 * 2_000 * step_bytes


def test_a_large_node_gives_a_larger_share_to_its_caches() -> None:
    assert [compute_cache_budget(gib << 30) >> 20 for gib in (1, 2, 4, 17)] == [128, 256, 768, 4_096]


def test_a_paused_stream_with_a_large_lag_does_not_hide_a_growing_offset_index():
    topics = [TopicMemory(b"paused", held_bytes=5_000), TopicMemory(b"plain", offset_bytes=100)]
    assert plan(topics, 900).rejected == [b"plain"]


@pytest.mark.parametrize(
    ("used_bytes", "unindexed_bytes", "sealable_bytes", "is_oversized"),
    [
        (300, 250, 250, False),
        (300, 251, 251, True),
        (300, 500, 0, False),
        (300, 501, 0, True),
        (900, 50, 50, False),
    ],
)
def test_a_backlog_may_take_more_memory_if_no_seal_can_replace_its_index(
    used_bytes, unindexed_bytes, sealable_bytes, is_oversized
):
    backlog = BacklogMemory(b"t", 10, unindexed_bytes, sealable_bytes)
    assert choose_oversized([backlog], used_bytes, LIMIT_BYTES) == ([backlog] if is_oversized else [])


def test_backlogs_that_fit_only_one_by_one_are_indexed_from_the_smallest():
    large, small = BacklogMemory(b"large", 10, 200, 200), BacklogMemory(b"small", 10, 100, 100)
    assert choose_oversized([large, small], 300, LIMIT_BYTES) == [large]
