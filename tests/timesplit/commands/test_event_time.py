"""Event time from the payload on a running node: the commands, real producers, warnings, and backups."""

import json
import shlex

import pytest
from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition

from tests.support.polling import wait_until
from tests.support.server_process import NodeProcess
from tests.timesplit.backups.test_backup import run, run_ok

pytestmark = [pytest.mark.clients, pytest.mark.timeout(400)]

T = 1_700_000_000_000
SENT = T + 7_200_000


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    served = NodeProcess(tmp_path_factory.mktemp("event-time") / "data").start()
    try:
        yield served
    finally:
        served.stop()


def insert(node, topic, values):
    records = [{"value": value, "timestamp": SENT} for value in values]
    node.post_json(f"/api/v1/topics/{topic}/records", {"records": records})


def consume(node, topic, count):
    consumer, found = Consumer({"bootstrap.servers": node.kafka, "group.id": "unused", "check.crcs": True}), []
    try:
        consumer.assign([TopicPartition(topic, 0, 0)])
        wait_until(lambda: found.extend(consumer.consume(count, 0.05)) or len(found) >= count)
    finally:
        consumer.close()
    return found


def read_times(node, topic, count):
    return [message.timestamp()[1] for message in consume(node, topic, count)]


def test_alter_examines_stored_records_and_a_restore_keeps_every_timestamp(node, tmp_path):
    run_ok(node, "topics", "create", "old", "--partitions", "1")
    insert(node, "old", [{"at": {"the time": T // 1000 + lag}} for lag in (20, 0, 21)])
    rejected = run(node, "topics", "alter", "old", "--time", 'at."the time"', "--rewrite")
    copy = shlex.join(
        ["timesplit", "topics", "copy", "--http", node.http, "old", "old-timed", "--time", 'at."the time"']
    )
    assert (rejected.code, copy in rejected.err) == (2, True)
    assert "event.time.path" not in (node.get_json("/api/v1/topics/old")["configs"] or {})

    altered = run(node, "topics", "alter", "old", "--time", 'at."the time"')
    for fact in ("event.time.format = s", "lateness.ms=30000", "3 earlier records", copy, "never moves back"):
        assert fact in altered.out
    assert f"topics copy --http {node.http} old old-timed" in altered.err
    insert(node, "old", [{"at": {"the time": T // 1000}}])
    expected = [SENT, SENT, SENT, T]
    assert read_times(node, "old", 4) == expected

    run_ok(node, "backup", tmp_path / "backup", "old")
    run_ok(node, "restore", tmp_path / "backup", "old", "--as", "restored")
    insert(node, "restored", [{"at": {"the time": T // 1000 + 1}}])
    run_ok(node, "topics", "alter", "restored", "--no-time")
    insert(node, "restored", [{"at": {"the time": T // 1000}}])
    assert read_times(node, "restored", 6) == [*expected, T + 1000, SENT]


@pytest.mark.evidence
@pytest.mark.parametrize("is_sealed", [False, True])
def test_a_record_that_grew_past_the_size_limit_is_fetched_and_restored(node, tmp_path, is_sealed):
    topic, settings = f"grown-{is_sealed}", ("max.message.bytes=2000", "event.time.keep.produced=true")
    run_ok(
        node, "topics", "create", topic, "--partitions", "1", "--time", "ts", *(f"--config={one}" for one in settings)
    )
    producer = Producer({"bootstrap.servers": node.kafka})
    # A batch of this record takes exactly the limit.
    producer.produce(topic, json.dumps({"ts": T}).ljust(1_930), timestamp=SENT)
    assert producer.flush(120) == 0
    assert read_times(node, topic, 1) == [T]
    if is_sealed:
        node.post_json(f"/api/v1/topics/{topic}/splits/seal", {})
    run_ok(node, "backup", tmp_path / "backup", topic)
    run_ok(node, "restore", tmp_path / "backup", topic, "--as", f"{topic}-restored")
    assert read_times(node, f"{topic}-restored", 1) == [T]
    assert node.get_json(f"/api/v1/topics/{topic}-restored")["configs"]["max.message.bytes"] == "2000"


def test_a_wrong_path_is_counted_and_reported_with_its_fix(node):
    run_ok(node, "topics", "create", "wrong", "--partitions", "1", "--time", "ts", "--schema", '{"n": "long"}')
    insert(node, "wrong", [{"meta": {"ts": T}, "n": 1}] * 2)
    assert node.metric("timesplit_topic_unusable_time_records_total", topic="wrong") == 2
    assert (
        f"topics copy --http {node.http} wrong wrong-timed --time meta.ts"
        in run(node, "aggregate", "wrong", "count").err
    )
    altered = run(node, "topics", "alter", "wrong", "--time", "meta.ts")
    assert "unusable" not in altered.err
    assert f"topics copy --http {node.http} wrong wrong-timed --time meta.ts" in altered.err
    assert f"topics copy --http {node.http} wrong wrong-timed" in run(node, "aggregate", "wrong", "count").err


@pytest.mark.parametrize("options", [["--time-format", "s"], ["--time", "a..b"], ["--time", "ts", "--no-time"]])
def test_contradictory_options_are_rejected(node, options):
    assert run(node, "topics", "alter", "any", *options).code == 2


def produce(node, topic, times, codec, **settings):
    producer = Producer(
        {"bootstrap.servers": node.kafka, "compression.type": codec, "enable.idempotence": True, **settings}
    )
    errors = []
    if is_transactional := "transactional.id" in settings:
        producer.init_transactions(120)
        producer.begin_transaction()
    for time_ms in times:
        value = json.dumps({"ts": time_ms, "pad": "x" * 100})
        producer.produce(
            topic, value, b"k", timestamp=SENT, headers={"h": b"1"}, on_delivery=lambda error, _: errors.append(error)
        )
    assert producer.flush(120) == 0
    if is_transactional:
        producer.commit_transaction(120)
    return [error.code() for error in errors if error is not None]


@pytest.mark.parametrize(
    "codec", ["gzip", *(pytest.param(one, marks=pytest.mark.evidence) for one in ("none", "snappy", "lz4", "zstd"))]
)
def test_a_transaction_of_small_and_large_batches_keeps_its_order(node, codec):
    run_ok(
        node,
        "topics",
        "create",
        codec,
        "--partitions",
        "1",
        "--time",
        "ts",
        "--config",
        "event.time.keep.produced=true",
    )
    times = [T + number * 7919 % 100_000 for number in range(5_003)]
    assert produce(node, codec, times, codec, **{"transactional.id": codec, "batch.num.messages": 2_500}) == []
    messages = consume(node, codec, len(times))
    assert [one.timestamp()[1] for one in messages] == [json.loads(one.value())["ts"] for one in messages] == times
    assert {(one.key(), *one.headers()) for one in messages} == {
        (b"k", ("h", b"1"), ("timesplit.produced", b"%d" % SENT))
    }


def test_a_producer_learns_that_its_record_has_no_time(node):
    run_ok(node, "topics", "create", "strict", "--time", "ts", "--config", "event.time.missing=reject")
    assert produce(node, "strict", ["soon"], "none") == [KafkaError.INVALID_RECORD]


def test_a_load_stores_nothing_if_the_topic_would_reject_a_record(node, tmp_path):
    run_ok(
        node, "topics", "create", "loaded", "--partitions", "1", "--time", "b", "--config", "event.time.missing=reject"
    )
    (path := tmp_path / "rows.jsonl").write_text(f'{{"a": {SENT}, "b": {T}}}\n{{"a": {SENT}, "b": 7}}\n')
    failed = run(node, "load", "loaded", path, "--time", "a")
    assert (failed.code, "line 2" in failed.err, "Nothing was stored" in failed.err) == (1, True, True)
    path.write_text(f'{{"a": {SENT}, "b": {T}}}\n')
    run_ok(node, "load", "loaded", path, "--time", "a")
    assert read_times(node, "loaded", 1) == [T]


def test_an_old_deletion_that_ends_a_transaction_waits_for_its_tombstone(node):
    run_ok(node, "topics", "create", "changes", "--partitions", "1", "--time", "source.ts_ms")
    producer = Producer({"bootstrap.servers": node.kafka, "transactional.id": "changes"})
    producer.init_transactions(120)
    source = {"connector": "postgresql", "ts_ms": T}
    deletion = json.dumps({"after": None, "source": source, "op": "d"})
    producer.begin_transaction()
    producer.produce("changes", deletion, b"1")
    producer.commit_transaction(120)
    result = run(node, "query", 'SELECT count(*) FROM "changes.__latest"')
    assert result.code == 0
    assert "tombstone" not in result.err
