"""Finds the offsets from which a new app or output must read to see every event at or after a given time."""

from collections.abc import Sequence
from typing import NamedTuple

from ..dsl.start_position import format_time
from ..dsl.streams import MergePlan
from ..engine.app_changes import Action, TaskPlan
from ..engine.graph import Graph
from ..engine.readers import ResumePosition, get_end_rank
from ..engine.records import TICKS_VIEW, TickMessage, ViewEnds, decode_tick
from ..errors import SourceError
from ..kafka.clients import Consumer, TopicPartition
from ..model.events import NEVER_MS

POLL_MS = 100


class StartPositions(NamedTuple):
    """Where the outputs that do not resume must start reading each topic, and the plan that the retained events allow.

    `since_ms` is the time from which a task without commits passes batches to agents.
    """

    resumes: Sequence[ResumePosition]
    task: TaskPlan
    since_ms: int
    warnings: Sequence[str] = ()


async def find_start_positions(
    consumer: Consumer,
    ticks: Consumer | None,
    plan: MergePlan,
    by_stream: Sequence[Sequence[TopicPartition]],
    task: TaskPlan,
    *,
    has_batches: bool,
) -> StartPositions:
    """Find the start of a task's new outputs. There are no positions if it has none. Raises SourceError."""
    graphs = {index: Graph([one.node]) for index, one in enumerate(task.outputs) if not one.is_resumed}
    needs_ms = {
        index: graph.find_input_start_ms(
            NEVER_MS if (at_ms := task.outputs[index].record.emitted) == NEVER_MS else at_ms + 1
        )
        for index, graph in graphs.items()
    }
    starts_ms = [*needs_ms.values(), *([plan.since_ms] if task.is_first and has_batches else [])]
    if not starts_ms:
        return StartPositions((), task, plan.since_ms)
    is_new_app = task.is_first and all(one.action is not Action.FOLLOW for one in task.outputs)
    from_ms = min(starts_ms)
    try:
        resumes = await _find_positions(consumer, ticks, plan, by_stream, from_ms)
    except SourceError:
        if is_new_app:
            raise
        resumes = await _find_positions(consumer, ticks, plan, by_stream, from_ms := NEVER_MS)
    if from_ms != NEVER_MS or (is_new_app and (plan.since_ms != NEVER_MS or ticks is None)):
        return StartPositions(resumes, task, plan.since_ms)
    # If the oldest events were deleted, emit only the windows that are complete.
    if (complete_ms := await _fetch_complete_from_ms(consumer, ticks, plan, by_stream, resumes)) == NEVER_MS:
        return StartPositions(resumes, task, plan.since_ms)
    if is_new_app:
        since_ms = Graph([one.node for one in task.outputs]).find_output_start_ms(complete_ms)
        return StartPositions(
            resumes, task._replace(outputs=[one.start_at(since_ms) for one in task.outputs]), since_ms
        )
    outputs, warnings = list(task.outputs), list[str]()
    for index in (index for index, need_ms in needs_ms.items() if need_ms < complete_ms):
        outputs[index] = outputs[index].start_at(graphs[index].find_output_start_ms(complete_ms))
        warnings.append(
            f"The events before {format_time(complete_ms)} were deleted, so {outputs[index].node.name} is computed"
            " without them."
        )
    return StartPositions(resumes, task._replace(outputs=outputs), plan.since_ms, warnings)


def choose_earlier(first: ResumePosition, second: ResumePosition) -> ResumePosition:
    """Return a position from which a task reads everything that it would read from either of these."""
    offsets = {number: min(offset, second.offsets[number]) for number, offset in first.offsets.items()}
    greatest_ms = {
        number: at_ms for number, at_ms in first.greatest_ms.items() if offsets[number] == first.offsets[number]
    }
    return ResumePosition(
        offsets, min(first.tick, second.tick), min(first.watermark_ms, second.watermark_ms), greatest_ms
    )


async def _find_positions(
    consumer: Consumer,
    ticks: Consumer | None,
    plan: MergePlan,
    by_stream: Sequence[Sequence[TopicPartition]],
    from_ms: int,
) -> list[ResumePosition]:
    if ticks is None:
        return [await find_topic_start(consumer, one, from_ms) for one in by_stream]
    return [
        await find_view_start(consumer, ticks, topic, view, from_ms, is_keyed=plan.key is not None)
        for topic, (view,) in zip(plan.topics, by_stream, strict=True)
    ]


async def _fetch_complete_from_ms(
    consumer: Consumer,
    ticks: Consumer | None,
    plan: MergePlan,
    by_stream: Sequence[Sequence[TopicPartition]],
    firsts: Sequence[ResumePosition],
) -> int:
    """Return the time from which all events are retained, or NEVER_MS if none was deleted."""
    if ticks is not None:
        truncated = [topic for topic, first in zip(plan.topics, firsts, strict=True) if first.tick]
        return max([await fetch_first_watermark_ms(ticks, topic) + 1 for topic in truncated], default=NEVER_MS)
    times = {
        one: 0 for some, first in zip(by_stream, firsts, strict=True) for one in some if first.offsets[one.partition]
    }
    found = (await consumer.offsets_for_times(times)).values() if times else ()
    return max(
        (one.timestamp + plan.lateness_ms for one in found if one and one.timestamp is not None), default=NEVER_MS
    )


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
    return (await fetch_ticks(ticks, tick_partition, offset, 1))[0]


async def fetch_ticks(
    ticks: Consumer, tick_partition: TopicPartition, offset: int, count_max: int
) -> list[TickMessage]:
    ticks.assign([tick_partition])
    ticks.seek(tick_partition, offset)
    while True:
        found = await ticks.getmany(timeout_ms=POLL_MS, max_records=count_max)
        if records := found.get(tick_partition):
            return [decode_tick(record.value) for record in records]
