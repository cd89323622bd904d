"""Which brokers, controller and leaders the responses name while nodes start and stop."""

import asyncio

import pytest

from gateway.wire.error_codes import ErrorCode
from gateway.wire.messages.describe_cluster import DescribeClusterRequest
from gateway.wire.messages.describe_topic_partitions import DescribeTopicPartitionsRequest, TopicRequest
from gateway.wire.messages.metadata import MetadataRequest, MetadataRequestTopic
from sharding.api.cluster import NodeAddress
from sharding.errors import NotLeaderError
from tests.support.kafka_listener import served
from tests.support.produce import fetch_request, produce_request, produced

OTHERS = [NodeAddress(node_id=one, host="other", kafka_port=1, http_port=1) for one in (8, 9)]
METADATA_OF_T = MetadataRequest([MetadataRequestTopic(name="t")], allow_auto_topic_creation=False)


@pytest.mark.parametrize(
    ("first_call", "is_omitted"),
    [
        (("fetch", 12, fetch_request()), True),
        (("produce", 9, produce_request()), True),
        (("produce", 9, produce_request(transactional_id="copier")), False),
        (("metadata", 12, METADATA_OF_T), False),
    ],
    ids=["consumer", "producer", "transactional producer", "unknown"],
)
async def test_a_stopped_node_is_omitted_for_consumers_and_plain_producers(first_call, is_omitted: bool) -> None:
    async with served() as listener:
        client = await listener.connect()
        await client.call(*first_call)
        node = listener.node
        node.others, node.offline, node.leader_id, node.replicas = OTHERS, {8}, 8, (7, 8, 9)
        response = await client.call("metadata", 12, METADATA_OF_T)
        assert [one.node_id for one in response.brokers] == ([7, 9] if is_omitted else [7, 8, 9])
        for partition in response.topics[0].partitions:
            assert partition.leader_id == (-1 if is_omitted else 8), "a leader needs an address"
            assert (list(partition.replica_nodes), list(partition.offline_replicas)) == ([7, 8, 9], [8])


@pytest.mark.parametrize(("catalog_leader", "expected"), [(9, 9), (8, 7), (-1, 7), (10, 7)])
async def test_the_controller_is_a_listed_node_that_is_up(catalog_leader: int, expected: int) -> None:
    async with served() as listener:
        listener.node.others, listener.node.offline = OTHERS, {8}
        listener.node.cluster.controller_id = catalog_leader
        client = await listener.connect()
        assert (await client.call("metadata", 12, METADATA_OF_T)).controller_id == expected
        assert (await client.call("describe_cluster", 2, DescribeClusterRequest())).controller_id == expected


async def test_metadata_waits_for_the_first_node_of_a_new_cluster_and_names_it_as_the_controller() -> None:
    async with served() as listener:
        cluster, registered = listener.node.cluster, []

        async def register_another_node() -> None:
            await asyncio.sleep(0)
            registered.append(OTHERS[0])

        cluster.nodes, cluster.wait_for_first_node = registered.copy, register_another_node
        response = await (await listener.connect()).call("metadata", 12, MetadataRequest([]))
        assert ([one.node_id for one in response.brokers], response.controller_id) == ([8], 8)


@pytest.mark.parametrize("partition_count", [2, 60])
async def test_a_leader_without_an_epoch_is_not_named(partition_count: int) -> None:
    async with served() as listener:
        node = listener.node
        node.add_topic("u", partition_count)
        node.others = OTHERS
        node.partitions.get_leader = lambda _topic, _index: (8, -1, (8, 9))
        client = await listener.connect()
        for response in (
            await client.call("metadata", 12, MetadataRequest([MetadataRequestTopic(name="u")])),
            await client.call("describe_topic_partitions", 0, DescribeTopicPartitionsRequest([TopicRequest("u")])),
        ):
            partitions = response.topics[0].partitions
            found = {(one.error_code, one.leader_id, one.leader_epoch) for one in partitions}
            assert found == {(ErrorCode.LEADER_NOT_AVAILABLE, -1, 0)}


async def test_a_leader_without_an_epoch_is_no_hint() -> None:
    async with served() as listener:
        listener.node.others = OTHERS
        listener.node.partitions.get_leader = lambda _topic, _index: (8, -1, (8, 9))
        listener.node.logs["t", 0].rejection = NotLeaderError(8)
        response = await (await listener.connect()).call("produce", 12, produce_request())
        assert produced(response).current_leader is None


async def test_a_server_is_unused_only_while_no_client_is_connected() -> None:
    async with served() as listener:
        for _ in range(2):
            await listener.server.wait_until_unused()
            client = await listener.connect()
            await client.call("metadata", 12, METADATA_OF_T)
            waiting = asyncio.ensure_future(listener.server.wait_until_unused())
            await client.call("metadata", 12, METADATA_OF_T)
            assert not waiting.done()
            await client.close()
            await waiting
