"""A backup has whole transactions, with the offsets that they committed, and says so if it may not."""

import asyncio
import json
from contextlib import asynccontextmanager
from itertools import count

import pytest
from msgspec.structs import replace

from gateway.wire.error_codes import ErrorCode
from gateway.wire.messages.delete_records import DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic
from sharding.api.groups import CommittedOffset
from sharding.api.transactions import OffsetCommitSpec
from sharding.backups import cuts, holds
from sharding.errors import NotLeaderError, ShardingError
from sharding.transactions.markers import MarkerWriter
from store.model.events import Record
from tests.support.backup_nodes import BackupNodes, backup_nodes, deny_exact_cuts
from tests.support.raw_kafka import RawClient
from tests.support.standby_pair import standby_pair
from tests.support.transactions import TransactionalProducer
from timesplit.backups import inexact_cut
from timesplit.backups.holds import TopicHold
from timesplit.backups.layout import commit_backup, read_backup
from timesplit.backups.restore import restore
from timesplit.backups.topic_saver import TopicSaver
from timesplit.commands import backup as backup_command
from timesplit.errors import EXIT_INEXACT

COMPACTED = {"cleanup.policy": "compact", "max.compaction.lag.ms": "1"}


class Copier:
    """An exactly-once application. Each transaction writes its number to `out` and `state`, and commits it in `in`."""

    def __init__(self, nodes: BackupNodes, group: str = "copier") -> None:
        self.nodes, self.group, self.numbers = nodes, group, count(1)
        self.producer = TransactionalProducer(nodes.node(1), group)

    async def write(self) -> None:
        node, now_ms, number = self.nodes.node(1), self.nodes.now_ms(), next(self.numbers)
        if number == 1:
            await self.producer.init()
        for name in "out", "state":
            record = Record(0, now_ms, self.group.encode(), b"%d" % number)
            await self.producer.write(node.topics.get(name), 0, [record], now_ms)
        offsets = OffsetCommitSpec(self.group, -1, "", None, {("in", 0): CommittedOffset(offset=number)})
        await node.transactions.commit_offsets(self.group, self.producer.identity, offsets, may_add=True)

    async def commit(self) -> None:
        await self.producer.end(is_commit=True)

    async def copy(self, times: int = 1) -> None:
        for _ in range(times):
            await self.write()
            await self.commit()


@asynccontextmanager
async def application(tmp_path):
    async with backup_nodes(tmp_path) as nodes:
        for name, configs in ("in", {}), ("out", {}), ("state", COMPACTED):
            await nodes.http("POST", "/topics", {"name": name, "partitions": 1, "configs": configs})
        await nodes.produce("in", 0, [Record(at, nodes.now_ms(), None, b"{}") for at in range(5_000)])
        yield nodes, Copier(nodes)


async def roll_back(nodes: BackupNodes, generation: int | None = None) -> list[str]:
    """Replace all topics with their backup, and return the warnings."""
    for topic in (await nodes.http("GET", "/topics"))["topics"]:
        if topic["name"] in {"in", "out", "state", "late"}:
            await nodes.http("DELETE", f"/topics/{topic['name']}")
    arguments = nodes.client(), nodes.backup_storage, [], None, lambda _: None
    return list((await asyncio.to_thread(restore, *arguments, generation=generation)).warnings)


async def read_progress(nodes: BackupNodes, group: str = "copier") -> tuple[int, list[int], int]:
    """Return a copier's offset, its results and its state."""
    values = {}
    for name in "out", "state":
        ((_, _, rows),) = await nodes.read_log(name, 1)
        values[name] = [int(row.value) for row in rows if row.key == group.encode()]
    commits = await nodes.read_commits(group, "in")
    return commits[0].offset if commits else 0, values["out"], max(values["state"], default=0)


def exactly(number: int) -> tuple[int, list[int], int]:
    return number, list(range(1, number + 1)), number


def lose_holds(monkeypatch) -> None:
    """Let DeleteRecords and compaction overtake a backup, as they can on a node that has just restarted."""
    monkeypatch.setattr(TopicHold, "_send", lambda _: None)


def before_saving(monkeypatch, name: str, work, times: int = 1) -> None:
    """Run `work` on the test's loop between the cut and the saving of a topic."""
    loop, save, remaining = asyncio.get_running_loop(), TopicSaver.save, [None] * times

    def work_and_save(saver, *arguments):
        if saver.source.name == name and remaining:
            remaining.pop()
            asyncio.run_coroutine_threadsafe(work(), loop).result()
        return save(saver, *arguments)

    monkeypatch.setattr(TopicSaver, "save", work_and_save)


async def test_incremental_backups_of_overlapping_transactions_are_exact(tmp_path):
    async with application(tmp_path) as (nodes, first):
        copiers, stop = [first, Copier(nodes, "second")], asyncio.Event()

        async def run(copier):
            while not stop.is_set():
                await copier.copy()

        for copier in copiers:
            await copier.copy()
        tasks = [asyncio.create_task(run(copier)) for copier in copiers]
        try:
            backups = [await nodes.backup("in", "out", "state") for _ in range(3)]
        finally:
            stop.set()
            await asyncio.gather(*tasks)
        assert nodes.warnings == []
        for backup in backups:
            assert await roll_back(nodes, backup.generation) == []
            for copier in copiers:
                progress = await read_progress(nodes, copier.group)
                assert progress == exactly(max(progress[0], 1))


@pytest.mark.parametrize("has_cuts", [True, pytest.param(False, marks=pytest.mark.evidence)])
async def test_results_behind_an_open_transaction_are_saved_and_it_follows_in_the_next_backup(
    tmp_path, monkeypatch, has_cuts
):
    async with application(tmp_path) as (nodes, copier):
        if not has_cuts:
            deny_exact_cuts(monkeypatch)
            monkeypatch.setattr(inexact_cut, "MARKER_WAIT_S", 0)
        slow, aborter = Copier(nodes, "slow"), Copier(nodes, "aborter")
        await copier.copy()
        await slow.write()
        await aborter.write()
        await aborter.producer.end(is_commit=False)
        await copier.copy(2)
        before_saving(monkeypatch, "state", slow.commit)
        first = await nodes.backup()
        second = await nodes.backup()
        stable_packs = next(topic for topic in first.topics if topic.name == "out").stable_packs
        assert {*stable_packs} < {*next(topic for topic in second.topics if topic.name == "out").packs}
        for backup, slow_count in (first, 0), (second, 1):
            assert bool(await roll_back(nodes, backup.generation)) is not has_cuts
            found = [await read_progress(nodes, group) for group in ("copier", "slow", "aborter")]
            assert found == [exactly(3), exactly(slow_count), exactly(0)]


@pytest.mark.parametrize("removal", ["erasure", "deletion"])
async def test_an_open_transaction_whose_first_records_are_gone_stays_out_of_the_backup(tmp_path, removal):
    async with application(tmp_path) as (nodes, copier):
        slow, now_ms = TransactionalProducer(nodes.node(1), "slow"), nodes.now_ms()
        await slow.init()
        await slow.write(
            nodes.node(1).topics.get("out"), 0, [Record(at, now_ms, b"slow", b"1") for at in (0, 1)], now_ms
        )
        await copier.copy()
        if removal == "erasure":
            await nodes.node(1).erasures.erase("out", b"slow")
        else:
            await nodes.at_leader("out", 0, lambda partition: partition.raise_log_start(1))
        await nodes.backup()
        await roll_back(nodes)
        assert [await read_progress(nodes, group) for group in ("copier", "slow")] == [exactly(1), exactly(0)]


async def test_a_tail_is_read_again_after_release_0_4_has_rewritten_the_manifest(tmp_path):
    async with application(tmp_path) as (nodes, copier):
        slow = Copier(nodes, "slow")
        await copier.copy()
        await slow.write()
        await copier.copy()
        backup = await nodes.backup()
        topics = [
            replace(topic, partitions=[replace(partition, tail_offset=None) for partition in topic.partitions])
            for topic in backup.topics
        ]
        commit_backup(nodes.backup_storage, replace(backup, topics=topics))
        await nodes.backup()
        await slow.commit()
        await nodes.backup()
        await roll_back(nodes)
        assert [await read_progress(nodes, group) for group in ("copier", "slow")] == [exactly(2), exactly(1)]


async def test_in_an_inexact_backup_the_outputs_end_after_the_changelogs(tmp_path, monkeypatch):
    deny_exact_cuts(monkeypatch)
    lose_holds(monkeypatch)
    monkeypatch.setattr(inexact_cut, "CHANGELOG_SUFFIX", "state")
    async with application(tmp_path) as (nodes, copier):

        async def copy_and_compact():
            await copier.copy()
            await nodes.compact()

        await copier.copy()
        before_saving(monkeypatch, "state", copy_and_compact)
        await nodes.backup()
        (warning,) = nodes.warnings
        assert ("denied" in warning, "lose" in warning) == (True, False)
        await roll_back(nodes)
        assert await read_progress(nodes) == (1, [1, 2], 2)


@pytest.mark.parametrize("has_cuts", [True, False])
async def test_a_backup_without_a_hidden_group_is_inexact_even_if_nothing_is_new(tmp_path, monkeypatch, has_cuts):
    if not has_cuts:
        deny_exact_cuts(monkeypatch)
    async with application(tmp_path) as (nodes, copier):
        await copier.copy()
        allow = {"principal": "User:*", "operation": "all"}
        acls = [
            allow | {"resource_type": "cluster"},
            allow | {"resource_type": "topic", "name": "*"},
            allow | {"resource_type": "group", "name": "copier", "permission": "deny"},
        ]
        await nodes.backup()
        await nodes.http("POST", "/acls", {"acls": acls})
        assert {topic.is_exact for topic in (await nodes.backup()).topics} == {False}
        assert "describe" in nodes.warnings[-1]
        assert "describe" in (await roll_back(nodes))[-1]


@pytest.mark.parametrize(("changelog_count", "may_lose"), [(1, False), (2, True)])
async def test_an_inexact_backup_of_several_changelogs_may_lose_results(
    tmp_path, monkeypatch, changelog_count, may_lose
):
    deny_exact_cuts(monkeypatch)
    async with application(tmp_path) as (nodes, copier):
        for number in range(changelog_count):
            await nodes.http("POST", "/topics", {"name": f"store{number}-changelog", "configs": COMPACTED})
        await copier.copy()
        await nodes.backup()
        assert ["lose" in warning for warning in nodes.warnings] == [may_lose]


async def test_an_erasure_reaches_the_tail_of_an_earlier_generation(tmp_path):
    async with application(tmp_path) as (nodes, copier):
        slow = Copier(nodes, "slow")
        await slow.write()
        await copier.copy()
        await nodes.backup()
        await slow.commit()
        await nodes.node(1).erasures.erase("out", b"copier")
        await nodes.backup()
        async with backup_nodes(tmp_path / "new", seed=1) as target:
            target.backup_storage = nodes.backup_storage
            await roll_back(target, 1)
            assert await read_progress(target) == (1, [], 1)


async def test_a_commit_whose_markers_are_late_makes_the_backup_inexact_but_loses_nothing(tmp_path, monkeypatch):
    monkeypatch.setattr(cuts, "ATTEMPTS_S", 0)
    async with application(tmp_path) as (nodes, copier):
        await copier.copy()
        loop, released, write_marker = asyncio.get_running_loop(), asyncio.Event(), MarkerWriter.write_marker
        has_settled = inexact_cut._has_settled

        async def write_late(*arguments):
            await released.wait()
            await write_marker(*arguments)

        def release(*arguments):
            loop.call_soon_threadsafe(released.set)
            return has_settled(*arguments)

        monkeypatch.setattr(MarkerWriter, "write_marker", write_late)
        monkeypatch.setattr(inexact_cut, "_has_settled", release)
        await copier.copy()
        result = await nodes.run_command(backup_command.command, "--json")
        report = json.loads(result.stdout)
        (warning,) = report["warnings"]
        assert (result.return_value, report["exact"], "'copier'" in warning) == (EXIT_INEXACT, False, True)
        (warning,) = await roll_back(nodes)
        assert "'copier'" in warning
        assert await read_progress(nodes) == exactly(2)


async def test_a_backup_may_lose_results_if_a_commit_has_reached_only_its_group(tmp_path, monkeypatch):
    monkeypatch.setattr(cuts, "ATTEMPTS_S", 0)
    monkeypatch.setattr(inexact_cut, "MARKER_WAIT_S", 0)
    async with application(tmp_path) as (nodes, copier):
        await copier.copy()

        async def fail(*_):
            raise NotLeaderError

        monkeypatch.setattr(MarkerWriter, "write_marker", fail)
        await copier.copy()
        result = await nodes.run_command(backup_command.command)
        assert (result.return_value, "repeat or lose results: 'copier'" in result.output) == (EXIT_INEXACT, True)


async def test_a_backup_is_inexact_if_its_user_may_not_list_all_groups(tmp_path):
    async with application(tmp_path) as (nodes, _):
        allow = {"principal": "User:*", "operation": "all"}
        acls = [allow | {"resource_type": kind, "name": "*"} for kind in ("topic", "group")]
        acls.append(allow | {"resource_type": "cluster"})
        acls.append({"principal": "User:*", "operation": "describe", "resource_type": "cluster", "permission": "deny"})
        await nodes.http("POST", "/acls", {"acls": acls})
        result = await nodes.run_command(backup_command.command)
        assert (result.return_value, "Describe on the cluster" in result.output) == (EXIT_INEXACT, True)


async def delete_input(nodes: BackupNodes, offset: int, timeout_ms: int) -> ErrorCode:
    host, port = nodes.addresses[1][0].split(":")
    client = await RawClient.connect((host, int(port)))
    try:
        request = DeleteRecordsRequest([DeleteRecordsTopic("in", [DeleteRecordsPartition(0, offset)])], timeout_ms)
        return ErrorCode((await client.call("delete_records", 2, request)).topics[0].partitions[0].error_code)
    finally:
        await client.close()


async def test_a_backup_holds_back_deletions_and_compaction_until_it_ends_or_is_gone(tmp_path, monkeypatch):
    async with application(tmp_path) as (nodes, copier):
        codes = []

        async def overtake():
            await copier.copy()
            await nodes.compact()
            codes.append(await delete_input(nodes, 3, 100))

        await copier.copy(2)
        monkeypatch.setattr("timesplit.backups.holds.RELEASE_S", 3_600)
        before_saving(monkeypatch, "state", overtake)
        await nodes.backup()
        codes.append(await delete_input(nodes, 3, 60_000))
        assert (codes, nodes.warnings) == ([ErrorCode.REQUEST_TIMED_OUT, ErrorCode.NONE], [])
        await roll_back(nodes)
        assert await read_progress(nodes) == exactly(2)

        for bound in ("LEASE_S", "HOLD_S_MAX"):
            await nodes.node(1).backup_holds.hold(bound, [nodes.node(1).topics.get("in").topic_id])
            with monkeypatch.context() as patches:
                patches.setattr(holds, bound, 0.1)
                assert await delete_input(nodes, 4, 60_000) is ErrorCode.NONE


async def test_a_user_holds_only_the_topics_that_it_may_read(tmp_path):
    async with application(tmp_path) as (nodes, _):
        allow = {"principal": "User:*", "operation": "all"}
        acls = [allow | {"resource_type": "cluster"}, allow | {"resource_type": "topic", "name": "*"}]
        body = {"hold_id": "h", "topic_ids": [str(nodes.node(1).topics.get(name).topic_id) for name in ("in", "out")]}
        denial = allow | {"resource_type": "topic", "name": "in", "operation": "read", "permission": "deny"}
        await nodes.http("POST", "/acls", {"acls": [*acls, denial]})
        await nodes.http("POST", "/backup/holds", body)
        assert await delete_input(nodes, 1, 30_000) is ErrorCode.NONE


async def test_a_restore_adds_only_the_transactional_ids_that_its_user_may_write_and_says_so(tmp_path):
    async with standby_pair(tmp_path) as pair:
        await pair.a.http("POST", "/topics", {"name": "t"})
        producers = [TransactionalProducer(pair.a.node(1), name) for name in ("allowed", "denied")]
        for producer in producers:
            await producer.init()
            await producer.write(pair.a.node(1).topics.get("t"), 0, [Record(0, 1, None, b"{}")], pair.a.now_ms())
            await producer.end(is_commit=True)
        await pair.a.backup()

        allow = {"principal": "User:*", "operation": "all"}
        acls = [allow | {"resource_type": kind, "name": "*"} for kind in ("topic", "group")]
        acls += [allow | {"resource_type": "cluster"}, allow | {"resource_type": "transactional_id", "name": "allowed"}]
        await pair.b.http("POST", "/acls", {"acls": acls})
        arguments = pair.b.client(), pair.a.backup_storage, [], None, lambda _: None
        (warning,) = (await asyncio.to_thread(restore, *arguments)).warnings
        assert "Write on 1 of the transactional ids" in warning
        transactions = pair.b.node(1).transactions
        await transactions.end("allowed", producers[0].identity, is_commit=True, bumps_epoch=False)
        with pytest.raises(ShardingError):
            await transactions.end("denied", producers[1].identity, is_commit=True, bumps_epoch=False)


async def test_a_backup_without_an_exact_cut_is_inexact_only_with_transactions(tmp_path, monkeypatch):
    deny_exact_cuts(monkeypatch)
    async with application(tmp_path) as (nodes, copier):
        await nodes.backup()
        assert nodes.warnings == []
        await copier.copy()
        await nodes.backup()
        (warning,) = nodes.warnings
        assert "denied" in warning
        assert "'copier'" in warning
        listed = json.loads((await nodes.run_command(backup_command.command, "--list", "--json")).stdout)
        assert [row["exact"] for row in listed["generations"]] == [False, True]
        # A commit may still be incomplete, although there is no new record.
        assert not any(topic.is_exact for topic in (await nodes.backup()).topics)


@pytest.mark.parametrize(
    ("compaction_count", "expected"),
    [pytest.param(0, exactly(2), marks=pytest.mark.evidence), (1, exactly(3)), (2, (3, [1, 2, 3], 4))],
)
async def test_a_compaction_after_the_cut_leads_to_a_later_cut_and_then_to_a_warning(
    tmp_path, monkeypatch, compaction_count, expected
):
    lose_holds(monkeypatch)
    async with application(tmp_path) as (nodes, copier):
        await copier.copy(2)
        await nodes.compact()

        async def continue_copying():
            await copier.copy()
            if compaction_count:
                await nodes.compact()

        before_saving(monkeypatch, "state", continue_copying, max(compaction_count, 1))
        await nodes.backup()
        warnings = [*nodes.warnings, *await roll_back(nodes)]
        assert ["lose" in warning for warning in warnings] == ([True, True] if compaction_count == 2 else [])
        assert await read_progress(nodes) == expected


@pytest.mark.parametrize(
    ("purge_count", "copy_count"), [pytest.param(1, 0, marks=pytest.mark.evidence), (1, 1), (3, 1)]
)
async def test_input_that_is_purged_after_the_cut_leads_to_a_later_cut(tmp_path, monkeypatch, purge_count, copy_count):
    async with application(tmp_path) as (nodes, copier):
        await copier.copy(copy_count)

        async def copy_and_purge():
            await copier.copy()
            (commit,) = await nodes.read_commits("copier", "in")
            await nodes.at_leader("in", 0, lambda partition: partition.raise_log_start(commit.offset))

        # Otherwise the second attempt would reuse the input that the first has saved.
        monkeypatch.setattr(TopicSaver, "_label", None)
        before_saving(monkeypatch, "in", copy_and_purge, purge_count)
        await nodes.backup()
        await roll_back(nodes)
        ((log_start, _, _),) = await nodes.read_log("in", 1)
        if purge_count == 1:
            assert (nodes.warnings, log_start, await read_progress(nodes)) == (
                [],
                copy_count + 1,
                exactly(copy_count + 1),
            )
        else:
            assert "lose" in nodes.warnings[0]


async def test_a_topic_that_is_created_just_before_the_cut_is_saved(tmp_path, monkeypatch):
    async with application(tmp_path) as (nodes, _):
        take = cuts.CutService.take

        async def create_and_take(*arguments):
            if nodes.node(1).topics.find("late") is None:
                await nodes.http("POST", "/topics", {"name": "late"})
            return await take(*arguments)

        monkeypatch.setattr(cuts.CutService, "take", create_and_take)
        saved = {topic.name: (topic.saved_ms, topic.is_exact) for topic in (await nodes.backup()).topics}
        assert saved["late"] == saved["in"] == (saved["in"][0], True)


async def test_a_restore_warns_of_separate_cuts_and_earlier_releases_only_with_transactions(tmp_path):
    async with application(tmp_path) as (nodes, copier):

        def make_old():
            backup = read_backup(nodes.backup_storage)
            topics = [replace(topic, is_exact=None, inexactness=None) for topic in backup.topics]
            commit_backup(nodes.backup_storage, replace(backup, topics=topics))

        await nodes.node(1).groups.commit("plain", -1, "", None, {("in", 0): CommittedOffset(offset=1)})
        await nodes.backup()
        await nodes.backup("in")
        make_old()
        assert await roll_back(nodes) == []

        await copier.copy()
        await nodes.backup()
        assert "earlier backups" in (await nodes.run_command(backup_command.command, "in")).stdout
        assert "different times" in (await roll_back(nodes))[-1]

        await Copier(nodes, "second").copy()
        await nodes.backup()
        make_old()
        warning = (await roll_back(nodes))[-1]
        assert "earlier release" in warning
        assert "'second'" in warning


async def test_a_cut_omits_what_the_user_may_not_describe(tmp_path):
    async with application(tmp_path) as (nodes, copier):
        await copier.copy()
        await Copier(nodes, "hidden").copy()
        ids = [topic["topic_id"] for topic in (await nodes.http("GET", "/topics"))["topics"]]
        allow = {"principal": "User:*", "operation": "all"}
        acls = [
            allow | {"resource_type": "cluster"},
            allow | {"resource_type": "topic", "name": "in"},
            allow | {"resource_type": "group", "name": "copier"},
            allow | {"resource_type": "group", "name": "hidden", "permission": "deny"},
            allow | {"resource_type": "topic", "name": "out", "permission": "deny"},
            allow | {"resource_type": "topic", "name": "state", "permission": "deny"},
        ]
        await nodes.http("POST", "/acls", {"acls": acls})
        cut = (await nodes.http("POST", "/backup/cut", {"topic_ids": ids}))["cut"]
        assert {topic["name"] for topic in cut["topics"]} & {"in", "out", "state"} == {"in"}
        assert [(offset["group"], offset["offset"]) for offset in cut["offsets"]] == [("copier", 1)]
