"""Erasure of a key: its records are hidden at once and then removed from every file. Others keep their offsets."""

from pathlib import Path

import anyio
import pytest

from sharding.api.erasures import ErasureDescription
from sharding.api.partitions import FetchResult, PartitionApi
from sharding.api.topics import NewTopic, Topic
from sharding.erasure.locations import log
from sharding.erasure.phases import Phase, Report
from sharding.errors import InvalidRequestError, UnknownTopicError
from sharding.streams.runs.sealer import Sealer
from store.model.events import Record
from store.model.queries import AggregateQuery, EventsQuery, Function, Measure
from store.records.batches import decode_records, split_batches
from tests.sharding.packs.test_packer import packing_node
from tests.sharding.streams.test_delete_records import check_remaining
from tests.sharding.streams.test_streams import CONFIGS, Workload, check_views, query_events
from tests.support.disk_bytes import files_with
from tests.support.emissions import Event
from tests.support.fake_clock import FakeClock
from tests.support.partitions import append
from tests.support.time_node import TimeNode, value_of
from timesplit.offline.check import check_directory

pytestmark = pytest.mark.virtual_time


KEY = b"ada.lovelace@example.org"


async def read_keys(partition: PartitionApi) -> dict[int, bytes | None]:
    """Read the keys by offset as a consumer does, continuing after each batch even if it is empty."""
    found: dict[int, bytes | None] = {}
    at = partition.log_start
    while at < partition.high_watermark:
        fetched = partition.read(at, 2_000)
        if not isinstance(fetched, FetchResult):
            fetched = await fetched
        before = at
        for view in fetched.records:
            for position, header in split_batches(view):
                found |= {
                    one.offset: one.key for one in decode_records(view[position : position + header.length_bytes])
                }
                at = header.last_offset + 1
        assert at > before, "A fetch must advance the consumer."
    return found


async def write(node: TimeNode, partition: PartitionApi, count: int, *, size: int = 100) -> dict[int, bytes]:
    """Append records, of which every seventh and the last have the key `KEY`."""
    now_ms, written = node.clock.now_ms(), {}
    for first in range(0, count, 5):
        keys = [KEY if n % 7 == 0 or n == count - 1 else b"k%d" % n for n in range(first, min(count, first + 5))]
        rows = [Record(row, now_ms, key, b"%d " % row + key + b"." * size) for row, key in enumerate(keys)]
        base = (await append(partition, rows, now_ms=now_ms)).base_offset
        written |= {base + row: key for row, key in enumerate(keys)}
    return written


async def wait_for_erasure(node: TimeNode, topic: Topic) -> ErasureDescription:
    """Wait until the newest erasure is complete, and return it."""
    found: list[ErasureDescription] = []

    async def is_complete() -> bool:
        await node.node.erasures.eraser.run_pass()
        found[:] = await node.node.erasures.list_erasures(topic.name)
        return all(one.is_over for one in found)

    while not await is_complete():
        node.clock.advance(10)
        await anyio.sleep(0.002)
    return found[-1]


@pytest.mark.flow
@pytest.mark.real_time
async def test_erased_key_is_hidden_at_once_and_removed_from_every_file(tmp_path: Path) -> None:
    clock = FakeClock()
    async with packing_node(tmp_path, clock) as node:
        topic = await node.node.topic_admin.create_topic(NewTopic(name="t", partitions=2))
        parts = [node.node.partitions.get(topic, index) for index in (0, 1)]
        written = [await write(node, one, 200) for one in parts]
        begun = await node.node.erasures.erase("t", KEY)
        assert begun.end_offsets == {0: 200, 1: 200}
        assert not begun.is_over
        assert [one.node_id for one in begun.nodes] == [1]
        left = [{at: key for at, key in one.items() if key != KEY} for one in written]
        assert [await read_keys(one) for one in parts] == left
        for one, known in zip(parts, left, strict=True):
            # A later record with the same key is not affected.
            known.update(await write(node, one, 3))
        over = await wait_for_erasure(node, topic)
        assert over.nodes[0].found == 2 * (29 + 1)
        assert [await read_keys(one) for one in parts] == left
        await write(node, parts[0], 1)
    async with packing_node(tmp_path, clock) as node:
        topic = node.node.topics.get("t")
        parts = [node.node.partitions.get(topic, index) for index in (0, 1)]
        assert (await read_keys(parts[1])) == left[1]
        await node.node.erasures.erase("t", KEY)
        await wait_for_erasure(node, topic)
    assert files_with(tmp_path, KEY) == []
    assert files_with(tmp_path, b"k198")


async def test_records_truncated_from_the_log_as_the_search_begins_are_counted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with packing_node(tmp_path, FakeClock()) as node:
        topic = await node.node.topic_admin.create_topic(NewTopic(name="t"))
        partition, eraser = node.node.partitions.get(topic, 0), node.node.erasures.eraser
        search_log = eraser._visits[Phase.LOG]

        async def later(*arguments: object) -> object:
            monkeypatch.undo()
            while partition.chain.index.first_offset < 200:
                await write(node, partition, 50)
                node.clock.advance(10)
            return await search_log(*arguments)

        monkeypatch.setitem(eraser._visits, Phase.LOG, later)
        await write(node, partition, 200)
        await node.node.erasures.erase("t", KEY)
        assert (await wait_for_erasure(node, topic)).nodes[0].found == 29 + 1


async def test_truncated_segment_counts_until_its_file_is_deleted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The log drops a segment during the search, but its file remains until the next checkpoint."""
    async with packing_node(tmp_path, FakeClock()) as node:
        topic = await node.node.topic_admin.create_topic(NewTopic(name="t"))
        partition, eraser, is_idle = node.node.partitions.get(topic, 0), node.node.erasures.eraser, True

        async def truncate_log(*_: object) -> Report:
            nonlocal is_idle
            is_idle = False
            return Report()

        monkeypatch.setattr(log, "_has_unused_segment", lambda _: is_idle)
        monkeypatch.setattr(log, "_has_old_files", lambda _: not is_idle)
        monkeypatch.setitem(eraser._visits, Phase.RUNS, truncate_log)
        await write(node, partition, 100)
        await node.node.erasures.erase("t", KEY)
        while partition.chain.index.first_offset < 100:
            is_idle = True
            await eraser.run_pass()
            node.clock.advance(10)
            await anyio.sleep(0.002)
        is_idle = True
        await eraser.run_pass()
        (found,) = await node.node.erasures.list_erasures("t")
        assert (found.is_over, found.nodes[0].left) == (False, ["records in the log"])


async def test_invalid_erasures_are_rejected_with_a_reason(tmp_path: Path) -> None:
    async with packing_node(tmp_path, FakeClock()) as node:
        topic = await node.create(view_enabled="true")
        with pytest.raises(UnknownTopicError):
            await node.node.erasures.erase("nowhere", KEY)
        with pytest.raises(InvalidRequestError, match="is a view"):
            await node.node.erasures.erase(f"{topic.name}.__time", KEY)
        with pytest.raises(InvalidRequestError, match="between 1 and"):
            await node.node.erasures.erase(topic.name, b"")
        assert await node.node.erasures.list_erasures(topic.name) == []


async def write_person(node: TimeNode, topic: Topic, workload: Workload) -> set[Event]:
    """Append two events with `KEY` to each partition, the second of them late."""
    await node.settle(topic)
    written: set[Event] = set()
    for index in (0, 1):
        times = [node.clock.now_ms(), node.clock.now_ms() - 500]
        rows = [Record(row, ts, KEY, value_of(ts, index)) for row, ts in enumerate(times)]
        base = (await append(node.node.partitions.get(topic, index), rows, now_ms=node.clock.now_ms())).base_offset
        written |= {(ts, index, base + row) for row, ts in enumerate(times)}
    workload.events += sorted(written)
    return written


@pytest.mark.parametrize("is_sealed", [pytest.param(False, marks=pytest.mark.evidence), True])
async def test_erased_key_is_in_no_event_time_query_of_a_plain_topic(tmp_path: Path, is_sealed: bool) -> None:
    async with packing_node(tmp_path, FakeClock()) as node:
        topic = await node.node.topic_admin.create_topic(NewTopic(name="t"))
        partition = node.node.partitions.get(topic, 0)
        written = await write(node, partition, 100)
        if is_sealed:
            await node.seal(topic)
            written |= await write(node, partition, 20)
        left = [at for at, key in written.items() if key != KEY]
        stream = node.node.streams.get("t")

        async def shown() -> list[int]:
            found = await query_events(node, topic, EventsQuery())
            result = await stream.aggregate(AggregateQuery(measures=[Measure(Function.COUNT)]))
            assert result.table["count"].to_pylist() == [len(found)]
            return [offset for _, _, offset in found]

        assert await shown() == [*written]
        await node.node.erasures.erase("t", KEY)
        assert await shown() == left
        await wait_for_erasure(node, topic)
        assert await shown() == left


@pytest.mark.parametrize("is_sealed", [pytest.param(False, marks=pytest.mark.evidence), True])
async def test_erased_key_is_in_no_event_time_query_and_ranks_are_kept(tmp_path: Path, is_sealed: bool) -> None:
    clock, workload = FakeClock(), Workload(17)
    async with packing_node(tmp_path, clock) as node:
        topic = await node.create(**CONFIGS)
        await workload.append(node, topic, 30)
        gone = await write_person(node, topic, workload)
        if is_sealed:
            await node.seal(topic)
            await workload.append(node, topic, 10)
            gone |= await write_person(node, topic, workload)
        await node.settle(topic)
        before = await check_views(node, topic, workload)
        for key in (KEY, b"k3"):
            await node.node.erasures.erase(topic.name, key)
        gone |= {event for event in workload.events if event[0] % 7 == 3}

        def is_remaining(event: Event) -> bool:
            return event not in gone

        await check_remaining(node, topic, workload, is_remaining, before)
        await workload.append(node, topic, 10)
        await node.settle(topic)
        await check_remaining(node, topic, workload, is_remaining, before)
        await wait_for_erasure(node, topic)
        await check_remaining(node, topic, workload, is_remaining, before)
        assert files_with(tmp_path, KEY) == []
    async with packing_node(tmp_path, clock) as node:
        await node.settle(topic := node.node.topics.get("t"))
        await check_remaining(node, topic, workload, is_remaining, before)
        await workload.append(node, topic, 10)
        await node.seal(topic)
        await node.settle(topic)
        await check_remaining(node, topic, workload, is_remaining, before)
    damages = [one for one in check_directory(tmp_path).findings if one.is_damage]
    assert [one for one in damages if not one.path.endswith("node.json")] == []


async def stream_with_a_carried_event(node):
    """The last record of a stream was ahead of the clock at the seal, so it belongs to the empty open split."""
    configs = {"view.enabled": "true", "idle.ms": "100"}
    topic = await node.node.topic_admin.create_topic(NewTopic(name="s", configs=configs))
    now_ms = node.clock.now_ms()
    rows = [Record(0, now_ms, b"bob", b"{}"), Record(1, now_ms + 60_000, KEY, b"{}")]
    await append(node.node.partitions.get(topic, 0), rows, now_ms=now_ms)
    assert (await node.node.streams.get("s").seal()).count == 1
    assert await node.node.streams.get("s").seal() is None, "the event is still ahead of the clock"
    node.clock.advance(120_000)
    return topic


async def test_seal_includes_carried_events_although_no_record_followed(tmp_path):
    async with packing_node(tmp_path, FakeClock()) as node:
        await stream_with_a_carried_event(node)
        assert (await node.node.streams.get("s").seal()).count == 1
        assert await node.node.streams.get("s").seal() is None


@pytest.mark.parametrize("has_later_record", [False, True])
async def test_erasure_covers_an_event_carried_over_by_the_last_seal(tmp_path, has_later_record):
    async with packing_node(tmp_path, FakeClock()) as node:
        topic = await stream_with_a_carried_event(node)
        if has_later_record:
            await node.append(topic, 0, [node.clock.now_ms()])
        await node.node.erasures.erase("s", KEY)
        with anyio.fail_after(60):
            await wait_for_erasure(node, topic)
    assert files_with(tmp_path, KEY) == []


async def test_erasure_writes_no_runs_until_the_catalog_has_caught_up_after_a_start(tmp_path, monkeypatch):
    """With an outdated catalog, the new runs could get the names of published ones."""
    clock, may_clean_up, tidy = FakeClock(), anyio.Event(), Sealer._wait_for_catalog

    async def clean_up_late(sealer):
        await may_clean_up.wait()
        await tidy(sealer)

    async with packing_node(tmp_path, clock) as node:
        topic = await node.node.topic_admin.create_topic(NewTopic(name="t"))
        await write(node, node.node.partitions.get(topic, 0), 10)
        await node.node.streams.get("t").seal()
    monkeypatch.setattr(Sealer, "_wait_for_catalog", clean_up_late)
    async with packing_node(tmp_path, clock) as node:
        time, topic_id = node.node.time, topic.topic_id.bytes
        runs = time.run_paths(topic_id)
        await node.node.erasures.erase("t", KEY)
        await time.run_merges.erase(topic_id, {(int(one.parent.name), one.name) for one in runs})
        assert time.run_paths(topic_id) == runs
        may_clean_up.set()
        await wait_for_erasure(node, topic)
    assert files_with(tmp_path, KEY) == []
