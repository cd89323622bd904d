"""A deletion marks the windows that rest on its events, and a refresh replaces their rows."""

import asyncio

import pytest

from query.materialized.steps.refresh import _Refresh
from query.materialized.steps.step_queries import StepQueries
from sharding.access.interfaces import CLUSTER_NAME, Operation, Principal, Requester, ResourceType
from sharding.errors import ForbiddenError, NotLeaderError
from sharding.services.materialized_views import MaterializedViewStore
from store.errors import InvalidQueryError, SourceChangedError
from store.model.events import TimeRange
from tests.query.materialized.steps.test_lookup_waits import mark_blocked
from tests.query.materialized.steps.test_step import seal
from tests.sharding.access.samples import acl
from tests.support.view_node import START_MS, SUMS, view_node

pytestmark = pytest.mark.virtual_time

DOUBLED = "SELECT time_bucket(INTERVAL 2 seconds, _ts) AS began, sum(n) AS n FROM v GROUP BY 1"
ROWS = "SELECT _ts, _key, n FROM t"
QUERIES = {
    "window": SUMS,
    "row": ROWS,
    "deduplication": "SELECT DISTINCT ON (_ts, n) _ts, n FROM t",
    "pattern": """FROM t MATCH_RECOGNIZE (PARTITION BY s ORDER BY _ts MEASURES LAST(_ts) AS _ts, a.n + b.n AS n
        AFTER MATCH SKIP TO NEXT ROW PATTERN (a b) WITHIN INTERVAL 1500 milliseconds DEFINE b AS b.n > 0)""",
}
FIRST_WINDOW = TimeRange(first_ms=START_MS, end_ms=START_MS + 1_000)
DELETED = "view_deleted_events"


async def fill(one, query=SUMS):
    await one.write((100, 1), (1_100, 2), (2_100, 4), (3_100, 8))
    await one.close_before(4_000)
    await one.define(query)
    await one.catch_up()


async def list_codes(one, table="v", first_ms=None, end_ms=None):
    return [warning.code for warning in await one.list_warnings(table, first_ms, end_ms)]


async def run_remedy(one, message):
    return await one.execute(message[message.index("REFRESH MATERIALIZED") :])


async def fail_to_refresh(one, first_ms=0, end_ms=4_000, name="v"):
    """Return the message, and check that nothing has changed."""
    rows, topic_id = await one.rows(name=f'"{name}"'), one.node.topics.get(name).topic_id.bytes
    deletions = one.node.erasures.list_deletions(topic_id)
    with pytest.raises(InvalidQueryError) as caught:
        await one.refresh(first_ms, end_ms, name)
    assert (await one.rows(name=f'"{name}"'), one.node.erasures.list_deletions(topic_id)) == (rows, deletions)
    return str(caught.value)


@pytest.mark.parametrize("kind", QUERIES)
async def test_the_statement_of_the_warning_gives_the_rows_of_a_new_view(tmp_path, kind):
    async with view_node(tmp_path) as one:
        await fill(one, QUERIES[kind])
        await seal(one, "v")
        await one.delete(1_050, 1_150)
        [warning] = await one.list_warnings("v")
        assert (warning.code, warning.affects_result) == (DELETED, True)
        assert await list_codes(one, "v", 0, 1_000) == await list_codes(one, "v", 3_000, 4_000) == []
        assert await list_codes(one, "v", 2_000, 3_000) == ([DELETED] if kind == "pattern" else [])

        await one.write((1_100, 20), (1_100, 20))
        await run_remedy(one, warning.message)
        await one.define(QUERIES[kind], "fresh")
        await one.catch_up("fresh")
        expected = sorted(await one.rows(name="fresh"))
        for _ in range(2):
            assert sorted(await one.rows()) == expected
            assert await list_codes(one) == []
            await one.finish_erasures("t", "v")
            assert sorted(await one.rows()) == expected
            await run_remedy(one, warning.message)
            await one.catch_up()


async def test_a_cascade_is_marked_without_a_step_and_is_refreshed_from_below(tmp_path):
    async with view_node(tmp_path) as one:
        await fill(one)
        await one.define(DOUBLED, '"By-Two"')
        await one.catch_up("By-Two")
        await mark_blocked(one, "v")
        await one.delete(1_050, 1_150)
        await one.write((1_100, 20))
        assert await list_codes(one, "By-Two", 0, 1_000) == [DELETED]
        assert await list_codes(one, "By-Two", 2_000, 4_000) == []
        assert DELETED in await list_codes(one, "By-Two.__current", 0, 1_000)
        assert await one.query('SELECT n FROM "By-Two.__current" ORDER BY _ts') == [(3,), (12,)]

        [notice] = await run_remedy(one, await fail_to_refresh(one, name="By-Two"))
        await one.catch_up("By-Two")
        assert await list_codes(one) == []
        assert DELETED in await list_codes(one, "By-Two")
        await run_remedy(one, notice.message)
        await one.catch_up("By-Two")
        assert sorted(await one.rows(name='"By-Two"')) == [(0, 21), (2_000, 12)]
        assert await list_codes(one, "By-Two") == []


async def test_a_view_inherits_the_marks_of_its_source_but_not_its_earlier_deletions(tmp_path):
    async with view_node(tmp_path) as one:
        await fill(one)
        await one.delete(0, 500)
        await one.define(DOUBLED, "above")
        await one.define(SUMS, "beside")
        for name in ("above", "beside"):
            await one.catch_up(name)
        assert (await list_codes(one, "above"), await list_codes(one, "beside")) == ([DELETED], [])
        assert await list_codes(one, "above", 2_000, 4_000) == []
        await one.delete(3_000, 3_001, "v")
        assert await list_codes(one, "above", 2_000, 4_000) == [DELETED]
        assert await list_codes(one, "v", 2_000, 4_000) == []


async def test_a_refresh_repairs_missed_events_and_faulty_values_in_its_range(tmp_path):
    async with view_node(tmp_path) as one:
        await one.write((500, {"s": "a", "n": "broken"}))
        await fill(one)
        await one.define(DOUBLED, "above")
        await one.write((1_200, 10), (2_200, 10), (3_200, 10))
        for name in ("v", "above"):
            await one.catch_up(name)
        await one.refresh(2_300, 2_400)
        assert "view_missed_events" not in await list_codes(one, "v", 2_000, 3_000)
        assert "view_missed_events" in await list_codes(one, "v", 3_000, 4_000)
        await one.refresh(0, 9_000)
        assert await list_codes(one) == ["view_faulty_input"]

        await one.delete(500, 501)
        for name in ("v", "above"):
            await one.refresh(0, 9_000, name)
            await one.catch_up(name)
            assert await list_codes(one, name) == []
        assert sorted(await one.rows(name="above")) == [(0, 13), (2_000, 32)]


async def test_a_deletion_during_a_refresh_marks_the_new_rows(tmp_path, monkeypatch):
    async with view_node(tmp_path) as one:
        await fill(one)
        commit = _Refresh.commit

        async def commit_late(refresh, replacement):
            await one.delete(0, 500)
            await commit(refresh, replacement)

        monkeypatch.setattr(_Refresh, "commit", commit_late)
        await one.refresh(0, 4_000)
        assert await list_codes(one, "v", 0, 1_000) == [DELETED]


async def test_no_query_sees_both_the_old_and_the_new_rows_or_neither(tmp_path):
    async with view_node(tmp_path) as one:
        await fill(one)

        async def refresh_often():
            for _ in range(4):
                await one.refresh(0, 4_000)

        refreshes = asyncio.ensure_future(refresh_often())
        while not refreshes.done():
            assert await one.query("SELECT count(*), sum(n) FROM v") == [(4, 15)]
            await asyncio.sleep(0)
        await refreshes


async def test_current_rows_fail_instead_of_lacking_the_rows_that_were_replaced_meanwhile(tmp_path, monkeypatch):
    async with view_node(tmp_path) as one:
        await fill(one)
        compute = one.sql._compute_current

        async def compute_and_refresh(*arguments):
            overlay = await compute(*arguments)
            await one.refresh(0, 4_000)
            return overlay

        monkeypatch.setattr(one.sql, "_compute_current", compute_and_refresh)
        with pytest.raises(SourceChangedError, match="refreshed"):
            await one.query('SELECT sum(n) FROM "v.__current"')


async def test_the_views_above_are_marked_after_a_crash_before_the_ledger(tmp_path, monkeypatch):
    async with view_node(tmp_path) as one:
        await fill(one)
        await one.define(DOUBLED, "above")
        await one.catch_up("above")

        async def fail(*_):
            raise NotLeaderError

        with monkeypatch.context() as patch:
            patch.setattr(MaterializedViewStore, "_record_deletion", fail)
            with pytest.raises(NotLeaderError):
                await one.views.scheduler.refresh(one.node.topics.get("v").topic_id.bytes, FIRST_WINDOW)
    async with view_node(tmp_path) as one:
        for name in ("t", "v", "above"):
            await one.time.ready(one.node.topics.get(name))
        await one.node.materialized.record_refreshes(one.node.topics.get("v").topic_id.bytes)
        assert sorted(await one.rows()) == [(0, 1), (1_000, 2), (2_000, 4), (3_000, 8)]
        assert await list_codes(one, "above") == [DELETED]


async def test_a_key_that_was_erased_in_the_view_does_not_return(tmp_path):
    async with view_node(tmp_path) as one:
        await one.write((200, {"s": "gone", "n": 5}), (300, {"s": "both", "n": 6}))
        await fill(one, ROWS)
        await one.node.erasures.erase("v", b"gone")
        await one.node.erasures.erase("t", b"both")
        await one.write((400, {"s": "gone", "n": 7}), (500, {"s": "both", "n": 9}))
        await one.refresh(0, 1_000)
        assert sorted(await one.rows())[:4] == [(100, 1), (400, 7), (500, 9), (1_100, 2)]


async def test_a_refresh_uses_the_lookup_table_of_today_and_a_deletion_there_changes_no_row(tmp_path):
    async with view_node(tmp_path) as one:
        await one.create_source("rates", partitions=1)
        await one.write((10, 2), (20, 3), topic="rates")
        await fill(one, 'SELECT t._ts, t.n * r.n AS n FROM t JOIN "rates.__latest" r ON r.s = t.s')
        context = one.make_context()
        await one.catch_up(context=context)
        await one.delete(20, 21, "rates")
        await one.catch_up(context=context)
        assert (await one.rows())[0] == (100, 3)
        assert await list_codes(one) == []
        assert (await one.position()).lookup_floors in {(), ((0,),)}
        await one.refresh(0, 1_000)
        assert sorted(await one.rows())[:2] == [(100, 2), (1_100, 6)]


async def test_too_many_rows_fail_with_a_shorter_range_that_works(tmp_path):
    async with view_node(tmp_path) as one:
        await one.write(*((ms, ms**5 % 999_983) for ms in range(0, 4_000, 50)))
        await fill(one, ROWS)
        await one.node.topic_admin.set_topic_configs("v", {"materialized.step.bytes": "500"})
        await run_remedy(one, await fail_to_refresh(one))
        assert (len(await one.rows()), (await one.position()).refresh_count) == (84, 1)


async def test_a_refresh_fails_after_delete_records_also_if_only_placeholders_remain(tmp_path):
    async with view_node(tmp_path) as one:
        await one.write((50, {"s": "first", "n": 1}))
        await fill(one)
        await seal(one, "t")
        await one.node.partitions.get(one.node.topics.get("t"), 0).raise_log_start(1)
        assert "DeleteRecords" in await fail_to_refresh(one)
        await one.node.erasures.erase("t", b"first")
        await one.finish_erasures("t")
        message = await fail_to_refresh(one)
        assert "DeleteRecords" in message
        await run_remedy(one, message)


async def test_a_refresh_fails_after_retention(tmp_path, monkeypatch):
    async with view_node(tmp_path) as one:
        await fill(one)
        monkeypatch.setattr(one.node.materialized, "get_expired_ms", lambda _: START_MS + 1_500)
        message = await fail_to_refresh(one)
        assert "retention" in message
        assert message.endswith("FROM '2023-11-14T00:00:02Z' TO '2023-11-14T00:00:04Z'")


async def test_a_refresh_fails_while_the_view_is_blocked_and_for_the_time_of_a_former_source(tmp_path):
    async with view_node(tmp_path) as one:
        await fill(one)
        await one.node.topic_admin.delete_topic("t")
        assert "blocked" in await fail_to_refresh(one)
        await one.create_source()
        await one.write((100, 1))
        await one.delete(0, 4_000)
        await one.define(SUMS)
        assert "replacement" in await fail_to_refresh(one)
        assert DELETED not in await list_codes(one)


async def test_a_query_that_fails_changes_nothing(tmp_path, monkeypatch):
    async with view_node(tmp_path) as one:
        await fill(one)

        async def fail(*_):
            raise InvalidQueryError("Overflow.")

        monkeypatch.setattr(StepQueries, "query_range", fail)
        assert "Overflow" in await fail_to_refresh(one)


async def test_only_the_written_time_of_a_materialized_view_can_be_refreshed(tmp_path):
    async with view_node(tmp_path) as one:
        await fill(one)
        assert await one.refresh(4_000, 9_000) == []
        assert (await one.position()).refresh_count == 0
        assert "not a materialized view" in await fail_to_refresh(one, name="t")
        assert "empty" in await fail_to_refresh(one, 1_000, 1_000)


async def test_a_refresh_needs_alter_and_delete_and_reads_as_the_owner(tmp_path):
    async with view_node(tmp_path) as one:
        await fill(one)
        operator = Requester(Principal("operator"), "127.0.0.1")
        admin = acl("User:root", Operation.ALL, CLUSTER_NAME, kind=ResourceType.CLUSTER)
        owner = [acl("User:ANONYMOUS", Operation.ALL, name) for name in ("t", "v")]
        await one.node.access.add_acls([admin, *owner])
        for operation in (Operation.ALTER, Operation.DELETE):
            with pytest.raises(ForbiddenError):
                await one.refresh(0, 1_000, requester=operator)
            await one.node.access.add_acls([acl("User:operator", operation, "v")])
        await one.refresh(0, 1_000, requester=operator)
        await one.node.access.add_acls([acl("User:ANONYMOUS", Operation.READ, "t", is_denied=True)])
        assert "lacks Read" in await fail_to_refresh(one)


async def test_a_refresh_fails_for_a_lagging_table_and_a_synced_view(tmp_path, monkeypatch):
    async with view_node(tmp_path) as one:
        await fill(one, ROWS)
        await one.create_source("u")
        await one.write((100, 1), topic="u")
        await one.close_before(4_000, "u")
        await one.define('SELECT u._ts, r.n FROM u JOIN "v.__latest" r ON r._key = u._key', "joined")
        await one.catch_up("joined")
        await mark_blocked(one, "v")
        assert "lookup table is behind" in await fail_to_refresh(one, name="joined")

        with monkeypatch.context() as patch:
            patch.setitem(one.node.catalog.sync.destinations, one.node.topics.get("v").topic_id.bytes, None)
            assert "synced" in one.node.materialized.find_refresh_obstacle(one.node.topics.get("v").topic_id.bytes)


async def test_after_a_truncation_the_warning_and_the_failure_name_a_remedy_that_works(tmp_path):
    async with view_node(tmp_path) as one:
        await fill(one)
        await one.node.partitions.get(one.node.topics.get("t"), 0).raise_log_start(4)
        await one.write((100, 10), (3_100, 80))
        await one.catch_up()
        [warning] = await one.list_warnings("v")
        for message in (warning.message, await fail_to_refresh(one)):
            assert "drop the view and create it again" in message
            assert "timesplit delete" not in message
        await one.execute("DROP MATERIALIZED VIEW v")
        await one.define(SUMS)
        await one.catch_up()
        assert (await one.rows(), await list_codes(one)) == ([(0, 10), (3_000, 80)], [])


async def test_a_deletion_marks_the_rows_of_a_former_longer_pattern(tmp_path):
    async with view_node(tmp_path) as one:
        await fill(one, QUERIES["pattern"])
        for within_ms in ("200", "100"):
            await one.define(QUERIES["pattern"].replace("1500", within_ms))
        await one.delete(1_050, 1_150)
        assert await list_codes(one, "v", 2_000, 3_000) == [DELETED]
        [warning] = await one.list_warnings("v")
        await run_remedy(one, warning.message)
        assert await list_codes(one) == []


async def test_a_mark_outlasts_a_source_that_is_dropped_before_the_next_step(tmp_path):
    async with view_node(tmp_path) as one:
        await fill(one)
        await one.delete(1_050, 1_150)
        await one.node.topic_admin.delete_topic("t")
        assert DELETED in await list_codes(one)
        await one.create_source()
        await one.define(SUMS)
        await one.catch_up()
        assert DELETED in await list_codes(one)


async def test_a_refresh_fails_if_an_erased_row_has_the_key_and_the_time_of_a_newer_one(tmp_path):
    async with view_node(tmp_path) as one:
        await one.write((200, {"s": "gone", "n": 5}))
        await fill(one, ROWS)
        await one.node.erasures.erase("v", b"gone")
        await one.write((200, {"s": "gone", "n": 7}))
        await one.catch_up()
        assert "00:00:00.200" in await fail_to_refresh(one)
        await one.refresh(0, 200)
        await one.refresh(201, 4_000)
        assert sorted(await one.rows())[:3] == [(100, 1), (200, 7), (1_100, 2)]


async def test_a_refresh_of_a_range_without_rows_does_not_mark_the_views_above(tmp_path):
    async with view_node(tmp_path) as one:
        await fill(one)
        await one.define(DOUBLED, "w")
        await one.catch_up("w")
        assert not await one.refresh(-9_000, -5_000)
        assert await list_codes(one, "w") == []


async def test_the_warning_about_several_ranges_has_statements_that_run_one_by_one(tmp_path):
    async with view_node(tmp_path) as one:
        await fill(one)
        await one.delete(0, 200)
        await one.delete(2_000, 2_200)
        [warning] = await one.list_warnings("v")
        for advice in warning.message.split(", and then:"):
            await run_remedy(one, advice)
        assert await list_codes(one) == []
