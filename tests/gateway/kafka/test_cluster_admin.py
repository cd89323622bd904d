"""Kafka cluster admin APIs: reassignments, leader elections, quorum, features and broker settings."""

import asyncio
import logging
from dataclasses import replace

import pytest

from gateway.wire.messages import (
    alter_configs,
    create_topics,
    describe_configs,
    describe_quorum,
    elect_leaders,
    incremental_alter_configs,
    list_config_resources,
    list_partition_reassignments,
    unregister_broker,
    update_features,
)
from gateway.wire.messages.alter_partition_reassignments import (
    AlterPartitionReassignmentsRequest,
    ReassignablePartition,
    ReassignableTopic,
)
from sharding.access.interfaces import Acl, Operation, PatternType, Permission, ResourceType
from sharding.api.cluster import ReassignmentDescription
from sharding.errors import (
    ElectionNotNeededError,
    InvalidReplicasError,
    NoReassignmentError,
    NotLeaderError,
    PreferredLeaderError,
    UnknownNodeError,
)
from tests.support.kafka_listener import KafkaFixture, served

TOPIC, BROKER, LOGGER = 2, 4, 8


async def call(listener: KafkaFixture, api: str, version: int, request: object):
    return await (await listener.connect()).call(api, version, request)


@pytest.mark.parametrize("version", [0, 1])
async def test_each_partition_of_a_reassignment_has_its_own_result(version: int) -> None:
    async with served() as listener:
        listener.node.cluster_admin.rejections = {
            ("t", 1): NoReassignmentError("x"),
            ("u", 0): InvalidReplicasError("y"),
        }
        topics = [
            ReassignableTopic("t", [ReassignablePartition(0, [7, 8]), ReassignablePartition(1, None)]),
            ReassignableTopic("u", [ReassignablePartition(0, [9])]),
        ]
        may_resize = version == 0
        request = AlterPartitionReassignmentsRequest(1_000, may_resize, topics)
        response = await call(listener, "alter_partition_reassignments", version, request)
        assert response.error_code == 0
        found = [(one.name, [part.error_code for part in one.partitions]) for one in response.responses]
        assert found == [("t", [0, 85]), ("u", [39])]
        taken = [(one.topic, one.partition, one.replicas, may) for one, may in listener.node.cluster_admin.assignments]
        assert taken == [("t", 0, (7, 8), may_resize), ("t", 1, None, may_resize), ("u", 0, (9,), may_resize)]
        listener.node.cluster_admin.rejection = NotLeaderError()
        response = await call(listener, "alter_partition_reassignments", version, request)
        assert (response.error_code, [*response.responses]) == (41, [])


async def test_reassignments_are_listed_until_they_are_done() -> None:
    async with served() as listener:
        for index in (0, 1):
            listener.node.cluster_admin.ongoing.append(
                ReassignmentDescription(topic="t", partition=index, replicas=[8, 7], adding=[8], removing=[7])
            )
        topic_filter = list_partition_reassignments.ListPartitionReassignmentsTopics("t", [1, 5])
        for topics, indexes in ((None, [0, 1]), ([topic_filter], [1]), ([], [])):
            request = list_partition_reassignments.ListPartitionReassignmentsRequest(1_000, topics)
            response = await call(listener, "list_partition_reassignments", 0, request)
            found = [part for topic in response.topics for part in topic.partitions]
            assert [one.partition_index for one in found] == indexes
            assert all([*one.replicas, *one.adding_replicas, *one.removing_replicas] == [8, 7, 8, 7] for one in found)


@pytest.mark.parametrize("version", [0, 1, 2])
async def test_leaders_are_elected_for_some_partitions_or_for_all(version: int) -> None:
    async with served() as listener:
        admin = listener.node.cluster_admin
        admin.rejections = {("t", 0): ElectionNotNeededError("x"), ("t", 1): PreferredLeaderError("y")}
        listener.node.add_topic("t.__time", is_view=True)
        some = [elect_leaders.TopicPartitions("t", [0, 1, 9]), elect_leaders.TopicPartitions("t.__time", [0])]
        response = await call(listener, "elect_leaders", version, elect_leaders.ElectLeadersRequest(0, some))
        view, topic = sorted(response.replica_election_results, key=lambda one: len(one.partition_result))
        assert (view.topic, [one.error_code for one in view.partition_result]) == ("t.__time", [17])
        assert {one.partition_id: one.error_code for one in topic.partition_result} == {0: 84, 1: 80, 9: 3}
        response = await call(listener, "elect_leaders", version, elect_leaders.ElectLeadersRequest(0, None))
        (topic,) = response.replica_election_results
        assert [(one.partition_id, one.error_code) for one in topic.partition_result] == [(1, 80)]
        assert admin.elected == [("t", 0, False), ("t", 1, False)] * 2


@pytest.mark.parametrize("version", [0, 1, 2])
async def test_the_catalogs_quorum_is_described(version: int) -> None:
    async with served() as listener:
        cluster = await listener.node.cluster.describe()
        behind = replace(cluster.shards[0].replicas[0], node_id=8, is_voter=False, match=4, is_live=False)
        catalog = replace(cluster.shards[0], shard_id=0, replicas=[*cluster.shards[0].replicas, behind])
        listener.node.described = replace(cluster, shards=[catalog])
        topics = [
            describe_quorum.TopicData("__cluster_metadata", [describe_quorum.PartitionData(0)]),
            describe_quorum.TopicData("t", [describe_quorum.PartitionData(0)]),
        ]
        request = describe_quorum.DescribeQuorumRequest(topics)
        response = await call(listener, "describe_quorum", version, request)
        (found,), (other,) = (topic.partitions for topic in response.topics)
        assert (found.leader_id, found.leader_epoch, found.high_watermark, other.error_code) == (7, 3, 10, 3)
        assert [(one.replica_id, one.log_end_offset) for one in found.current_voters] == [(7, 10)]
        assert [one.replica_id for one in found.observers] == [8]
        if version >= 1:
            assert found.current_voters[0].last_caught_up_timestamp > 0
            assert found.observers[0].last_fetch_timestamp == -1
        if version >= 2:
            assert [(one.node_id, one.listeners[0].port) for one in response.nodes] == [(7, listener.node.port)]


async def test_a_node_is_unregistered() -> None:
    async with served() as listener:
        request = unregister_broker.UnregisterBrokerRequest(8)
        assert (await call(listener, "unregister_broker", 0, request)).error_code == 0
        assert listener.node.cluster_admin.removed == [8]
        listener.node.cluster_admin.rejection = UnknownNodeError("there is no node 8")
        response = await call(listener, "unregister_broker", 0, request)
        assert (response.error_code, response.error_message) == (102, "there is no node 8")


@pytest.mark.parametrize("version", [0, 1, 2])
async def test_an_update_is_accepted_only_for_the_current_level_of_a_feature(version: int) -> None:
    async with served() as listener:
        for name, level, code in (("group.version", 1, 0), ("group.version", 0, 95), ("metadata.version", 20, 95)):
            update = update_features.FeatureUpdateKey(name, level)
            request = update_features.UpdateFeaturesRequest(1_000, [update])
            response = await call(listener, "update_features", version, request)
            assert response.error_code == code
            assert [one.feature for one in response.results] == ([name] if code == 0 and version < 2 else [])


async def test_config_resources_are_listed() -> None:
    async with served() as listener:
        for version, kinds, found in (
            (0, (), []),
            (1, (), [("t", TOPIC), ("7", BROKER), ("7", LOGGER)]),
            (1, (BROKER,), [("7", BROKER)]),
            (1, (16, 32), []),
        ):
            request = list_config_resources.ListConfigResourcesRequest(kinds)
            response = await call(listener, "list_config_resources", version, request)
            assert [(one.resource_name, one.resource_type) for one in response.config_resources] == found
        response = await call(
            listener, "list_config_resources", 1, list_config_resources.ListConfigResourcesRequest([99])
        )
        assert response.error_code == 35


async def test_log_levels_are_changed_and_shown() -> None:
    chatty = logging.getLogger("test.chatty")
    chatty.setLevel(logging.NOTSET)

    async def alter_logger(
        listener: KafkaFixture, name: str, operation: int, value: str | None, node: str = "7"
    ) -> int:
        change = incremental_alter_configs.AlterableConfig(name, operation, value)
        resource = incremental_alter_configs.AlterConfigsResource(LOGGER, node, [change])
        request = incremental_alter_configs.IncrementalAlterConfigsRequest([resource])
        return (await call(listener, "incremental_alter_configs", 1, request)).responses[0].error_code

    async with served() as listener:
        assert await alter_logger(listener, "test.chatty", 0, "ERROR") == 0
        assert chatty.level == logging.ERROR
        resource = describe_configs.DescribeConfigsResource(LOGGER, "7", ["test.chatty"])
        request = describe_configs.DescribeConfigsRequest([resource])
        (found,) = (await call(listener, "describe_configs", 4, request)).results[0].configs
        assert (found.name, found.value, found.config_source) == ("test.chatty", "ERROR", 6)
        assert await alter_logger(listener, "test.chatty", 1, None) == 0
        assert chatty.level == logging.NOTSET
        rejected = [
            ("test.unknown", 0, "INFO"),
            ("test.chatty", 0, "LOUD"),
            ("root", 1, None),
            ("test.chatty", 2, "INFO"),
            ("timesplit.audit", 0, "ERROR"),
        ]
        assert [await alter_logger(listener, *one) for one in rejected] == [40, 40, 42, 40, 42]
        assert await alter_logger(listener, "test.chatty", 0, "INFO", node="8") == 42


async def test_a_slow_operation_reports_a_timeout() -> None:
    async with served() as listener:
        listener.node.cluster_admin.gate = asyncio.Event()
        reassignment = AlterPartitionReassignmentsRequest(
            1, True, [ReassignableTopic("t", [ReassignablePartition(0, [7])])]
        )
        assert (await call(listener, "alter_partition_reassignments", 0, reassignment)).error_code == 7
        request = elect_leaders.ElectLeadersRequest(0, None, 1)
        assert (await call(listener, "elect_leaders", 2, request)).error_code == 7
        # Version 0 has no top-level error field.
        some = [elect_leaders.TopicPartitions("t", [0, 1])]
        response = await call(listener, "elect_leaders", 0, elect_leaders.ElectLeadersRequest(0, some, 1))
        (topic,) = response.replica_election_results
        assert [(one.partition_id, one.error_code) for one in topic.partition_result] == [(0, 7), (1, 7)]


async def test_alter_configs_resets_the_node_settings_that_it_omits() -> None:
    async with served() as listener:
        await listener.node.access.change_settings(7, {"num.partitions": "3", "max.connections": "9"})
        change = alter_configs.AlterableConfig("num.partitions", "4")
        resource = alter_configs.AlterConfigsResource(BROKER, "7", [change])
        response = await call(listener, "alter_configs", 2, alter_configs.AlterConfigsRequest([resource]))
        assert response.responses[0].error_code == 0
        assert listener.node.changed_nodes == [(7, {"num.partitions": "4", "max.connections": None}, False)]


async def test_a_changed_limit_applies_to_the_next_connection() -> None:
    async with served() as listener:
        await (await listener.connect()).call("unregister_broker", 0, unregister_broker.UnregisterBrokerRequest(8))
        listener.node.changed_configs["max.connections"] = "1"
        assert await (await listener.connect()).is_closed_by_server()


async def test_replica_assignments_are_passed_on_in_partition_order() -> None:
    async with served() as listener:
        assignments = [create_topics.CreatableReplicaAssignment(index, [7]) for index in (1, 0)]
        topic = create_topics.CreatableTopic("new", -1, -1, assignments=assignments)
        (made,) = (await call(listener, "create_topics", 7, create_topics.CreateTopicsRequest([topic]))).topics
        assert (made.error_code, made.num_partitions, listener.node.placed) == (0, 2, [[7], [7]])
        topic = create_topics.CreatableTopic("gap", -1, -1, assignments=assignments[:1])
        (made,) = (await call(listener, "create_topics", 7, create_topics.CreateTopicsRequest([topic]))).topics
        assert made.error_code == 39


async def test_each_admin_api_checks_authorization() -> None:
    async with served() as listener:
        everyone = "User:*"
        allowed = Acl(ResourceType.TOPIC, "t", PatternType.LITERAL, everyone, "*", Operation.ALL, Permission.ALLOW)
        await listener.node.access.add_acls([allowed])
        requests = {
            "alter_partition_reassignments": AlterPartitionReassignmentsRequest(),
            "list_partition_reassignments": list_partition_reassignments.ListPartitionReassignmentsRequest(),
            "elect_leaders": elect_leaders.ElectLeadersRequest(0, None),
            "describe_quorum": describe_quorum.DescribeQuorumRequest(),
            "unregister_broker": unregister_broker.UnregisterBrokerRequest(8),
            "update_features": update_features.UpdateFeaturesRequest(),
            "list_config_resources": list_config_resources.ListConfigResourcesRequest(),
        }
        version = {"elect_leaders": 1}
        responses = {name: await call(listener, name, version.get(name, 0), one) for name, one in requests.items()}
        assert {name: response.error_code for name, response in responses.items()} == dict.fromkeys(requests, 31)
        assert not listener.node.cluster_admin.removed
