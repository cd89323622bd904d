"""A running cluster of the last release is upgraded node by node, with the real program of that release."""

import json
import os
import re
import shlex
import shutil
import ssl
import subprocess
import sys
from collections import Counter
from datetime import UTC, datetime, timedelta
from pathlib import Path

import httpx
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from raft.formats import CURRENT_RELEASE
from store.model.events import Record
from tests.sharding.mirrors.test_service import make_load
from tests.support import traced_node
from tests.support.disk_bytes import files_with
from tests.support.fake_kafka import FakeKafka
from tests.support.last_release import (
    FORMAT_7_RELEASE,
    FORMAT_9_RELEASE,
    LAST_FORMAT,
    ROOT,
    export_last_release,
    list_tracebacks,
    use_source,
)
from tests.support.polling import wait_until
from tests.support.rpcs import list_declarations
from tests.support.server_cluster import ProcessCluster
from tests.support.server_process import NodeProcess
from tests.support.steady_clients import PARTITIONS, Reader, Writer
from tests.timesplit.test_rolling_upgrade import is_healthy, persisted_format, reported_format
from timesplit.clients.node_address import NodeTarget
from timesplit.clients.node_client import RetryingClient
from timesplit.mirrors.target import MirrorTarget

pytestmark = [pytest.mark.evidence, pytest.mark.timeout(900)]

START_MS = 1_767_605_400_000
ROWS_PER_STEP = 20
UNUSED_TLS = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)  # httpx would load all CA certificates for each request.
# These calls need damage, a backlog, a bucket, workers or a certain leader. For them, only
# `tests/sharding/runtime/test_declared_calls.py` compares the bytes.
NOT_PROVOKED = {
    *("FETCH_ENTRY", "FETCH_BATCHES", "LIST_PACKS", "FETCH_PACK", "SEAL_SPLIT", "READ_CHUNK", "CANCEL_READ"),
    *("SEARCH_UPLOADED_RUNS", "DROP_CACHED_OBJECTS", "FETCH_METRICS", "RESEND_FLUSH", "ELECT_PREFERRED"),
    *("ABORT_TRANSACTION", "DEMAND_TICKS", "FIND_OLDEST_SQL", "READ_VIEW_STATUS", "READ_DELAYS"),
    *("LOAD_MIRRORS", "CHANGE_MIRRORED_OFFSETS", "LIST_MIRRORED_GROUPS", "DESCRIBE_DEDUPLICATION"),
    *("DROP_CACHED_SCHEMAS", "READ_TICK_COPY", "SCAN_PARTITION", "FETCH_RESTRICTIONS"),
    *("FETCH_ROSTER", "FORWARD_HTTP", "MARK_BODY_PARTS", "TAKE_BODY_PART", "PURGE_DELETED_TOPICS"),
}


def call(node, method, path, body=None, **query):
    """Repeat the request while a shard has no leader."""
    responses = []

    def is_served():
        url = f"http://{node.http}/api/v1/{path}"
        responses.append(httpx.request(method, url, json=body, params=query, timeout=120, verify=UNUSED_TLS))
        return responses[-1].status_code != httpx.codes.SERVICE_UNAVAILABLE

    wait_until(is_served, what=path)
    return responses[-1]


class Stream:
    """A stream that gets a sealed split at every step of the upgrade, and the rows that it must have."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.numbers = []
        self.next_number = 0
        topic = {"name": "s", "partitions": 2, "schema": {"n": "long", "at": "timestamp"}, "aggregates": ["n"]}
        call(cluster.nodes[1], "POST", "topics", topic).raise_for_status()

    def add_split(self, node):
        numbers = range(self.next_number, self.next_number + ROWS_PER_STEP)
        records = [
            {"key": f"person-{n:04}", "timestamp": START_MS + n, "value": {"n": n, "at": START_MS - n}} for n in numbers
        ]
        call(node, "POST", "topics/s/records", {"records": records}).raise_for_status()
        call(node, "POST", "topics/s/splits/seal").raise_for_status()
        self.numbers += numbers
        self.next_number = numbers.stop

    def erase(self, node, number):
        key = f"person-{number:04}"
        call(node, "POST", "topics/s/erasures", {"key": key}).raise_for_status()
        self.numbers.remove(number)

        def is_over():
            return all(one["is_over"] for one in call(node, "GET", "topics/s/erasures").json()["erasures"])

        wait_until(is_over, what="the erasure has ended", deadline_s=240)
        return key.encode()

    def check(self):
        expected = [(START_MS + n, n, START_MS - n) for n in self.numbers]
        for node in self.cluster.running:
            rows = call(node, "GET", "topics/s/events", format="json").raise_for_status().json()["rows"]
            assert [(row["_ts"], row["n"], row["at"]) for row in rows] == expected, node.data.name


def test_a_cluster_of_the_last_release_is_upgraded_node_by_node(tmp_path: Path) -> None:
    released = export_last_release()
    with ProcessCluster(tmp_path) as cluster:
        nodes = cluster.nodes
        for node in nodes.values():
            use_source(node, released)
        cluster.start()
        wait_until(lambda: {*map(persisted_format, nodes.values())} == {LAST_FORMAT}, what="the old format is in use")
        nodes[1].post_json("/api/v1/topics", {"name": "t", "partitions": PARTITIONS, "replication_factor": 3})
        stream = Stream(cluster)
        stream.add_split(nodes[1])
        call(nodes[2], "POST", "sql", {"q": "CREATE MATERIALIZED VIEW copied AS FROM s"}).raise_for_status()
        writer = Writer(cluster.kafka)
        reader = Reader(cluster.kafka)
        writer.start()
        reader.start()
        try:
            # Node 1 also goes back once, which is possible until the new format is in use.
            for node_id, source in ((1, ROOT), (1, released), (1, ROOT), (2, ROOT)):
                restart(cluster, node_id, source)
                stream.add_split(nodes[node_id])
                stream.check()
                assert {*map(reported_format, nodes.values())} == {LAST_FORMAT}
            erased = [stream.erase(nodes[1], 3)]
            stream.check()

            restart(cluster, 3, ROOT)
            wait_until(
                lambda: {*map(persisted_format, nodes.values())} == {CURRENT_RELEASE.highest},
                what="the new format is in use",
            )
            stream.add_split(nodes[3])
            wait_until(
                lambda: read_numbers(nodes[3], "copied") == read_numbers(nodes[3], "s"), what="the materialized view"
            )
            erased.append(stream.erase(nodes[3], 4))
            stream.check()
        finally:
            writer.is_stopping.set()
            writer.join(90)
            if not writer.errors:
                reader.wait_for_all(writer)
            reader.is_stopping.set()
            reader.join(60)
        assert (writer.errors, reader.errors) == ([], [])
        assert len(writer.positions) == writer.sent
        assert reader.positions == writer.positions
        assert set(cluster.stop()) == {0}
    for node in nodes.values():
        assert persisted_format(node) == CURRENT_RELEASE.highest
        assert [files_with(node.data, key) for key in erased] == [[], []]


def test_the_two_releases_serve_each_others_calls_and_edges(tmp_path):
    """Node 1 has the coordinators and node 2 has none. They run different releases, and then swap them.

    So do the nodes of a standby, whose node 2 always gets its rounds from the other release.
    """
    released = export_last_release()
    (tools := tmp_path / "tools").mkdir()
    shutil.copy(traced_node.__file__, tools)
    traces = {released: tmp_path / "old.trace", ROOT: tmp_path / "new.trace"}
    (standby_folder := tmp_path / "standby").mkdir()

    def run_release(node, source):
        assert node.stop() == 0
        use_source(node, source)
        node.program = "traced_node"
        node.environment |= {"PYTHONPATH": f"{source}:{tools}", "RPC_TRACE": str(traces[source])}
        node.start()
        fetch(node, "PUT", "cluster/balance", {"is_enabled": False})

    with ProcessCluster(tmp_path, count=1) as cluster, ProcessCluster(standby_folder, count=1) as standby:
        first, second = cluster.nodes[1], cluster.add(2)
        standby_first, standby_second = standby.nodes[1], standby.add(2)
        # A node of the last release keeps the cluster at its data format.
        run_release(standby_first, released)
        for name, old, new in (("a", first, second), ("b", second, first)):
            for node, source in ((old, released), (new, ROOT)):
                run_release(node, source)
                # The first registration precedes the start of node 2, so only node 1 gets `_schemas`.
                first.post_json("/subjects/first/versions", {"schema": '"int"'})
            use_remote_stream(first, second, name)
            use_spread_stream(first, second, f"{name}-spread")
            use_fields(old, new, f"{name}-fields")
            use_warnings(old, new, f"{name}-warnings")
            use_coordinators(first, second, name)
            use_mirror(first, second, f"{name}-mirrored")
            # The edge runs the release that the node with the topic does not.
            edge = NodeProcess(tmp_path / f"edge-{name}")
            use_source(edge, ROOT if first is old else released)
            try:
                use_sync(first, second, edge.start(), f"{name}-synced")
            finally:
                edge.kill()
            use_corrections(first, second, f"{name}-corrected", tmp_path / f"backup-{name}")
            standby_old, standby_new = standby.nodes.values() if second is old else reversed(standby.nodes.values())
            run_release(standby_old, released)
            run_release(standby_new, ROOT)
            use_standby(second, standby_second, name)
            assert {*map(reported_format, [*cluster.running, *standby.running])} == {LAST_FORMAT}
        assert cluster.stop() == standby.stop() == [0, 0]
    assert list_tracebacks(first.log, second.log, standby_first.log, standby_second.log) == []
    shared_calls = {name: declared.kind for name, declared in list_declarations() if declared.min_format <= LAST_FORMAT}
    for path in traces.values():
        kinds = {json.loads(line)[0] for line in path.read_text().splitlines()}
        assert {name for name, kind in shared_calls.items() if kind not in kinds} - NOT_PROVOKED == set(), path.name


def fetch(node, method, path, body=None, **query):
    response = call(node, method, path, body, **query)
    assert response.is_success, response.text
    return response.json()


def use_mirror(first, second, topic):
    """Load a mirror through both nodes, one of which passes the load to the other."""
    for node, offset in ((first, 5), (second, 7)):
        target = MirrorTarget(RetryingClient(NodeTarget(node.http)))
        topic_id = target.follow(topic, "kafka", "id", [5], {}).topic_id
        load = make_load(topic_id, 0, offset, offset + 2, [Record(offset + 1, START_MS, None, b"{}")])
        wait_until(lambda target=target, load=load: target.load([load])[0].end_offset == load.end_offset)
        assert "is a mirror" in call(node, "POST", f"topics/{topic}/records", {"records": [{"value": 1}]}).text


def create_stream(node, name, replicas, **attributes):
    admin = AdminClient({"bootstrap.servers": node.kafka, "log_level": 0})
    config = {"schema": json.dumps({"n": "long", **attributes})}
    topic = NewTopic(name, len(replicas), replica_assignment=replicas, config=config)
    admin.create_topics([topic])[name].result(60)


def insert(node, topic, numbers, partition_count=1, **query):
    records = [
        {"key": f"k{n}", "partition": n % partition_count, "timestamp": START_MS + n, "value": {"n": n}}
        for n in numbers
    ]
    fetch(node, "POST", f"topics/{topic}/records", {"records": records}, **query)


def read_numbers(node, topic):
    return [row["n"] for row in fetch(node, "GET", f"topics/{topic}/events", format="json")["rows"]]


def consume(node, topic, partition, count):
    consumer = Consumer({"bootstrap.servers": node.kafka, "group.id": "unused", "enable.auto.commit": False})
    try:
        consumer.assign([TopicPartition(topic, partition, 0)])
        return [json.loads(one.value())["n"] for one in consumer.consume(count, 60)]
    finally:
        consumer.close()


def use_remote_stream(first, second, topic):
    """Use a topic through the node that does not have it, and seal one that both have."""
    create_stream(second, topic, [[1]])
    insert(second, topic, range(3))
    insert(second, topic, range(3, 6), ack="buffer")
    fetch(second, "POST", f"topics/{topic}/flush")
    assert read_numbers(second, topic) == consume(second, topic, 0, 6) == [*range(6)]
    for path in (f"topics/{topic}/partitions", "cluster", "cluster/disk", "cluster/balance", "cluster/remote"):
        fetch(second, "GET", path)
    fetch(second, "POST", "cluster/remote/check")
    for replicas in ([1, 2], [2, 1]):
        create_stream(first, copied := f"{topic}-copied-{replicas[0]}", [replicas])
        insert(first, copied, range(3))
        fetch(first, "POST", f"topics/{copied}/splits/seal")
        assert read_numbers(first, copied) == read_numbers(second, copied) == [0, 1, 2]


def use_spread_stream(first, second, topic):
    create_stream(first, topic, [[1], [2]])
    for numbers in (range(4), range(4, 8)):
        insert(first, topic, numbers, 2)
        fetch(first, "POST", f"topics/{topic}/splits/seal")
    insert(first, topic, range(8, 12), 2)
    fetch(first, "POST", f"topics/{topic}/ticks", {"watermark": START_MS + 11})
    assert consume(first, f"{topic}.__time", 0, 12) == read_numbers(second, topic) == [*range(12)]
    assert consume(second, f"{topic}.__time.keyed", 1, 6) == [*range(1, 12, 2)]
    assert fetch(second, "GET", f"topics/{topic}/watermark")["watermark"] >= START_MS + 11
    fetch(first, "POST", f"topics/{topic}/erasures", {"key": "k1"})
    wait_until(
        lambda: all(one["is_over"] for one in fetch(first, "GET", f"topics/{topic}/erasures")["erasures"]),
        what="the erasure has ended",
        deadline_s=240,
    )
    assert read_numbers(first, topic) == [0, *range(2, 12)]
    assert fetch(second, "GET", f"topics/{topic}/backup/hidden", partition=1, offset=0)["offsets"] == [0]
    assert fetch(second, "GET", f"topics/{topic}/backup/ticks", after=0)["ticks"]


def use_fields(old, node, prefix):
    """Query undeclared fields and `__latest`, in sealed and live records of either node and of both."""
    changes = [(0, "a", 1), (1, "b", 2), (0, "c", 4), (1, "d", 8), (0, "a", 16.5), (1, "b", None)]
    records = [
        {"partition": partition, "key": key, "timestamp": START_MS - at, "value": price and {"geo": {"price": price}}}
        for at, (partition, key, price) in enumerate(changes)
    ]
    for number, replicas in enumerate(([[1], [1]], [[2], [2]], [[1], [2]])):
        create_stream(node, topic := f"{prefix}-{number}", replicas)
        fetch(node, "POST", f"topics/{topic}/records", {"records": records[:3]})
        fetch(node, "POST", f"topics/{topic}/splits/seal")
        fetch(node, "POST", f"topics/{topic}/records", {"records": records[3:]})
        for table, count, total in ((topic, 6, 31.5), (f"{topic}.__latest", 3, 28.5)):
            text = f'SELECT count(*) AS count, sum(geo.price) AS total FROM "{table}"'
            for one in (node, old):
                assert fetch(one, "GET", "sql", q=text)["rows"] == [{"count": count, "total": total}], table


def use_warnings(old, new, prefix):
    """Read the warnings about sealed and live records of either node and of both, through each release."""
    values = [{"n": 1, "rare": 1}, {"n": 2.5}, "unreadable", *[{"n": 0}] * 5]
    for number, replicas in enumerate(([[1], [1]], [[2], [2]], [[1], [2]])):
        create_stream(new, topic := f"{prefix}-{number}", replicas, rare="long")
        for partition in range(2):
            records = [{"partition": partition, "timestamp": START_MS + partition, "value": one} for one in values]
            fetch(new, "POST", f"topics/{topic}/records", {"records": records})
            if not partition:
                fetch(new, "POST", f"topics/{topic}/splits/seal")
        text = f'SELECT sum(n) AS n, sum(rare) AS rare FROM "{topic}"'
        for node in (old, new):
            counts = Counter()
            for warning in fetch(node, "GET", "sql", q=text, strict="false")["meta"]["warnings"]:
                # The last release counts a narrow number as mistyped, and also passes on the other node's warning.
                is_repeated = node is old and warning["code"] == "narrow_type"
                if warning["affects_result"] and not is_repeated:
                    counts[warning["problem"]] += warning["count"]
            assert counts == {"mistyped": 2, "unreadable": 2}, topic
        assert "UNRELIABLE_RESULT" in call(new, "GET", "sql", q=text, strict="true").text


def use_coordinators(first, second, name):
    """Use a group, a transaction and the schema registry, each from the node that does not lead it."""
    fetch(second, "POST", f"groups/{name}/offsets", {"offsets": [{"topic": name, "partition": 0, "offset": 2}]})
    for path in ("groups", f"groups/{name}", f"topics/{name}/groups"):
        fetch(second, "GET", path)
    create_stream(first, topic := f"{name}-transactional", [[2]])
    producer = Producer({"bootstrap.servers": first.kafka, "transactional.id": name, "log_level": 0})
    producer.init_transactions(60)
    for number, end in enumerate((producer.abort_transaction, producer.commit_transaction)):
        producer.begin_transaction()
        producer.produce(topic, json.dumps({"n": number}))
        producer.flush(60)
        end(60)
    assert consume(first, topic, 0, 1) == [1]
    second.post_json(path := f"/subjects/{name}/versions", {"schema": '"long"'})
    assert first.get_json(path) == second.get_json(path) == [1]


def use_sync(first, second, edge, topic):
    """Deliver from an edge to each node, and from the cluster back to the edge."""
    for node, name in ((first, topic), (edge, topic), (first, f"{topic}-back"), (edge, f"{topic}-back")):
        create_stream(node, name, [[1]])

    def deliver(source, target, name, numbers):
        fetch(source, "PUT", f"topics/{name}/sync", {"url": f"http://{target.http}", "source": "plant"})
        insert(source, name, numbers)
        assert fetch(source, "POST", f"topics/{name}/sync/wait", {"timeout_ms": 60_000})["is_delivered"]
        assert read_numbers(target, name) == [*range(numbers.stop)]

    deliver(edge, first, topic, range(3))
    deliver(edge, second, topic, range(3, 6))
    assert [one["name"] for one in fetch(second, "GET", f"topics/{topic}/sources")["sources"]] == ["plant"]
    deliver(second, edge, f"{topic}-back", range(3))
    second.delete(f"/api/v1/topics/{topic}-back/sync")


def use_corrections(first, second, topic, location):
    """Delete a time range, refresh a view and make a backup, through the node that does not have the topic."""
    create_stream(first, topic, [[1]])
    insert(second, topic, range(3))
    counted = fetch(second, "GET", f"topics/{topic}/deletions", **{"from": START_MS, "to": START_MS + 1})
    for request in counted["requests"]:
        fetch(second, "POST", f"topics/{topic}/deletions", request)
    assert read_numbers(second, topic) == [1, 2]
    # Both releases refresh the same view, so each has a turn on the node that does not lead it.
    fetch(second, "POST", "sql", {"q": 'CREATE MATERIALIZED VIEW IF NOT EXISTS refreshed AS FROM "a-spread"'})
    wait_until(lambda: read_numbers(second, "refreshed"), what="the view has rows")
    for node in (first, second):
        fetch(node, "POST", "sql", {"q": "REFRESH MATERIALIZED VIEW refreshed FROM '2026-01-01' TO '2026-02-01'"})
    assert read_numbers(second, "refreshed") == read_numbers(second, "a-spread")
    run_command(ROOT, second, "backup", location, topic)


def use_standby(primary, standby, name):
    """Copy the primary twice, because only a command that takes over pauses the rounds."""
    for _ in range(2):
        run_command(ROOT, standby, "standby", "run", primary.http, "--once")
    for topic in (name, f"{name}-spread", f"{name}-corrected", "refreshed"):
        assert read_numbers(standby, topic) == read_numbers(primary, topic), topic
    assert fetch(standby, "GET", f"groups/{name}")["offsets"][0]["committed"] == 2


def test_the_last_release_runs_a_view_in_the_dialect_postgresql_and_reads_a_new_user(tmp_path):
    comment, released = "/* postgres_dialect=postgresql TimeZone={} */", export_last_release()
    queries = {
        "each": "SELECT _ts, n / 2 AS n, to_char(_ts, 'Dy HH24') AS a, concat(n > 1, n::float8) AS b, n % 3 AS c,"
        " n::text ~ '1' AS d, _ts + interval '1 mon -1 day' AS e, _ts AT TIME ZONE 'PST' AS f FROM s",
        "groups": "SELECT date_bin('5 ms', _ts, '2026-01-01') AS began, max(n) / 2 AS n, round(avg(n), 1) AS a,"
        " first(n, _ts) AS b, last(n, _ts) AS c FROM s GROUP BY 1",
    }
    with ProcessCluster(tmp_path, count=1) as cluster:
        first, second = cluster.nodes[1], cluster.add(2)
        for node in (first, second):
            use_source(node, released)
            node.start()
        create_stream(first, "s", [[1]])
        restart(cluster, 1, ROOT)
        for name, query in queries.items():
            text = f"CREATE MATERIALIZED VIEW {name} WITH (delay.ms = 0) AS {comment} {query}"
            fetch(first, "POST", "sql", {"q": text.format("UTC")})
        fetch(first, "PUT", "users/al", {"password": "e=mc²"})
        restart(cluster, 1, released)
        insert(first, "s", [*range(10), 10**8])
        for name, expected in (("each", [n // 2 for n in range(10)]), ("groups", [2, 4])):
            wait_until(lambda name=name: read_numbers(first, name), what=name)
            assert read_numbers(first, name)[: len(expected)] == expected
        assert '"al"' in call(second, "GET", "users").text


def test_the_offsets_of_a_mirror_of_format_9_get_origins(tmp_path):
    released = export_last_release(FORMAT_9_RELEASE)
    with FakeKafka() as kafka, ProcessCluster(tmp_path, count=1) as cluster:
        node = cluster.nodes[1]
        use_source(node, released)
        cluster.start()
        kafka.create("t")
        kafka.append("t", 0, [(START_MS, None, b"{}")] * 100)

        def copy_offset(source, offset, verb=("run", "--once")):
            """Let a mirror see this offset in Kafka, and return the offsets here."""
            kafka.commit("follows", "t", 0, offset)
            run_command(source, node, "mirror", *verb, kafka.address, "--topics", "t")
            return [fetch(node, "GET", f"groups/{name}")["offsets"][0]["committed"] for name in ("follows", "moved")]

        kafka.commit("moved", "t", 0, 50)
        assert copy_offset(released, 10) == [10, 50]
        fetch(node, "POST", "groups/moved/offsets", {"offset": 60})
        restart(cluster, 1, ROOT)
        assert copy_offset(ROOT, 5) == [10, 60]
        run_command(ROOT, node, "groups", "reset", "moved", "--to", "earliest", "--execute")
        assert copy_offset(ROOT, 45) == [45, 0]
        assert copy_offset(ROOT, 5, ["promote"]) == [5, 0]


def run_command(source, node, *words):
    environment = os.environ | {"PYTHONPATH": str(source), "TIMESPLIT_PURE": "1"}
    command = [sys.executable, "-m", "timesplit", *words, "--http", node.http]
    subprocess.run(command, cwd=source, env=environment, check=True, timeout=120)


def test_the_manual_repairs_the_columns_and_views_that_format_9_stored_wrongly(tmp_path):
    released = export_last_release(FORMAT_9_RELEASE)
    page = (ROOT / "docs" / "operations" / "upgrading.md").read_text()
    repairs = page.split("### Repair what release 0.3 stored wrongly")[1].split("\n## ")[0]
    commands = [shlex.split(line) for line in re.findall(r"^timesplit (.+)$", repairs, re.MULTILINE)]
    start = datetime.fromtimestamp(START_MS // 1_000, UTC)
    trades = {
        "time": [start, start],
        "seen": [start + timedelta(microseconds=1), start + timedelta(microseconds=2)],
        "id": pa.array([2**64 - 1, 2**64 - 2], pa.uint64()),
        "price": ["9.50", "18.50"],
        "volume": [1e18, None],
    }
    pq.write_table(pa.table(trades), tmp_path / "trades.parquet")
    with ProcessCluster(tmp_path, count=1) as cluster:
        node = cluster.nodes[1]

        def query(text, **options):
            return [(*row.values(),) for row in fetch(node, "POST", "sql", {"q": text}, **options)["rows"]]

        def read_results(**options):
            wait_until(lambda: query("SELECT city FROM sales_by_city"), what="the view has a row", pause_s=0.2)
            text = "SELECT count(DISTINCT seen), count(DISTINCT id), max(price), max(volume) FROM trades"
            (totals,) = query(text, **options)
            return totals, query("SELECT city FROM sales_by_city")

        use_source(node, released)
        cluster.start()
        run_command(released, node, "load", "trades", tmp_path / "trades.parquet", "--create", "--time", "time")
        fetch(node, "POST", "topics", {"name": "sales", "schema": {"qty": "long"}})
        fetch(node, "POST", "topics/sales/records", {"records": [{"key": "Köln", "value": {"qty": 3}}]})
        call(node, "POST", "topics/sales/splits/seal", watermark="now").raise_for_status()
        fetch(node, "POST", "sql", {"q": commands[-1][-1]})
        wrong = (1, 1, "9.50", None), [(r"K\xC3\xB6ln",)]
        assert read_results() == wrong

        restart(cluster, 1, ROOT)
        assert read_results(strict="false") == wrong
        for words in commands:
            run_command(ROOT, node, *words)
        assert read_results() == ((2, 2, 18.5, 1e18), [("Köln",)])


def test_an_aged_directory_of_format_7_shrinks_after_the_upgrade(tmp_path):
    with ProcessCluster(tmp_path, count=1) as cluster:
        node = cluster.nodes[1]

        def stop_and_measure():
            assert node.stop() == 0
            return sum(path.stat().st_size for path in node.data.glob("shards/[1-9]*/checkpoint"))

        use_source(node, export_last_release(FORMAT_7_RELEASE))
        cluster.start()
        stream = Stream(cluster)
        for _ in range(20):
            stream.add_split(node)
        opened_ms = call(node, "GET", "topics/s/splits").json()["splits"][0]["opened_ms"]
        aged_bytes = stop_and_measure()
        use_source(node, ROOT)

        def has_shrunk():
            node.start()
            wait_until(lambda: persisted_format(node) == CURRENT_RELEASE.highest, what="the new format is in use")
            stream.check()
            return stop_and_measure() < aged_bytes / 2

        wait_until(has_shrunk, what="the checkpoints have shrunk", deadline_s=120)
        node.start()
        assert call(node, "GET", "topics/s/splits").json()["splits"][0]["opened_ms"] == opened_ms
        stream.add_split(node)
        stream.check()


def restart(cluster, node_id, source):
    node = cluster.nodes[node_id]
    assert node.stop() == 0
    use_source(node, source)
    node.start()
    wait_until(lambda: is_healthy(cluster), what="all replicas have caught up")
