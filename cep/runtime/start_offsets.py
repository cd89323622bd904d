"""Finds the offsets from which a new app must read to see every event at or after a given time."""

from collections.abc import Sequence

from ..dsl.start_position import format_time
from ..engine.readers import ResumePosition, get_end_rank
from ..engine.records import TICKS_VIEW, TickMessage, ViewEnds, decode_tick
from ..errors import SourceError
from ..kafka.clients import Consumer, TopicPartition
from ..model.events import NEVER_MS

POLL_MS = 100


async def find_view_start(
    consumer: Consumer, ticks: Consumer, topic: str, view: TopicPartition, from_ms: int, *, is_keyed: bool
) -> ResumePosition:
    """Return the position in a view just after the last tick whose watermark is below `from_ms`.

    All events before that position are older than `from_ms`. NEVER_MS selects all retained events. Raises SourceError
    if needed events have been deleted.
    """
    tick_partition = TopicPartition(topic + TICKS_VIEW, 0)
    first = (await ticks.beginning_offsets([tick_partition]))[tick_partition]  # Tick n is at offset n - 1.
    first_rank = (await consumer.beginning_offsets([view]))[view]
    after = first
    if from_ms >= 0:  # Brokers cannot look up a time before 1970.
        end = (await ticks.end_offsets([tick_partition]))[tick_partition]
        found = (await ticks.offsets_for_times({tick_partition: from_ms}))[tick_partition]
        after = end if found is None else found.offset
        if found is not None and found.offset <= first:
            _check_not_deleted(topic, first, found.timestamp, from_ms)
    elif from_ms != NEVER_MS:
        _check_not_deleted(topic, first, None, from_ms)
    if after <= first:
        return ResumePosition({view.partition: first_rank}, tick=first)
    tick = await _fetch_tick(ticks, tick_partition, after - 1)
    rank = get_end_rank(tick, view.partition if is_keyed else None)
    return ResumePosition({view.partition: max(rank, first_rank)}, tick.n, tick.watermark)


async def fetch_first_watermark_ms(ticks: Consumer, topic: str) -> int:
    """Return the watermark of a topic's oldest retained tick. All newer events are still retained."""
    tick_partition = TopicPartition(topic + TICKS_VIEW, 0)
    return (
        await _fetch_tick(ticks, tick_partition, (await ticks.beginning_offsets([tick_partition]))[tick_partition])
    ).watermark


async def fetch_last_tick(ticks: Consumer, topic: str) -> TickMessage:
    """Return the topic's latest tick. Without any, that is tick 0, whose watermark is NEVER_MS."""
    tick_partition = TopicPartition(topic + TICKS_VIEW, 0)
    first, end = (
        (await ticks.beginning_offsets([tick_partition]))[tick_partition],
        (await ticks.end_offsets([tick_partition]))[tick_partition],
    )
    if end <= first:
        return TickMessage(0, NEVER_MS, ViewEnds(0, [], 0))
    return await _fetch_tick(ticks, tick_partition, end - 1)


async def find_topic_start(consumer: Consumer, partitions: Sequence[TopicPartition], from_ms: int) -> ResumePosition:
    """Return each partition's offset of its first record at or after `from_ms`, even if timestamps are unordered.

    The skipped records are all older, so they could not have made a later record late. Raises SourceError if needed
    records may have been deleted.
    """
    firsts = await consumer.beginning_offsets(partitions)
    offsets = {one.partition: firsts[one] for one in partitions}
    if from_ms >= 0:
        ends = await consumer.end_offsets(partitions)  # Fetched first, because a matching record may arrive in between.
        found = await consumer.offsets_for_times(dict.fromkeys(partitions, from_ms))
        for one in partitions:
            record = found[one]
            offsets[one.partition] = ends[one] if record is None else record.offset
            if record is not None and record.offset <= firsts[one]:
                _check_not_deleted(one.topic, firsts[one], record.timestamp, from_ms)
    return ResumePosition(offsets)


def _check_not_deleted(topic: str, first: int, first_ms: int | None, from_ms: int) -> None:
    if first > 0:
        detail = "" if first_ms is None else f", and its data starts at about {format_time(first_ms)}"
        raise SourceError(
            f"The oldest events of {topic!r} were deleted{detail}. `since` needs all events from"
            f" {format_time(from_ms)} on. Start at a later time."
        )


async def _fetch_tick(ticks: Consumer, tick_partition: TopicPartition, offset: int) -> TickMessage:
    ticks.assign([tick_partition])
    ticks.seek(tick_partition, offset)
    while True:
        found = await ticks.getmany(timeout_ms=POLL_MS, max_records=1)
        for record in found.get(tick_partition, ()):
            return decode_tick(record.value)
