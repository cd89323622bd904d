"""Recomputes an app's rows for a time range from the retained events, without publishing or committing anything."""

import time
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Sequence
from functools import partial
from typing import Final, NamedTuple

from ..dsl.start_position import format_time, get_initial_emitted_ms
from ..dsl.streams import MergeOutputs, MergePlan
from ..engine.diagnostics import StreamDiagnostics
from ..engine.graph import Graph, StreamNode
from ..engine.pipeline import Pipeline
from ..engine.readers import ResumePosition, ViewReader
from ..engine.records import KEYED_VIEW, TICKS_VIEW, TIME_VIEW, decode_tick, to_columns
from ..errors import SourceError
from ..kafka.clients import Brokers, Consumer, TopicPartition, Topics, is_offset_out_of_range, new_consumer, pause_only
from ..model.events import NEVER_MS, Row
from .input_decoding import InputDecoding, Pins, inherit_pins
from .start_offsets import fetch_last_watermark_ms, find_view_start
from .task import fetch_pins

POLL_MS: Final = 100
RECORDS_MAX: Final = 8_192
# Watermark alignment: above this many buffered events, only the topic with the lowest watermark is read.
ALIGN_ABOVE_EVENTS: Final = 100_000


class RowTimeRange(NamedTuple):
    """A half-open range of row timestamps, [since, end)."""

    since_ms: int
    end_ms: int


class HistoryReplay:
    """Replays a merged stream whose topics commit watermarks. For a keyed merge, `number` selects the partition."""

    def __init__(
        self,
        brokers: Brokers,
        group: str,
        plan: MergePlan,
        decoding: InputDecoding,
        pins: Pins,
        number: int | None = None,
    ) -> None:
        """Create a replay. `group` is the app's consumer group, and is used only for authorization."""
        self._brokers = brokers
        self._group = group
        self._plan = plan
        self._decoding = decoding
        self._decoders = decoding.make_decoders(pins)
        view = TIME_VIEW if number is None else KEYED_VIEW
        self._views = [TopicPartition(topic + view, number or 0) for topic in plan.topics]
        self._ticks = [TopicPartition(topic + TICKS_VIEW, 0) for topic in plan.topics]

    async def rows(self, outputs: Sequence[StreamNode], span: RowTimeRange) -> AsyncGenerator[list[list[Row]], None]:
        """Yield, for each step, the new rows of each output stream within the time range. Raises SourceError."""
        events, ticks = new_consumer(self._brokers, self._group), new_consumer(self._brokers, None)
        try:
            await events.start()
            await ticks.start()
            await self._check_final(ticks, span)
            resumes = await self._seek_to_start(events, ticks, Graph(outputs).find_input_start_ms(span.since_ms))
            diagnostics = StreamDiagnostics(outputs, self._plan.topics, optional=self._plan.optional)
            pipeline = Pipeline(
                range(len(resumes)),
                outputs,
                complete_ms=[resume.watermark_ms for resume in resumes],
                emitted_ms=get_initial_emitted_ms(span.since_ms),
                since_ms=span.since_ms,
                inspect=partial(diagnostics.inspect, 0),
            )
            async for _ in self._feed(pipeline, events, ticks, resumes):
                rows = pipeline.step()[1]
                is_done = pipeline.watermark_ms >= span.end_ms - 1
                now_ms = None if is_done else time.monotonic_ns() // 1_000_000
                self._decoding.check_samples(now_ms)
                for warning in diagnostics.pop_warnings(now_ms):
                    self._decoding.warnings.add(warning)
                yield [[row for row in some if row.timestamp_ms < span.end_ms] for some in rows]
                if is_done:
                    return
        except Exception as error:
            if is_offset_out_of_range(error):
                raise SourceError(
                    f"Events of {', '.join(self._plan.topics)} were deleted before they could be read."
                ) from error
            raise
        finally:
            await events.stop()
            await ticks.stop()

    async def _check_final(self, ticks: Consumer, span: RowTimeRange) -> None:
        for topic in self._plan.topics:
            watermark_ms = await fetch_last_watermark_ms(ticks, topic)
            if watermark_ms < span.end_ms - 1:
                status = (
                    "has no watermark yet"
                    if watermark_ms == NEVER_MS
                    else (f"is final only up to {format_time(watermark_ms)}")
                )
                raise SourceError(
                    f"Topic {topic!r} {status}, so rows before {format_time(span.end_ms)} may still arrive."
                )

    async def _seek_to_start(self, events: Consumer, ticks: Consumer, from_ms: int) -> list[ResumePosition]:
        is_keyed = self._plan.key is not None
        resumes: list[ResumePosition] = []
        for topic, view in zip(self._plan.topics, self._views, strict=True):
            resume = await find_view_start(events, ticks, topic, view, from_ms, is_keyed=is_keyed)
            if from_ms == NEVER_MS and resume.tick:
                raise SourceError(
                    f"The oldest events of {topic!r} were deleted, but all events are needed. Start at a later time,"
                    " or leave out the results that depend on events of any age."
                )
            resumes.append(resume)
        events.assign(self._views)
        ticks.assign(self._ticks)
        for view, tick_partition, resume in zip(self._views, self._ticks, resumes, strict=True):
            events.seek(view, resume.offsets[view.partition])
            ticks.seek(tick_partition, resume.tick)  # Tick n is at offset n - 1.
        return resumes

    async def _feed(
        self, pipeline: Pipeline, events: Consumer, ticks: Consumer, resumes: Sequence[ResumePosition]
    ) -> AsyncIterator[None]:
        """Poll events and ticks into the pipeline, and yield after each poll so that the caller can run a step."""
        readers = [
            ViewReader(stream, resume, partition=view.partition if self._plan.key else None)
            for stream, (view, resume) in enumerate(zip(self._views, resumes, strict=True))
        ]
        while True:
            records = await events.getmany(timeout_ms=POLL_MS, max_records=RECORDS_MAX)
            tick_records = await ticks.getmany(timeout_ms=0, max_records=RECORDS_MAX)
            for stream, (reader, view, tick_partition) in enumerate(
                zip(readers, self._views, self._ticks, strict=True)
            ):
                if columns := to_columns(records.get(view, ())):
                    await self._decoding.decode(stream, self._decoders[stream], columns)
                reader.add_records(columns, await events.position(view))
                reader.add_ticks(decode_tick(record.value) for record in tick_records.get(tick_partition, ()))
                pipeline.feed(stream, reader.drain())
            yield
            is_waiting = pipeline.waiting_count > ALIGN_ABOVE_EVENTS
            ahead = {view for view, reader in zip(self._views, readers, strict=True) if reader.is_event_buffer_full}
            pause_only(events, ahead | ({*self._views} - {self._views[pipeline.slowest]}) if is_waiting else ahead)
            full = {
                tick_partition
                for tick_partition, reader in zip(self._ticks, readers, strict=True)
                if reader.is_tick_buffer_full
            }
            pause_only(ticks, full)


def check_committed(plan: MergePlan) -> None:
    """Raise SourceError if the merge uses guessed watermarks, whose results cannot be reproduced."""
    if not plan.is_committed:
        raise SourceError(
            f"The merge of {', '.join(plan.topics)} uses guessed watermarks, which may differ between runs."
            " Recomputing results needs committed watermarks."
        )


async def make_replays(
    brokers: Brokers, group: str, merge: MergeOutputs, on_warning: Callable[[str], None]
) -> list[HistoryReplay]:
    """Create the replays of a merged stream: one, or one per partition for a keyed merge.

    They decode with the pins that the app has committed, or else as a new app would. Raises SourceError or PlanError.
    """
    check_committed(plan := merge.plan)
    async with Topics(brokers) as topics:
        if missing := await topics.find_missing([topic + TICKS_VIEW for topic in plan.topics], is_read=True):
            raise SourceError(f"The broker has no {', '.join(missing)}.")
        numbers = [None] if plan.key is None else range(await topics.fetch_partition_count(plan.sources[0]))
    consumer = new_consumer(brokers, group)
    try:
        await consumer.start()
        by_task = await fetch_pins(consumer, plan, merge.fingerprint)
    finally:
        await consumer.stop()
    decoding = InputDecoding(merge, on_warning, brokers)
    decoding.update_sources(await decoding.fetch_sources(Topics(brokers)))
    pins = inherit_pins(next(iter(by_task.values()))) if by_task else decoding.make_pins()
    decoding.check_pins(pins)
    if not by_task:
        await decoding.check_attributes(brokers, pins)
    return [HistoryReplay(brokers, group, plan, decoding, by_task.get(one or 0, pins), one) for one in numbers]
