"""A standby follows topics that change their kind, shape or settings, and that lose records."""

import pytest

from store.model.events import Record
from tests.support.standby_history import (
    STREAM,
    check_compared,
    create,
    expire,
    get_local,
    history_pair,
    list_events,
    make_rows,
    write_split,
)
from tests.support.view_node import START_MS
from timesplit.standbys import rounds

PLAIN = dict.fromkeys(STREAM)


async def delete_records(nodes, name, index, end):
    await nodes.at_leader(name, index, lambda partition: partition.raise_log_start(end))


async def erase(nodes, name, key):
    await nodes.node(1).erasures.erase(name, key)
    chains = nodes[1].services.topics.find_local_chains(get_local(nodes, name).topic).values()
    await nodes.until(lambda: not any(chain.erasures for chain in chains), limit_s=30, what="the erasure")


@pytest.mark.parametrize("removal", ["retention", "deletion", "erasure"])
@pytest.mark.parametrize("is_followed", [False, pytest.param(True, marks=pytest.mark.evidence)])
async def test_a_plain_topic_becomes_a_stream(tmp_path, removal, is_followed):
    async with history_pair(tmp_path) as pair:
        a = pair.a
        await create(a, "t", 2)
        await a.produce("t", 0, make_rows(*range(10)))
        await pair.check_equal()
        if removal == "retention":
            await a.apply_retention("t", "retention.ms")
            pair.b.skipped_ms = a.skipped_ms
        elif removal == "deletion":
            await delete_records(a, "t", 0, 4)
        else:
            await erase(a, "t", b"k1")
        await a.produce("t", 1, make_rows(*range(10)))
        if is_followed:
            await pair.check_equal()
        await a.configure("t", STREAM)
        await write_split(a, "t", 5)
        await check_compared(pair, "t")


async def test_an_erasure_after_the_change_to_a_stream_keeps_its_offsets_in_views(tmp_path):
    async with history_pair(tmp_path) as pair:
        a = pair.a
        await create(a, "t")
        await a.produce("t", 0, make_rows(*range(10)))
        await pair.check_equal()
        await a.configure("t", STREAM)
        await write_split(a, "t", 10)
        await erase(a, "t", b"k1")
        await check_compared(pair, "t")


@pytest.mark.evidence
async def test_a_stream_becomes_plain_and_a_stream_again(tmp_path):
    async with history_pair(tmp_path) as pair:
        a = pair.a
        await create(a, "t", 2, STREAM)
        await write_split(a, "t", 0)
        await a.configure("t", PLAIN)
        await a.produce("t", 0, make_rows(3, 20))
        await pair.check_equal()
        await a.configure("t", STREAM | {"schema": '{"n":"double","m":"string"}'})
        await write_split(a, "t", 15)
        await check_compared(pair, "t")


@pytest.mark.parametrize("is_copied_first", [pytest.param(False, marks=pytest.mark.evidence), True])
async def test_partitions_are_added_during_a_backlog(tmp_path, monkeypatch, is_copied_first):
    async with history_pair(tmp_path) as pair:
        monkeypatch.setattr(rounds, "ROUND_BYTES", 1_000)
        a = pair.a
        await create(a, "s", 1, STREAM)
        await write_split(a, "s", 0)
        if is_copied_first:
            await pair.check_equal()
        for count in (2, 4):
            await write_split(a, "s", 100 * count)
            await a.node(1).topic_admin.create_partitions("s", count)
            await write_split(a, "s", 100 * count + 5)
        await pair.carry()
        await a.node(1).topic_admin.create_partitions("s", 5)
        await pair.carry()
        await write_split(a, "s", 1_000)
        await check_compared(pair, "s")


async def test_a_copy_begins_after_expired_history_and_stops_behind_it(tmp_path):
    async with history_pair(tmp_path) as pair:
        a, b = pair.a, pair.b

        async def write_and_expire(first):
            await write_split(a, "s", first)
            await write_split(a, "s", first + 5)
            await a.apply_retention("s", "retention.ms")
            await a.apply_retention("s", "history.retention.ms")
            b.skipped_ms = a.skipped_ms

        await create(a, "s", 2, STREAM)
        await write_and_expire(0)
        await a.backup("s")
        await a.restore("s", "restored")
        await check_compared(pair, "s")
        await check_compared(pair, "restored")
        await write_and_expire(100)
        await check_compared(pair, "s")


@pytest.mark.evidence
async def test_settings_of_event_time_are_followed_and_not_applied_twice(tmp_path):
    async with history_pair(tmp_path) as pair:
        a = pair.a
        settings = {
            "side": {"late.policy": "side"},
            "reject": {"late.policy": "reject"},
            "path": {"event.time.path": "n"},
            "unique": {"deduplicate.ms": "60000"},
            "idle": {"idle.advance.ms": "100", "idle.ms": "100", "lateness.ms": "0"},
            "appended": {"message.timestamp.type": "LogAppendTime"},
        }
        for name, configs in settings.items():
            await create(a, name, 1, STREAM | configs)
            await write_split(a, name, 0)
            await write_split(a, name, 10 if name == "reject" else 5)
        await a.configure("side", {"late.policy": "reject"})
        await a.configure("idle", {"idle.advance.ms": None})
        for name in settings:
            await check_compared(pair, name)
            assert pair.b.node(1).topics.get(name).configs == a.node(1).topics.get(name).configs


async def test_deleted_records_are_followed_and_expired_ones_need_consent(tmp_path):
    async with history_pair(tmp_path) as pair:
        a, b = pair.a, pair.b
        for name in ("deleted", "expired", "recreated"):
            await create(a, name)
            await a.produce(name, 0, make_rows(1, 2))
        await pair.check_equal()
        await a.node(1).topic_admin.delete_topic("recreated")
        await create(a, "recreated", 2)
        for name in ("deleted", "expired", "recreated"):
            await a.produce(name, 0, make_rows(3, 4, 5))
        await delete_records(a, "deleted", 0, 4)
        await a.apply_retention("expired", "retention.ms")
        b.skipped_ms = a.skipped_ms
        await pair.check_equal()
        skips = {topic.name: topic.skipped for topic in (await pair.describe()).topics if topic.skipped}
        assert [*skips] == ["expired"]
        assert "offsets 2 to 4 of partition 0" in skips["expired"]


async def test_a_shorter_default_retention_on_the_standby_deletes_nothing(tmp_path):
    async with history_pair(tmp_path, b={"server": {"retention_ms": 1_000}}) as pair:
        await create(pair.a, "p")
        await pair.a.produce("p", 0, make_rows(1, 2))
        await pair.check_equal()
        await pair.switch()
        pair.a.skipped_ms = pair.b.skipped_ms = 120_000
        await expire(pair.b)
        assert len((await pair.b.read_log("p", 1))[0][2]) == 2


@pytest.mark.parametrize(
    "schema", [pytest.param({}, marks=pytest.mark.evidence), {"schema": '{"n":"long"}'}], ids=["plain", "schema"]
)
async def test_each_side_compacts_and_missed_tombstones_stop_the_copy(tmp_path, schema):
    async with history_pair(tmp_path) as pair:
        a, b = pair.a, pair.b

        async def compact():
            for nodes in (a, b):
                await nodes.compact()

        configs = {"cleanup.policy": "compact", "delete.retention.ms": "1000", "max.compaction.lag.ms": "1"}
        await create(a, "c", 1, configs | schema)
        await a.produce("c", 0, make_rows(*range(20)))
        await pair.check_equal()
        await compact()
        await pair.check_equal()
        assert len((await b.read_log("c", 1))[0][2]) == 5

        await a.produce("c", 0, [Record(0, START_MS, b"k1", None)])
        for _ in range(2):
            await a.produce("c", 0, make_rows(20))
            await compact()
        assert (await pair.catch_up()).problems["c"].is_loss
        await pair.start(accept=["c"])
        await pair.check_equal()
        assert b"k1" not in [row.key for row in (await b.read_log("c", 1))[0][2]]


async def test_a_stream_whose_uncopied_split_was_dropped_is_copied_again_with_its_own_settings(tmp_path):
    async with history_pair(tmp_path) as pair:
        a = pair.a
        await create(a, "s", 1, STREAM)
        await write_split(a, "s", 0)
        await pair.check_equal()
        await pair.b.configure("s", {"min.insync.replicas": "1"})
        for first in (10, 20):
            await write_split(a, "s", first)
        await delete_records(a, "s", 0, 20)
        await expire(a)
        await pair.catch_up()
        assert "DeleteRecords" in (await pair.describe()).topics[0].skipped
        assert pair.b.node(1).topics.get("s").configs["min.insync.replicas"] == "1"

        await write_split(a, "s", 30)
        await check_compared(pair, "s")
        assert len(await list_events(pair.b, "s")) == 20
