"""With PostgreSQL, Debezium and Kafka Connect in their default settings, `__latest` equals the source table."""

import json
import subprocess
import sys

import pytest

from tests.support.markdown import DOCS
from tests.support.postgresql_server import run_postgresql

from .debezium_worker import start_debezium

pytestmark = [pytest.mark.evidence, pytest.mark.timeout(900)]

TOPIC = "shop.public.payment"
ROWS = """
    SELECT i, 'customer ' || i % 37, (i * 7919 % 20000 - 5000) / 100.0, DATE '2026-01-01' + i % 90,
        TIMESTAMP '2026-01-05 10:00:00.123456' + i * INTERVAL '1 minute', nullif(i % 3, 0) = 1
    FROM generate_series({}, {}) AS i
"""
CREATE = f"""
    CREATE TABLE payment (
        id integer PRIMARY KEY, customer text, amount numeric(8, 2), due date, paid timestamp, is_refund boolean
    );
    INSERT INTO payment {ROWS.format(1, 1000)}
"""
# One transaction, so that its changes have nearly the same time.
CHANGES = f"""
    UPDATE payment SET amount = amount + 0.99 WHERE id % 5 = 0;
    UPDATE payment SET amount = amount * 2, customer = NULL WHERE id % 10 = 0;
    DELETE FROM payment WHERE id % 7 = 0;
    INSERT INTO payment {ROWS.format(1001, 1100)};
    INSERT INTO payment {ROWS.format(70, 70)};
    UPDATE payment SET id = id + 5000 WHERE id % 100 = 1;
    DELETE FROM payment WHERE id = 1100
"""
SOURCE = """
    SELECT json_agg(json_build_array(
        id, customer, amount, to_char(due, 'YYYY-MM-DD'), (extract(epoch FROM paid) * 1e6)::bigint, is_refund
    ) ORDER BY id) FROM payment
"""
COPY = f"""
    SELECT "payload.after.id", "payload.after.customer", "payload.after.amount",
        strftime("payload.after.due", '%Y-%m-%d'), epoch_us("payload.after.paid"), "payload.after.is_refund"
    FROM "{TOPIC}.__latest" ORDER BY 1
"""


def test_the_latest_records_equal_the_table_after_updates_and_deletions(own_node, tmp_path):
    def query(text):
        result = own_node.post_json("/api/v1/sql", {"q": text})
        return [[*row.values()] for row in result["rows"]]

    def count_records():
        is_created = TOPIC in {row[0] for row in query("SELECT table_name FROM information_schema.tables")}
        return query(f'SELECT count(*) FROM "{TOPIC}"')[0][0] if is_created else 0

    own_node.start()
    with run_postgresql() as (port, run):
        run(CREATE)
        with start_debezium(own_node, tmp_path, port, {"shop": {}}) as program:
            program.wait_until(lambda: count_records() == 1000, what="the snapshot")
            assert query(COPY) == json.loads(run(SOURCE))
            run(CHANGES)
            run(f"INSERT INTO payment {ROWS.format(9999, 9999)}")
            last = f'SELECT 1 FROM "{TOPIC}" WHERE payload.after.id = 9999'
            program.wait_until(lambda: query(last), what="the changes")
        expected = json.loads(run(SOURCE))
        total = float(run("SELECT sum(amount) FROM payment WHERE amount > 10"))
        by_customer = run("SELECT customer, sum(amount) FROM payment GROUP BY 1").splitlines()
    assert query(COPY) == expected
    guide = (DOCS / "guides" / "change-data-capture.md").read_text().split("```sql")[1].split("```")[0]
    assert sorted(f"{customer or ''}|{amount:.2f}" for customer, amount in query(guide)) == sorted(by_customer)
    propose = [sys.executable, "-m", "timesplit", "topics", "propose", TOPIC, "--apply", "--http", own_node.http]
    subprocess.run(propose, check=True)
    assert query(COPY) == expected
    summed = f'SELECT round(sum("payload.after.amount"), 2) FROM "{TOPIC}.__latest" WHERE "payload.after.amount" > 10'
    assert query(summed) == [[total]]
