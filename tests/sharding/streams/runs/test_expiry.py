"""Split retention: expired splits leave queries at once and the disk after their last reader. Ranks are kept."""

from bisect import bisect_left
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from sharding.api.topics import Topic
from sharding.errors import OffsetOutOfRangeError
from sharding.streams.runs.retention import HistoryBounds, SealedSplit, find_first_retained
from store.index.tick_emission import ViewKind
from store.model.queries import AggregateQuery, EventsQuery
from tests.sharding.streams.test_streams import (
    CONFIGS,
    KINDS,
    Workload,
    check_views,
    collect_events,
    query_events,
    read_view,
)
from tests.support.fake_clock import FakeClock
from tests.support.time_node import TimeNode, time_node

pytestmark = pytest.mark.virtual_time


SPLITS = st.lists(st.tuples(st.integers(0, 50), st.integers(0, 9), st.booleans()), max_size=8)


@given(SPLITS, st.integers(-1, 60), st.integers(-1, 20), st.integers(1, 3))
def test_oldest_splits_expire_by_age_size_or_deletion_and_the_newest_stays(
    parts: list[tuple[int, int, bool]], retention_ms: int, retention_bytes: int, partition_count: int
) -> None:
    splits = [SealedSplit(7 + row, *part) for row, part in enumerate(parts)]
    bounds = HistoryBounds(retention_ms, retention_bytes)
    wanted = 7
    while wanted < 6 + len(splits):
        split, behind = splits[wanted - 7], splits[wanted - 6 :]
        is_old = retention_ms >= 0 and 50 - split.newest_ms > retention_ms
        is_too_much = (
            retention_bytes >= 0 and sum(one.size_bytes for one in behind) >= retention_bytes * partition_count
        )
        if not (is_old or is_too_much or split.is_deleted):
            break
        wanted += 1
    assert find_first_retained(splits, bounds, partition_count, now_ms=50) == (wanted if splits else 0)


async def append_and_seal(node: TimeNode, topic: Topic, workload: Workload) -> None:
    await workload.append(node, topic)
    assert await node.seal(topic) is not None


def folders(folder: Path, topic: Topic) -> set[str]:
    return {one.name for one in (folder / "topics" / str(topic.topic_id)).iterdir()}


async def test_expired_splits_are_gone_and_the_rest_keep_their_ranks(tmp_path: Path) -> None:
    clock, workload = FakeClock(), Workload(5)
    async with time_node(tmp_path, clock) as node:
        topic = await node.create(**CONFIGS, history_retention_ms="100000")
        for _ in range(3):
            await append_and_seal(node, topic, workload)
        await node.settle(topic)
        before = await check_views(node, topic, workload)
        history = node.services.topics.by_id[topic.topic_id.bytes].history
        dropped = [
            event
            for event in workload.events
            if any(m.seals(event[1], event[2], event[0]) for m in history.published[:2])
        ]
        begun = await node.node.streams.get("t").events(EventsQuery())

        # The third split stays, as in a topic of data format 10.
        record = node.node.catalog.topics[topic.topic_id.bytes]
        node.node.catalog.topics[record.topic_id] = replace(record, expires_newest_split=False)
        clock.advance(100_001)
        await workload.append(node, topic)
        await node.settle(topic)
        await node.services.expiry.check()
        assert [split.number for split in node.node.streams.get("t").splits()] == [2, 3]
        left = sorted({*workload.events}.difference(dropped))
        assert await query_events(node, topic, EventsQuery()) == left
        result = await node.node.streams.get("t").aggregate(AggregateQuery())
        assert result.table.to_pylist()[0]["count"] == len(left)

        starts = {}
        for asked in KINDS:
            view = node.view(topic, *asked)
            starts[asked] = view.log_start
            known = before[asked]
            assert starts[asked] == bisect_left(known, 1, key=lambda row: row[0] not in dropped)
            assert (await read_view(node, topic, *asked, starts[asked]))[: len(known) - starts[asked]] == known[
                starts[asked] :
            ]
        with pytest.raises(OffsetOutOfRangeError):
            await node.view(topic, ViewKind.TIME).read(starts[ViewKind.TIME, 0] - 1, 100)

        # An open reader keeps the files, which are deleted once it has finished.
        await node.services.collector.collect()
        assert folders(tmp_path, topic) == {"0", "1", "2"}
        assert len(await collect_events(begun)) == len(before[ViewKind.TIME, 0])
        await node.services.collector.collect()
        assert folders(tmp_path, topic) == {"2"}
        await node.seal(topic)
        await node.settle(topic)
        after = {asked: await read_view(node, topic, *asked, starts[asked]) for asked in KINDS}
    async with time_node(tmp_path, clock) as node:
        await node.ready(topic := node.node.topics.get("t"))
        assert {asked: node.view(topic, *asked).log_start for asked in KINDS} == starts
        assert {asked: await read_view(node, topic, *asked, starts[asked]) for asked in KINDS} == after
        assert await query_events(node, topic, EventsQuery()) == left
