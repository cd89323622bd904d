"""Two statements lead from the topics that a Kafka producer has just created to a current dashboard."""

import json
import time
from collections import Counter
from random import Random

import pytest
from confluent_kafka import Producer

import timesplit
from tests.query.materialized.definition.test_declarations import produce
from tests.support.polling import wait_until
from tests.support.postgres_listener import postgres_listener
from tests.support.server_process import NodeProcess
from tests.support.view_node import ViewNode
from timesplit.errors import DataWarning

pytestmark = pytest.mark.system

HOUR_MS = 3_600_000
ZONES = {1: "Bronx", 2: "Queens"}
CREATE = """CREATE MATERIALIZED VIEW revenue AS
    SELECT time_bucket(INTERVAL 1 hour, t._ts) AS hour, z.borough, sum(t.total) AS total
    FROM trips t LEFT JOIN "zones.__latest" z ON z.id = t.zone GROUP BY ALL"""
CURRENT = 'SELECT * FROM "revenue.__current" ORDER BY hour'


def to_totals(rows):
    totals = {(hour.timestamp() * 1_000 // HOUR_MS, borough): total for hour, borough, total in rows}
    assert len(totals) == len(rows)
    return totals


def test_the_current_revenue_has_every_trip(tmp_path):
    def send(time_ms, total):
        zone = random.randint(1, 3)
        producer.produce("trips", json.dumps({"zone": zone, "total": total}), timestamp=time_ms)
        expected[time_ms // HOUR_MS, ZONES.get(zone)] += total

    def read():
        return to_totals([(one["hour"], one["borough"], one["total"]) for one in database.sql(CURRENT).to_pylist()])

    random, expected, now_ms = Random(1), Counter(), time.time_ns() // 1_000_000
    node = NodeProcess(tmp_path / "data").start()
    try:
        producer = Producer({"bootstrap.servers": node.kafka})
        for zone, borough in ZONES.items():
            producer.produce("zones", json.dumps({"id": zone, "borough": borough}), key=str(zone))
        for time_ms in range(now_ms - 3 * HOUR_MS, now_ms, 60_000):
            send(time_ms, random.randint(0, 50))
        assert not producer.flush(60)
        with timesplit.connect(node.http) as database:
            with pytest.warns(DataWarning) as caught:
                database.sql(CREATE)
            for fact in ("total as long", "borough as string", "keeps its history"):
                assert any(fact in str(one.message) for one in caught)
            assert read() == expected
            wait_until(lambda: node.get_json("/api/v1/topics/revenue")["offsets"][0][1])
            send(now_ms, 5.75)
            send(now_ms - 3 * HOUR_MS, 0.25)
            assert not producer.flush(60)
            assert read() == expected
    finally:
        node.stop()


@pytest.mark.parametrize("dialect", ["duckdb", "postgresql"])
async def test_a_postgres_client_gets_the_types_as_notices(tmp_path, dialect):
    async with postgres_listener(tmp_path) as served, await served.connect() as connection:
        one, notices = ViewNode(served.node.node, served.sql), []
        await produce(one, {"zone": 1, "total": 2}, {"zone": 1, "total": 3}, topic="trips")
        await produce(one, {"s": "1", "id": 1, "borough": "Bronx"}, topic="zones")
        connection.add_notice_handler(lambda notice: notices.append(notice.message_primary))
        await connection.execute(f"SET postgres_dialect = {dialect}")
        await connection.execute(CREATE)
        assert "total as long" in str(notices)
        cursor = await connection.execute(CURRENT.replace("*", "borough, total"))
        assert await cursor.fetchall() == [("Bronx", 5)]


def test_an_embedded_database_reports_the_types(tmp_path):
    with timesplit.open(tmp_path) as database:
        database.create_topic("trips")
        database.insert("trips", [{"total": 2}])
        with pytest.warns(DataWarning, match="total as long"):
            database.sql(
                "CREATE MATERIALIZED VIEW revenue AS"
                " SELECT time_bucket(INTERVAL 1 hour, _ts) AS hour, sum(total) AS total FROM trips GROUP BY ALL"
            )
        assert database.sql(CURRENT)["total"].to_pylist() == [2]
