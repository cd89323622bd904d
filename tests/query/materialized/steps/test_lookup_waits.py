"""A step waits for a lookup table that is known to be behind, says so, and continues by itself."""

import asyncio
import json
import re

import pytest

from query.materialized.errors import BlockedError
from query.materialized.steps.mirror_delays import SETTLE_S
from query.materialized.steps.positions import block
from sharding.access.interfaces import Operation
from sharding.api.mirrors import MIRROR_BEHIND_MS, MirrorLoad, MirrorMark, MirrorRequest
from sharding.errors import InvalidConfigError
from sharding.topics.configs import schema_configs
from store.model.events import Record
from store.model.schema import Schema
from store.records.batches import encode_batch
from tests.query.materialized.test_service import ADMIN, ANN
from tests.sharding.access.samples import acl
from tests.support.view_node import ATTRIBUTES, START_MS, view_node

pytestmark = pytest.mark.virtual_time

JOINED = 'SELECT s._ts, z.n FROM {} s JOIN "{}.__latest" z USING (s)'
RATES = "SELECT time_bucket(INTERVAL 1 second, _ts) AS began, s AS _key, s, last(n) AS n FROM {} GROUP BY ALL"


async def read_reason(one, name="v", requester=None):
    text = f"SELECT state, waiting_for FROM information_schema.materialized_views WHERE name = '{name}'"
    [(state, reason)] = await one.query(text, requester)
    assert state == "running"
    return reason


async def list_faults(one, text):
    found = await one.sql.query(text, (), None)
    await found.batches.aclose()
    return sorted({warning.problem for warning in found.meta.warnings if warning.affects_result})


async def mark_blocked(one, name):
    definition = one.node.materialized.list_definitions()[name]
    writer = one.node.materialized.open_step(one.node.topics.get(name).topic_id.bytes, definition)
    await writer.commit((), block(writer.position))


async def create_rates(one):
    """The table `z` builds on `y`, and that on the topic `q`."""
    await one.create_source("q")
    await one.write((100, 1), topic="q")
    await one.close_before(1_000, "q")
    await one.define("SELECT _ts, s, n FROM q", "y")
    await one.define(RATES.format("y"), "z")
    await one.define(JOINED.format("t", "z"))


async def test_a_view_waits_for_the_backfill_of_its_table_but_not_for_open_windows(tmp_path):
    async with view_node(tmp_path) as one:
        await create_rates(one)
        await one.write((5_000, 0))
        await one.close_before(6_000)
        for name in "yz":
            await one.catch_up()
            assert await one.rows() == []
            assert f"{name!r}" in await read_reason(one)
            await one.catch_up(name)
        await one.write((1_100, 2), topic="q")
        await one.catch_up()
        assert (await one.rows(), await list_faults(one, "FROM v")) == ([(5_000, 1)], [])


async def test_a_view_waits_while_a_view_behind_its_table_is_blocked(tmp_path):
    async with view_node(tmp_path) as one:
        await create_rates(one)
        await one.close_before(1_000)
        for name in "yzv":
            await one.catch_up(name)
        await mark_blocked(one, "y")
        await one.write((1_100, 2), topic="q")
        await one.close_before(2_000, "q")
        await one.write((500, 0), (5_000, 0))
        await one.close_before(6_000)
        await one.catch_up()
        assert (await one.rows(), await list_faults(one, "FROM v")) == ([], ["catching_up"])
        assert re.search("'z'.*'y'.*Repair", await read_reason(one))
        assert await one.query('SELECT n FROM "v.__current"') == [(1,), (1,)]
        assert await list_faults(one, 'FROM "v.__current"') == ["catching_up"]
        with pytest.raises(BlockedError):
            await one.catch_up("z")

        await one.node.access.add_acls([ADMIN, *(acl("User:ann", Operation.READ, name) for name in "vtz")])
        assert "'y'" not in await read_reason(one, requester=ANN)


async def test_a_waiting_view_continues_by_itself_after_all_views_behind_its_table(tmp_path):
    async with view_node(tmp_path) as one:
        await one.create_source("q")
        await one.write((100, 1), (1_100, 0), (2_100, 5), topic="q")
        await one.close_before(3_000, "q")
        await one.define("SELECT _ts, s, if(n = 0, 'x', n::TEXT)::BIGINT AS n FROM q", "y")
        await one.define(RATES.format("y"), "z")
        await one.define(JOINED.format("t", "z"))
        await one.write((5_000, 0))
        await one.close_before(6_000)
        one.views.scheduler.start()
        await asyncio.sleep(20)
        assert (await one.rows(), "Repair" in await read_reason(one)) == ([], True)
        await one.define("SELECT _ts, s, n FROM q", "y")
        await asyncio.sleep(20)
        assert (await one.rows(), await list_faults(one, "FROM v")) == ([(5_000, 5)], [])


async def test_only_a_member_of_a_cycle_does_not_wait_for_its_table(tmp_path):
    async with view_node(tmp_path) as one:
        await one.write((100, 1))
        await one.close_before(1_000)
        for name in ("v", "twin"):
            await one.define("SELECT _ts, s, n FROM t", name)
            await one.catch_up(name)
        await one.define(RATES.format("v"), "z")
        for name in ("v", "twin"):
            await one.define('SELECT t._ts, s, coalesce(z.n, t.n) AS n FROM t LEFT JOIN "z.__latest" z USING (s)', name)
        assert "'z'" in await read_reason(one, "twin")
        assert "'z'" not in await read_reason(one, "v")


async def test_the_missed_events_of_a_table_reach_the_rows_that_join_it(tmp_path):
    async with view_node(tmp_path) as one:
        await create_rates(one)
        for name in "yz":
            await one.catch_up(name)
        await one.write((200, 2), topic="q")
        await one.write((5_000, 0))
        await one.close_before(6_000)
        for name in "yzv":
            await one.catch_up(name)
        assert (await one.rows(), await list_faults(one, "FROM v")) == ([(5_000, 1)], ["mistyped"])


class Mirror:
    """A mirrored topic, whose records have the time of the node's clock unless they are late."""

    def __init__(self, one, name):
        self.one, self.name, self.end_offset = one, name, 0

    async def create(self, **settings):
        await self.one.wait(self.one.node.mirrors.follow(self.name, MirrorRequest("c", self.name, [0], settings)))
        configs = schema_configs(Schema.of(ATTRIBUTES)) | ({} if settings else {"lateness.ms": "0"})
        await self.one.node.topic_admin.set_topic_configs(self.name, configs)
        await self.mark()
        return self

    async def load(self, key, n, time_ms=None):
        value = json.dumps({"s": key, "n": n}).encode()
        record = Record(self.end_offset, time_ms or self.one.node.now_ms(), key.encode(), value)
        content = memoryview(encode_batch([record], base_offset=self.end_offset))
        self.end_offset += 1
        await self._send(MirrorLoad(self._topic_id, 0, record.offset, self.end_offset, content))

    async def mark(self):
        await self._send(MirrorMark(self._topic_id, self.one.node.now_ms(), is_last=True))

    async def close(self):
        """Let time pass, and wait until the watermark has passed all records."""
        stream, now_ms = self.one.node.streams.get(self.name), self.one.node.now_ms()
        self.one.time.clock.advance(3_000)
        await self.load(f"end of {self.name}", 0)
        self.one.time.clock.advance(3_000)
        await self.mark()
        await self.one.time.until(lambda: (stream.watermark().watermark_ms or 0) >= now_ms)

    @property
    def _topic_id(self):
        return self.one.node.topics.get(self.name).topic_id

    async def _send(self, item):
        [result] = (await self.one.wait(self.one.node.mirrors.load([item]))).results
        assert not result.error


async def read_values(one):
    return [n for _, n in await one.rows()]


@pytest.mark.parametrize("is_late", [False, True])
async def test_a_view_of_a_mirror_ends_where_its_mirrored_table_has_caught_up(tmp_path, is_late):
    async with view_node(tmp_path) as one:
        orders, table = await Mirror(one, "o").create(), await Mirror(one, "z").create(**{"cleanup.policy": "compact"})
        await one.define(JOINED.format("o", "z"))
        await table.load("a", 1)
        await orders.load("a", 0)
        await table.mark()
        one.time.clock.advance(1)
        if is_late:
            await orders.close()
            await one.catch_up()
        await orders.load("b", 0, START_MS if is_late else None)
        await orders.close()
        await one.catch_up()
        assert await read_values(one) == [1]

        one.time.clock.advance(MIRROR_BEHIND_MS)
        context = one.make_context()
        await one.catch_up("v", context)
        assert re.search("'z'.*timesplit mirror run", await read_reason(one))
        assert await list_faults(one, "FROM v") == await list_faults(one, 'FROM "v.__current"') == ["catching_up"]

        await table.load("b", 2)
        await table.mark()
        await one.catch_up("v", context)
        assert (await read_values(one), await list_faults(one, "FROM v")) == ([1, 2], [])


async def test_the_remedy_for_a_table_that_was_copied_once_works_and_lasts(tmp_path):
    async with view_node(tmp_path) as one:
        orders, table = await Mirror(one, "o").create(), await Mirror(one, "z").create(**{"cleanup.policy": "compact"})
        await table.load("a", 1)
        await one.define(query := JOINED.format("o", "z"))
        one.time.clock.advance(MIRROR_BEHIND_MS)
        await orders.load("a", 0)
        await orders.close()
        await one.define(query, "v " + re.search(r"WITH \(.*\)", await read_reason(one))[0])
        await one.define(query)
        await one.catch_up()
        assert (await read_values(one), await list_faults(one, 'FROM "v.__current"')) == ([1], [])
        with pytest.raises(InvalidConfigError, match="true, false or auto"):
            await one.define(query, "v WITH ('lookup.wait' = 'no')")


async def test_a_view_of_a_local_topic_reports_the_lag_and_can_opt_in(tmp_path):
    async with view_node(tmp_path) as one:
        table = await Mirror(one, "z").create(**{"cleanup.policy": "compact"})
        await table.load("a", 1)
        await one.define(query := JOINED.format("t", "z"))

        async def write_now():
            one.time.clock.advance(MIRROR_BEHIND_MS)
            await one.write((now_ms := one.node.now_ms() - START_MS, 0))
            await one.close_before(now_ms + 1)
            await one.catch_up()

        await write_now()
        assert (await read_values(one), await list_faults(one, "FROM v")) == ([1], [])
        await one.define(query, "v " + re.search(r"WITH \(.*\)", await read_reason(one))[0])
        await write_now()
        assert await read_values(one) == [1]
        await table.load("a", 2)
        await table.mark()
        await one.catch_up()
        assert await read_values(one) == [1, 2]


async def test_a_table_that_is_a_view_of_a_mirror_must_have_computed_what_that_has_copied(tmp_path):
    async def step_after_settling():
        for _ in range(3):
            await one.catch_up("v", context)
            await asyncio.sleep(SETTLE_S)

    async with view_node(tmp_path) as one:
        orders, quotes = await Mirror(one, "o").create(), await Mirror(one, "q").create()
        await one.define(RATES.format("q"), "z")
        await one.define(JOINED.format("o", "z"))
        context = one.make_context()
        await quotes.load("a", 1)
        await quotes.close()
        await one.catch_up("z")

        await quotes.load("a", 2)
        one.time.clock.advance(2_000)
        await orders.load("a", 0)
        await orders.close()
        await step_after_settling()
        await quotes.close()
        await step_after_settling()
        assert await read_values(one) == []
        await one.catch_up("z")
        await step_after_settling()
        assert await read_values(one) == [2]


async def join_mirrors(one):
    orders, table = await Mirror(one, "o").create(), await Mirror(one, "z").create(**{"cleanup.policy": "compact"})
    await table.load("a", 1)
    await orders.load("a", 0)
    await one.define(JOINED.format("o", "z"))
    await orders.close()
    await table.mark()
    await one.catch_up()
    return orders, table


async def test_each_straggler_waits_for_the_next_catch_up_and_a_flow_of_them_does_not_stop_the_time(tmp_path):
    async with view_node(tmp_path) as one:
        orders, table = await join_mirrors(one)
        context = one.make_context()
        for n in (2, 3, 4):
            await orders.load("a", 0)
            await orders.close()
            await orders.load(f"late {n}", 0, START_MS + n)
            one.time.clock.advance(1)
            await one.catch_up("v", context)
            # The previous round was confirmed, and this one's straggler must not be dropped with it.
            assert sorted(await read_values(one)) == [1] * (n - 1) + [*range(2, n)]
            await table.load(f"late {n}", n)
            await table.mark()
        one.time.clock.advance(1)
        await one.catch_up("v", context)
        assert sorted(await read_values(one)) == [1, 1, 1, 1, 2, 3, 4]


async def test_the_promotion_of_the_source_ends_the_wait_only_for_later_events(tmp_path):
    async with view_node(tmp_path) as one:
        orders, table = await join_mirrors(one)
        await orders.load("b", 0)
        await orders.close()
        await one.wait(one.node.mirrors.promote("o", [orders.end_offset]))
        await one.catch_up()
        await table.load("b", 2)
        one.time.clock.advance(1_000)
        await table.mark()
        await one.close_before(one.node.now_ms() - START_MS, "o")
        await one.catch_up()
        assert await read_values(one) == [1, 2]

        one.time.clock.advance(MIRROR_BEHIND_MS)
        await one.write((now_ms := one.node.now_ms() - START_MS, {"s": "a"}), topic="o")
        await one.close_before(now_ms + 1, "o")
        await one.catch_up()
        assert await read_values(one) == [1, 2, 1]


async def test_a_table_that_is_a_view_of_an_empty_topic_delays_nothing(tmp_path):
    async with view_node(tmp_path) as one:
        await one.create_source("q")
        await one.define("SELECT _ts, s, n FROM q", "y")
        await one.define(RATES.format("y"), "z")
        await one.define(JOINED.format("t", "z").replace("JOIN", "LEFT JOIN"))
        await one.write((5_000, 0))
        await one.close_before(6_000)
        for name in "yzv":
            await one.catch_up(name)
        assert (await one.rows(), await list_faults(one, "FROM v")) == ([(5_000, None)], [])


async def test_a_view_of_windows_waits_for_the_table_until_their_end(tmp_path):
    async with view_node(tmp_path) as one:
        orders, table = await Mirror(one, "o").create(), await Mirror(one, "z").create(**{"cleanup.policy": "compact"})
        await one.define("SELECT time_bucket(INTERVAL 1 minute, _ts) AS began, s FROM o GROUP BY ALL", "y")
        await one.define(JOINED.format("y", "z"))
        one.time.clock.advance(61_000 - one.node.now_ms() % 60_000)
        await table.mark()
        one.time.clock.advance(30_000)
        await orders.load("b", 0)
        one.time.clock.advance(30_000)
        await orders.close()
        for name in "yv":
            await one.catch_up(name)
        await table.load("b", 2)
        await table.mark()
        await one.catch_up()
        assert await read_values(one) == [2]


async def test_a_view_does_not_wait_for_a_table_that_waits_for_it(tmp_path):
    async with view_node(tmp_path) as one:
        await one.define("SELECT _ts, _key, s, n FROM t")
        await one.define("SELECT _ts, _key, s, n FROM v", "z")
        await one.define('SELECT t._ts, t._key, s, t.n FROM t LEFT JOIN "z.__latest" z USING (s)')
        await mark_blocked(one, "v")
        await one.write((5_000, 7))
        await one.close_before(6_000)
        await one.catch_up()
        assert await one.rows() == [(5_000, 7)]
