"""Recomputes an app's rows for a time range from the retained events, without publishing or committing anything.

The events that were on time are sorted in the views, so a replay needs no ticks: an input is complete up to the
millisecond before its last event. However large a tick is, only a few fetches are in memory.

Late events are a further sorted input for each topic. With them, events take their partition and offset from the topic
instead of the view, so that those with equal timestamps have the order that queries give them.
"""

import time
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack
from functools import partial
from typing import Final, NamedTuple

from ..dsl.start_position import format_time, get_initial_emitted_ms
from ..dsl.streams import MergeOutputs, MergePlan
from ..engine.attribute_usage import find_usage
from ..engine.columns import Columns
from ..engine.commit_metadata import CommitMetadata
from ..engine.diagnostics import StreamDiagnostics
from ..engine.graph import Graph, StreamNode
from ..engine.input_decoder import InputDecoder
from ..engine.layouts import match_records, read_layout
from ..engine.pipeline import Pipeline
from ..engine.readers import ReadResult, get_end_rank
from ..engine.records import TICKS_VIEW, TickMessage, decode_events
from ..errors import SourceError
from ..kafka.clients import Brokers, Consumer, TopicPartition, Topics, committed
from ..kafka.range_reader import RangeReader, TimeSpan, open_consumer
from ..model.events import NEVER_MS, Event, Row
from .changes import adapt_pin, decode_commits
from .input_decoding import InputDecoding, Pins, inherit_pins
from .late_events import LATE_TABLES, LateEventScan, LateEventSpool, LateRecords, Origin, list_origins
from .spool import open_spool
from .start_offsets import fetch_last_tick, find_view_start
from .task import fetch_pins

# Watermark alignment: above this many buffered events, only the topic with the lowest watermark is read.
ALIGN_ABOVE_EVENTS: Final = 100_000

RowTimeRange = TimeSpan
"""A half-open range of row timestamps."""


class _Inputs(NamedTuple):
    """One task's inputs. `late` is empty unless late events are included, and then has an input for each topic."""

    views: Sequence[TopicPartition]
    reader: RangeReader
    decoders: Sequence[InputDecoder]
    late: Sequence[Iterator[tuple[Columns, list[Origin]]]]


class HistoryReplay:
    """Replays a merged stream whose topics commit watermarks."""

    def __init__(
        self, brokers: Brokers, group: str, plan: MergePlan, decoding: InputDecoding, pins: Sequence[Pins]
    ) -> None:
        """Create a replay. `group` is used only for authorization, and `pins` has an entry for each task."""
        self._brokers = brokers
        self._group = group
        self._plan = plan
        self._decoding = decoding
        self._pins = pins

    async def rows(
        self, outputs: Sequence[StreamNode], span: RowTimeRange, *, includes_late: bool = False
    ) -> AsyncGenerator[list[list[Row]], None]:
        """Yield, for each step, the new rows of each output stream within the time range. Raises CepError."""
        plan, is_keyed = self._plan, self._plan.key is not None
        needed = find_input_span(outputs, span)
        async with AsyncExitStack() as stack:
            events = await stack.enter_async_context(open_consumer(self._brokers, self._group))
            ticks = await stack.enter_async_context(open_consumer(self._brokers, None))
            lasts = [await fetch_final_tick(ticks, topic, span) for topic in plan.topics]
            spool = None
            if includes_late:
                spool = LateEventSpool(stack.enter_context(open_spool(LATE_TABLES)), is_keyed=is_keyed)
                for stream, (topic, last) in enumerate(zip(plan.topics, lasts, strict=True)):
                    async for found in read_late_events(self._brokers, events, topic, last, needed):
                        spool.add(stream, found)
            for task, pins in enumerate(self._pins):
                views = [TopicPartition(source, task) for source in plan.sources]
                ranges = {
                    view: range(
                        await self._find_start(events, ticks, topic, view, needed.since_ms),
                        get_end_rank(last, task if is_keyed else None),
                    )
                    for topic, view, last in zip(plan.topics, views, lasts, strict=True)
                }
                late = [] if spool is None else [spool.read(stream, task) for stream in range(len(views))]
                inputs = _Inputs(views, RangeReader(events, ranges), self._decoding.make_decoders(pins), late)
                async for rows in self._replay(inputs, outputs, span):
                    yield rows

    async def _find_start(
        self, events: Consumer, ticks: Consumer, topic: str, view: TopicPartition, from_ms: int
    ) -> int:
        resume = await find_view_start(events, ticks, topic, view, from_ms, is_keyed=self._plan.key is not None)
        if from_ms == NEVER_MS and resume.tick:
            raise SourceError(
                f"The oldest events of {topic!r} were deleted, but all events are needed. Start at a later time,"
                " or leave out the results that depend on events of any age."
            )
        return resume.offsets[view.partition]

    async def _replay(
        self, inputs: _Inputs, outputs: Sequence[StreamNode], span: RowTimeRange
    ) -> AsyncIterator[list[list[Row]]]:
        diagnostics = StreamDiagnostics(outputs, self._plan.topics, optional=self._plan.optional)
        input_count, last_ms = len(inputs.views) + len(inputs.late), span.end_ms - 1
        pipeline = Pipeline(
            range(input_count),
            outputs,
            complete_ms=[NEVER_MS] * input_count,
            emitted_ms=get_initial_emitted_ms(span.since_ms),
            since_ms=span.since_ms,
            inspect=partial(diagnostics.inspect, 0),
            semantics=self._decoding.make_semantics([decoder.pin for decoder in inputs.decoders]),
        )
        while pipeline.watermark_ms < last_ms:
            for number, arrived in (await self._read_next(inputs, pipeline, last_ms)).items():
                pipeline.feed(number, arrived)
            rows = pipeline.step()[1]
            now_ms = None if pipeline.watermark_ms >= last_ms else time.monotonic_ns() // 1_000_000
            self._decoding.check_samples(now_ms)
            for warning in diagnostics.pop_warnings(now_ms):
                self._decoding.warnings.add(warning)
            yield rows

    async def _read_next(self, inputs: _Inputs, pipeline: Pipeline, last_ms: int) -> Mapping[int, ReadResult]:
        """Read from the input that holds the watermark back, and from other views while few events are buffered."""
        views, reader, slowest = inputs.views, inputs.reader, pipeline.slowest
        found: dict[int, Sequence[Event]] = {}
        if (stream := slowest - len(views)) >= 0:
            if (chunk := next(inputs.late[stream], None)) is not None:
                found[slowest] = await self._decode(inputs, stream, *chunk)
        elif views[slowest] in reader.unread:
            open_views = {view for view, ms in zip(views, pipeline.complete_ms, strict=False) if ms < last_ms}
            wanted = {views[slowest]} if pipeline.waiting_count > ALIGN_ABOVE_EVENTS else open_views & reader.unread
            found[slowest] = ()
            for view, records in (await reader.poll(wanted)).items():
                stream = views.index(view)
                found[stream] = await self._decode(
                    inputs, stream, records, list_origins(records) if inputs.late else ()
                )
        if not found:
            return {slowest: ReadResult((), (), last_ms)}
        return {
            number: ReadResult(events, (), min(last_ms, events[-1].timestamp_ms - 1))
            for number, events in found.items()
            if events
        }

    async def _decode(self, inputs: _Inputs, stream: int, records: Columns, origins: Sequence[Origin]) -> list[Event]:
        """Convert the records that are not marked as late to events, at their origins if those are given."""
        await self._decoding.decode(stream, inputs.decoders[stream], records)
        events, _ = decode_events(records, stream)
        if not origins:
            return events
        kept = (origin for row, origin in enumerate(origins) if row not in records.late)
        return [Event(one[0], stream, *origin, *one[4:]) for one, origin in zip(events, kept, strict=True)]


def find_input_span(outputs: Sequence[StreamNode], span: RowTimeRange) -> TimeSpan:
    """Return the time range of the events that may affect the rows of these outputs in `span`."""
    return span._replace(since_ms=Graph(outputs).find_input_start_ms(span.since_ms))


async def fetch_final_tick(ticks: Consumer, topic: str, span: RowTimeRange) -> TickMessage:
    """Return a topic's last tick. Raises SourceError unless its watermark has passed the time range."""
    tick = await fetch_last_tick(ticks, topic)
    if tick.watermark < span.end_ms - 1:
        status = f"is final only up to {format_time(tick.watermark)}" if tick.n else "has no watermark yet"
        raise SourceError(f"Topic {topic!r} {status}, so rows before {format_time(span.end_ms)} may still arrive.")
    return tick


async def read_late_events(
    brokers: Brokers, consumer: Consumer, topic: str, tick: TickMessage, span: TimeSpan
) -> AsyncIterator[LateRecords]:
    async with Topics(brokers) as topics:
        partition_count = await topics.fetch_partition_count(topic)
    async for found in LateEventScan(consumer, topic, partition_count, tick).read(span):
        yield found


def check_committed(plan: MergePlan) -> None:
    """Raise SourceError if the merge uses guessed watermarks, whose results cannot be reproduced."""
    if not plan.is_committed:
        raise SourceError(
            f"The merge of {', '.join(plan.topics)} uses guessed watermarks, which may differ between runs."
            " Recomputing results needs committed watermarks."
        )


async def make_replay(
    brokers: Brokers, group: str, merge: MergeOutputs, on_warning: Callable[[str], None]
) -> HistoryReplay:
    """Create the replay of a merged stream.

    It decodes with the pins that the app has committed, or else as a new app would. Raises SourceError or PlanError.
    """
    check_committed(plan := merge.plan)
    async with Topics(brokers) as topics:
        if missing := await topics.find_missing([topic + TICKS_VIEW for topic in plan.topics], is_read=True):
            raise SourceError(f"The broker has no {', '.join(missing)}.")
        task_count = 1 if plan.key is None else await topics.fetch_partition_count(plan.sources[0])
    async with open_consumer(brokers, group) as consumer:
        by_task = await fetch_pins(consumer, plan)
        states = decode_commits(await committed(consumer, None))
    decoding = InputDecoding(merge, on_warning, brokers)
    decoding.update_sources(await decoding.fetch_sources(Topics(brokers)))
    for partition, state in states.items():
        if partition.topic == plan.sources[0] and partition.partition in by_task and state.plans != merge.fingerprint:
            by_task[partition.partition] = _adapt_pins(by_task[partition.partition], decoding, merge, state)
    pins = inherit_pins(next(iter(by_task.values()))) if by_task else decoding.make_pins()
    decoding.check_pins(pins)
    if not by_task:
        await decoding.check_attributes(brokers, pins)
    return HistoryReplay(brokers, group, plan, decoding, [by_task.get(task, pins) for task in range(task_count)])


def _adapt_pins(pins: Pins, decoding: InputDecoding, merge: MergeOutputs, state: CommitMetadata) -> Pins:
    """Return the pins that a worker would have, for an app whose code has changed since its last commit."""
    records = match_records(merge.outputs, read_layout(state, merge.outputs, merge.plan.key))
    resumed = [node for (node, _), record in zip(merge.outputs, records, strict=True) if record is not None]
    usage, pairs = find_usage(resumed, len(pins)), zip(pins, decoding.make_pins(), strict=True)
    return [adapt_pin(pin, current, usage, stream) for stream, (pin, current) in enumerate(pairs)]
