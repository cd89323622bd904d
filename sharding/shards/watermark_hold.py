"""How long the watermark holds after a broker outage (the topic setting `recovery.ms`). Pure.

Producers buffer their records during an outage and reconnect one by one. Without a hold, the first one to reconnect
moves the watermark past the backlog of all the others.

Clients back off exponentially, so the time they need to come back grows with the length of the outage. The hold is
therefore twice that length plus a margin, and at most `recovery.ms`: a leader transfer costs about two seconds, not the
whole setting. A node that has just started does not know the length. The watermark stood still during the outage, so
its distance from the clock is an upper bound (docs/decisions/0029).

All times are on the monotonic clock, except where a name or a docstring says wall clock or event time.
"""

from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from .watermark_rules import TickRule

# Covers the time to detect a dead leader, and a client's metadata refresh.
MARGIN_MS: Final = 2_000
# Backlog and repeated outages extend a hold to at most this multiple.
EXTENSION_FACTOR: Final = 10


class OutageCause(StrEnum):
    """`LEADER_CHANGE` includes a lost quorum. `REJECTIONS`: the leader lacked disk space or memory."""

    RESTART = "restart"
    LEADER_CHANGE = "leader_change"
    STALL = "stall"
    REJECTIONS = "rejections"
    PROMOTION = "promotion"


@dataclass(frozen=True, slots=True, kw_only=True)
class Outage:
    """A period in which a shard accepted no writes.

    `length_ms` is None if it is unknown. Only topics created before `created_before_ms` (wall clock) are affected.
    """

    cause: OutageCause
    ended_ms: int
    length_ms: int | None
    created_before_ms: int

    def is_longer_than(self, other: "Outage") -> bool:
        return other.length_ms is not None and (self.length_ms is None or self.length_ms > other.length_ms)


def compute_hold_ms(outage: Outage, rule: TickRule, *, watermark_ms: int, wall_offset_ms: int) -> int:
    """Return how long the watermark holds after an outage, before any extension.

    `wall_offset_ms` is the wall clock minus the monotonic clock.
    """
    length_ms = rule.recovery_ms if outage.length_ms is None else outage.length_ms
    if rule.ahead_ms is not None:
        lag_ms = outage.ended_ms + wall_offset_ms + rule.ahead_ms - watermark_ms
        length_ms = min(length_ms, max(lag_ms, 0))
    return min(rule.recovery_ms, 2 * length_ms + MARGIN_MS)


def compute_hold_end_ms(outage: Outage, rule: TickRule, duration_ms: int, backlog_ms: int | None) -> int:
    """Return when a hold of `duration_ms` ends, if backlog last arrived at `backlog_ms`."""
    end_ms = outage.ended_ms + duration_ms
    if backlog_ms is not None:
        end_ms = max(end_ms, backlog_ms + min(duration_ms, rule.idle_ms))
    return min(end_ms, outage.ended_ms + EXTENSION_FACTOR * duration_ms)


def is_backlog(outage: Outage, rule: TickRule, times_ms: tuple[int, int], *, now_ms: int, wall_offset_ms: int) -> bool:
    """Return whether a batch with these least and greatest event times was delayed by the outage.

    Events from before the outage are a load of historic data, which must not extend the hold.
    """
    least_ms, greatest_ms = times_ms
    if least_ms >= now_ms + wall_offset_ms - rule.lateness_ms:
        return False
    if outage.length_ms is None:
        return True
    return greatest_ms >= outage.ended_ms - outage.length_ms + wall_offset_ms - rule.lateness_ms
