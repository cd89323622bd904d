"""Consumer group APIs: every request field reaches the coordinator, and every result field reaches the client."""

import pytest

from gateway.wire.messages import (
    alter_configs,
    consumer_group_describe,
    delete_groups,
    describe_configs,
    describe_groups,
    find_coordinator,
    heartbeat,
    join_group,
    leave_group,
    list_groups,
    offset_commit,
    offset_delete,
    offset_fetch,
    sync_group,
)
from sharding.api.groups import CommittedOffset
from sharding.errors import (
    CoordinatorLoadingError,
    FencedInstanceIdError,
    GroupMaxSizeReachedError,
    InvalidGroupIdError,
    NotCoordinatorError,
    NotLeaderError,
    RebalanceInProgressError,
)
from tests.support.kafka_listener import KafkaFixture, served

PROTOCOLS = [
    join_group.JoinGroupRequestProtocol("range", b"topics"),
    join_group.JoinGroupRequestProtocol("sticky", b"x"),
]


def make_join_request(member_id: str = "", instance_id: str | None = None) -> join_group.JoinGroupRequest:
    return join_group.JoinGroupRequest("g", 10_000, 60_000, member_id, instance_id, "consumer", PROTOCOLS)


async def call(listener: KafkaFixture, api: str, version: int, request: object):
    return await (await listener.connect()).call(api, version, request)


async def join(listener: KafkaFixture, version: int = 3) -> join_group.JoinGroupResponse:
    response = await call(listener, "join_group", version, make_join_request())
    assert response.error_code == 0
    return response


@pytest.mark.parametrize("version", range(4))
async def test_before_version_4_a_member_joins_with_its_first_request(version: int) -> None:
    async with served() as listener:
        response = await join(listener, version)
        assert (response.generation_id, response.protocol_name, response.leader) == (1, "range", response.member_id)
        assert [(m.member_id, m.metadata) for m in response.members] == [(response.member_id, b"topics")]
        _, _, requested = listener.node.groups.joined["g"]
        assert requested.session_timeout_ms == 10_000
        assert requested.rebalance_timeout_ms == (60_000 if version else 10_000), "version 0 has one timeout for both"
        assert (requested.client_id, requested.client_host) == ("raw", "/127.0.0.1")
        assert list(requested.protocols) == [("range", b"topics"), ("sticky", b"x")]


@pytest.mark.parametrize("version", range(4, 10))
async def test_from_version_4_a_member_is_first_assigned_an_id(version: int) -> None:
    async with served() as listener:
        first = await call(listener, "join_group", version, make_join_request())
        assert (first.error_code, first.generation_id) == (79, -1)
        assert first.member_id
        second = await call(listener, "join_group", version, make_join_request(first.member_id))
        assert (second.error_code, second.member_id, second.generation_id) == (0, first.member_id, 1)
        if version >= 7:
            assert second.protocol_type == "consumer"
        assert listener.node.groups.joined["g"][2].can_skip_assignment == (version >= 9)


@pytest.mark.parametrize("version", range(5, 10))
async def test_a_static_member_needs_no_id_first(version: int) -> None:
    async with served() as listener:
        response = await call(listener, "join_group", version, make_join_request("", "i-1"))
        assert response.error_code == 0
        assert [m.group_instance_id for m in response.members] == ["i-1"]


@pytest.mark.parametrize("version", range(10))
async def test_a_rejected_join_is_reported_in_every_version(version: int) -> None:
    async with served() as listener:
        listener.node.groups.rejection = GroupMaxSizeReachedError("full")
        response = await call(listener, "join_group", version, make_join_request("m"))
        assert (response.error_code, response.generation_id, response.member_id, list(response.members)) == (
            81,
            -1,
            "m",
            [],
        )


@pytest.mark.parametrize("named", [(None, "range"), ("consumer", None)])
async def test_from_version_5_a_member_names_its_protocol(named: tuple[str | None, str | None]) -> None:
    async with served() as listener:
        member = (await join(listener)).member_id
        request = sync_group.SyncGroupRequest("g", 1, member, None, *named)
        assert [(await call(listener, "sync_group", version, request)).error_code for version in (4, 5)] == [0, 23]


@pytest.mark.parametrize("version", range(6))
async def test_sync_group_returns_the_assignment(version: int) -> None:
    async with served() as listener:
        member = (await join(listener)).member_id
        assignments = [sync_group.SyncGroupRequestAssignment(member, b"partitions")]
        request = sync_group.SyncGroupRequest("g", 1, member, None, "consumer", "range", assignments)
        response = await call(listener, "sync_group", version, request)
        assert (response.error_code, response.assignment) == (0, b"partitions")
        if version >= 5:
            assert (response.protocol_type, response.protocol_name) == ("consumer", "range")
        rejected = await call(
            listener, "sync_group", version, sync_group.SyncGroupRequest("g", 9, member, None, "consumer", "range")
        )
        assert (rejected.error_code, rejected.assignment) == (22, b"")


@pytest.mark.parametrize("version", range(5))
async def test_a_heartbeat_is_answered_with_the_state_of_the_group(version: int) -> None:
    async with served() as listener:
        member = (await join(listener)).member_id
        for request, error, code in (
            (heartbeat.HeartbeatRequest("g", 1, member), None, 0),
            (heartbeat.HeartbeatRequest("g", 2, member), None, 22),
            (heartbeat.HeartbeatRequest("g", 1, "stranger"), None, 25),
            (heartbeat.HeartbeatRequest("g", 1, member), RebalanceInProgressError(), 27),
            (heartbeat.HeartbeatRequest("g", 1, member), FencedInstanceIdError(), 82),
            (heartbeat.HeartbeatRequest("g", 1, member), CoordinatorLoadingError(), 14),
            (heartbeat.HeartbeatRequest("g", 1, member), NotCoordinatorError(), 16),
            (heartbeat.HeartbeatRequest("g", 1, member), NotLeaderError(), 16),
        ):
            listener.node.groups.rejection = error
            assert (await call(listener, "heartbeat", version, request)).error_code == code


@pytest.mark.parametrize("version", range(6))
async def test_members_leave_one_by_one_or_together(version: int) -> None:
    async with served() as listener:
        member = (await join(listener)).member_id
        if version < 3:
            assert (
                await call(listener, "leave_group", version, leave_group.LeaveGroupRequest("g", member))
            ).error_code == 0
            again = await call(listener, "leave_group", version, leave_group.LeaveGroupRequest("g", member))
            assert again.error_code == 25
            return
        members = [leave_group.MemberIdentity(member), leave_group.MemberIdentity("stranger", "i-9")]
        response = await call(listener, "leave_group", version, leave_group.LeaveGroupRequest("g", "", members))
        assert response.error_code == 0
        outcomes = [(m.member_id, m.group_instance_id, m.error_code) for m in response.members]
        assert outcomes == [(member, None, 0), ("stranger", "i-9", 25)]


def make_commit_request(
    *entries: tuple[str, int, int], generation: int = -1, member: str = ""
) -> offset_commit.OffsetCommitRequest:
    return offset_commit.OffsetCommitRequest(
        "g",
        generation,
        member,
        topics=[
            offset_commit.OffsetCommitRequestTopic(
                topic, partitions=[offset_commit.OffsetCommitRequestPartition(partition, offset, -1, "note")]
            )
            for topic, partition, offset in entries
        ],
    )


def codes(response: offset_commit.OffsetCommitResponse) -> list[int]:
    return [partition.error_code for topic in response.topics for partition in topic.partitions]


@pytest.mark.parametrize("version", range(2, 10))
async def test_offsets_are_committed_and_unknown_partitions_are_rejected_individually(version: int) -> None:
    async with served() as listener:
        request = make_commit_request(("t", 0, 7), ("t", 9, 7), ("nowhere", 0, 7))
        assert codes(await call(listener, "offset_commit", version, request)) == [0, 3, 3]
        assert list(listener.node.groups.offsets["g"]) == [("t", 0)]
        committed = listener.node.groups.offsets["g"]["t", 0]
        assert (committed.offset, committed.metadata) == (7, "note")


async def test_a_commit_of_an_old_generation_is_rejected_entirely() -> None:
    async with served() as listener:
        member = (await join(listener)).member_id
        request = make_commit_request(("t", 0, 7), ("t", 1, 8), generation=9, member=member)
        assert codes(await call(listener, "offset_commit", 8, request)) == [22, 22]
        assert not listener.node.groups.offsets


@pytest.mark.parametrize("version", range(1, 8))
async def test_committed_offsets_are_fetched(version: int) -> None:
    async with served() as listener:
        await call(listener, "offset_commit", 8, make_commit_request(("t", 0, 7)))
        request = offset_fetch.OffsetFetchRequest("g", [offset_fetch.OffsetFetchRequestTopic("t", [0, 1])])
        response = await call(listener, "offset_fetch", version, request)
        (topic,) = response.topics
        found = [(p.partition_index, p.committed_offset, p.metadata, p.error_code) for p in topic.partitions]
        assert found == [(0, 7, "note", 0), (1, -1, "", 0)]
        if version >= 2:
            everything = await call(listener, "offset_fetch", version, offset_fetch.OffsetFetchRequest("g", None))
            assert [(t.name, [p.partition_index for p in t.partitions]) for t in everything.topics] == [("t", [0])]


@pytest.mark.parametrize("version", range(1, 8))
async def test_an_offset_fetch_error_is_reported_in_the_field_that_the_version_has(version: int) -> None:
    async with served() as listener:
        listener.node.groups.rejection = NotCoordinatorError()
        request = offset_fetch.OffsetFetchRequest("g", [offset_fetch.OffsetFetchRequestTopic("t", [0])])
        response = await call(listener, "offset_fetch", version, request)
        if version >= 2:
            assert response.error_code == 16
        else:
            assert [(p.committed_offset, p.error_code) for p in response.topics[0].partitions] == [(-1, 16)]


@pytest.mark.parametrize("version", [8, 9])
async def test_offsets_of_several_groups_are_fetched_at_once(version: int) -> None:
    async with served() as listener:
        await call(listener, "offset_commit", 8, make_commit_request(("t", 0, 7)))
        requested = [offset_fetch.OffsetFetchRequestTopics("t", partition_indexes=[0])]
        groups = [
            offset_fetch.OffsetFetchRequestGroup("g", topics=None),
            offset_fetch.OffsetFetchRequestGroup("other", topics=requested),
        ]
        response = await call(listener, "offset_fetch", version, offset_fetch.OffsetFetchRequest(groups=groups))
        found = {
            g.group_id: [(t.name, p.partition_index, p.committed_offset) for t in g.topics for p in t.partitions]
            for g in response.groups
        }
        assert found == {"g": [("t", 0, 7)], "other": [("t", 0, -1)]}
        listener.node.groups.rejection = InvalidGroupIdError()
        rejected = await call(listener, "offset_fetch", version, offset_fetch.OffsetFetchRequest(groups=groups))
        assert [g.error_code for g in rejected.groups] == [24, 24]


async def test_from_version_10_topics_are_named_by_id() -> None:
    async with served() as listener:
        known, unknown = listener.node.topics.get("t").topic_id.bytes, b"?" * 16
        request = make_commit_request(("", 0, 7), ("", 9, 7), ("", 0, 7))
        for topic, topic_id in zip(request.topics, (known, known, unknown), strict=True):
            topic.topic_id = topic_id
        committed = await call(listener, "offset_commit", 10, request)
        assert [one.topic_id for one in committed.topics] == [known, known, unknown]
        assert codes(committed) == [0, 3, 100]
        requested = [offset_fetch.OffsetFetchRequestTopics("", topic_id, [0]) for topic_id in (known, unknown)]
        groups = [offset_fetch.OffsetFetchRequestGroup("g", topics=topics) for topics in (None, requested)]
        response = await call(listener, "offset_fetch", 10, offset_fetch.OffsetFetchRequest(groups=groups))
        found = [
            [(t.topic_id, p.committed_offset, p.error_code) for t in g.topics for p in t.partitions]
            for g in response.groups
        ]
        assert found == [[(known, 7, 0)], [(known, 7, 0), (unknown, -1, 100)]]


@pytest.mark.parametrize("version", range(7))
async def test_the_coordinator_is_found(version: int) -> None:
    async with served() as listener:
        request = find_coordinator.FindCoordinatorRequest("g", 0, ["g", "lost"])
        if version >= 4:
            request.key = ""
            response = await call(listener, "find_coordinator", version, request)
            found = [(c.key, c.node_id, c.port, c.error_code) for c in response.coordinators]
            assert found == [("g", 7, listener.address[1], 0), ("lost", -1, -1, 15)]
        else:
            request.coordinator_keys = ()
            response = await call(listener, "find_coordinator", version, request)
            assert (response.error_code, response.node_id, response.port) == (0, 7, listener.address[1])
            request.key = "lost"
            assert (await call(listener, "find_coordinator", version, request)).error_code == 15


@pytest.mark.parametrize(("kind", "code"), [(2, 42), (99, 42)])
async def test_other_coordinators_are_not_served(kind: int, code: int) -> None:
    async with served() as listener:
        request = find_coordinator.FindCoordinatorRequest("", kind, ["x"])
        response = await call(listener, "find_coordinator", 6, request)
        assert [c.error_code for c in response.coordinators] == [code]


@pytest.mark.parametrize("version", range(6))
async def test_groups_are_listed_by_state_and_type(version: int) -> None:
    async with served() as listener:
        await join(listener)
        listener.node.groups.offsets["empty"] = {}

        async def listed(**filters: list[str]) -> list[str]:
            response = await call(listener, "list_groups", version, list_groups.ListGroupsRequest(**filters))
            return [group.group_id for group in response.groups]

        assert await listed() == ["empty", "g"]
        if version >= 4:
            assert await listed(states_filter=["stable"]) == ["g"]
        if version >= 5:
            assert await listed(types_filter=["Classic"]) == ["empty", "g"]
            assert await listed(types_filter=["consumer"]) == []


async def test_a_group_that_is_named_repeatedly_is_described_once() -> None:
    """A request can hold hundreds of thousands of names, and a group can have a thousand members."""
    async with served() as listener:
        await join(listener)
        names = ["g"] * 100
        classic = await call(listener, "describe_groups", 6, describe_groups.DescribeGroupsRequest(names))
        new = await call(
            listener, "consumer_group_describe", 1, consumer_group_describe.ConsumerGroupDescribeRequest(names)
        )
        assert [one.group_id for response in (classic, new) for one in response.groups] == ["g", "g"]


@pytest.mark.parametrize("version", range(7))
async def test_a_group_is_described_with_its_members(version: int) -> None:
    async with served() as listener:
        member = (await join(listener)).member_id
        request = describe_groups.DescribeGroupsRequest(["g", "nobody"], version >= 3)
        group, missing = (await call(listener, "describe_groups", version, request)).groups
        assert (group.error_code, group.group_state, group.protocol_data) == (0, "Stable", "range")
        (described,) = group.members
        assert (described.member_id, described.client_id, described.client_host) == (member, "raw", "/127.0.0.1")
        assert described.member_metadata == b"topics"
        assert (missing.group_state, missing.error_code) == ("Dead", 69 if version >= 6 else 0)
        if version >= 3:
            assert group.authorized_operations == 0b1101_0100_1000


@pytest.mark.parametrize("version", range(4))
async def test_only_an_empty_group_is_deleted(version: int) -> None:
    async with served() as listener:
        await join(listener)
        listener.node.groups.offsets["empty"] = {}
        request = delete_groups.DeleteGroupsRequest(["g", "empty", "nobody", "empty"])
        response = await call(listener, "delete_groups", version, request)
        assert [(r.group_id, r.error_code) for r in response.results] == [("g", 68), ("empty", 0), ("nobody", 69)]
        assert [r.error_message is not None for r in response.results] == [version >= 3, False, version >= 3]


async def test_the_steps_of_joining_and_describing_a_classic_group_are_not_counted_as_errors() -> None:
    async with served() as listener:
        first = await call(listener, "join_group", 9, make_join_request())
        joined = await call(listener, "join_group", 9, make_join_request(first.member_id))
        request = consumer_group_describe.ConsumerGroupDescribeRequest(["g"])
        (classic,) = (await call(listener, "consumer_group_describe", 1, request)).groups
        assert (first.error_code, joined.error_code, classic.error_code, listener.metrics.errors) == (79, 0, 69, {})
        await call(listener, "consumer_group_describe", 1, consumer_group_describe.ConsumerGroupDescribeRequest(["no"]))
        assert listener.metrics.errors == {69: 1}


async def test_the_configs_of_a_group_are_described_but_cannot_be_changed() -> None:
    async with served() as listener:
        resources = [describe_configs.DescribeConfigsResource(32, name, None) for name in ("g", "")]
        response = await call(listener, "describe_configs", 4, describe_configs.DescribeConfigsRequest(resources))
        assert [one.error_code for one in response.results] == [0, 42]
        assert [(one.name, one.value, one.read_only, one.config_source) for one in response.results[0].configs] == [
            ("consumer.heartbeat.interval.ms", "5000", True, 5),
            ("consumer.session.timeout.ms", "45000", True, 5),
        ]
        request = alter_configs.AlterConfigsRequest([alter_configs.AlterConfigsResource(32, "g")])
        (rejected,) = (await call(listener, "alter_configs", 2, request)).responses
        assert rejected.error_code == 42
        assert "group 'g'" in rejected.error_message


async def test_offsets_are_deleted_one_by_one() -> None:
    async with served() as listener:
        await call(listener, "offset_commit", 8, make_commit_request(("t", 0, 7)))
        # Committed when the topic had more partitions.
        listener.node.groups.offsets["g"]["t", 8] = CommittedOffset(offset=7)
        entries = [offset_delete.OffsetDeleteRequestPartition(index) for index in (0, 1, 8, 9, 0)]
        request = offset_delete.OffsetDeleteRequest("g", [offset_delete.OffsetDeleteRequestTopic("t", entries)])
        response = await call(listener, "offset_delete", 0, request)
        assert [(p.partition_index, p.error_code) for p in response.topics[0].partitions] == [
            (0, 0), (1, 0), (8, 0), (9, 3), (0, 0),
        ]  # fmt: skip
        assert listener.node.groups.offsets["g"] == {}
        request.group_id = "nobody"
        assert (await call(listener, "offset_delete", 0, request)).error_code == 69


async def test_a_partition_with_too_much_metadata_does_not_affect_the_others() -> None:
    async with served() as listener:
        request = make_commit_request(("t", 0, 7), ("t", 1, 8))
        partitions = [one for topic in request.topics for one in topic.partitions]
        partitions[0].committed_metadata = "x" * 4_097
        response = await call(listener, "offset_commit", 8, request)
        assert [p.error_code for topic in response.topics for p in topic.partitions] == [12, 0]
        assert [*listener.node.groups.offsets["g"]] == [("t", 1)]
