"""A deployment of the last release is upgraded under load, with the steps of docs/operations/upgrading.md.

It has three nodes with materialized views, a topic with `deduplicate.ms`, a mirror of Apache Kafka, two `cep` apps and
an edge. The nodes are upgraded one by one, and the other programs keep running the last release until the new format is
active.

An event is a function of its number, and plain Python computes every expected row. After each step, all results must
advance, and be a prefix of the expected rows on every node. In the end, Kafka consumers must get exactly those rows.
"""

import hashlib
import json
import math
import sys
import time
from collections import Counter, defaultdict
from contextlib import ExitStack, closing
from itertools import pairwise
from typing import NamedTuple

import pytest
from confluent_kafka import Consumer, TopicPartition

from benchmarks.systems.apache_kafka import SMALL_JVM, ApacheKafka
from raft.formats import CURRENT_RELEASE
from tests.cep.runtime.test_app import worker
from tests.support import real_mirror, server_process
from tests.support.last_release import LAST_FORMAT, ROOT, export_last_release, list_tracebacks, use_source
from tests.support.polling import wait_until
from tests.support.real_mirror import EAGER_BROKER, MirrorCommand, ReferenceClient, run_in_background
from tests.support.server_cluster import ProcessCluster
from tests.support.server_process import NodeProcess
from tests.support.steady_clients import PARTITIONS, Reader, Writer
from tests.support.tiers import get_size
from tests.timesplit.test_rolling_upgrade import is_healthy, persisted_format, reported_format
from tests.timesplit.test_upgrade_from_release import call, fetch

pytestmark = [pytest.mark.evidence, pytest.mark.timeout(3_600)]

DEADLINE_S = 400
HOUR_MS = 3_600_000
START_MS = (int(time.time()) // 3_600 - 24) * HOUR_MS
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
    # The source and the lookup table are mirrors, and the last release declares the fields that these queries read.
    "priced": 'SELECT o._ts, o.n, o.x * p.price AS amount FROM orders o JOIN "products.__latest" p USING (product)',
    "revenue": "SELECT time_bucket(INTERVAL 2 second, o._ts) AS began, p.g, count(*) AS c, sum(o.x * p.price) AS s,"
    " last(o.x * p.price ORDER BY o._ts) AS x"
    ' FROM orders o JOIN "products.__latest" p USING (product) GROUP BY ALL',
}
MIRRORED = {"orders": 3, "products": 1}
PRICES = {"old-a": 2, "old-b": 3, "old-c": 5, "new-a": 7, "new-b": 11, "new-c": 13}
APPS = ("seconds", "sums")
COLUMNS = {
    **dict.fromkeys(("t", "large", "readings", "large_readings", "sent_twice"), ("_ts", "n", "g", "x")),
    **dict.fromkeys(("windows", "cascaded", "edge_windows", "revenue"), ("_ts", "g", "c", "s", "x")),
    "deduplicated": ("_ts", "g"),
    "drops": ("_ts", "n"),
    "orders": ("_ts", "n", "product", "x"),
    "priced": ("_ts", "n", "amount"),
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


class OrderWriter(EventWriter):
    """Orders in Apache Kafka. They have current times, because only those wait for a mirrored lookup table."""

    def __init__(self, servers, rate):
        super().__init__(servers, "orders", partition_count=MIRRORED["orders"], rate=rate)
        self.start_ms = time.time_ns() // 1_000_000
        self.new_products_ms = math.inf

    def make_order(self, number):
        *_, group, x = make_event(number)
        time_ms = self.start_ms + number * 1_000 // self._rate
        generation = "new" if time_ms >= self.new_products_ms else "old"
        return time_ms, number, f"{generation}-{group}", x

    def make_record(self, number):
        time_ms, _, product, x = self.make_order(number)
        return {"timestamp": time_ms, "value": json.dumps({"n": number, "product": product, "x": x})}

    def switch_to_new_products(self):
        """Order only the new products from a time on that no order has reached, and wait for the first of them."""
        self.new_products_ms = time.time_ns() // 1_000_000 + 2_000

        def has_new_orders():
            time_ms, *_ = self.make_order(len(self.positions) - self._rate)
            return time_ms > self.new_products_ms

        wait_until(has_new_orders, deadline_s=DEADLINE_S, what="Kafka has orders of new products")


class ProductWriter(EventWriter):
    """Updates of the old products in Apache Kafka. They keep the joined columns, so each row has one right value."""

    def __init__(self, servers, rate):
        super().__init__(servers, "products", partition_count=MIRRORED["products"], rate=rate / 10)

    def make_record(self, number):
        return make_product(f"old-{'abc'[number % 3]}", revision=number)


class Writers(NamedTuple):
    events: EventWriter
    readings: EventWriter
    orders: OrderWriter
    products: ProductWriter
    originals: EventWriter
    repeats: EventWriter  # It starts later, and sends the same events to the same topic.


def make_product(name, revision):
    value = {"product": name, "g": name[-1], "price": PRICES[name], "revision": revision}
    return {"key": name, "value": json.dumps(value)}


def add_products(kafka, generation):
    producer = kafka.open_producer()
    for group in "abc":
        producer.produce("products", **make_product(f"{generation}-{group}", revision=-1))
    assert producer.flush(DEADLINE_S) == 0


def compute_windows(events, size_ms):
    windows = defaultdict(list)
    for time_ms, _, group, x in events:
        windows[time_ms - time_ms % size_ms, group].append(x)
    return sorted((*key, len(values), sum(values), values[-1]) for key, values in windows.items())


def compute_rows(writers):
    """Return the sorted rows that each topic of the cluster has once all events so far are final."""
    events, readings = ([*map(make_event, range(one.sent))] for one in (writers.events, writers.readings))
    orders = [*map(writers.orders.make_order, range(writers.orders.sent))]
    amounts = [(time_ms, number, product[-1], x * PRICES[product]) for time_ms, number, product, x in orders]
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
        "sent_twice": [*map(make_event, range(writers.originals.sent))],
        "readings": readings,
        "large_readings": [one for one in readings if one[3] > 50],
        "edge_windows": compute_windows(readings, 2_000),
        "orders": orders,
        "priced": [(time_ms, number, amount) for time_ms, number, _, amount in amounts],
        "revenue": compute_windows(amounts, 2_000),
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
        rows = [json.loads(one.value()) | {"_ts": one.timestamp()[1]} for one in consumer.consume(count, DEADLINE_S)]
    return sorted(tuple(row[name] for name in COLUMNS[topic]) for row in rows)


def wait_for_rows(node, topic, count):
    def has_rows():
        exists = any(one["name"] == topic for one in fetch(node, "GET", "topics")["topics"])
        return exists and run_sql(node, f'SELECT count(*) FROM "{topic}"')[0][0] >= count

    try:
        wait_until(has_rows, deadline_s=DEADLINE_S, what=f"{count} rows in {topic}", pause_s=1)
    except AssertionError as error:
        error.add_note(str(run_sql(node, "FROM information_schema.materialized_views")))
        raise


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
    configs = CONFIGS | {"deduplicate.ms": str(HOUR_MS)}
    fetch(node, "POST", "topics", {"name": "sent_twice", "partitions": 1, "schema": SCHEMA, "configs": configs})
    fetch(node, "POST", "topics", {"name": "edge_windows", "partitions": 1})
    fetch(node, "PATCH", "topics/orders", {"configs": CONFIGS})
    for name, query in VIEWS.items():
        run_sql(node, f"CREATE MATERIALIZED VIEW {name} AS {query}")
    run_sql(edge, f"CREATE MATERIALIZED VIEW edge_windows AS {WINDOWS.format('readings')}")
    for name in ("readings", "edge_windows"):
        fetch(edge, "PUT", f"topics/{name}/sync", {"url": f"http://{node.http}", "source": "plant"})


def make_environment(source):
    """Return the variables with which a Python program runs the release in the folder `source`."""
    return {"PYTHONPATH": f"{source}:{ROOT}", "PYTHONSAFEPATH": "1", "TIMESPLIT_PURE": str(int(source != ROOT))}


def list_mirror_arguments(broker, cluster):
    return [broker.address, "--topics", "|".join(MIRRORED), "--http", cluster.nodes[1].http]


def run_mirror(broker, cluster, folder, source):
    """Return the context of a mirror, which must survive all restarts of nodes."""
    variables = [f"{name}={value}" for name, value in make_environment(source).items()]
    command = ["env", *variables, sys.executable, "-m", "timesplit", "mirror", "run"]
    return run_in_background([*command, *list_mirror_arguments(broker, cluster)], folder / "mirror.log")


def check_group_follows(kafka, copy, offset):
    kafka.commit("billing", "orders", offset, "")
    wait_until(
        lambda: copy.read_commit("billing", "orders")[0] == offset,
        deadline_s=DEADLINE_S,
        what=f"the group's offset {offset}",
        pause_s=1,
    )


def check_copies(kafka, copy):
    """Compare the copies with Kafka, including offsets. Each side compacts the products independently."""
    assert copy.read("orders") == kafka.read("orders")
    assert copy.list_offsets(*MIRRORED) == kafka.list_offsets(*MIRRORED)
    expected, found = ({record.key: record for record in side.read("products")} for side in (kafka, copy))
    assert found == expected


def run_worker(cluster, app, folder, source):
    release = make_environment(source)
    options = {"BROKER": cluster.kafka.replace(",", ";kafka://"), **release, **({"KEY": ""} if app == "sums" else {})}
    module = f"tests.cep.apps.{app}"
    return worker(cluster.nodes[1], app, "t", "committed", folder / app, module=module, exactly_once=True, **options)


def check_final_rows(cluster, edge, writers):
    first, expected = cluster.nodes[1], compute_rows(writers)
    for view in ("windows", "cascaded", "revenue"):
        assert select_rows(first, view, ".__current") == expected[view], view
    for node, topic in ((first, "t"), (edge, "readings")):
        fetch(node, "POST", f"topics/{topic}/ticks", {"watermark": expected[topic][-1][0] + 60_000})
    # A watermark cannot be in the future, but the promotion has taken five seconds since the last order.
    fetch(first, "POST", "topics/orders/ticks", {"watermark": expected["orders"][-1][0] + 3_000})
    wait_for_rows(first, "readings", len(expected["readings"]))
    call(first, "POST", "topics/readings/splits/seal", watermark="now").raise_for_status()
    for topic, rows in expected.items():
        wait_for_rows(first, topic, len(rows))
        assert consume_rows(cluster, topic, len(rows)) == rows, topic
        for at, node in cluster.nodes.items():
            assert select_rows(node, topic) == rows, (at, topic)
    states = "SELECT DISTINCT state, missed_count, skipped_before FROM information_schema.materialized_views"

    def is_unblocked():  # An election can block a view until its next attempt.
        return all(state == "running" for node in (first, edge) for state, *_ in run_sql(node, states))

    wait_until(is_unblocked, deadline_s=DEADLINE_S, what="all views are running", pause_s=1)
    assert {row[1:] for node in (first, edge) for row in run_sql(node, states)} == {(0, None)}
    assert run_sql(first, "SELECT sum(unmatched_count) FROM information_schema.materialized_views") == [(0,)]
    added = run_sql(first, "SELECT c, doubled FROM windows WHERE doubled IS NOT NULL")
    assert {doubled / count for count, doubled in added} == {2}


def restart(cluster, node_id, source):
    node = cluster.nodes[node_id]
    assert node.stop() == 0
    use_source(node, source)
    node.start()
    wait_until(lambda: is_healthy(cluster), deadline_s=DEADLINE_S, what="all replicas have caught up", pause_s=1)


def wait_for_format(nodes, number):
    def is_active():
        return {*map(persisted_format, nodes)} == {number}

    wait_until(is_active, deadline_s=DEADLINE_S, what=f"format {number} is active", pause_s=0.2)


@pytest.fixture(autouse=True)
def generous_deadlines(monkeypatch):
    """Allow for slow starts and stops, because about twenty processes share the machine."""
    monkeypatch.setattr(server_process, "START_DEADLINE_S", DEADLINE_S)
    monkeypatch.setattr(server_process, "STOP_DEADLINE_S", DEADLINE_S)
    monkeypatch.setattr(real_mirror, "DEADLINE_S", DEADLINE_S)


@pytest.mark.parametrize("rate", [get_size("RATE", 100)])
def test_views_a_mirror_apps_and_an_edge_keep_every_row_during_an_upgrade(tmp_path, rate):
    released = export_last_release()
    broker = ApacheKafka(properties=EAGER_BROKER, java_options=SMALL_JVM)
    with broker, ProcessCluster(tmp_path) as cluster, ExitStack() as stack:
        nodes, edge = cluster.nodes, NodeProcess(tmp_path / "edge")
        stack.callback(edge.kill)
        everyone = [*nodes.values(), edge]
        for node in everyone:
            use_source(node, released)
        cluster.start()
        edge.start()
        wait_for_format(everyone, LAST_FORMAT)

        kafka, copy = ReferenceClient(broker.client), ReferenceClient({"bootstrap.servers": cluster.kafka})
        kafka.create({"orders": MIRRORED["orders"]})
        kafka.create({"products": MIRRORED["products"]}, {"cleanup.policy": "compact"})
        add_products(kafka, "old")
        mirror = stack.enter_context(ExitStack())
        mirror.enter_context(run_mirror(broker, cluster, tmp_path, released))
        writers = Writers(
            EventWriter(cluster.kafka, rate=rate),
            EventWriter(edge.kafka, "readings", partition_count=1, rate=rate),
            OrderWriter(broker.address, rate),
            ProductWriter(broker.address, rate),
            EventWriter(cluster.kafka, "sent_twice", partition_count=1, rate=rate),
            EventWriter(cluster.kafka, "sent_twice", partition_count=1, rate=rate),
        )
        for writer in (writers.orders, writers.products):
            writer.start()
            stack.callback(writer.stop)
        for topic in MIRRORED:
            wait_for_rows(nodes[1], topic, 3)

        create_topics(nodes[1], edge)
        workers = {app: stack.enter_context(run_worker(cluster, app, tmp_path, released)) for app in APPS}
        reader = Reader(cluster.kafka)
        reader.start()
        stack.callback(reader.join, 60)
        stack.callback(reader.is_stopping.set)
        for writer in (writers.events, writers.readings, writers.originals):
            writer.start()
            stack.callback(writer.stop)
        check_progress(cluster, writers)
        check_group_follows(kafka, copy, 10)
        writers.repeats.start()
        stack.callback(writers.repeats.stop)

        # Node 1 also goes back once, which is possible until the new format is in use.
        for node_id, source in ((1, ROOT), (2, ROOT), (1, released), (3, ROOT)):
            restart(cluster, node_id, source)
            check_progress(cluster, writers)
            assert {*map(reported_format, nodes.values())} == {LAST_FORMAT}
        check_group_follows(kafka, copy, 20)
        restart(cluster, 1, ROOT)
        wait_for_format(nodes.values(), CURRENT_RELEASE.highest)
        check_progress(cluster, writers)
        check_group_follows(kafka, copy, 30)

        # While no mirror runs, Kafka gets new products and their orders. The joins must not drop those orders.
        mirror.close()
        add_products(kafka, "new")
        writers.orders.switch_to_new_products()
        mirror.enter_context(run_mirror(broker, cluster, tmp_path, ROOT))
        check_progress(cluster, writers)
        check_group_follows(kafka, copy, 40)
        check_group_follows(kafka, copy, 5)

        for app, process in workers.items():
            assert process.poll() is None, app
            process.terminate()
            process.wait(DEADLINE_S)
            stack.enter_context(run_worker(cluster, app, tmp_path, ROOT))
        check_progress(cluster, writers)

        assert edge.stop() == 0
        use_source(edge, ROOT)
        edge.start()
        wider = VIEWS["windows"].replace(" FROM", ", 2 * count(*) AS doubled FROM")
        run_sql(nodes[2], f"CREATE OR REPLACE MATERIALIZED VIEW windows AS {wider}")
        run_sql(nodes[3], f"CREATE OR REPLACE MATERIALIZED VIEW revenue AS {VIEWS['revenue']}")
        check_progress(cluster, writers)

        # The repeats stop first, so that they cannot overtake the originals.
        for writer in reversed(writers):
            writer.stop()
            assert (writer.errors, len(writer.positions)) == ([], writer.sent)
        MirrorCommand(*list_mirror_arguments(broker, cluster)).call("promote")
        check_copies(kafka, copy)
        check_final_rows(cluster, edge, writers)
        wait_until(
            lambda: len(reader.positions) >= writers.events.sent, deadline_s=DEADLINE_S, what="all records are read"
        )
        assert (reader.errors, reader.positions) == ([], writers.events.positions)
        assert persisted_format(edge) == CURRENT_RELEASE.highest
        assert len(fetch(nodes[1], "GET", "topics/t/splits")["splits"]) > 1
    assert list_tracebacks(*(node.log for node in everyone), tmp_path / "mirror.log") == []
