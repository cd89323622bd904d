"""Kafka clients that never stop: `python -m tests.clients.running_clients ADDRESS LIBRARY…`.

Each library consumes `orders` with `assign` and with `subscribe`, writes to it idempotently, and writes pairs of
records to `ledger` in transactions. Its consumer `latest` commits nothing, so to a copy it is a member of a lost group.
A producer is replaced after an error. Each line of the output has an event (`read`, `acked`, `committed` or `error`), a
client and a text. A value ends with the time at which it was sent. `java/RunningClients.java` does the same.
"""

import asyncio
import logging
import os
import sys
import threading
import time

import aiokafka
import confluent_kafka
import kafka

PARTITIONS = range(3)
PAUSE_S = 0.3
CONSUMER_ROLES = ("assign", "subscribe", "latest")


def report(event, client, text):
    os.write(1, f"{event} {client} {' '.join(str(text).split())}\n".encode())


def make_value(client):
    return f"{client}-{time.time_ns() // 1_000_000}"


def consume_with_librdkafka(address, client):
    commits = not client.endswith("latest")
    consumer = confluent_kafka.Consumer(
        {"bootstrap.servers": address, "group.id": client, "log_level": 0, "reconnect.backoff.max.ms": 500}
        | {"auto.offset.reset": "earliest" if commits else "latest"}
        | {"enable.auto.commit": commits, "auto.commit.interval.ms": 500}
    )
    if client.endswith("assign"):
        consumer.assign([confluent_kafka.TopicPartition("orders", index) for index in PARTITIONS])
    else:
        consumer.subscribe(["orders"])
    while True:
        for message in consumer.consume(1_000, 0.5):
            report("error" if message.error() else "read", client, message.error() or message.value().decode())


def produce_with_librdkafka(address, client):
    producer = confluent_kafka.Producer(
        {"bootstrap.servers": address, "enable.idempotence": True, "log_level": 0, "reconnect.backoff.max.ms": 500}
    )

    def on_delivery(error, message):
        report("error" if error else "acked", client, error or message.value().decode())

    while True:
        producer.produce("orders", make_value(client), on_delivery=on_delivery)
        producer.flush()
        time.sleep(PAUSE_S)


def transact_with_librdkafka(address, client):
    producer = confluent_kafka.Producer(
        {"bootstrap.servers": address, "transactional.id": client, "log_level": 0, "reconnect.backoff.max.ms": 500}
    )
    producer.init_transactions()
    while True:
        producer.begin_transaction()
        producer.produce("ledger", value := make_value(client))
        producer.flush()
        time.sleep(PAUSE_S)
        producer.produce("ledger", value)
        producer.commit_transaction()
        report("committed", client, value)


def consume_with_kafka_python(address, client):
    commits = not client.endswith("latest")
    consumer = kafka.KafkaConsumer(
        bootstrap_servers=address,
        group_id=client,
        auto_offset_reset="earliest" if commits else "latest",
        enable_auto_commit=commits,
        auto_commit_interval_ms=500,
        reconnect_backoff_max_ms=500,
    )
    if client.endswith("assign"):
        consumer.assign([kafka.TopicPartition("orders", index) for index in PARTITIONS])
    else:
        consumer.subscribe(["orders"])
    while True:
        try:
            for records in consumer.poll(500).values():
                for record in records:
                    report("read", client, record.value.decode())
        except kafka.errors.KafkaError as error:
            report("error", client, repr(error))
            time.sleep(PAUSE_S)


def produce_with_kafka_python(address, client):
    producer = kafka.KafkaProducer(bootstrap_servers=address, enable_idempotence=True, reconnect_backoff_max_ms=500)
    try:
        while True:
            producer.send("orders", (value := make_value(client)).encode()).get()
            report("acked", client, value)
            time.sleep(PAUSE_S)
    finally:
        producer.close(0)


def transact_with_kafka_python(address, client):
    producer = kafka.KafkaProducer(bootstrap_servers=address, transactional_id=client, reconnect_backoff_max_ms=500)
    try:
        producer.init_transactions()
        while True:
            producer.begin_transaction()
            producer.send("ledger", (value := make_value(client)).encode()).get()
            time.sleep(PAUSE_S)
            producer.send("ledger", value.encode())
            producer.commit_transaction()
            report("committed", client, value)
    finally:
        producer.close(0)


async def consume_with_aiokafka(address, client):
    """Its default is to reset to the latest offset, which would skip records."""
    consumer = aiokafka.AIOKafkaConsumer(
        bootstrap_servers=address,
        group_id=client,
        enable_auto_commit=not client.endswith("latest"),
        auto_commit_interval_ms=500,
    )
    async with consumer:
        if client.endswith("assign"):
            consumer.assign([aiokafka.TopicPartition("orders", index) for index in PARTITIONS])
        else:
            consumer.subscribe(["orders"])
        while True:
            try:
                report("read", client, (await consumer.getone()).value.decode())
            except aiokafka.errors.KafkaError as error:
                report("error", client, repr(error))
                await asyncio.sleep(PAUSE_S)


async def produce_with_aiokafka(address, client):
    async with aiokafka.AIOKafkaProducer(bootstrap_servers=address, enable_idempotence=True) as producer:
        while True:
            await producer.send_and_wait("orders", (value := make_value(client)).encode())
            report("acked", client, value)
            await asyncio.sleep(PAUSE_S)


async def transact_with_aiokafka(address, client):
    async with aiokafka.AIOKafkaProducer(bootstrap_servers=address, transactional_id=client) as producer:
        while True:
            async with producer.transaction():
                await producer.send_and_wait("ledger", (value := make_value(client)).encode())
                await asyncio.sleep(PAUSE_S)
                await producer.send("ledger", value.encode())
            report("committed", client, value)


LIBRARIES = {
    "librdkafka": (consume_with_librdkafka, produce_with_librdkafka, transact_with_librdkafka),
    "kafka-python": (consume_with_kafka_python, produce_with_kafka_python, transact_with_kafka_python),
    "aiokafka": (consume_with_aiokafka, produce_with_aiokafka, transact_with_aiokafka),
}


def keep_running(work, address, client):
    while True:
        try:
            if asyncio.iscoroutine(started := work(address, client)):
                asyncio.run(started)
        except Exception as error:  # noqa: BLE001 - each library has its own errors
            report("error", client, repr(error))
            time.sleep(1)


def main(address, *libraries):
    logging.disable(logging.CRITICAL)
    for library in libraries:
        consume, produce, transact = LIBRARIES[library]
        for role, work in (dict.fromkeys(CONSUMER_ROLES, consume) | {"idempotent": produce, "pairs": transact}).items():
            threading.Thread(target=keep_running, args=(work, address, f"{library}-{role}")).start()


if __name__ == "__main__":
    main(*sys.argv[1:])
