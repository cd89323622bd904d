"""The channel of a materialized view follows its position. The tests commit its steps by hand, in virtual time."""

import asyncio

import pytest

from sharding.api.materialized import QueryKind, StepQuery, TimeGrid, ViewDefinition, ViewPosition
from sharding.api.sync import SyncCause
from sharding.api.topics import NewTopic
from sharding.topics.batch_builder import RecordColumns, build_batches
from tests.support.node_cluster import HOUR_MS, wall_ms
from tests.support.sync_link import restart_sync
from tests.support.synced_nodes import SCHEMA, make_destination, numbered, synced_nodes

pytestmark = [pytest.mark.virtual_time, pytest.mark.system]

WINDOW_MS = 200_000
CLOUD = {"schema": SCHEMA, "sync_hold_ms": 8_000, "idle_ms": 500, "tick_ms": 1_000}


async def create_view(nodes, name):
    node, grid = nodes.node(1), TimeGrid(WINDOW_MS)
    query = StepQuery(kind=QueryKind.WINDOW, template="", columns=(), time_column="", keeps_key=True, grid=grid)
    source = {"source": "t", "source_id": node.topics.get("t").topic_id.bytes, "suspension": "The test runs the steps."}
    definition = ViewDefinition(text="", query=query, pins={}, delay_ms=0, owner="User:a", owner_host="", **source)
    await node.topic_admin.create_topic(NewTopic(name=name, partitions=1, schema=SCHEMA, materialized=definition))


async def sync_view(edge, name):
    await create_view(edge, name)
    await edge.sync.add(name, make_destination(source=name), start="earliest")


async def commit_window(edge, name, first_ms):
    store = edge.node(1).materialized
    writer = store.open_step(edge.node(1).topics.get(name).topic_id.bytes, store.list_definitions()[name])
    (batch,) = build_batches(RecordColumns(numbered(0, 1), None, [first_ms]), {0: range(1)}, 0, 1_000).batches
    await writer.commit([batch.content], ViewPosition(complete_before_ms=first_ms + WINDOW_MS))


def get_watermark_ms(nodes, name="t"):
    return nodes.node(1).streams.get(name).watermark().watermark_ms


@pytest.mark.parametrize(
    ("is_metered", "age_ms"),
    [
        pytest.param(True, WINDOW_MS, id="metered-live"),
        pytest.param(False, 48 * HOUR_MS, id="backfill"),
        pytest.param(False, WINDOW_MS, id="live", marks=pytest.mark.evidence),
        pytest.param(True, 48 * HOUR_MS, id="metered-backfill", marks=pytest.mark.evidence),
    ],
)
async def test_windows_that_outlast_the_hold_are_on_time_beside_a_faster_source(is_metered, age_ms):
    async with synced_nodes(cloud_configs=CLOUD) as (edge, cloud):
        edge.link.is_metered = is_metered
        await restart_sync(edge.node(1), edge.link)
        for name in "fast", "slow":
            await sync_view(edge, name)
        start_ms = wall_ms() - age_ms
        for first_ms in start_ms, start_ms + WINDOW_MS:
            for name, at_ms in ("fast", wall_ms() - WINDOW_MS), ("slow", first_ms):
                await commit_window(edge, name, at_ms)
                await asyncio.sleep(WINDOW_MS / 2_000)
            assert first_ms <= get_watermark_ms(edge, "slow") < first_ms + WINDOW_MS
            assert first_ms <= get_watermark_ms(cloud) < first_ms + WINDOW_MS
        fast, slow = await cloud.node(1).sources.list_sources("t")
        assert [(one.delivered_count, one.late_count) for one in (fast, slow)] == [(2, 0)] * 2
        assert slow.watermark_ms == start_ms + 2 * WINDOW_MS - 1
        assert bool(edge.link.combined) == is_metered


@pytest.mark.parametrize(
    ("is_metered", "has_started"),
    [
        (False, True),
        (True, False),
        pytest.param(False, False, marks=pytest.mark.evidence),
        pytest.param(True, True, marks=pytest.mark.evidence),
    ],
)
async def test_the_cloud_stops_waiting_for_a_position_that_stands_still(monkeypatch, is_metered, has_started):
    monkeypatch.setattr("sharding.sync.hold_rules.CLOCK_LAG_MS_MAX", 20_000)
    async with synced_nodes(cloud_configs=CLOUD) as (edge, cloud):
        edge.link.is_metered = is_metered
        await restart_sync(edge.node(1), edge.link)
        for name in "fast", "slow":
            await sync_view(edge, name)
        if has_started:
            await commit_window(edge, "slow", wall_ms() - HOUR_MS)
        await commit_window(edge, "fast", first_ms := wall_ms() - WINDOW_MS)
        await asyncio.sleep(WINDOW_MS / 1_000)
        assert (get_watermark_ms(cloud) or 0) < first_ms
        await asyncio.sleep(90)
        assert get_watermark_ms(cloud) >= first_ms


async def test_a_delivery_into_a_materialized_view_is_rejected():
    async with synced_nodes() as (edge, cloud):
        await create_view(cloud, "v")
        await edge.sync.add("t", make_destination(topic="v"), start="earliest")
        problem = (await edge.until_stopped()).problem
        assert (problem.cause, "materialized view" in problem.message) == (SyncCause.REJECTED_REQUEST, True)


@pytest.mark.parametrize(("backfill", "stored"), [([0, 1, 2], [0, 1, 2]), ([1, 2], [0, 1, 1, 2])])
async def test_a_recreated_one_diverges_and_warns_that_a_resume_can_repeat_rows(backfill, stored):
    async with synced_nodes(cloud_configs=CLOUD) as (edge, cloud):
        start_ms = wall_ms() - HOUR_MS
        await sync_view(edge, "v")
        for number in 0, 1:
            await commit_window(edge, "v", start_ms + number * WINDOW_MS)
        await edge.drain("v")
        await edge.sync.remove("v")
        await edge.node(1).topic_admin.delete_topic("v")
        await sync_view(edge, "v")
        for number in backfill:
            await commit_window(edge, "v", start_ms + number * WINDOW_MS)
        _, status = await edge.sync.wait("v", 60)
        assert (status.problem.cause, "backfill again" in status.problem.message) == (SyncCause.DIVERGED, True)
        await edge.sync.resume("v")
        await edge.drain("v")
        assert [(one.timestamp_ms - start_ms) // WINDOW_MS for one in cloud.records()] == stored


async def test_an_erasure_on_any_node_continues_into_a_synced_one_and_reports_its_copy():
    async with synced_nodes(3) as (edge, _):
        await sync_view(edge, "v")
        for node_id in 1, 2, 3:
            found = await edge.node(node_id).erasures.erase("t", b"%d" % node_id)
            assert [(one.name, one.is_covered, one.is_synced) for one in found.dependents] == [("v", True, True)]
            assert found.erasure_id in [one.erasure_id for one in await edge.node(1).erasures.list_erasures("v")]
