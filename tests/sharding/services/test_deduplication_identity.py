"""`deduplicate.ms` never drops a distinct record: neither one with a borrowed time, nor that of another edge."""

import json
import random

import anyio
import pytest

from sharding.api.topics import NewTopic
from sharding.errors import MessageTooLargeError
from sharding.services.inserts import Inserts
from sharding.shards import retimer
from sharding.topics.batch_builder import NewRecord
from store.encoding.compression import Compression
from store.model.events import Record
from store.records.batches import Producer, decode_records, encode_batch
from store.records.digests import BORROWED_HEADER
from store.records.retiming import PRODUCED_HEADER
from tests.sharding.shards.test_retimer import BAD, NOW, SENT, Leader, T, make_batch, value
from tests.support.fake_clock import FakeClock
from tests.support.node_cluster import node_cluster
from tests.support.partitions import append
from tests.support.synced_nodes import Edge, synced_nodes
from tests.support.time_node import time_node
from tests.support.transactions import committed_records

from .test_deduplication import WINDOW_MS, Writer

WINDOW = {"deduplicate_ms": str(WINDOW_MS)}
PRESS = b'{"button": 1}'


def retime(leader, records, codec=Compression.NONE):
    batch = memoryview(bytearray(encode_batch(records, base_offset=0, compression=codec)))
    return decode_records(leader.check(batch).content)


def mark(borrowed_ms, produced_ms):
    return BORROWED_HEADER, b"%d:%d" % (borrowed_ms, produced_ms)


async def send(node, *rows, **options):
    """Append rows of a producer's timestamp and a value, all with one key."""
    records = [Record(at, sent_ms, b"k", content) for at, (sent_ms, content) in enumerate(rows)]
    return await append(Writer(node).partition, records, now_ms=node.clock.now_ms(), **options)


async def read_values(node):
    return [record.value for record in await committed_records(Writer(node).partition)]


@pytest.mark.parametrize("codec", Compression)
def test_only_borrowed_times_are_marked_and_that_of_a_tombstone_only_with_deduplication(codec):
    own = (("empty", b""), ("null", None), ("long", b"x" * 100))
    records = [Record(at, SENT + at, b"k", one, own) for at, one in enumerate([BAD, value(T), None, value(T + 1)])]
    plain = retime(Leader(), records, codec)
    assert [record.headers for record in plain] == [(*own, mark(T, SENT)), own, own, own]
    marks = [(mark(T, SENT),), (), (mark(T, SENT + 2),), ()]
    expected = [record._replace(headers=own + added) for record, added in zip(plain, marks, strict=True)]
    assert retime(Leader(**WINDOW), records, codec) == expected
    kept = retime(Leader(**WINDOW, event_time_keep_produced="true"), records, codec)
    assert dict(kept[0].headers) == dict([*own, mark(T, SENT), (PRODUCED_HEADER, b"%d" % SENT)])


@pytest.mark.parametrize(
    ("sent_ms", "headers", "produced_ms"),
    [
        (SENT, [mark(SENT, 7)], 7),
        (SENT, [mark(T, 7)], SENT),
        (SENT, [(BORROWED_HEADER, None), (BORROWED_HEADER, b"soon"), mark(SENT, 2**63)], SENT),
        (SENT, [mark(SENT, 7), mark(T, 8)], SENT),
        (SENT, [mark(SENT, -5)], NOW),
        (-1, [], NOW),
        (NOW + 86_400_000, [], NOW + 86_400_000),
    ],
    ids=[
        "borrowed before",
        "outdated mark",
        "malformed marks",
        "only the last mark",
        "negative time",
        "no timestamp",
        "wrong clock",
    ],
)
def test_a_mark_has_the_timestamp_of_the_first_producer(sent_ms, headers, produced_ms):
    records = [Record(0, SENT, b"k", value(T)), Record(1, sent_ms, b"k", PRESS, (*headers, ("h", b"1")))]
    assert retime(Leader(**WINDOW), records)[1].headers == (("h", b"1"), mark(T, produced_ms))


def test_many_marks_are_left_to_a_thread_and_count_as_growth(monkeypatch):
    monkeypatch.setattr(retimer, "BRIEF_BORROWED_MAX", 20)
    assert Leader(**WINDOW).check(make_batch([T, *[BAD] * 20]), is_brief=True) is not None
    assert Leader(**WINDOW).check(make_batch([T, *[BAD] * 21]), is_brief=True) is None
    monkeypatch.setattr(retimer, "GROWTH_BYTES_MAX", 100)
    with pytest.raises(MessageTooLargeError):
        Leader(**WINDOW).check(make_batch([T, *[BAD] * 20], Compression.ZSTD))


async def test_each_record_is_stored_once_whatever_its_neighbours_are_and_across_restarts(tmp_path):
    rng, sent, stored = random.Random(1), [], {}
    for run in range(3):
        async with time_node(tmp_path, FakeClock(NOW + run)) as node:
            if not run:
                await Writer(node).create(event_time_path="ts")
            for sequence in range(15):
                new = [(SENT - len(sent) - at, rng.choice([PRESS, None, value(T + len(sent) + at)])) for at in range(3)]
                start = rng.randrange(len(sent) + 1)
                rows = [*sent[start : start + rng.randrange(6)], *new]
                sent += new
                stored |= dict.fromkeys(rows)
                # A new producer id each time, because a restarted program sends its records again.
                options = {"producer": Producer(100 * run + sequence, 0, 0)} if rng.random() < 0.5 else {}
                for _ in range(rng.choice([1, 2])):
                    await send(node, *rows, **options)
            assert await read_values(node) == [content for _, content in stored]


@pytest.mark.virtual_time
async def test_a_new_leader_recognizes_a_resent_tombstone_and_keeps_equal_presses():
    async with node_cluster() as cluster:
        configs = {"event.time.path": "ts", "deduplicate.ms": str(WINDOW_MS)}
        wanted = NewTopic(name="t", partitions=1, replication_factor=3, configs=configs)
        await cluster.node(1).topic_admin.create_topic(wanted)
        now_ms = cluster[1].now_ms()
        values = [value(now_ms - 5_000), None, value(now_ms - 4_000)]
        await cluster.append("t", *values, ts=now_ms - 3_000)
        await cluster.append("t", PRESS, ts=now_ms - 2_000)
        await cluster.crash(int((await cluster.wait_for_leader("t")).node_id))
        await cluster.append("t", *values, ts=now_ms - 3_000)
        for age_ms in (2_000, 1_000, 0):
            await cluster.append("t", PRESS, ts=now_ms - age_ms)
        assert [record.value for record in cluster.leader("t").records("t")] == [*values, PRESS, PRESS, PRESS]


async def test_records_without_any_time_are_distinct_if_they_arrive_at_different_times(tmp_path):
    async with time_node(tmp_path, FakeClock(NOW)) as node:
        writer = await Writer(node).create(event_time_path="ts")
        inserts = Inserts(node.node, now_ms=node.clock.now_ms, limiter=anyio.CapacityLimiter(1))
        await send(node, (SENT, value(T)))
        for _ in range(2):
            node.clock.advance(1_000)
            await send(node, (-1, PRESS))
            await inserts.insert(writer.partition.topic, [NewRecord(BAD)], "quorum")
        assert await read_values(node) == [value(T), PRESS, BAD, PRESS, BAD]


@pytest.mark.parametrize(
    ("batches", "expected"),
    [
        ([(0, [1, None, 2, 3]), (1, [1, None, 2, 3]), (1, [1, None, 2, 3])], [1, None, 2, 3, None, 3]),
        ([(0, [1, None, 2, None])] * 2, [1, None, 2, None]),
        ([(0, [1, None, 2] * 2)], [1, None, 2]),
        ([(0, [1, None]), (1, [1, None])], [1, None, None]),
    ],
    ids=["replay with new timestamps", "two deletions at once", "copies in one batch", "replayed deletion"],
)
async def test_a_batch_leaves_a_key_deleted_or_alive_as_it_would_without_deduplication(tmp_path, batches, expected):
    async with time_node(tmp_path, FakeClock(NOW)) as node:
        await Writer(node).create(event_time_path="ts")
        for delay_ms, numbers in batches:
            await send(node, *[(SENT + delay_ms, number and value(T + number)) for number in numbers])
        assert [content and json.loads(content)["ts"] - T for content in await read_values(node)] == expected


@pytest.mark.parametrize("values", [[PRESS, None, PRESS], [None, PRESS, None]], ids=["alive", "deleted"])
async def test_a_key_ends_a_batch_as_it_was_sent_also_without_event_times_and_after_retries(tmp_path, values):
    rows = [(SENT, content) for content in values]
    async with time_node(tmp_path, FakeClock(NOW)) as node:
        await Writer(node).create()
        for _ in range(2):
            assert not (await send(node, *rows, producer=Producer(7, 0, 0))).copies
        await send(node, *rows)
        assert await read_values(node) == values
    async with time_node(tmp_path, FakeClock(NOW)) as node:
        await send(node, *rows)
        assert await read_values(node) == values


@pytest.mark.virtual_time
async def test_a_cloud_keeps_the_value_that_an_edge_has_set_again():
    async with synced_nodes(cloud_configs=WINDOW) as (edge, cloud):
        now_ms = edge[1].now_ms()
        records = [Record(at, now_ms, b"k", content) for at, content in enumerate([PRESS, None, PRESS])]
        await append(edge.leader("t").partition("t"), records, now_ms=now_ms)
        await edge.add()
        await edge.drain()
        assert cloud.values() == [PRESS, None, PRESS]


@pytest.mark.virtual_time
async def test_equal_records_of_two_edges_stay_through_two_clouds_and_a_restart():
    async with synced_nodes(cloud_configs=WINDOW, **WINDOW) as (region, cloud):
        edges = [Edge(region, seed=seed, shards_per_node=1, balance_ms=0) for seed in (2, 3)]
        try:
            await region.add(source="region")
            for number, edge in enumerate(edges):
                await edge.start(1)
                await edge.create()
                await edge.add(source=f"plant-{number}")
            now_ms = cloud[1].now_ms()

            async def deliver(edge, *values):
                await edge.append("t", *values, ts=now_ms)
                await edge.drain()
                await region.drain()

            await deliver(edges[0], b"1", b"2", b"1")
            await deliver(edges[1], b"1")
            for cluster in (region, cloud):
                await cluster.stop(1)
                await cluster.start(1)
                await cluster.wait_for_leader("t")
            await deliver(edges[1], b"1", b"2")
            await deliver(edges[0], b"2")
        finally:
            for edge in edges:
                await edge.close()
        for cluster in (region, cloud):
            stored = [(record.value, record.headers[0][1].partition(b"/")[0]) for record in cluster.records()]
            assert stored == [(b"1", b"plant-0"), (b"2", b"plant-0"), (b"1", b"plant-1"), (b"2", b"plant-1")]
        assert [source.delivered_count for source in await region.node(1).sources.list_sources("t")] == [4, 3]
        assert (await cloud.source()).delivered_count == 4


@pytest.mark.virtual_time
@pytest.mark.parametrize("cloud_path", [{}, {"event_time_path": "other"}, {"event_time_path": "ts"}])
async def test_a_cloud_keeps_the_equal_records_to_which_an_edge_has_given_one_time(cloud_path):
    async with synced_nodes(cloud_configs=WINDOW | cloud_path, event_time_path="ts", **WINDOW) as (edge, cloud):
        now_ms = edge[1].now_ms()
        first = json.dumps({"ts": now_ms - 5_000, "other": now_ms - 6_000}).encode()
        await edge.append("t", first, ts=now_ms)
        for age_ms in (2_000, 1_000, 0):
            await edge.append("t", PRESS, ts=now_ms - age_ms)
        await edge.add()
        await edge.drain()
        assert cloud.values() == [first, PRESS, PRESS, PRESS]
