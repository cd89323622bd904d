"""Follow feeds over a real node: each event and window is delivered once, also after resuming from a cursor."""

import asyncio
from collections.abc import Callable
from pathlib import Path

import pytest

from gateway.http import follow_feeds as news
from gateway.http.follow_feeds import ChangedWindowFeed, EventFeed, FinalWindowFeed, FollowCursor, FollowFeed
from gateway.http.problems import HttpError
from sharding.api.consistency import Consistency
from store.model.events import TimeRange
from store.model.queries import AggregateQuery, Complete, EventsQuery, Function, Measure, Order
from store.model.where_parser import parse_where
from tests.sharding.streams.test_streams import CONFIGS, Workload
from tests.support.fake_clock import FakeClock
from tests.support.time_node import time_node

COUNT_AND_SUM = [Measure(Function.COUNT), Measure(Function.SUM, "n")]


async def drain(reader: FollowFeed, show: Callable[[dict], None], cursors: list[str] | None = None) -> None:
    """Read everything that is currently available."""
    while await reader.has_more(0.001):
        page = await reader.next()
        for batch in page.batches:
            for row in batch.to_pylist():
                show(row)
        if cursors is not None:
            cursors.append(page.position)


@pytest.mark.parametrize("order", [Order.TIME, Order.TIME_DESCENDING])
async def test_each_event_is_delivered_once_and_a_resumed_reader_gets_the_rest(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, order: Order
) -> None:
    monkeypatch.setattr(news, "ROWS_MAX", 37)
    monkeypatch.setattr(news, "FIRST_ROWS_MAX", 5)
    story, received, counts, cursors = Workload(21), list[tuple[int, int, int]](), list[int](), list[str]()
    async with time_node(tmp_path, FakeClock()) as node:
        topic = await node.create(**CONFIGS)
        await story.append(node, topic, 5)
        stream = node.node.streams.get("t")
        reader = EventFeed(stream, EventsQuery(order=order), Consistency(), None)

        def show(row: dict) -> None:
            received.append((row["_ts"], row["_partition"], row["_offset"]))

        for turn in range(3):
            while await reader.has_more(0.001):
                page = await reader.next()
                for batch in page.batches:
                    for row in batch.to_pylist():
                        show(row)
                counts.append(len(received))
                cursors.append(page.position)
                if len(cursors) == 3:
                    # Events that arrive while the reader catches up are delivered after the backlog.
                    await story.append(node, topic, 3)
            assert sorted(received) == sorted(story.events)
            if turn == 1:
                await node.seal(topic)
            await story.append(node, topic, 3)
        await drain(reader, show)
        all_events = list(received)
        for cursor, count in list(zip(cursors, counts, strict=True))[1::9]:
            received.clear()
            await drain(EventFeed(stream, EventsQuery(order=order), Consistency(), FollowCursor.parse(cursor)), show)
            assert sorted(all_events[:count] + received) == sorted(story.events)


async def test_a_filter_with_or_and_in_holds_across_cursors_seals_and_new_events(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(news, "ROWS_MAX", 11)
    monkeypatch.setattr(news, "FIRST_ROWS_MAX", 5)
    conditions = parse_where("word in ('w1', 'none') and x < 50 or _partition not in (1, 7) and (x > 80 or x < 10)")
    story, rows, counts = Workload(21), list[dict](), list[dict]()
    async with time_node(tmp_path, FakeClock()) as node:
        topic = await node.create(**CONFIGS)
        stream = node.node.streams.get("t")
        events = EventFeed(stream, EventsQuery(conditions=conditions), Consistency(), None)
        totals = ChangedWindowFeed(stream, AggregateQuery(conditions=conditions), Consistency(), None)
        for turn in range(3):
            await story.append(node, topic, 8)
            if turn == 1:
                await node.seal(topic)
            await drain(events, rows.append)
            await drain(totals, counts.append)
    expected = [(ts, p, at) for ts, p, at in story.events if (ts % 100 < 50 if p == 1 else not 10 <= ts % 100 < 80)]
    assert 2 * news.ROWS_MAX < len(expected) < len(story.events)
    assert sorted((row["_ts"], row["_partition"], row["_offset"]) for row in rows) == sorted(expected)
    assert counts[-1]["count"] == len(expected)


async def test_each_window_is_delivered_once_when_it_is_final(tmp_path: Path) -> None:
    rows, cursors = list[dict](), list[str]()
    query = AggregateQuery(measures=COUNT_AND_SUM, every_ms=100)
    async with time_node(tmp_path, FakeClock()) as node:
        topic = await node.create(**CONFIGS, late_policy="reject")
        stream = node.node.streams.get("t")
        reader, now_ms = FinalWindowFeed(stream, query, Consistency(), None), node.clock.now_ms()
        for step in range(12):
            await node.append(topic, step % 2, [now_ms + 60 * step, now_ms + 60 * step + 40])
            await node.settle(topic)
            await drain(reader, rows.append, cursors)
        final = AggregateQuery(measures=COUNT_AND_SUM, every_ms=100, complete=Complete.WATERMARK)
        expected = (await stream.aggregate(final)).table.to_pylist()
        closed = [row for row in expected if row["window_end"] <= node.ticks(topic)[-1].watermark_ms + 1]
        assert rows == closed
        assert len(closed) > 5
        again = list[dict]()
        await drain(FinalWindowFeed(stream, query, Consistency(), cursors[5]), again.append)
        assert again == [row for row in closed if row["window_end"] > int(cursors[5])]


@pytest.mark.parametrize(("every_ms", "by"), [(100, ()), (100, ("word",)), (None, ()), (None, ("word",))])
async def test_the_last_update_of_a_window_matches_its_current_value(
    tmp_path: Path, every_ms: int | None, by: tuple[str, ...]
) -> None:
    story, last, count = Workload(23), dict[tuple[object, ...], dict](), 0
    async with time_node(tmp_path, FakeClock()) as node:
        topic = await node.create(**CONFIGS)
        await story.append(node, topic)
        stream = node.node.streams.get("t")
        query = AggregateQuery(
            span=TimeRange(first_ms=node.clock.now_ms() - 130), measures=COUNT_AND_SUM, every_ms=every_ms, by=by
        )
        reader = ChangedWindowFeed(stream, query, Consistency(), None)

        def show(row: dict) -> None:
            nonlocal count
            count += 1
            last[tuple(row.get(name) for name in ("window_start", *by))] = without_mark(row)

        for _ in range(5):
            await drain(reader, show)
            expected = (await stream.aggregate(query)).table.to_pylist()
            assert sorted(last.values(), key=str) == sorted(map(without_mark, expected), key=str)
            before = count
            await drain(reader, show)
            assert count == before
            await story.append(node, topic, 2)
            await asyncio.sleep(0)


def without_mark(row: dict) -> dict:
    return {name: value for name, value in row.items() if name != "_unsettled"}


@pytest.mark.parametrize("text", ["", "a.b", "a..c", "a.b.", "a.b.c.d"])
def test_an_invalid_cursor_is_rejected(text: str) -> None:
    with pytest.raises(HttpError, match="after"):
        FollowCursor.parse(text)


def test_cursors_round_trip() -> None:
    for cursor in (FollowCursor("a"), FollowCursor("a", "b", "c"), FollowCursor(None, "b", "c")):
        assert FollowCursor.parse(str(cursor)) == cursor
