"""The primary's groups follow, and never precede their input or their results."""

import asyncio

import pytest
from confluent_kafka import Consumer

from sharding.transactions.coordinator_state import TransactionSlots
from tests.support.standby_pair import get_url, standby_pair
from tests.support.transactions import TransactionalProducer
from timesplit.errors import TimesplitError
from timesplit.standbys import rounds

from .test_roles import fill
from .test_rounds import commit, create, list_commits, make_rows


async def test_deletions_follow_and_offsets_are_clamped_and_local_groups_stay(tmp_path):
    async with standby_pair(tmp_path) as pair:
        a, b = pair.a, pair.b
        await fill(pair, "t")
        await commit(a, "ahead", ("t", 0, 9, ""))
        await commit(a, "gone", ("t", 0, 1, ""))
        await commit(b, "local", ("t", 0, 1, ""))
        await pair.check_equal()
        assert await list_commits(b, "ahead") == [("t", 0, 2, "")]
        assert [row["lag"] for row in (await b.http("GET", "/groups/gone"))["offsets"]] == [1]
        await a.http("DELETE", "/groups/gone")
        await pair.check_equal()
        assert (await list_commits(b, "gone"), await list_commits(b, "local")) == ([], [("t", 0, 1, "")])
        assert [row["group"] for row in (await b.http("GET", "/groups"))["groups"]] == ["ahead", "local"]


async def test_waiting_offsets_do_not_reach_a_new_topic_of_the_same_name(tmp_path, monkeypatch):
    monkeypatch.setattr(rounds, "INEXACT_AFTER_S", 0)
    async with standby_pair(tmp_path) as pair:
        a = pair.a
        out = await create(a, "out")
        await fill(pair, "in", "kept")
        first, second = (TransactionalProducer(a.node(1), name) for name in ("first", "second"))

        async def block(producer):
            await producer.init()
            await producer.write(out, 0, make_rows(1), a.now_ms())
            await a.produce("out", 0, make_rows(2))

        await block(first)
        await commit(a, "g", ("in", 0, 2, ""), ("kept", 0, 2, ""))
        await pair.carry()
        await a.node(1).topic_admin.delete_topic("in")
        await create(a, "in")
        await a.produce("in", 0, make_rows(1, 2, 3))
        await block(second)
        await first.end(is_commit=True)
        await pair.carry()
        await pair.carry()
        assert await list_commits(pair.b, "g") == [("kept", 0, 2, "")]
        assert not (await pair.describe()).is_exact


@pytest.mark.parametrize("protocol", [pytest.param("classic", marks=pytest.mark.evidence), "consumer"])
async def test_a_consumer_that_stays_on_the_former_primary_is_reported(tmp_path, protocol):
    async with standby_pair(tmp_path) as pair:
        a, b = pair.a, pair.b
        await fill(pair, "t")
        settings = {"group.id": "g", "group.protocol": protocol, "enable.auto.commit": False}
        consumer = Consumer({"bootstrap.servers": a.addresses[1][0], "auto.offset.reset": "earliest", **settings})

        def consume():
            message = consumer.poll(60)
            consumer.commit(message, asynchronous=False)

        try:
            consumer.subscribe(["t"])
            await asyncio.to_thread(consume)
            assert "members on the standby: 'g'" in (await pair.run_command("switch", get_url(a))).output
            pair.swap()
            await asyncio.to_thread(consume)
            await pair.check_equal()
            assert [row[2] for nodes in (a, b) for row in await list_commits(nodes, "g")] == [1, 1]
            status = await pair.describe()
            assert (status.is_exact, status.may_lose_results, status.busy_groups) == (False, True, ["g"])
            with pytest.raises(TimesplitError, match="'g' has members"):
                await pair.switch()
            assert not b.node(1).standbys.role.is_standby
        finally:
            await asyncio.to_thread(consumer.close)
        await pair.switch()


async def test_no_offsets_follow_while_a_commit_lacks_some_of_its_markers(tmp_path, monkeypatch):
    monkeypatch.setattr(rounds, "INEXACT_AFTER_S", 0)
    async with standby_pair(tmp_path) as pair:
        await fill(pair, "t")
        await commit(pair.a, "g", ("t", 0, 2, ""))
        with monkeypatch.context() as patches:
            patches.setattr(TransactionSlots, "is_committing", True)
            assert (await pair.carry()).has_round
            assert (await list_commits(pair.b, "g"), (await pair.describe()).is_exact) == ([], False)
        await pair.check_equal()
        assert await list_commits(pair.b, "g") == [("t", 0, 2, "")]
