"""Materialized views after a recovery whose source, rows and position survive from different times."""

import shutil
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest

from query.materialized.errors import BlockedError
from sharding.recovery.report import TopicOutcome
from sharding.remote import janitor, pack_service
from sharding.remote.ownership import Ownership
from tests.support.async_tests import run_test
from tests.support.memory_bucket import MemoryBucket
from tests.support.polling import until_true
from tests.support.services import pause_service
from tests.support.view_node import START_MS, SUMS, serve_views
from tests.support.wired_nodes import WiredNodes
from tests.timesplit.backups.test_materialized import ROWS, advance

from . import test_recover_bucket as from_bucket
from .test_recover import Stages, assemble, copy_running, get_topic, recover
from .test_recover_remote import EVICTED

REAL_TIME = SimpleNamespace(until=lambda is_done: until_true(is_done, what="the request"))
QUERIES = {"v": SUMS, "w": ROWS}


@asynccontextmanager
async def running(folder):
    async with WiredNodes(folder, shards_per_node=3) as nodes:
        await nodes.start(3, **({} if nodes.data(3).exists() else {"members": f"3@{nodes.peers[3]}"}))
        async with serve_views(nodes[3], nodes.data(3), REAL_TIME) as one:
            yield one


async def build_stages(stages):
    """The stage `early` is complete before 1,000 ms. `last` is complete before 2,000 ms, and has sealed its rows."""
    async with running(stages.folder) as one:
        await one.create_source(partitions=1)
        for name, query in QUERIES.items():
            await one.define(query, name)
        stages.shards = {name: one.node.catalog.find_topic(name).shards[0] for name in "tvw"}
        assert len({*stages.shards.values()}) == 3
        await advance(one, 1_000, (100, 1), names="vw")
        copy_running(stages.folder / "node3", stages.folder / "early")
        await advance(one, 2_000, (1_100, 2), names="vw")
        for name in QUERIES:
            await one.node.streams.get(name).seal()
    shutil.copytree(stages.folder / "node3", stages.folder / "last")


@pytest.fixture(scope="module")
def stages(tmp_path_factory):
    run_test(build_stages(found := Stages(tmp_path_factory.mktemp("stages"))))
    return found


async def resume(one, query, name):
    with pytest.raises(BlockedError, match="recovered"):
        await one.catch_up(name)
    await one.define(query, name)
    await one.catch_up(name)


@pytest.mark.parametrize(
    ("names", "stage", "is_merged"),
    [
        ("t", "early", False),
        ("vw", "early", False),
        pytest.param("vw", None, False, marks=pytest.mark.evidence),
        ("vw", None, True),
    ],
)
async def test_no_row_is_repeated_or_changed(stages, tmp_path, names, stage, is_merged):
    data = assemble(stages, tmp_path, {stages.shards[name]: stage for name in names})
    report = get_topic(recover(data, *[assemble(stages, tmp_path / "other")] * is_merged), "v")
    assert "OR REPLACE" in report.notes[-1]
    assert any("position" in one for one in report.losses) == (names == "vw" and not is_merged)
    async with running(tmp_path) as one:
        for name, query in QUERIES.items():
            await resume(one, query, name)
        await advance(one, 3_000, (1_100, 2), (2_100, 3), names="vw")  # A producer repeats its last event.
        assert await one.rows() == [(0, 1), (1_000, 2), (2_000, 3)]
        assert await one.rows(name="w") == [(100, 1), (1_100, 2), (2_100, 3)]
        assert (await one.position()).skipped_before_ms == START_MS + 2_000
        assert [problem for problem, _ in await one.list_problems()] == ["missed", "skipped"]


@pytest.mark.parametrize("has_runs", [True, False])
async def test_a_rebuild_continues_after_the_uploaded_rows_or_starts_again(tmp_path, monkeypatch, has_runs):
    monkeypatch.setattr(Ownership, "has_waited", True)
    if not has_runs:
        await pause_service("run uploads")
    for module in janitor, pack_service:
        monkeypatch.setattr(module, "POLL_S", 0.05)
        monkeypatch.setattr(module, "IDLE_POLL_S", 0.05)
    bucket, old, new = MemoryBucket(), tmp_path / "old", tmp_path / "new"
    async with from_bucket.running(old, bucket) as found, serve_views(found.node, old / "node3", REAL_TIME) as one:
        await one.create_source(partitions=1, configs=EVICTED)
        for name in "pv":
            await one.define(SUMS, name)
        await one.node.topic_admin.set_topic_configs("p", EVICTED)
        await advance(one, 2_000, (100, 1), (1_100, 2), names="pv")
        for name in "tp":
            await one.node.streams.get(name).seal()
        await from_bucket.until_uploaded(one.node, has_runs=has_runs)
    report = await from_bucket.recover(None, new, bucket, has_survivor=False)
    assert [get_topic(report, name).outcome for name in "pv"] == [TopicOutcome.PARTIAL, TopicOutcome.LOST]
    async with from_bucket.running(new, bucket) as found, serve_views(found.node, new / "node3", REAL_TIME) as one:
        for name in "pv":
            await resume(one, SUMS, name)
        await advance(one, 3_000, (2_100, 3), names="pv")
        assert await one.rows(name="p") == await one.rows() == [(0, 1), (1_000, 2), (2_000, 3)]
        assert (await one.position("p")).skipped_before_ms == START_MS + 2_000


async def test_a_recovery_keeps_the_marks_of_deletions_and_reports_a_lost_refresh(tmp_path):
    stages = Stages(tmp_path / "stages")
    async with running(stages.folder) as one:
        await one.create_source(partitions=1)
        for name, query in QUERIES.items():
            await one.define(query, name)
        stages.shards = {name: one.node.catalog.find_topic(name).shards[0] for name in "tvw"}
        await advance(one, 3_000, (100, 1), (1_100, 2), (2_100, 3), names="vw")
        copy_running(stages.folder / "node3", stages.folder / "early")
        await one.delete(1_000, 2_000)
        await one.refresh(0, 1_000)
    shutil.copytree(stages.folder / "node3", stages.folder / "last")
    recover(assemble(stages, tmp_path, {stages.shards["v"]: "early"}))
    async with running(tmp_path) as one:
        await resume(one, SUMS, "v")
        assert [warning.code for warning in await one.list_warnings("v", 0, 1_000)] == ["view_skipped_events"]
        assert "view_deleted_events" in [warning.code for warning in await one.list_warnings("v", 1_000, 2_000)]
