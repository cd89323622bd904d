"""How the sources of a topic hold its watermark (the topic setting `sync.hold.ms`). Pure.

The watermark stays a margin below the watermark of every channel that holds. A channel stops holding when it is more
than `sync.hold.ms` behind the candidate, or when its watermark has not risen for that long. The second rule is for a
topic that has gone quiet, whose candidate never moves away from a dead source.

The margin is for the ticks that are needed only for their cut, each of which advances the watermark by 1 ms.
"""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Final

import msgspec

from .inbound_channels import InboundChannel

UNLIMITED: Final = -1
MARGIN_MS_MIN: Final = 100


class ChannelMark(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The watermark of a channel. `is_stalled` means that it has not risen for `sync.hold.ms`."""

    source: str
    watermark_ms: int
    is_stalled: bool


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


def iter_marks(
    source: str, registered_ms: int, channels: Mapping[int, InboundChannel], *, hold_ms: int, now_ms: int
) -> Iterator[ChannelMark]:
    """Yield the marks of one source. The channels that it has not opened yet hold from its registration."""

    def is_stalled(risen_ms: int) -> bool:
        # A time far in the future comes from a former leader with a wrong clock.
        return hold_ms != UNLIMITED and abs(now_ms - risen_ms) >= hold_ms

    expected_count = 1
    for channel in channels.values():
        expected_count = max(expected_count, channel.partition_count)
        yield ChannelMark(source, channel.watermark_ms, is_stalled(channel.risen_ms))
    if len(channels) < expected_count:
        yield ChannelMark(source, registered_ms, is_stalled(registered_ms))


def is_holding(mark: ChannelMark, *, hold_ms: int, candidate_ms: int, watermark_ms: int) -> bool:
    """Return whether a channel holds the topic, whose watermark is `watermark_ms`.

    Stalled marks are reported only while their partition's leader is new. Such a source may have been unable to
    deliver, so it keeps holding unless the watermark has passed it already.
    """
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
