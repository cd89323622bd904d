"""Query consistency levels and snapshot reads, on isolated and lagging replicas and after later changes."""

import asyncio
from pathlib import Path

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from sharding.api.consistency import Consistency, ConsistencyLevel, Freshness
from sharding.api.streams import EventsResult, StreamApi
from sharding.errors import NotLeaderError, SnapshotGoneError
from sharding.streams.as_of_tokens import (
    AsOfToken,
    make_write_token,
    merge_tokens,
    parse_offsets,
    parse_session_offsets,
)
from store.errors import InvalidQueryError
from store.model.events import ALL_TIME, TimeRange
from store.model.queries import AggregateQuery, Complete, EventsQuery, Function, Measure, Order
from store.model.ticks import Tick
from tests.sharding.packs.test_plain_topics import plain_topic
from tests.sharding.streams.test_streams import CONFIGS, Workload
from tests.sharding.streams.test_time_on_cluster import Workload as ClusterStory
from tests.sharding.streams.test_time_on_cluster import collect_events
from tests.support.fake_clock import FakeClock
from tests.support.time_cluster import time_cluster
from tests.support.time_node import time_node

pytestmark = pytest.mark.virtual_time


EVENTUAL, SESSION = Consistency(level=ConsistencyLevel.EVENTUAL), Consistency(level=ConsistencyLevel.SESSION)
BOUNDED = Consistency(level=ConsistencyLevel.BOUNDED, age_ms_max=5_000)
TOPIC = b"t" * 16
ENDS = st.lists(st.integers(0, 1 << 40), max_size=5)


def snapshot(as_of: str) -> Consistency:
    return Consistency(level=ConsistencyLevel.SNAPSHOT, tokens=(as_of,))


async def test_isolated_replica_serves_sealed_data_at_weaker_consistency_levels(tmp_path: Path) -> None:
    story = ClusterStory(5)
    async with time_cluster(tmp_path) as cluster:
        topic = await cluster.create(**CONFIGS)
        await story.append(cluster, topic)
        await cluster.seal(topic)
        await cluster.settle(topic)
        stream = cluster.stream(3, topic)
        sealed = TimeRange(end_ms=cluster.local_topic(3, topic).history.sealed.watermark_ms + 1)
        old = sorted(story.events)
        assert old[-1][0] < sealed.end_ms
        await cluster.append(topic, 0, [sealed.end_ms + 5])
        await cluster.settle(topic)
        before = await stream.events(EventsQuery())
        assert before.meta.freshness == Freshness()
        cluster.memory.cut(1)
        cluster.memory.cut(2)
        for level in (BOUNDED, SESSION, EVENTUAL, snapshot(before.meta.as_of)):
            result = await stream.events(EventsQuery(span=sealed), consistency=level)
            assert await collect_events(result) == old
            counted = await stream.aggregate(AggregateQuery(span=sealed), consistency=level)
            assert counted.table["count"].to_pylist() == [len(old)]
            spans = await stream.offsets(sealed, consistency=level)
            assert sum(one.count for one in spans.partitions) == len(old)
            assert result.meta.freshness.level in {level.level, ConsistencyLevel.SEALED}
            assert not counted.meta.freshness.incomplete_splits
        # This replica may be missing late events, so it serves only clients that accept that.
        for span in (sealed, ALL_TIME):
            with pytest.raises(NotLeaderError, match="consistency=eventual"):
                await stream.events(EventsQuery(span=span))
        query_snapshot = await stream.events(EventsQuery(), consistency=EVENTUAL)
        assert await collect_events(query_snapshot) == await collect_events(before)


async def test_query_waits_for_a_leader_while_a_majority_is_reachable(tmp_path: Path) -> None:
    async with time_cluster(tmp_path) as cluster:
        topic = await cluster.create(**CONFIGS)
        await cluster.append(topic, 0, [cluster.clock.now_ms()])
        await cluster.seal(topic)
        await cluster.until(lambda: cluster.local_topic(3, topic).history.splits)
        cluster.memory.groups[1].depose()
        span = TimeRange(end_ms=cluster.local_topic(3, topic).history.sealed.watermark_ms)
        with pytest.raises(NotLeaderError):
            await cluster.stream(3, topic).events(EventsQuery(span=span))


async def test_session_read_contacts_the_leader_only_if_its_token_is_ahead(tmp_path: Path) -> None:
    async with time_cluster(tmp_path) as cluster:
        topic = await cluster.create(**CONFIGS)
        now_ms = cluster.clock.now_ms()
        await cluster.append(topic, 1, [now_ms])
        held, stream = cluster.memory.groups[2].members[3], cluster.stream(3, topic)
        seen = (await stream.events(EventsQuery())).meta.as_of
        held.is_paused = True
        offset = await cluster.append(topic, 1, [now_ms + 1])
        count = held.barrier_count
        session = Consistency(level=ConsistencyLevel.SESSION, tokens=(seen,))
        assert len(await collect_events(await stream.events(EventsQuery(), consistency=session))) == 1
        assert held.barrier_count == count
        wrote = Consistency(
            level=ConsistencyLevel.SESSION, tokens=(seen, make_write_token(topic.topic_id.bytes, [(1, offset)]))
        )
        querying = asyncio.ensure_future(stream.events(EventsQuery(), consistency=wrote))
        await asyncio.sleep(0.01)
        assert not querying.done()
        held.is_paused = False
        cluster.memory.groups[2].catch_up()
        assert len(await collect_events(await querying)) == 2


async def test_bounded_staleness_read_needs_no_leader_within_the_bound(tmp_path: Path) -> None:
    async with time_cluster(tmp_path) as cluster:
        topic = await cluster.create(**CONFIGS)
        await cluster.append(topic, 0, [cluster.clock.now_ms()])
        member, stream = cluster.memory.groups[2].members[3], cluster.stream(3, topic)
        counts = []
        for _ in range(3):
            result = await stream.events(EventsQuery(), consistency=BOUNDED)
            assert result.meta.freshness.age_ms is not None
            assert result.meta.freshness.age_ms <= 5_000
            counts.append(member.barrier_count)
        for shard in cluster.memory.nodes[3].shards.values():
            shard.caught_up_at_s -= 5.1
        await stream.events(EventsQuery(), consistency=BOUNDED)
        assert counts[0] == counts[1] == counts[2] == member.barrier_count - 1


async def test_result_lists_its_missing_splits(tmp_path: Path) -> None:
    story = Workload(6)
    async with time_node(tmp_path, FakeClock()) as node:
        topic = await node.create(**CONFIGS)
        for _ in range(2):
            await story.append(node, topic)
            await node.seal(topic)
        held = node.services.topics.by_id[topic.topic_id.bytes]
        held.history.on_damaged(1)
        result = await node.node.streams.get("t").events(EventsQuery(), consistency=EVENTUAL)
        assert result.meta.freshness.incomplete_splits == [1]
        node.services.indexes.drop(held, NotLeaderError())
        held.is_failed = True
        result = await node.node.streams.get("t").events(EventsQuery(), consistency=EVENTUAL)
        assert result.meta.freshness.incomplete_splits == [1, 2]
        assert await collect_events(result) == sorted(
            one for one in story.events if held.history.splits[0].manifest.seals(one[1], one[2], one[0])
        )


async def query_snapshot(stream: StreamApi, as_of: str) -> list[object]:
    """Return the complete results of several queries against a snapshot."""
    level = snapshot(as_of)
    found: list[object] = []
    for query in (EventsQuery(), EventsQuery(order=Order.ARRIVAL), EventsQuery(complete=Complete.WATERMARK)):
        result: EventsResult = await stream.events(query, consistency=level)
        assert result.meta.as_of == as_of
        found.append([row async for batch in result.batches for row in batch.to_pylist()])
    for complete in Complete:
        measures = [Measure(Function.COUNT), Measure(Function.SUM, "n"), Measure(Function.LAST, "x")]
        query = AggregateQuery(measures=measures, every_ms=50, complete=complete)
        found.append((await stream.aggregate(query, consistency=level)).table.to_pylist())
    return [*found, (await stream.offsets(ALL_TIME, consistency=level)).partitions]


async def test_snapshot_is_unchanged_by_appends_seals_and_merges(tmp_path: Path) -> None:
    story = Workload(7)
    async with time_node(tmp_path, FakeClock()) as node:
        topic = await node.create(**CONFIGS)
        stream, wanted = node.node.streams.get("t"), dict[str, list[object]]()
        for _ in range(3):
            await story.append(node, topic, 5)
            result = await stream.events(EventsQuery())
            rows = [row async for batch in result.batches for row in batch.to_pylist()]
            wanted[result.meta.as_of] = await query_snapshot(stream, result.meta.as_of)
            assert wanted[result.meta.as_of][0] == rows
            await story.append(node, topic, 3)
            await node.seal(topic)
            for as_of, known in wanted.items():
                assert await query_snapshot(stream, as_of) == known
        await node.merge_runs()
        for as_of, known in wanted.items():
            assert await query_snapshot(stream, as_of) == known


@pytest.mark.parametrize("has_index", [True, False])
async def test_snapshot_is_rejected_after_its_records_were_removed(tmp_path: Path, has_index: bool) -> None:
    story = Workload(8)
    async with time_node(tmp_path, FakeClock()) as node:
        topic = await (node.create(**CONFIGS) if has_index else plain_topic(node))
        await story.append(node, topic)
        stream = node.node.streams.get("t")
        as_of = (await stream.events(EventsQuery())).meta.as_of
        assert len(await collect_events(await stream.events(EventsQuery(), consistency=snapshot(as_of)))) == len(
            story.events
        )
        await node.node.partitions.get(topic, 0).raise_log_start(1)
        with pytest.raises(SnapshotGoneError, match="deleted"):
            await stream.events(EventsQuery(), consistency=snapshot(as_of))
        tolerant = Consistency(level=ConsistencyLevel.SNAPSHOT, tokens=(as_of,), allow_partial=True)
        assert (
            len(await collect_events(await stream.events(EventsQuery(), consistency=tolerant))) == len(story.events) - 1
        )


async def test_snapshot_is_rejected_only_for_expired_time_ranges(tmp_path: Path) -> None:
    story = Workload(9)
    async with time_node(tmp_path, FakeClock()) as node:
        topic = await node.create(**CONFIGS)
        for _ in range(2):
            await story.append(node, topic)
            await node.seal(topic)
        stream = node.node.streams.get("t")
        as_of = (await stream.events(EventsQuery())).meta.as_of
        await node.node.shard_access.drop_runs(topic.topic_id, 1)
        history = node.services.topics.by_id[topic.topic_id.bytes].history
        await node.until(lambda: len(history.splits) == 1)
        with pytest.raises(SnapshotGoneError, match="expired"):
            await stream.events(EventsQuery(), consistency=snapshot(as_of))
        later = TimeRange(first_ms=history.expired_ms + 1)
        found = await collect_events(await stream.events(EventsQuery(span=later), consistency=snapshot(as_of)))
        assert found == sorted(one for one in story.events if later.covers(one[0]))


def test_a_token_has_its_tick_and_one_that_is_no_snapshot_still_has_its_offsets() -> None:
    token = AsOfToken.from_tick(TOPIC, Tick(3, 900, (4, 9)), [5, 9], expired_ms=7, removed=8)
    assert token.last_tick() == Tick(3, 900, [4, 9])
    offsets_only = msgspec.msgpack.decode(msgspec.msgpack.encode([1, TOPIC, 3, [5, 9]]), type=AsOfToken)
    assert offsets_only.watermark_ms is None
    assert parse_offsets(offsets_only.pack(), TOPIC, 3) == [5, 9, 0]


@given(ENDS, ENDS)
def test_session_requires_the_maximum_of_its_tokens(first: list[int], second: list[int]) -> None:
    wrote = make_write_token(TOPIC, [(at, end - 1) for at, end in enumerate(first) if end])
    answered = AsOfToken.from_tick(TOPIC, Tick(0, 0, ()), second, expired_ms=0, removed=0).pack()
    elsewhere = make_write_token(b"u" * 16, [(0, 1 << 50)])
    ends = parse_session_offsets((wrote, elsewhere, answered), TOPIC)
    pad = [0] * 5
    wanted = [max(pair) for pair in zip([*first, *pad], [*second, *pad], strict=False)]
    assert [*ends, *pad][:5] == wanted[:5]
    assert [*parse_session_offsets((merge_tokens((elsewhere, wrote, answered)),), TOPIC), *pad][:5] == wanted[:5]
    with pytest.raises(InvalidQueryError, match="a write"):
        parse_offsets(wrote, TOPIC, 9)
