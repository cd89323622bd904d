"""Python stream processors lose nothing when they are killed during processing and restarted.

The apps are in apps/, and run in the virtual environments that install_python.sh creates.
"""

import json
import os
import signal
import sqlite3
import subprocess
import sys
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import closing, suppress
from pathlib import Path
from typing import Self, TypeVar

import pytest
from confluent_kafka import Consumer, Message, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from tests.support.polling import wait_until
from tests.support.server_process import NodeProcess

pytestmark = [pytest.mark.evidence, pytest.mark.timeout(400)]

CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "timesplit"
QUIX_BYTEWAX = CACHE / "programs-python_quix_bytewax" / "bin"
LOGPREP_PATHWAY = CACHE / "programs-python_logprep_pathway" / "bin"
APPS = Path(__file__).parent / "apps"
START_MS = 1_700_000_000_000
THIRD = 700
KEYS = ("ada", "bob", "cyd", "dan", "eve", "fay", "gus")
PARTITIONS = 3
DEADLINE_S = 120.0
K = TypeVar("K")


@pytest.mark.parametrize("guarantee", ["at-least-once", "exactly-once"])
def test_quix_streams_restores_its_sums_from_the_changelog(node: NodeProcess, tmp_path: Path, guarantee: str) -> None:
    source, target = topics(node, f"quix-{guarantee}")

    def expected_sums(event_count: int) -> dict[tuple[str, int], int]:
        sums: Counter[tuple[str, int]] = Counter()
        for n in range(event_count):
            sums[key_for(n), (START_MS + n) // 1000 * 1000] += n
        return dict(sums)

    def found(messages: list[Message]) -> dict[tuple[str, int], int]:
        windows = [(message.key().decode(), json.loads(message.value())) for message in messages]
        return highest(((key, window["start"]), window["value"]) for key, window in windows)

    # Each start gets a new folder, so the sums from before the kill can come only from the broker.
    folders = (str(tmp_path / name) for name in ("first", "second"))
    command = [f"{QUIX_BYTEWAX}/python", f"{APPS}/quix_sums.py", node.kafka, source, target]
    results = Results(node, target)
    run_through_a_kill(
        lambda: App([*command, next(folders), guarantee], tmp_path),
        lambda first, end: send(node, source, first, end),
        results,
        lambda messages, event_count: found(messages) == expected_sums(event_count),
        is_saved=lambda: committed(node, f"{target}-app", source) == THIRD,
    )
    if guarantee == "exactly-once":
        assert len(results.messages) == 3 * THIRD, "expected exactly one new sum per event"


@pytest.mark.parametrize("is_killed", [False, True], ids=["stopped", "killed"])
def test_faust_copies_each_event_over_restarts(node: NodeProcess, tmp_path: Path, is_killed: bool) -> None:
    """Stock Faust in exactly-once mode. After a kill it duplicates events on any broker, but loses none."""
    source, target = topics(node, f"faust-{is_killed}")
    environment = {"APP": target, "ADDRESS": node.kafka, "SOURCE": source, "TARGET": target, "FOLDER": str(tmp_path)}
    command = [sys.executable, f"{APPS}/faust_copies.py", "worker", "--without-web"]
    found: Counter[int] = Counter()
    with Results(node, target) as results:
        for first in range(0, 3 * THIRD, THIRD):
            send(node, source, first, first + THIRD)
            seen = len(results.read())
            with App(command, tmp_path, environment) as app:
                if first < 2 * THIRD:
                    app.wait_until(lambda seen=seen: len(results.read()) > seen, "the first copies")
                else:
                    app.wait_until(lambda: len(set(values(results.read()))) == 3 * THIRD, "all copies")
                if not is_killed:
                    app.stop()
        found.update(json.loads(value)["x"] for value in values(results.read()))
    assert found.keys() == set(range(3 * THIRD))
    assert is_killed or set(found.values()) == {1}


def test_faust_commits_past_the_gaps_of_dropped_duplicates(node: NodeProcess, tmp_path: Path) -> None:
    """The first gap follows offset 0. The agent is slower than a commit, so records queue up."""
    topic, count = "faust-gaps", 300
    node.post_json("/api/v1/topics", {"name": topic, "partitions": 1, "configs": {"deduplicate.ms": "600000"}})
    producer = Producer({"bootstrap.servers": node.kafka})
    for n in range(count):
        for _ in range(3 - n % 3):
            producer.produce(topic, str(n), timestamp=START_MS)
    assert producer.flush(DEADLINE_S) == 0
    environment = {"APP": topic, "ADDRESS": node.kafka, "TOPIC": topic, "FOLDER": str(tmp_path), "STEP_S": "0.02"}
    command = [sys.executable, f"{APPS}/faust_reader.py", "worker", "--without-web"]
    seen = tmp_path / "seen"
    seen.touch()

    def run_until(last: int) -> None:
        with App(command, tmp_path, environment) as app:
            app.wait_until(lambda: str(last) in seen.read_text().split(), f"number {last}")
            app.stop()

    run_until(count - 1)
    producer.produce(topic, str(count), timestamp=START_MS)
    assert producer.flush(DEADLINE_S) == 0
    run_until(count)
    numbers = [int(number) for number in seen.read_text().split()]
    assert set(numbers) == set(range(count + 1))
    repeated_count = len(numbers) - len(set(numbers))
    assert repeated_count <= 3


def test_bytewax_restores_its_counts_from_its_recovery_folder(node: NodeProcess, tmp_path: Path) -> None:
    source, target = topics(node, "bytewax")
    recovery_folder = tmp_path / "kept"
    recovery_folder.mkdir()
    subprocess.run(
        [f"{QUIX_BYTEWAX}/python", "-m", "bytewax.recovery", recovery_folder, "1"], check=True, timeout=DEADLINE_S
    )
    command = [
        f"{QUIX_BYTEWAX}/python",
        "-m",
        "bytewax.run",
        "bytewax_counts",
        "-r",
        str(recovery_folder),
        "-s",
        "1",
        "-b",
        "0",
    ]
    environment = {"PYTHONPATH": str(APPS), "ADDRESS": node.kafka, "SOURCE": source, "TARGET": target}

    def is_saved() -> bool:
        """Return whether a complete snapshot exists, with each key's count and each partition's offset."""
        done = "SELECT count(*) FROM snaps WHERE snap_epoch < (SELECT max(worker_frontier) FROM fronts)"
        with closing(sqlite3.connect(recovery_folder / "part-0.sqlite3")) as snapshots:
            return snapshots.execute(done).fetchone() == (len(KEYS) + PARTITIONS,)

    later = run_through_a_kill(
        lambda: App(command, tmp_path, environment),
        lambda first, end: send(node, source, first, end),
        Results(node, target),
        lambda messages, event_count: (
            highest((m.key().decode(), int(m.value())) for m in messages) == counts(event_count)
        ),
        is_saved=is_saved,
    )
    assert min(map(int, values(later))) > 1, "a count restarted from zero"


def test_pathway_restores_its_counts_from_its_state_folder(node: NodeProcess, tmp_path: Path) -> None:
    source, target = topics(node, "pathway")
    app = [f"{LOGPREP_PATHWAY}/python", f"{APPS}/pathway_counts.py"]
    command = [*app, node.kafka, source, target, str(tmp_path / "kept")]
    run_through_a_kill(
        lambda: App(command, tmp_path),
        lambda first, end: send(node, source, first, end),
        Results(node, target),
        lambda messages, event_count: (
            highest((row["key"], row["count"]) for row in map(json.loads, values(messages))) == counts(event_count)
        ),
    )


def test_logprep_parses_every_line_across_a_kill(node: NodeProcess, tmp_path: Path) -> None:
    source, target = topics(node, "logprep")
    environment = {
        "LOGPREP_ADDRESS": node.kafka,
        "LOGPREP_SOURCE": source,
        "LOGPREP_TARGET": target,
        "LOGPREP_GROUP": f"{target}-app",
    }
    run_through_a_kill(
        lambda: App([f"{LOGPREP_PATHWAY}/logprep-ng", "run", f"{APPS}/logprep.yml"], tmp_path, environment),
        lambda first, end: send(node, source, first, end, lambda n: {"message": f"user {key_for(n)} sent {n} bytes"}),
        Results(node, target),
        lambda messages, event_count: (
            {(row["user"], row["bytes"]) for row in map(json.loads, values(messages))}
            == {(key_for(n), n) for n in range(event_count)}
        ),
        is_saved=lambda: committed(node, f"{target}-app", source) == THIRD,
    )


def key_for(n: int) -> str:
    """Return the key of the n-th event."""
    return KEYS[n % len(KEYS)]


def values(messages: list[Message]) -> Iterator[bytes]:
    return (message.value() for message in messages)


def counts(event_count: int) -> dict[str, int]:
    return dict(Counter(key_for(n) for n in range(event_count)))


def highest(pairs: Iterable[tuple[K, int]]) -> dict[K, int]:
    """Return the highest value of each key. Values only grow, so that is the latest, even with duplicates."""
    found: dict[K, int] = {}
    for key, value in pairs:
        found[key] = max(value, found.get(key, value))
    return found


def run_through_a_kill(
    start: Callable[[], "App"],
    send: Callable[[int, int], None],
    results: "Results",
    is_correct: Callable[[list[Message], int], bool],
    is_saved: Callable[[], bool] = lambda: True,
) -> list[Message]:
    """Kill the app during the second third of the events, send the last third while it is down, and restart it.

    Return the messages that it wrote after the first third.
    """
    with results:
        send(0, THIRD)
        with start() as app:
            app.wait_until(lambda: is_correct(results.read(), THIRD), "the first third")
            app.wait_until(is_saved, "the app has saved its progress")
            seen = len(results.read())
            send(THIRD, 2 * THIRD)
            app.wait_until(lambda: len(results.read()) > seen, "a part of the second third")
        send(2 * THIRD, 3 * THIRD)
        with start() as app:
            app.wait_until(lambda: is_correct(results.read(), 3 * THIRD), "all results are correct")
        return results.read()[seen:]


def topics(node: NodeProcess, name: str) -> tuple[str, str]:
    """Create a source topic with several partitions, and a target topic."""
    source, target = f"{name}-events", f"{name}-results"
    admin = AdminClient({"bootstrap.servers": node.kafka})
    for done in admin.create_topics([NewTopic(source, PARTITIONS, 1), NewTopic(target, 1, 1)]).values():
        done.result(30)
    return source, target


def send(node: NodeProcess, topic: str, first: int, end: int, value: Callable[[int], object] | None = None) -> None:
    """Produce events 1 ms apart, by default `{"key": ..., "x": n}`."""
    producer = Producer({"bootstrap.servers": node.kafka, "enable.idempotence": True, "linger.ms": 5})
    for n in range(first, end):
        key = key_for(n)
        event = {"key": key, "x": n} if value is None else value(n)
        producer.produce(topic, json.dumps(event), key=key, timestamp=START_MS + n)
        producer.poll(0)
    assert producer.flush(60) == 0


def committed(node: NodeProcess, group: str, topic: str) -> int:
    """Return the sum of the group's committed offsets in the topic."""
    consumer = Consumer({"bootstrap.servers": node.kafka, "group.id": group})
    try:
        offsets = consumer.committed([TopicPartition(topic, n) for n in range(PARTITIONS)], timeout=30)
        return sum(max(0, entry.offset) for entry in offsets)
    finally:
        consumer.close()


class Results:
    """Collects the messages that an app writes."""

    def __init__(self, node: NodeProcess, topic: str) -> None:
        self.messages: list[Message] = []
        self._consumer = Consumer({"bootstrap.servers": node.kafka, "group.id": f"{topic}-reader"})
        self._consumer.assign([TopicPartition(topic, 0, 0)])

    def read(self) -> list[Message]:
        """Poll once and return all messages so far. This does not wait for the app to stop writing."""
        new = self._consumer.consume(10_000, timeout=0.1)
        for message in new:
            assert message.error() is None, message.error()
        self.messages += new
        return self.messages

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._consumer.close()


class App:
    """A running program, in its own process group."""

    def __init__(self, command: list[str], folder: Path, environment: Mapping[str, str] | None = None) -> None:
        assert Path(command[0]).exists(), "the programs are missing: run tests/programs/install_python.sh"
        self._log = folder / "app.log"
        with self._log.open("ab") as log:
            self._process = subprocess.Popen(
                command,
                stdout=log,
                stderr=log,
                cwd=folder,
                env={**os.environ, **(environment or {})},
                start_new_session=True,
            )

    def wait_until(self, condition: Callable[[], object], what: str) -> None:
        """Wait for a condition. At the deadline, or if the app exits, raise `AssertionError` with its log's tail."""

        def is_true() -> bool:
            assert self._process.poll() is None, f"the app ended with {self._process.returncode}"
            return bool(condition())

        try:
            wait_until(is_true, deadline_s=DEADLINE_S, what=what)
        except AssertionError as error:
            error.add_note(self._log.read_text()[-4000:])
            raise

    def stop(self) -> None:
        """Send SIGTERM and wait for the exit."""
        self._process.terminate()
        self._process.wait(DEADLINE_S)

    def kill(self) -> None:
        """Send SIGKILL to the whole process group."""
        with suppress(ProcessLookupError):
            os.killpg(self._process.pid, signal.SIGKILL)
        self._process.wait()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()
