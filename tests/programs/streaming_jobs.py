"""Shared check for stream processing engines: a job that counts in event-time windows is killed and restarted.

The job is `CountsPerWindow.java` in the engine's folder, and the engine's install script fetches its jars.
"""

import os
import re
import subprocess
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from oscompat.folders import find_paths
from tests.support.old_java import find_old_java
from tests.support.polling import wait_until
from tests.support.server_process import NodeProcess

DEADLINE_S = 300.0  # on a busy machine, Spark needs two minutes for its first batch
FIRST_MS = 1_700_000_000_000
STEP_MS = 100
WINDOW_MS = 10_000
COUNT = 1_000  # events per step, which fill 10 windows
NAMES = ("a", "b", "c")
# Packages that both engines need opened on Java 17 and later.
OPENED = (
    "java.lang java.lang.invoke java.lang.reflect java.io java.net java.nio java.text java.time java.util"
    " java.util.concurrent java.util.concurrent.atomic java.util.concurrent.locks sun.nio.ch sun.nio.cs"
    " sun.security.action sun.util.calendar"
)
OPTIONS = ["-Xmx1G", "-XX:TieredStopAtLevel=1", *(f"--add-opens=java.base/{one}=ALL-UNNAMED" for one in OPENED.split())]


def check_counts_through_a_kill(engine: str, node: NodeProcess, folder: Path, guarantee: str = "AT_LEAST_ONCE") -> None:
    admin = AdminClient({"bootstrap.servers": node.kafka})
    for future in admin.create_topics([NewTopic("events", 1), NewTopic("counts", 1)]).values():
        future.result(30)
    job = compile_job(engine, folder, "CountsPerWindow")
    results = _Results(node.kafka)
    with _running([*job, node.kafka, f"{folder}/checkpoints", guarantee], folder) as check_alive:
        _produce(node.kafka, range(COUNT))
        known = _counts(COUNT - WINDOW_MS // STEP_MS)  # the last window is still open
        results.wait_for(known, check_alive)
        _wait_for_checkpoint(engine, folder / "checkpoints")
        _produce(node.kafka, range(COUNT, 2 * COUNT))
    with _running([*job, node.kafka, f"{folder}/checkpoints", guarantee], folder) as check_alive:
        _produce(node.kafka, range(2 * COUNT, 3 * COUNT + 1))
        results.wait_for(_counts(3 * COUNT), check_alive)
    results.close()
    assert {window: set(counts) for window, counts in results.found.items()} == {
        window: {count} for window, count in _counts(3 * COUNT).items()
    }
    again = {window for window in known if len(results.found[window]) > 1}
    assert not again, f"the job did not resume from its checkpoint, and wrote these windows again: {again}"
    if guarantee == "EXACTLY_ONCE":
        assert {len(counts) for counts in results.found.values()} == {1}


Window = tuple[str, int]  # the value that is counted, and the window's first millisecond


def _time_ms(number: int) -> int:
    return FIRST_MS + number * STEP_MS


def _name(number: int) -> str:
    return NAMES[number * number % 7 % len(NAMES)]


def _counts(end: int) -> Mapping[Window, int]:
    """Return the expected counts of the events numbered below `end`."""
    return Counter((_name(number), _time_ms(number) // WINDOW_MS * WINDOW_MS) for number in range(end))


def _produce(address: str, numbers: Sequence[int]) -> None:
    producer = Producer({"bootstrap.servers": address, "enable.idempotence": True})
    for number in numbers:
        producer.produce("events", _name(number), timestamp=_time_ms(number))
    assert producer.flush(DEADLINE_S) == 0


class _Results:
    """Collects in `found` every count written for each window. With at-least-once delivery, a count may repeat."""

    def __init__(self, address: str) -> None:
        self.found: defaultdict[Window, list[int]] = defaultdict(list)
        self._consumer = Consumer({"bootstrap.servers": address, "group.id": "results"})
        self._consumer.assign([TopicPartition("counts", 0, 0)])

    def wait_for(self, windows: Mapping[Window, int], check_alive: Callable[[], None]) -> None:
        def has_all() -> bool:
            check_alive()
            return self._has(windows)

        wait_until(has_all, deadline_s=DEADLINE_S, what=f"the counts of {len(windows)} windows")

    def _has(self, windows: Mapping[Window, int]) -> bool:
        for message in self._consumer.consume(1_000, 0.1):
            assert not message.error(), message.error()
            name, first_ms, count = (message.value() or b"").decode().split()
            self.found[name, int(first_ms)].append(int(count))
        return windows.keys() <= self.found.keys()

    def close(self) -> None:
        self._consumer.close()


def _wait_for_checkpoint(engine: str, folder: Path) -> None:
    """Wait for a complete checkpoint that covers all results written so far."""
    started, complete, newer = {
        # A checkpoint in progress may have started before the results were written.
        "flink": ("*/chk-*", "*/chk-*/_metadata", 1),
        # Results belong to a batch, which is complete when it is committed.
        "spark": ("offsets/[0-9]*", "commits/[0-9]*", 0),
    }[engine]
    target = _last(folder, started) + newer
    wait_until(lambda: _last(folder, complete) >= target, deadline_s=DEADLINE_S, what=f"checkpoint {target}")


def _last(folder: Path, pattern: str) -> int:
    """Return the highest checkpoint number among the matching files, or -1 if there is none."""
    numbers = (re.search(r"(?:chk-|offsets/|commits/)(\d+)", str(one)) for one in find_paths(folder, pattern))
    return max((int(number[1]) for number in numbers if number), default=-1)


def compile_job(engine: str, folder: Path, job: str, *, jars_suffix: str = "") -> Sequence[str]:
    """Compile a job class from the engine's folder, and return the command that runs it."""
    jars = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "timesplit" / f"{engine}{jars_suffix}"
    assert jars.is_dir(), f"{jars} is missing: run tests/programs/install_{engine}.sh"
    source = Path(__file__).with_name(engine) / f"{job}.java"
    java = [find_old_java() if engine == "iceberg" else "java", *OPTIONS, "-cp"]
    compiler = [*java, f"{jars}/*", "org.eclipse.jdt.internal.compiler.batch.Main", "--release", "17", "-nowarn"]
    done = subprocess.run(
        [*compiler, "-d", str(folder / "job"), str(source)], capture_output=True, text=True, timeout=120, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return [*java, f"{folder / 'job'}:{jars}/*", job]


@contextmanager
def _running(command: Sequence[str], folder: Path) -> Iterator[Callable[[], None]]:
    """Run a job until the context exits. Yield a function that asserts that the job is still running."""
    log_path = folder / "said"
    # Without this, Spark looks for an externally reachable address.
    environment = {**os.environ, "SPARK_LOCAL_IP": "127.0.0.1"}
    with log_path.open("ab") as log:
        process = subprocess.Popen(command, stdout=log, stderr=log, cwd=folder, env=environment)

    def check_alive() -> None:
        assert process.poll() is None, f"the job exited with {process.returncode}:\n{log_path.read_text()[-4000:]}"

    try:
        yield check_alive
        check_alive()
    finally:
        process.kill()
        process.wait()
