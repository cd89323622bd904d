"""A materialized view on a server, as Kafka clients, the CLI, Python and Prometheus see it."""

import json
import os
import subprocess
import sys

import pytest
from click.testing import CliRunner
from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition

import timesplit
from sharding.errors import InvalidConfigError, InvalidTopicError, TopicExistsError, UnknownTopicError
from store.errors import InvalidQueryError
from tests.support.last_release import export_last_release
from tests.support.polling import wait_until
from tests.support.server_process import NodeProcess
from tests.support.view_node import START_MS, SUMS
from timesplit.commands import query, topics

pytestmark = pytest.mark.system

METRIC = "timesplit_materialized_view_"


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    """Start a node on which `v` has the sums 3 and 4, and has missed one event."""
    served = NodeProcess(tmp_path_factory.mktemp("materialized") / "data").start()
    try:
        with timesplit.connect(served.http) as database:
            database.create_topic("t", schema={"n": "long"})
            events = ((0, 1), (10, 2), (1_000, 4), (60_000, 8))
            database.insert("t", [{"at": START_MS + ms, "n": n} for ms, n in events], time="at")
            database.sql(f"CREATE MATERIALIZED VIEW v AS {SUMS}")
            wait_until(lambda: len(database.sql("FROM v")) == 2)
            database.insert("t", [{"at": START_MS, "n": 16}], time="at")
        wait_until(lambda: served.metric(f"{METRIC}missed_events_total", topic="v") == 1)
        yield served
    finally:
        served.stop()


@pytest.mark.parametrize("topic", ["v", "v.__time"])
def test_a_consumer_reads_the_rows(node, topic):
    consumer = Consumer({"bootstrap.servers": node.kafka, "group.id": topic, "check.crcs": True})
    consumer.assign([TopicPartition(topic, 0, 0)])
    found = consumer.consume(2, timeout=60)
    consumer.close()
    assert [(one.timestamp()[1] - START_MS, json.loads(one.value())["n"]) for one in found] == [(0, 3), (1_000, 4)]


@pytest.mark.parametrize("options", [{"acks": 1}, {"enable.idempotence": True}, {"transactional.id": "writer"}])
def test_a_producer_is_rejected_and_leaves_no_marker(node, options):
    producer, errors = Producer({"bootstrap.servers": node.kafka, **options}), []
    if is_transactional := "transactional.id" in options:
        producer.init_transactions(60)
        producer.begin_transaction()
    producer.produce("v", b'{"n": 1}', on_delivery=lambda error, _: errors.append(error.code()))
    producer.flush(30)
    assert errors == [KafkaError.TOPIC_EXCEPTION]
    if is_transactional:
        with pytest.raises(KafkaException):
            producer.commit_transaction(60)
        producer.abort_transaction(60)
    assert node.get_json("/api/v1/topics/v")["offsets"] == [[0, 2]]


def test_commands_change_and_list_it_and_metrics_follow(node):
    def run(module, *arguments):
        result = CliRunner().invoke(module.command, [*arguments, "--http", node.http])
        assert result.exit_code == 0, result.output
        return result.stdout

    assert run(query, "CREATE MATERIALIZED VIEW bad AS SELECT _ts, (n * 100)::TINYINT AS n FROM t") == "Done.\n"
    wait_until(lambda: node.metric(f"{METRIC}blocked") == 1)
    assert [node.metric(METRIC + name, topic="v") for name in ("blocked", "lag_seconds", "skips_total")] == [0, 0, 0]
    assert run(query, "DROP MATERIALIZED VIEW bad", "--json") == ""
    assert node.metric(f"{METRIC}blocked") == 0
    assert [line.split()[0] for line in run(topics, "list").splitlines() if "materialized view" in line] == ["v"]
    assert ["materialized view" in run(topics, "describe", name) for name in "tv"] == [False, True]


@pytest.mark.parametrize("is_embedded", [False, True])
async def test_python_has_the_same_results_and_errors_embedded_and_connected(node, tmp_path, is_embedded):
    create = "CREATE MATERIALIZED VIEW w AS FROM s"
    async with timesplit.open_async(tmp_path) if is_embedded else timesplit.connect_async(node.http) as database:
        await database.create_topic("s", schema={"n": "long"})
        assert (await database.sql(create, native_types=True)).shape == (0, 0)
        kinds = {one.name: one.is_materialized for one in await database.topics()}
        assert (kinds["s"], kinds["w"]) == (False, True)
        for text, error in (
            (create, TopicExistsError),
            ("DROP MATERIALIZED VIEW x", UnknownTopicError),
            ("DROP MATERIALIZED VIEW s", InvalidQueryError),
            ("CREATE MATERIALIZED VIEW x AS FROM s LIMIT 1", InvalidQueryError),
            ("CREATE OR REPLACE MATERIALIZED VIEW w AS FROM w", InvalidQueryError),
            ("CREATE MATERIALIZED VIEW x WITH (delay.ms = x) AS FROM s", InvalidConfigError),
            ('CREATE MATERIALIZED VIEW "a b" AS FROM s', InvalidTopicError),
        ):
            with pytest.raises(error):
                await database.sql(text)
        with pytest.raises(InvalidTopicError):
            await database.insert("w", [{"n": 1}])
        await database.sql("DROP MATERIALIZED VIEW w")


def test_a_client_of_the_last_release_reads_it_with_its_warning(node, tmp_path):
    program = f"import timesplit; one = timesplit.connect({node.http!r}); one.topics(); print(len(one.sql('FROM v')))"
    environment = {**os.environ, "PYTHONPATH": str(export_last_release()), "TIMESPLIT_PURE": "1"}
    done = subprocess.run(
        [sys.executable, "-c", program], cwd=tmp_path, env=environment, capture_output=True, text=True, check=False
    )
    assert (done.stdout, "delay.ms" in done.stderr) == ("2\n", True), done.stderr


def test_a_consumer_reads_a_compressed_window_that_exceeds_the_size_of_a_step(node):
    count, step_bytes = 5_000, 500_000
    with timesplit.connect(node.http) as database:
        database.create_topic("fleet", schema={"n": "long"})
        database.insert(
            "fleet", [{"at": START_MS + 60_000 * (n == count), "n": n} for n in range(count + 1)], time="at"
        )
        database.sql(
            f"CREATE MATERIALIZED VIEW large WITH ('materialized.step.bytes' = '{step_bytes}') AS"
            " SELECT date_trunc('second', _ts) AS w, n, repeat('x', 500 * count(*)) AS s FROM fleet GROUP BY 1, 2"
        )
        for topic in ("large", "large.__time"):
            consumer = Consumer({"bootstrap.servers": node.kafka, "group.id": topic, "check.crcs": True})
            consumer.assign([TopicPartition(topic, 0, 0)])
            found = consumer.consume(count, timeout=60)
            consumer.close()
            assert sum(map(len, found)) > 5 * step_bytes
            assert [(one.offset(), one.timestamp()[1]) for one in found] == [(n, START_MS) for n in range(count)]
            rows = [json.loads(one.value()) for one in found]
            assert sorted((row["n"], row["s"]) for row in rows) == [(n, "x" * 500) for n in range(count)]
        database.sql("DROP MATERIALIZED VIEW large")
