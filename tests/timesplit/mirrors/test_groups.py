"""The offsets of consumer groups, between a fake Kafka and nodes in this process."""

import asyncio
import json
import re
import shlex
from contextlib import contextmanager
from unittest.mock import patch

import click
import pytest

from gateway.wire.messages.join_group import JoinGroupRequest, JoinGroupRequestProtocol
from sharding.api.mirrored_offsets import UNKNOWN_WRITER_CLIENT_ID
from sharding.groups.commands import SweepGroups
from tests.support.backup_nodes import backup_nodes
from tests.support.fake_kafka import FakeKafka
from tests.support.polling import wait_until
from timesplit.clients.connection import JOIN_GROUP, OFFSET_FETCH
from timesplit.clients.kafka import Commit, KafkaCluster
from timesplit.clients.listener_selection import Servers
from timesplit.clients.mirrored_offsets import list_mirrored_groups
from timesplit.clients.node_client import ClientError
from timesplit.errors import TimesplitError
from timesplit.mirrors.brokers import SourceError
from timesplit.mirrors.groups import GroupCopier, Resolutions
from timesplit.mirrors.source import Source, load_servers
from timesplit.mirrors.target import MirrorTarget
from timesplit.mirrors.target_groups import TargetGroups

from .test_mirror import Pair, clusters, events, short_pauses  # noqa: F401 - a fixture

ENDS = {("t", 0): 10}


async def commit_here(pair, group, offset, client_id="consumer"):
    def commit():
        with KafkaCluster(Servers([pair.nodes.addresses[1][0]]), client_id) as target:
            assert not target.commit(group, [Commit("t", 0, offset, "")])

    await asyncio.to_thread(commit)


async def join_here(pair, group):
    join = JoinGroupRequest(group, 60_000, 60_000, "", "static", "other", [JoinGroupRequestProtocol("p", b"")])
    response = await pair.nodes.kafka(lambda target: target.connect_to_coordinator(group).call(JOIN_GROUP, join))
    assert not response.error_code


async def read_offsets(pair, *names):
    """Return the offset of each group in the first partition, or None."""
    found = {name: await pair.nodes.read_commits(name, "t") for name in names}
    return {name: commits[0].offset if commits else None for name, commits in found.items()}


def get_reasons(pair):
    return json.loads(pair.result.stdout)["differing_groups"]


def get_conflicts(pair):
    return json.loads(pair.result.stdout)["conflicting_groups"]


def find_option(text, name):
    """Return the words of an option that a message suggests."""
    return shlex.split(re.search(f"`({name} .+?)`", text)[1])


@pytest.mark.parametrize("offset_fetch_version", [pytest.param(7, marks=pytest.mark.evidence), 9])
async def test_a_copied_offset_follows_kafka_in_both_directions(tmp_path, offset_fetch_version):
    async with clusters(tmp_path, "t") as (pair, kafka):
        kafka.versions[OFFSET_FETCH.key] = offset_fetch_version
        kafka.commit("denied", "t", 0, 5)
        kafka.denied.add("denied")
        kafka.commit("g", "not mirrored", 0, 1)
        for offset, expected in ((8, 8), (2, 2), (15, 10), (0, 0)):
            kafka.commit("g", "t", 0, offset, f"note {offset}")
            assert await pair.once() == {}
            assert await pair.nodes.read_commits("g", "") == [("t", 0, expected, f"note {offset}")]
            assert ("g" in get_reasons(pair), get_conflicts(pair)) == (offset != expected, [])
        assert "ACL" in get_reasons(pair)["denied"]

        del kafka.groups["g"]
        await pair.once()
        assert "has expired in Kafka" in get_reasons(pair)["g"]
        assert await read_offsets(pair, "g") == {"g": 0}


async def test_changes_that_were_made_here_stay_through_a_restart_a_restore_and_the_promotion(tmp_path):
    expected = {"moved": 10, "reset": 0, "deleted": None, "offset deleted": None, "copied": 8}
    async with clusters(tmp_path, "t", size=3) as (pair, kafka):
        for name in expected:
            kafka.commit(name, "t", 0, 8)
        await pair.once()
        await commit_here(pair, "moved", 10)
        await pair.command("groups", "reset", "reset", "--to", "earliest", "--execute")
        await pair.command("groups", "delete", "deleted")
        coordinator = pair.nodes.node(1).coordinators.find_coordinator("group", "offset deleted").node_id
        assert await pair.nodes.node(coordinator).groups.delete_offsets("offset deleted", [("t", 0)]) == [None]

        async def check(offset_in_kafka, *words):
            kafka.commit("copied", "t", 0, offset_in_kafka)
            assert await pair.mirror(*words) == {}
            assert get_conflicts(pair) == []
            assert await read_offsets(pair, *expected) == expected | {"copied": offset_in_kafka}

        for node_id in (2, 3):
            await pair.nodes.stop(node_id)
            await pair.nodes.start(node_id)
        await check(7, "run", "--once")

        await pair.nodes.backup("t")
        await pair.nodes.http("DELETE", "/topics/t")
        client = pair.nodes.client()
        await asyncio.to_thread(wait_until, lambda: not list_mirrored_groups(client), what="the origins are deleted")
        await pair.nodes.restore("t", "t")
        await check(6, "run", "--once")
        await check(5, "promote")


async def test_a_new_copy_of_a_deleted_topic_gets_all_offsets_again(tmp_path):
    async with clusters(tmp_path, "t") as (pair, kafka):
        for name in ("moved", "deleted"):
            kafka.commit(name, "t", 0, 8)
        await pair.once()
        await commit_here(pair, "moved", 10)
        await pair.command("groups", "delete", "deleted")
        await pair.command("topics", "delete", "t")
        await pair.once()
        assert await read_offsets(pair, "moved", "deleted") == {"moved": 8, "deleted": 8}


async def test_a_conflict_is_reported_and_stops_the_promotion_only_if_records_would_be_skipped(tmp_path):
    skipping = ["app (v2)", "deleted", "has members", "started on both sides"]
    async with clusters(tmp_path, "t", "other") as (pair, kafka):
        for name in ("app (v2)", "deleted", "has members", "repeats"):
            kafka.commit(name, "t", 0, 5)
        await pair.once()
        for name, offset in (("app (v2)", 9), ("started on both sides", 9), ("repeats", 1)):
            await commit_here(pair, name, offset)
        await pair.command("groups", "delete", "deleted")
        await join_here(pair, "has members")
        for name in (*skipping, "repeats"):
            kafka.commit(name, "t", 0, 2)
        before = await read_offsets(pair, *skipping, "repeats")

        async with pair.follow() as follower:
            await pair.nodes.until(lambda: len(follower.warnings) == 5)
        problems = await pair.mirror("promote")
        assert (list(problems), pair.rows["other"]["state"]) == (["t"], "promoted")
        assert "skip offsets 2 to 8" in problems["t"]
        assert get_conflicts(pair) == sorted([*skipping, "repeats"])
        assert await read_offsets(pair, *before) == before

        reasons = get_reasons(pair)
        await pair.once(*find_option(reasons["app (v2)"], "--copy-offsets-of"))
        keep = [find_option(reasons[name], "--keep-offsets-of") for name in ("deleted", "has members")]
        await pair.once(*keep[0], *keep[1])
        kafka.commit("app (v2)", "t", 0, 3)
        assert "started on both sides" in (await pair.mirror("promote"))["t"]
        assert await pair.mirror("promote", "--keep-offsets-of", "started.*") == {}
        assert get_conflicts(pair) == ["repeats"]
        assert await read_offsets(pair, *before) == before | {"app (v2)": 3}


async def test_a_promotion_restarts_the_expiry_of_copied_offsets(tmp_path):
    async with clusters(tmp_path, "t") as (pair, kafka):
        kafka.commit("g", "t", 0, 5)
        await pair.once()
        node = pair.nodes.node(1)
        shard = node.shards[node.shard_access.get_slot_shard_id("group", "g")]
        await shard.submit(SweepGroups(["g"], now_ms=1, before_ms=0))
        await pair.mirror("promote")
        await shard.submit(SweepGroups(["g"], now_ms=2, before_ms=1))
        assert await read_offsets(pair, "g") == {"g": 5}
        await shard.submit(SweepGroups(["g"], now_ms=3, before_ms=2))
        await pair.once()
        assert "expired here" in get_reasons(pair)["g"]


async def test_a_deleted_group_gets_no_offset_in_a_further_topic(tmp_path):
    async with clusters(tmp_path, "t", "u") as (pair, kafka):
        kafka.commit("g", "t", 0, 5)
        await pair.once()
        await pair.command("groups", "delete", "g")
        kafka.commit("g", "u", 0, 5)
        await pair.once()
        assert (get_conflicts(pair), await pair.nodes.read_commits("g", "")) == (["g"], [])
        await pair.once("--copy-offsets-of", "g")
        assert await pair.nodes.read_commits("g", "") == [("t", 0, 5, ""), ("u", 0, 5, "")]


async def test_a_copied_group_that_kafka_hides_stops_the_promotion_until_that_is_accepted(tmp_path):
    async with clusters(tmp_path, "t") as (pair, kafka):
        kafka.commit("g", "t", 0, 8)
        await pair.once()
        kafka.denied.add("g")
        problem = (await pair.mirror("promote"))["t"]
        assert await pair.mirror("promote", *find_option(problem, "--keep-offsets-of")) == {}


async def test_a_local_offset_that_kafka_cannot_replace_stops_the_promotion(tmp_path):
    async with clusters(tmp_path, "t", "u") as (pair, kafka):
        kafka.commit("g", "u", 0, 3)
        await pair.once()
        await commit_here(pair, "g", 9)
        assert list(await pair.mirror("promote", "--copy-offsets-of", "g")) == ["t"]
        await pair.command("groups", "delete", "g")
        assert await pair.mirror("promote", "--copy-offsets-of", "g") == {}


async def test_a_group_with_much_metadata_is_copied_in_several_requests(tmp_path):
    async with clusters(tmp_path) as (pair, kafka):
        kafka.create("t", 4)
        for note in ("first", "second"):
            for partition in range(4):
                kafka.commit("g", "t", partition, 0, note * 500)
            with patch("timesplit.clients.mirrored_offsets.REQUEST_BYTES_MAX", 6_000):
                await pair.once()
            assert [commit.metadata for commit in await pair.nodes.read_commits("g", "t")] == [note * 500] * 4


async def test_a_client_without_a_login_needs_no_acl_on_groups(tmp_path):
    rules = [("topic", "t"), ("cluster", "kafka-cluster")]
    acls = [{"principal": "User:*", "resource_type": kind, "name": name, "operation": "all"} for kind, name in rules]
    async with clusters(tmp_path, "t") as (pair, kafka):
        await pair.nodes.http("POST", "/acls", {"acls": acls})
        kafka.commit("g", "t", 0, 5)
        assert await pair.once() == await pair.mirror("promote") == {}
        assert "Read on the group" in get_reasons(pair)["g"]


async def test_offsets_are_shown_and_changed_only_with_the_acls_of_their_group_and_topic(tmp_path):
    rules = [("group", "g", "read"), ("topic", "t", "read"), ("topic", "t", "alter"), ("topic", "readonly", "read")]
    acls = [{"principal": "User:*", "resource_type": kind, "name": name, "operation": one} for kind, name, one in rules]
    admin = {"principal": "User:admin", "resource_type": "cluster", "name": "kafka-cluster", "operation": "all"}
    async with clusters(tmp_path, "t", "readonly", "hidden") as (pair, kafka):
        for group in ("g", "secret"):
            for name in kafka.topics:
                kafka.commit(group, name, 0, 5)
        await pair.once()
        await pair.nodes.http("POST", "/acls", {"acls": [*acls, admin], "force": True})
        assert await pair.nodes.http("GET", "/mirrors/groups") == {"groups": ["g"]}
        shown = (await pair.nodes.http("POST", "/mirrors/offsets", {"group": "g"}))["offsets"]
        assert [row["topic"] for row in shown] == ["readonly", "t"]
        denied, allowed = ({"expected": row, "origin": {"writer": "local"}, "offset": 1} for row in shown)
        for body in ({"group": "secret"}, {"group": "g", "changes": [denied]}):
            with pytest.raises(ClientError, match="AUTHORIZATION_FAILED"):
                await pair.nodes.http("POST", "/mirrors/offsets", body)
        assert (await pair.nodes.http("POST", "/mirrors/offsets", {"group": "g", "changes": [allowed]}))["is_applied"]


async def test_contradictory_or_useless_options_are_rejected(tmp_path):
    async with clusters(tmp_path, "t") as (pair, kafka):
        kafka.commit("g", "t", 0, 5)
        for words in (
            ("run", "--keep-offsets-of", "g"),
            ("run", "--once", "--accept-loss", "--accept-loss-of", "t"),
            ("promote", "--force", "--copy-offsets-of", "g"),
            ("promote", "--accept-loss-of", "("),
        ):
            with pytest.raises(click.UsageError):
                await pair.mirror(*words)
        with pytest.raises(TimesplitError, match="matches both"):
            await pair.once("--keep-offsets-of", ".*", "--copy-offsets-of", "g")


# The offset in Kafka, the one without an origin here, and the expected one.
OLD_OFFSETS = {
    "advanced": (5, 3, 5),
    "beyond the copy": (15, 3, 10),
    "moved here": (5, 8, 8),
    "active and rewound": (5, 8, 5),
    "active with a faster mirror": (15, 12, 12),
    "has members here": (5, 3, 3),
}


async def test_offsets_without_an_origin_follow_the_higher_side_until_either_side_writes_them(tmp_path):
    with FakeKafka(brokers=2) as kafka:
        kafka.create("t")
        kafka.append("t", 0, events(range(10)))
        async with backup_nodes(tmp_path) as nodes:
            pair = Pair(kafka, nodes)
            await pair.once()
            for name, (theirs, ours, _) in OLD_OFFSETS.items():
                kafka.commit(name, "t", 0, theirs)
                await commit_here(pair, name, ours, UNKNOWN_WRITER_CLIENT_ID)
            kafka.active_groups = {name for name in OLD_OFFSETS if "active" in name}
            await join_here(pair, "has members here")
            # This group has gone on committing here since before the upgrade.
            kafka.commit("still working", "t", 0, 5)
            await commit_here(pair, "still working", 7, UNKNOWN_WRITER_CLIENT_ID)
            await commit_here(pair, "still working", 9)

            await pair.once()
            assert await read_offsets(pair, *OLD_OFFSETS) == {name: row[2] for name, row in OLD_OFFSETS.items()}
            assert "members" in get_reasons(pair)["has members here"]

            kafka.commit("advanced", "t", 0, 1)
            await commit_here(pair, "moved here", 0)
            assert await pair.mirror("promote") == {}
            expected = {"advanced": 1, "moved here": 0, "still working": 9}
            assert await read_offsets(pair, *expected) == expected


async def test_a_new_process_reports_every_commit_in_kafka_since_the_promotion(tmp_path):
    names = ("idle", "lower than here", "as here", "rewound")
    async with clusters(tmp_path, "t") as (pair, kafka):
        for name in names:
            kafka.commit(name, "t", 0, 5)
        await pair.once()
        await pair.mirror("promote")
        for name in (*names, "new"):
            await commit_here(pair, name, 9)
        late = {"lower than here": 6, "as here": 9, "rewound": 2, "new": 1}
        for name, offset in late.items():
            kafka.commit(name, "t", 0, offset)
        await pair.once()
        assert get_reasons(pair).keys() == late.keys()
        await pair.once(*find_option(get_reasons(pair)["rewound"], "--keep-offsets-of"))
        await pair.once()
        assert get_reasons(pair).keys() == late.keys() - {"rewound"}
        assert set((await read_offsets(pair, *late)).values()) == {9}


async def test_a_partition_that_kafka_got_after_the_promotion_does_not_block_the_other_topics_of_a_group(tmp_path):
    async with clusters(tmp_path, "promoted", "t") as (pair, kafka):
        await pair.once()
        await pair.mirror("promote", topics="promoted")
        kafka.add_partitions("promoted", 2)
        kafka.commit("g", "promoted", 1, 0)
        kafka.commit("g", "t", 0, 2)
        assert await pair.mirror("promote", "--keep-offsets-of", "g") == {}
        assert await read_offsets(pair, "g") == {"g": 2}


async def test_an_offset_in_a_topic_that_kafka_has_recreated_is_not_copied_to_the_old_records(tmp_path):
    def check():
        with open_copier(pair) as copier:
            assert copier.copy(ENDS, (), source_ids, is_complete=True).outages

    async with clusters(tmp_path, "t") as (pair, kafka):
        kafka.commit("g", "t", 0, 3)
        await pair.once()
        source_ids = await asyncio.to_thread(read_source_ids, pair)
        kafka.create("t")
        kafka.commit("g", "t", 0, 9)
        await asyncio.to_thread(check)
        assert await read_offsets(pair, "g") == {"g": 3}


@pytest.mark.parametrize("rival", ["client", "second mirror"])
async def test_a_write_between_the_read_and_the_copy_is_not_overwritten(tmp_path, rival):
    async with clusters(tmp_path, "t") as (pair, kafka):
        kafka.commit("g", "t", 0, 5)
        await pair.once()
        kafka.commit("g", "t", 0, 8)
        change, loop = TargetGroups.change, asyncio.get_running_loop()
        rivals = [rival]

        async def interfere():
            if rivals.pop() == "client":
                await commit_here(pair, "g", 2)
            else:
                kafka.commit("g", "t", 0, 2)
                await asyncio.to_thread(copy_once, pair)

        def change_late(self, group, changes):
            if rivals:
                asyncio.run_coroutine_threadsafe(interfere(), loop).result()
            return change(self, group, changes)

        with patch.object(TargetGroups, "change", change_late):
            await pair.once()
        assert await read_offsets(pair, "g") == {"g": 2}


def copy_once(pair):
    with open_copier(pair) as copier:
        return copier.copy(ENDS, (), read_source_ids(pair), is_complete=True)


def read_source_ids(pair):
    topics = MirrorTarget(pair.nodes.client()).list_topics()
    return {name: topic.mirror.source.topic_id for name, topic in topics.items()}


@contextmanager
def open_copier(pair):
    with Source(load_servers(pair.kafka.address, None)) as source:
        yield GroupCopier(source, TargetGroups(pair.nodes.client()), Resolutions())


async def test_unchanged_groups_cost_no_request_and_an_unavailable_coordinator_delays_only_its_own(tmp_path):
    def check():
        source_ids = read_source_ids(pair)
        with open_copier(pair) as copier:
            assert not copier.copy(ENDS, (), source_ids, is_complete=True).outages
            kafka.commit("changed", "t", 0, 6)
            with patch.object(TargetGroups, "read", autospec=True, side_effect=TargetGroups.read) as read:
                copier.copy(ENDS, (), source_ids, is_complete=False)
            assert [call.args[1] for call in read.call_args_list] == ["changed"]
            kafka.commit("changed", "t", 0, 7)
            kafka.down.add(1 - kafka.find_coordinator("changed"))
            assert copier.copy(ENDS, (), source_ids, is_complete=False).outages

    async with clusters(tmp_path, "t") as (pair, kafka):
        await pair.once()
        for name in ("changed", "", "a/b", ".."):
            kafka.commit(name, "t", 0, 5)
        await asyncio.to_thread(check)
        assert await read_offsets(pair, "changed", "", "a/b", "..") == {"changed": 7, "": 5, "a/b": 5, "..": 5}


async def test_losses_are_accepted_only_in_the_matching_topics(tmp_path):
    async with clusters(tmp_path, "t", "app.1-repartition") as (pair, kafka):
        await pair.once()
        for name in kafka.topics:
            kafka.append(name, 0, events(range(5)))
            kafka.delete_records(name, 0, 12)
        problems = await pair.mirror("promote")
        assert problems.keys() == kafka.topics.keys()
        option = find_option(problems["app.1-repartition"], "--accept-loss-of")
        assert list(await pair.mirror("promote", *option)) == ["t"]
        assert "offsets 10 to 11" in pair.result.stderr
        assert pair.rows["app.1-repartition"]["state"] == "promoted"
        assert await pair.once("--accept-loss-of", "t") == {}
        await pair.assert_equal(*kafka.topics)


@pytest.mark.real_time
async def test_a_timesplit_source_is_rejected(tmp_path):
    async with backup_nodes(tmp_path) as nodes:
        await nodes.http("POST", "/topics", {"name": "t"})
        address = (await nodes.http("GET", "/cluster"))["nodes"][0]["kafka"]
        with Source(load_servers(address, None)) as source, pytest.raises(SourceError, match="Timesplit"):
            await asyncio.to_thread(source.check)
