"""Merging splits reduces their number without changing query results, views or cursors."""

from contextlib import suppress
from pathlib import Path
from random import Random

import pyarrow.parquet as pq
import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from sharding.api.topics import Topic
from sharding.cluster.view_names import view_name
from sharding.errors import UnknownTopicIdError
from sharding.packs import compactor as pack_rewriting
from sharding.streams.runs import merger as run_merges
from sharding.streams.runs.merger import FEW_SPLITS_MAX, RUN_BYTES_MAX, MergeLimits, choose_merge_inputs
from sharding.streams.runs.retention import HistoryBounds, SealedSplit, find_first_retained
from store.index.tick_emission import ViewKind
from store.jobs.run_merge_job import RunMergeJob
from store.model.events import TimeRange
from store.model.queries import AggregateQuery, EventsQuery
from store.model.ticks import no_tick
from store.runs.format import LEDGER_KEY
from store.runs.ledger_pages import compute_ticks_max
from store.runs.manifest import RunDescription, RunKind, SeriesLocation, SplitManifest, TickValue, TotalsValue
from store.runs.timestamp_units import microsecond_columns
from tests.sharding.streams.test_streams import (
    CONFIGS,
    KINDS,
    Workload,
    check_views,
    collect_events,
    query_events,
    read_view,
)
from tests.store.runs.test_ledger_pages import limit_pages
from tests.support.environments import merge_runs_in_thread
from tests.support.fake_clock import FakeClock
from tests.support.live_files import list_files
from tests.support.old_runs import writing_old_runs
from tests.support.tiers import sampled
from tests.support.time_node import TimeNode, time_node

pytestmark = pytest.mark.virtual_time


HOUR_MS = 3_600_000
UNLIMITED_RETENTION = HistoryBounds(-1, -1)
LIMITS = MergeLimits(RUN_BYTES_MAX, compute_ticks_max(6))
NOTHING = TotalsValue([], [], [])


def manifest_of(number: int, *, size_bytes: int, ticks: int = 10, attributes: int = 0) -> SplitManifest:
    """Return the manifest of one hour of a stream, with only a size in place of its content."""
    last_ms = (number + 1) * HOUR_MS - 1
    run = RunDescription(
        name="main.parquet",
        kind=RunKind.MAIN,
        row_count=1,
        size_bytes=size_bytes,
        sha256="",
        first_ms=last_ms - HOUR_MS + 1,
        last_ms=last_ms,
        digest=0,
        packed_summary=[],
    )
    return SplitManifest(
        format=1,
        topic_id=bytes(16),
        number=number,
        version=1,
        runs=[run],
        parts=[],
        boundary=TickValue(number * ticks, last_ms - HOUR_MS, []),
        last_tick=TickValue((number + 1) * ticks, last_ms, []),
        totals_before=NOTHING,
        totals=NOTHING,
        attributes=[(f"a{number}", "long") for number in range(attributes)],
    )


def merge_manifests(inputs: list[SplitManifest]) -> SplitManifest:
    """Return the manifest that a merge would produce, with the fields that merge selection uses."""
    first, last = inputs[0], inputs[-1]
    fields = {name: getattr(last, name) for name in last.__struct_fields__}
    run = {name: getattr(last.runs[0], name) for name in last.runs[0].__struct_fields__}
    run |= {"size_bytes": sum(one.size_bytes for one in inputs), "first_ms": first.runs[0].first_ms}
    fields |= {"first_number": first.numbers.start, "boundary": first.boundary, "runs": [RunDescription(**run)]}
    return SplitManifest(**fields)


def sealed_of(manifests: list[SplitManifest]) -> list[SealedSplit]:
    return [SealedSplit(one.number, one.span.end_ms - 1, one.size_bytes) for one in manifests]


@pytest.mark.parametrize(
    ("size_bytes", "ticks", "count_max"),
    [(1 << 20, 60, FEW_SPLITS_MAX), (1 << 16, 60, 25), (64 << 20, 3600, 135), (1 << 18, 14_400, 50)],
)
def test_hourly_splits_become_few_runs_and_each_byte_is_written_a_few_times(
    size_bytes: int, ticks: int, count_max: int
) -> None:
    manifests: list[SplitManifest] = []
    written = 0
    for number in range(1_000):
        manifests.append(manifest_of(number, size_bytes=size_bytes, ticks=ticks))
        while chosen := choose_merge_inputs(manifests, sealed_of(manifests), UNLIMITED_RETENTION, 1, LIMITS):
            at = manifests.index(chosen[0])
            manifests[at : at + len(chosen)] = [merge_manifests(list(chosen))]
            written += manifests[at].size_bytes
    assert len(manifests) <= count_max
    assert [one.numbers.start for one in manifests[1:]] == [one.number + 1 for one in manifests[:-1]]
    assert max(one.size_bytes for one in manifests) <= RUN_BYTES_MAX
    assert max(one.last_tick.number - one.boundary.number for one in manifests) <= LIMITS.ticks_max
    assert written <= 12 * 1_000 * size_bytes, written / 1_000 / size_bytes


@given(days=st.integers(1, 60), size_bytes=st.integers(1, 1 << 30), kept=st.integers(0, 1 << 34))
def test_merged_splits_are_kept_at_most_a_tenth_longer(days: int, size_bytes: int, kept: int) -> None:
    bounds = HistoryBounds(days * 24 * HOUR_MS, kept)
    manifests = [manifest_of(number, size_bytes=size_bytes) for number in range(200)]
    while chosen := choose_merge_inputs(manifests, sealed_of(manifests), bounds, 1, LIMITS):
        at = manifests.index(chosen[0])
        manifests[at : at + len(chosen)] = [merge_manifests(list(chosen))]
    for one in manifests:
        if len(one.numbers) > 1:
            assert one.span.end_ms - one.span.first_ms <= bounds.retention_ms / 10
            assert one.size_bytes <= kept / 10
    now_ms = 200 * HOUR_MS
    first = find_first_retained(sealed_of(manifests), HistoryBounds(bounds.retention_ms, -1), 1, now_ms)
    oldest = next(one for one in manifests if one.number == first)
    assert oldest.number == 199 or now_ms - oldest.span.first_ms <= max(1.1 * bounds.retention_ms, HOUR_MS) + HOUR_MS


def test_large_splits_are_merged_only_in_a_topic_with_many_splits() -> None:
    def choose(sizes: list[int]) -> list[int]:
        manifests = [manifest_of(number, size_bytes=size) for number, size in enumerate(sizes)]
        return [
            one.number for one in choose_merge_inputs(manifests, sealed_of(manifests), UNLIMITED_RETENTION, 1, LIMITS)
        ]

    large = [20 << 20] * FEW_SPLITS_MAX
    assert choose(large) == choose([*[1] * 7, 20 << 20, 1]) == []
    assert choose([*large, 1]) == [*range(8)]
    assert choose([*large, *[1] * 9]) == [*range(FEW_SPLITS_MAX, FEW_SPLITS_MAX + 8)]


def test_the_space_for_a_rewrite_includes_series_copies_and_their_temporary_file() -> None:
    plain, indexes = manifest_of(0, size_bytes=1_000), ([], ["a"], ["a", "b"])
    assert [run_merges.estimate_space_bytes([plain], one) for one in indexes] == [2_500, 3_500, 4_500]
    copied = replace(plain, runs=[replace(plain.runs[0], series=SeriesLocation(["a"], ["a"], 700, (190, 10)))])
    assert [run_merges.estimate_space_bytes([copied], one) for one in indexes[1:]] == [2_700, 3_500]


def test_splits_with_different_schemas_are_not_merged() -> None:
    manifests = [manifest_of(number, size_bytes=1, attributes=number // 7) for number in range(15)]
    assert choose_merge_inputs(manifests, sealed_of(manifests), UNLIMITED_RETENTION, 1, LIMITS) == ()
    manifests += [manifest_of(number, size_bytes=1, attributes=2) for number in range(15, 23)]
    chosen = choose_merge_inputs(manifests, sealed_of(manifests), UNLIMITED_RETENTION, 1, LIMITS)
    assert [one.number for one in chosen] == [*range(14, 22)]


async def append_and_seal(node: TimeNode, topic: Topic, workload: Workload, count: int, batch_count: int = 10) -> None:
    for _ in range(count):
        await workload.append(node, topic, batch_count)
        assert await node.seal(topic) is not None


def files(folder: Path, topic: Topic) -> set[str]:
    root = folder / "topics" / str(topic.topic_id)
    return {str(path.relative_to(root)) for path in list_files(root)}


def published_files(node: TimeNode) -> set[str]:
    return {f"{split.number}/{name}" for split in node.node.streams.get("t").splits() for name in split.files}


@pytest.mark.system
async def test_results_views_and_cursors_are_unchanged_by_a_merge(tmp_path: Path) -> None:
    clock, workload = FakeClock(), Workload(11)
    # Merge in a worker process, as in production.
    async with time_node(tmp_path, clock, merge_runs=None) as node:
        topic = await node.create(**CONFIGS)
        await append_and_seal(node, topic, workload, 10, batch_count=3)
        await node.settle(topic)
        before = await check_views(node, topic, workload)
        assert before[ViewKind.LATE, 0], "The workload produced no late event."
        events = await query_events(node, topic, EventsQuery())
        totals = (await node.node.streams.get("t").aggregate(AggregateQuery())).table
        old = published_files(node)
        begun = await node.node.streams.get("t").events(EventsQuery())
        first = await node.node.streams.get("t").events(EventsQuery(limit_count=len(events) // 3))
        page = await collect_events(first)
        cursor = first.cursor()

        await node.merge_runs()
        splits = node.node.streams.get("t").splits()
        assert [(one.first_number, one.number) for one in splits] == [(0, 7), (8, 8), (9, 9), (10, 10)]
        assert await check_views(node, topic, workload) == before
        assert await query_events(node, topic, EventsQuery()) == events
        assert (await node.node.streams.get("t").aggregate(AggregateQuery())).table == totals
        rest = await collect_events(await node.node.streams.get("t").events(EventsQuery(cursor=cursor)))
        assert len(page) + len(rest) == len(events)

        # An open reader keeps the old files, which are deleted once it has finished.
        await node.services.collector.collect()
        assert files(tmp_path, topic) >= old
        assert len(await collect_events(begun)) == len(events)
        await node.services.collector.collect()
        assert files(tmp_path, topic) == published_files(node)
        await append_and_seal(node, topic, workload, 1)
        await node.settle(topic)
        after = {asked: await read_view(node, topic, *asked) for asked in KINDS}
        assert {asked: rows[: len(before[asked])] for asked, rows in after.items()} == before
    async with time_node(tmp_path, clock) as node:
        await node.ready(topic := node.node.topics.get("t"))
        assert {asked: await read_view(node, topic, *asked) for asked in KINDS} == after
        assert await query_events(node, topic, EventsQuery()) == sorted(workload.events)
        assert files(tmp_path, topic) == published_files(node)


class CrashError(Exception):
    """A simulated crash of the node."""


@pytest.mark.parametrize("seed", sampled(range(3), quick_count=1))
@pytest.mark.real_time
async def test_random_schedules_lose_and_duplicate_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    """Seal, merge pairs, expire and crash at random. Remaining events keep their ranks, and no files leak."""
    for module in (pack_rewriting, run_merges):
        monkeypatch.setattr(module, "MERGED_COUNT", 2)
    clock, workload, rng = FakeClock(), Workload(seed), Random(seed)
    known: dict[tuple[ViewKind, int], dict[int, tuple]] = {asked: {} for asked in KINDS}
    merge_count = 0

    async def merge(job: RunMergeJob) -> SplitManifest:
        nonlocal merge_count
        merge_count += 1
        manifest = await merge_runs_in_thread(job)
        if rng.random() < 0.3:
            # The merged files are complete, but are never published in the catalog.
            raise CrashError
        return manifest

    for life in range(3):
        async with time_node(tmp_path, clock, merge_runs=merge) as node:
            if life == 0:
                await node.create(**CONFIGS)
            topic = node.node.topics.get("t")
            await node.ready(topic)
            await node.until(lambda node=node, topic=topic: not node.services.sealer.is_busy(topic.topic_id.bytes))
            assert files(tmp_path, topic) == published_files(node)
            for _ in range(7):
                match rng.choice(["seal", "seal", "merge", "merge", "drop"]):
                    case "seal":
                        await append_and_seal(node, topic, workload, 1)
                    case "merge":
                        with suppress(CrashError):
                            await node.merge_runs()
                    case _:
                        published = node.services.topics.by_id[topic.topic_id.bytes].history.published
                        if len(published) > 3:
                            await node.node.shard_access.drop_runs(topic.topic_id, published[1].number)
                await node.settle(topic)
                await check_remaining(node, topic, workload, known)
    assert merge_count > 0


async def check_remaining(node: TimeNode, topic: Topic, workload: Workload, known: dict) -> None:
    """Check that each view rank still has its original event, and that queries return each remaining event once."""
    history = node.services.topics.by_id[topic.topic_id.bytes].history
    dropped = history.published[0].boundary.tick() if history.published else no_tick(0)
    left = sorted(event for event in workload.events if not dropped.emits(event[1], event[2], event[0]))
    assert await query_events(node, topic, EventsQuery()) == left
    for asked in KINDS:
        start = node.view(topic, *asked).log_start
        rows = dict(enumerate(await read_view(node, topic, *asked, start), start))
        assert {rank: row for rank, row in known[asked].items() if rank >= start}.items() <= rows.items()
        known[asked].update(rows)


async def test_a_history_with_runs_in_milliseconds_and_in_microseconds_is_read(tmp_path: Path) -> None:
    def units() -> set[bool]:
        folder = tmp_path / "topics" / str(topic.topic_id)
        return {bool(microsecond_columns(pq.read_metadata(folder / name))) for name in published_files(node)}

    workload = Workload(11)
    async with time_node(tmp_path, FakeClock()) as node:
        topic = await node.create(**CONFIGS)
        with writing_old_runs(unit="ms"):
            await append_and_seal(node, topic, workload, 2)
        assert units() == {False}
        await append_and_seal(node, topic, workload, 1)
        assert units() == {False, True}
        await node.settle(topic)
        await check_views(node, topic, workload)
        assert await query_events(node, topic, EventsQuery()) == sorted(workload.events)


@pytest.mark.system
async def test_the_ledgers_in_footers_are_merged_into_pages_that_read_the_same(tmp_path, monkeypatch):
    async def search_views():
        found = []
        for kind, index in [*KINDS, (ViewKind.TICKS, 0)]:
            partition = node.node.partitions.get(node.node.topics.get(view_name("t", kind)), index)
            found += [await partition.find_offset_by_time(event[0]) for event in workload.events[::23]]
            found.append(await partition.find_max_timestamp())
        return found, await node.read(topic, ViewKind.TICKS)

    def has_footer_ledger():
        return LEDGER_KEY.encode() in pq.read_metadata(history.splits[0].opened.main.path).metadata

    workload = Workload(11)
    async with time_node(tmp_path, FakeClock()) as node:
        topic = await node.create(**CONFIGS)
        history = node.services.topics.by_id[topic.topic_id.bytes].history
        await append_and_seal(node, topic, workload, 9, batch_count=3)
        assert (len(history.splits), has_footer_ledger()) == (9, True)
        await node.settle(topic)
        before = await check_views(node, topic, workload), await search_views()

        limit_pages(monkeypatch, 3)
        await node.merge_runs()
        assert (len(history.splits), has_footer_ledger()) == (2, False)
        assert (await check_views(node, topic, workload), await search_views()) == before


async def test_a_query_of_recent_events_does_not_capture_older_runs(tmp_path):
    workload = Workload(3)
    async with time_node(tmp_path, FakeClock()) as node:
        topic = await node.create(**CONFIGS)
        await append_and_seal(node, topic, workload, 4)
        local = node.services.topics.by_id[topic.topic_id.bytes]
        for row, split in enumerate(local.history.splits):
            span = TimeRange(first_ms=split.last_tick.watermark_ms)
            view = await node.services.snapshots.take_fresh(local, span)
            assert view.historic == local.history.splits[row:]
            expected = sorted(one for one in workload.events if span.covers(one[0]))
            assert await query_events(node, topic, EventsQuery(span=span)) == expected


async def test_rewrites_get_new_names_although_the_clock_stands_still(tmp_path: Path) -> None:
    """A rewrite with the name of its input would replace that file, and then be deleted along with the input."""
    clock, workload, seen = FakeClock(), Workload(5), set()
    for is_first_start in (True, False):
        async with time_node(tmp_path, clock) as node:
            if is_first_start:
                await append_and_seal(node, await node.create(**CONFIGS), workload, 1)
            await node.settle(topic := node.node.topics.get("t"))
            await node.until(lambda: node.services.sealer.is_running)
            for _ in range(2):
                seen |= (before := published_files(node))
                runs = {(0, name.removeprefix("0/")) for name in before}
                await node.services.run_merges.erase(topic.topic_id.bytes, runs)
                await node.services.collector.collect()
                assert not published_files(node) & seen
                assert files(tmp_path, topic) >= published_files(node)
                assert await query_events(node, topic, EventsQuery()) == sorted(workload.events)


async def test_a_merge_that_outlives_its_topic_finds_the_topic_unknown(tmp_path: Path) -> None:
    async with time_node(tmp_path, FakeClock()) as node:
        topics = node.services.topics
        topic = topics.get((await node.create(**CONFIGS)).topic_id.bytes)
        await node.node.topic_admin.delete_topic("t")
        with pytest.raises(UnknownTopicIdError):
            topics.get_history(topic)
