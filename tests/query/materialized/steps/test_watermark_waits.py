"""With `'lookup.wait' = 'watermark'`, a step ends where the view's lookup tables are complete in event time."""

import asyncio
import re
import shlex
from contextlib import AsyncExitStack
from types import SimpleNamespace

import pytest

from query.materialized.steps.runner import POLL_S, POLLS_MAX
from query.materialized.steps.step import Step
from sharding.access.interfaces import Operation
from sharding.api.topics import NewTopic
from sharding.errors import InvalidConfigError
from sharding.services.lookup_watermarks import TABLE_BEHIND_MS
from store.errors import InvalidQueryError
from store.model.events import TIMESTAMP_MS_MAX
from store.model.schema import Schema
from tests.query.materialized.test_service import ADMIN, ANN
from tests.sharding.access.samples import acl
from tests.support.polling import until_true
from tests.support.spread_cluster import spread_cluster
from tests.support.view_node import ATTRIBUTES, START_MS, serve_views, view_node

from .test_lookup_waits import JOINED, RATES, Mirror, list_faults, read_reason, read_values

pytestmark = pytest.mark.virtual_time

WAITING = "{} WITH ('lookup.wait' = 'watermark')"
FAR_MS = 2 * TABLE_BEHIND_MS


async def join(one, source="t", table="z", name="v"):
    return await one.define(JOINED.format(source, table), WAITING.format(name))


async def advance(one, topic, end_ms, *events):
    """An event is a time, a key and a value."""
    if events:
        await one.write(*((ms, {"s": key, "n": n}) for ms, key, n in events), topic=topic)
    await one.close_before(end_ms, topic)


async def read_end_ms(one, name="v"):
    return (await one.position(name)).complete_before_ms - START_MS


def find_command(reason, word):
    [command] = (command for command in re.findall("`timesplit ([^`]+)`", reason) if word in command)
    return shlex.split(command)


async def run_alter(one, reason, setting):
    _, _, topic, _, assignment = find_command(reason, setting)
    await one.node.topic_admin.set_topic_configs(topic, dict([assignment.split("=")]))


async def test_an_event_waits_for_its_partner_and_only_a_long_wait_is_a_warning(tmp_path):
    async with view_node(tmp_path) as one:
        await one.create_source("z")
        await advance(one, "z", 1_000, (100, "a", 1))
        assert await join(one) == []
        await advance(one, "t", 5_000, (500, "a", 0), (2_500, "b", 0))
        await one.catch_up()
        assert (await one.rows(), await read_end_ms(one)) == ([(500, 1)], 1_000)
        assert "'z'" in await read_reason(one)
        assert await list_faults(one, "FROM v") == await list_faults(one, 'FROM "v.__current"') == []

        await advance(one, "t", FAR_MS)
        await one.catch_up()
        assert await list_faults(one, "FROM v") == await list_faults(one, 'FROM "v.__current"') == ["catching_up"]

        # Neither a late event nor a refresh of the written time needs more of the table.
        await one.write((600, 0))
        assert await one.list_warnings("v.__current", 0, 1_000) == []
        await one.catch_up()
        assert await one.rows() == [(500, 1), (600, 1)]
        await one.write((200, 3), topic="z")
        await one.refresh(0, FAR_MS)
        assert await one.query("SELECT n FROM v") == [(3,), (3,)]

        await advance(one, "z", 2 * FAR_MS, (2_000, "b", 2))
        await one.catch_up()
        assert (await read_values(one), await read_end_ms(one)) == ([3, 3, 2], FAR_MS)
        assert (await list_faults(one, "FROM v"), "'z'" in await read_reason(one)) == ([], False)


async def test_the_slowest_table_is_the_limit_and_its_name_needs_an_acl(tmp_path):
    async with view_node(tmp_path) as one:
        for table, end_ms in ("y", 3_000), ("z", 2_000):
            await one.create_source(table)
            await advance(one, table, end_ms, (0, "a", 1))
        await one.define(
            JOINED.format("t", "y").replace("z", "y") + ' JOIN "z.__latest" USING (s)', WAITING.format("v")
        )
        await advance(one, "t", 9_000, (500, "a", 0))
        await one.catch_up()
        assert (await read_end_ms(one), "'z'" in await read_reason(one)) == (2_000, True)
        await advance(one, "z", 8_000)
        await one.catch_up()
        assert (await read_end_ms(one), "'y'" in await read_reason(one)) == (3_000, True)

        await one.node.access.add_acls([ADMIN, *(acl("User:ann", Operation.READ, name) for name in "vt")])
        reason = await read_reason(one, requester=ANN)
        assert ("lookup table" in reason, "'y'" in reason) == (True, False)


async def test_a_table_of_windows_holds_the_view_for_its_open_window_without_a_warning(tmp_path):
    async with view_node(tmp_path) as one:
        hour_ms = 3_600_000
        await one.create_source("q")
        await one.define(RATES.format("q").replace("1 second", "1 hour"), "z")
        await join(one)
        await advance(one, "q", 2 * hour_ms - 1, (100, "a", 1), (hour_ms, "b", 2))
        await advance(one, "t", 2 * hour_ms - 1, (500, "a", 0), (hour_ms + 500, "b", 0))
        for name in "zv":
            await one.catch_up(name)
        assert (await read_values(one), await read_end_ms(one), await list_faults(one, "FROM v")) == ([1], hour_ms, [])
        assert "'z'" in await read_reason(one)
        await advance(one, "q", 2 * hour_ms)
        for name in "zv":
            await one.catch_up(name)
        assert await read_values(one) == [1, 2]


async def test_a_row_of_a_source_of_windows_waits_for_its_whole_window(tmp_path):
    async with view_node(tmp_path) as one:
        await one.create_source("z")
        await one.define(RATES.format("t"), "w")
        await join(one, "w")
        await advance(one, "t", 3_000, (1_900, "a", 0))
        await advance(one, "z", 1_500)
        for name in "wv":
            await one.catch_up(name)
        assert (await read_end_ms(one), "'z'" in await read_reason(one)) == (1_000, True)
        await advance(one, "z", 2_000, (1_800, "a", 1))
        await one.catch_up()
        assert await one.rows() == [(1_000, 1)]


async def test_a_view_advances_as_far_as_a_table_that_waits_itself(tmp_path):
    async with view_node(tmp_path) as one:
        for topic in "pq":
            await one.create_source(topic)
        await one.define('SELECT p._ts, p._key, s, q.n FROM p JOIN "q.__latest" q USING (s)', WAITING.format("z"))
        await join(one)
        await advance(one, "t", FAR_MS, (300, "a", 0), (2_300, "b", 0))
        await advance(one, "p", FAR_MS, (200, "a", 0), (2_200, "b", 0))
        await advance(one, "q", 1_000, (100, "a", 1))
        for name in "zv":
            await one.catch_up(name)
        assert (await read_values(one), (await one.position()).is_catching_up) == ([1], True)
        assert ("'z'" in await read_reason(one), "'q'" in await read_reason(one, "z")) == (True, True)
        await advance(one, "q", FAR_MS, (2_100, "b", 2))
        for name in "zv":
            await one.catch_up(name)
        assert (await read_values(one), (await one.position()).is_catching_up) == ([1, 2], False)


async def test_a_mirrored_table_must_have_caught_up_and_have_passed_the_event(tmp_path):
    async with view_node(tmp_path) as one:
        table = await Mirror(one, "z").create()
        await join(one)
        await table.load("a", 1)
        now_ms = one.node.now_ms() - START_MS
        await advance(one, "t", now_ms + 1, (now_ms, "a", 0))
        await one.catch_up()
        assert await one.rows() == []
        await table.close()
        await one.catch_up()
        assert await read_values(one) == [1]

        one.time.clock.advance(FAR_MS)
        await advance(one, "t", one.node.now_ms() - START_MS)
        assert "timesplit mirror run" in await read_reason(one)


async def test_the_option_lasts_until_it_is_replaced_and_then_also_holds_written_time(tmp_path):
    async with view_node(tmp_path) as one:
        await one.create_source("z")
        await advance(one, "z", 1_000, (100, "a", 1))
        await one.define(query := JOINED.format("t", "z"))
        await advance(one, "t", 5_000, (2_500, "b", 0))
        await one.catch_up()
        assert (await one.rows(), await read_end_ms(one)) == ([], 5_000)

        await join(one)
        await one.define(query)
        await one.write((2_600, {"s": "b"}))
        await one.catch_up()
        with pytest.raises(InvalidQueryError, match="'z'"):
            await one.refresh(0, 5_000)
        await advance(one, "z", 5_000, (2_000, "b", 2))
        await one.catch_up()
        assert await one.rows() == [(2_600, 2)]
        await one.refresh(0, 5_000)
        assert await one.rows() == [(2_500, 2), (2_600, 2)]

        await one.define(query, "v WITH ('lookup.wait' = 'auto')")
        await advance(one, "t", 9_000)
        await one.catch_up()
        assert await read_end_ms(one) == 9_000


async def test_a_wait_that_could_never_end_is_rejected_with_a_remedy(tmp_path):
    async with view_node(tmp_path) as one:
        await one.create_source("c", configs={"cleanup.policy": "compact"})
        await one.define("SELECT _ts, s, n FROM t")
        await one.define(RATES.format("v"), "z")
        for table, cause in ("c", "compacted"), ("z", "computed from this view"):
            query = f'SELECT t._ts, s, z.n FROM t LEFT JOIN "{table}.__latest" z USING (s)'
            with pytest.raises(InvalidConfigError, match=f"'{table}'.*{cause}") as caught:
                await one.define(query, WAITING.format("v"))
            await one.define(query, "v " + re.search(r"WITH \(.*\)", str(caught.value))[0])


async def test_the_commands_for_an_empty_and_a_quiet_table_let_the_view_advance(tmp_path):
    async with view_node(tmp_path) as one:
        await one.create_source("z")
        await one.define(JOINED.format("t", "z").replace("JOIN", "LEFT JOIN"), WAITING.format("v"))

        async def write_now():
            one.time.clock.advance(1_000)
            now_ms = one.node.now_ms() - START_MS
            await advance(one, "t", now_ms + 1, (now_ms, "a", 0))
            one.time.clock.advance(3_000)
            await one.catch_up()

        await write_now()
        await run_alter(one, await read_reason(one), "lateness.ms")
        assert (await one.rows(), await list_faults(one, "FROM v")) == ([], ["catching_up"])
        table = one.node.streams.get(find_command(await read_reason(one), "--seal")[-1])
        await one.wait(table.seal(at_least_ms=one.node.now_ms()))
        await write_now()
        assert await read_values(one) == [None]

        await run_alter(one, await read_reason(one), "idle.advance.ms")
        for _ in range(140):  # A silence counts only while both clocks run at the same speed.
            one.time.clock.advance(500)
            await asyncio.sleep(0.5)
        await one.catch_up()
        assert await read_values(one) == [None, None]


async def test_a_waiting_view_rests_until_the_watermark_of_its_table_moves(tmp_path, monkeypatch):
    async with view_node(tmp_path) as one:
        await one.create_source("z")
        await advance(one, "z", 1_000, (100, "a", 1))
        await advance(one, "t", 5_000, (2_500, "a", 0))
        await join(one)
        one.views.scheduler.start()
        await asyncio.sleep(POLL_S)

        steps = []
        run = Step.run
        monkeypatch.setattr(Step, "run", lambda step: steps.append(step) or run(step))
        await asyncio.sleep(POLLS_MAX * POLL_S + 1)
        assert (len(steps), await one.rows()) == (1, [])

        await advance(one, "z", 3_000)
        await asyncio.sleep(POLL_S / 5)
        assert await one.rows() == [(2_500, 1)]

        await one.write((600, 0))
        await advance(one, "t", FAR_MS)
        await asyncio.sleep(POLL_S + 1)
        assert (await read_values(one), await list_faults(one, "FROM v")) == ([1, 1], ["catching_up"])


async def test_a_view_follows_a_table_on_another_node(tmp_path):
    time = SimpleNamespace(until=lambda is_done: until_true(is_done, what="the request"))
    async with spread_cluster(tmp_path, 2) as nodes, AsyncExitStack() as stack:
        served = {at: await stack.enter_async_context(serve_views(nodes.node(at), tmp_path, time)) for at in (1, 2)}
        await served[1].create_source(partitions=1)
        await served[1].define("SELECT _ts, n FROM t")
        one, source = [served[(await nodes.wait_for_leader(name)).node.node_id] for name in "vt"]
        other = served[3 - one.node.node_id]
        configs = {"lateness.ms": str(TIMESTAMP_MS_MAX)}
        table = NewTopic(name="z", replicas=[(other.node.node_id,)], configs=configs, schema=Schema.of(ATTRIBUTES))
        await other.node.topic_admin.create_topic(table)
        await join(one)
        await advance(source, "t", 5_000, (500, "a", 0), (2_500, "b", 0))
        one.views.scheduler.start()
        for end_ms, key, expected in (1_000, "a", [1]), (3_000, "b", [1, 2]):
            await asyncio.sleep(2 * POLL_S)
            assert ("'z'" in await read_reason(one), "'z'" in await read_reason(other)) == (True, True)
            await advance(other, "z", end_ms, (end_ms - 900, key, len(expected)))
            await asyncio.sleep(POLL_S / 5)
            assert await read_values(one) == expected
