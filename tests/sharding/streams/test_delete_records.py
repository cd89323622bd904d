"""DeleteRecords on a stream: records vanish from fetches, queries and views at once, and view ranks are kept."""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest

from sharding.api.topics import NewTopic, Topic
from sharding.errors import InvalidTopicError, OffsetOutOfRangeError
from sharding.packs.retention import YIELD_EVERY_PARTITIONS, RetentionBounds
from store.index.tick_emission import ViewKind
from store.jobs.seal_job import MergeJob
from store.model.events import Record, TimeRange
from store.model.queries import AggregateQuery, Complete, EventsQuery, Function, Measure, Order
from store.records.batches import decode_records, split_batches
from store.runs.manifest import SplitManifest
from tests.sharding.packs.test_packer import is_log_truncated, packing_node
from tests.sharding.streams.test_streams import CONFIGS, KINDS, Workload, check_views, query_events
from tests.support.emissions import Event
from tests.support.environments import merge_in_thread
from tests.support.fake_clock import FakeClock
from tests.support.time_node import TimeNode, origin_of, time_node

pytestmark = pytest.mark.virtual_time


EventsByRank = dict[int, tuple[Event, bool]]


async def read_view(node: TimeNode, topic: Topic, kind: ViewKind, index: int) -> EventsByRank:
    """Read a view's records by rank as a consumer does, continuing after each batch even if it is empty."""
    view, found = node.view(topic, kind, index), list[Record]()
    at = view.log_start
    while at < view.high_watermark:
        for batch in (await view.read(at, 1_000)).records:
            for position, header in split_batches(batch):
                assert at <= header.last_offset, "A fetch must advance the consumer."
                found += decode_records(batch[position : position + header.length_bytes]) if header.record_count else []
                at = header.last_offset + 1
    return {record.offset: origin_of(record) for record in found}


async def check(
    node: TimeNode, topic: Topic, story: Workload, ends: list[int], before: dict[tuple[ViewKind, int], list]
) -> None:
    """Check that results omit the records below `ends`, and that view ranks still count them."""
    await check_remaining(node, topic, story, lambda event: event[2] >= ends[event[1]], before)


async def check_remaining(
    node: TimeNode, topic: Topic, story: Workload, is_remaining: Callable[[Event], bool], before: dict
) -> None:
    left = sorted(filter(is_remaining, story.events))
    assert await query_events(node, topic, EventsQuery()) == left
    assert await query_events(node, topic, EventsQuery(order=Order.TIME_DESCENDING)) == left[::-1]
    middle = left[len(left) // 2][0]
    span = TimeRange(first_ms=middle - 200, end_ms=middle + 200)
    for asked in (TimeRange(), span):
        query = AggregateQuery(span=asked, measures=[Measure(Function.COUNT), Measure(Function.MAX, "n")])
        result = await node.node.streams.get(topic.name).aggregate(query)
        inside = [ts for ts, _, _ in left if asked.covers(ts)]
        assert [*result.table.to_pylist()[0].values()][:2] == [len(inside), max(ts % 1000 for ts in inside)]
        spans = (await node.node.streams.get(topic.name).offsets(asked)).partitions
        assert [one.count for one in spans] == [sum(p == at and asked.covers(ts) for ts, p, _ in left) for at in (0, 1)]
    final = await query_events(node, topic, EventsQuery(complete=Complete.WATERMARK))
    assert final == left
    for asked, known in before.items():
        wanted = {rank: row for rank, row in enumerate(known) if is_remaining(row[0])}
        found = await read_view(node, topic, *asked)
        assert {rank: row for rank, row in found.items() if rank < len(known)} == wanted


@pytest.mark.parametrize("is_sealed", [False, True])
async def test_deleted_records_are_hidden_everywhere_and_ranks_are_kept(tmp_path: Path, is_sealed: bool) -> None:
    clock, story = FakeClock(), Workload(11)
    async with packing_node(tmp_path, clock) as node:
        topic = await node.create(**CONFIGS)
        await story.append(node, topic, 30)
        if is_sealed:
            await node.seal(topic)
            await story.append(node, topic, 15)
        await node.settle(topic)
        before = await check_views(node, topic, story)
        first, second = (node.node.partitions.get(topic, index) for index in (0, 1))
        ends = [first.high_watermark // 2, 0]
        assert await first.raise_log_start(ends[0]) == ends[0]
        with pytest.raises(OffsetOutOfRangeError):
            first.read(ends[0] - 1, 100)
        with pytest.raises(InvalidTopicError):
            await node.view(topic, ViewKind.TIME).raise_log_start(5)
        await check(node, topic, story, ends, before)

        # Deleted records count until they are sealed, and leave the disk after that.
        await node.node.maintenance.retention.expire_all()
        await story.append(node, topic, 30)
        await node.until(lambda: is_log_truncated(node), what="the log is truncated")
        for _ in range(2):
            await node.node.maintenance.packer._sweep()
        await node.seal(topic)
        await node.settle(topic)
        await check(node, topic, story, ends, before)
        await node.node.maintenance.retention.expire_all()
        assert first.chain.newest.retained_from == ends[0]
        await check(node, topic, story, ends, before)

        ends = [await one.raise_log_start(-1) for one in (first, second)]
        await story.append(node, topic, 10)
        await node.settle(topic)
        await check(node, topic, story, ends, before)
        await node.node.maintenance.retention.expire_all()
        for _ in range(2):
            await node.node.maintenance.packer._sweep()
    async with packing_node(tmp_path, clock) as node:
        await node.settle(topic := node.node.topics.get("t"))
        await check(node, topic, story, ends, before)
        await story.append(node, topic, 10)
        await node.seal(topic)
        await node.services.expiry.check()
        assert len(node.services.topics.by_id[topic.topic_id.bytes].history.published) == 1
        await node.settle(topic)
        await check(node, topic, story, ends, {asked: before[asked][:0] for asked in KINDS})


async def test_records_and_runs_are_deleted_while_the_next_split_is_merged(tmp_path: Path) -> None:
    clock, story = FakeClock(), Workload(13)
    merging: list[Callable[[], Awaitable[None]]] = []

    async def merge(job: MergeJob) -> SplitManifest:
        for meanwhile in merging:
            await meanwhile()
        return await merge_in_thread(job)

    async with time_node(tmp_path, clock, run_merge=merge) as node:
        topic = await node.create(**CONFIGS, history_retention_bytes="0")
        for _ in range(2):
            await story.append(node, topic)
            await node.seal(topic)
        published = node.services.topics.by_id[topic.topic_id.bytes].history.published
        await story.append(node, topic, 20)
        await node.settle(topic)
        before = await check_views(node, topic, story)
        ends = [node.node.partitions.get(topic, index).high_watermark - 7 for index in (0, 1)]

        async def delete() -> None:
            for index, end in enumerate(ends):
                await node.node.partitions.get(topic, index).raise_log_start(end)
            await node.node.maintenance.retention.expire_all()

        merging += [delete, node.services.expiry.check]
        await node.seal(topic)
        await node.settle(topic)
        assert [split.number for split in node.node.streams.get("t").splits()] == [1, 2, 3]
        story.events = [event for event in story.events if not published[0].seals(event[1], event[2], event[0])]
        starts = {asked: node.view(topic, *asked).log_start for asked in KINDS}
        await check(node, topic, story, ends, {})
        for asked, known in before.items():
            wanted = {
                rank: row for rank, row in enumerate(known) if rank >= starts[asked] and row[0][2] >= ends[row[0][1]]
            }
            assert await read_view(node, topic, *asked) == wanted


async def test_many_partitions_are_checked_a_few_at_a_time(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with packing_node(tmp_path, FakeClock()) as node:
        await node.node.topic_admin.create_topic(NewTopic(name="t", partitions=3 * YIELD_EVERY_PARTITIONS))
        retention, turn, checks = node.node.maintenance.retention, 0, Counter[int]()
        bounds_of = retention._get_bounds

        def count_call(topic_id: bytes) -> RetentionBounds | None:
            checks[turn] += 1
            return bounds_of(topic_id)

        monkeypatch.setattr(retention, "_get_bounds", count_call)
        checking = asyncio.ensure_future(retention.expire_all())
        while not checking.done():
            turn += 1
            await asyncio.sleep(0)
        assert checks.total() == 3 * YIELD_EVERY_PARTITIONS
        assert max(checks.values()) <= YIELD_EVERY_PARTITIONS
