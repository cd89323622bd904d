"""Backups, restores and copies of materialized views."""

import asyncio
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from query.materialized.errors import BlockedError, WidenedError
from sharding.access.interfaces import AclFilter
from sharding.backups.cut_readings import CutReader
from sharding.errors import InvalidRequestError, InvalidTopicError
from sharding.topics import materialized_rules
from store.model.events import TIMESTAMP_MS_MIN, Record
from tests.query.materialized.definition.test_declarations import WEEK_MS, compute, group, produce
from tests.query.materialized.steps.test_lookups import NAMES, create_table, look_up
from tests.support.backup_nodes import backup_nodes, deny_exact_cuts
from tests.support.partitions import append_with_retry
from tests.support.polling import until_true
from tests.support.transactions import TransactionalProducer
from tests.support.view_node import START_MS, SUMS, serve_views
from timesplit.backups.errors import SourceChangedError
from timesplit.backups.restore import restore
from timesplit.backups.topic_saver import TopicSaver
from timesplit.clients.node_client import ClientError
from timesplit.clients.source_topic import SourceTopic
from timesplit.copies.errors import CopyError
from timesplit.copies.settings import CopyOptions
from timesplit.copies.topic_copy import copy_topic

from .test_access import ACLS

ROWS = "SELECT _ts, _key, n FROM t"
CHAINED = "SELECT _ts, _key, n FROM v"
DENY_SOURCE = {"acls": [*ACLS[:2], ACLS[2] | {"principal": "User:*"}]}


@asynccontextmanager
async def cluster(folder, query=ROWS):
    """Start a node whose materialized view `v` has read the event at 100 ms, and is complete before 1,000 ms."""
    time = SimpleNamespace(until=lambda is_done: until_true(is_done, what="the request"))
    async with backup_nodes(folder) as nodes, serve_views(nodes.node(1), folder, time) as one:
        await one.create_source()
        await one.define(query)
        await advance(one, 1_000, (100, 1))
        yield nodes, one


async def advance(one, end_ms, *events, names="v"):
    await one.write(*events)
    await one.close_before(end_ms)
    for name in names:
        await one.catch_up(name)


async def roll_back(nodes, names, **options):
    """Delete and restore topics, whose names are single letters. Return their notes."""
    for name in filter(nodes.node(1).topics.find, names):
        await nodes.node(1).topic_admin.delete_topic(name)
    results = []
    await asyncio.to_thread(restore, nodes.client(), nodes.backup_storage, [*names], None, results.append, **options)
    return {one.name: " ".join(one.notes) for one in results}


@pytest.mark.parametrize("generation", [pytest.param(1, marks=pytest.mark.evidence), 2])
async def test_a_restored_materialized_view_is_blocked_and_then_continues_exactly(tmp_path, generation):
    async with cluster(tmp_path, SUMS) as (nodes, one):
        await one.write((200, 7), (1_100, 2))
        await nodes.backup()
        await one.close_before(2_000)
        await one.catch_up()
        await one.node.streams.get("v").seal()
        await nodes.backup()
        assert "OR REPLACE" in (await roll_back(nodes, "vt", generation=generation))["v"]
        assert await one.rows() == [(0, 1), (1_000, 2)][:generation]
        listing = "SELECT state, definition FROM information_schema.materialized_views"
        assert await one.query(listing) == [("blocked", SUMS)]
        with pytest.raises(BlockedError, match="restored"):
            await one.catch_up()
        with pytest.raises(InvalidTopicError):
            await one.close_before(5_000, "v")
        await one.define(SUMS)
        await advance(one, 3_000, (2_100, 3))
        await one.node.streams.get("v").seal()
        assert await one.rows() == [(0, 1), (1_000, 2), (2_000, 3)]
        assert await nodes.read_log("v.__late", 1) == [(0, 0, [])]
        assert await one.list_problems() == [("missed", 1), ("skipped", 1)]


async def test_a_join_continues_with_a_restored_table_and_is_itself_restored_as_not_covered(tmp_path):
    async with cluster(tmp_path, "SELECT _ts, _key, s AS name FROM t") as (nodes, one):
        await create_table(one)
        await one.define(NAMES)
        await nodes.backup()
        await roll_back(nodes, "z")
        assert await look_up(one, 1) == "old"
        await roll_back(nodes, "vtz")
        [view] = (await one.node.erasures.erase("z", b"2")).dependents
        assert (view.name, view.is_covered) == ("v", False)
        await one.define(NAMES)
        assert await look_up(one, 1) == "old"


async def test_a_restored_materialized_view_keeps_its_dialect_and_zone(tmp_path):
    text = "SELECT _ts, n / 2 + extract(timezone_hour FROM _ts)::int AS n FROM t"
    async with cluster(tmp_path, f"/* postgres_dialect=postgresql TimeZone=Asia/Tokyo */ {text}") as (nodes, one):
        await nodes.backup()
        await roll_back(nodes, "vt")
        await one.define(text)
        await advance(one, 2_000, (1_100, 7))
        assert await one.rows() == [(100, 9), (1_100, 12)]


@pytest.mark.parametrize(
    ("changed", "has_cuts"), [("", False), pytest.param("t", True, marks=pytest.mark.evidence), ("w", True)]
)
async def test_a_chain_that_advances_during_a_backup_is_never_ahead_of_its_sources(
    tmp_path, monkeypatch, changed, has_cuts
):
    async with cluster(tmp_path) as (nodes, one):
        await one.define(CHAINED, "w")
        loop, seconds, failing = asyncio.get_running_loop(), iter(range(2, 90)), {changed}
        read_view, save_topic, read_shards = SourceTopic.read_view, TopicSaver.save, CutReader.read

        async def advance_once():
            n = next(seconds)
            await advance(one, n * 1_000, (n, n), (n * 1_000 - 1, n), names="vw")

        def step():
            asyncio.run_coroutine_threadsafe(advance_once(), loop).result()

        async def read_after_a_step(*arguments, **options):
            await advance_once()
            return await read_shards(*arguments, **options)

        def read_between_steps(source):
            step()
            view = read_view(source)
            step()
            return view

        def save_or_fail(saver, *arguments):
            if saver.source.name in failing:
                failing.clear()
                raise SourceChangedError("It changed")
            return save_topic(saver, *arguments)

        if has_cuts:
            monkeypatch.setattr(CutReader, "read", read_after_a_step)
        else:
            deny_exact_cuts(monkeypatch)
            monkeypatch.setattr(SourceTopic, "read_view", read_between_steps)
        monkeypatch.setattr(TopicSaver, "save", save_or_fail)
        await nodes.backup()
        await roll_back(nodes, "wvt")
        assert one.node.materialized.list_definitions()["w"].indirect_sources == ("t",)
        await one.define(ROWS)
        await one.define(CHAINED, "w")
        await advance(one, 100_000, (500, -1), names="vw")
        for name in "vw":
            assert sorted(await one.rows(name=name)) == sorted(await one.rows(name="t"))
            assert (await one.position(name)).skipped_before_ms == TIMESTAMP_MS_MIN


@pytest.mark.parametrize(
    "names", [pytest.param("t", marks=pytest.mark.evidence), pytest.param("v", marks=pytest.mark.evidence), "tv"]
)
async def test_offsets_from_another_pass_or_topic_are_replaced_with_a_warning(tmp_path, names):
    async with cluster(tmp_path) as (nodes, one):
        await nodes.backup()
        await advance(one, 2_000, (1_100, 2))
        await nodes.backup("v")
        notes = await roll_back(nodes, names)
        assert "v" not in names or "skipped_before" in notes["v"]
        with pytest.raises(BlockedError):
            await one.catch_up()
        await one.define(ROWS)
        await one.catch_up()
        await advance(one, 3_000, (1_100, 2), (2_100, 3))  # A producer repeats what the restore has lost.
        assert await one.rows() == [(100, 1), (1_100, 2), (2_100, 3)]
        assert (await one.position()).skipped_before_ms == START_MS + 2_000
        assert await one.list_problems() == [("missed", 1), ("skipped", 1)]


@pytest.mark.parametrize("names", [pytest.param("t", marks=pytest.mark.evidence), "tvwx"])
async def test_every_window_that_a_restore_has_left_incomplete_is_marked(tmp_path, names):
    queries = {"v": ROWS, "w": SUMS, "x": SUMS.replace("FROM t", "FROM v")}
    async with cluster(tmp_path) as (nodes, one):
        for name, query in queries.items():
            await one.define(query, name)
        await advance(one, 1_050, (1_100, 1), names="vwx")
        await nodes.backup()
        await one.write((1_600, 1), (2_100, 1), (3_100, 1))
        await roll_back(nodes, names)
        for name, query in queries.items():
            await one.define(query, name)
            await one.catch_up(name)
        await advance(one, 2_000, (4_200, 0), names="vwx")
        await advance(one, 5_000, (3_600, 1), (4_100, 1), names="vwx")
        for name in "wx":
            assert (await one.rows(name=name))[-2:] == [(3_000, 1), (4_000, 1)]
            texts = (f"FROM {name} WHERE _ts = '2023-11-14 00:00:0{second}Z'" for second in range(5))
            assert [len(await one.list_problems(text)) for text in texts] == [0, 1, 1, 1, 0]
        listing = "SELECT epoch_ms(skipped_before) FROM information_schema.materialized_views WHERE name = 'w'"
        assert await one.query(listing) == [(START_MS + 4_000,)]


async def test_a_transaction_that_was_open_in_the_source_leaves_its_offsets_unread(tmp_path):
    async with cluster(tmp_path) as (nodes, one):
        await (producer := TransactionalProducer(one.node, "open")).init()
        await producer.write(one.node.topics.get("t"), 0, [Record(0, START_MS + 200, b"a", b'{"n":9}')], nodes.now_ms())
        await one.write((300, 2), partition=1)
        await one.catch_up()
        await nodes.backup()
        await roll_back(nodes, "tv")
        await one.define(ROWS)
        await advance(one, 2_000, (400, 3))
        assert (await one.rows(), await one.list_problems()) == ([(100, 1), (300, 2), (400, 3)], [])


async def test_copies_under_other_names_continue_together(tmp_path):
    async with cluster(tmp_path) as (nodes, one):
        await one.write((1_100, 2))
        await one.close_before(2_000)
        await nodes.backup()
        for name in "tv":
            await nodes.restore(name, f"{name}2")
        await one.define(f"{ROWS}2", "v2")
        await one.catch_up("v2")
        assert (await one.rows(name="v2"), await one.rows()) == ([(100, 1), (1_100, 2)], [(100, 1)])


async def test_a_window_that_had_partly_expired_is_skipped_after_a_restore(tmp_path):
    async with cluster(tmp_path, SUMS) as (nodes, one):
        for ms in 1_100, 1_600:
            await advance(one, ms + 100, (ms, 2), names="")
            await one.node.streams.get("t").seal()
        await nodes.apply_retention("t", "history.retention.ms")
        await nodes.backup()
        await roll_back(nodes, "tv")
        await one.define(SUMS)
        await advance(one, 3_000, (1_900, 2), (2_100, 3))
        assert (await one.rows(), await one.list_problems()) == ([(0, 1), (2_000, 3)], [("skipped", 1)])


@pytest.mark.parametrize(
    ("dropped", "is_saved_again"), [pytest.param("", False, marks=pytest.mark.evidence), ("wv", False), ("wv", True)]
)
async def test_a_key_that_the_source_erased_later_is_not_restored(tmp_path, dropped, is_saved_again):
    async with cluster(tmp_path / "old") as (nodes, one), backup_nodes(tmp_path / "new", seed=1) as other:
        await one.define(CHAINED, "w")
        await advance(one, 2_000, (1_100, {"s": "secret", "n": 2}), names="vw")
        await nodes.backup("w")
        for name in dropped:
            await one.execute(f"DROP MATERIALIZED VIEW {name}")
        await nodes.http("POST", "/topics/t/erasures", {"key": "secret"})
        target, other.backup_storage = other if is_saved_again else nodes, nodes.backup_storage
        if is_saved_again:
            await one.create_source("unrelated")
            assert all(file.original for file in (await nodes.backup("unrelated")).topics[-1].packs)
        await target.restore("w", "copy", generation=1)
        assert [row.key for row in (await target.read_log("copy", 1))[0][2]] == [b"a"]


@pytest.mark.parametrize("is_saved_again", [pytest.param(False, marks=pytest.mark.evidence), True])
async def test_an_erased_binary_key_is_not_restored_from_a_dropped_pattern(tmp_path, is_saved_again):
    query = """SELECT * FROM t MATCH_RECOGNIZE (PARTITION BY _key ORDER BY _ts MEASURES LAST(_ts) AS _ts, a.n AS n
        AFTER MATCH SKIP TO NEXT ROW PATTERN (a) WITHIN INTERVAL 1 second DEFINE a AS n > 1)"""
    async with cluster(tmp_path, query) as (nodes, one):
        records = [Record(at, START_MS + 1_100 + at, key, b'{"n": 2}') for at, key in enumerate((b"\xff", b"\xfe"))]
        await append_with_retry(lambda: one.node.partitions.get(one.node.topics.get("t"), 0), records, one.node.now_ms)
        await advance(one, 2_000, (1_500, 1))
        await nodes.backup("v")
        await one.execute("DROP MATERIALIZED VIEW v")
        await nodes.http("POST", "/topics/t/erasures", {"key_base64": "/w=="})
        if is_saved_again:
            (saved,) = (topic for topic in (await nodes.backup("t")).topics if topic.name == "v")
            assert [bool(file.original) for file in saved.packs] == [True]
        await nodes.restore("v", "copy", generation=1)
        assert [row.key for row in (await nodes.read_log("copy", 1))[0][2]] == [rb"\xfe"]


async def test_the_query_is_saved_and_restored_only_with_read_on_the_source(tmp_path):
    async with cluster(tmp_path, f"{ROWS} WHERE s <> 'secret'") as (nodes, one):
        await nodes.http("POST", "/acls", DENY_SOURCE)
        assert (await nodes.backup("v")).topics[0].materialized.position.offsets == ()
        assert b"secret" not in (nodes.backup_folder / "backup.json").read_bytes()
        assert ["without its query" in text for text in nodes.warnings] == [True]
        assert "ordinary topic" in (await nodes.restore("v", "copy")).notes[0]
        assert not one.node.topics.get("copy").is_materialized


async def test_a_restore_sets_no_owner_or_template_and_changes_no_existing_topic(tmp_path):
    async with cluster(tmp_path) as (nodes, one):
        saved = await nodes.http("GET", "/topics/v/backup/materialized")
        saved["query"][1], saved["owner"], saved["suspension"] = "SELECT 1", "User:admin", ""

        async def load(name, **changes):
            await nodes.http("POST", f"/topics/{name}/restore/materialized", {"view": saved | changes})

        for name, count in ("new", 1), ("wide", 2):
            await one.create_source(name, partitions=count, configs={"restoring": "true"})
        for name, cause in ("t", "not being restored"), ("v", "not being restored"), ("wide", "one partition"):
            with pytest.raises(ClientError, match=cause):
                await load(name)
        for change in {"position": [1 << 63]}, {"query": [*saved["query"][:5], [0]]}, {"text": "x" * 200_000}:
            with pytest.raises(ClientError, match="invalid"):
                await load("new", **change)
        await load("new")
        await load("new")
        found = one.node.materialized.list_definitions()["new"]
        assert (found.owner, found.query.template, bool(found.suspension)) == ("User:ANONYMOUS", "", True)


async def test_beyond_the_limit_a_dropped_materialized_view_becomes_an_ordinary_topic(tmp_path, monkeypatch):
    monkeypatch.setattr(materialized_rules, "VIEWS_MAX", 1)
    async with cluster(tmp_path) as (nodes, one):
        await nodes.backup()
        await one.execute("DROP MATERIALIZED VIEW v")
        await one.define(ROWS, "w")
        await nodes.backup()
        assert "at most 1 " in (await roll_back(nodes, "tvw"))["v"]
        assert ([*one.node.materialized.list_definitions()], await one.rows()) == (["w"], [(100, 1)])


async def test_a_materialized_view_can_be_copied_from_but_not_into(tmp_path):
    async with cluster(tmp_path) as (nodes, one):
        await asyncio.to_thread(copy_topic, nodes.client(), "v", "copy", CopyOptions(), lambda _: None)
        assert (await one.rows(name="copy"), one.node.topics.get("copy").is_materialized) == ([(100, 1)], False)
        await one.define(ROWS, "empty")
        with pytest.raises(CopyError, match="materialized view"):
            await asyncio.to_thread(copy_topic, nodes.client(), "copy", "empty", CopyOptions(), lambda _: None)


async def test_a_backup_names_no_hidden_source_but_keeps_those_that_it_knew(tmp_path):
    async with cluster(tmp_path) as (nodes, one):
        await one.define(CHAINED, "w")
        await nodes.backup("w")
        hidden = [DENY_SOURCE["acls"][2] | {"operation": "all"}]
        await nodes.http("POST", "/acls", {"acls": [*ACLS[:2], *hidden]})
        for name, source in ("v", "(hidden)"), ("w", "v"):
            saved = await nodes.http("GET", f"/topics/{name}/backup/materialized")
            assert saved["source"] == source
            assert "t" not in (*saved["other_sources"], *saved["indirect_sources"])
        assert [topic.key_sources for topic in (await nodes.backup("v", "w")).topics] == [(), ("v", "t")]
        assert sum("may not describe" in text for text in nodes.warnings) == 2

        await nodes.restore("v", "copy")
        dependents = (await one.node.erasures.erase("t", b"a")).dependents
        assert {view.name: view.is_covered for view in dependents}["copy"] is False
        await one.node.access.remove_acls([AclFilter(name="t")])
        await one.define(ROWS, "copy")
        await advance(one, 2_000, (1_100, 2), names=["copy"])
        assert await one.rows(name="copy") == [(100, 1), (1_100, 2)]


async def test_a_declared_source_keeps_its_history_limit_and_a_fraction_still_widens_it(tmp_path):
    async with cluster(tmp_path) as (nodes, one):
        await produce(one, {"a": 1})
        await one.define(query := group("max(a) AS r"), "w")
        await nodes.backup()
        await roll_back(nodes, "wp")
        for age_ms in (WEEK_MS, 2 * WEEK_MS):
            assert one.node.topic_admin.describe_retention(one.node.topics.get("p")).history.age_ms == age_ms
            await one.node.topic_admin.set_topic_configs("p", {"retention.ms": str(2 * age_ms)})
        await one.define(query, "w")
        await one.write((500, {"a": 1.5}), topic="p")
        with pytest.raises(WidenedError):
            await compute(one, name="w")


async def test_a_restore_bounds_the_missed_ranges_and_the_window_shifts(tmp_path):
    async with cluster(tmp_path, SUMS) as (_, one):
        await advance(one, 2_000, (200, 1))
        saved = await one.node.backups.read_view("v")

        async def load(name, **changes):
            await one.create_source(name, partitions=1, configs={"restoring": "true"})
            await one.node.backups.load_view(name, replace(saved, position=replace(saved.position, **changes)), "")
            position = await one.position(name)
            assert position.missed.count == 1
            return one.node.materialized.list_definitions()[name].keeps_fractions, position.missed_ranges

        for at, ranges in enumerate([[(2 * n, 2 * n + 1) for n in range(65)], [(0, 1 << 63)], [(5, 6), (1, 2)]]):
            with pytest.raises(InvalidRequestError, match="invalid"):
                await load(f"invalid{at}", missed_ranges=tuple(ranges))
        await one.create_source("shifted", partitions=1, configs={"restoring": "true"})
        for shifts_ms in {"began": 1 << 62}, {"x" * (1 << 17): 0}:
            invalid = replace(saved, query=replace(saved.query, window_shifts_ms=shifts_ms))
            with pytest.raises(InvalidRequestError, match="invalid"):
                await one.node.backups.load_view("shifted", invalid, "")
        assert await load("new") == (True, ((START_MS, START_MS + 1_000),))


async def test_a_view_that_is_restored_alone_is_marked_for_the_deletions_since_its_backup(tmp_path):
    async with cluster(tmp_path, SUMS) as (nodes, one):
        await advance(one, 2_000, (1_100, 2))
        await one.delete(1_000, 2_000)
        await one.refresh(1_000, 2_000)
        await nodes.backup()
        await one.delete(0, 1_000)
        await roll_back(nodes, "v")
        await one.define(SUMS)
        await one.catch_up()
        assert (await one.position()).outdated == ((START_MS, START_MS + 1_000),)


async def test_the_advice_of_a_restore_has_the_options_of_the_view(tmp_path):
    async with cluster(tmp_path, SUMS) as (nodes, one):
        await one.define(SUMS, "v WITH ('delay.ms' = '5', 'lookup.wait' = 'false')")
        await nodes.backup()
        assert "WITH ('delay.ms' = '5', 'lookup.wait' = 'false') AS" in (await roll_back(nodes, "vt"))["v"]


async def test_a_restored_view_keeps_waiting_for_the_watermark_of_its_lookup_table(tmp_path):
    joined = 'SELECT t._ts, z.n FROM t JOIN "z.__latest" z USING (s)'
    async with cluster(tmp_path) as (nodes, one):
        await one.create_source("z")
        await one.define(joined, "w WITH ('lookup.wait' = 'watermark')")
        await nodes.backup()
        await roll_back(nodes, "w")
        await one.define(joined, "w")
        await advance(one, 2_000, (1_100, 0), names="w")
        await one.write((0, 7), topic="z")
        await one.close_before(2_000, "z")
        await one.catch_up("w")
        assert await one.rows(name="w") == [(100, 7), (1_100, 7)]
