"""Records the delays of the late events that this node receives as a leader, in memory (docs/decisions/0123).

Each minute, the first batches with late events are all read. After those, a batch is read whenever the events of such
batches have grown by a share, and stands for the unread ones before it. The cost thus grows with the logarithm of the
load. The gaps are random, because producers often take turns.
"""

from collections import deque
from collections.abc import Container, Mapping
from contextlib import suppress
from dataclasses import replace
from random import Random
from typing import Final

import anyio.to_thread

from raft.tasks import TaskSet, start_task
from store.errors import InflatedTooLargeError
from store.model.blocks import Int64Array
from store.model.events import TIMESTAMP_MS_MIN
from store.model.ticks import LatePolicy
from store.records.batches import BatchHeader, timestamps_and_offsets

from ..api.partitions import CheckedBatch
from ..topics.configs import may_have_late_events
from .admission import BRIEF_INFLATED_BYTES_MAX, is_brief_batch
from .delay_counts import DelayCounts, count_delays, sum_counts
from .senders import CLIENT_ID_LENGTH_MAX
from .watermark_rules import TickRule
from .write_split import WriteSplit

MINUTE_MS: Final = 60_000
HOUR_MS: Final = 3_600_000
HOURS_MAX: Final = 24
# Sampling begins after this many events in a minute, where a batch costs as much as `BATCH_COST` of them.
EXACT_COST_MAX: Final = 100_000
BATCH_COST: Final = 400
GAP_SHARE_MAX: Final = 1 / 16
# The number of a topic's large batches that may wait for a thread.
READS_MAX: Final = 4


class DelayRecorder:
    """One topic's hourly histograms."""

    def __init__(self, rule: TickRule, tasks: TaskSet, limiter: anyio.CapacityLimiter) -> None:
        self.rule = rule
        self._tasks = tasks
        self._limiter = limiter
        self._random = Random(0)  # noqa: S311 - not a secret
        self._hour = DelayCounts(TIMESTAMP_MS_MIN)
        self._hours = deque[DelayCounts](maxlen=HOURS_MAX)
        self._minute_end_ms = TIMESTAMP_MS_MIN
        self._last_sample: DelayCounts | None = None
        self._cost = self._read_count = 0
        # Events in batches with late events: those of this minute that samples stand for, and the rest with its limit.
        self._covered_count = self._unread_count = self._gap_count = 0

    def add(
        self, batch: memoryview, header: BatchHeader, least_ms: int, split: WriteSplit, now_ms: int, client: str | None
    ) -> None:
        """Count a valid batch that is no retry. This runs for every append and must be cheap."""
        if now_ms >= self._minute_end_ms:
            self._start_minute(now_ms)
        self._hour.event_count += (count := header.record_count)
        if least_ms <= split.admitted_fence_ms:
            self._unread_count += count
            if self._unread_count > self._gap_count and self._read_count < READS_MAX:
                self._sample(batch, header, split, now_ms, (client or "")[:CLIENT_ID_LENGTH_MAX])

    def add_rejected(self, batch: CheckedBatch, split: WriteSplit, now_ms: int, client_id: str | None) -> None:
        """Count a batch with an invalid timestamp if it is late, because no tick will count it."""
        is_late = batch.rejection is None and batch.times.least_ms <= split.admitted_fence_ms
        if is_late and self.rule.policy is LatePolicy.REJECT:
            self.add(batch.content, batch.header, batch.times.least_ms, split, now_ms, client_id)

    def summarize(self, now_ms: int) -> DelayCounts:
        self._estimate_unread()
        return sum_counts([one for one in self._hours if now_ms - one.since_ms < HOURS_MAX * HOUR_MS])

    def _start_minute(self, now_ms: int) -> None:
        self._estimate_unread()
        self._minute_end_ms = now_ms + MINUTE_MS
        self._cost = self._covered_count = self._gap_count = 0
        if now_ms - self._hour.since_ms >= HOUR_MS:
            self._hour = DelayCounts(now_ms)
            self._hours.append(self._hour)

    def _estimate_unread(self) -> None:
        if self._unread_count and (sample := self._last_sample) is not None:
            self._hour.add_late(sample, self._unread_count / sample.event_count)
            self._unread_count, self._hour.is_sampled = 0, True

    def _sample(self, batch: memoryview, header: BatchHeader, split: WriteSplit, now_ms: int, client_id: str) -> None:
        hour, weight, fence_ms = self._hour, self._unread_count / header.record_count, split.admitted_fence_ms
        allowed_ms = max(TIMESTAMP_MS_MIN, split.greatest_ms - self.rule.lateness_ms)
        self._covered_count, self._unread_count = self._covered_count + self._unread_count, 0
        self._cost += BATCH_COST + header.record_count
        if self._cost > EXACT_COST_MAX:
            self._gap_count = int(self._random.random() * GAP_SHARE_MAX * self._covered_count)

        def count(times_ms: Int64Array) -> None:
            self._last_sample = count_delays(times_ms, now_ms, fence_ms, allowed_ms, client_id)
            hour.add_late(self._last_sample, weight)

        async def count_large(content: bytes) -> None:
            try:
                found = await anyio.to_thread.run_sync(timestamps_and_offsets, content, header, limiter=self._limiter)
                count(found[0])
            finally:
                self._read_count -= 1

        if is_brief_batch(batch, header):
            with suppress(InflatedTooLargeError):
                count(timestamps_and_offsets(batch, header, BRIEF_INFLATED_BYTES_MAX)[0])
                return
        self._read_count += 1
        self._tasks.add(start_task("count delays", count_large(bytes(batch))))


class DelayRecorders:
    """A node's recorders by topic id. A topic starts again when a setting of its watermark changes."""

    def __init__(self) -> None:
        self._by_id: dict[bytes, tuple[Mapping[str, str], DelayRecorder | None]] = {}
        self._tasks = TaskSet()
        self._limiter = anyio.CapacityLimiter(1)

    def open(self, topic_id: bytes, configs: Mapping[str, str]) -> DelayRecorder | None:
        """Return the recorder for a topic's current settings, or None if its events cannot be late."""
        known, found = self._by_id.get(topic_id, (None, None))
        if known is not configs:
            rule = replace(TickRule.from_configs(configs), recovery_ms=0) if may_have_late_events(configs) else None
            if found is None or found.rule != rule:
                found = rule and DelayRecorder(rule, self._tasks, self._limiter)
            self._by_id[topic_id] = configs, found
        return found

    def prune(self, topic_ids: Container[bytes]) -> None:
        self._by_id = {key: one for key, one in self._by_id.items() if key in topic_ids}

    async def close(self) -> None:
        await self._tasks.close()
