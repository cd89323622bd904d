"""The default level in every interface, and the way out that each of them names."""

import psycopg
import pytest

from tests.support.sql_clients import REJECTIONS, connect_clients, get_address

pytestmark = [pytest.mark.clients, pytest.mark.filterwarnings("ignore::timesplit.errors.DataWarning")]

OVERRIDES = {
    "http": "add strict=false to the URL",
    "postgres": "SET timesplit.strict = off",
    "flight": "header strict: false",
    "python": "pass strict=False",
    "command": "add --no-strict",
}
GOOD, BAD = {"qty": 1}, {"qty": "many"}


@pytest.fixture(scope="module", autouse=True)
def topics(user):
    user.fill("changed", [GOOD] * 20 + [BAD] * 20, schema={"qty": "long"})
    user.fill("stray", [GOOD] * 20 + [BAD], schema={"qty": "long"})


def test_a_changed_producer_fails_a_query_and_a_stray_does_not(user):
    with connect_clients(user.node, strict=None) as clients:
        for name, query in clients.items():
            with pytest.raises(REJECTIONS, match=f"(?s)qty.*To get the result anyway, .*{OVERRIDES[name]}") as raised:
                query("SELECT sum(qty) FROM changed")
            assert "strict mode" not in str(raised.value).lower()
            assert query("SELECT sum(qty) FROM stray") == [(20,)]


def test_a_client_can_tolerate_everything_or_nothing(user):
    with connect_clients(user.node, strict=False) as clients:
        for query in clients.values():
            assert query("SELECT sum(qty) FROM changed") == [(20,)]
    with connect_clients(user.node, strict=True) as clients:
        for query in clients.values():
            with pytest.raises(REJECTIONS, match="qty"):
                query("SELECT sum(qty) FROM stray")


@pytest.mark.parametrize(
    "statement",
    ["RESET timesplit.strict", "RESET ALL", "SET timesplit.strict TO DEFAULT", "SET timesplit.strict = AUTO"],
)
def test_a_postgresql_session_can_return_to_the_default_level(user, statement):
    with psycopg.connect(f"postgresql://al@{get_address(user.node, 'postgres')}", autocommit=True) as connection:
        connection.execute("SET timesplit.strict = false")
        assert connection.execute("SHOW timesplit.strict").fetchall() == [("off",)]
        connection.execute(statement)
        assert connection.execute("SHOW timesplit.strict").fetchall() == [("auto",)]
        assert connection.execute("SELECT sum(qty) FROM stray").fetchall() == [(20,)]
        with pytest.raises(psycopg.DataError):
            connection.execute("SELECT sum(qty) FROM changed")
