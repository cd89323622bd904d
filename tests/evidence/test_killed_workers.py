"""Exactly-once test of a `cep` app whose workers are killed, stopped, frozen and replaced under load.

The app computes keyed windows over three partitions. Each round runs a new app with up to 20 faults. Every
row must be written exactly once, with the values that a brute-force computation gives. `make kills` runs ten rounds.
"""

import random
import signal
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

import orjson
import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from benchmarks.systems.apache_kafka import ApacheKafka
from tests.cep.runtime.test_app import T0, brute_force, end_offset, worker
from tests.support.server_process import NodeProcess
from tests.support.tiers import list_rounds

PARTITIONS = 3
GROUPS = "abcdefg"
ROUND_FAULTS = 20
WORKERS = 2
STEP_MS = 40
"""The event time between two events, chosen so that several windows close per second."""
EVENTS_PER_SECOND = 250
FROZEN_S = 12.0
"""Longer than the session timeout, so that the worker's partitions are reassigned before it wakes."""
RECOVERY_DEADLINE_S = 90.0
FAR_MS = 3_600_000
LATENESS_MS = 5_000

Event = tuple[int, int, int, str, int]


class Load(threading.Thread):
    """Producer thread that sends events for all keys, out of order by up to 4 seconds."""

    def __init__(self, address: str, topic: str, seed: int) -> None:
        super().__init__(daemon=True)
        self.acknowledged: list[Event] = []
        self.failure: Exception | None = None
        self._topic = topic
        self._random = random.Random(seed)
        self._is_over = threading.Event()
        self._producer = Producer({"bootstrap.servers": address, "enable.idempotence": True, "linger.ms": 5})

    def run(self) -> None:
        try:
            count = 0
            while not self._is_over.wait(1 / 20):
                for _ in range(EVENTS_PER_SECOND // 20):
                    g = self._random.choice(GROUPS)
                    self._send(g, T0 + count * STEP_MS - self._random.randrange(4_000))
                    count += 1
            for g in GROUPS[:PARTITIONS]:
                self._send(g, T0 + count * STEP_MS + FAR_MS)
            assert self._producer.flush(60) == 0
        except Exception as error:  # noqa: BLE001 - re-raised by `end`
            self.failure = error

    def end(self) -> list[Event]:
        self._is_over.set()
        self.join()
        if self.failure is not None:
            raise self.failure
        return self.acknowledged

    def _send(self, g: str, ts: int) -> None:
        x = self._random.randrange(-1000, 1000)

        def on_delivery(error: object, message) -> None:
            assert error is None, error
            self.acknowledged.append((ts, message.partition(), message.offset(), g, x))

        partition = GROUPS.index(g) % PARTITIONS
        value = orjson.dumps({"g": g, "x": x})
        self._producer.produce(self._topic, value, partition=partition, timestamp=ts, on_delivery=on_delivery)
        self._producer.poll(0)


class Round:
    """One run of a new app, from its first event to its last result row."""

    def __init__(self, broker: "BrokerUnderTest", seed: int, folder: Path) -> None:
        self.faults: Counter[str] = Counter()
        self._broker = broker
        self._random = random.Random(seed)
        self._topic = f"killed-{seed}"
        self._app = f"app-{seed}"
        self._folder = folder
        self._workers = ExitStack()
        self._started = 0

    def run(self, faults: int) -> dict[str, object]:
        self._broker.make(self._topic)
        load = Load(self._broker.kafka, self._topic, self._random.randrange(1 << 30))
        load.start()
        with self._workers:
            working = [self._start() for _ in range(WORKERS)]
            for _ in range(faults):
                self._wait_for_rows()
                at = self._random.randrange(len(working))
                working[at] = self._inject_fault(working[at])
            events = load.end()
            expected = brute_force([events], max(ts for ts, *_ in events) - LATENESS_MS)
            found = self._rows(len(expected))
        changed = [key for key, count in found.items() if count != Counter([expected.get(key)])]
        return {
            "seed": self._topic, "faults": dict(self.faults), "events": len(events), "rows": len(expected),
            "lost": len(expected.keys() - found.keys()), "wrong": len(changed),
        }  # fmt: skip

    def _inject_fault(self, process):
        """Inject one fault, and return the worker that runs afterwards."""
        name = self._random.choices(("kill", "stop", "freeze"), (6, 3, 1))[0]
        self.faults[name] += 1
        if name == "freeze":
            process.send_signal(signal.SIGSTOP)
            time.sleep(FROZEN_S)
            process.send_signal(signal.SIGCONT)
            return process
        replacement = self._start()  # joins while the old worker is still running
        time.sleep(self._random.random() * 4)
        process.send_signal(signal.SIGKILL if name == "kill" else signal.SIGTERM)
        process.wait(30)
        return replacement

    def _start(self):
        self._started += 1
        folder = self._folder / f"{self._app}-{self._started}"
        return self._workers.enter_context(
            worker(self._broker, self._app, self._topic, self._broker.watermarks, folder, exactly_once=True, KEY="g")
        )

    def _wait_for_rows(self) -> None:
        """Wait until the app produces rows again, then for a random time before the next fault."""
        before, end = self._end_offset(), time.monotonic() + RECOVERY_DEADLINE_S
        while self._end_offset() <= before:
            if time.monotonic() > end:
                logs = [path.read_text()[-1500:] for path in sorted(self._folder.glob(f"{self._app}-*/log"))[-2:]]
                raise TimeoutError("\n\n".join(["The app stopped producing rows.", *logs]))
            time.sleep(0.1)
        time.sleep(self._random.random() * 2)

    def _end_offset(self) -> int:
        return end_offset(self._broker, f"{self._app}-out")

    def _rows(self, expected_count: int) -> dict[tuple[int, str], Counter]:
        """Read the committed output, and count how often each result appears for each window and key."""
        names = ("count", "sum(x)", "open(x)", "high(x)", "low(x)", "close(x)")
        found: dict[tuple[int, str], Counter] = {}
        consumer = Consumer(
            {"bootstrap.servers": self._broker.kafka, "group.id": "check", "enable.partition.eof": True}
        )
        consumer.assign([TopicPartition(f"{self._app}-out", 0, 0)])
        end, is_at_end = time.monotonic() + RECOVERY_DEADLINE_S, False
        try:
            while time.monotonic() < end and not (is_at_end and len(found) >= expected_count):
                for message in consumer.consume(1_000, 0.5):
                    is_at_end = message.error() is not None
                    if not is_at_end:
                        row = orjson.loads(message.value())
                        values = tuple(row[name] for name in names)
                        found.setdefault((row["window_start"], row["g"]), Counter())[values] += 1
        finally:
            consumer.close()
        return found


class BrokerUnderTest(NamedTuple):
    """A broker under test: its address, its kind of watermarks, and a function that creates the input topic."""

    kafka: str
    watermarks: str
    make: Callable[[str], object]


@contextmanager
def start_broker(name: str, folder: Path) -> Iterator[BrokerUnderTest]:
    if name == "kafka":
        with ApacheKafka() as kafka:
            admin = AdminClient({"bootstrap.servers": kafka.address})

            def make(topic: str) -> object:
                new_topic = NewTopic(topic, PARTITIONS, 1, config={"retention.ms": "-1"})
                return admin.create_topics([new_topic])[topic].result(30)

            yield BrokerUnderTest(kafka.address, "guessed", make)
        return
    node = NodeProcess(folder / "data").start()
    # The long idle timeout makes the watermark wait for every partition.
    topic_spec = {"partitions": PARTITIONS, "schema": {"g": "string", "x": "long"}}
    topic_spec["configs"] = {"lateness.ms": str(LATENESS_MS), "idle.ms": "600000"}
    try:
        yield BrokerUnderTest(
            node.kafka, "committed", lambda topic: node.post_json("/api/v1/topics", {"name": topic, **topic_spec})
        )
    finally:
        node.stop()


@pytest.mark.evidence
@pytest.mark.timeout(1_800)
@pytest.mark.parametrize(("seed", "fault_count"), list_rounds("FAULTS", 6, round_size=ROUND_FAULTS))
@pytest.mark.parametrize("name", ["timesplit", "kafka"])
def test_every_row_is_written_exactly_once(tmp_path, request, name, seed, fault_count):
    with start_broker(name, tmp_path) as broker:
        result = Round(broker, seed, tmp_path).run(fault_count)
    print(result)
    assert (result["lost"], result["wrong"]) == (0, 0)
    request.node.user_properties += [*result["faults"].items(), ("rows", result["rows"])]
