"""CREATE and DROP MATERIALIZED VIEW fail instead of leaving a view that is blocked, now or later."""

import psycopg
import pytest

from timesplit import Record
from timesplit.errors import DataWarning

pytestmark = [pytest.mark.clients, pytest.mark.filterwarnings("ignore::timesplit.errors.DataWarning")]


def fail(user, statement, error=psycopg.Error):
    with pytest.raises(error) as raised:
        user.postgres.execute(statement)
    return raised.value.diag.message_primary


def test_blocked_dependent_is_prevented_and_cascade_drops_it(user):
    listing = "SELECT name FROM information_schema.materialized_views WHERE name LIKE '%_level' ORDER BY 1"
    user.fill("ground", [{"qty": 1}], schema={"qty": "long"})
    user.postgres.execute("CREATE MATERIALIZED VIEW lower_level AS SELECT _ts, qty FROM ground")
    user.postgres.execute("CREATE MATERIALIZED VIEW upper_level AS SELECT _ts, qty FROM lower_level")
    message = fail(user, "DROP MATERIALIZED VIEW lower_level", psycopg.errors.DependentObjectsStillExist)
    assert "'upper_level'" in message
    assert len(user.query(listing)) == 2
    with pytest.warns(DataWarning, match="'upper_level'"):
        user.database.sql(message.rpartition("run: ")[2])
    assert user.query(listing) == []


def test_expiring_lookup_table_is_rejected_until_the_command_keeps_its_rows(user):
    user.fill("orders_by_zone", [{"zone": 1}], schema={"zone": "long"})
    user.database.create_topic("expiring_zones", configs={"retention.ms": 86_400_000})
    user.database.insert("expiring_zones", Record(value={"id": 1, "city": "Oslo"}, key="1"))
    statement = """CREATE MATERIALIZED VIEW cities AS
        SELECT o._ts, city FROM orders_by_zone o JOIN "expiring_zones.__latest" z ON z.id = o.zone"""
    user.follow(fail(user, statement))
    user.postgres.execute(statement)
    assert user.query('SELECT city FROM "cities.__current"') == [("Oslo",)]
