"""How the sources of a topic hold its watermark (the topic setting `sync.hold.ms`). Pure.

The watermark stays a margin below the watermark of every channel that holds. A channel stops holding when it is more
than `sync.hold.ms` behind the candidate, or when its watermark has not risen for that long. The second rule is for a
topic that has gone quiet, whose candidate never moves away from a dead source.

The margin is for the ticks that are needed only for their cut, each of which advances the watermark by 1 ms.

A channel *replays* when it has records at or below its own watermark, for example during an import of old events. It
then has a second watermark, which follows those records and holds only while the topic has not passed it. Otherwise
each delivery would raise the topic's watermark to its highest timestamp, and make part of the next one late.
"""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Final

import msgspec

from store.model.events import TIMESTAMP_MS_MIN

from .inbound_channels import InboundChannel

UNLIMITED: Final = -1
MARGIN_MS_MIN: Final = 100


class ChannelMark(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The watermark of a channel. `is_stalled` means that it has not risen for `sync.hold.ms`."""

    source: str
    watermark_ms: int
    is_stalled: bool
    is_replay: bool = False


@dataclass(frozen=True, slots=True)
class SourceHold:
    """The channel that is furthest behind among those that hold."""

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


def compute_replay_ms(channel_ms: int, reported_ms: int, greatest_ms: int | None, fence_ms: int) -> int | None:
    """Return the watermark of a replay, or None if the channel does not replay or the fence has passed its records.

    `channel_ms` is the channel's watermark before a delivery, which has the watermark `reported_ms` and the highest
    timestamp `greatest_ms`. The first covers the unsent records. The second covers those that the edge has yet to
    receive, as it does for an ordinary producer.
    """
    bounds = (reported_ms,) if greatest_ms is None else (reported_ms, greatest_ms - 1)
    return min((one for one in bounds if max(fence_ms, TIMESTAMP_MS_MIN + 1) <= one < channel_ms), default=None)


def iter_marks(
    source: str, registered_ms: int, channels: Mapping[int, InboundChannel], *, hold_ms: int, now_ms: int
) -> Iterator[ChannelMark]:
    """Yield the marks of one source. The channels that it has not opened yet hold from its registration."""

    def is_stalled(risen_ms: int) -> bool:
        # A time far in the future comes from a former leader with a wrong clock.
        return hold_ms != UNLIMITED and abs(now_ms - risen_ms) >= hold_ms

    open_count, expected_count = 0, 1
    for channel in channels.values():
        if not channel.is_obsolete:
            open_count, expected_count = open_count + 1, max(expected_count, channel.partition_count)
            yield ChannelMark(source, channel.watermark_ms, is_stalled(channel.risen_ms))
            if channel.replay_ms is not None:
                yield ChannelMark(source, channel.replay_ms, is_stalled(channel.replay_changed_ms), is_replay=True)
    if open_count < expected_count:
        yield ChannelMark(source, registered_ms, is_stalled(registered_ms))


def is_holding(mark: ChannelMark, *, hold_ms: int, candidate_ms: int, watermark_ms: int) -> bool:
    """Return whether a channel holds the topic, whose watermark is `watermark_ms`.

    Stalled marks are reported only while their partition's leader is new. Such a source may have been unable to
    deliver, so it keeps holding unless the watermark has passed it already.
    """
    if mark.is_replay and mark.watermark_ms < watermark_ms:
        return False
    if hold_ms == UNLIMITED:
        return True
    return candidate_ms - mark.watermark_ms <= hold_ms and (not mark.is_stalled or mark.watermark_ms >= watermark_ms)


def find_hold(
    marks: Iterable[ChannelMark], *, hold_ms: int, lateness_ms: int, candidate_ms: int, watermark_ms: int
) -> SourceHold | None:
    holding = (
        one for one in marks if is_holding(one, hold_ms=hold_ms, candidate_ms=candidate_ms, watermark_ms=watermark_ms)
    )
    slowest = min(holding, key=lambda one: one.watermark_ms, default=None)
    return None if slowest is None else SourceHold(slowest.source, slowest.watermark_ms, compute_margin_ms(lateness_ms))
