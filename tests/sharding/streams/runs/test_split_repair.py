"""A split without a copy is sealed again from the log and packs, or is reported as lost until a copy returns."""

import shutil
from dataclasses import replace
from unittest.mock import patch

import anyio
import pyarrow.parquet as pq
import pytest

from sharding.api.consistency import Consistency, ConsistencyLevel
from sharding.errors import LostSplitError
from sharding.maintenance import object_scrub
from sharding.maintenance.scrub import ScrubProgress
from sharding.runtime.subprocess_jobs import JobKilledError
from sharding.shards.disk_status import DiskStatus
from sharding.streams.runs import split_repair, tick_copies, transfer
from store.index.tick_emission import ViewKind
from store.model.events import TimeRange
from store.model.schema import Schema
from store.runs.parquet_ids import read_ids
from tests.sharding.streams.runs.test_holders import wait_until_placed
from tests.sharding.streams.runs.test_tiering import (
    EVENTS,
    configure,
    create_history,
    seal_splits,
    short_pauses,  # noqa: F401 - a fixture
    wait_for_storage,
)
from tests.support.fake_clock import FakeClock
from tests.support.memory_bucket import KINDS, MemoryBucket
from tests.support.query_cluster import SCHEMA, collect
from tests.support.spread_cluster import spread_cluster
from tests.support.time_node import time_node
from timesplit.commands.export import _list_runs
from timesplit.errors import TimesplitError
from timesplit.observability.metrics import collect_scrub_metrics
from timesplit.observability.readiness import collect_health_reasons
from timesplit.offline.check import check_directory

pytestmark = pytest.mark.virtual_time


EVENTUAL = Consistency(level=ConsistencyLevel.EVENTUAL)


@pytest.fixture(autouse=True)
def short_repair_pauses(monkeypatch):
    for name in ("POLL_S", "GRACE_S", "RETRY_S"):
        monkeypatch.setattr(split_repair, name, 0.02)
    for name in ("POLL_S", "RETRY_S", "MISSING_RECHECK_S"):
        monkeypatch.setattr(object_scrub, name, 0.02)
    monkeypatch.setattr(transfer, "RETRY_MAX_S", 0.1)


async def wait_for_tick_copies(nodes):
    def has_exactly_those():
        published = nodes.history(1, "s").published
        has_all = all(map(nodes[1].services.tick_copies.has_copy, published))
        return has_all and len([*nodes.folder.glob("node1/ticks/*")]) == len(published)

    await nodes.until(has_exactly_those)


async def prevent_reseal(nodes):
    await wait_for_tick_copies(nodes)
    for path in nodes.folder.glob("node*/ticks/*"):
        path.write_bytes(path.read_bytes()[:-1])


def get_folder(nodes, node_id, number):
    return nodes[node_id].services.files.get_folder(nodes.topic("s").topic_id.bytes, number)


async def scrub(nodes, node_id=1):
    await nodes.node(node_id).maintenance.scrubber.run_pass(ScrubProgress(0))


async def wait_for_lost(nodes, count):
    await nodes.until(lambda: all(len(one.services.list_lost_splits()) == count for one in nodes.running))
    for member in nodes.running:
        kinds = [one.kind for one in collect_health_reasons(member.node, is_ready=True, is_stopping=False)]
        assert kinds.count("lost_split") == count
        assert [one.value for one in collect_scrub_metrics(member.node) if one.name == "lost_splits"] == [count]


async def outlast_attempts(nodes):
    repairs = nodes[1].services.repairs
    with patch.object(repairs, "_reseal", wraps=repairs._reseal) as reseal:
        await nodes.until(lambda: reseal.call_count > split_repair.ATTEMPTS_MAX)
    assert not nodes[1].services.list_lost_splits()


async def check(nodes):
    await nodes.check_queries("s")
    await nodes.check_views("s")


@pytest.mark.real_time
async def test_a_merged_split_with_late_erased_and_deleted_events_is_sealed_again_exactly(tmp_path):
    async with spread_cluster(tmp_path, 2) as nodes:
        topic = await nodes.create_on("s", [[1], [2]], schema=SCHEMA)
        for step in range(9):
            await nodes.write("s", 12, 1_000 * step + (1 if step % 2 else -900) + 1_000, 1_000 * step + 2_300)
            await nodes.tick("s", 1_000 * step + 1_900)
            await nodes.tick("s", 1_000 * step + 2_000)
            if step % 3 == 2:
                await nodes.seal(topic)
        services, history = nodes[1].services, nodes.history(1, "s")
        await services.run_merges._merge(services.topics.get(topic.topic_id.bytes), history.published[:2])
        await nodes.erase_key("s", pq.ParquetFile(history.splits[0].opened.runs[1].path).read()["_key"][0].as_py())
        await nodes.wait_until_erased("s")
        assert len(history.splits[0].opened.main.gaps().late)
        await wait_for_tick_copies(nodes)
        await nodes[1].partition("s", 0).raise_log_start(5)
        nodes.hidden |= {(0, offset) for offset in range(5)}
        await configure(nodes, schema=Schema.of({**SCHEMA.declared(), "extra": "long"}).schema_text())

        def read_runs():
            return [pq.ParquetFile(run.path).read() for run in history.splits[0].opened.runs]

        before, ticks = read_runs(), await nodes.read(topic, ViewKind.TICKS)
        shutil.rmtree(get_folder(nodes, 1, 1))
        await scrub(nodes)
        await nodes.until(lambda: services.repairs.resealed_count == 1)
        assert [one.drop_columns("extra").to_pylist() for one in read_runs()] == [one.to_pylist() for one in before]
        field_ids, old_ids = services.topics.get(topic.topic_id.bytes).field_ids, read_ids(before[0].schema)
        assert read_ids(read_runs()[0].schema) == {**old_ids, "extra": field_ids.last_id}
        assert history.published[0].has_field_ids(field_ids)
        assert await nodes.read(topic, ViewKind.TICKS) == ticks
        await check(nodes)

        await wait_for_tick_copies(nodes)
        await nodes.node(1).topic_admin.delete_topic("s")
        await nodes.until(lambda: not [*tmp_path.glob("node*/ticks/*")])


async def test_a_split_is_not_lost_because_its_repair_is_killed_for_memory(tmp_path):
    async with spread_cluster(tmp_path, 1) as nodes:
        topic = await nodes.create_on("s", [[1]], schema=SCHEMA)
        await nodes.write("s", 12, 1_000, 2_000)
        await nodes.tick("s", 2_000)
        await nodes.seal(topic)
        await wait_for_tick_copies(nodes)
        repairs = nodes[1].services.repairs
        with patch.object(repairs._runner, "reseal", side_effect=JobKilledError("Killed.")):
            shutil.rmtree(get_folder(nodes, 1, nodes.history(1, "s").published[0].number))
            await scrub(nodes)
            await outlast_attempts(nodes)
        await nodes.until(lambda: repairs.resealed_count == 1)
        await check(nodes)


async def test_a_lost_object_is_sealed_again_from_evicted_packs_or_repaired_when_it_is_put_back(tmp_path):
    async with spread_cluster(tmp_path, 1, (bucket := MemoryBucket()).settings()) as nodes:
        await create_history(nodes, 3, local_retention_ms="0", segment_ms="1")

        async def lose():
            await wait_for_storage(nodes, "remote", "remote", "uploaded")
            key = nodes.history(1, "s").splits[1].objects[0].key
            content = bucket.objects.pop(key)
            await nodes.node(1).remote.storage.drop_blocks(key)
            await nodes.node(1).remote.janitor.sweep()
            return {key: content}

        await nodes.until(lambda: nodes[1].partition("s", 0).local_start == 30)
        await wait_for_tick_copies(nodes)
        runner = nodes[1].services.repairs._runner
        runner.is_serving = False
        await lose()
        await nodes.until(lambda: nodes.node(1).catalog.remote.damaged)
        bucket.failing |= KINDS
        runner.is_serving = True
        await outlast_attempts(nodes)
        bucket.failing.clear()
        await nodes.until(lambda: nodes[1].services.repairs.resealed_count == 1)
        await check(nodes)

        await prevent_reseal(nodes)
        copy = await lose()
        await wait_for_lost(nodes, 1)
        with pytest.raises(LostSplitError):
            await nodes.events(1, "s", EVENTS)
        bucket.objects.update(copy)
        await wait_for_lost(nodes, 0)
        await check(nodes)


@pytest.mark.system
async def test_a_lost_split_fails_only_its_range_moves_with_its_topic_and_returns_without_erased_records(tmp_path):
    async with spread_cluster(tmp_path, 2) as nodes:
        await nodes.create_on("s", [[1]], schema=SCHEMA)
        await seal_splits(nodes, range(3))
        await prevent_reseal(nodes)
        get_folder(nodes, 1, 1).rename(tmp_path / "copy")
        await scrub(nodes)
        await wait_for_lost(nodes, 1)
        splits = nodes.stream(1, "s").describe_sealed_splits()
        assert [one.number for one in splits if one.loss] == [1]
        (tmp_path / "node.json").touch()
        with pytest.raises(TimesplitError, match="split 1, because it is lost"):
            _list_runs(tmp_path, "", [{"number": 1, "loss": splits[1].loss}])
        first = await nodes[1].partition("s.__time").read(0, 1 << 20)
        assert first.records
        with pytest.raises(LostSplitError):
            await nodes[1].partition("s.__time").read(10, 1 << 20)

        await nodes.node(1).cluster_admin.move_shard(nodes.node(1).catalog.find_topic("s").shards[0], [2])
        await nodes.until(lambda: (nodes.list_stored_splits(1), nodes.list_stored_splits(2)) == (set(), {0, 2}))
        await nodes.until(lambda: nodes[2].services.has_held_runs(nodes.topic("s").topic_id.bytes))
        await seal_splits(nodes, [3])
        later = replace(EVENTS, span=TimeRange(first_ms=3_000))
        for node_id in (1, 2):
            assert await nodes.events(node_id, "s", later) == nodes.expect("s", later)
            with pytest.raises(LostSplitError, match=r"Split 1 of topic 's' \(1970"):
                await nodes.events(node_id, "s", EVENTS)
            assert len(await nodes.events(node_id, "s", EVENTS, consistency=EVENTUAL)) == 30
        (damage,) = (await nodes.node(1).cluster.describe()).damages
        assert str(get_folder(nodes, 2, 1)) in damage.what

        await nodes.erase_key("s", key := nodes.rows["s"][15]["_key"])
        await nodes.wait_until_erased("s")
        shutil.copytree(tmp_path / "copy", tmp_path / "staged")
        (tmp_path / "staged").replace(get_folder(nodes, 2, 1))
        await wait_for_lost(nodes, 0)
        await check(nodes)
        await nodes.until(lambda: key not in nodes.list_stored_keys())


async def test_a_split_whose_records_were_erased_from_the_log_stays_lost_until_it_is_deleted(tmp_path):
    async with spread_cluster(tmp_path, 1) as nodes:
        await nodes.create_on("s", [[1]], schema=SCHEMA)
        await seal_splits(nodes, range(2))
        await wait_for_tick_copies(nodes)
        nodes[1].services.repairs._runner.is_serving = False
        shutil.rmtree(get_folder(nodes, 1, 0))
        await nodes.erase_key("s", nodes.rows["s"][0]["_key"])
        await nodes.wait_until_erased("s")
        nodes[1].services.repairs._runner.is_serving = True
        await scrub(nodes)
        await wait_for_lost(nodes, 1)
        with pytest.raises(LostSplitError, match="the 10 that were sealed"):
            await nodes.events(1, "s", EVENTS)

        await nodes[1].partition("s").raise_log_start(10)
        kept = nodes.expect("s", EVENTS, lambda row: row["_offset"] >= 10 and (0, row["_offset"]) not in nodes.hidden)
        assert await nodes.events(1, "s", EVENTS) == kept
        with pytest.raises(LostSplitError):
            await nodes.node(1).backups.read_hidden_events("s", 0, 0)
        await nodes[1].services.expiry.check()
        await wait_for_lost(nodes, 0)


@pytest.mark.parametrize("source", ["bucket", "log", "returning node"])
async def test_the_only_holder_of_a_split_is_replaced_after_its_death(tmp_path, source):
    async with spread_cluster(tmp_path, 3, MemoryBucket().settings()) as nodes:
        is_tiered = "true" if source == "bucket" else "false"
        await nodes.create_on("s", [[1]], schema=SCHEMA, history_replication="1", remote_storage_enable=is_tiered)
        await seal_splits(nodes, range(3))
        await wait_until_placed(nodes, 1)
        assert len(nodes.list_stored_splits(3)) == 1
        await (wait_for_tick_copies if source == "log" else prevent_reseal)(nodes)
        if source == "bucket":
            await wait_for_storage(nodes, *["uploaded"] * 3)
        await nodes.stop(3)
        await nodes.until(lambda: all(3 not in one.node.shard_access.rpc.list_peers() for one in nodes.running))
        if source == "bucket":
            await check(nodes)
            assert await nodes.events(2, "s", EVENTS, consistency=EVENTUAL) == nodes.expect("s", EVENTS)
        for member in nodes.running:
            member.node.balancer._policy = replace(member.node.balancer._policy, replace_after_ms=1)

        async def is_empty():
            await nodes.run_manager()
            return not nodes.node(1).catalog.list_held_topics(3)

        await nodes.wait_for(is_empty, "nothing keeps node 3 registered")
        if source == "returning node":
            await wait_for_lost(nodes, 1)
            with pytest.raises(LostSplitError):
                await nodes.events(2, "s", EVENTS)
            assert len(await nodes.events(2, "s", EVENTS, consistency=EVENTUAL)) == 20
            await nodes.start(3)
            await wait_for_lost(nodes, 0)
        await wait_until_placed(nodes, 1)
        await check(nodes)


async def test_a_standalone_node_repairs_a_deleted_file_at_startup_also_for_a_split_from_before_the_upgrade(tmp_path):
    clock = FakeClock()
    with pytest.MonkeyPatch.context() as patch:
        # Before data format 8, nodes kept no copies of ticks.
        patch.setattr(tick_copies.TickCopies, "run", lambda _: anyio.sleep_forever())
        async with time_node(tmp_path, clock) as node:
            topic = await node.create()
            await node.append(topic, 0, [3, 1, 2])
            await node.seal(topic)
            rows = await collect(await node.node.streams.get("t").events(EVENTS))
    assert not (tmp_path / "ticks").exists()
    async with time_node(tmp_path, clock) as node:
        await node.until(lambda: [*tmp_path.glob("ticks/*.0.*")])
    (copy,) = tmp_path.glob("ticks/*")
    copy.write_bytes((intact := copy.read_bytes())[:-1])
    assert str(copy) in [one.path for one in check_directory(tmp_path).findings]
    async with time_node(tmp_path, clock) as node:
        await node.until(lambda: node.services.tick_copies._sizes)
        await node.node.maintenance.scrubber.run_pass(ScrubProgress(0))
        await node.until(lambda: copy.read_bytes() == intact)
    (run,) = tmp_path.glob("topics/*/0/main*.parquet")
    run.unlink()
    async with time_node(tmp_path, clock) as node:
        await node.until(lambda: node.services.repairs.resealed_count == 1)
        assert await collect(await node.node.streams.get("t").events(EVENTS)) == rows


async def test_the_copies_of_ticks_stop_with_a_warning_at_their_limit_and_end_with_the_records(
    tmp_path, caplog, monkeypatch
):
    async with spread_cluster(tmp_path, 1) as nodes:
        await nodes.create_on("s", [[1]], schema=SCHEMA, history_retention_ms="-1")
        await seal_splits(nodes, [0])
        await wait_for_tick_copies(nodes)
        monkeypatch.setattr(tick_copies, "DISK_SHARE_MAX", 1e-18)
        monkeypatch.setattr(nodes.node(1).shard_access, "disk", DiskStatus(total_bytes=1 << 40))
        await seal_splits(nodes, [1])
        await nodes.until(lambda: "copies of ticks" in caplog.text)
        assert not [*tmp_path.glob("node1/ticks/*.1.*")]
        await nodes[1].partition("s").raise_log_start(10)
        await nodes.node(1).maintenance.retention.expire_all()
        await scrub(nodes)
        await nodes.until(lambda: not [*tmp_path.glob("node1/ticks/*.0.*")])


async def test_a_split_is_lost_only_if_the_holder_of_its_last_copy_stays_down(tmp_path, monkeypatch):
    async with spread_cluster(tmp_path, 3) as nodes:
        await nodes.create_on("s", [[1, 2, 3]], schema=SCHEMA)
        await seal_splits(nodes, [0])
        await nodes.until(lambda: len([*tmp_path.glob("node*/ticks/*.0.*")]) == 3)
        await prevent_reseal(nodes)
        await nodes.stop(3)
        for node_id in (1, 2):
            shutil.rmtree(get_folder(nodes, node_id, 0))
        await scrub(nodes)
        await outlast_attempts(nodes)
        monkeypatch.setattr(split_repair, "RESTART_S", 0)
        await wait_for_lost(nodes, 1)
        await nodes.start(3)
        await wait_for_lost(nodes, 0)
