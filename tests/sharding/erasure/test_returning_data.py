"""Disks, files and objects that were away during an erasure do not bring its records back."""

import shutil
from unittest.mock import AsyncMock, Mock, PropertyMock, patch

import anyio
import pytest
from msgspec.structs import replace

from raft.errors import NotLeaderError
from raft.formats import CURRENT_RELEASE
from sharding import errors
from sharding.api.topics import NewTopic
from sharding.buffers.resend import _find_conflict
from sharding.cluster.catalog import Catalog, NodeRecord
from sharding.cluster.catalog_commands import ReplaceRuns, ReportLoss, SetReplicas
from sharding.cluster.data_shards import new_sections
from sharding.erasure import disk_check, returned_files
from sharding.erasure.disk_check import DiskCheck
from sharding.erasure.rollback_guard import RollbackGuard
from sharding.errors import RemoteStorageError
from sharding.packs.transfer import LIST_PACKS, ListPacks
from sharding.runtime.rpc import CallFailedError
from sharding.shards.commands.erase import Erase, ReopenErasures
from sharding.shards.shard_state import ShardState
from store.model.events import Record
from store.records.batches import encode_batch
from store.records.erasure_ledger import LedgerEntry
from store.records.erasures import Erasure
from tests.sharding.erasure import test_remote_erasures as remote
from tests.sharding.erasure.test_erasures import KEY, read_keys
from tests.sharding.erasure.test_erasures_on_nodes import write
from tests.sharding.erasure.test_former_replicas import shard_of
from tests.sharding.erasure.test_remote_erasures import (  # noqa: F401 - fixtures
    short_erasure_pauses,
    short_pack_pauses,
    short_run_pauses,
)
from tests.sharding.packs.test_packer_on_nodes import PackingCluster
from tests.sharding.remote.pack_sites import EVICTED, pack_site
from tests.sharding.streams.runs.test_tiering import create_history, seal_splits, wait_for_storage
from tests.support import partitions
from tests.support.disk_bytes import files_with
from tests.support.memory_bucket import MemoryBucket
from tests.support.query_cluster import SCHEMA
from tests.support.services import pause_service, paused_service
from tests.support.spread_cluster import spread_cluster
from tests.timesplit.offline.test_recover import EVENTUAL, query
from timesplit.commands.export import _list_runs
from timesplit.errors import TimesplitError

pytestmark = pytest.mark.virtual_time


@pytest.fixture(autouse=True)
def short_checks(monkeypatch):
    monkeypatch.setattr(disk_check, "POLL_S", 0.05)
    monkeypatch.setattr(returned_files, "POLL_S", 0.05)
    monkeypatch.setattr(returned_files, "RETRY_MAX_S", 0.05)


def pause_searches():
    return paused_service("check for missed erasures")


def pause_rewrites():
    return paused_service("rewrite returned files")


async def wait_for_erasures(nodes):
    def has_none(node):
        chains = (chain for shard in node.shards.values() for chain in shard.state.chains.values())
        return not any(chain.erasures for chain in chains)

    await nodes.until(lambda: all(has_none(one.node) for one in nodes.running), what="no erasure is left")


async def change_disk(nodes, node_id, disk_id):
    await nodes.stop(node_id)
    (folder := nodes.folder / f"node{node_id}").rename(nodes.folder / nodes.disk_ids[node_id])
    if (nodes.folder / disk_id).exists():
        (nodes.folder / disk_id).rename(folder)
    nodes.disk_ids[node_id] = disk_id
    record = NodeRecord(node_id, disk_id.encode(), f"host{node_id}", "", 0, 0, None, 0, release=CURRENT_RELEASE)
    await nodes._retry(lambda: nodes.running[0].node.registration.register_node(record))
    await nodes.start(node_id)


@pytest.mark.real_time
async def test_a_returning_disk_hides_and_removes_erased_events_but_not_later_ones(tmp_path):
    async with spread_cluster(tmp_path, 3) as nodes:
        topic = await nodes.create_on("s", [[1, 2, 3]], schema=SCHEMA)
        await seal_splits(nodes, [0])
        await nodes.write("s", 10, 2_000, 2_500)
        await nodes.until_settled()
        await change_disk(nodes, 3, "empty")
        await nodes.seal(topic)
        await nodes.erase_key("s", key := nodes.rows["s"][-1]["_key"])
        await nodes.wait_until_erased("s")
        await wait_for_erasures(nodes)
        while nodes.rows["s"][-1]["_key"] != key or nodes.rows["s"][-1]["_ts"] < 3_000:
            await nodes.write("s", 1, 3_000, 4_000)
        erased = [row["_value"] for row in nodes.rows["s"] if (0, row["_offset"]) in nodes.hidden]
        assert files_with(tmp_path / "disk-3", erased[-1])
        async with pause_searches():
            await change_disk(nodes, 3, "disk-3")
            await nodes.check_queries("s")
            with pytest.raises(CallFailedError, match="erased"):
                await nodes.node(1).shard_access.rpc.call_node(
                    3, LIST_PACKS, ListPacks(shard_of(nodes, topic).shard_id)
                )
        await wait_for_erasures(nodes)
        await nodes.until(lambda: not any(files_with(tmp_path, value) for value in erased))
        await nodes.check_queries("s")
        await nodes.check_views("s")


async def test_restored_packs_are_searched_but_an_ordinary_restart_searches_nothing(tmp_path):
    nodes, packs = PackingCluster(1, folder=tmp_path), tmp_path / "node1" / "packs"
    try:
        await nodes.start(1)
        topic = await nodes.node(1).topic_admin.create_topic(NewTopic(name="t"))
        await write(nodes, topic, 0, 100)
        await nodes.until(lambda: any(one.endswith(".pack") for one in files_with(packs, KEY)))
        await nodes.stop(1)
        shutil.copytree(packs, tmp_path / "copy")
        await nodes.start(1)
        await nodes.node(1).erasures.erase("t", KEY)
        await wait_for_erasures(nodes)
        await nodes.node(1).erasures.disk_check.step()
        wanted = {at: b"k%d" % at for at in range(100) if at % 5}
        async with pause_searches():
            await nodes.stop(1)
            await nodes.start(1)
            assert not nodes.node(1).erasures.disk_check.missed
            await nodes.stop(1)
            shutil.copytree(tmp_path / "copy", packs, dirs_exist_ok=True)
            await nodes.start(1)
            # A round whose search fails saves the stamps, and they must not make the next start trust the packs.
            with patch.object(DiskCheck, "_check", side_effect=OSError):
                await nodes.node(1).erasures.disk_check.step()
            await nodes.stop(1)
            await nodes.start(1)
            assert await read_keys(nodes[1].partition(topic)) == wanted
        await wait_for_erasures(nodes)
        assert files_with(tmp_path / "node1", KEY) == []
        await write(nodes, topic, 100, 101)
        assert await read_keys(nodes[1].partition(topic)) == wanted | {100: KEY}
    finally:
        await nodes.close()


@pytest.mark.parametrize("erases_again", [False, True])
async def test_a_returning_uploaded_pack_is_not_read_before_it_is_rewritten(tmp_path, erases_again):
    async with pack_site(tmp_path, EVICTED) as site:
        await remote.write(site, [KEY, b"a"])
        lost = {key: site.bucket.objects.pop(key) for key in remote.list_dirty(site, tmp_path)}
        await site.first.erasures.erase("t", KEY)
        await remote.wait_until_over(site)
        async with pause_rewrites():
            assert (await remote.describe(site)).unsearched_file_count == len(lost) == 1
            site.bucket.objects |= lost
            with pytest.raises(RemoteStorageError, match="erasure"):
                await read_keys(site.partition)
            if erases_again:
                await site.first.erasures.erase("t", KEY)
                await remote.wait_until_over(site)
                assert remote.list_dirty(site, tmp_path) == []
            await remote.append(site, [KEY])
        await site.until(lambda: lost.keys().isdisjoint(site.bucket.objects))
        assert await read_keys(site.partition) == {1: b"a", 2: KEY}


@pytest.mark.parametrize("erases_again", [False, True])
async def test_a_returning_evicted_run_is_filtered_and_then_replaced(tmp_path, erases_again):
    # A repair that runs while the object is missing would record the split as lost, and fail the queries.
    await pause_service("split repairs")
    async with spread_cluster(tmp_path, 1, (bucket := MemoryBucket()).settings()) as nodes:
        topic = await create_history(nodes, 2, local_retention_ms="0", segment_ms="1")
        await wait_for_storage(nodes, "remote", "uploaded")
        catalog, key = nodes.node(1).catalog, nodes.rows["s"][0]["_key"]
        name = catalog.remote.get_topic(topic.topic_id.bytes).splits[0].objects[0].key
        async with pause_rewrites():
            content = bucket.objects.pop(name)
            await nodes.erase_key("s", key)
            await nodes.wait_until_erased("s")
            assert (await remote.describe(nodes, "s")).unsearched_file_count == 1
            bucket.objects[name] = content
            await nodes.check_queries("s")
            await nodes.check_views("s")
            if erases_again:
                await nodes.erase_key("s", key)
                await nodes.wait_until_erased("s")
                assert key not in remote.read_run_keys(bucket)
        await nodes.until(
            lambda: name not in bucket.objects and not catalog.get_ledger(topic.topic_id.bytes).unsearched
        )
        assert (await remote.describe(nodes, "s")).unsearched_file_count == 0
        assert key not in remote.read_run_keys(bucket)
        await nodes.check_queries("s")
        await nodes.check_views("s")


async def test_a_returning_local_run_is_filtered_and_not_exported_until_it_is_rewritten(tmp_path):
    async with spread_cluster(tmp_path, 1) as nodes:
        await nodes.create_on("s", [[1], [1]], schema=SCHEMA)
        await seal_splits(nodes, range(2))
        (path,) = tmp_path.glob("node1/topics/*/0/main*.parquet")
        async with pause_rewrites():
            away = path.rename(tmp_path / "away")
            await nodes.erase_key("s", key := nodes.rows["s"][0]["_key"])
            await nodes.wait_until_erased("s")
            away.rename(path)
            await nodes.check_queries("s")
            await nodes.check_views("s")
            splits = nodes.stream(1, "s").describe_sealed_splits()
            assert [one.number for one in splits if one.has_missed_erasures] == [0]
            (tmp_path / "node.json").touch()
            with pytest.raises(TimesplitError, match="erasure"):
                _list_runs(tmp_path, "", [{"number": 0, "has_missed_erasures": True}])

            # A replacement that has not applied the erasure inherits it.
            (copy := Catalog()).restore(nodes.node(1).catalog.snapshot())
            topic_id = nodes.topic("s").topic_id.bytes
            assert ReplaceRuns(topic_id, 0, 0, (1,), b"").execute(ShardState([copy]), None)
            assert copy.is_unsearched(topic_id, (0, 2))
        await nodes.until(lambda: not path.exists())
        assert key not in nodes.list_stored_keys()
        await nodes.check_queries("s")
        await nodes.check_views("s")


async def test_the_ledger_has_empty_and_interrupted_erasures_and_outlives_its_topic(tmp_path):
    nodes = PackingCluster(1, folder=tmp_path)
    try:
        await nodes.start(1)
        node = nodes.node(1)
        topic = await node.topic_admin.create_topic(NewTopic(name="t"))
        await write(nodes, topic, 0, 3)
        for key in (b"never written", KEY):
            await node.erasures.erase("t", key)
        command = Erase(topic.topic_id.bytes, 0, Erasure.of(b"k1", bytes(16)))
        await node.shard_access.submit(shard_of(nodes, topic).shard_id, command)
        await wait_for_erasures(nodes)
        entries = await node.erasures.read_ledger("t")
        assert [one.end_offsets for one in entries] == [(3,)] * 3
        assert entries[0].salt == entries[1].salt
        assert entries[2].time_ms == 0
        await node.topic_admin.delete_topic("t")
        await nodes.stop(1)
        await nodes.start(1)
        (topic_id,) = await nodes.node(1).erasures.list_ledgers("t")
        assert await nodes.node(1).erasures.read_ledger("t", 0, topic_id) == entries
        assert await nodes.node(1).erasures.read_ledger("other", 0, topic_id) == []
    finally:
        await nodes.close()


async def test_many_reopened_erasures_end_in_turns_and_spare_later_and_buffered_records(tmp_path, monkeypatch):
    monkeypatch.setattr("sharding.erasure.job.REOPENED_MAX", 100)
    monkeypatch.setattr("sharding.erasure.service.LEDGER_KEYS_MAX", 1)
    nodes = PackingCluster(1, folder=tmp_path)
    try:
        await nodes.start(1)
        topic = await nodes.node(1).topic_admin.create_topic(NewTopic(name="t"))
        await write(nodes, topic, 0, 7)
        shard, topic_id = nodes.node(1).shards[shard_of(nodes, topic).shard_id], topic.topic_id.bytes
        keys = [*(b"other%d" % at for at in range(150)), KEY]
        await shard.submit(ReopenErasures(topic_id, 0, tuple(Erasure.of(key, bytes(16), 5) for key in keys)))
        (restored := ShardState(new_sections())).restore(shard.state.snapshot())
        flush = encode_batch([Record(0, 1, KEY, b"")], base_offset=0)
        assert _find_conflict(restored.chains[topic_id, 0], flush, Mock(is_rejecting_late=False), ()) is None
        assert (await nodes.node(1).erasures.erase("t", b"k1")).is_ledger_full
        wanted = {2: b"k2", 3: b"k3", 4: b"k4", 5: KEY, 6: b"k6"}
        assert await read_keys(nodes[1].partition(topic)) == wanted
        await wait_for_erasures(nodes)
        assert await read_keys(nodes[1].partition(topic)) == wanted
    finally:
        await nodes.close()


async def test_a_replica_hides_missed_records_that_it_receives_after_a_query(tmp_path):
    async with spread_cluster(tmp_path, 1) as nodes:
        topic = await nodes.create_on("s", [[1]], schema=SCHEMA)
        state = nodes.node(1).shards[shard_of(nodes, topic).shard_id].state
        state.set_missed_erasures((topic.topic_id.bytes, 0), (Erasure.of(b"k1", bytes(16), 100),))
        for _ in range(2):
            await nodes.write("s", 50, 1_000, 2_000)
            nodes.hidden |= {(0, row["_offset"]) for row in nodes.rows["s"] if row["_key"] == b"k1"}
            await nodes.check_queries("s")


async def test_a_lost_run_of_a_spread_stream_is_rewritten_for_all_partitions_when_it_returns(tmp_path):
    async with spread_cluster(tmp_path, 2) as nodes:
        await nodes.create_on("s", [[1], [2]], schema=SCHEMA)
        nodes.keys = [b"k0", b"k1", b"k2"] * 3
        await seal_splits(nodes, range(2))
        (path,) = tmp_path.glob("node1/topics/*/0/main*.parquet")
        away = path.rename(tmp_path / "away")
        await nodes.erase_key("s", b"k0")
        await nodes.wait_until_erased("s")
        await nodes.stop(1)
        await nodes.start(1)
        await nodes.erase_key("s", b"k1")
        await nodes.wait_until_erased("s")
        path.parent.mkdir(exist_ok=True)
        away.rename(path)
        await nodes.until(lambda: not path.exists(), limit_s=60)
        assert nodes.list_stored_keys() == {b"k2"}
        await nodes.check_queries("s")
        await nodes.check_views("s")


@pytest.mark.evidence
@pytest.mark.parametrize("gives_up", [False, True])
async def test_half_a_split_keeps_an_erasure_open_until_it_is_whole_or_gone(tmp_path, gives_up):
    async with spread_cluster(tmp_path, 1) as nodes:
        await nodes.create_on("s", [[1]], schema=SCHEMA)
        await seal_splits(nodes, [0])
        await nodes.write("s", 10, 0, 500)
        key = nodes.rows["s"][-1]["_key"]
        await seal_splits(nodes, [1])
        late, main = sorted(tmp_path.glob("node1/topics/*/1/*.parquet"))
        with patch.object(nodes.node(1).time.copies, "request_check"):
            away = main.rename(tmp_path / "away")
            await nodes.erase_key("s", key)
            lost = nodes.history(1, "s").published[1]
            await nodes.node(1).shard_access.report_loss(ReportLoss(lost.topic_id, lost.key, "It is gone."))
            await remote.wait_for_status(nodes, late.name, "s")
            if gives_up:
                late.unlink()
            else:
                away.rename(main)
                await nodes.node(1).shard_access.report_loss(ReportLoss(lost.topic_id, lost.key, ""))
            await nodes.wait_until_erased("s")
        assert key not in nodes.list_stored_keys()
        if not gives_up:
            await nodes.check_queries("s")


async def test_an_erasure_spares_new_records_at_the_offsets_that_an_old_log_reuses(tmp_path):
    nodes = PackingCluster(1, folder=tmp_path)
    try:
        await nodes.start(1)
        topic = await nodes.node(1).topic_admin.create_topic(NewTopic(name="t"))
        await write(nodes, topic, 0, 3)
        # This is the catalog of a node whose log had 100 records at the erasure.
        await nodes.node(1).erasures.disk_check.close()
        await nodes.node(1).erasures.import_ledger("t", [LedgerEntry.of(Erasure.of(KEY, bytes(16)), 1, [100])])
        wanted = {1: b"k1", 2: b"k2", 3: b"k3", 4: b"k4", 5: KEY}
        async with pause_searches():
            await nodes.stop(1)
            await nodes.start(1)
            await write(nodes, topic, 3, 6)
            assert await read_keys(nodes[1].partition(topic)) == wanted
        await wait_for_erasures(nodes)
        assert await read_keys(nodes[1].partition(topic)) == wanted
        assert [one.end_offsets for one in await nodes.node(1).erasures.read_ledger("t")] == [(3,)]

    finally:
        await nodes.close()


@pytest.mark.parametrize("is_joining", [False, True])
async def test_an_unsearched_leader_gives_no_erased_records_to_a_new_replica(tmp_path, is_joining):
    async with spread_cluster(tmp_path, 2) as nodes:
        topic = await nodes.create_on("t", [[1]])
        await partitions.append(nodes[1].partition(topic), [Record(0, 1, KEY, b"")], now_ms=nodes.node(1).now_ms())
        node, shard_id = nodes.node(1), shard_of(nodes, topic).shard_id
        shard, check = node.shards[shard_id], node.erasures.disk_check
        async with pause_searches(), paused_service("erase"):
            await node.erasures.import_ledger("t", [LedgerEntry.of(Erasure.of(KEY, bytes(16)), 1, [1])])
            await node.shard_access.catalog_barrier()
            check._is_new_disk = False
            await check.hide_missed()
            if is_joining:
                joining = PropertyMock(return_value=Mock(learners=[2]))
                with patch.object(type(shard.group), "configuration", joining, create=True):
                    check._on_role(shard)
                await nodes.until(lambda: shard.state.chains[topic.topic_id.bytes, 0].open_erasures)
                return
            record = shard_of(nodes, topic)
            await node.shard_access.submit(0, SetReplicas(replace(record, version=record.version + 1, replicas=(1, 2))))
            await nodes.until(lambda: shard_id in node._follower.membership._changing)
            for _ in range(20):
                await node.shard_access.catalog_barrier()
            assert len(shard.group.configuration.peers) == 1
        await nodes.until(lambda: len(shard.group.configuration.voters) == 2)
        await wait_for_erasures(nodes)
        assert files_with(tmp_path, KEY) == []


async def test_a_replica_that_may_lag_does_not_report_an_earlier_erasure_of_a_key_as_over(tmp_path):
    async with spread_cluster(tmp_path, 1) as nodes:
        topic, erasures = await nodes.create_on("t", [[1]]), nodes.node(1).erasures
        await erasures.erase("t", KEY)
        await wait_for_erasures(nodes)
        group = nodes.node(1).shards[shard_of(nodes, topic).shard_id].group
        async with paused_service("erase"):
            await erasures.erase("t", b"other")
            assert [one.is_over for one in await erasures.list_erasures("t")] == [False, True]
            await anyio.sleep(0.002)  # The loop's clock may count only milliseconds.
            with patch.object(group, "read_barrier", side_effect=NotLeaderError(None)):
                assert [one.is_over for one in await erasures.list_erasures("t")] == [False]


async def test_a_node_warns_when_it_forgets_erasures(tmp_path, monkeypatch, caplog):
    for module in ("sharding.cluster.catalog", "sharding.erasure.service", "store.records.erasure_ledger"):
        monkeypatch.setattr(f"{module}.LEDGER_KEYS_MAX", 1)
    async with spread_cluster(tmp_path, 1) as nodes:
        for name, keys in (("first", [b"a"]), ("second", [b"a", b"b"])):
            await nodes.create_on(name, [[1]])
            for key in keys:
                await nodes.node(1).erasures.erase(name, key)
            await nodes.node(1).topic_admin.delete_topic(name)
    assert [one.args for one in caplog.records if "forgotten" in one.message] == [("second",), ("first",)]


async def test_a_read_only_node_filters_the_events_of_remote_partitions_in_its_runs(tmp_path):
    async with spread_cluster(tmp_path, 2) as nodes:
        topic = await nodes.create_on("s", [[1], [2]], schema=SCHEMA)
        nodes.keys = [b"k0", b"k1", b"k2"] * 3
        await seal_splits(nodes, [0])
        ledger = nodes.node(1).catalog.change_ledger(topic.topic_id.bytes)
        ledger.add([LedgerEntry.of(Erasure.of(b"k0", bytes(16)), 1, [1_000, 1_000])])
        async with pause_rewrites():
            await nodes.node(1).erasures.restrictions.start()
            assert {*await query(nodes.node(1), EVENTUAL, "s")} == {1, 2}


async def test_a_shard_that_went_back_accepts_no_record_until_the_ledger_is_cut(tmp_path, monkeypatch):
    monkeypatch.setattr(disk_check, "CLAMP_WAIT_S", 0)
    nodes, clamp, may_cut = PackingCluster(1, folder=tmp_path), RollbackGuard._clamp, anyio.Event()

    async def cut_later(*arguments):
        await may_cut.wait()
        await clamp(*arguments)

    try:
        await nodes.start(1)
        topic = await nodes.node(1).topic_admin.create_topic(NewTopic(name="t"))
        await write(nodes, topic, 0, 2)
        await nodes.node(1).erasures.import_ledger("t", [LedgerEntry.of(Erasure.of(KEY, bytes(16)), 1, [100])])
        monkeypatch.setattr(RollbackGuard, "_clamp", cut_later)
        for check in (AsyncMock(), DiskCheck.hide_missed, DiskCheck.hide_missed):
            monkeypatch.setattr(DiskCheck, "hide_missed", check)
            await nodes.stop(1)
            await nodes.start(1)
            with pytest.raises(errors.NotLeaderError, match="erasures"):
                await write(nodes, topic, 5, 6)
        await nodes.node(1).erasures.erase("t", KEY)
        may_cut.set()
        await nodes.until(lambda: not nodes[1].partition(topic).shard.may_reuse_offsets)
        await write(nodes, topic, 5, 6)
        await wait_for_erasures(nodes)
        assert await read_keys(nodes[1].partition(topic)) == {1: b"k1", 2: KEY}
        assert [one.end_offsets for one in await nodes.node(1).erasures.read_ledger("t")] == [(2,)]
    finally:
        await nodes.close()


async def test_a_replica_hides_and_removes_the_erased_records_of_a_snapshot(tmp_path):
    nodes = PackingCluster(folder=tmp_path)
    try:
        await nodes.start(1, 2, 3)
        topic = await nodes.node(1).topic_admin.create_topic(NewTopic(name="t", replication_factor=3))
        await nodes.node(3).erasures.import_ledger("t", [LedgerEntry.of(Erasure.of(KEY, bytes(16)), 1)])
        await nodes.stop(3)
        leader = await nodes.wait_for_leader(topic)
        await write(nodes, topic, 0, 150)
        shard = leader.partition(topic).shard
        await nodes.until(lambda: shard.group.segments()[0][0] > 20)
        # Only the leader's files have missed this erasure.
        await leader.node.erasures.import_ledger("t", [LedgerEntry.of(Erasure.of(KEY, bytes(16)), 1, [150])])
        async with pause_searches():
            with patch.object(DiskCheck, "_find_missed"):
                await nodes.start(3)
            replica = nodes.node(3).shards[shard.shard_id]
            await nodes.until(lambda: replica.group.applied >= shard.group.applied)
            assert [one.end_offset for one in replica.state.chains[topic.topic_id.bytes, 0].erasures] == [150]
        await wait_for_erasures(nodes)
        assert files_with(tmp_path, KEY) == []
    finally:
        await nodes.close()


async def test_an_erasure_reports_a_clock_jump_and_the_original_of_a_restored_topic(tmp_path):
    async with spread_cluster(tmp_path, 1) as nodes:
        await nodes.create_on("t", [[1]])
        erasures = nodes.node(1).erasures
        await erasures.import_ledger("t", [], ["original"])
        found = await erasures.erase("t", KEY)
        assert (found.has_clock_jumped, found.restored_from) == (False, ("original",))
        with patch("sharding.erasure.future_times.AHEAD_MS_MAX", -60_000):
            assert (await erasures.erase("t", KEY)).has_clock_jumped
