"""An erasure continues into the materialized views that keep the key, and lists the others."""

import re
from unittest.mock import patch

import anyio
import pytest

from sharding.errors import ChangedMeanwhileError, NotLeaderError
from sharding.services.materialized_views import ShardStepWriter
from store.model.events import Record
from tests.support.built_in_registry import RegistryClient
from tests.support.disk_bytes import files_with
from tests.support.partitions import append
from tests.support.registry_fixtures import avro
from tests.support.view_node import START_MS, SUMS, view_node

pytestmark = pytest.mark.virtual_time


ADA, BOB = "ada.lovelace@example.org", "bob.babbage@example.org"
PAIRS = """SELECT * FROM t MATCH_RECOGNIZE (PARTITION BY _key ORDER BY _ts MEASURES LAST(_ts) AS _ts, b.n AS n
    AFTER MATCH SKIP TO NEXT ROW PATTERN (a b) WITHIN INTERVAL 1 second DEFINE b AS b.n > 0)"""


async def fill(one, query="SELECT * FROM t"):
    """Create the chain t, v, a. Its rows are within the margin, and the last one is just below the position."""
    await one.write(*((ms, {"s": key, "n": ms}) for ms, key in ((950, ADA), (960, "eve"), (999, BOB))))
    await one.close_before(1_000)
    await define_chain(one, query)


async def define_chain(one, query):
    for name, text in ("v", query), ("a", "SELECT * FROM v"):
        await one.define(text, name)
        await one.catch_up(name)


async def erase(one, key):
    return await one.node.erasures.erase("t", key.encode())


async def list_numbers(one):
    return [[n for _, n in await one.rows(name=name)] for name in "va"]


async def finish(one, is_done=lambda found: found.is_over):
    async def run():
        while not all(map(is_done, await one.node.erasures.list_erasures("t"))):
            await one.node.erasures.eraser.run_pass()
            await anyio.sleep(0.05)

    await one.wait(run())


async def recreate_source(one):
    await one.node.topic_admin.delete_topic("t")
    await one.create_source()


def fail_in(one, name, key=None):
    hide = one.node.erasures._hide

    async def fail(record, erasure, now_ms):
        if record.name == name and (key is None or erasure.matches_key(key)):
            raise NotLeaderError(message=f"Topic {name!r} has no leader.")
        await hide(record, erasure, now_ms)

    return patch.object(one.node.erasures, "_hide", fail)


@pytest.mark.parametrize("is_blocked", [False, True])
async def test_the_last_rows_of_an_idle_chain_leave_the_disk_twice_in_a_row(tmp_path, is_blocked):
    async with view_node(tmp_path) as one:
        await fill(one)
        if is_blocked:
            await recreate_source(one)
        for key, left in (ADA, [960, 999]), (BOB, [960]):
            assert files_with(tmp_path, key.encode())
            await erase(one, key)
            assert await list_numbers(one) == [left, left]
            await finish(one)
            assert files_with(tmp_path, key.encode()) == []
        assert one.node.streams.get("v").watermark().watermark_ms < START_MS + 1_000


async def test_a_straggler_leaves_the_disk_after_the_margin_is_used_up(tmp_path):
    async with view_node(tmp_path) as one:
        await fill(one)
        await one.wait(one.node.streams.get("v").seal())
        await one.define("SELECT * FROM t", "v WITH ('delay.ms' = '60000')")
        await one.write((5, {"s": ADA, "n": 5}))
        await one.catch_up()
        assert (5, 5) in await one.rows()
        await erase(one, ADA)
        await finish(one)
        assert files_with(tmp_path, ADA.encode()) == []


@pytest.mark.parametrize("name", [pytest.param("v", marks=pytest.mark.evidence), "a"])
async def test_a_step_that_read_the_key_before_the_erasure_cannot_commit(tmp_path, name):
    async with view_node(tmp_path) as one:
        await fill(one)
        await one.write((1_500, {"s": ADA, "n": 1}), (1_600, 2))
        await one.close_before(2_000)
        if name == "a":
            await one.catch_up()
        commit = ShardStepWriter.commit

        async def erase_first(*arguments):
            await erase(one, ADA)
            await finish(one)
            await commit(*arguments)

        with patch.object(ShardStepWriter, "commit", erase_first), pytest.raises(ChangedMeanwhileError):
            await one.catch_up(name)
        for each in "va":
            await one.catch_up(each)
        assert await list_numbers(one) == [[960, 999, 2]] * 2
        assert files_with(tmp_path, ADA.encode()) == []


async def test_a_request_that_failed_halfway_is_not_over_until_it_is_repeated_even_after_a_restart(tmp_path):
    async with view_node(tmp_path) as one:
        await fill(one)
        with fail_in(one, "a"), pytest.raises(NotLeaderError) as caught:
            await erase(one, ADA)
        assert "'a'" not in str(caught.value)
        await finish(one, lambda found: not any(node.left for node in found.nodes))
    async with view_node(tmp_path, one.time.clock) as one:
        (found,) = await one.node.erasures.list_erasures("t")
        assert (found.is_over, found.is_unpropagated) == (False, True)
        assert not (await erase(one, ADA)).is_unpropagated
        await finish(one)
        assert files_with(tmp_path, ADA.encode()) == []


async def test_a_materialized_view_that_copies_the_key_during_the_request_is_erased(tmp_path):
    async with view_node(tmp_path) as one:
        await fill(one)
        hide = one.node.erasures._hide

        async def copy_first(record, *arguments):
            if record.name == "v" and one.node.topics.find("new") is None:
                await one.define("SELECT * FROM v", "new")
                await one.catch_up("new")
            await hide(record, *arguments)

        with patch.object(one.node.erasures, "_hide", copy_first):
            await erase(one, ADA)
        assert await one.rows(name="new") == [(960, 960), (999, 999)]


@pytest.mark.parametrize("is_repaired", [pytest.param(False, marks=pytest.mark.evidence), True])
async def test_former_sources_count_and_the_others_are_listed_without_forbidden_names(tmp_path, is_repaired):
    async with view_node(tmp_path) as one:
        await fill(one)
        await one.create_source("u")
        for name, query in {
            "v": "SELECT * FROM u",
            "sums": SUMS,
            "below": "SELECT * FROM sums",
            "unrelated": "SELECT * FROM u",
            "middle": "SELECT * FROM t",
            "orphan": "SELECT * FROM middle",
        }.items():
            await one.define(query, name)
        await one.node.topic_admin.delete_topic("middle")
        if is_repaired:
            await one.define("SELECT * FROM u", "middle")
            await one.define("SELECT * FROM middle", "orphan")
        with patch("gateway.http.routes.erasures.get_request_access") as access:
            access().may_describe = lambda name: name != "sums"
            names = ["sums", "below", "orphan"]
            detail = (await post(one, ADA, 409, clean_views=names))["detail"]
            assert ("Describe" in detail, [name for name in names if name in detail]) == (True, [])
        detail = (await post(one, ADA, 409, clean_views=["sums"]))["detail"]
        assert sorted(re.findall(r"--clean-view (\w+)", detail)) == ["below", "orphan"]
        response = await post(one, ADA, clean_views=names)
        listed = {
            view["name"]: (view["is_covered"], view["is_origin_known"]) for view in response["materialized_views"]
        }
        covered, uncovered = (True, True), (False, True)
        assert listed == {"v": covered, "a": covered, "sums": uncovered, "below": uncovered, "orphan": (False, False)}
        assert await list_numbers(one) == [[960, 999]] * 2


@pytest.mark.parametrize("topic", ["t", "z"], ids=["cascade", "lookup table"])
async def test_an_erasure_fails_until_the_views_that_had_the_data_are_created_again_and_named(tmp_path, topic):
    joined = 'SELECT t._ts, t._key, z.n FROM t JOIN "z.__latest" z ON z.x = t.n'
    query = joined if topic == "z" else "SELECT _ts, n FROM t"
    async with view_node(tmp_path) as one:
        await one.create_source("z", configs={"cleanup.policy": "compact"}, partitions=1)
        await one.write((0, {"s": ADA, "n": 950, "x": 950}), (0, {"s": BOB, "n": 999, "x": 999}), topic="z")
        await fill(one, query)
        assert 950 in (await list_numbers(one))[1]
        detail = (await post(one, ADA, 409, topic))["detail"]
        assert re.findall(r"--clean-view (\w+)", detail) == ["v", "a"]
        for name in "av":
            await one.execute(f"DROP MATERIALIZED VIEW {name}")
        await define_chain(one, query)
        await post(one, ADA, 409, topic, clean_views=["v"])
        await post(one, ADA, 202, topic, clean_views=["v", "a", "dropped"])
        assert await list_numbers(one) == [{"t": [960, 999], "z": [999]}[topic]] * 2


async def test_a_series_that_only_a_view_has_in_another_order_is_found(tmp_path):
    async with view_node(tmp_path) as one:
        await one.write((1, {"s": "m,ward=b,user=ada", "n": 1}), (2, {"s": "m,ward=b,user=bob", "n": 2}))
        await one.close_before(1_000)
        await define_chain(one, "SELECT * FROM t")
        await recreate_source(one)
        await post(one, "m,user=ada,ward=b")
        assert await list_numbers(one) == [[2]] * 2


async def post(one, key, status=202, topic="t", **options):
    client = RegistryClient(one.time.instance.assembly)
    response = await client.send("POST", f"/api/v1/topics/{topic}/erasures", {"key": key, **options})
    assert response.status == status
    return response.json()


@pytest.mark.parametrize(
    ("query", "is_gone"),
    [
        pytest.param("SELECT * FROM t WHERE n % 2 = 1", False, id="rows"),
        pytest.param(PAIRS, True, id="pattern of a deleted source"),
        pytest.param(
            "SELECT * FROM t WHERE n % 2 = 1", True, id="rows of a deleted source", marks=pytest.mark.evidence
        ),
        pytest.param(PAIRS, False, id="pattern", marks=pytest.mark.evidence),
    ],
)
async def test_an_avro_key_that_the_source_no_longer_shows_is_found(tmp_path, query, is_gone):
    async with view_node(tmp_path) as one:
        schema_id = await RegistryClient(one.time.instance.assembly).register("other", '"string"')
        # The encoded length of these keys is not valid UTF-8.
        keys = [avro("string", name * 3, schema_id) for name in (ADA, ADA, BOB, BOB)]
        records = [Record(at, START_MS + at, key, b'{"n": %d}' % at) for at, key in enumerate(keys)]
        await append(one.node.partitions.get(one.node.topics.get("t"), 0), records, now_ms=one.node.now_ms())
        await one.close_before(1_000)
        await define_chain(one, query)
        if is_gone:
            await recreate_source(one)
        else:
            with fail_in(one, "v", keys[0]):
                await post(one, ADA * 3, 503)
        assert await list_numbers(one) == [[1, 3]] * 2
        ids = (await post(one, ADA * 3))["ids"]
        assert await list_numbers(one) == [[3]] * 2
        await finish(one, lambda found: found.is_over or found.erasure_id not in ids)
        assert files_with(tmp_path, ADA.encode()) == []
