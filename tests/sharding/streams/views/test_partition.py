"""A fetch from a view reads about as many bytes as were requested, whatever the record sizes."""

from pathlib import Path

import pytest

from sharding.shards import partition_log
from sharding.streams.views import reader
from store.index.tick_emission import ViewKind
from store.model.events import Record
from store.records.batches import read_header
from store.runs import reader as runs
from tests.support.fake_clock import FakeClock
from tests.support.partitions import append_with_retry
from tests.support.time_node import time_node

pytestmark = pytest.mark.virtual_time


T0 = 1_700_000_000_000
BOUND = 20_000
SMALL, LARGE = 10, 15_000


def record_reads(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Return a list that collects the size of every value read from logs and runs from now on."""
    sizes: list[int] = []
    for module, name in ((partition_log, "extract_records"), (runs, "to_record_table")):

        def noted(*arguments: object, read=getattr(module, name)) -> object:  # noqa: B008 - binds this iteration's function
            table = read(*arguments)
            sizes.extend(map(len, table.values))
            return table

        monkeypatch.setattr(module, name, noted)
    return sizes


@pytest.mark.parametrize("is_sealed", [False, True])
@pytest.mark.parametrize(
    "sizes",
    [
        pytest.param([LARGE] * 100, marks=pytest.mark.evidence),
        [SMALL] * 70 + [LARGE] * 100 + [SMALL] * 70,
        [SMALL] * 70 + [5 * BOUND] * 10,
        [SMALL] * 2_000,
    ],
    ids=["large", "large among small", "each beyond the bound", "small"],
)
async def test_bytes_read_by_a_fetch_are_bounded(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, sizes: list[int], is_sealed: bool
) -> None:
    values = [(b"%d" % number).ljust(size) for number, size in enumerate(sizes)]
    async with time_node(tmp_path, FakeClock(T0)) as node:
        topic = await node.create(partitions=3, lateness_ms="10000", idle_ms="100", tick_ms="20")
        for index in range(3):
            # Offsets decrease as timestamps increase, and consecutive events are in different partitions.
            numbers = range(index, len(values), 3)[::-1]
            rows = [Record(at, T0 - len(values) + number, None, values[number]) for at, number in enumerate(numbers)]
            await append_with_retry(lambda index=index: node.node.partitions.get(topic, index), rows, node.clock.now_ms)
        await node.settle(topic)
        if is_sealed:
            await node.seal(topic)
            await node.settle(topic)
        view, read = node.view(topic, ViewKind.TIME), record_reads(monkeypatch)
        for offset in (0, 1, 69, 70):
            read.clear()
            await view.read(offset, BOUND)
            # Allow for the retained records and the abandoned reads, of which four lead from 4,096 records to one.
            assert 0 < sum(read) <= (5 * 2 * BOUND + max(sizes) if max(sizes) > SMALL else BOUND)

        found = await node.read(topic, ViewKind.TIME, bytes_max=BOUND)
        assert [(row.offset, row.value) for row in found] == [*enumerate(values)]


async def test_small_records_are_read_many_at_once_and_none_twice(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    counts: list[int] = []
    records_of = reader.read_view_records

    def counted(rank_range: reader.RankRange, part: reader.EmittedEvents, *hidden: object) -> object:
        counts.append(len(part.block))
        return records_of(rank_range, part, *hidden)

    async with time_node(tmp_path, FakeClock(T0)) as node:
        topic = await node.create(partitions=1, lateness_ms="10000", idle_ms="100", tick_ms="20")
        await node.append(topic, 0, [T0] * 3_000)
        await node.settle(topic)
        monkeypatch.setattr(reader, "read_view_records", counted)
        await node.view(topic, ViewKind.TIME).read(0, 1 << 20)
        assert counts == [reader.FIRST_RECORDS, 3_000 - reader.FIRST_RECORDS]


async def test_large_erased_records_do_not_crowd_out_the_small_ones_between_them(tmp_path: Path) -> None:
    async with time_node(tmp_path, FakeClock(T0)) as node:
        topic = await node.create(partitions=1, lateness_ms="10000", idle_ms="100", tick_ms="20")
        rows = [Record(n, T0 - 400 + n, b"%d" % (n % 2), b"x" * (800 if n % 2 else SMALL)) for n in range(400)]
        await append_with_retry(lambda: node.node.partitions.get(topic, 0), rows, node.clock.now_ms)
        await node.settle(topic)
        await node.node.erasures.erase("t", b"1")
        view, at, counts = node.view(topic, ViewKind.TIME), 0, list[int]()
        while at < len(rows):
            headers = [read_header(batch) for batch in (await view.read(at, BOUND)).records]
            counts.append(sum(header.record_count for header in headers))
            at = headers[-1].last_offset + 1
    assert sum(counts) == 200
    assert len(counts) <= 2 * 200 * 800 // BOUND
