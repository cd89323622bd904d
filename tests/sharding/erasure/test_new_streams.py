"""A plain topic cannot become a stream during an erasure, and a new stream's index never shows erased events."""

import asyncio
from unittest.mock import AsyncMock, patch

import anyio.from_thread
import pytest

from gateway.http.problems import classify_error
from gateway.kafka.error_map import to_error_code
from sharding.cluster.catalog_commands import SetConfig
from sharding.erasure.disk_check import STAMPS_NAME, DiskCheck
from sharding.erasure.phases import Phase, Report
from sharding.errors import (
    ChangedMeanwhileError,
    InvalidConfigError,
    NotLeaderError,
    OpenErasureError,
    ShardingError,
    TimedOutError,
)
from sharding.packs import compactor
from sharding.services.alter_topic import TopicChanges, alter_topic
from store.index.tick_emission import ViewKind
from store.model.queries import EventsQuery
from tests.sharding.erasure import test_remote_erasures as remote
from tests.sharding.erasure.test_erasures import KEY
from tests.sharding.erasure.test_erasures_on_nodes import wait_until_true
from tests.sharding.erasure.test_remote_erasures import short_erasure_pauses  # noqa: F401 - a fixture
from tests.sharding.erasure.test_returning_data import (  # noqa: F401 - a fixture
    change_disk,
    pause_searches,
    short_checks,
    wait_for_erasures,
)
from tests.sharding.remote.pack_sites import EVICTED, pack_site, short_pauses  # noqa: F401 - a fixture
from tests.sharding.streams.test_streams import collect_events
from tests.support.disk_bytes import files_with
from tests.support.partitions import read_view_records
from tests.support.services import paused_service

pytestmark = pytest.mark.virtual_time

SCHEMA = TopicChanges(schema={"n": "long"})
VIEWS = {"view.enabled": "true"}
SILENT = Report(unreachable=[4])


async def write_records(site):
    """Write the key at offset 1. The later records let the watermark pass it, so that it can be sealed."""
    for keys in ([b"a", KEY, b"b"], [b"c"], [b"d"]):
        await remote.append(site, keys)


async def list_offsets(node):
    """Return the offsets of the events that a query on this node finds, once the node can serve it."""
    found = []

    async def is_served():
        try:
            found.extend(await collect_events(await node.streams.get("t").events(EventsQuery())))
        except ShardingError:
            return False
        return True

    await wait_until_true(is_served)
    return sorted(offset for _, _, offset in found)


async def retry(call):
    """Repeat a request until the cluster has the leaders that it needs."""

    async def is_served():
        try:
            await call()
        except NotLeaderError, TimedOutError:
            return False
        return True

    await wait_until_true(is_served)


async def read_time_view(site):
    node = (await site.wait_for_leader("t")).node
    view = node.partitions.get(node.topics.get(f"t.{ViewKind.TIME.value}"), 0)
    return [(one.offset, one.key) for one in await read_view_records(view, 0, None)]


async def convert_unchecked(site):
    """Make the topic a stream without the ledger's condition, which does not notice an erasure that is reopened."""
    await site.first.remote.storage.submit(SetConfig(site.topic_id, tuple(VIEWS.items())))
    await site.first.remote.storage.cluster.barrier()


def call_after(monkeypatch, owner, name, action):
    """Run `action` before the first call of a method returns."""
    original = getattr(owner, name)

    async def call(*arguments):
        monkeypatch.setattr(owner, name, original)
        result = await original(*arguments)
        await action()
        return result

    monkeypatch.setattr(owner, name, call)


@pytest.mark.parametrize(
    "changes",
    [
        SCHEMA,
        TopicChanges(configs=VIEWS, partitions=2),
        pytest.param(TopicChanges(configs={"runs.enabled": "true"}), marks=pytest.mark.evidence),
    ],
    ids=["schema", "views", "runs"],
)
async def test_a_plain_topic_becomes_a_stream_only_after_its_erasure(tmp_path, changes):
    async with pack_site(tmp_path, {}) as site:
        await write_records(site)
        async with paused_service("erase"):
            await site.first.erasures.erase("t", KEY)
            before = site.first.topics.get("t")
            with pytest.raises(OpenErasureError, match=r"'t'.*not searched"):
                await alter_topic(site.first, "t", changes)
            assert site.first.topics.get("t") == before
            await site.configure({"retention.ms": "-1"})
        await remote.wait_until_over(site)
        await alter_topic(site.first, "t", changes)
        assert await list_offsets(site.first) == [0, 2, 3, 4]


async def test_a_compacted_topic_with_views_stays_compacted_during_an_erasure(tmp_path):
    async with pack_site(tmp_path, {"cleanup.policy": "compact"}) as site, paused_service("erase"):
        await write_records(site)
        await site.first.erasures.erase("t", KEY)
        await alter_topic(site.first, "t", SCHEMA)
        with pytest.raises(OpenErasureError):
            await site.configure({"cleanup.policy": "delete"})


def test_clients_get_the_rejection_as_an_invalid_config():
    error = OpenErasureError("The erasure waits for node 3.")
    assert to_error_code(error).name == "INVALID_CONFIG"
    assert classify_error(error) == classify_error(InvalidConfigError("Any other."))


async def test_a_stream_that_was_compacted_loses_erased_events_without_a_seal(tmp_path):
    async with pack_site(tmp_path, {"cleanup.policy": "compact", "max.compaction.lag.ms": "1"}) as site:
        await write_records(site)
        await remote.append(site, [b"a"] * 10)

        def is_compacted():
            site.wall.advance(1_000)
            return any(shard.find_compacted_end(site.topic_id, 0) >= 15 for shard in site.first.shards.values())

        await site.until(is_compacted)
        await site.configure({"cleanup.policy": "delete", **VIEWS})
        assert await list_offsets(site.first) == [1, 2, 3, 4, 14]
        await site.first.erasures.erase("t", KEY)
        await wait_for_erasures(site)
        assert await list_offsets(site.first) == [2, 3, 4, 14]


async def test_a_stream_can_be_changed_during_an_erasure(tmp_path):
    async with pack_site(tmp_path, VIEWS) as site, paused_service("erase"):
        await write_records(site)
        await site.first.erasures.erase("t", KEY)
        await alter_topic(site.first, "t", SCHEMA)
        assert await list_offsets(site.first) == [0, 2, 3, 4]


async def test_a_replica_that_is_down_prevents_the_change_only_while_the_erasure_is_open(tmp_path):
    async with pack_site(tmp_path, {}, size=3) as site:
        await write_records(site)
        await site.stop(3)
        await retry(lambda: site.first.erasures.erase("t", KEY))
        await site.until(lambda: all("node3/" in path for path in files_with(tmp_path, KEY)))
        with pytest.raises(OpenErasureError, match="node 3"):
            await site.configure(VIEWS)
        await site.start(3)
        await wait_for_erasures(site)
        await site.stop(3)
        await retry(lambda: site.configure(VIEWS))
        await site.start(3)
        assert await list_offsets(site.node(3)) == [0, 2, 3, 4]


async def test_an_erasure_that_awaits_only_a_former_replica_prevents_the_change(tmp_path):
    async with pack_site(tmp_path, {}) as site:
        await write_records(site)
        former_replicas = site.first.erasures.eraser.former_replicas
        with (
            patch.dict(site.first.erasures.eraser._visits, {Phase.FORMER_REPLICAS: AsyncMock(return_value=SILENT)}),
            patch.object(former_replicas, "find", AsyncMock(return_value={4: None})),
        ):
            await site.first.erasures.erase("t", KEY)
            await remote.wait_until_over(site)
            with pytest.raises(OpenErasureError, match="node 4"):
                await site.configure(VIEWS)
        await wait_for_erasures(site)
        await site.configure(VIEWS)


async def test_an_erasure_that_begins_after_the_check_fails_the_change(tmp_path, monkeypatch):
    async with pack_site(tmp_path, {}) as site, paused_service("erase"):
        await write_records(site)
        erasures = site.first.erasures
        call_after(monkeypatch, erasures, "check_may_become_stream", lambda: erasures.erase("t", KEY))
        with pytest.raises(OpenErasureError):
            await site.configure(VIEWS)
        assert "view.enabled" not in site.first.topics.get("t").configs


@pytest.mark.parametrize("configs", [{}, EVICTED], ids=["local", "uploaded"])
async def test_a_replica_advances_the_ledger_before_it_removes_records(tmp_path, monkeypatch, configs):
    async with pack_site(tmp_path, configs) as site:
        await (remote.write if configs else remote.append)(site, [b"a", KEY, b"b"])
        erasures, record = site.first.erasures, site.first.erasures._record

        async def record_only_the_start(topic_id, entries):
            await record(topic_id, [one for one in entries if not one.end_offsets])

        async with paused_service("erase"):
            with patch.object(erasures, "_record", record_only_the_start):
                await erasures.erase("t", KEY)
            number = site.first.catalog.get_ledger(site.topic_id).number
            # The end of an erasure would complete its entry too.
            monkeypatch.setitem(erasures.eraser._visits, Phase.END, AsyncMock(return_value=Report()))
        old_keys = {one.stored.key for one in site.packs}
        assert old_keys or files_with(tmp_path, KEY)
        await site.until(lambda: old_keys.isdisjoint(site.bucket.objects) and not files_with(tmp_path, KEY))
        late_change = SetConfig(site.topic_id, tuple(VIEWS.items()), ledger_number=number)
        assert await site.first.remote.storage.submit(late_change) is None


async def test_two_changes_that_make_a_stream_only_together_are_checked(tmp_path, monkeypatch):
    async with pack_site(tmp_path, {"cleanup.policy": "compact"}) as site, paused_service("erase"):
        await write_records(site)
        await site.first.erasures.erase("t", KEY)
        changes = site.first.topic_admin._changes
        submit = changes.submit

        async def submit_second(command):
            monkeypatch.setattr(changes, "submit", submit)
            await alter_topic(site.first, "t", SCHEMA)
            return await submit(command)

        monkeypatch.setattr(changes, "submit", submit_second)
        with pytest.raises(ChangedMeanwhileError):
            await site.configure({"cleanup.policy": "delete"})


@pytest.mark.parametrize("step", ["rewrite", "swap"])
async def test_an_unchecked_change_does_not_index_a_local_pack_that_is_being_rewritten(tmp_path, monkeypatch, step):
    async with pack_site(tmp_path, {}) as site:
        await write_records(site)
        has_index = []

        async def convert():
            await convert_unchecked(site)
            await asyncio.sleep(1)
            has_index.append(site.first.time.topics.by_id[site.topic_id].live_index is not None)

        def swap_after_change(*arguments, swap=compactor.swap):
            monkeypatch.setattr(compactor, "swap", swap)
            anyio.from_thread.run(convert)
            swap(*arguments)

        if step == "rewrite":
            call_after(monkeypatch, site.first.maintenance.packer.rewriter, "_run_job", convert)
        else:
            monkeypatch.setattr(compactor, "swap", swap_after_change)
        await site.first.erasures.erase("t", KEY)
        await remote.wait_until_over(site)
        assert has_index == [False]
        assert await list_offsets(site.first) == [0, 2, 3, 4]
        assert files_with(tmp_path, KEY) == []


async def test_an_unchecked_change_keeps_an_evicted_pack_until_it_is_sealed(tmp_path, monkeypatch):
    async with pack_site(tmp_path, EVICTED) as site:
        await remote.write(site, [b"a", KEY, b"b"])
        await remote.write(site, [b"c"])  # The watermark passes the erased record, so that it can be sealed.

        async def convert():
            await convert_unchecked(site)
            await list_offsets(site.first)

        call_after(monkeypatch, site.first.maintenance.packer.upload_files, "erase", convert)
        await site.first.erasures.erase("t", KEY)

        async def is_over():
            site.wall.advance(1_000)  # The rejected upload has to expire.
            return (await remote.describe(site)).is_over

        await wait_until_true(is_over)
        assert "view.enabled" in site.first.topics.get("t").configs
        assert await list_offsets(site.first) == [0, 2, 3]
        assert remote.list_dirty(site, tmp_path) == []


async def test_a_snapshot_rebuilds_an_index_that_has_erased_events(tmp_path):
    async with pack_site(tmp_path, {}, size=3) as site, pause_searches():
        await write_records(site)
        await site.until_settled()
        await site.stop(3)
        await site.write(5, 105)  # The leader's log then begins after that of node 3.
        await site.until_packed()
        await retry(lambda: site.first.erasures.erase("t", KEY))
        await site.until(lambda: all("node3/" in path for path in files_with(tmp_path, KEY)))
        await convert_unchecked(site)
        may_install, on_installing = asyncio.Event(), DiskCheck._on_installing

        async def install_later(self, *arguments):
            await may_install.wait()
            await on_installing(self, *arguments)

        def has_indexed_old_log():
            local = site.node(3).time.topics.by_id.get(site.topic_id)
            return local and local.live_index and local.live.partitions[0].event_count == 5

        with patch.object(DiskCheck, "_on_installing", install_later):
            await site.start(3)
        await site.until(has_indexed_old_log)
        may_install.set()
        await remote.wait_until_over(site)
        assert await list_offsets(site.node(3)) == [0, *range(2, 105)]
        assert files_with(tmp_path, KEY) == []


@pytest.mark.parametrize("is_packed", [False, True])
async def test_a_disk_from_before_the_erasure_and_the_change_shows_no_erased_event(tmp_path, is_packed):
    async with pack_site(tmp_path, {}, size=3) as site:
        await write_records(site)
        if is_packed:
            await site.write(5, 105)
            await site.until_packed()
            await remote.append(site, [])
            await remote.append(site, [b"e"])
        expected = [offset for offset in range(site.partition.high_watermark) if offset != 1]
        await site.until_settled()
        site._retry = retry
        await change_disk(site, 3, "empty")
        await retry(lambda: site.first.erasures.erase("t", KEY))
        await wait_for_erasures(site)
        await retry(lambda: site.configure(VIEWS))
        await list_offsets(site.first)
        await change_disk(site, 3, "disk-3")
        assert await list_offsets(site.node(3)) == expected
        await site.until(lambda: not files_with(tmp_path, KEY))
        await wait_for_erasures(site)
        assert [await list_offsets(one.node) for one in site.running] == [expected] * 3
        assert (await read_time_view(site))[:3] == [(0, b"a"), (1, b"b"), (2, b"c")]


async def test_the_index_is_rebuilt_when_missed_erasures_are_no_longer_hidden(tmp_path):
    async with pack_site(tmp_path, VIEWS) as site:
        await write_records(site)
        await site.first.erasures.erase("t", KEY)
        await wait_for_erasures(site)
        async with pause_searches():
            await site.stop(1)
            (tmp_path / "node1" / STAMPS_NAME).unlink()
            await site.start(1)
            await list_offsets(site.first)
            index = site.first.time.indexes.get(site.topic_id)
        await wait_for_erasures(site)
        assert await list_offsets(site.first) == [0, 2, 3, 4]
        assert site.first.time.indexes.get(site.topic_id) is not index


async def test_a_manual_seal_during_an_erasure_leaves_no_erased_record(tmp_path):
    async with pack_site(tmp_path, {}, size=3) as site:
        await write_records(site)
        await site.stop(3)
        await retry(lambda: site.first.erasures.erase("t", KEY))
        await site.until(lambda: all("node3/" in path for path in files_with(tmp_path, KEY)))
        await (await site.wait_for_leader("t")).node.streams.get("t").seal()
        await site.start(3)
        await wait_for_erasures(site)
        assert [await list_offsets(one.node) for one in site.running] == [[0, 2, 3, 4]] * 3
        assert files_with(tmp_path, KEY) == []


@pytest.mark.parametrize("is_leader_slow", [False, True])
async def test_a_seal_ends_the_erasure_if_only_one_replica_still_has_the_records(tmp_path, is_leader_slow):
    async with pack_site(tmp_path, {}, size=3) as site:
        await write_records(site)
        leader_id = site.leader("t").node_id
        slow_id = leader_id if is_leader_slow else leader_id % 3 + 1
        visits, is_released = site.node(slow_id).erasures.eraser._visits, asyncio.Event()
        clean_packs = visits[Phase.PACKS]

        async def clean_later(job):
            await is_released.wait()
            return await clean_packs(job)

        visits[Phase.PACKS] = clean_later
        await site.first.erasures.erase("t", KEY)
        await site.until(lambda: all(f"node{slow_id}/" in path for path in files_with(tmp_path, KEY)))
        await convert_unchecked(site)
        await site.until(lambda: all(one.services.topics.get(site.topic_id).has_views for one in site.running))
        is_released.set()
        await remote.wait_until_over(site)
        assert files_with(tmp_path, KEY) == []
        before = await read_time_view(site)
        assert [key for _, key in before] == [b"a", b"b", b"c"]
        await site.stop(leader_id)
        assert await read_time_view(site) == before
