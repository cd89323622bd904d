"""Measures the silence of the topics that have `idle.advance.ms`, by applying `shards.idle_advance` to samples.

Only the leader of partition 0 measures, so a new leader starts from zero. Its replicas of the other partitions may lag
and thus look silent. A watermark is therefore offered to the timekeeper only after a read barrier on every shard, which
proves that each has a leader with a quorum, and brings in all records and outage reports from before it.
"""

import logging
import shlex
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

import anyio
import anyio.abc

from store.model.events import TIMESTAMP_MS_MIN

from ..errors import ShardingError
from ..shards.idle_advance import (
    CATCH_UP_MS_MAX,
    Silence,
    TopicSample,
    compute_due_lag_ms,
    compute_idle_watermark,
    update_silence,
)
from ..shards.read_barriers import wait_for_barriers
from ..shards.watermark_rules import SECOND_MS, STALL_MS
from .local_topics import LocalTopics, StreamTopic, TimeNode
from .outages import OutageMonitor
from .spread.progress import ProgressReader, TopicProgress

SAMPLE_MS: Final = 250


@dataclass(slots=True, kw_only=True)
class _TopicState:
    """`confirmed` is the silence as it was when the last successful read barrier began."""

    silence: Silence | None = None
    confirmed: Silence | None = None
    barrier_due_ms: int = 0
    barrier_failed_ms: int | None = None
    is_sampling: bool = False
    is_confirming: bool = False
    has_reported_lag: bool = False


class SilenceMonitor:
    """Tells the timekeeper how far the watermarks of silent topics may advance."""

    def __init__(
        self,
        node: TimeNode,
        topics: LocalTopics,
        progress: ProgressReader,
        outages: OutageMonitor,
        *,
        monotonic_ms: Callable[[], int],
        logger: logging.Logger,
    ) -> None:
        self._wall_ms = node.now_ms
        self._topics = topics
        self._progress = progress
        self._outages = outages
        self._monotonic_ms = monotonic_ms
        self._logger = logger
        # All topics with the setting, whichever node leads them.
        self._states: dict[bytes, _TopicState] = {}
        self._wake = anyio.Event()

    def on_topic_changed(self, topic: StreamTopic) -> None:
        if topic.rule.idle_advance_ms is None or not topic.is_live or topic.is_restoring:
            self.forget(topic.topic_id)
        else:
            self._states.setdefault(topic.topic_id, _TopicState())
            self._wake.set()

    def forget(self, topic_id: bytes) -> None:
        self._states.pop(topic_id, None)

    def find_watermark(self, progress: TopicProgress) -> int | None:
        """Return the watermark that a topic's confirmed silence allows, unless that silence has ended."""
        topic = progress.topic
        if (state := self._states.get(topic.topic_id)) is None or state.confirmed is None:
            return None
        silence = self._update(state, progress)
        if silence is None or silence.since_ms != state.confirmed.since_ms:
            return None
        return compute_idle_watermark(state.confirmed, topic.rule)

    async def run(self, on_confirmed: Callable[[bytes], None]) -> None:
        """Sample the topics until cancelled, and call `on_confirmed` with the id of each one that can advance."""
        async with anyio.create_task_group() as tasks:
            while True:
                while not self._states:
                    self._wake = anyio.Event()
                    await self._wake.wait()
                self._outages.poll()
                for topic_id, state in self._states.items():
                    if (topic := self._topics.find_led(topic_id)) is None:
                        state.silence = None
                    elif not state.is_sampling:
                        state.is_sampling = True
                        tasks.start_soon(self._sample, topic, state, tasks, on_confirmed)
                await anyio.sleep(SAMPLE_MS / 1000)

    async def _sample(
        self, topic: StreamTopic, state: _TopicState, tasks: anyio.abc.TaskGroup, on_confirmed: Callable[[bytes], None]
    ) -> None:
        try:
            silence = self._update(state, await self._progress.read(topic))
        except ShardingError:
            silence = state.silence = None
        finally:
            state.is_sampling = False
        if silence is not None:
            self._confirm_if_due(topic, state, silence, tasks, on_confirmed)

    def _update(self, state: _TopicState, progress: TopicProgress) -> Silence | None:
        sample = self._take_sample(progress, state)
        state.silence = None if sample is None else update_silence(state.silence, sample)
        return state.silence

    def _take_sample(self, progress: TopicProgress, state: _TopicState) -> TopicSample | None:
        """Return None if a partition is unavailable, or the topic has never had an event or a watermark."""
        topic, partitions = progress.topic, progress.partitions
        if not progress.is_complete or self._topics.find_led(topic.topic_id) is None:
            return None
        reached_ms = max(self._topics.last_tick(topic).watermark_ms, *(one.greatest_ms for one in partitions))
        if reached_ms == TIMESTAMP_MS_MIN:
            return None
        now_ms, shards = self._monotonic_ms(), self._topics.list_local_shards(topic)
        interruptions = [state.barrier_failed_ms, progress.interrupted_ms]
        interruptions += [self._outages.last_unavailable_ms(one.shard_id, topic.topic_id) for one in shards]
        if any(one.stable_end < one.committed_offset for one in partitions):
            interruptions.append(now_ms)
        return TopicSample(
            at_ms=now_ms,
            wall_offset_ms=self._wall_ms() - now_ms,
            # A batch that has lost all its records to `deduplicate.ms` does not end a silence, nor does an untimed one.
            end_offsets=tuple(one.timed_end - one.empty_offset_count for one in partitions),
            reached_ms=reached_ms,
            interrupted_ms=max((ms for ms in interruptions if ms is not None), default=None),
        )

    def _confirm_if_due(
        self,
        topic: StreamTopic,
        state: _TopicState,
        silence: Silence,
        tasks: anyio.abc.TaskGroup,
        on_confirmed: Callable[[bytes], None],
    ) -> None:
        if state.is_confirming or silence.last.at_ms < state.barrier_due_ms:
            return
        watermark_ms = compute_idle_watermark(silence, topic.rule)
        if watermark_ms is not None and watermark_ms > silence.last.reached_ms:
            # Half a sample early, so that jitter does not postpone every tick by a whole sample.
            state.barrier_due_ms = silence.last.at_ms + max(SECOND_MS, topic.tick_ms) - SAMPLE_MS // 2
            state.is_confirming = True
            tasks.start_soon(self._confirm, topic, state, silence, on_confirmed)
            self._report_lag(topic, state, compute_due_lag_ms(silence, topic.rule))

    async def _confirm(
        self, topic: StreamTopic, state: _TopicState, silence: Silence, on_confirmed: Callable[[bytes], None]
    ) -> None:
        try:
            if self._topics.is_spread(topic):
                self._update(state, await self._progress.catch_up(topic.topic_id))
            else:
                await wait_for_barriers(self._topics.iter_shards(topic))
            is_available = self._monotonic_ms() - silence.last.at_ms <= STALL_MS
        except ShardingError:
            is_available = False
        finally:
            state.is_confirming = False
        if is_available:
            state.confirmed = silence
            on_confirmed(topic.topic_id)
        else:
            state.barrier_failed_ms = self._monotonic_ms()

    def _report_lag(self, topic: StreamTopic, state: _TopicState, lag_ms: int) -> None:
        if lag_ms > CATCH_UP_MS_MAX and not state.has_reported_lag:
            self._logger.warning(
                "The watermark of idle topic %s advances, but stays %d s behind the clock, because idle.advance.ms"
                " closes a lag of at most %d s. If no older events will arrive, run: timesplit splits %s --seal"
                " --watermark now",
                topic.name,
                lag_ms // 1000,
                CATCH_UP_MS_MAX // 1000,
                shlex.quote(topic.name),
            )
        if lag_ms:
            state.has_reported_lag = lag_ms > CATCH_UP_MS_MAX
