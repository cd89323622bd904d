"""A step joins its lookup tables as they are then, and never uses one that has lost keys."""

import asyncio
import json
import shlex
from contextlib import nullcontext
from random import Random
from unittest.mock import AsyncMock

import pytest

from query.materialized.errors import BlockedError, StaleSnapshotError
from query.materialized.steps.lookups import list_notices
from query.materialized.steps.runner import PATIENCE_S
from sharding.access.interfaces import AclFilter, Operation
from sharding.api.mirrors import MirrorLoad, MirrorMark, MirrorRequest
from sharding.api.topics import NewTopic
from sharding.errors import ForbiddenError, OffsetNotAvailableError
from sharding.shards.commands.splits import RaiseLogStart
from sharding.topics.configs import schema_configs
from store.errors import InvalidQueryError, RegistryAwayError
from store.model.events import Record
from store.model.schema import Schema
from store.query.key_scan import KeyScan
from store.query.latest_source import LatestSource
from store.records.batches import encode_batch
from tests.query.materialized.steps.test_step import RISES, after_first_query, seal
from tests.query.materialized.test_service import ADMIN, ANN, LISTING
from tests.query.sql.sources.test_latest_cache import produce_avro
from tests.sharding.access.samples import acl
from tests.sharding.streams.test_schema_lookup import FakeRegistry, lookup
from tests.support.partitions import append_with_retry
from tests.support.view_node import START_MS, view_node

pytestmark = pytest.mark.virtual_time

ZONES = {"s": "string", "id": "long", "name": "string"}
COMPACTED = {"cleanup.policy": "compact"}
JOIN = 'JOIN "z.__latest" z ON z.id = t.n'
NAMES = f"SELECT t._ts, t._key, z.name FROM t LEFT {JOIN}"
QUERIES = (
    NAMES,
    f"SELECT time_bucket(INTERVAL 1 second, t._ts) w, name, sum(x) x, last(n) n FROM t LEFT {JOIN} GROUP BY ALL",
    f"SELECT date_trunc('second', t._ts) w, count(*) c FROM t {JOIN} WHERE name < 'n2' OR x > 99 GROUP BY w",
    'SELECT t._ts, z._key, z._ts AS changed FROM "Z.__LATEST" z, main.t WHERE id >= n',
    f"SELECT t._ts, z.name, y.name AS next FROM t {JOIN} LEFT JOIN z.__latest y ON y.id = z.id + 1",
    'SELECT t._ts, _key, name FROM t JOIN "z.__latest" USING (_key)',
    f"SELECT DISTINCT ON (t._ts, n) t._ts, n, name FROM t LEFT {JOIN}",
    RISES.replace("*", "t._ts, name") + f" AS t LEFT {JOIN}",
)
REJECTED = {
    NAMES.replace("LEFT", "RIGHT"): "inner and left",
    NAMES.replace("LEFT", "FULL"): "inner and left",
    NAMES.replace(".__latest", ""): "__latest",
    NAMES.replace("t._ts", "z._ts AS changed"): "must select _ts",
    NAMES.replace("t._ts", "_ts"): "(?i)ambiguous",
    NAMES + " AND random() < 1": "random",
    'SELECT t._ts, n FROM t NATURAL JOIN "z.__latest"': "NATURAL",
    'SELECT t._ts, n FROM "z.__latest" LEFT JOIN t ON id = n': "right of LEFT",
    'SELECT t._ts, t.n FROM t JOIN "t.__latest" USING (s)': "own source",
    f"SELECT date_trunc('second', z._ts) w, count(*) c FROM t {JOIN} GROUP BY w": "time_bucket",
    f"SELECT DISTINCT ON (t._ts) t._ts, name FROM t {JOIN}": "duplicate",
    f"SELECT DISTINCT ON (1, 2) t._ts, name FROM t LEFT {JOIN}": "duplicate",
    f"SELECT * FROM t {JOIN}": "two columns",
}


async def put(one, names, ms=0):
    """Set the names of some ids in the table `z`. None deletes one."""
    values = {
        key: name and json.dumps({"s": str(key), "id": key, "name": name}).encode() for key, name in names.items()
    }
    records = [Record(at, START_MS + ms, b"%d" % key, values[key]) for at, key in enumerate(values)]
    await append_with_retry(lambda: one.node.partitions.get(one.node.topics.get("z"), 0), records, one.node.now_ms)


async def create_table(one, configs=COMPACTED):
    await one.create_source("z", ZONES, configs=configs)
    await put(one, {1: "old", 2: "two"})


async def look_up(one, second, key=1):
    await one.write((1_000 * second, key))
    await one.close_before(1_000 * second + 1_000)
    await one.catch_up()
    return dict(await one.rows("name"))[1_000 * second]


def forbid_reads(patch):
    patch.delattr(KeyScan, "read_candidates")
    patch.setattr(LatestSource, "fetch_uncached", None)


async def run_command(one, message):
    words = shlex.split(message.rpartition("run: ")[2])
    assert (words[:3], {*words[4::2]}) == (["timesplit", "topics", "alter"], {"--config"})
    await one.node.topic_admin.set_topic_configs(words[3], dict(word.split("=") for word in words[5::2]))


async def test_the_steps_of_a_join_add_up_to_the_plain_query_and_other_joins_are_rejected(tmp_path):
    random = Random(1)
    async with view_node(tmp_path) as one:
        await create_table(one)
        await put(one, {key: f"n{key}" for key in range(4)} | {2: None})
        for at, query in enumerate(QUERIES):
            await one.define(query, f"v{at}")
        for first_ms in (0, 1_500):
            events = [(first_ms + 50 * random.randrange(30), random.randrange(6)) for _ in range(40)]
            await one.write(*((ms, {"s": str(n % 2), "n": n, "x": ms / 4}) for ms, n in events))
            await one.close_before(first_ms + 1_500)
            for at in range(len(QUERIES)):
                await one.catch_up(f"v{at}")
        for at, query in enumerate(QUERIES):
            stored = one.make_context(f"v{at}").definition.query
            rows = await one.query(f"SELECT {', '.join(stored.columns)} FROM v{at}")
            assert sorted(rows, key=repr) == sorted(await one.query(query), key=repr) != [], query
            assert stored.keeps_key == (at in {0, 5})
        await one.define('SELECT * EXCLUDE (z.id) FROM t JOIN "z.__latest" z USING (s)')
        assert one.make_context().definition.query.columns == ("_ts", "_key", "s", "n", "x", "name")
        for query, reason in REJECTED.items():
            with pytest.raises(InvalidQueryError, match=reason):
                await one.define(query, "rejected")


async def let_table_expire(one):
    """Limit the retention afterwards, because CREATE rejects a table whose rows can expire."""
    limits = {"retention.ms": "999999999", "history.retention.ms": "999999999"}
    await one.node.topic_admin.set_topic_configs("z", limits)


@pytest.mark.parametrize("configs", [COMPACTED, {}])
async def test_rows_keep_their_values_and_an_unchanged_table_is_not_read_again(tmp_path, monkeypatch, configs):
    async with view_node(tmp_path) as one:
        await create_table(one, configs)
        await one.define(NAMES.replace("SELECT", "SELECT DISTINCT ON (t._ts)"))
        await let_table_expire(one)
        await look_up(one, 0)
        with monkeypatch.context() as patch:
            forbid_reads(patch)
            await look_up(one, 1, key=2)
        await put(one, {1: "new", 2: None}, -5_000)
        await one.write((0, 1), (5, 1))
        await look_up(one, 2, key=2)
        assert await one.rows("name") == [(0, "old"), (1_000, "two"), (5, "new"), (2_000, None)]
        assert await one.list_problems() == []


async def test_a_slow_first_scan_of_a_table_is_not_cancelled(tmp_path, monkeypatch):
    monkeypatch.setattr("query.materialized.steps.step_queries.DIVISIBLE_S_MAX", 0)
    async with view_node(tmp_path) as one:
        await create_table(one)
        await one.define(NAMES)
        await one.write((0, 1))
        await one.close_before(1_000)
        await one.open_step().run()
        assert await one.rows("name") == [(0, "old")]


async def test_retention_blocks_only_if_it_removes_a_key_and_the_remedies_work(tmp_path):
    async def update_and_expire(names, second):
        await put(one, names, second)
        await one.close_before(second + 1, "z")
        await seal(one, "z")
        await one.catch_up()
        await one.node.shard_access.drop_runs(one.node.topics.get("z").topic_id, 1 << 20)

    async with view_node(tmp_path) as one:
        await create_table(one, {})
        await one.define(NAMES)
        await let_table_expire(one)
        [notice] = await one.define(NAMES)
        for second in (1, 2):
            await update_and_expire({1: "new", 2: "two"}, second)
        assert await look_up(one, 0) == "new"
        await update_and_expire({2: "two"}, 3)
        with pytest.raises(BlockedError, match="lost keys") as caught:
            await look_up(one, 1)
        assert str(caught.value).endswith(notice.command)
        await run_command(one, notice.message)
        await put(one, {1: "again"}, 4)
        await one.define(NAMES)
        await one.catch_up()
        assert await one.rows("name") == [(0, "new"), (1_000, "again")]
        assert await one.list_problems() == []
        assert [each.command for each in await list_notices(one.node, one.make_context().definition)] == [None]


async def test_a_table_without_a_schema_is_rejected_until_its_records_are_kept(tmp_path):
    query = "SELECT t._ts, z._value->>'name' AS name FROM t JOIN \"z.__latest\" z ON decode(z._key) = n"
    async with view_node(tmp_path) as one:
        configs = {"retention.ms": "999999999", "retention.bytes": "999999999"}
        await one.node.topic_admin.create_topic(NewTopic(name="z", partitions=1, configs=configs))
        await put(one, {1: "old"})
        with pytest.raises(InvalidQueryError, match="can expire") as caught:
            await one.define(query)
        await run_command(one, str(caught.value))
        assert await one.define(query) == []
        assert await look_up(one, 0) == "old"


async def test_a_changed_or_recreated_table_blocks_and_a_restore_is_awaited(tmp_path):
    async with view_node(tmp_path) as one:
        admin = one.node.topic_admin
        await create_table(one)
        await one.define(NAMES)
        await admin.set_topic_configs("z", schema_configs(Schema.of(ZONES | {"n": "long"})))
        assert await look_up(one, 0) == "old"
        await admin.set_topic_configs("z", schema_configs(Schema.of(ZONES | {"id": "double"})))
        with pytest.raises(BlockedError, match="'id' of the lookup table"):
            await one.catch_up()
        await admin.delete_topic("z")
        await create_table(one)
        with pytest.raises(BlockedError, match="recreated"):
            await one.catch_up()
        await one.define(NAMES)
        assert await look_up(one, 1) == "old"
        await admin.delete_topic("z")
        await one.create_source("z", ZONES, configs={"restoring": "true"})
        with pytest.raises(OffsetNotAvailableError, match="being restored"):
            await look_up(one, 2)


async def test_the_owner_and_the_readers_of_errors_need_read_on_the_table(tmp_path):
    async with view_node(tmp_path) as one:
        await create_table(one)
        await one.node.access.add_acls([ADMIN, *(acl("User:ann", Operation.ALL, name) for name in "tvz")])
        await one.define(NAMES, requester=ANN)
        await one.node.access.remove_acls([AclFilter(name="z")])
        with pytest.raises(ForbiddenError):
            await one.define(NAMES, requester=ANN)
        with pytest.raises(BlockedError, match="Read on topic 'z'"):
            await one.catch_up()
        assert (await one.query(LISTING, ANN))[0][2:] == (None, None)
        await one.node.access.add_acls([acl("User:ann", Operation.READ, "z")])
        assert await look_up(one, 0) == "old"


async def test_an_erased_key_reaches_no_later_row_and_its_views_are_not_covered(tmp_path, monkeypatch):
    async with view_node(tmp_path) as one:
        await create_table(one)
        await one.define(NAMES)
        await one.define("SELECT * FROM v", "w")
        await look_up(one, 0)
        after_first_query(one, monkeypatch, lambda: one.node.erasures.erase("z", b"1"))
        with pytest.raises(StaleSnapshotError):
            await look_up(one, 1)
        await one.catch_up()
        assert await one.rows("name") == [(0, "old"), (1_000, None)]
        await one.define("SELECT _ts, _key, s AS name FROM t")
        for topic, is_covered in (("z", False), ("t", True)):
            views = (await one.node.erasures.erase(topic, b"2")).dependents
            found = [(each.name, each.is_covered, each.is_erased, each.is_origin_known) for each in views]
            assert found == [(name, is_covered, is_covered, True) for name in "vw"]


async def test_a_step_waits_for_the_writer_schemas_of_a_table(tmp_path):
    (registry := FakeRegistry()).is_down = True
    query = 'SELECT t._ts, quantity AS name FROM t, "trades.__latest"'
    async with view_node(tmp_path, schemas=lookup(tmp_path, registry)) as one:
        await produce_avro(one.time, **COMPACTED)
        await one.define(query)
        with pytest.raises(RegistryAwayError):
            await look_up(one, 0)
        registry.is_down = False
        one.views.scheduler.start()
        await one.time.until(lambda: one.node.materialized.list_led()["v"].position.has_started)
        assert await one.rows("name") == [(0, 3)]


async def test_a_compacted_table_blocks_when_a_key_expires_but_not_when_a_client_deletes_it(tmp_path):
    async with view_node(tmp_path) as one:
        await create_table(one, {"cleanup.policy": "compact,delete"})
        await put(one, {1: "new"})
        await one.define(f"/* postgres_dialect=postgresql TimeZone=Asia/Tokyo */ {NAMES} / 2")
        await let_table_expire(one)
        await one.catch_up()
        shard, _ = one.node.shard_access.get_shard_and_chain(topic_id := one.node.topics.get("z").topic_id.bytes, 0)
        for start in (1, 2):
            await shard.submit(RaiseLogStart(topic_id, 0, start, is_deletion=start == 2))
            assert await look_up(one, start, key=3) == "new"
        await shard.submit(RaiseLogStart(topic_id, 0, 3))
        with pytest.raises(BlockedError, match="lost keys") as caught:
            await look_up(one, 3)
        await run_command(one, str(caught.value))
        assert one.node.topic_admin.describe_retention(one.node.topics.get("z")).records.age_ms == -1


@pytest.mark.parametrize("has_lost_key", [False, True])
async def test_a_join_follows_a_wider_source_but_accepts_no_lost_key(tmp_path, has_lost_key):
    async with view_node(tmp_path) as one:
        await create_table(one, {"cleanup.policy": "compact,delete"})
        await put(one, {1: "new"})
        await one.define("SELECT _ts, n FROM t", "r")
        await one.define(f"SELECT t._ts, n, name FROM r t LEFT {JOIN}")
        await let_table_expire(one)
        await one.catch_up()
        shard, _ = one.node.shard_access.get_shard_and_chain(topic_id := one.node.topics.get("z").topic_id.bytes, 0)
        await shard.submit(RaiseLogStart(topic_id, 0, 1 + has_lost_key))
        await one.define("SELECT _ts, n / 2 AS n FROM t", "r")
        await one.write((0, 2), (1, 3))
        await one.close_before(2)
        await one.catch_up("r")
        with pytest.raises(BlockedError, match="lost keys") if has_lost_key else nullcontext():
            await one.catch_up()
            assert await one.rows("n, name") == [(0, 1, "new"), (1, 1.5, None)]


async def test_a_view_that_is_a_lookup_table_changes_without_blocking_its_join(tmp_path):
    async with view_node(tmp_path) as one:
        await one.define("SELECT _ts, _key, n AS id FROM t", "z")
        await one.define('SELECT t._ts, x, id FROM t JOIN "z.__latest" USING (_key)')
        with pytest.raises(InvalidQueryError, match="'x' would hide"):
            await one.define("SELECT _ts, _key, n AS id, x FROM t", "z")
        await one.define("SELECT _ts, _key, n / 2 AS id FROM t", "z")
        await one.write((0, 3))
        await one.close_before(1)
        for name in "zv":
            await one.catch_up(name)
        assert await one.rows("id") == [(0, 1.5)]


async def test_a_statement_that_cannot_report_on_its_table_changes_nothing(tmp_path, monkeypatch):
    async with view_node(tmp_path) as one:
        await one.node.topic_admin.create_topic(NewTopic(name="z", partitions=1, is_from_kafka=True))
        await put(one, {1: "old"})
        with monkeypatch.context() as patch:
            patch.setattr("query.materialized.steps.lookups._has_expired", AsyncMock(side_effect=TimeoutError))
            with pytest.raises(TimeoutError):
                await one.define(NAMES)
        assert (one.node.topics.find("v"), one.node.topics.get("z").schema) == (None, None)
        assert [notice.code for notice in await one.define(NAMES)] == ["declared_attributes"]


async def load_name(one, offset, name, log_start=0):
    record = Record(offset, START_MS, b"1", json.dumps({"id": 1, "name": name}).encode())
    content = memoryview(encode_batch([record], base_offset=offset))
    load = MirrorLoad(one.node.topics.get("z").topic_id, 0, offset, offset + 1, content, log_start)
    assert (await one.wait(one.node.mirrors.load([load]))).results[0].end_offset == offset + 1


async def create_mirrored_table(one):
    await one.wait(one.node.mirrors.follow("z", MirrorRequest("cluster", "id", [0], COMPACTED)))
    await one.node.topic_admin.set_topic_configs("z", schema_configs(Schema.of(ZONES)))
    await load_name(one, 0, "old")
    await one.define(NAMES)


async def mark_caught_up(one):
    await one.wait(one.node.mirrors.load([MirrorMark(one.node.topics.get("z").topic_id, one.node.now_ms())]))


@pytest.mark.parametrize("is_promoted", [False, True])
async def test_a_mirrored_table_is_awaited_until_it_has_caught_up_or_is_promoted(tmp_path, is_promoted):
    async with view_node(tmp_path) as one:
        await create_mirrored_table(one)
        await one.write((0, 1))
        await one.close_before(1_000)
        one.views.scheduler.start()
        await asyncio.sleep(2 * PATIENCE_S)
        ((state, reason),) = await one.query("SELECT state, waiting_for FROM information_schema.materialized_views")
        assert (state, "'z'" in reason, await one.rows("name")) == ("running", True, [])
        assert await one.query('SELECT name FROM "v.__current"') == [("old",)]
        assert "catching_up" in dict(await one.list_problems('FROM "v.__current"'))
        await load_name(one, 1, "new")
        await (one.wait(one.node.mirrors.promote("z", [2])) if is_promoted else mark_caught_up(one))
        await asyncio.sleep(PATIENCE_S)
        assert await one.rows("name") == [(0, "new")]


async def test_replaced_rows_that_the_source_of_a_mirrored_table_deletes_do_not_block(tmp_path):
    async with view_node(tmp_path) as one:
        await create_mirrored_table(one)
        await load_name(one, 1, "new")
        await mark_caught_up(one)
        assert await look_up(one, 0) == "new"
        await load_name(one, 2, "newer", log_start=1)
        assert await one.node.partition_reads.list_offset_ranges([(one.node.topics.get("z"), 0)]) == [(1, 3)]
        assert await look_up(one, 1) == "newer"


async def test_a_log_start_that_moves_while_a_mirrored_table_is_awaited_does_not_block(tmp_path):
    async with view_node(tmp_path) as one:
        await create_mirrored_table(one)
        await load_name(one, 1, "new", log_start=1)
        await mark_caught_up(one)
        assert await look_up(one, 0) == "new"
        assert (await one.position()).lookup_floors == ((1,),)


async def test_a_table_that_is_a_view_of_a_mirror_is_awaited_until_both_have_caught_up(tmp_path):
    async with view_node(tmp_path) as one:
        await one.wait(one.node.mirrors.follow("z", MirrorRequest("cluster", "id", [0], {})))
        await one.node.topic_admin.set_topic_configs("z", schema_configs(Schema.of(ZONES)))
        await load_name(one, 0, "old")
        await one.define("SELECT _ts, _key, id, name FROM z", "names")
        await one.define(NAMES.replace("z.__latest", "names.__latest"))
        topic_id, stream = one.node.topics.get("z").topic_id, one.node.streams.get("z")
        await one.wait(one.node.mirrors.load([MirrorMark(topic_id, one.node.now_ms(), floor_ms=START_MS)]))
        await one.time.until(lambda: stream.watermark().watermark_ms)
        await one.catch_up("names")
        await one.write((0, 1))
        await one.close_before(1)
        await one.catch_up()
        assert await one.rows("name") == []
        await load_name(one, 1, "new")
        one.time.clock.advance(10_000)
        await one.wait(one.node.mirrors.load([MirrorMark(topic_id, one.node.now_ms(), is_last=True)]))
        await one.time.until(lambda: stream.watermark().watermark_ms >= START_MS)
        await one.catch_up()
        assert await one.rows("name") == []
        await one.catch_up("names")
        await one.catch_up()
        assert await one.rows("name") == [(0, "new")]
