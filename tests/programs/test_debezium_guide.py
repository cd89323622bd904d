"""With the settings, commands and statements of the guide to change data capture, the results equal PostgreSQL's."""

import json
import urllib.request
from contextlib import contextmanager, suppress

import pytest

from tests.support import change_guide as guide
from tests.support.markdown import find_code_blocks
from tests.support.ports import free_ports
from tests.support.postgresql_server import run_postgresql

from .java_programs import JavaProgram, jars, write_properties

pytestmark = [pytest.mark.evidence, pytest.mark.timeout(900)]

CONNECTOR, FLATTENING = map(json.loads, find_code_blocks(guide.GUIDE, "json"))
INSERT = """
    INSERT INTO payment
    SELECT i, i % 10, i * 7919 % 20000 / 100.0, TIMESTAMPTZ '2026-01-05 10:00Z' + i * 7 % 100 * INTERVAL '1 hour'
    FROM generate_series({}, {}) AS i
"""
CREATE = f"""
    CREATE TABLE customer (id integer PRIMARY KEY, country text DEFAULT 'XX');
    CREATE TABLE payment (id integer PRIMARY KEY, customer integer, amount numeric(8, 2), paid timestamptz);
    INSERT INTO customer SELECT i, (ARRAY['DE', 'FR', NULL])[i % 3 + 1] FROM generate_series(0, 9) AS i;
    {INSERT.format(1, 300)}
"""
DAY = "to_char(paid AT TIME ZONE 'UTC', 'YYYY-MM-DD')"
BY_CUSTOMER = "SELECT customer, sum(amount) FROM payment GROUP BY 1"
BY_DAY = f"SELECT {DAY}, sum(amount) FROM payment GROUP BY 1"
SALES = f"""
    SELECT {DAY}, country, count(*), sum(amount) FROM payment p JOIN customer c ON c.id = p.customer GROUP BY 1, 2
"""
FLAT_BY_CUSTOMER = 'SELECT payload.customer, sum(payload.amount) FROM "flat.public.payment.__latest" GROUP BY ALL'
FLAT_COUNTS = """
    SELECT count(*) FILTER (WHERE payload.__op IN ('c', 'r')), count(*) - count(_value) FROM "flat.public.payment"
"""


@contextmanager
def run_worker(node, folder, database_port):
    """Yield a distributed worker, and a function that adds the guide's connector with further settings."""
    url = f"http://127.0.0.1:{free_ports(1)[0]}"
    (properties,) = find_code_blocks(guide.GUIDE, "properties")
    settings = dict(line.split("=") for line in properties.splitlines()) | {
        "bootstrap.servers": node.kafka,
        "listeners": url,
        "group.id": "connect",
        "plugin.path": jars().with_name("debezium"),
        "plugin.discovery": "service_load",
    }
    for kind in ("config", "offset", "status"):
        settings |= {f"{kind}.storage.topic": f"connect-{kind}", f"{kind}.storage.replication.factor": 1}
    database = {"database.hostname": "127.0.0.1", "database.port": str(database_port), "database.dbname": "postgres"}

    def add_connector(name, further_settings):
        body = json.dumps({"name": name, "config": CONNECTOR["config"] | database | further_settings}).encode()
        request = urllib.request.Request(f"{url}/connectors", body, {"Content-Type": "application/json"})
        urllib.request.urlopen(request, timeout=120).close()

    file = write_properties(folder / "worker.properties", settings)
    with JavaProgram(folder, "org.apache.kafka.connect.cli.ConnectDistributed", file) as worker:
        worker.wait_until(lambda: "Kafka Connect started" in worker.log(), what="the worker")
        yield worker, add_connector


def normalize(rows):
    """Sort the rows, with sums as cents and timestamps as days."""

    def convert(value):
        return value[:10] if isinstance(value, str) else value and round(value * 100)

    return sorted(([convert(value) for value in row.values()] for row in rows), key=str)


def test_the_guide_gives_the_numbers_of_the_source_tables(own_node, tmp_path):
    def query(text):
        return normalize(guide.query_strictly(own_node, text))

    def query_source(text):
        return normalize(json.loads(run(f"SELECT json_agg(result) FROM ({text}) AS result")))

    def wait_for(text, expected):
        def is_equal():
            # The topic may not exist yet, and a view fails strict mode until it has caught up.
            with suppress(RuntimeError):
                return query(text) == expected
            return False

        worker.wait_until(is_equal, what=text)

    own_node.start()
    guide.run_commands(own_node, guide.CREATE_TOPICS)
    with run_postgresql() as (port, run), run_worker(own_node, tmp_path, port) as (worker, add_connector):
        run(CREATE)
        add_connector(CONNECTOR["name"], {})
        wait_for(guide.BY_CUSTOMER, query_source(BY_CUSTOMER))
        guide.run_commands(own_node, guide.PROPOSE)
        query(guide.CREATE_VIEW)
        flat_time = "timesplit topics create flat.public.payment --time payload.__source_ts_ms"
        guide.run_commands(own_node, flat_time)
        add_connector("flat", FLATTENING | {"topic.prefix": "flat", "slot.name": "flat"})
        wait_for(FLAT_BY_CUSTOMER, query_source(BY_CUSTOMER))

        run(INSERT.format(301, 400))
        own_node.kill()
        own_node.start()
        run(INSERT.format(401, 500))
        inserted_sales = query_source(SALES)
        run("UPDATE payment SET amount = amount + 1 WHERE id % 5 = 0; DELETE FROM payment WHERE id % 7 = 0")
        wait_for(guide.BY_CUSTOMER, query_source(BY_CUSTOMER))
        wait_for(FLAT_BY_CUSTOMER, query_source(BY_CUSTOMER))
        wait_for(guide.SALES, inserted_sales)
        assert query(guide.BY_DAY) == query_source(BY_DAY)
        assert query(guide.OWN_COLUMNS) == query_source(f"SELECT id, customer, amount, {DAY} FROM payment")
        countries = 'SELECT payload.id, payload.country FROM "flat.public.customer.__latest"'
        assert query(countries) == query_source("SELECT * FROM customer")
        assert query(FLAT_COUNTS) == query_source("SELECT 500 AS inserts, 500 - count(*) AS tombstones FROM payment")

        run("ALTER TABLE payment RENAME amount TO total; UPDATE payment SET total = total + 1 WHERE id = 1")
        total = query_source("SELECT sum(total) FROM payment")
        wait_for(guide.RENAMED_TOTAL, total)
        run("UPDATE payment SET id = id")
        wait_for('SELECT sum(payload.after.total) FROM "shop.public.payment.__latest"', total)
        assert query(guide.SALES) == inserted_sales
