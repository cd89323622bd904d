"""How the sources of a topic hold its watermark (the topic setting `sync.hold.ms`). Pure.

The watermark stays a margin below the watermark of every channel that holds. A channel is *active* for `sync.hold.ms`
after its last progress or heartbeat (`sync.hold_rules`). It then holds however far the other events are ahead, unless
the topic's watermark has already passed it by more than the hold. After an outage of the cloud, every channel that the
watermark has not passed holds again.

A channel that was last written before data format 8 has no recorded activity. It holds until it is more than
`sync.hold.ms` behind the candidate, or its watermark has not risen for that long.

The margin is for the ticks that are needed only for their cut, each of which advances the watermark by 1 ms.

A channel *replays* when it has records at or below its own watermark, for example during an import of old events. It
then has a second watermark, which follows those records and holds only while the topic has not passed it. Otherwise
each delivery would raise the topic's watermark to its highest timestamp, and make part of the next one late.
"""

import math
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Final

import msgspec

from store.model.events import TIMESTAMP_MS_MIN

from .inbound_channels import InboundChannel

UNLIMITED: Final = -1
MARGIN_MS_MIN: Final = 100
RETRY_MS: Final = 60_000
"""The longest interval between the retries of an edge."""
# Brief outages renew the hold of a silent source only for this many holds, or frequent ones would do so forever.
RENEWALS_MAX: Final = 3


class ChannelMark(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The watermark of a channel. `is_stalled` means that it holds only because of an outage of the cloud."""

    source: str
    watermark_ms: int
    is_stalled: bool
    is_replay: bool = False
    is_active: bool = False


@dataclass(frozen=True, slots=True)
class SourceHold:
    """The channel that is furthest behind among those that hold. A lease is a hold without a `source`."""

    source: str
    watermark_ms: int
    margin_ms: int

    @property
    def limit_ms(self) -> int:
        """The highest watermark that events and the clock may lead to."""
        return self.watermark_ms - self.margin_ms

    def allows_step(self, previous_ms: int, *, is_requested: bool) -> bool:
        """Return whether the watermark may advance by 1 ms. Steps for late events leave half the margin to cuts.

        A returning source may be below the watermark already. It then delays no cut, which would only fill memory.
        """
        if is_requested:
            return previous_ms != self.watermark_ms
        return previous_ms < self.watermark_ms - self.margin_ms // 2


def compute_margin_ms(lateness_ms: int) -> int:
    return max(lateness_ms, MARGIN_MS_MIN)


def compute_excused_ms(outages: Iterable[tuple[int, int | None]], hold_ms: int) -> float:
    """Return the longest silence of a source that the cloud's outages excuse.

    Each outage is given by the time since its end, and its length if that is known.
    """
    lengths_ms = [length_ms for age_ms, length_ms in outages if age_ms < hold_ms + RETRY_MS]
    if any(one is None or one >= RETRY_MS for one in lengths_ms):
        return math.inf
    return RENEWALS_MAX * (hold_ms + RETRY_MS) if lengths_ms else 0


def iter_marks(
    source: str,
    registered_ms: int,
    channels: Mapping[int, InboundChannel],
    *,
    hold_ms: int,
    excused_ms: float,
    now_ms: int,
) -> Iterator[ChannelMark]:
    """Yield the marks of one source that may hold. The channels that it has not opened hold from its registration."""

    def make(watermark_ms: int, changed_ms: int, active_ms: int, *, is_replay: bool) -> Iterator[ChannelMark]:
        # A time far in the future comes from a former leader with a wrong clock.
        is_active = -hold_ms - RETRY_MS < now_ms - active_ms < hold_ms and active_ms > 0
        is_stalled = hold_ms != UNLIMITED and not is_active and abs(now_ms - changed_ms) >= hold_ms
        if not is_stalled or abs(now_ms - max(changed_ms, active_ms)) < excused_ms:
            yield ChannelMark(source, watermark_ms, is_stalled, is_replay, is_active)

    open_count, expected_count = 0, 1
    for channel in channels.values():
        if not channel.is_obsolete:
            open_count, expected_count = open_count + 1, max(expected_count, channel.partition_count)
            active_ms = channel.risen_ms + RETRY_MS if channel.is_restored else channel.active_ms
            yield from make(channel.watermark_ms, channel.risen_ms, active_ms, is_replay=False)
            if channel.replay_ms is not None:
                yield from make(channel.replay_ms, channel.replay_changed_ms, active_ms, is_replay=True)
    if open_count < expected_count:
        yield from make(registered_ms, registered_ms, registered_ms, is_replay=False)
        # They may have history of any age, so the first tick waits for them.
        yield from make(TIMESTAMP_MS_MIN, registered_ms, registered_ms, is_replay=True)


def is_holding(mark: ChannelMark, *, hold_ms: int, candidate_ms: int, watermark_ms: int) -> bool:
    """Return whether a channel holds the topic, whose watermark is `watermark_ms`."""
    if (mark.is_replay or mark.is_stalled) and mark.watermark_ms < watermark_ms:
        return False
    if hold_ms == UNLIMITED or mark.is_stalled:
        return True
    return (watermark_ms if mark.is_active else candidate_ms) - mark.watermark_ms <= hold_ms


def find_hold(
    marks: Iterable[ChannelMark], *, hold_ms: int, lateness_ms: int, candidate_ms: int, watermark_ms: int
) -> SourceHold | None:
    holding = (
        one for one in marks if is_holding(one, hold_ms=hold_ms, candidate_ms=candidate_ms, watermark_ms=watermark_ms)
    )
    slowest = min(holding, key=lambda one: one.watermark_ms, default=None)
    return None if slowest is None else SourceHold(slowest.source, slowest.watermark_ms, compute_margin_ms(lateness_ms))
