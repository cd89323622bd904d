"""Real idempotent producers continue their sequence after a partition has forgotten them."""

import asyncio

import pytest
from aiokafka import AIOKafkaProducer
from confluent_kafka import Producer
from kafka import KafkaProducer

from gateway.wire.messages.describe_producers import DescribeProducersRequest, TopicRequest
from tests.support.blocking_kafka import BlockingKafka
from tests.support.polling import wait_until
from tests.support.server_process import NodeProcess

from .kafka_tools import run_program

pytestmark = pytest.mark.clients


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    environment = {"TIMESPLIT_PRODUCER_ID_EXPIRATION_MS": "1000"}
    served = NodeProcess(tmp_path_factory.mktemp("node") / "data", environment=environment).start()
    yield served
    served.stop()


def wait_until_forgotten(node, topic):
    with BlockingKafka(node.kafka) as client:
        request = DescribeProducersRequest([TopicRequest(topic, [0])])
        wait_until(lambda: not client.call("describe_producers", 0, request).topics[0].partitions[0].active_producers)


def check_records(node, topic, values):
    """Check that each value is stored once, and that the producer has met no sequence error."""
    with BlockingKafka(node.kafka) as client:
        assert [one.value for one in client.read_all(topic, 0)] == values
    metrics = node.get("/metrics", accept="text/plain").decode().splitlines()
    assert [one for one in metrics if ("SEQUENCE" in one or "PRODUCER" in one) and float(one.split()[-1])] == []


def test_librdkafka_continues(node):
    producer = Producer({"bootstrap.servers": node.kafka, "enable.idempotence": True})
    for value in (b"a", b"b"):
        producer.produce("librdkafka", value)
        assert producer.flush(60) == 0
        wait_until_forgotten(node, "librdkafka")
    check_records(node, "librdkafka", [b"a", b"b"])


def test_kafka_python_continues(node):
    producer = KafkaProducer(bootstrap_servers=node.kafka, enable_idempotence=True)
    for value in (b"a", b"b"):
        producer.send("kafka-python", value).get(60)
        wait_until_forgotten(node, "kafka-python")
    producer.close()
    check_records(node, "kafka-python", [b"a", b"b"])


async def test_aiokafka_continues_in_its_next_transaction(node):
    async with AIOKafkaProducer(bootstrap_servers=node.kafka, transactional_id="id") as producer:
        for offset in (0, 2):
            async with producer.transaction():
                assert (await producer.send_and_wait("aiokafka", b"a")).offset == offset
            await asyncio.to_thread(wait_until_forgotten, node, "aiokafka")


@pytest.mark.evidence
def test_java_continues(node):
    assert run_program("IdleProducer.java", node.kafka, "java").split() == ["0", "1", "2"]
    check_records(node, "java", [b"v"] * 3)
