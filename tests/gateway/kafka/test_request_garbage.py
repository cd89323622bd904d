"""The errors of a request's entries are freed with its response, without a run of the garbage collector."""

import gc

import pytest

from gateway.wire.error_codes import ErrorCode
from gateway.wire.messages import delete_topics, elect_leaders
from sharding.errors import UnknownTopicError
from tests.support.kafka_listener import served

NAMES = [f"unknown-{number}" for number in range(50)]


@pytest.fixture(autouse=True)
def without_collections():
    gc.disable()
    yield
    gc.enable()


def count_errors():
    """Count the errors about `NAMES`. Only the youngest generation is searched, since nothing has been collected."""
    return sum(type(one) is UnknownTopicError and "unknown-" in str(one) for one in gc.get_objects(0))


async def test_a_deletion_of_unknown_topics_keeps_no_errors():
    async with served() as listener:
        connection = await listener.connect()
        request = delete_topics.DeleteTopicsRequest(topic_names=NAMES * 2, timeout_ms=10_000)
        response = await connection.call("delete_topics", 5, request)
        assert [one.error_code for one in response.responses] == [ErrorCode.UNKNOWN_TOPIC_OR_PARTITION] * len(NAMES)
        assert count_errors() == 0


async def test_an_election_for_unknown_topics_keeps_no_errors():
    async with served() as listener:
        connection = await listener.connect()
        request = elect_leaders.ElectLeadersRequest(0, [elect_leaders.TopicPartitions(name, [0]) for name in NAMES])
        response = await connection.call("elect_leaders", 2, request)
        codes = [one.partition_result[0].error_code for one in response.replica_election_results]
        assert codes == [ErrorCode.UNKNOWN_TOPIC_OR_PARTITION] * len(NAMES)
        assert count_errors() == 0
