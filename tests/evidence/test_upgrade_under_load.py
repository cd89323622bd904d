"""A deployment of the last release is upgraded under load: three nodes one by one, then `cep` workers and an edge.

An event is a function of its number, and plain Python computes every expected row. After each restart, all results must
advance, and be a prefix of the expected rows on every node. In the end, Kafka consumers must get exactly those rows.
"""

import hashlib
import json
import time
from collections import Counter, defaultdict
from contextlib import ExitStack, closing
from itertools import pairwise

import pytest
from confluent_kafka import Consumer, TopicPartition

from raft.formats import CURRENT_RELEASE
from tests.cep.runtime.test_app import worker
from tests.support.last_release import LAST_FORMAT, ROOT, export_last_release, use_source
from tests.support.polling import wait_until
from tests.support.server_cluster import ProcessCluster
from tests.support.server_process import NodeProcess
from tests.support.steady_clients import PARTITIONS, Reader, Writer
from tests.timesplit.test_rolling_upgrade import persisted_format, reported_format
from tests.timesplit.test_upgrade_from_release import call, fetch, restart

pytestmark = [pytest.mark.evidence, pytest.mark.timeout(900)]

HOUR_MS = 3_600_000
START_MS = (int(time.time()) // 3_600 - 24) * HOUR_MS
RATE = 100
SCHEMA = {"n": "long", "g": "string", "x": "long"}
# No partition counts as idle during a restart, so no event is late. Splits are sealed during the upgrade.
CONFIGS = {"idle.ms": str(HOUR_MS), "split.ms": "30000", "tick.ms": "1000"}
WINDOWS = (
    "SELECT time_bucket(INTERVAL 2 second, _ts) AS began, g, count(*) AS c, sum(x) AS s, last(x ORDER BY _ts) AS x"
    " FROM {} GROUP BY ALL"
)
VIEWS = {
    "windows": WINDOWS.format("t"),
    "cascaded": "SELECT time_bucket(INTERVAL 10 second, _ts) AS began, g, sum(c) AS c, sum(s) AS s,"
    " last(x ORDER BY _ts) AS x FROM windows GROUP BY ALL",
    "large": "SELECT * FROM t WHERE x > 50",
    "deduplicated": "SELECT DISTINCT ON (_ts, g) _ts, g FROM t",
    "drops": "SELECT * FROM t MATCH_RECOGNIZE (PARTITION BY g ORDER BY _ts MEASURES LAST(_ts) AS _ts, b.n AS n"
    " AFTER MATCH SKIP TO NEXT ROW PATTERN (a b) WITHIN INTERVAL 10 second DEFINE b AS b.x < a.x)",
    "large_readings": "SELECT * FROM readings WHERE x > 50",
}
APPS = ("seconds", "sums")
COLUMNS = {
    **dict.fromkeys(("t", "large", "readings", "large_readings"), ("_ts", "n", "g", "x")),
    **dict.fromkeys(("windows", "cascaded", "edge_windows"), ("_ts", "g", "c", "s", "x")),
    "deduplicated": ("_ts", "g"),
    "drops": ("_ts", "n"),
    "seconds-out": ("window_start", "g", "count", "sum(x)", "close(x)"),
    "sums-out": ("n", "total"),
}


def make_event(number):
    """Return the time, number, group and measure. Two events share each time, and the first has the lower partition."""
    group, x, *_ = hashlib.sha256(b"%d" % number).digest()
    return START_MS + number // 2 * 100, number, "abc"[group % 3], x % 100


class EventWriter(Writer):
    linger_ms = 500  # Without its C kernel, the release would spend two cores on single records.

    def make_record(self, number):
        time_ms, *values = make_event(number)
        return {"timestamp": time_ms, "value": json.dumps(dict(zip(SCHEMA, values, strict=True)))}

    def stop(self):
        self.is_stopping.set()
        self.join(90)


def compute_windows(events, size_ms):
    windows = defaultdict(list)
    for time_ms, _, group, x in events:
        windows[time_ms - time_ms % size_ms, group].append(x)
    return sorted((*key, len(values), sum(values), values[-1]) for key, values in windows.items())


def compute_rows(writers):
    """Return the sorted rows that each topic of the cluster has once all events so far are final."""
    events, readings = ([*map(make_event, range(one.sent))] for one in writers)
    pairs = [pair for group in "abc" for pair in pairwise(one for one in events if one[2] == group)]
    totals, sums = Counter(), []
    for _, number, group, x in events:
        totals[group] += x
        sums.append((number, totals[group]))
    return {
        "t": events,
        "windows": compute_windows(events, 2_000),
        "cascaded": compute_windows(events, 10_000),
        "large": [one for one in events if one[3] > 50],
        "deduplicated": sorted({(time_ms, group) for time_ms, _, group, _ in events}),
        "drops": sorted(second[:2] for first, second in pairs if second[3] < first[3]),
        "seconds-out": compute_windows(events, 10_000),
        "sums-out": sums,
        "readings": readings,
        "large_readings": [one for one in readings if one[3] > 50],
        "edge_windows": compute_windows(readings, 2_000),
    }


def run_sql(node, text):
    return [(*row.values(),) for row in fetch(node, "POST", "sql", {"q": text})["rows"]]


def select_rows(node, topic, suffix=""):
    columns = ", ".join(f"epoch_ms({one})" if one in {"_ts", "window_start"} else f'"{one}"' for one in COLUMNS[topic])
    return sorted(run_sql(node, f'SELECT {columns} FROM "{topic}{suffix}"'))


def consume_rows(cluster, topic, count):
    with closing(Consumer({"bootstrap.servers": cluster.kafka, "group.id": "unused"})) as consumer:
        partitions = consumer.list_topics(topic, 60).topics[topic].partitions
        consumer.assign([TopicPartition(topic, one, 0) for one in partitions])
        rows = [json.loads(one.value()) | {"_ts": one.timestamp()[1]} for one in consumer.consume(count, 60)]
    return sorted(tuple(row[name] for name in COLUMNS[topic]) for row in rows)


def wait_for_rows(node, topic, count):
    def has_rows():
        exists = any(one["name"] == topic for one in fetch(node, "GET", "topics")["topics"])
        return exists and run_sql(node, f'SELECT count(*) FROM "{topic}"')[0][0] >= count

    wait_until(has_rows, what=f"{count} rows in {topic}", pause_s=1)


def check_progress(cluster, writers):
    """Wait for the results of all events so far, and compare them on every node."""
    counts = {topic: len(rows) for topic, rows in compute_rows(writers).items()}
    del counts["large_readings"]  # It is compared at the end.
    for topic, count in counts.items():
        wait_for_rows(cluster.nodes[1], topic, max(count, 1))
    found = {(at, topic): select_rows(node, topic) for at, node in cluster.nodes.items() for topic in counts}
    expected = compute_rows(writers)
    for (at, topic), rows in found.items():
        assert rows[: counts[topic]] == expected[topic][: counts[topic]], (at, topic)


def create_topics(node, edge):
    for one, name, partitions in ((node, "t", PARTITIONS), (node, "readings", 1), (edge, "readings", 1)):
        topic = {"name": name, "partitions": partitions, "schema": SCHEMA, "indexes": ["g"], "configs": CONFIGS}
        fetch(one, "POST", "topics", topic)
    fetch(node, "POST", "topics", {"name": "edge_windows", "partitions": 1})
    for name, query in VIEWS.items():
        run_sql(node, f"CREATE MATERIALIZED VIEW {name} AS {query}")
    run_sql(edge, f"CREATE MATERIALIZED VIEW edge_windows AS {WINDOWS.format('readings')}")
    for name in ("readings", "edge_windows"):
        fetch(edge, "PUT", f"topics/{name}/sync", {"url": f"http://{node.http}", "source": "plant"})


def run_worker(cluster, app, folder, source):
    release = {"PYTHONPATH": f"{source}:{ROOT}", "PYTHONSAFEPATH": "1", "TIMESPLIT_PURE": str(int(source != ROOT))}
    options = {"BROKER": cluster.kafka.replace(",", ";kafka://"), **release, **({"KEY": ""} if app == "sums" else {})}
    module = f"tests.cep.apps.{app}"
    return worker(cluster.nodes[1], app, "t", "committed", folder / app, module=module, exactly_once=True, **options)


def check_final_rows(cluster, edge, writers):
    first, expected = cluster.nodes[1], compute_rows(writers)
    for view in ("windows", "cascaded"):
        assert select_rows(first, view, ".__current") == expected[view], view
    for node, topic in ((first, "t"), (edge, "readings")):
        fetch(node, "POST", f"topics/{topic}/ticks", {"watermark": expected[topic][-1][0] + 60_000})
    wait_for_rows(first, "readings", len(expected["readings"]))
    call(first, "POST", "topics/readings/splits/seal", watermark="now").raise_for_status()
    for topic, rows in expected.items():
        wait_for_rows(first, topic, len(rows))
        assert consume_rows(cluster, topic, len(rows)) == rows, topic
        for at, node in cluster.nodes.items():
            assert select_rows(node, topic) == rows, (at, topic)
    states = "SELECT DISTINCT state, missed_count, skipped_before FROM information_schema.materialized_views"
    assert run_sql(first, states) == run_sql(edge, states) == [("running", 0, None)]
    added = run_sql(first, "SELECT c, doubled FROM windows WHERE doubled IS NOT NULL")
    assert {doubled / count for count, doubled in added} == {2}


def test_views_apps_and_an_edge_keep_every_row_during_an_upgrade(tmp_path):
    released = export_last_release()
    with ProcessCluster(tmp_path) as cluster, ExitStack() as stack:
        nodes, edge = cluster.nodes, NodeProcess(tmp_path / "edge")
        stack.callback(edge.kill)
        for node in (everyone := [*nodes.values(), edge]):
            use_source(node, released)
        cluster.start()
        edge.start()
        wait_until(lambda: {*map(persisted_format, everyone)} == {LAST_FORMAT}, what="the old format is in use")
        create_topics(nodes[1], edge)
        workers = {app: stack.enter_context(run_worker(cluster, app, tmp_path, released)) for app in APPS}
        writers = (
            EventWriter(cluster.kafka, rate=RATE),
            EventWriter(edge.kafka, "readings", partition_count=1, rate=RATE),
        )
        (reader := Reader(cluster.kafka)).start()
        stack.callback(reader.join, 60)
        stack.callback(reader.is_stopping.set)
        for writer in writers:
            writer.start()
            stack.callback(writer.stop)
        check_progress(cluster, writers)

        # Node 1 also goes back once, which is possible until the new format is in use.
        for node_id, source in ((1, ROOT), (2, ROOT), (1, released), (3, ROOT)):
            restart(cluster, node_id, source)
            check_progress(cluster, writers)
            assert {*map(reported_format, nodes.values())} == {LAST_FORMAT}
        restart(cluster, 1, ROOT)
        wait_until(lambda: {*map(persisted_format, nodes.values())} == {CURRENT_RELEASE.highest}, what="the new format")
        check_progress(cluster, writers)

        for app, process in workers.items():
            assert process.poll() is None, app
            process.terminate()
            process.wait(60)
            stack.enter_context(run_worker(cluster, app, tmp_path, ROOT))
        assert edge.stop() == 0
        use_source(edge, ROOT)
        edge.start()
        wider = VIEWS["windows"].replace(" FROM", ", 2 * count(*) AS doubled FROM")
        run_sql(nodes[2], f"CREATE OR REPLACE MATERIALIZED VIEW windows AS {wider}")
        check_progress(cluster, writers)

        for writer in writers:
            writer.stop()
            assert (writer.errors, len(writer.positions)) == ([], writer.sent)
        check_final_rows(cluster, edge, writers)
        wait_until(lambda: len(reader.positions) >= writers[0].sent, what="all records are read")
        assert (reader.errors, reader.positions) == ([], writers[0].positions)
        assert persisted_format(edge) == CURRENT_RELEASE.highest
        assert len(fetch(nodes[1], "GET", "topics/t/splits")["splits"]) > 1
    assert [node.log for node in everyone if "Traceback" in node.log.read_text()] == []
