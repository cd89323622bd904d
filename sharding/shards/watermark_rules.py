"""Rules for advancing a topic's event-time watermark, as pure functions of committed data and a given clock.

Producers set timestamps, and one of them may have a wrong clock. The broker's clock therefore caps the watermark, so
that one producer cannot make the events of others late. Historic events are below that cap and unaffected by it.

A tick is created in three steps. `compute_candidate` derives a candidate watermark from the partitions' data. A
`commands.ticks.Fence` in each partition's log then yields a `FenceResult`. Finally, `make_next_tick` builds the tick
that all results allow.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

import msgspec

from store.model.events import TIMESTAMP_MS_MAX, TIMESTAMP_MS_MIN
from store.model.ticks import LatePolicy, Tick

from ..topics.configs import get_int_config, get_recovery_ms, late_policy

SECOND_MS = 1_000
# If the wall clock moves by more than this relative to the monotonic clock, it was set.
CLOCK_STEP_MS = 100
# Waking up this late means that the process was stalled and has not seen the appends of that period.
STALL_MS = 1_000


@dataclass(frozen=True, slots=True, kw_only=True)
class TickRule:
    """The topic settings that determine ticks.

    `ahead_ms` is how far the watermark may run ahead of the timekeeper's clock. A negative value keeps it behind the
    clock, and None means no limit. `idle_advance_ms` is None if the watermark of an idle topic does not advance.
    """

    lateness_ms: int
    idle_ms: int
    ahead_ms: int | None
    policy: LatePolicy
    recovery_ms: int = 0
    idle_advance_ms: int | None = None

    @staticmethod
    def from_configs(configs: Mapping[str, str], default_recovery_ms: int = 0) -> "TickRule":
        lateness_ms = get_int_config(configs, "lateness.ms")
        if (ahead := configs.get("clock.ahead.ms")) is None:
            # One more than the lateness, because an event that is delayed by exactly the lateness may still arrive in
            # this millisecond.
            ahead_ms = -lateness_ms - 1
        else:
            ahead_ms = None if int(ahead) < 0 else int(ahead)
        idle_advance_ms = get_int_config(configs, "idle.advance.ms")
        return TickRule(
            lateness_ms=lateness_ms,
            idle_ms=get_int_config(configs, "idle.ms"),
            ahead_ms=ahead_ms,
            policy=late_policy(configs),
            recovery_ms=get_recovery_ms(configs, default_recovery_ms),
            idle_advance_ms=None if idle_advance_ms < 0 else idle_advance_ms,
        )


@dataclass(frozen=True, slots=True)
class PartitionActivity:
    """A partition's highest committed timestamp (None if it never had a record) and the time of its last append.

    `appended_ms` is the timekeeper's clock at the last append that it saw, or when it started watching the partition.
    """

    greatest_ms: int | None
    appended_ms: int


class FenceResult(msgspec.Struct, frozen=True, array_like=True):
    """The result of a fence in one partition's log. `cut` is the last stable offset at the fence's position.

    `hold_ms` is the lowest timestamp above the last tick's watermark among the records between `cut` and the fence, or
    None if there is no such record. `term` is that of the fence's entry.
    """

    number: int
    watermark_ms: int
    cut: int
    hold_ms: int | None = None
    term: int = 0


def is_idle(activity: PartitionActivity, rule: TickRule, now_ms: int) -> bool:
    return now_ms - activity.appended_ms >= rule.idle_ms


def compute_candidate(activities: Sequence[PartitionActivity], rule: TickRule, now_ms: int) -> int | None:
    """Return the watermark that the committed data and the clock allow, or None if there is none yet.

    It is the minimum of (highest timestamp - lateness) over the partitions that are not idle, so an empty partition
    that is not idle blocks it. If all partitions are idle, it is the highest timestamp of all. With the maximum
    lateness, events never advance the watermark; the ticks of such a topic come from the client that restores it.
    """
    if (greatest_ms := _find_max_timestamp(activities)) is None or rule.lateness_ms == TIMESTAMP_MS_MAX:
        return None
    active = [activity for activity in activities if not is_idle(activity, rule, now_ms)]
    if not active:
        watermark_ms = greatest_ms
    else:
        maxima = [activity.greatest_ms for activity in active if activity.greatest_ms is not None]
        if len(maxima) < len(active):
            return None
        watermark_ms = min(maxima) - rule.lateness_ms
    return watermark_ms if rule.ahead_ms is None else min(watermark_ms, now_ms + rule.ahead_ms)


@dataclass(slots=True)
class SecondGoal:
    """The conditions for the watermark to reach the end of the current second, where most windows end.

    The partitions in `behind` need an event at or after `needed_ms`, and the clock must reach `allowed_ms`.
    """

    behind: set[int]
    needed_ms: int
    allowed_ms: int


def compute_second_goal(
    activities: Sequence[PartitionActivity], rule: TickRule, now_ms: int, watermark_ms: int
) -> SecondGoal:
    """Return the conditions for completing the first second that `watermark_ms` has not completed."""
    last_ms = (watermark_ms + 1) // SECOND_MS * SECOND_MS + SECOND_MS - 1
    needed_ms = last_ms + rule.lateness_ms
    behind = {
        n for n, one in enumerate(activities) if _get_progress_ms(one) < needed_ms and not is_idle(one, rule, now_ms)
    }
    return SecondGoal(behind, needed_ms, now_ms if rule.ahead_ms is None else last_ms - rule.ahead_ms)


def compute_seal_watermark(
    activities: Sequence[PartitionActivity], rule: TickRule, now_ms: int, at_least_ms: int | None = None
) -> int | None:
    """Return the watermark for a seal: the highest timestamp, or `at_least_ms` if higher. None means neither exists.

    A seal does not wait for slow partitions. It is still capped by the broker's clock, so that a producer with a fast
    clock cannot finalize the future.
    """
    watermark_ms = max((ms for ms in (_find_max_timestamp(activities), at_least_ms) if ms is not None), default=None)
    if watermark_ms is None:
        return None
    return watermark_ms if rule.ahead_ms is None else min(watermark_ms, now_ms + max(rule.ahead_ms, 0))


def compute_step_watermark(previous_ms: int, rule: TickRule, now_ms: int) -> int | None:
    """Return the watermark for a tick that is needed only for its cut: 1 ms above the previous watermark.

    Return None while the watermark is exactly at the clock's cap. A watermark above the cap (after a seal, or from
    another node's clock) still advances, because the wait could last as long as the clocks differ.
    """
    is_held = rule.ahead_ms is not None and previous_ms == now_ms + rule.ahead_ms
    return None if is_held else previous_ms + 1


def make_next_tick(previous: Tick, results: Sequence[FenceResult], policy: LatePolicy) -> Tick | None:
    """Build the next tick from one fence result per partition. Return None if the watermark would not advance.

    The results are in partition order and may come from several attempts at the same tick. Each result's watermark was
    fenced in its own partition, so their minimum is fenced in all.
    """
    assert len(results) >= len(previous.cut), f"Got {len(results)} fence results for {len(previous.cut)} partitions."
    assert all(result.number == previous.number + 1 for result in results), (
        f"A fence result does not belong to tick {previous.number + 1}."
    )
    bounds = [result.watermark_ms for result in results]
    bounds += [result.hold_ms - 1 for result in results if result.hold_ms is not None]
    watermark_ms = min(bounds)
    if watermark_ms <= previous.watermark_ms:
        return None
    tick = Tick(previous.number + 1, watermark_ms, tuple(result.cut for result in results), policy)
    assert tick.is_successor_of(previous), f"The cut moved backwards, from {previous.cut} to {tick.cut}."
    return tick


def find_partition_ahead(activities: Sequence[PartitionActivity], now_ms: int) -> int | None:
    """Return the partition with the highest timestamp, if that timestamp is ahead of the clock."""
    greatest_ms, partition = max(
        (_get_progress_ms(activity), partition) for partition, activity in enumerate(activities)
    )
    return partition if greatest_ms > now_ms else None


def find_blocking_partition(activities: Sequence[PartitionActivity], rule: TickRule, now_ms: int) -> int | None:
    """Return the slowest active partition if it, rather than the clock, is holding back the watermark."""
    active = [
        (_get_progress_ms(one), partition) for partition, one in enumerate(activities) if not is_idle(one, rule, now_ms)
    ]
    if not active:
        return None
    least_ms, partition = min(active)
    is_held_by_clock = rule.ahead_ms is not None and least_ms - rule.lateness_ms >= now_ms + rule.ahead_ms
    return None if is_held_by_clock else partition


def _find_max_timestamp(activities: Sequence[PartitionActivity]) -> int | None:
    return max((activity.greatest_ms for activity in activities if activity.greatest_ms is not None), default=None)


def _get_progress_ms(activity: PartitionActivity) -> int:
    """Return a partition's highest timestamp, or the lowest possible timestamp if it is empty."""
    return TIMESTAMP_MS_MIN if activity.greatest_ms is None else activity.greatest_ms
