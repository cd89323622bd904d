"""Copying the offsets of consumer groups into a node."""

import asyncio
from unittest.mock import patch

import pytest

from gateway.wire.messages.join_group import JoinGroupRequest, JoinGroupRequestProtocol
from tests.support.backup_nodes import backup_nodes
from tests.support.fake_kafka import FakeKafka
from timesplit.clients.connection import JOIN_GROUP
from timesplit.clients.kafka import Commit, KafkaCluster
from timesplit.clients.kafka_tunnel import open_kafka
from timesplit.mirrors.brokers import SourceError, SourceUnavailableError
from timesplit.mirrors.groups import copy_groups
from timesplit.mirrors.source import Source, load_servers

ENDS = {("t", 0): 10}
# The offset at the source, the offset here, and the expected one.
GROUPS = {
    "new": (5, None, 5),
    "advanced": (5, 3, 5),
    "beyond the copy": (15, 3, 10),
    "moved here": (5, 8, 8),
    "active and rewound": (5, 8, 5),
    "active with a faster mirror": (15, 12, 12),
    "has members here": (5, 3, 3),
    "denied": (5, 3, 3),
}


def check_groups(kafka: FakeKafka, source: Source, target: KafkaCluster) -> None:
    for name, (theirs, ours, _) in GROUPS.items():
        kafka.commit(name, "t", 0, theirs, "note")
        kafka.commit(name, "not mirrored", 0, 1)
        assert ours is None or not target.commit(name, [Commit("t", 0, ours, "")])
    kafka.active_groups, kafka.denied = {name for name in GROUPS if "active" in name}, {"denied"}
    protocols = [JoinGroupRequestProtocol("p", b"")]
    join = JoinGroupRequest("has members here", 60_000, 60_000, "", "static", "other", protocols)
    assert not target.connect_to_coordinator(join.group_id).call(JOIN_GROUP, join).error_code

    copied = dict[str, object]()
    reasons = copy_groups(source, target, ENDS, copied)
    for name, (theirs, ours, expected) in GROUPS.items():
        assert target.fetch_commits(name) == [Commit("t", 0, expected, "" if expected == ours else "note")]
        assert (name in reasons) == (expected != theirs)
    assert "members" in reasons["has members here"]
    assert "ACL" in reasons["denied"]
    with patch.object(target, "fetch_commits", wraps=target.fetch_commits) as fetch:
        assert copy_groups(source, target, ENDS, copied) == reasons
    assert {one.args[0] for one in fetch.call_args_list} == reasons.keys() - {"denied"}

    kafka.commit("new", "t", 0, 6)
    kafka.down.add(1 - kafka.find_coordinator("new"))
    with pytest.raises(SourceUnavailableError):
        copy_groups(source, target, ENDS, copied)
    assert target.fetch_commits("new") == [Commit("t", 0, 6, "")]


@pytest.mark.real_time
async def test_offsets_follow_the_source_unless_the_group_has_moved(tmp_path):
    def check():
        with (
            FakeKafka(2) as kafka,
            Source(load_servers(kafka.address, None)) as source,
            open_kafka(nodes.client(), cluster) as target,
        ):
            check_groups(kafka, source, target)

    async with backup_nodes(tmp_path) as nodes:
        await nodes.http("POST", "/topics", {"name": "t"})
        cluster = await nodes.http("GET", "/cluster")
        await asyncio.to_thread(check)


@pytest.mark.real_time
async def test_a_timesplit_source_is_rejected(tmp_path):
    async with backup_nodes(tmp_path) as nodes:
        await nodes.http("POST", "/topics", {"name": "t"})
        address = (await nodes.http("GET", "/cluster"))["nodes"][0]["kafka"]
        with Source(load_servers(address, None)) as source, pytest.raises(SourceError, match="Timesplit"):
            await asyncio.to_thread(source.check)
