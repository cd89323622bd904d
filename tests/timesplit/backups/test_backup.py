"""`timesplit backup` and `timesplit restore` against running nodes, including crashes of either side."""

import io
import json
import os
import random
import resource
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import redirect_stderr, redirect_stdout
from dataclasses import dataclass
from pathlib import Path
from threading import Event, Thread
from typing import Self, cast
from unittest.mock import patch

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient

from oscompat.folders import find_paths
from store.encoding.compression import Compression
from store.model.events import Record
from store.records.batches import decode_records, encode_batch
from tests.support.blocking_kafka import BlockingKafka
from tests.support.polling import wait_until
from tests.support.server_cluster import ProcessCluster
from tests.support.server_process import NodeProcess
from timesplit.cli import main
from timesplit.clients.expired_records import read_batches_from_runs
from timesplit.clients.kafka import Commit, KafkaCluster
from timesplit.clients.listener_selection import Servers
from timesplit.clients.node_address import NodeTarget
from timesplit.clients.node_client import NodeClient

ROOT = Path(__file__).parents[3]
T0 = 1_700_000_000_000
DAY_MS = 86_400_000

pytestmark = [pytest.mark.clients, pytest.mark.timeout(400)]


@dataclass(frozen=True)
class CommandResult:
    code: int
    out: str
    err: str


def start_command(node: NodeProcess, *arguments: str | Path) -> subprocess.Popen[str]:
    command = [sys.executable, "-m", "timesplit", *map(str, arguments), "--http", node.http]
    return subprocess.Popen(command, cwd=ROOT, text=True, stdout=subprocess.PIPE, stderr=subprocess.PIPE)


def run(node: NodeProcess, *arguments: str | Path) -> CommandResult:
    """Run a command in this process, because starting a process takes longer than most commands."""
    out, err = (io.TextIOWrapper(io.BytesIO(), write_through=True) for _ in range(2))
    argv = ["timesplit", *map(str, arguments), "--http", node.http]
    with (
        patch.object(sys, "argv", argv),
        redirect_stdout(out),
        redirect_stderr(err),
        pytest.raises(SystemExit) as ended,
    ):
        main()
    written = [cast("io.BytesIO", one.buffer).getvalue().decode() for one in (out, err)]
    return CommandResult(int(ended.value.code or 0), *written)


def run_ok(node: NodeProcess, *arguments: str | Path) -> str:
    ran = run(node, *arguments)
    assert ran.code == 0, ran.err
    return ran.out


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    served = NodeProcess(tmp_path_factory.mktemp("backup") / "data").start()
    try:
        yield served
    finally:
        served.stop()


def random_records(rng: random.Random, count: int) -> list[Record]:
    return [
        Record(
            at,
            T0 + rng.randrange(10**9),
            rng.choice([None, b"", b"k%d" % at]),
            rng.choice([None, b"v%d" % at, rng.randbytes(300)]),
            rng.choice([(), (("name", b"\x00\xff"), ("name", None))]),
        )
        for at in range(count)
    ]


def fill(kafka: BlockingKafka, topic: str, partitions: int, rng: random.Random) -> None:
    for partition in range(partitions):
        for codec in Compression:
            rows = random_records(rng, rng.choice([1, 3, 200]))
            assert kafka.produce(topic, partition, encode_batch(rows, base_offset=0, compression=codec))[0] == 0


def contents(kafka: BlockingKafka, topic: str, partitions: int) -> list[list[Record]]:
    """Return the records of each partition, from the log start offset."""
    return [kafka.read_all(topic, index, kafka.offset_at(topic, index, -2)[0]) for index in range(partitions)]


def test_records_that_wait_in_a_buffer_are_saved(node: NodeProcess, tmp_path: Path) -> None:
    node.post_json("/api/v1/topics", {"name": "waiting", "configs": {"buffer.ms": "60000"}})
    node.post_json("/api/v1/topics/waiting/records?ack=buffer", {"records": [{"value": 1}, {"value": 2}]})
    ran = run(node, "backup", tmp_path / "b", "waiting")
    assert (ran.code, ran.out.startswith("waiting: 2 new offsets"), ran.err) == (0, True, "")


def test_a_plain_topic_is_restored_with_its_offsets_settings_and_groups(node: NodeProcess, tmp_path: Path) -> None:
    rng, folder = random.Random(1), tmp_path / "b"
    configs = {"retention.ms": str(40_000 * DAY_MS), "message.timestamp.before.max.ms": str(30_000 * DAY_MS)}
    node.post_json("/api/v1/topics", {"name": "plain", "partitions": 3, "configs": configs})
    with BlockingKafka(node.kafka) as kafka, KafkaCluster(Servers([node.kafka])) as cluster:
        fill(kafka, "plain", 3, rng)
        assert "new offsets" in run_ok(node, "backup", folder, "plain")
        sizes = {path: path.stat().st_mtime_ns for path in find_paths(folder, "topics/*/*")}
        fill(kafka, "plain", 2, rng)
        commits = [Commit("plain", 0, 7, "where I was"), Commit("plain", 1, 2, "")]
        assert cluster.commit("billing", commits) == 0
        found = json.loads(run_ok(node, "backup", folder, "--json"))["topics"][0]
        assert 0 < found["new_records"] < found["records"]
        assert {path: path.stat().st_mtime_ns for path in sizes} == sizes, "existing files must not be rewritten"
        assert json.loads(run_ok(node, "backup", folder, "--json"))["topics"][0]["new_bytes"] == 0

        ran = run(node, "restore", folder, "plain")
        assert (ran.code, "'plain' already exists" in ran.err) == (1, True)
        assert "offsets of 1 group" in run_ok(node, "restore", folder, "plain", "--as", "copy")
        before = contents(kafka, "plain", 3)
        assert contents(kafka, "copy", 3) == before
        assert [one for one in cluster.fetch_commits("billing") if one.topic == "copy"] == [
            one._replace(topic="copy") for one in commits
        ]
        facts = node.get_json("/api/v1/topics/copy")
        assert facts["configs"] == configs

        run_ok(node, "topics", "delete", "plain")
        run_ok(node, "backup", folder)  # a deleted topic keeps its last backup
        run_ok(node, "restore", folder, "plain")
        assert contents(kafka, "plain", 3) == before
        # The restored topic has a new id, so it is saved next to the old one.
        fill(kafka, "plain", 1, rng)
        run_ok(node, "backup", folder, "plain")
        assert run_ok(node, "backup", folder, "--verify").count("\nplain ") == 2
        run_ok(node, "restore", folder, "plain", "--as", "newest")
        assert contents(kafka, "newest", 3) == contents(kafka, "plain", 3)


@pytest.mark.flow
def test_only_committed_transactions_are_restored(node: NodeProcess, tmp_path: Path) -> None:
    node.post_json("/api/v1/topics", {"name": "paid", "partitions": 1})
    producers = [
        Producer({"bootstrap.servers": node.kafka, "transactional.id": f"paid-{number}"}) for number in range(2)
    ]
    for producer in producers:
        producer.init_transactions(60)

    def begin(producer: Producer, value: str) -> None:
        producer.begin_transaction()
        producer.produce("paid", value, partition=0)
        producer.flush(60)

    begin(producers[0], "1")
    begin(producers[1], "aborted")
    producers[0].commit_transaction(60)
    producers[1].abort_transaction(60)
    begin(producers[1], "2")
    producers[1].commit_transaction(60)
    begin(producers[0], "3")
    run_ok(node, "backup", tmp_path / "b", "paid")
    run_ok(node, "restore", tmp_path / "b", "paid", "--as", "paid-before")
    producers[0].commit_transaction(60)
    run_ok(node, "backup", tmp_path / "b", "paid")
    run_ok(node, "restore", tmp_path / "b", "paid", "--as", "paid-behind")
    with BlockingKafka(node.kafka) as kafka:
        found = [[one.value for one in contents(kafka, f"paid-{name}", 1)[0]] for name in ("before", "behind")]
    assert found == [[b"1", b"2"], [b"1", b"2", b"3"]]
    # A real consumer passes the empty batches that replace markers and aborted records, also at the end.
    assert consume(node, "paid-behind") == consume(node, "paid")


def consume(node: NodeProcess, topic: str) -> list[tuple[int, bytes | None]]:
    """Return the offsets and values of partition 0, and finally its end offset."""
    consumer = Consumer(
        {
            "bootstrap.servers": node.kafka,
            "group.id": "unused",
            "enable.partition.eof": True,
            "enable.auto.commit": False,
        }
    )
    consumer.assign([TopicPartition(topic, 0, 0)])
    found = []
    while not (message := consumer.poll(60)).error():
        found.append((message.offset(), message.value()))
    consumer.close()
    return [*found, (message.offset(), None)]


def test_a_restore_keeps_the_log_start_offset_and_log_append_times(node: NodeProcess, tmp_path: Path) -> None:
    configs = {"message.timestamp.type": "LogAppendTime"}
    node.post_json("/api/v1/topics", {"name": "stamped", "configs": configs})
    with BlockingKafka(node.kafka) as kafka:
        fill(kafka, "stamped", 1, random.Random(2))
        all_records = contents(kafka, "stamped", 1)[0]
        admin = AdminClient({"bootstrap.servers": node.kafka})
        cut = len(all_records) // 2
        for future in admin.delete_records([TopicPartition("stamped", 0, cut)]).values():
            future.result()
        run_ok(node, "backup", tmp_path / "b", "stamped")
        run_ok(node, "restore", tmp_path / "b", "stamped", "--as", "again")
        assert kafka.offset_at("again", 0, -2)[0] == cut
        assert kafka.read_all("again", 0, cut) == all_records[cut:]
        assert node.get_json("/api/v1/topics/again")["configs"] == configs


@pytest.mark.flow
def test_a_restored_stream_has_the_same_watermark_and_views(node: NodeProcess, tmp_path: Path) -> None:
    configs = {"lateness.ms": "20", "idle.ms": "200", "tick.ms": "10"}
    node.post_json("/api/v1/topics", {"name": "s", "partitions": 2, "schema": {"n": "long"}, "configs": configs})
    rng, folder, newest_ms = random.Random(3), tmp_path / "b", 0

    def tick() -> int:
        return node.get_json("/api/v1/topics/s/watermark")["tick"]

    with BlockingKafka(node.kafka) as kafka:
        for step in range(12):
            before = tick()
            for partition in range(2):
                times = [T0 + 1000 * step + rng.choice([0, 10, 900, -2500]) for _ in range(20)]
                newest_ms = max(newest_ms, *times)
                rows = [Record(at, ms, b"k", b'{"n": %d}' % at) for at, ms in enumerate(times)]
                kafka.append("s", partition, rows)
            wait_until(lambda since=before: tick() > since, what="the next tick")
            if step == 5:
                run_ok(node, "splits", "s", "--seal")
                run_ok(node, "backup", folder, "s")

        def is_final() -> bool:
            fact = node.get_json("/api/v1/topics/s/watermark")
            return (fact["watermark"], fact["cut"]) == (newest_ms, [240, 240])

        wait_until(is_final, what="all events are final")
        run_ok(node, "backup", folder, "s")
        run_ok(node, "restore", folder, "s", "--as", "twin")
        facts = [node.get_json(f"/api/v1/topics/{name}/watermark") for name in ("s", "twin")]
        assert facts[0]["late_count"] > 0
        assert [facts[1][name] for name in ("watermark", "cut")] == [facts[0][name] for name in ("watermark", "cut")]
        for view, partitions in (("__time", 1), ("__time.keyed", 2), ("__late", 1)):
            expected = contents(kafka, f"s.{view}", partitions)
            ends = [len(one) for one in expected]
            wait_until(
                lambda view=view, ends=ends: [kafka.end(f"twin.{view}", at) for at in range(len(ends))] == ends,
                what=f"{view} has the same length",
            )
            assert contents(kafka, f"twin.{view}", partitions) == expected
        assert node.get_json("/api/v1/topics/twin")["configs"] == node.get_json("/api/v1/topics/s")["configs"]
        # Records that retention deletes from a stream's log can still be read from its runs.
        for partition in range(2):
            found = list(read_batches_from_runs(NodeClient(NodeTarget(node.http)), "s", partition, 3, 201))
            rows = [row for one in found for row in read(one.content)]
            assert rows == kafka.read_all("s", partition)[3:201]


def read(content: memoryview) -> list[Record]:
    return decode_records(content)


def test_verify_counts_offsets_and_restore_counts_records(node: NodeProcess, tmp_path: Path) -> None:
    node.post_json("/api/v1/topics", {"name": "gaps", "partitions": 1})
    node.post_json("/api/v1/topics/gaps/records", {"records": [{"key": key, "value": 1} for key in "aba"]})
    node.post_json("/api/v1/topics/gaps/erasures", {"key": "b"})
    folder = tmp_path / "b"
    assert "gaps: 3 new offsets" in run_ok(node, "backup", folder, "gaps")
    head, row, _ = (line.split() for line in run_ok(node, "backup", folder, "--verify").splitlines())
    assert (head[2], row[2]) == ("offsets", "3")
    (facts,) = json.loads(run_ok(node, "backup", folder, "--verify", "--json"))["topics"]
    assert facts["offsets"] == facts["records"] == 3
    assert "gaps2: 2 records" in run_ok(node, "restore", folder, "gaps", "--as", "gaps2")


def test_a_damaged_file_is_named_and_nothing_is_restored(node: NodeProcess, tmp_path: Path) -> None:
    node.post_json("/api/v1/topics", {"name": "fragile"})
    folder = tmp_path / "b"
    with BlockingKafka(node.kafka) as kafka:
        fill(kafka, "fragile", 1, random.Random(4))
    run_ok(node, "backup", folder, "fragile")
    assert run_ok(node, "backup", folder, "--verify").endswith("No damage found.\n")
    (pack,) = find_paths(folder, "topics/*/*.pack")
    content = bytearray(pack.read_bytes())
    content[len(content) // 2] ^= 1
    pack.write_bytes(content)
    found = run(node, "backup", folder, "--verify")
    assert (found.code, str(pack) in found.out) == (3, True)
    found = run(node, "restore", folder, "fragile", "--as", "worse")
    assert (found.code, str(pack) in found.err) == (3, True)
    pack.unlink()
    assert json.loads(run(node, "backup", folder, "--verify", "--json").out)["damaged"] == [
        f"{pack}: No such file or directory"
    ]
    manifest = folder / "backup.json"
    manifest.write_bytes(manifest.read_bytes().replace(b"fragile", b"fragilx"))
    assert "backup.json is damaged" in run(node, "restore", folder).err
    assert "worse" not in run_ok(node, "topics")


def test_invalid_backups_and_restores_fail_with_the_reason(node: NodeProcess, tmp_path: Path) -> None:
    assert "'nowhere' does not exist" in run(node, "backup", tmp_path / "b", "nowhere").err
    assert "holds no complete backup" in run(node, "restore", tmp_path).err
    (tmp_path / "letters").mkdir()
    (tmp_path / "letters" / "mine.txt").touch()
    assert "files that are not a backup" in run(node, "backup", tmp_path / "letters").err
    assert run(node, "restore", tmp_path, "--as", "x").code == 2
    beside = tmp_path / "letters" / "mine.txt" / "b"
    assert run(node, "backup", beside) == CommandResult(1, "", f"timesplit: {beside}: Not a directory\n")


def test_a_full_disk_is_reported_and_the_previous_backup_stays_valid(node: NodeProcess, tmp_path: Path) -> None:
    folder = tmp_path / "b"
    run_ok(node, "topics", "create", "grows")
    run_ok(node, "insert", "grows", "1")
    run_ok(node, "backup", folder, "grows")
    run_ok(node, "insert", "grows", json.dumps(random.Random(1).randbytes(50_000).hex()))
    # A file size limit fails the write as a full disk would, only with another errno.
    bounds = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (20_000, bounds[1]))
    try:
        rejected = run(node, "backup", folder, "grows")
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, bounds)
    assert rejected == CommandResult(1, "", f"timesplit: {folder}: File too large\n")
    assert run_ok(node, "backup", folder, "--verify").endswith("No damage found.\n")
    assert "grows: 1 new offsets" in run_ok(node, "backup", folder, "grows")


class BackgroundProducer:
    """A producer that continues through node crashes, until `acknowledged` has reached `target` records."""

    def __init__(self, address: str, topic: str, target: int) -> None:
        self._address, self._topic = address, topic
        self.target = target
        self._stop = Event()
        self.acknowledged = 0
        self._thread = Thread(target=self._run)

    def _run(self) -> None:
        kafka: BlockingKafka | None = None
        while not self._stop.is_set():
            if self.acknowledged >= self.target:
                self._stop.wait(0.01)
                continue
            row = Record(0, T0, None, b"%d" % self.acknowledged + os.urandom(200_000))
            try:
                kafka = kafka or BlockingKafka(self._address)
                if kafka.produce(self._topic, 0, encode_batch([row], base_offset=0))[0] == 0:
                    self.acknowledged += 1
            except OSError:
                if kafka is not None:
                    kafka.socket.close()
                kafka = None
                self._stop.wait(0.01)
        if kafka is not None:
            kafka.socket.close()

    def produce_more(self, count: int) -> None:
        self.target += count
        wait_until(lambda: self.acknowledged == self.target, what="there is more to save")

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        self._thread.join()


@pytest.mark.evidence
def test_killing_backups_and_nodes_loses_no_acknowledged_record(tmp_path: Path) -> None:
    folder = tmp_path / "b"
    served = NodeProcess(tmp_path / "data").start()
    try:
        served.post_json("/api/v1/topics", {"name": "t"})
        with BackgroundProducer(served.kafka, "t", target=80) as load:
            wait_until(lambda: load.acknowledged > 20, what="there is something to save")
            run_ok(served, "backup", folder)
            first = (folder / "backup.json").read_bytes()
            for _ in range(2):
                load.produce_more(60)
                broken = start_command(served, "backup", folder)
                wait_until_writing(broken, folder)
                broken.send_signal(signal.SIGKILL)
                broken.communicate()
                if (folder / "backup.json").read_bytes() == first:
                    assert run_ok(served, "backup", folder, "--verify").endswith("No damage found.\n")
            load.produce_more(60)
            acknowledged = load.acknowledged
            surviving = start_command(served, "backup", folder, "--json")
            wait_until_writing(surviving, folder)
            load.target += 20
            served.kill()
            served.start()
            out, err = surviving.communicate(timeout=150)
            assert surviving.returncode == 0, err
            assert json.loads(out)["topics"][0]["records"] >= acknowledged
        restoring = start_command(served, "restore", folder, "t", "--as", "u")
        wait_until(
            lambda: restoring.poll() is not None or get_end_offset(served, "u") > 20,
            what="the restore is in progress",
            deadline_s=100,
        )
        served.kill()
        served.start()
        _, err = restoring.communicate(timeout=150)
        assert restoring.returncode == 0, err
        with BlockingKafka(served.kafka) as kafka:
            found = kafka.read_all("u", 0)
            assert len(found) >= acknowledged
            assert found == kafka.read_all("t", 0)[: len(found)]
    finally:
        served.kill()


def wait_until_writing(backup: subprocess.Popen[str], folder: Path) -> None:
    """Wait until the backup writes a file, or has exited because it was too fast to be killed."""
    left = set(find_paths(folder, "topics/*/*"))
    wait_until(
        lambda: backup.poll() is not None or set(find_paths(folder, "topics/*/*")) - left,
        what="the backup writes a file",
        deadline_s=100,
    )


def get_end_offset(node: NodeProcess, topic: str) -> int:
    listed = {one["name"]: one for one in node.get_json("/api/v1/topics")["topics"]}
    bounds = listed[topic]["offsets"][0] if topic in listed else None
    return 0 if bounds is None else bounds[1]


def find_leader(node: NodeProcess, topic: str, partition: int) -> str:
    found = AdminClient({"bootstrap.servers": node.kafka}).list_topics(topic, timeout=30)
    leader = found.brokers[found.topics[topic].partitions[partition].leader]
    return f"{leader.host}:{leader.port}"


@pytest.mark.evidence
def test_a_cluster_is_saved_and_restored_through_any_node(tmp_path: Path) -> None:
    with ProcessCluster(tmp_path).start() as cluster:
        first, last = cluster.nodes[1], cluster.nodes[3]
        first.post_json("/api/v1/topics", {"name": "c", "partitions": 6})
        first.post_json("/api/v1/topics", {"name": "s", "partitions": 3, "schema": {"n": "long"}})
        with KafkaCluster(Servers([last.kafka])) as kafka:
            run_ok(first, "insert", "s", '{"n": 1}', "--timestamp", str(T0))
            for topic, partitions in (("c", 6), ("s", 3)):
                for partition in range(partitions):
                    with BlockingKafka(find_leader(first, topic, partition)) as leader:
                        leader.append(topic, partition, random_records(random.Random(partition), 300))
            wait_until(
                lambda: sum(first.get_json("/api/v1/topics/s/watermark")["cut"]) == 901, what="all events are final"
            )
            run_ok(first, "backup", tmp_path / "b")
            for topic, partitions in (("c", 6), ("s", 3)):
                run_ok(last, "restore", tmp_path / "b", topic, "--as", f"{topic}2")
                partition_ids = [(name, index) for name in (topic, f"{topic}2") for index in range(partitions)]
                bounds = kafka.fetch_bounds(partition_ids)
                for index in range(partitions):
                    old, new = (
                        [
                            row
                            for batch in kafka.read_batches((name, index), 0, bounds[name, index].end)
                            for row in read(batch.content)
                        ]
                        for name in (topic, f"{topic}2")
                    )
                    assert old == new != []
