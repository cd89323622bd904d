"""A standby gets the records, ticks, views, erasures and group offsets of its primary."""

from types import SimpleNamespace

import pytest

from sharding.api.topics import NewTopic
from store.model.events import Record
from tests.support.polling import until_true
from tests.support.range_deletions import delete_range
from tests.support.standby_pair import standby_pair
from tests.support.transactions import TransactionalProducer
from tests.support.view_node import START_MS, SUMS, serve_views
from timesplit.clients.kafka import Commit
from timesplit.standbys import rounds

REAL_TIME = SimpleNamespace(until=lambda is_done: until_true(is_done, what="the request"))
STREAM = {"schema": '{"n":"long"}', "view.enabled": "true"}


def make_rows(*times):
    return [Record(at, START_MS + time, b"k%d" % (time % 5), b'{"n":%d}' % time) for at, time in enumerate(times)]


async def create(nodes, name, partitions=1, configs=None):
    request = NewTopic(name=name, partitions=partitions, configs=configs or {})
    return await nodes.node(1).topic_admin.create_topic(request)


async def commit(nodes, group, *commits):
    assert not await nodes.kafka(lambda kafka: kafka.commit(group, [Commit(*one) for one in commits]))


async def list_commits(nodes, group):
    return sorted(map(tuple, await nodes.kafka(lambda kafka: kafka.fetch_commits(group))))


@pytest.mark.parametrize("sizes", [pytest.param((1, 1), marks=pytest.mark.evidence), (3, 3)], ids=["nodes", "clusters"])
async def test_topics_views_and_offsets_follow(tmp_path, sizes):
    async with standby_pair(tmp_path, sizes) as pair:
        a, b = pair.a, pair.b
        await create(a, "plain", 2)
        stream = await create(a, "s", 3, STREAM)
        for index in range(3):
            await a.produce("s", index, make_rows(*range(index, 30, 3)))
        await a.produce("plain", 1, make_rows(1, 2, 3))
        await a.seal(stream)
        await commit(a, "g", ("plain", 1, 2, f"id {stream.topic_id}"), ("s.__time", 0, 7, ""))
        await pair.check_equal("plain", "s")
        copy_id = b.node(1).topics.get("s").topic_id
        assert await list_commits(b, "g") == [("plain", 1, 2, f"id {copy_id}"), ("s.__time", 0, 7, "")]

        await a.produce("s", 0, make_rows(5, 40))
        await a.node(1).topic_admin.create_partitions("s", 4)
        await a.produce("s", 3, make_rows(41))
        await a.seal(stream)
        await a.node(1).topic_admin.delete_topic("plain")
        await pair.check_equal("s")
        assert b.node(1).topics.find("plain") is None
        assert (await pair.describe()).is_exact


@pytest.mark.parametrize("is_copied_first", [pytest.param(False, marks=pytest.mark.evidence), True])
async def test_hidden_events_keep_their_offsets_in_views(tmp_path, is_copied_first):
    async with standby_pair(tmp_path) as pair:
        a = pair.a
        stream = await create(a, "s", 1, STREAM)
        await a.produce("s", 0, make_rows(*range(20)))
        await a.seal(stream)
        await a.produce("s", 0, make_rows(*range(20, 30)))
        if is_copied_first:
            await pair.check_equal()
        await a.node(1).erasures.erase("s", b"k1")
        await delete_range(a.node(1), "s", START_MS + 12, START_MS + 15)
        await a.at_leader("s", 0, lambda partition: partition.raise_log_start(3))
        await a.seal(stream)
        await pair.check_equal()
        copy_id = pair.b.node(1).topics.get("s").topic_id.bytes
        assert pair.b.node(1).materialized.find_erasure_ms(copy_id, b"k1") is not None


async def test_a_new_copy_counts_an_erased_first_event_below_the_log_start(tmp_path):
    async with standby_pair(tmp_path) as pair:
        a = pair.a
        stream = await create(a, "s", 1, STREAM)
        await a.produce("s", 0, make_rows(*range(20)))
        await a.seal(stream)
        await a.node(1).erasures.erase("s", b"k0")
        topics = a.node(1).time.topics
        topic = topics.get(stream.topic_id.bytes)
        await until_true(lambda: topics.get_history(topic).published[0].version > 1, what="the rewrite of the run")
        await a.at_leader("s", 0, lambda partition: partition.raise_log_start(3))
        await pair.check_equal()


async def test_history_that_only_runs_have_is_copied_in_small_rounds(tmp_path, monkeypatch):
    monkeypatch.setattr(rounds, "ROUND_BYTES", 200)
    async with standby_pair(tmp_path) as pair:
        a = pair.a
        stream = await create(a, "s", 2, STREAM)
        for first in (0, 20, 40):
            await a.produce("s", 0, make_rows(*range(first, first + 20, 2)))
            await a.produce("s", 1, make_rows(*range(first + 1, first + 20, 2)))
            await a.seal(stream)
        await a.apply_retention("s", "retention.ms")
        assert (await a.read_log("s", 2))[0][0] > 0
        await pair.check_equal()


async def test_a_materialized_view_continues_after_a_switch(tmp_path):
    async with (
        standby_pair(tmp_path) as pair,
        serve_views(pair.a.node(1), tmp_path / "a", REAL_TIME) as old,
        serve_views(pair.b.node(1), tmp_path / "b", REAL_TIME) as new,
    ):
        await old.create_source()
        await old.define(SUMS)
        await old.write((100, 1), (1_100, 2))
        await old.close_before(1_000)
        await old.catch_up()
        await pair.check_equal()
        await pair.switch()
        await new.write((1_200, 5))
        await new.close_before(2_000)
        await new.catch_up()
        await pair.check_equal()
        assert await old.rows() == await new.rows() == [(0, 1), (1_000, 7)]


async def test_offsets_wait_for_the_results_behind_an_open_transaction(tmp_path, monkeypatch):
    async with standby_pair(tmp_path) as pair:
        a, b = pair.a, pair.b
        await create(a, "in")
        out = await create(a, "out")
        await a.produce("in", 0, make_rows(1, 2))
        await pair.check_equal()
        slow = TransactionalProducer(a.node(1), "slow")
        await slow.init()
        await slow.write(out, 0, make_rows(7), a.now_ms())
        await a.produce("out", 0, make_rows(1, 2))
        await commit(a, "g", ("in", 0, 2, ""))
        refused = await pair.carry()
        assert (refused.has_round, (await pair.describe()).is_exact) == (False, True)
        assert "an open transaction precedes" in refused.obstacle

        monkeypatch.setattr(rounds, "INEXACT_AFTER_S", 0)
        assert (await pair.carry()).has_round
        assert (await list_commits(b, "g"), (await pair.describe()).is_exact) == ([], False)
        await slow.end(is_commit=False)
        await pair.check_equal("in")
        assert (await list_commits(b, "g"), (await pair.describe()).is_exact) == ([("in", 0, 2, "")], True)
        assert [row.offset for row in (await b.read_log("out", 1))[0][2]] == [1, 2]
