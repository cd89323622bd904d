"""What a primary has lost or removed is neither deleted nor skipped on its standby in silence."""

import dataclasses
import shutil

import pytest

from sharding.api.standbys import FollowMode
from sharding.standbys import progress
from sharding.standbys.local_state import LocalReader
from store.model.events import Record
from tests.support.standby_history import history_pair
from tests.support.standby_pair import get_url, standby_pair
from tests.support.view_node import START_MS
from timesplit.clients.node_client import ClientError

from .test_erasures import limit_rounds, promote_and_swap, read_keys
from .test_rounds import STREAM, commit, create, list_commits, make_rows


async def expire(pair, name):
    await pair.a.apply_retention(name, "retention.ms")
    pair.b.skipped_ms = pair.a.skipped_ms


@pytest.mark.parametrize("copied_count", [pytest.param(0, marks=pytest.mark.evidence), 2])
async def test_expired_records_are_reported_and_stop_neither_their_topic_nor_a_group(tmp_path, copied_count):
    async with history_pair(tmp_path) as pair:
        await create(pair.a, "t", 7)
        if copied_count:
            await pair.a.produce("t", 0, make_rows(*range(copied_count)))
        await pair.check_equal()
        await pair.a.produce("t", 0, make_rows(*range(1_000)))
        for index in range(1, 7):
            await pair.a.produce("t", index, make_rows(1, 2))
        await expire(pair, "t")
        await commit(pair.a, "g", ("t", 1, 2, ""))
        result = await pair.run_command("run", get_url(pair.a), "--once")
        assert (result.return_value, await list_commits(pair.b, "g")) == (0, [("t", 1, 2, "")])
        status = await pair.run_command("status")
        assert status.return_value == 0
        for output in (result.output, status.output):
            assert f"offsets {copied_count} to {copied_count + 999} of partition 0" in output
            assert all(f"offsets 0 to 1 of partition {index}" in output for index in range(1, 7))


async def test_records_that_expired_before_the_topic_became_a_stream_are_reported(tmp_path):
    async with history_pair(tmp_path) as pair:
        await create(pair.a, "t")
        await pair.a.produce("t", 0, make_rows(1, 2))
        await pair.check_equal()
        await pair.a.produce("t", 0, make_rows(3, 4, 5))
        await expire(pair, "t")
        await pair.a.configure("t", STREAM)
        await pair.a.produce("t", 0, make_rows(6))
        await pair.check_equal()
        assert "offsets 2 to 4 " in (await pair.describe()).topics[0].skipped


@pytest.mark.parametrize("is_noticed", [True, False], ids=["older catalog", "catalog has grown again"])
async def test_a_topic_that_an_old_disk_image_lacks_is_kept(tmp_path, is_noticed):
    async with history_pair(tmp_path) as pair:
        a, folder = pair.a, tmp_path / "a"
        await create(a, "old")
        await a.stop(1)
        shutil.copytree(folder, tmp_path / "image")
        await a.start(1)
        for name in ("orders", "refunds"):
            await create(a, name)
        await a.produce("orders", 0, make_rows(1, 2))
        await pair.check_equal()
        await a.stop(1)
        shutil.rmtree(folder)
        (tmp_path / "image").rename(folder)
        await a.start(1)
        await pair.start()
        if is_noticed:
            with pytest.raises(ClientError, match="reset to an older state"):
                await pair.carry()
        for number in range(5):
            await create(a, f"new{number}")
        if is_noticed:
            with pytest.raises(ClientError, match="reset to an older state"):
                await pair.carry()
        else:
            assert "no record of its deletion" in (await pair.catch_up()).problems["orders"].text
        assert len((await pair.b.read_log("orders", 1))[0][2]) == 2


async def test_a_first_copy_that_outlasts_the_tombstones_stops_and_then_continues_on_request(tmp_path, monkeypatch):
    limit_rounds(monkeypatch, 4_000)
    async with history_pair(tmp_path) as pair:
        configs = {"cleanup.policy": "compact", "delete.retention.ms": "0", "max.compaction.lag.ms": "1"}
        await create(pair.a, "c", 1, configs)
        for batch in range(10):
            keys = [b"same", *(b"k%d-%d" % (batch, at) for at in range(9))]
            await pair.a.produce("c", 0, [Record(at, START_MS, key, b"x" * 200) for at, key in enumerate(keys)])
        await pair.a.compact()
        pair.b.skipped_ms = pair.a.skipped_ms
        assert "delete.retention.ms" in (await pair.catch_up()).problems["c"].text
        await pair.start(accept=["c"])
        await pair.check_equal()


async def test_status_names_the_cause_of_a_lasting_delay(tmp_path, monkeypatch):
    monkeypatch.setattr(progress, "STALLED_MS", 0)
    async with standby_pair(tmp_path) as pair:
        await create(pair.a, "t")
        await pair.check_equal()
        await pair.a.produce("t", 0, make_rows(1))
        shard, _ = pair.b.node(1).shard_access.get_shard_and_chain(pair.b.node(1).topics.get("t").topic_id.bytes, 0)
        with monkeypatch.context() as patch:
            patch.setattr(shard, "may_reuse_offsets", True)
            await pair.carry()
        assert "accepts records once" in (await pair.describe()).topics[0].problem
        await pair.check_equal()
        assert not (await pair.describe()).topics[0].problem


async def test_a_rejoin_keeps_empty_topics_and_drops_the_offsets_that_only_it_has(tmp_path):
    async with standby_pair(tmp_path) as pair:
        a = pair.a
        await create(a, "t")
        await a.produce("t", 0, make_rows(1, 2))
        await pair.check_equal()
        await promote_and_swap(pair)
        await create(a, "empty")
        await commit(a, "g", ("t", 0, 2, ""))
        await pair.start(FollowMode.REJOIN)
        assert [*(await pair.catch_up()).problems] == ["empty"]
        assert await list_commits(a, "g") == []
        assert any("Group 'g' loses its offsets" in line for line in pair.messages.lines)


async def test_an_erasure_returns_to_a_topic_that_had_no_leader_at_the_promotion(tmp_path, monkeypatch):
    read = LocalReader.read

    async def read_without_partitions(reader):
        return dataclasses.replace(await read(reader), partitions={}, obstacle="A shard has no leader.")

    async with standby_pair(tmp_path) as pair:
        await create(pair.a, "t")
        await pair.a.produce("t", 0, make_rows(1, 2))
        await pair.check_equal()
        await pair.a.node(1).erasures.erase("t", b"k1")
        with monkeypatch.context() as patch:
            patch.setattr(LocalReader, "read", read_without_partitions)
            await promote_and_swap(pair)
        await pair.start(FollowMode.REJOIN, discard=["t"])
        await pair.check_equal()
        assert await read_keys(pair.a, "t") == await read_keys(pair.b, "t")
        assert b"k1" not in await read_keys(pair.b, "t")
