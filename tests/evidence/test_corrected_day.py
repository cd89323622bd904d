"""The guide "Correcting data" on three nodes with a bucket, one of which is down during the correction.

Every reader must equal DuckDB on the corrected file, both while the deletion is open and after it has ended.
"""

import json
import re
import subprocess
import sys
import time
from contextlib import closing
from datetime import UTC, datetime, timedelta
from pathlib import Path
from random import Random

import duckdb
import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, TopicPartition
from pyiceberg.catalog.rest import RestCatalog

from tests.support.polling import wait_until
from tests.support.s3_servers import REGION, ServedBucket
from tests.support.server_cluster import ProcessCluster
from tests.support.server_process import NodeProcess

pytestmark = [pytest.mark.evidence, pytest.mark.timeout(600)]

START = datetime(2013, 12, 1, tzinfo=UTC)
SPOILED_DAY = "2013-12-10"
DEADLINE_S = 120.0
POLL_S = 0.5
VIEWS = {
    "hourly": "SELECT time_bucket(INTERVAL 1 hour, _ts) AS began, sensor, count(*) AS n, sum(value) AS total"
    " FROM sensors GROUP BY ALL",
    "daily": "SELECT time_bucket(INTERVAL 1 day, began) AS began, sensor, sum(n) AS n, sum(total) AS total"
    " FROM hourly GROUP BY ALL",
}
# A row is its timestamp in milliseconds, followed by these columns.
COLUMNS = {"sensors": ("sensor", "value"), "hourly": ("sensor", "n", "total"), "daily": ("sensor", "n", "total")}

Tables = dict[str, list[tuple]]


def generate_lines(*, is_spoiled: bool) -> list[str]:
    """Return a month of two sensors as CSV lines. The values are quarters, so their sums are exact in any order."""
    random = Random(1)
    lines = []
    for minute in range(0, 31 * 24 * 60, 5):
        timestamp = START + timedelta(minutes=minute)
        for sensor in ("ambient", "machine") if minute % 60 == 0 else ("machine",):
            value = random.randrange(200, 400) / 4
            if is_spoiled and timestamp.date().isoformat() == SPOILED_DAY:
                if timestamp.hour == 5:  # The refresh must also add windows that had no row.
                    continue
                value = -999.0
            lines.append(f"{timestamp:%Y-%m-%dT%H:%M:%SZ},{sensor},{value}")
    return lines


def write_csv(path: Path, lines: list[str]) -> str:
    path.write_text("\n".join(["time,sensor,value", *lines, ""]))
    return str(path)


def compute_expected(path: str) -> Tables:
    events = f"SELECT epoch_ms(time) AS ms, sensor, value FROM '{path}'"
    statements = {"sensors": events}
    for view, window_ms in (("hourly", 3_600_000), ("daily", 86_400_000)):
        statements[view] = f"SELECT ms - ms % {window_ms}, sensor, count(*), sum(value) FROM ({events}) GROUP BY ALL"
    with duckdb.connect() as database:
        return {topic: sorted(database.sql(statement).fetchall()) for topic, statement in statements.items()}


def run_command(node: NodeProcess, *arguments: str) -> str:
    command = [sys.executable, "-m", "timesplit", *arguments, "--http", node.http]
    result = subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_S, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


def query_strictly(node: NodeProcess, statement: str) -> list[tuple]:
    output = run_command(node, "query", statement, "--strict", "--output", "-", "--format", "jsonl")
    return sorted(tuple(json.loads(line).values()) for line in output.splitlines())


def query_rows(node: NodeProcess, table: str, columns: tuple[str, ...]) -> list[tuple]:
    return query_strictly(node, f"SELECT epoch_ms(_ts) AS ms, {', '.join(columns)} FROM {table}")


def check_queries(node: NodeProcess, expected: Tables) -> None:
    for topic, columns in COLUMNS.items():
        assert query_rows(node, topic, columns) == expected[topic], topic


def consume_rows(node: NodeProcess, topic: str) -> list[tuple]:
    settings = {"group.id": "check", "enable.auto.commit": False, "enable.partition.eof": True, "check.crcs": True}
    rows = []
    end_s = time.monotonic() + DEADLINE_S
    with closing(Consumer({"bootstrap.servers": node.kafka, "log_level": 2, **settings})) as consumer:
        unfinished = set(consumer.list_topics(topic, DEADLINE_S).topics[topic].partitions)
        consumer.assign([TopicPartition(topic, partition, OFFSET_BEGINNING) for partition in unfinished])
        while unfinished:
            assert time.monotonic() < end_s, f"The partitions {unfinished} of {topic} were not read to their ends."
            for message in consumer.consume(2_000, 0.1):
                if message.error():
                    assert message.error().code() == KafkaError._PARTITION_EOF, message.error()
                    unfinished.discard(message.partition())
                else:
                    value = json.loads(message.value())
                    rows.append((message.timestamp()[1], *(value[column] for column in COLUMNS[topic])))
    return sorted(rows)


def read_iceberg_rows(node: NodeProcess, bucket: ServedBucket) -> list[tuple]:
    properties = {
        "uri": f"http://{node.http}/iceberg",
        "s3.endpoint": bucket.endpoint,
        "s3.region": REGION,
        "s3.access-key-id": bucket.access_key,
        "s3.secret-access-key": bucket.secret_key,
    }
    rows = RestCatalog("lake", **properties).load_table("timesplit.sensors").scan().to_arrow().to_pylist()
    return sorted((round(row["_ts"].timestamp() * 1000), row["sensor"], row["value"]) for row in rows)


def check_readers(cluster: ProcessCluster, bucket: ServedBucket, expected: Tables) -> None:
    first = cluster.running[0]
    for node in cluster.running:
        check_queries(node, expected)
    for topic in COLUMNS:
        assert consume_rows(first, topic) == expected[topic], topic
    wait_for(lambda: read_iceberg_rows(first, bucket) == expected["sensors"], "the update of the Iceberg table")


def check_restore(node: NodeProcess, location: str, generation: int, expected: Tables) -> None:
    for topic, columns in COLUMNS.items():
        name = f"{topic}_{generation}"
        run_command(node, "restore", location, topic, "--as", name, "--generation", str(generation))
        # A restored view is blocked, so strict mode accepts only the time that it has already computed.
        assert query_rows(node, f"{name} WHERE _ts < '2014-01-01'", columns) == expected[topic], name


def count_open_deletions(node: NodeProcess, topic: str) -> int:
    erasures = node.get_json(f"/api/v1/topics/{topic}/erasures")["erasures"]
    return sum(not erasure["is_over"] for erasure in erasures)


def wait_for(condition, what: str) -> None:
    wait_until(condition, deadline_s=DEADLINE_S, what=what, pause_s=POLL_S)


def load_history(node: NodeProcess, folder: Path, lines: list[str]) -> None:
    """Load two splits, of which the first has the spoiled day and is evicted, and compute the views."""
    configs = ["remote.storage.enable=true", "local.retention.ms=0", "segment.ms=2000", "iceberg.enable=true"]
    options = ["--partitions", "3", "--schema", json.dumps({"sensor": "string", "value": "double"})]
    run_command(node, "topics", "create", "sensors", *options, *(f"--config={config}" for config in configs))
    middle = len(lines) // 2
    run_command(node, "load", "sensors", write_csv(folder / "first.csv", lines[:middle]), "--key", "sensor")
    run_command(node, "splits", "sensors", "--seal")
    run_command(node, "load", "sensors", write_csv(folder / "second.csv", lines[middle:]), "--key", "sensor")
    run_command(node, "splits", "sensors", "--seal", "--watermark", "2014-01-02")
    for view, statement in VIEWS.items():
        run_command(node, "query", f"CREATE MATERIALIZED VIEW {view} AS {statement}")
    complete = "SELECT name FROM information_schema.materialized_views WHERE complete_before >= '2014-01-01'"
    wait_for(lambda: len(query_strictly(node, complete)) == len(VIEWS), "the completion of the views")
    wait_for(lambda: node.get_json("/api/v1/topics/sensors/splits")["splits"][0]["storage"] == "remote", "the eviction")


def test_all_readers_equal_duckdb_after_a_day_is_corrected_while_a_node_is_down(tmp_path, moto_bucket):
    spoiled_lines = generate_lines(is_spoiled=True)
    corrected_lines = generate_lines(is_spoiled=False)
    spoiled = compute_expected(write_csv(tmp_path / "spoiled.csv", spoiled_lines))
    corrected = compute_expected(write_csv(tmp_path / "corrected.csv", corrected_lines))
    correction = write_csv(tmp_path / "day.csv", [line for line in corrected_lines if line.startswith(SPOILED_DAY)])
    location = str(tmp_path / "backup")
    environment = moto_bucket.node_environment() | {"TIMESPLIT_ICEBERG_UPDATE_MS": "1000"}

    with ProcessCluster(tmp_path, environment=environment) as cluster:
        cluster.start()
        first, second, third = cluster.nodes.values()
        load_history(first, tmp_path, spoiled_lines)
        run_command(first, "backup", location, *COLUMNS)

        third.kill()
        # Without --no-wait, the command would wait for the replica that is down.
        day = ["--from", SPOILED_DAY, "--to", "2013-12-11"]
        output = run_command(first, "delete", "sensors", *day, "--yes", "--no-wait")
        run_command(second, "load", "sensors", correction, "--key", "sensor")
        statements = re.findall(r"^ +(REFRESH .*)$", output, re.MULTILINE)
        assert len(statements) == len(VIEWS), output
        for statement in statements:
            run_command(second, "query", statement)
        run_command(first, "splits", "sensors", "--seal")  # The Iceberg table has only sealed splits.

        check_readers(cluster, moto_bucket, corrected)
        run_command(first, "backup", location, *COLUMNS)
        assert count_open_deletions(first, "sensors") == 1

        cluster.start(3)
        check_queries(third, corrected)
        wait_for(lambda: not any(count_open_deletions(first, topic) for topic in COLUMNS), "the end of the deletions")
        check_readers(cluster, moto_bucket, corrected)
        run_command(first, "backup", location, *COLUMNS)

        check_restore(third, location, 1, spoiled)
        check_restore(third, location, 2, corrected)
        check_restore(third, location, 3, corrected)
