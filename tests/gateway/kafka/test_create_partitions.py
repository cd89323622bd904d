"""CreatePartitions: adding partitions to topics."""

import pytest

from gateway.kafka.settings import KafkaSettings
from gateway.wire.messages.create_partitions import (
    CreatePartitionsAssignment,
    CreatePartitionsRequest,
    CreatePartitionsTopic,
    CreatePartitionsTopicResult,
)
from sharding.errors import NotLeaderError
from tests.support.kafka_listener import KafkaFixture, served


async def add_partitions(
    listener: KafkaFixture, *counts: tuple[str, int], version: int = 3, **fields: object
) -> list[CreatePartitionsTopicResult]:
    topics = [CreatePartitionsTopic(name, count, None) for name, count in counts]
    request = CreatePartitionsRequest(topics, **{"timeout_ms": 60_000, **fields})
    return (await (await listener.connect()).call("create_partitions", version, request)).results


@pytest.mark.parametrize("version", range(4))
async def test_every_version_adds_partitions(version: int) -> None:
    async with served() as listener:
        (found,) = await add_partitions(listener, ("t", 5), version=version)
        assert (found.name, found.error_code, found.error_message) == ("t", 0, None)
        assert listener.node.topics.get("t").partition_count == 5


async def test_each_topic_of_a_request_has_its_own_result() -> None:
    async with served(KafkaSettings(admin_topics_max=4)) as listener:
        for name in ("grows", "twice", "full", "last"):
            listener.node.add_topic(name, 2)
        counts = [("full", 2), ("grows", 3), ("twice", 3), ("unknown", 3), ("twice", 4), ("last", 3)]
        found = await add_partitions(listener, *counts)
        assert [(one.name, one.error_code) for one in found] == [
            ("full", 37),
            ("grows", 0),
            ("twice", 42),
            ("unknown", 3),
            ("last", 42),
        ]
        assert all(one.error_message for one in found if one.error_code)
        assert [listener.node.topics.get(name).partition_count for name in ("full", "grows", "twice", "last")] == [
            2,
            3,
            2,
            2,
        ]


async def test_a_dry_run_validates_but_adds_nothing() -> None:
    async with served() as listener:
        before = listener.node.topics.get("t").partition_count
        found = await add_partitions(listener, ("t", before + 1), ("unknown", 3), validate_only=True)
        assert [one.error_code for one in found] == [0, 3]
        assert listener.node.topics.get("t").partition_count == before


async def test_replica_assignments_are_passed_on_and_other_errors_take_precedence() -> None:
    async with served() as listener:
        before = listener.node.topics.get("t").partition_count
        cases = [("t", before + 1, 9, 39), ("t", before, 9, 37), ("unknown", 3, 9, 3), ("t", before + 1, 7, 0)]
        for name, count, node_id, code in cases:
            topic = CreatePartitionsTopic(name, count, [CreatePartitionsAssignment([node_id])])
            request = CreatePartitionsRequest([topic], timeout_ms=1_000)
            response = await (await listener.connect()).call("create_partitions", 3, request)
            assert [one.error_code for one in response.results] == [code]
        assert (listener.node.topics.get("t").partition_count, listener.node.placed) == (before + 1, [[7]])


async def test_clients_rediscover_the_controller_while_the_catalog_has_no_leader() -> None:
    async with served() as listener:
        listener.node.catalog_rejection = NotLeaderError()
        (found,) = await add_partitions(listener, ("t", 9))
        assert found.error_code == 41
