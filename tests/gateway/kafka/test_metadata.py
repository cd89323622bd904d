"""Metadata, DescribeTopicPartitions and DescribeCluster: topic and node discovery."""

import asyncio
import uuid
from collections import Counter

import pytest

from gateway.kafka.apis import metadata
from gateway.kafka.settings import KafkaSettings
from gateway.wire.messages.describe_cluster import DescribeClusterRequest, DescribeClusterResponse
from gateway.wire.messages.describe_topic_partitions import (
    Cursor,
    DescribeTopicPartitionsRequest,
    DescribeTopicPartitionsResponse,
    TopicRequest,
)
from gateway.wire.messages.metadata import MetadataRequest, MetadataRequestTopic, MetadataResponse
from sharding.api.cluster import NodeAddress
from sharding.api.topics import Topic
from sharding.errors import ClosingError, NotLeaderError, TimedOutError, UnknownTopicIdError
from tests.support.kafka_listener import KafkaFixture, served

ALL_VERSIONS = range(14)
NOT_REQUESTED = -(2**31)


def request_by_name(*names: str, creates: bool = True) -> MetadataRequest:
    return MetadataRequest([MetadataRequestTopic(name=name) for name in names], creates)


def request_by_id(topic_id: uuid.UUID) -> MetadataRequest:
    return MetadataRequest([MetadataRequestTopic(topic_id.bytes, None)])


async def fetch_metadata(listener: KafkaFixture, request: MetadataRequest, version: int = 12) -> MetadataResponse:
    client = await listener.connect()
    response = await client.call("metadata", version, request)
    assert isinstance(response, MetadataResponse)
    return response


@pytest.mark.parametrize("version", ALL_VERSIONS)
async def test_every_version_lists_brokers_and_partitions(version: int) -> None:
    async with served() as listener:
        response = await fetch_metadata(listener, request_by_name("t"), version)
        assert [(b.node_id, b.host, b.port) for b in response.brokers] == [(7, "127.0.0.1", listener.address[1])]
        (topic,) = response.topics
        assert (topic.error_code, topic.name, topic.is_internal) == (0, "t", False)
        assert [(p.partition_index, p.leader_id) for p in topic.partitions] == [(0, 7), (1, 7)]
        assert [(list(p.replica_nodes), list(p.isr_nodes)) for p in topic.partitions] == [([7], [7])] * 2
        if version >= 1:
            assert response.controller_id == 7
        if version >= 2:
            assert response.cluster_id == "fake-cluster"
        if version >= 7:
            assert {p.leader_epoch for p in topic.partitions} == {5}
        if version >= 10:
            assert topic.topic_id == listener.node.topics.get("t").topic_id.bytes


@pytest.mark.parametrize(("version", "empty_means"), [(0, ["t", "u"]), (1, []), (13, [])])
async def test_an_empty_list_means_all_only_in_version_0(version: int, empty_means: list[str]) -> None:
    async with served() as listener:
        listener.node.add_topic("u")
        assert [t.name for t in (await fetch_metadata(listener, MetadataRequest([]), version)).topics] == empty_means
        if version:
            assert [t.name for t in (await fetch_metadata(listener, MetadataRequest(None), version)).topics] == [
                "t",
                "u",
            ]


async def test_views_are_listed_when_named_and_then_as_internal() -> None:
    async with served() as listener:
        listener.node.add_topic("t.__time", is_view=True)
        assert [t.name for t in (await fetch_metadata(listener, MetadataRequest(None))).topics] == ["t"]
        (topic,) = (await fetch_metadata(listener, request_by_name("t.__time"))).topics
        assert (topic.error_code, topic.is_internal, len(topic.partitions)) == (0, True, 1)


@pytest.mark.parametrize("version", [0, 3, 4, 12])
async def test_an_unknown_topic_is_auto_created_if_client_and_node_both_allow_it(version: int) -> None:
    async with served() as listener:
        (topic,) = (await fetch_metadata(listener, request_by_name("new"), version)).topics
        assert (topic.error_code, len(topic.partitions)) == (0, 1)
        listener.node.topic_admin.auto_creates_topics = False
        (topic,) = (await fetch_metadata(listener, request_by_name("other"), version)).topics
        assert (topic.error_code, topic.name) == (3, "other")
        assert ["create topic 'new'" in line for line in listener.audit_lines] == [True]


@pytest.mark.parametrize("error", [NotLeaderError(), TimedOutError("late"), ClosingError("bye")])
async def test_a_topic_that_cannot_be_created_now_gets_a_retriable_error(error: Exception) -> None:
    async with served() as listener:
        listener.node.catalog_rejection = error
        (topic,) = (await fetch_metadata(listener, request_by_name("new"))).topics
        assert (topic.error_code, topic.name) == (5, "new")


async def test_a_client_can_disable_auto_creation() -> None:
    async with served() as listener:
        assert (await fetch_metadata(listener, request_by_name("new", creates=False), 4)).topics[0].error_code == 3
        assert [t.name for t in listener.node.topics.all()] == ["t"]


async def test_the_offsets_topic_exists_when_it_is_requested_by_name() -> None:
    async with served() as listener:
        offsets, other = (
            await fetch_metadata(listener, request_by_name("__consumer_offsets", "new", creates=False))
        ).topics
        assert (offsets.error_code, offsets.is_internal) == (0, True)
        assert other.error_code == 3


@pytest.mark.parametrize("name", ["", ".", "..", "a/b"])
async def test_an_invalid_name_does_not_affect_the_other_topics(name: str) -> None:
    async with served() as listener:
        for creates in (True, False):
            first, second = (await fetch_metadata(listener, request_by_name(name, "t", creates=creates))).topics
            assert (first.error_code, second.error_code) == (17, 0)
        request = DescribeTopicPartitionsRequest([TopicRequest(name), TopicRequest("t")])
        response = await (await listener.connect()).call("describe_topic_partitions", 0, request)
        assert {t.name: t.error_code for t in response.topics} == {name: 17, "t": 0}


async def test_a_duplicate_topic_is_listed_once() -> None:
    async with served() as listener:
        assert [topic.name for topic in (await fetch_metadata(listener, request_by_name("t", "t"))).topics] == ["t"]


async def test_a_topic_is_found_by_its_id() -> None:
    async with served() as listener:
        (topic,) = (await fetch_metadata(listener, request_by_id(listener.node.topics.get("t").topic_id))).topics
        assert (topic.error_code, topic.name) == (0, "t")
        unknown = uuid.uuid4()
        (topic,) = (await fetch_metadata(listener, request_by_id(unknown))).topics
        assert (topic.error_code, topic.name, topic.topic_id) == (100, None, unknown.bytes)


@pytest.mark.parametrize("version", [10, 11, 12])
async def test_neither_name_nor_id_is_an_invalid_request(version: int) -> None:
    async with served() as listener:
        (topic,) = (await fetch_metadata(listener, MetadataRequest([MetadataRequestTopic(name=None)]), version)).topics
        assert topic.error_code == 42


async def test_a_partition_without_a_leader_is_reported() -> None:
    async with served() as listener:
        listener.node.is_leaderless = True
        (topic,) = (await fetch_metadata(listener, request_by_name("t"))).topics
        assert topic.error_code == 0
        assert [(p.error_code, p.leader_id) for p in topic.partitions] == [(5, -1), (5, -1)]


@pytest.mark.parametrize("request_", [request_by_name("t"), MetadataRequest(None)], ids=["named", "all"])
async def test_a_leader_that_is_being_elected_is_waited_for(request_: MetadataRequest) -> None:
    async with served() as listener:
        listener.node.is_leaderless, listener.node.leaders.is_electing = True, True
        (topic,) = (await fetch_metadata(listener, request_)).topics
        assert [(p.error_code, p.leader_id) for p in topic.partitions] == [(0, 7), (0, 7)]


async def test_authorized_operations_are_included_on_request() -> None:
    async with served() as listener:
        request = request_by_name("t")
        assert (await fetch_metadata(listener, request, 9)).cluster_authorized_operations == NOT_REQUESTED
        assert (await fetch_metadata(listener, request, 9)).topics[0].topic_authorized_operations == NOT_REQUESTED
        request.include_cluster_authorized_operations = request.include_topic_authorized_operations = True
        response = await fetch_metadata(listener, request, 9)
        assert response.cluster_authorized_operations > 0
        assert response.topics[0].topic_authorized_operations == 0b1101_1111_1000


# DescribeTopicPartitions


async def page(
    listener: KafkaFixture, *names: str, limit: int = 2_000, cursor: Cursor | None = None
) -> tuple[list[tuple[str | None, list[int]]], Cursor | None]:
    client = await listener.connect()
    request = DescribeTopicPartitionsRequest([TopicRequest(name) for name in names], limit, cursor)
    response = await client.call("describe_topic_partitions", 0, request)
    assert isinstance(response, DescribeTopicPartitionsResponse)
    return [(t.name, [p.partition_index for p in t.partitions]) for t in response.topics], response.next_cursor


async def test_pages_follow_each_other_until_everything_was_listed() -> None:
    async with served() as listener:
        listener.node.add_topic("a", 3)
        listener.node.add_topic("z", 1)
        listed: list[tuple[str | None, int]] = []
        cursor = None
        for _ in range(4):
            topics, cursor = await page(listener, limit=2, cursor=cursor)
            listed += [(name, index) for name, indexes in topics for index in indexes]
            if cursor is None:
                break
        assert listed == [("a", 0), ("a", 1), ("a", 2), ("t", 0), ("t", 1), ("z", 0)]
        assert cursor is None


async def test_the_server_limits_the_page_size_and_reports_unknown_topics() -> None:
    async with served(KafkaSettings(listed_partitions_max=1)) as listener:
        topics, cursor = await page(listener, "nowhere", "t")
        assert topics == [("nowhere", []), ("t", [0])]
        assert (cursor.topic_name, cursor.partition_index) == ("t", 1)
        assert listener.metrics.errors == {3: 1}


async def test_a_cursor_past_the_end_ends_the_listing() -> None:
    async with served() as listener:
        assert await page(listener, cursor=Cursor("zzz", 0)) == ([], None)
        assert await page(listener, cursor=Cursor("t", 99)) == ([("t", [])], None)


async def test_a_page_begins_where_the_previous_one_ended() -> None:
    async with served() as listener:
        client = await listener.connect()
        for cursor in (Cursor("t", -5), Cursor("s", 0), Cursor("v", 0)):
            request = DescribeTopicPartitionsRequest([TopicRequest("t")], 10, cursor)
            response = await client.call("describe_topic_partitions", 0, request)
            assert [(t.name, t.error_code, list(t.partitions)) for t in response.topics] == [("t", 42, [])]


@pytest.mark.parametrize("limit", [0, -1, 1])
async def test_a_page_has_one_partition_at_least(limit: int) -> None:
    async with served() as listener:
        topics, cursor = await page(listener, "t", limit=limit)
        assert (topics, cursor.topic_name, cursor.partition_index) == ([("t", [0])], "t", 1)


# DescribeCluster


@pytest.mark.parametrize("version", range(3))
async def test_the_cluster_is_described(version: int) -> None:
    async with served() as listener:
        client = await listener.connect()
        response = await client.call(
            "describe_cluster", version, DescribeClusterRequest(include_cluster_authorized_operations=True)
        )
        assert isinstance(response, DescribeClusterResponse)
        assert (response.error_code, response.cluster_id, response.controller_id) == (0, "fake-cluster", 7)
        assert [(b.broker_id, b.port) for b in response.brokers] == [(7, listener.address[1])]
        assert response.cluster_authorized_operations > 0


async def test_offline_brokers_are_omitted_for_clients_that_contact_every_broker() -> None:
    async with served() as listener:
        listener.node.others = [NodeAddress(node_id=one, host="other", kafka_port=1, http_port=1) for one in (8, 9)]
        listener.node.offline = {8}
        client = await listener.connect()
        for is_of_java, listed in ((True, [7, 9]), (False, [7, 8, 9])):
            # The first case is Java's AllBrokersStrategy. The second is librdkafka, which permanently forgets
            # brokers that are not listed.
            response = await client.call("metadata", 9, MetadataRequest([], allow_auto_topic_creation=is_of_java))
            assert [one.node_id for one in response.brokers] == listed
        older = await client.call("metadata", 3, MetadataRequest([]))
        assert [one.node_id for one in older.brokers] == [7, 8, 9], (
            "the older version does not reveal which behaviour the client needs"
        )
        for is_requested, expected in ((False, [(7, False), (9, False)]), (True, [(7, False), (8, True), (9, False)])):
            request = DescribeClusterRequest(include_fenced_brokers=is_requested)
            response = await client.call("describe_cluster", 2, request)
            assert isinstance(response, DescribeClusterResponse)
            assert [(one.broker_id, one.is_fenced) for one in response.brokers] == expected


@pytest.mark.parametrize(("endpoint_type", "code"), [(0, 115), (2, 114), (3, 115)])
async def test_the_controller_endpoint_type_is_rejected(endpoint_type: int, code: int) -> None:
    async with served() as listener:
        client = await listener.connect()
        response = await client.call("describe_cluster", 1, DescribeClusterRequest(endpoint_type=endpoint_type))
        assert isinstance(response, DescribeClusterResponse)
        assert response.error_code == code


@pytest.mark.parametrize("version", ALL_VERSIONS)
async def test_a_time_sliced_response_equals_an_immediate_one(version: int, monkeypatch: pytest.MonkeyPatch) -> None:
    async with served(KafkaSettings(turn_us=0)) as listener:
        listener.node.topic_admin.auto_creates_topics = False
        listener.node.add_topic("wide", 3 * metadata.INLINE_PARTITIONS_MAX + 1)
        requests = [MetadataRequest(None if version else []), request_by_name("wide", "t", "none", creates=version < 4)]
        time_sliced = [await fetch_metadata(listener, request, version) for request in requests]
        assert [len(topic.partitions) for topic in time_sliced[1].topics] == [1_501, 2, 0]
        monkeypatch.setattr(metadata, "INLINE_PARTITIONS_MAX", 10_000)
        monkeypatch.setattr(metadata, "PARTITIONS_PER_STEP", 10_000)
        assert [await fetch_metadata(listener, request, version) for request in requests] == time_sliced


@pytest.mark.parametrize("request_", [MetadataRequest(None), request_by_name("wide"), request_by_name("new", "wide")])
async def test_many_partitions_are_described_and_encoded_across_loop_iterations(
    request_: MetadataRequest, monkeypatch: pytest.MonkeyPatch
) -> None:
    steps, step = Counter[int](), 0

    class CountingPartition(metadata.MetadataResponsePartition):
        """A partition that counts the event loop iteration in which it is encoded."""

        def __getattribute__(self, name: str) -> object:
            steps[step] += name == "partition_index"
            return super().__getattribute__(name)

    monkeypatch.setattr(metadata, "MetadataResponsePartition", CountingPartition)
    async with served(KafkaSettings(turn_us=0)) as listener:
        listener.node.add_topic("wide", 2_000)
        pending = asyncio.create_task(fetch_metadata(listener, request_))
        while not pending.done():
            await asyncio.sleep(0)
            step += 1
        assert [one.partition_index for one in pending.result().topics[-1].partitions] == [*range(2_000)]
        assert max(steps.values()) == metadata.PARTITIONS_PER_STEP


@pytest.mark.parametrize(
    ("request_", "expected"),
    [
        (MetadataRequest(None), [(0, 2)]),
        (request_by_name("wide", "t"), [(3, 0), (0, 2)]),
        (request_by_id(uuid.uuid5(uuid.NAMESPACE_URL, "wide")), [(100, 0)]),
    ],
)
async def test_a_topic_deleted_between_time_slices_is_reported_as_missing(
    request_: MetadataRequest, expected: list[tuple[int, int]], monkeypatch: pytest.MonkeyPatch
) -> None:
    async with served(KafkaSettings(turn_us=0)) as listener:
        listener.node.add_topic("wide", 1_000)
        placement_of = listener.node.partitions.get_placement

        def until_deleted(topic: Topic, index: int) -> object:
            if index >= 700:
                raise UnknownTopicIdError(topic.name)
            return placement_of(topic, index)

        monkeypatch.setattr(listener.node.partitions, "get_placement", until_deleted)
        assert [
            (one.error_code, len(one.partitions)) for one in (await fetch_metadata(listener, request_)).topics
        ] == expected
