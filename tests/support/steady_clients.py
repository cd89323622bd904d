"""A producer and a consumer, by default of topic `t`, with typical settings. They record every error."""

import threading
import time
from collections.abc import Mapping

from confluent_kafka import Consumer, KafkaError, Producer

from .polling import wait_until

PARTITIONS = 6
RATE_PAUSE_S = 0.002
SHARED_SETTINGS = {"log_level": 0}


class Writer(threading.Thread):
    """An idempotent producer of numbered values. `positions` maps each value to its partition and offset.

    A value is `template` with its number filled in. `rate` limits the records per second.
    """

    linger_ms = 5

    def __init__(
        self,
        servers: str,
        topic: str = "t",
        *,
        partition_count: int = PARTITIONS,
        template: bytes = b"%d",
        rate: float | None = None,
        settings: Mapping[str, object] | None = None,
    ) -> None:
        super().__init__()
        self.topic = topic
        self._partition_count = partition_count
        self._template = template
        self._rate = rate
        self.positions: dict[bytes, tuple[int, int]] = {}
        self.errors: list[str] = []
        self.sent = 0
        self.is_stopping = threading.Event()
        self._producer = Producer(
            {
                "bootstrap.servers": servers,
                "enable.idempotence": True,
                "acks": "all",
                "linger.ms": self.linger_ms,
                **SHARED_SETTINGS,
                **(settings or {}),
            }
        )

    def make_record(self, number: int) -> dict:
        return {"value": self._template % number}

    def _on_delivery(self, error: KafkaError | None, message) -> None:
        if error is not None:
            self.errors.append(error.str())
        elif message.value() in self.positions:
            self.errors.append(f"{message.value()} is acknowledged twice")
        else:
            self.positions[message.value()] = message.partition(), message.offset()

    def run(self) -> None:
        started = time.monotonic()
        while not self.is_stopping.is_set():
            record, partition = self.make_record(self.sent), self.sent % self._partition_count
            self._producer.produce(self.topic, **record, partition=partition, on_delivery=self._on_delivery)
            self.sent += 1
            if self._rate is None:
                self._producer.poll(RATE_PAUSE_S)
            else:
                self._producer.poll(0)
                self.is_stopping.wait(started + self.sent / self._rate - time.monotonic())
        self._producer.flush(60)


class Reader(threading.Thread):
    """A group consumer that starts at the earliest offset. `positions` maps each value to its partition and offset.

    It keeps the default commit interval. librdkafka closes its connection to a coordinator that it has just found, and
    treats that as a failure if a commit is pending. At five commits a second, it can loop forever.
    """

    def __init__(
        self, servers: str, topic: str = "t", *, group: str = "readers", settings: Mapping[str, object] | None = None
    ) -> None:
        super().__init__()
        self.positions: dict[bytes, tuple[int, int]] = {}
        self.errors: list[str] = []
        self.is_stopping = threading.Event()
        self._consumer = Consumer(
            {
                "bootstrap.servers": servers,
                "group.id": group,
                "auto.offset.reset": "earliest",
                "on_commit": self._on_commit,
                **SHARED_SETTINGS,
                **(settings or {}),
            }
        )
        self._consumer.subscribe([topic])

    def _on_commit(self, error: KafkaError | None, _partitions: object) -> None:
        if error is not None:
            self.errors.append(f"commit: {error.str()}")

    def run(self) -> None:
        while not self.is_stopping.is_set():
            for message in self._consumer.consume(1_000, 0.1):
                if message.error() is not None:
                    self.errors.append(f"fetch: {message.error().str()}")
                elif message.value() in self.positions:
                    self.errors.append(f"{message.value()} is read twice")
                else:
                    self.positions[message.value()] = message.partition(), message.offset()
        self._consumer.close()

    def wait_for_all(self, writer: Writer) -> None:
        """Wait until all records of a stopped writer are read. A failure names the others, and both clients' errors."""
        try:
            wait_until(lambda: len(self.positions) >= writer.sent, what="all records are read")
        except AssertionError as error:
            missing = sorted(at for value, at in writer.positions.items() if value not in self.positions)
            error.add_note(
                f"{writer.sent} were sent, {len(writer.positions)} acknowledged, and {len(missing)} not read."
            )
            error.add_note(f"First unread partitions and offsets: {missing[:20]}")
            error.add_note(f"Errors of the reader: {self.errors[:10]}, and of the writer: {writer.errors[:10]}")
            raise
