"""The producers and tailing consumer groups of the mix. They stay connected while the rate changes from step to step.

Record `i` of a step is due `i / rate` seconds after its start, and latency counts from then. A server that blocks a
producer is therefore charged for the records that wait behind it.
"""

import json
import os
import subprocess
import threading
import time
from array import array
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

import numpy as np
from confluent_kafka import Consumer, KafkaError, Message, Producer

from tests.clients.kafka_tools import jars
from tests.support.polling import wait_until

from .backlog import SLICES_PER_S
from .delivery import DeliveryCheck
from .problems import Problems
from .workload import GROUPS, HEAD, MEMBERS, PARTITIONS, PRODUCERS, Workload, make_settings

DRAIN_S = 60
JAVA_SOURCE = Path(__file__).parent.parent / "java" / "MixClients.java"


class Step(NamedTuple):
    """The result of one step.

    `throughput` counts the records per second that a group received before the step's time was over. `send_lag_ms` is
    the p99 of the time by which records were late when the producers got them. `missing` is summed over the groups.
    Only Java clients report `slowest_ms`, the highest latency of the records that were due in each slice of time.
    """

    p50_ms: float
    p99_ms: float
    throughput: float
    send_lag_ms: float
    missing: int
    slowest_ms: Sequence[float] = ()


class LibrdkafkaClients:
    """Clients in this process, with a thread for each consumer."""

    def __init__(self, servers: str, workload: Workload, problems: Problems) -> None:
        self.pid = os.getpid()
        self._workload, self._problems = workload, problems
        self._checks = [DeliveryCheck(workload) for _ in range(GROUPS)]
        self._arrivals_s = [array("d") for _ in range(GROUPS)]
        settings = make_settings(servers) | {"on_delivery": self._on_delivery}
        self._producers = [Producer(settings) for _ in range(PRODUCERS)]
        self._groups = TailingGroups(servers, workload, problems, self._on_record)

    def _on_delivery(self, error: KafkaError | None, _: Message) -> None:
        if error:
            self._problems.report("produce", error)

    def _on_record(self, group: int, message: Message) -> None:
        number = self._checks[group].add(message.topic(), message.partition(), message.value())
        self._arrivals_s[group][number] = time.monotonic()

    def run_step(self, rate: int, seconds: float) -> Step:
        first, count = len(self._arrivals_s[0]), int(rate * seconds)
        for check, arrivals_s in zip(self._checks, self._arrivals_s, strict=True):
            check.expect(count)
            arrivals_s.extend(array("d", [np.inf]) * count)
        start_s, lags_s = time.monotonic(), array("d")
        deadline_s = start_s + seconds + DRAIN_S
        for at in range(count):
            while (lag_s := time.monotonic() - start_s - at / rate) < 0:
                time.sleep(max(-lag_s, 0.001))
            lags_s.append(lag_s)
            self._send(first + at, deadline_s)
        while (missing := sum(one.count_missing() for one in self._checks)) and time.monotonic() < deadline_s:
            time.sleep(0.05)
        # Delivery reports wait until now, so that they take no CPU from the step.
        for producer in self._producers:
            producer.flush(max(0, deadline_s - time.monotonic()))
        elapsed_s = np.array([one[first:] for one in self._arrivals_s]) - start_s
        p50_ms, p99_ms = 1000 * np.percentile(elapsed_s - np.arange(count) / rate, [50, 99], method="lower")
        throughput = np.count_nonzero(elapsed_s <= seconds) / GROUPS / seconds
        return Step(p50_ms, p99_ms, throughput, 1000 * np.percentile(lags_s, 99), missing)

    def _send(self, number: int, deadline_s: float) -> None:
        producer, topic, device, _, _, tail = self._workload.get_template(number)
        while time.monotonic() < deadline_s:
            try:
                self._producers[producer].produce(topic, HEAD % number + tail, device)
            except BufferError:
                self._producers[producer].poll(0.01)
            else:
                return

    def close(self) -> None:
        self._groups.close()
        self._producers.clear()


class TailingGroups:
    """librdkafka groups that read all topics. `on_record(group, message)` raises ValueError for a wrong record."""

    def __init__(self, servers: str, workload: Workload, problems: Problems, on_record) -> None:
        self._problems, self._on_record = problems, on_record
        self._offsets = dict[tuple[int, str, int], int]()
        self._is_stable = self._is_closed = False
        self._threads, self._shares = list[threading.Thread](), dict[Consumer, int]()
        for group in [*range(GROUPS)] * MEMBERS:
            settings = {"group.id": f"{workload.name}-{group}", "auto.offset.reset": "earliest"}
            consumer = Consumer(make_settings(servers) | settings)
            consumer.subscribe(workload.topics, on_assign=self._on_assign)
            self._threads.append(threading.Thread(target=self._tail, args=(group, consumer), daemon=True))
            self._threads[-1].start()
        share = workload.topic_count * PARTITIONS // MEMBERS
        wait_until(lambda: [*self._shares.values()] == [share] * GROUPS * MEMBERS, what="stable groups", pause_s=0.2)
        self._is_stable = True

    def _on_assign(self, consumer: Consumer, partitions: list) -> None:
        self._shares[consumer] = len(partitions)
        if self._is_stable and not self._is_closed:
            print(f"{time.strftime('%T')} a group has rebalanced, which can repeat uncommitted records", flush=True)

    def _tail(self, group: int, consumer: Consumer) -> None:
        while not self._is_closed:
            # `consume` alone would wait until its batch is full.
            if (first := consumer.poll(0.5)) is None:
                continue
            for message in (first, *consumer.consume(1_000, 0)):
                if message.error():
                    self._problems.report("consume", message.error())
                    continue
                partition, offset = (group, message.topic(), message.partition()), message.offset()
                try:
                    self._on_record(group, message)
                except ValueError as error:
                    # An offset that is read twice is a different fault from a record that is stored twice.
                    kind = "redelivery" if offset <= self._offsets.get(partition, -1) else "delivery"
                    self._problems.report(kind, f"group {group}, offset {offset}: {error}")
                else:
                    self._offsets[partition] = offset
        consumer.close()

    def close(self) -> None:
        self._is_closed = True
        for thread in self._threads:
            thread.join(10)


class JavaClients:
    """Kafka's own clients in a JVM. `MixClients.java` describes the lines that it exchanges with this process."""

    def __init__(self, servers: str, workload: Workload, problems: Problems) -> None:
        self._problems = problems
        # The optimizing compiler would compete with the servers for longer than a run lasts.
        java = ["java", "-Xms1G", "-Xmn64M", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-cp", f"{jars()}/*"]
        shape = map(str, (workload.period, PARTITIONS, PRODUCERS, GROUPS, MEMBERS, DRAIN_S, SLICES_PER_S))
        command = [*java, JAVA_SOURCE, servers, workload.name, *shape]
        self._process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.pid = self._process.pid
        self._call("\n".join(f"{t.producer} {t.topic} {t.device} {t.tail.decode()}" for t in workload.templates), 0)

    def run_step(self, rate: int, seconds: float) -> Step:
        return Step(*self._call(f"{rate} {seconds}", seconds))

    def _call(self, request: str, seconds: float) -> list:
        watchdog = threading.Timer(seconds + 3 * DRAIN_S, self._process.kill)
        watchdog.start()
        try:
            print(request, file=self._process.stdin, flush=True)
            for line in self._process.stdout:
                kind, _, text = line.strip().partition(" ")
                if kind == "result":
                    return json.loads(text)
                self._problems.report("Java clients", line.strip())
        finally:
            watchdog.cancel()
        raise RuntimeError(f"The Java clients ended with {self._process.wait()}.")

    def close(self) -> None:
        self._process.kill()
        self._process.communicate()
