"""How far the watermark of a mirror may advance. Pure.

The ordinary rules apply, but their clock is the time up to which the source has been copied. An outage of the mirror
stops that clock, and so makes no event late.
"""

from collections.abc import Sequence
from typing import NamedTuple

from store.model.events import TIMESTAMP_MS_MAX, TIMESTAMP_MS_MIN

from ..api.mirrors import MirrorMark
from .source_holds import MARGIN_MS_MIN, SourceHold
from .watermark_rules import PartitionActivity, TickRule, compute_candidate, is_idle


class MirrorLimit(NamedTuple):
    clock_ms: int = TIMESTAMP_MS_MIN
    candidate_ms: int = TIMESTAMP_MS_MIN
    is_idle: bool = False

    def to_hold(self, rule: TickRule, last_ms: int) -> SourceHold:
        """Hold at the end of the last interval that is safe as a whole, or entered already (docs/decisions/0124)."""
        safe_ms = TIMESTAMP_MS_MAX if rule.ahead_ms is None else self.clock_ms + rule.ahead_ms
        inside_ms = max(last_ms, safe_ms - (step_count := MARGIN_MS_MIN - 1))
        return SourceHold("", inside_ms - (inside_ms + 1) % MARGIN_MS_MIN + step_count, step_count)

    def advance(
        self, mark: MirrorMark, activities: Sequence[PartitionActivity], rule: TickRule, idle_watermark_ms: int | None
    ) -> "MirrorLimit":
        """Apply a mark. Earlier ones stay true, also those of another client that is further ahead."""
        if mark.floor_ms is not None or mark.is_last:
            activities = [PartitionActivity(one.greatest_ms, mark.read_ms - rule.idle_ms) for one in activities]
        found_ms, clock_ms = compute_candidate(activities, rule, mark.read_ms), mark.read_ms
        candidate_ms = TIMESTAMP_MS_MIN if found_ms is None else found_ms
        is_silent = mark.floor_ms is None and all(is_idle(one, rule, clock_ms) for one in activities)
        if mark.floor_ms is not None:
            clock_ms = min(clock_ms, mark.floor_ms)
            candidate_ms = min(candidate_ms, mark.floor_ms - 1 - MARGIN_MS_MIN) - rule.lateness_ms
        elif is_silent and idle_watermark_ms is not None:
            candidate_ms = max(candidate_ms, min(idle_watermark_ms, clock_ms - (rule.idle_advance_ms or 0)))
        return MirrorLimit(max(self.clock_ms, clock_ms), max(self.candidate_ms, candidate_ms), is_silent)
