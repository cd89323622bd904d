"""How the watermark of a silent topic follows the clock (the topic setting `idle.advance.ms`). Pure.

    watermark = min(anchor + silence, clock) - idle.advance.ms

*Silence* is the monotonic time for which every partition could accept records and none received any. The *anchor* is
the highest timestamp, or the watermark at the start of the silence if that is later. Event time therefore continues at
the speed of the clock from where it stopped, and neither a wrong clock nor a paused import of old data makes it jump.

Each interruption starts a new silence, and leaves the watermark further behind the clock. Once producers have had time
to reconnect, a lag of up to an hour is closed (docs/decisions/0039).

All times are on the monotonic clock, except where a name or a docstring says wall clock or event time.
"""

from dataclasses import dataclass
from typing import Final

from .watermark_rules import CLOCK_STEP_MS, STALL_MS, TickRule

# A lag is closed after this much silence, or after `recovery.ms` if that is longer.
CATCH_UP_AFTER_MS: Final = 30_000
# A larger lag means historical data or a wrong clock.
CATCH_UP_MS_MAX: Final = 3_600_000


@dataclass(frozen=True, slots=True, kw_only=True)
class TopicSample:
    """The state of a topic at `at_ms`. `wall_offset_ms` is the wall clock minus the monotonic clock.

    `reached_ms` is the later of the highest timestamp and the watermark. `interrupted_ms` is the last time at which a
    partition could not accept records or had an open transaction, if there was one.
    """

    at_ms: int
    wall_offset_ms: int
    end_offsets: tuple[int, ...]
    reached_ms: int
    interrupted_ms: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Silence:
    """A silence from `since_ms` to the sample `last`. `anchor_ms` is event time.

    `trusted_offset_ms` is the wall clock offset when the last record was seen, so it excludes later clock steps.
    """

    since_ms: int
    anchor_ms: int
    trusted_offset_ms: int
    last: TopicSample

    @property
    def length_ms(self) -> int:
        return self.last.at_ms - self.since_ms


def update_silence(silence: Silence | None, sample: TopicSample) -> Silence:
    """Extend a silence to the next sample, or start a new one. Samples more than `STALL_MS` apart mean a stall."""
    since_ms, anchor_ms, trusted_offset_ms = sample.at_ms, sample.reached_ms, sample.wall_offset_ms
    if silence is not None and sample.end_offsets == silence.last.end_offsets:
        trusted_offset_ms = silence.trusted_offset_ms
        if not _is_interrupted(silence, sample):
            # Event time continues from a seal that has moved the watermark ahead of it.
            since_ms = silence.since_ms
            anchor_ms = max(silence.anchor_ms, sample.reached_ms - (sample.at_ms - since_ms))
    return Silence(since_ms=since_ms, anchor_ms=anchor_ms, trusted_offset_ms=trusted_offset_ms, last=sample)


def _is_interrupted(silence: Silence, sample: TopicSample) -> bool:
    return (
        sample.at_ms - silence.last.at_ms > STALL_MS
        or abs(sample.wall_offset_ms - silence.last.wall_offset_ms) > CLOCK_STEP_MS
        or (sample.interrupted_ms is not None and sample.interrupted_ms > silence.since_ms)
    )


def compute_idle_watermark(silence: Silence, rule: TickRule) -> int | None:
    """Return the watermark that a silence allows, or None if the setting is off or the topic is not idle yet."""
    if rule.idle_advance_ms is None or silence.length_ms < rule.idle_ms:
        return None
    event_time_ms = silence.anchor_ms + silence.length_ms
    if 0 < (lag_ms := compute_due_lag_ms(silence, rule)) <= CATCH_UP_MS_MAX:
        event_time_ms += lag_ms
    wall_ms = silence.last.at_ms + silence.last.wall_offset_ms
    watermark_ms = min(event_time_ms, wall_ms) - rule.idle_advance_ms
    return watermark_ms if rule.ahead_ms is None else min(watermark_ms, wall_ms + rule.ahead_ms)


def compute_due_lag_ms(silence: Silence, rule: TickRule) -> int:
    """Return how far event time is behind the clock once the silence is long enough to close that lag, and else 0."""
    if silence.length_ms < max(rule.recovery_ms, CATCH_UP_AFTER_MS):
        return 0
    return max(0, silence.since_ms + silence.trusted_offset_ms - silence.anchor_ms)
