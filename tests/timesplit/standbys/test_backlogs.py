"""A backlog is copied in bounded rounds that starve nothing, also by a standby that is short of memory."""

import asyncio
from functools import partial
from random import Random

import pytest

from sharding.api.topics import NewTopic
from sharding.standbys import history_reads, record_reads, tick_copies
from sharding.streams.stored_records import list_splits
from store.model.queries import AggregateQuery
from store.records.batches import Compression, encode_batch
from tests.support import partitions
from tests.support.environments import merge_in_thread
from tests.support.standby_history import (
    SEALING,
    STREAM,
    check_compared,
    create,
    get_local,
    history_pair,
    list_split_ticks,
    make_rows,
    wait_for_equal_splits,
    write_split,
)
from timesplit.standbys import rounds


def count_offsets(nodes, name):
    chains = nodes[1].services.topics.find_local_chains(get_local(nodes, name).topic)
    return [chain.newest.committed_offset for chain in chains.values()]


async def test_batches_larger_than_a_round_and_expired_records_take_turns(tmp_path, monkeypatch):
    async with history_pair(tmp_path) as pair:
        monkeypatch.setattr(rounds, "ROUND_BYTES", 1_000)
        a, b = pair.a, pair.b
        await create(a, "history", 1, STREAM)
        await write_split(a, "history", 0, 400)
        await a.apply_retention("history", "retention.ms")
        await create(a, "large", 2)
        await create(a, "small")
        for _ in range(6):
            await a.produce("large", 0, make_rows(1, 2, padding=20_000))
            await a.produce("large", 1, make_rows(1, 2, padding=20_000))
        await a.produce("small", 0, make_rows(1))
        for _ in range(3):
            await pair.carry()
        assert (sorted(count_offsets(b, "large")), count_offsets(b, "small")) == ([2, 4], [1])
        assert 0 < count_offsets(b, "history")[0] < 400
        monkeypatch.setattr(rounds, "ROUND_BYTES", 100_000)
        await pair.start()
        await pair.check_equal()


@pytest.mark.evidence
async def test_tiny_batches_and_the_ticks_of_many_topics_are_limited(tmp_path, monkeypatch):
    async with history_pair(tmp_path) as pair:
        monkeypatch.setattr(rounds, "ROUND_BYTES", 2_000)
        monkeypatch.setattr(record_reads, "BATCHES_MAX", 10)
        a, b = pair.a, pair.b
        await create(a, "tiny")
        for time in range(30):
            await a.produce("tiny", 0, make_rows(time))
        names = ["s0", "s1", "s2", "s3"]
        for name in names:
            await create(a, name, 1, STREAM)
            await write_split(a, name, 0, 1)
            for number in range(1, 7):
                await a.node(1).streams.get(name).seal(at_least_ms=make_rows(number * 100)[0].timestamp_ms)
        await pair.carry()
        assert 0 < count_offsets(b, "tiny")[0] <= 11
        assert [b[1].services.topics.last_tick(get_local(b, name).topic).number for name in names] == [2] * 4
        await pair.check_equal()


async def test_a_page_of_history_reads_only_its_own_splits_and_offsets(tmp_path):
    async with history_pair(tmp_path) as pair:
        a = pair.a
        await create(a, "s", 2, STREAM)
        for first in (0, 100, 200):
            await write_split(a, "s", first, 100)
        stream, manifests = a.node(1).streams.get("s"), get_local(a, "s").history.published
        spans = {0: range(100, 300), 1: range(120, 300)}
        page = await history_reads.read_history(stream, manifests, spans, 38, 1 << 20)
        assert [records.end_offset for records in page.partitions.values()] == [121, 139]
        assert page.next_offset_count == 38 * history_reads.GROWTH_MAX
        assert list_splits(manifests, {0: range(100, 121)}) == [manifests[1]]
        assert (await history_reads.read_history(stream, manifests, spans, 38, 500)).next_offset_count < 38


async def test_a_backlog_waits_for_its_seals(tmp_path, monkeypatch):
    monkeypatch.setattr(tick_copies, "CLOSED_SPLITS_MAX", 2)
    may_seal = asyncio.Event()

    async def merge(job):
        await may_seal.wait()
        return await merge_in_thread(job)

    async with history_pair(tmp_path, b={"sealing": SEALING | {"run_merge": merge}}) as pair:
        await create(pair.a, "s", 1, STREAM)
        for number in range(5):
            await write_split(pair.a, "s", 10 * number)
        for _ in range(5):
            report = await pair.carry()
        assert "sealed" in report.delays["s"]
        assert count_offsets(pair.b, "s") == [30]
        may_seal.set()
        await wait_for_equal_splits(pair, "s")
        await pair.check_equal()


@pytest.mark.parametrize("is_compressed", [False, pytest.param(True, marks=pytest.mark.evidence)])
async def test_a_tick_whose_events_exceed_the_memory_is_copied(tmp_path, monkeypatch, is_compressed):
    monkeypatch.setattr(rounds, "ROUND_BYTES", 40_000)
    if is_compressed:
        monkeypatch.setattr(partitions, "encode_batch", partial(encode_batch, compression=Compression.ZSTD))
    async with history_pair(tmp_path, b={"memory": {"bytes_max": 400_000}}) as pair:
        a, b = pair.a, pair.b
        topic = await create(a, "s", 2)
        for number in range(40):
            rows = make_rows(*range(500 * number, 500 * number + 500), padding=2_000 * is_compressed)
            await a.produce("s", number % 2, rows)
        await a.configure("s", STREAM)
        await a.seal(topic)
        budget, live_sizes = b.node(1).maintenance.memory, []
        while not (report := await pair.carry()).is_complete:
            assert not report.problems
            assert len(live_sizes) < 200, report
            budget.check()
            live_sizes.append(budget.measure_components()["live"])
        assert max(live_sizes) < 2 * budget.bytes_max
        await b.until(lambda: list_split_ticks(b, "s")[-1:] == list_split_ticks(a, "s")[-1:])
        result = await b.node(1).streams.get("s").aggregate(AggregateQuery())
        assert result.table["count"][0].as_py() == 20_000


@pytest.mark.evidence
async def test_the_history_of_300_partitions_is_copied(tmp_path):
    async with history_pair(tmp_path) as pair:
        await create(pair.a, "s", 300, STREAM)
        for first in (0, 20):
            await write_split(pair.a, "s", first, 20)
        await pair.a.apply_retention("s", "retention.ms")
        await wait_for_equal_splits(pair, "s")
        await pair.check_equal()


@pytest.mark.evidence
async def test_a_busy_spread_stream_is_sealed_and_compared_without_a_false_alarm(tmp_path):
    round_count = 60
    async with history_pair(tmp_path, sizes=(3, 3)) as pair:
        a, b, random = pair.a, pair.b, Random(1)
        configs = STREAM | {"lateness.ms": "20", "tick.ms": "20", "idle.ms": "100", "split.ms": "1000"}
        stream = await a.node(1).topic_admin.create_topic(
            NewTopic(name="s", partitions=3, replication_factor=1, configs=configs)
        )
        for number in range(round_count):
            for index in range(3):
                await a.produce("s", index, make_rows(*(50 * number + random.randrange(100) for _ in range(5))))
            if number % 4 == 1:
                await a.seal(stream)
            if number % 50 == 40:
                await b.stop(3)
                await b.start(3)
            assert not (await pair.carry()).problems
        await write_split(a, "s", 50 * round_count + 100)
        await pair.check_equal()
        await b.until(lambda: list_split_ticks(b, "s")[-1:] == list_split_ticks(a, "s")[-1:], limit_s=30)
        assert any(member.services.topics.is_spread(get_local(b, "s").topic) for member in b.running)
        await check_compared(pair, "s")
