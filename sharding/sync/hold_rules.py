"""What a delivery means for its channel's hold on the cloud's watermark (see `shards.source_holds`). Pure."""

from typing import Final

from store.model.events import TIMESTAMP_MS_MIN

from ..api.materialized import TimeGrid
from ..shards.inbound_channels import InboundChannel
from ..shards.source_holds import RETRY_MS, UNLIMITED, compute_margin_ms
from .messages import Delivery

IMPORT_AGE_MS: Final = 60_000
"""Records that are this far below their channel's watermark are an import, and not merely delayed."""
CLOCK_LAG_MS_MAX: Final = 3_600_000
"""An edge whose clock and lateness lag by more than this, and than the hold, would delay all results forever."""
PACE_MS: Final = 60_000
"""How far a channel may be ahead of the watermark of a crowded topic whose hold has a limit."""
MONTH_MS_MAX: Final = 31 * 86_400_000


def compute_overdue_ms(grid: TimeGrid, unmoved_ms: int) -> int:
    """Return the lag to report for a materialized view whose position has not moved for `unmoved_ms`.

    The cloud then stops waiting for a blocked or idle one, as for a slow clock, but not during a window or a backfill.
    Whole hours keep the heartbeats of a metered link equal.
    """
    window_ms = grid.months * MONTH_MS_MAX or grid.width_ms
    return max(0, unmoved_ms - window_ms) // CLOCK_LAG_MS_MAX * CLOCK_LAG_MS_MAX


def compute_active_ms(
    channel: InboundChannel | None, delivery: Delivery, *, hold_ms: int, now_ms: int, is_throttled: bool
) -> int:
    """Return the time from which the channel's hold counts after a delivery, or 0 if its edge lags permanently.

    A blocked channel sends only fences, which renew nothing. So does a throttled one, but through no fault of its own.
    A metered edge is not away until its next heartbeat is due.
    """
    clock_ms, has_more = delivery.clock_watermark_ms, delivery.has_more
    if clock_ms is None:  # An edge of an earlier release reports neither.
        clock_ms, has_more = delivery.watermark_ms, delivery.backlog_count > 0
    if not has_more and now_ms - clock_ms > max(hold_ms, CLOCK_LAG_MS_MAX):
        return 0
    if is_throttled:
        return now_ms + RETRY_MS
    is_fence = delivery.start != delivery.end and delivery.start.offset == delivery.end.offset
    if channel is not None and is_fence and delivery.watermark_ms <= channel.watermark_ms:
        return channel.active_ms
    return now_ms + RETRY_MS if delivery.is_metered else now_ms


def compute_replay_ms(
    channel: InboundChannel, delivery: Delivery, greatest_ms: int | None, *, fence_ms: int, now_ms: int
) -> int | None:
    """Return the watermark of a replay, or None if the channel does not replay or the fence has passed its records.

    The delivery's watermark covers the unsent records. Its highest timestamp, `greatest_ms`, and the watermark of the
    edge's stream cover those that the edge has yet to receive.
    """
    reported_ms, floor_ms = min(delivery.watermark_ms, now_ms), max(fence_ms, TIMESTAMP_MS_MIN + 1)
    newest_ms = None if greatest_ms is None else greatest_ms - 1
    bounds = [one for one in (reported_ms, newest_ms) if one is not None and floor_ms <= one < channel.watermark_ms]
    if (stream_ms := delivery.stream_watermark_ms) is not None and fence_ms <= stream_ms < reported_ms:
        bounds.append(stream_ms)
    times_ms = [one for one in (newest_ms, channel.replay_ms) if one is not None and one >= fence_ms]
    is_importing = any(abs(one - channel.watermark_ms) > IMPORT_AGE_MS for one in times_ms)
    if is_importing and delivery.has_more and reported_ms < fence_ms:
        # An unsent record that is late in any case hides the timestamps of those that are not.
        bounds.append(fence_ms)
    return min(bounds, default=None)


def is_import(channel: InboundChannel, replay_ms: int | None, fence_ms: int) -> bool:
    return replay_ms is not None and fence_ms <= replay_ms < channel.watermark_ms - IMPORT_AGE_MS


def is_ahead(channel: InboundChannel, *, hold_ms: int, lateness_ms: int, fence_ms: int) -> bool:
    """Return whether the channel's next records could only wait in memory for a slower source."""
    # A replay that holds the watermark must continue, or nothing would ever leave memory.
    replay_ms = channel.replay_ms
    watermark_ms = replay_ms if replay_ms is not None and replay_ms >= fence_ms else channel.watermark_ms
    return watermark_ms - compute_margin_ms(lateness_ms) > fence_ms + (0 if hold_ms == UNLIMITED else PACE_MS)
