"""A correction's effect on `__latest` is announced with a remedy, and marks the rows that join the old values."""

import re
from contextlib import AsyncExitStack

import pytest

from query.checks import correction_notices
from query.checks.correction_notices import list_correction_notices
from query.deletions.service import DeletionService
from sharding.api.erasures import Deletion
from sharding.api.topics import NewTopic
from store.model.events import TimeRange
from store.model.schema import Schema
from store.query.prefix_cache import PrefixCache
from tests.query.materialized.steps.test_lookups import NAMES, ZONES, forbid_reads, look_up, put
from tests.query.sql.sources.test_latest_corrections import find_warning
from tests.sharding.erasure.test_deletions import plan
from tests.support.spread_cluster import spread_cluster
from tests.support.tiers import sampled
from tests.support.view_node import START_MS, serve_views, view_node

pytestmark = pytest.mark.virtual_time

FIRST_10_MS = TimeRange(first_ms=START_MS, end_ms=START_MS + 10)
KEYED_SUMS = "SELECT time_bucket(INTERVAL 1 second, _ts) AS began, _key, sum(n) AS n FROM t GROUP BY ALL"


async def list_messages(one, keys=None, may_describe=lambda _: True):
    notices = await list_correction_notices(one.node, one.node.topics.get("z"), FIRST_10_MS, keys, may_describe)
    assert not any(notice.affects_result for notice in notices)
    return {notice.code: notice.message for notice in notices}


async def list_codes(one, text):
    result = await one.sql.query(text, (), None)
    await result.batches.aclose()
    return [warning.code for warning in result.meta.warnings]


async def test_the_notice_says_whether_a_key_of_the_range_has_newer_records(tmp_path, monkeypatch):
    async with view_node(tmp_path) as one:
        await one.create_source("z", ZONES)
        assert await list_messages(one) == {}
        await put(one, {2: "later", 3: "later"}, ms=10)
        assert "may have newer" in (await list_messages(one))["outdated_keys"]
        await put(one, {1: "inside"})
        assert await list_messages(one) == {}
        await put(one, {1: None}, ms=20)
        assert "range have newer" in (await list_messages(one))["outdated_keys"]
        assert [len(await list_messages(one, [key])) for key in (b"1", b"4")] == [1, 0]
        monkeypatch.setattr(correction_notices, "SAMPLED_RECORDS_MAX", 2)
        assert "may have newer" in (await list_messages(one))["outdated_keys"]


async def test_the_notice_names_the_joining_views_that_the_requester_may_describe(tmp_path):
    async with view_node(tmp_path) as one:
        await one.create_source("z", ZONES)
        for name, query in {"shown": NAMES, "secret": NAMES, "reader": "SELECT _ts, name FROM z"}.items():
            await one.define(query, name)
        assert "'secret', 'shown'." in (await list_messages(one))["corrected_lookup_table"]
        [message] = (await list_messages(one, may_describe=lambda name: name != "secret")).values()
        assert [word in message for word in ("'shown', 1 that", "secret", "reader")] == [True, False, False]


@pytest.mark.parametrize("is_probed", [False, True])
async def test_only_the_rows_between_a_correction_and_its_remedy_are_marked(tmp_path, monkeypatch, is_probed):
    if is_probed:
        monkeypatch.setattr(PrefixCache, "joined_keys_max", 0)
    async with view_node(tmp_path) as one:
        await one.create_source("z", ZONES, configs={"view.enabled": "false"} if is_probed else {})
        await put(one, {1: "spoiled"})
        await put(one, {1: "new"}, ms=20)
        await one.define(NAMES)
        names = [await look_up(one, 0)]
        await one.wait(one.node.erasures.delete_range("z", plan(one, one.node.topics.get("z"), FIRST_10_MS)))
        names.append(await look_up(one, 1))
        await put(one, {1: "corrected"})
        names.append(await look_up(one, 2))
        await put(one, {1: "new"}, ms=20)
        names.append(await look_up(one, 3))
        assert names == ["new", "new", "corrected", "new"]
        texts = [f"SELECT name FROM v WHERE _ts = epoch_ms({START_MS + 1_000 * second})" for second in range(4)]
        assert [await list_codes(one, text) for text in texts] == [[], [], ["view_faulty_input"], []]
        await one.refresh(2_000, 3_000)
        assert ({name for _, name in await one.rows("name")}, await one.list_warnings("v")) == ({"new"}, [])


async def test_the_count_of_a_deletion_has_the_notices(tmp_path):
    async with view_node(tmp_path) as one:
        await one.create_source("z", ZONES)
        await put(one, {1: "spoiled"})
        await put(one, {1: "new"}, ms=20)
        await one.define(NAMES)
        preview = await DeletionService(one.node, None).count("z", FIRST_10_MS, None)
        messages = await list_messages(one)
        assert (len(messages), {*messages.values()} <= {*preview.notices}) == (2, True)


@pytest.mark.parametrize("adviser", ["notice", "warning"])
@pytest.mark.parametrize(
    "query", sampled([KEYED_SUMS, "SELECT _ts, _key, n FROM t"], quick_count=1), ids=["windows", "rows"]
)
async def test_the_statement_that_follows_a_refresh_repairs_a_view_that_has_moved_on(tmp_path, query, adviser):
    async def add_second(second, keys):
        await one.write(*((1_000 * second, {"s": key, "n": second}) for key in keys))
        await one.close_before(1_000 * second + 1_000)
        await one.catch_up()

    async def read_latest():
        return await one.query("SELECT _key, n FROM v.__latest ORDER BY 1")

    async with view_node(tmp_path) as one:
        await one.define(query)
        await one.create_source("orders")
        await one.define('SELECT o._ts, v.n FROM orders o JOIN "v.__latest" v USING (_key)', "joined")
        for second, keys in enumerate(["abcd", "abc", "bc", "c"]):
            await add_second(second, keys)
        notices = {notice.code: notice for notice in await one.refresh(0, 1_000)}
        warning = await find_warning(one.sql, "SELECT n FROM v.__latest")
        assert (warning.count, await read_latest()) == (3, [(b"a", 0), (b"b", 0), (b"c", 0), (b"d", 0)])
        assert "'joined'" in notices["corrected_lookup_table"].message

        await add_second(4, "c")
        before = sorted(await one.rows("_key, n"))
        message = warning.message if adviser == "warning" else notices["outdated_keys"].message
        result = await one.execute(re.search(r"REFRESH MATERIALIZED VIEW .*? TO '.*?'", message)[0])
        assert "outdated_keys" not in [notice.code for notice in result]
        assert await read_latest() == [(b"a", 1), (b"b", 2), (b"c", 4), (b"d", 0)]
        assert sorted(await one.rows("_key, n")) == before
        assert await find_warning(one.sql, "SELECT n FROM v.__latest") is None


async def test_a_spread_stream_warns_on_each_node_and_is_not_read_again(tmp_path, monkeypatch):
    async with spread_cluster(tmp_path, 2) as nodes, AsyncExitStack() as stack:
        served = [await stack.enter_async_context(serve_views(nodes.node(at), tmp_path)) for at in (1, 2)]
        first = served[0]
        topic = await first.node.topic_admin.create_topic(
            NewTopic(name="z", partitions=2, replicas=[(1,), (2,)], schema=Schema.of(ZONES))
        )
        await put(first, {1: "spoiled", 2: "spoiled"})
        await put(first, {1: "new", 2: "new"}, ms=20)
        for one in served:
            assert await list_codes(one, "SELECT _key FROM z.__latest") == []
            assert [*await list_messages(one)] == ["outdated_keys"]
        deletion = Deletion(
            topic_id=topic.topic_id.bytes, span=FIRST_10_MS, keys=[b"1"], end_offsets=[4, 0], record_count=1
        )
        await first.node.erasures.delete_range("z", deletion)
        await put(first, {1: "corrected", 2: "late"})
        for one in served:
            assert (await find_warning(one.sql, "SELECT _key FROM z.__latest")).count == 1
            with monkeypatch.context() as patch:
                forbid_reads(patch)
                assert await list_codes(one, "SELECT _key FROM z.__latest") == ["outdated_keys"]
            assert await list_codes(one, "SELECT _key FROM z.__latest WHERE _key = '1'") == ["outdated_keys"]
            assert await list_codes(one, "SELECT _key FROM z.__latest WHERE _key = '2'") == []
