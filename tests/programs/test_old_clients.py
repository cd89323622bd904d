"""Old and current clients produce, consume and commit on Timesplit at least as well as on Apache Kafka.

Each client is a small program in old_clients/, whose libraries install_old_clients.sh fetches. Some clients write wrong
timestamps into their batch headers, and lookups by timestamp must still find every event.
"""

import json
import os
import random
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from confluent_kafka import Consumer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from benchmarks.systems.apache_kafka import ApacheKafka
from tests.support.server_process import NodeProcess

pytestmark = [pytest.mark.evidence, pytest.mark.timeout(900)]

PROGRAMS = Path(__file__).parent / "old_clients"
LIBRARIES = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "timesplit" / "old-clients"
GO = LIBRARIES / "go-clients"
PROGRAM_DEADLINE_S = 400
BATCHES, BATCH_RECORDS = 10, 30
DISORDER_MS = 8_000
GOOD = "ok"
ALL_CODECS = ("none", "gzip", "snappy", "lz4", "zstd")

Message = dict[str, Any]


class Client(NamedTuple):
    name: str
    folder: str
    command: tuple[str, ...]
    modes: tuple[str, ...] = ALL_CODECS


def java(version: str) -> Client:
    folder = f"java-{version}"
    options = ("-Xmx256M", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1")
    command = ("java", *options, "-cp", f"{LIBRARIES / folder}/*", str(PROGRAMS / "JavaClient.java"))
    return Client(f"Java {version}", folder, command)


def python(name: str, version: str, program: str) -> Client:
    folder = f"{name}-{version}"
    return Client(f"{name} {version}", folder, (str(LIBRARIES / folder / "bin" / "python"), str(PROGRAMS / program)))


CLIENTS = (
    Client("sarama 1.45.0", GO.name, (str(GO / "sarama"),)),
    Client("kafka-go 0.4.51", GO.name, (str(GO / "kafkago"),), (*ALL_CODECS, "Conn")),
    # Its zstd codec does not compile with a current Node.js.
    Client(
        "KafkaJS 2.2.4",
        "kafkajs-2.2.4",
        ("node", str(PROGRAMS / "with_kafkajs.js")),
        ("none", "gzip", "snappy", "lz4", "mixed"),
    ),
    python("confluent-kafka", "2.6.1", "with_confluent_kafka.py"),
    python("kafka-python", "2.0.6", "with_kafka_python.py"),
    java("3.3.2"),
    java("4.4.0"),
)


@pytest.fixture(scope="module")
def apache() -> Iterator[str]:
    with ApacheKafka() as kafka:
        yield kafka.address


@pytest.fixture(scope="module")
def table() -> Iterator[list[tuple[str, str, str, str]]]:
    """Collect rows of client, mode and the outcome on each broker, and print them at the end."""
    rows = [("client", "mode", "Apache Kafka", "Timesplit")]
    yield rows
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    print()
    for row in rows:
        print("  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip())


@pytest.mark.parametrize("client", CLIENTS, ids=lambda client: client.name)
def test_a_client_does_no_worse_than_on_apache_kafka(
    client: Client, apache: str, node: NodeProcess, table: list[tuple[str, str, str, str]]
) -> None:
    assert (LIBRARIES / client.folder).is_dir(), "tests/programs/install_old_clients.sh could not install it"
    if client.folder == GO.name:
        build_go_clients()
    on_apache = outcomes(client, apache)
    on_timesplit = outcomes(client, node.kafka)
    table += [(client.name, mode, on_apache[mode], on_timesplit[mode]) for mode in client.modes]
    assert GOOD in on_apache.values(), f"the program itself is wrong: {on_apache}"
    worse = {mode: on_timesplit[mode] for mode in client.modes if on_apache[mode] == GOOD != on_timesplit[mode]}
    assert not worse


@pytest.mark.parametrize("version", ["3.3.2", "4.4.0"])
def test_java_reads_the_batches_that_the_leader_has_retimed(version: str, node: NodeProcess) -> None:
    first_ms = 1_700_000_000_000
    times_ms = [first_ms + n * 7_919 % 100_000 for n in range(301)]
    values = [json.dumps({"ts": time_ms, "pad": "x" * 500}) for time_ms in times_ms]
    messages = [{"key": "k", "value": one, "headers": [["h", "1"]], "timestamp_ms": first_ms} for one in values]
    tasks = [
        {"topic": f"retimed-{version}-{codec}", "codec": codec, "batches": [messages[:300], messages[300:]]}
        for codec in ALL_CODECS
    ]
    for task in tasks:
        topic = {"name": task["topic"], "partitions": 1, "configs": {"event.time.path": "ts"}}
        node.post_json("/api/v1/topics", topic)
    script = "".join(json.dumps(task) + "\n" for task in tasks).encode()
    command = [*java(version).command, node.kafka]
    done = subprocess.run(command, input=script, capture_output=True, timeout=PROGRAM_DEADLINE_S, check=True)
    lines = [json.loads(line) for line in done.stdout.splitlines()]
    assert [line for line in lines if "error" in line] == []
    expected = [(time_ms, one, [["h", "1"]]) for time_ms, one in zip(times_ms, values, strict=True)]
    assert [(line["timestamp_ms"], line["value"], line["headers"]) for line in lines] == expected * len(tasks)


def build_go_clients() -> None:
    """Rebuild the Go clients offline, from Go's caches."""
    offline = {**os.environ, "GOTOOLCHAIN": "local", "GOPROXY": "off"}
    subprocess.run(["go", "build", "-o", f"{GO}/", "./..."], cwd=PROGRAMS / "go", env=offline, check=True, timeout=300)


def outcomes(client: Client, address: str) -> dict[str, str]:
    """Run the client in each write mode, and return `GOOD` or a description of the problem for each."""
    topics = {mode: f"{client.name.replace(' ', '-')}-{mode}" for mode in client.modes}
    admin = AdminClient({"bootstrap.servers": address})
    created = admin.create_topics([NewTopic(name, 1, 1) for name in topics.values()])
    for future in created.values():
        future.result(30)
    batches = {mode: batches_for(mode) for mode in client.modes}
    tasks = [
        {
            "topic": topics[mode],
            "codec": mode if mode in ALL_CODECS else "none",
            "by": mode,
            "batches": batches[mode],
        }
        for mode in client.modes
    ]
    started_ms = int(time.time() * 1000)
    environment = {**os.environ, "NODE_PATH": str(LIBRARIES / client.folder / "node_modules")}
    try:
        done = subprocess.run(
            [*client.command, address],
            input="".join(json.dumps(task) + "\n" for task in tasks).encode(),
            capture_output=True,
            env=environment,
            timeout=PROGRAM_DEADLINE_S,
            check=False,
        )
    except subprocess.TimeoutExpired:
        return dict.fromkeys(client.modes, f"timed out after {PROGRAM_DEADLINE_S} s")
    if done.returncode:
        print(done.stderr.decode()[-3000:], file=sys.stderr)
        return dict.fromkeys(client.modes, f"the program ended with {done.returncode}")
    lines = [json.loads(line) for line in done.stdout.splitlines()]
    got = {mode: [line for line in lines if line["topic"] == topic] for mode, topic in topics.items()}
    return {
        mode: find_record_mismatch(got[mode], batches[mode], started_ms)
        or find_offset_mismatch(address, topic, [line["timestamp_ms"] for line in got[mode]], len(batches[mode][0]))
        or GOOD
        for mode, topic in topics.items()
    }


def batches_for(mode: str) -> list[list[Message]]:
    """Return out-of-order events of the last hour. In mode "mixed", the client timestamps every third one."""
    rng = random.Random(mode)
    first_ms = int(time.time()) * 1000 - 3_600_000
    messages = [
        {
            "key": None if n % 7 == 0 else f"key {n % 5}",
            "value": f"{n}: " + "Grüße " * rng.randrange(1, 40),
            "headers": [["n", str(n)], ["empty", ""]][: n % 3],
            "timestamp_ms": first_ms + n * 1_000 - rng.randrange(DISORDER_MS),
        }
        for n in range(BATCHES * BATCH_RECORDS)
    ]
    if mode == "mixed":
        for message in messages[::3]:
            message["timestamp_ms"] = None
    if mode == "Conn":
        # Pairs, the later event first.
        pairs = zip(messages[DISORDER_MS // 1_000 :: 20], messages[::20], strict=False)
        return [[later, earlier] for later, earlier in pairs]
    return [messages[at : at + BATCH_RECORDS] for at in range(0, len(messages), BATCH_RECORDS)]


def find_record_mismatch(lines: list[dict[str, Any]], batches: list[list[Message]], started_ms: int) -> str | None:
    """Describe the first difference between the records read and those written, or return None."""
    for line in lines:
        if "error" in line:
            return f"error: {line['error']}"
    messages = [message for batch in batches for message in batch]
    if len(lines) != len(messages):
        return f"{len(lines)} of {len(messages)} records"
    for offset, (line, message) in enumerate(zip(lines, messages, strict=True)):
        if line["offset"] != offset:
            return f"offset {line['offset']} instead of {offset}"
        for field in ("key", "value", "headers"):
            if line[field] != message[field]:
                return f"{field} {line[field]!r} instead of {message[field]!r}"
        given_ms, got_ms = message["timestamp_ms"], line["timestamp_ms"]
        if got_ms != given_ms if given_ms is not None else not started_ms <= got_ms <= time.time() * 1000:
            return f"time {got_ms} instead of {given_ms}"
    return None


def find_offset_mismatch(address: str, topic: str, times_ms: list[int], batch_records: int) -> str | None:
    """Describe a wrong committed offset, or a wrong lookup of a batch's min or max timestamp, or return None."""
    consumer = Consumer({"bootstrap.servers": address, "group.id": f"{topic}-group"})
    try:
        (committed,) = consumer.committed([TopicPartition(topic, 0)], timeout=30)
        if committed.offset != len(times_ms):
            return f"committed {committed.offset} of {len(times_ms)}"
        for at in range(0, len(times_ms), batch_records):
            batch = times_ms[at : at + batch_records]
            for target_ms in (min(batch), max(batch)):
                first = next(offset for offset, time_ms in enumerate(times_ms) if time_ms >= target_ms)
                (found,) = consumer.offsets_for_times([TopicPartition(topic, 0, target_ms)], timeout=30)
                if found.offset != first:
                    return f"time {target_ms} found at {found.offset} instead of {first}"
    finally:
        consumer.close()
    return None
