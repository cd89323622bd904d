"""Start offsets of a new app: it reads every event that it needs, and few others."""

from collections.abc import Mapping, Sequence
from types import SimpleNamespace

import orjson
import pytest

import cep
from cep.dsl.streams import MergeContext, MergePlan, Stream
from cep.engine.graph import EVENTS, Graph
from cep.engine.readers import ResumePosition
from cep.kafka.clients import TopicPartition
from cep.model.events import NEVER_MS
from cep.runtime.start_offsets import (
    fetch_first_watermark_ms,
    fetch_last_tick,
    find_topic_start,
    find_view_start,
)

TIME, KEYED, TICKS = (TopicPartition(f"t.__{view}", 0) for view in ("time", "time.keyed", "ticks"))


class FakeConsumer:
    """A fake consumer over lists of (timestamp, value).

    The first `deleted_count` records of each partition are deleted.
    """

    def __init__(self, records: Mapping[TopicPartition, Sequence[tuple[int, bytes]]], deleted_count: int = 0) -> None:
        self.records = records
        self.deleted_count = deleted_count

    async def beginning_offsets(self, partitions: Sequence[TopicPartition]) -> dict[TopicPartition, int]:
        return dict.fromkeys(partitions, self.deleted_count)

    async def end_offsets(self, partitions: Sequence[TopicPartition]) -> dict[TopicPartition, int]:
        return {partition: len(self.records[partition]) for partition in partitions}

    async def offsets_for_times(self, timestamps: Mapping[TopicPartition, int]) -> dict[TopicPartition, object]:
        return {partition: self._first(partition, ms) for partition, ms in timestamps.items()}

    def _first(self, partition: TopicPartition, from_ms: int) -> object:
        found = [(offset, ms) for offset, (ms, _) in enumerate(self.records[partition]) if ms >= from_ms]
        offset, ms = next((one for one in found if one[0] >= self.deleted_count), (None, None))
        return None if offset is None else SimpleNamespace(offset=offset, timestamp=ms)

    def assign(self, partitions: Sequence[TopicPartition]) -> None:
        (self.partition,) = partitions

    def seek(self, _: TopicPartition, offset: int) -> None:
        self.next = offset

    async def getmany(self, **_: int) -> dict[TopicPartition, list[object]]:
        return {self.partition: [SimpleNamespace(value=self.records[self.partition][self.next][1])]}


def ticks(deleted_count: int = 0) -> FakeConsumer:
    """Return ticks with watermarks 100, 200, … 500 and ten events each, four of them in the first partition."""
    values = [
        (
            n * 100,
            orjson.dumps({"n": n, "watermark": n * 100, "ends": {"time": n * 10, "keyed": [n * 4, n * 6], "late": 0}}),
        )
        for n in range(1, 6)
    ]
    return FakeConsumer({TICKS: values}, deleted_count)


@pytest.mark.parametrize(
    ("from_ms", "expected"),
    [
        (NEVER_MS, ResumePosition({0: 0})),
        (-5, ResumePosition({0: 0})),
        (100, ResumePosition({0: 0})),
        (101, ResumePosition({0: 10}, 1, 100)),
        (300, ResumePosition({0: 20}, 2, 200)),
        (9_999, ResumePosition({0: 50}, 5, 500)),
    ],
)
async def test_a_view_is_read_from_after_the_last_earlier_watermark(from_ms: int, expected: ResumePosition) -> None:
    assert await find_view_start(FakeConsumer({}), ticks(), "t", TIME, from_ms, is_keyed=False) == expected


async def test_each_partition_of_the_keyed_view_has_its_own_start_offset() -> None:
    second = TopicPartition(KEYED.topic, 1)
    assert await find_view_start(FakeConsumer({}), ticks(), "t", KEYED, 250, is_keyed=True) == ResumePosition(
        {0: 8}, 2, 200
    )
    assert await find_view_start(FakeConsumer({}), ticks(), "t", second, 250, is_keyed=True) == ResumePosition(
        {1: 12}, 2, 200
    )


async def test_deleted_events_are_an_error_only_if_they_are_needed() -> None:
    left = ticks(deleted_count=2)
    assert await find_view_start(
        FakeConsumer({}, deleted_count=20), left, "t", TIME, NEVER_MS, is_keyed=False
    ) == ResumePosition({0: 20}, 2)
    assert await find_view_start(
        FakeConsumer({}, deleted_count=20), left, "t", TIME, 301, is_keyed=False
    ) == ResumePosition({0: 30}, 3, 300)
    for from_ms in (-5, 300):
        with pytest.raises(cep.SourceError, match=r"oldest events of 't' were deleted.*later time"):
            await find_view_start(FakeConsumer({}, deleted_count=20), left, "t", TIME, from_ms, is_keyed=False)
    assert (await fetch_first_watermark_ms(left, "t"), (await fetch_last_tick(left, "t")).watermark) == (300, 500)
    assert (await fetch_last_tick(FakeConsumer({TICKS: []}), "t")).watermark == NEVER_MS


async def test_a_topic_is_read_from_the_first_record_at_or_after_the_time_even_if_unordered() -> None:
    partitions = [TopicPartition("t", number) for number in range(3)]
    times = [[5, 90, 30, 60, 95], [10, 20], [70]]
    log = FakeConsumer(
        {partition: [(ms, b"") for ms in some] for partition, some in zip(partitions, times, strict=True)}
    )
    assert await find_topic_start(log, partitions, 50) == ResumePosition({0: 1, 1: 2, 2: 0})
    assert await find_topic_start(log, partitions, NEVER_MS) == ResumePosition({0: 0, 1: 0, 2: 0})
    log.deleted_count = 1
    with pytest.raises(cep.SourceError, match="oldest events of 't' were deleted"):
        await find_topic_start(log, partitions[:1], 50)


def test_without_older_events_output_starts_at_the_first_complete_window() -> None:
    stream = Stream(
        MergeContext(MergePlan(topics=("t",), is_committed=True, lateness_ms=0, idle_ms=0), runner=None), EVENTS
    )
    hours = stream.tumbling("1h").agg(cep.count()).node
    assert Graph([hours]).find_output_start_ms(10_000_000) == 10_000_000 + 3_600_000
    assert Graph([stream.filter(cep.col("x") > 1).node]).find_output_start_ms(10_000_000) == NEVER_MS
    assert Graph([hours, stream.session("1s").agg(cep.count()).node]).find_output_start_ms(10_000_000) == NEVER_MS
