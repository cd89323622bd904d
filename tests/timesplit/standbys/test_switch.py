"""A switch can be repeated or cancelled after any step, and fails before its fence if it can know why."""

import asyncio
from contextlib import suppress

import pytest

from sharding.api.mirrors import MirrorRequest
from sharding.api.standbys import FollowMode, PromotionMode
from sharding.errors import ProducerFencedError, StandbyError
from tests.support.polling import until_true
from tests.support.standby_faults import CrashError, crash_switch, fail_once, make_switch, run_in_background
from tests.support.standby_pair import Messages, connect, get_url, standby_pair
from tests.support.transactions import TransactionalProducer
from timesplit.clients import retry
from timesplit.clients.http_api import ProblemError
from timesplit.clients.node_client import ClientError, RetriableError
from timesplit.errors import TimesplitError
from timesplit.standbys import following, rounds, switching

from .test_roles import fill
from .test_rounds import create, make_rows


@pytest.fixture(autouse=True)
def short_pauses(monkeypatch):
    for name in ("BUSY_PAUSE_S", "IDLE_PAUSE_S", "RETRY_PAUSE_S"):
        monkeypatch.setattr(following, name, 0.02)
    monkeypatch.setattr(rounds, "SWITCH_INEXACT_AFTER_S", 0)
    monkeypatch.setattr(switching, "RETRY_PAUSE_S", 0.02)
    monkeypatch.setattr(retry, "PAUSE_S", 0.01)


def get_role(nodes):
    return nodes.running[0].node.standbys.role


def name_step(nodes, path):
    return f"{nodes.node(1).cluster_id} /standby/{path}"


async def count_records(nodes):
    return len((await nodes.read_log("t", 1))[0][2])


async def check_swapped_commands_change_no_role(pair):
    roles = get_role(pair.a).standby_of, get_role(pair.b).standby_of
    for words in (["run", "--once"], ["run", "--once", "--rejoin"], ["switch"], ["switch", "--cancel"]):
        with suppress(TimesplitError):
            result = await pair.run_command(*words, get_url(pair.standby), http=pair.primary)
            # These are the addresses of the previous switch.
            assert "has taken over already" in result.output
    assert (get_role(pair.a).standby_of, get_role(pair.b).standby_of) == roles


async def test_a_switch_is_repeated_after_a_crash_at_each_step(tmp_path):
    async with standby_pair(tmp_path) as pair:
        await fill(pair, "t")
        steps = [(1, "follow"), (0, "reads"), (0, "follow"), (1, "promote"), (1, "reads")]
        for number, (side, path) in enumerate(steps):
            await pair.primary.produce("t", 0, make_rows(number))
            await crash_switch(pair, name_step((pair.primary, pair.standby)[side], path))
            assert get_role(pair.a).is_standby or get_role(pair.b).is_standby
            if get_role(pair.standby).is_standby:
                await check_swapped_commands_change_no_role(pair)
            else:
                with pytest.raises(TimesplitError, match="nothing to cancel"):
                    await pair.run_command("switch", "--cancel", get_url(pair.primary))
            assert (await pair.run_command("switch", get_url(pair.primary))).return_value == 0
            pair.swap()
            assert (await count_records(pair.primary), (await pair.describe()).is_exact) == (3 + number, True)


async def test_lost_responses_change_no_outcome(tmp_path):
    async with standby_pair(tmp_path) as pair:
        await fill(pair, "t")
        seen = set()

        def lose_each_once(step):
            if step not in seen:
                seen.add(step)
                raise RetriableError("The response was lost.")

        await crash_switch(pair, "a /standby/follow")
        await asyncio.to_thread(make_switch(pair, lose_each_once).cancel)
        await pair.a.produce("t", 0, make_rows(3))
        seen.clear()
        report = await asyncio.to_thread(make_switch(pair, lose_each_once).run)
        assert (report.is_exact, get_role(pair.b).is_standby, await count_records(pair.b)) == (True, False, 3)


async def test_a_cancellation_and_a_switch_never_both_open_a_cluster(tmp_path):
    async with standby_pair(tmp_path) as pair:
        await fill(pair, "t")
        await crash_switch(pair, "a /standby/follow")

        def switch_meanwhile(step):
            if step == "b /standby/follow":
                with suppress(CrashError):
                    make_switch(pair, fail_once("b /standby/promote", CrashError())).run()

        with pytest.raises(TimesplitError, match="taken over"):
            await asyncio.to_thread(make_switch(pair, switch_meanwhile).cancel)
        assert (get_role(pair.a).is_standby, get_role(pair.b).is_standby) == (True, False)


async def test_the_fence_aborts_the_transaction_of_a_producer_that_has_exited(tmp_path, caplog):
    async with standby_pair(tmp_path) as pair:
        await fill(pair, "t")
        producer = TransactionalProducer(pair.a.node(1), "gone")
        await producer.init(timeout_ms=900_000)
        await producer.write(pair.a.node(1).topics.get("t"), 0, make_rows(3), pair.a.now_ms())
        await pair.switch()
        assert await count_records(pair.b) == 2
        assert "timesplit standby" in caplog.text


async def test_a_switch_succeeds_while_transactions_always_overlap(tmp_path):
    async with standby_pair(tmp_path) as pair:
        a = pair.a
        topic = await create(a, "t")
        await pair.check_equal()
        producers = [TransactionalProducer(a.node(1), name) for name in ("first", "second")]
        for producer in producers:
            await producer.init()
        await producers[0].write(topic, 0, make_rows(0), a.now_ms())
        await a.produce("t", 0, make_rows(0))
        switch, count = asyncio.create_task(pair.switch()), 1
        with suppress(StandbyError, ProducerFencedError):
            while not switch.done():
                await producers[1].write(topic, 0, make_rows(count), a.now_ms())
                producers.reverse()
                await producers[1].end(is_commit=True)
                count += 1
        await switch
        assert await count_records(pair.b) == count


async def test_a_restore_or_a_kafka_mirror_prevents_the_fence(tmp_path):
    async with standby_pair(tmp_path) as pair:
        await fill(pair, "t")
        await create(pair.a, "restored", 1, {"restoring": "true"})
        with pytest.raises(TimesplitError, match="'restored' is being restored"):
            await pair.switch()
        status = await pair.run_command("status")
        assert (status.return_value, "'restored' does not exist here" in status.output) == (1, True)
        await pair.a.node(1).topic_admin.delete_topic("restored")

        await pair.a.node(1).mirrors.follow("m", MirrorRequest("kafka", "id", [0], {}))
        with pytest.raises(TimesplitError, match="'m' mirrors Kafka"):
            await pair.switch()
        # The fence checks that again, because a mirror may start after the last round.
        standby = await asyncio.to_thread(connect(pair.b).describe_role)
        with pytest.raises(TimesplitError, match="'m' mirrors Kafka"):
            await asyncio.to_thread(connect(pair.a).follow, standby, FollowMode.SWITCH)
        assert not get_role(pair.a).is_standby
        assert "mirrored Kafka" in (await pair.run_command("promote")).output


async def test_a_node_that_is_down_prevents_the_fence(tmp_path):
    async with standby_pair(tmp_path, (3, 1)) as pair:
        await pair.check_equal()
        await pair.a.crash(3)
        await until_true(lambda: 3 not in pair.a.node(1).shard_access.rpc.list_peers(), what="the lost link")
        with pytest.raises(TimesplitError, match="node 3"):
            await pair.switch()
        assert not get_role(pair.a).is_standby


@pytest.mark.parametrize(("step", "forced"), [("a /standby/follow", "ab"), ("b /standby/promote", "a")])
async def test_either_cluster_can_be_promoted_in_the_middle_of_a_switch(tmp_path, step, forced):
    async with standby_pair(tmp_path) as pair:
        await fill(pair, "t")
        await crash_switch(pair, step)
        for name in forced:
            await asyncio.to_thread(connect(getattr(pair, name)).promote, PromotionMode.FORCE)
        ids = [nodes.node(1).producer_ids.allocate_producer_id() for nodes in (pair.a, pair.b)]
        assert abs(ids[0] - ids[1]) > 1 << 32
        with pytest.raises(TimesplitError, match="has been promoted"):
            await pair.run_command("run", "--once", "--rejoin", get_url(pair.b), http=pair.a)
        await pair.a.produce("t", 0, make_rows(3))
        await pair.start(FollowMode.REJOIN)
        await pair.check_equal()


async def test_a_standby_that_is_promoted_behind_the_fence_lists_what_it_lacks(tmp_path):
    async with standby_pair(tmp_path) as pair:
        await fill(pair, "t")
        await pair.a.produce("t", 0, make_rows(3))
        standby = await asyncio.to_thread(connect(pair.b).describe_role)
        await asyncio.to_thread(connect(pair.a).follow, standby, FollowMode.SWITCH)
        await pair.run_command("promote", "--force")
        result = await pair.run_command("switch", get_url(pair.a))
        assert (result.return_value, await count_records(pair.a)) == (1, 3)
        assert "offset 2" in result.output


async def test_a_run_outlasts_server_errors_and_a_failed_switch_and_ends_with_a_promotion(tmp_path, monkeypatch):
    async with standby_pair(tmp_path) as pair:
        await fill(pair, "t")
        messages, failing = Messages(), {"a /standby/reads", "b /standby/writes"}

        def fail(step):
            if step in failing:
                failing.remove(step)
                raise ClientError("Internal error.") from ProblemError(500, b"")

        async def until_told(text):
            await until_true(lambda: run.done() or text in "".join(messages.lines), what=text)
            assert not run.done(), run.result()

        async with run_in_background(pair, messages, fail) as run:
            await until_true(lambda: run.done() or not failing, what="the errors")
            failing |= {"a /standby/role", "b /standby/role", "b /standby/follow"}
            await crash_switch(pair, "a /standby/follow")
            monkeypatch.setattr(following, "ABANDONED_S", 0)
            await until_told("is unfinished")
            await asyncio.to_thread(make_switch(pair).cancel)
            await until_told("continues the copy")
            monkeypatch.setattr(following, "ABANDONED_S", 3_600)

            await pair.a.produce("t", 0, make_rows(3))
            await until_true(lambda: run.done() or len(pair.b[1].records("t")) == 3, what="the copy")
            await pair.switch()
            await run
            assert "has been promoted" in messages.lines[-1]
