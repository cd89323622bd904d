"""The errors about undeclared fields have remedies that end them."""

import re
from unittest.mock import patch

import psycopg
import pytest

import timesplit
from query.sql.sources.fields import hidden_names
from timesplit.errors import UnreliableResultError

pytestmark = pytest.mark.clients


def read_advice(message: str) -> str:
    """Return the expression that the last sentence of a message says to write."""
    return message.splitlines()[0].rpartition("write ")[2].removesuffix(".")


def test_mistyped_value_of_a_field_is_accepted_by_the_cast(user):
    user.fill("fields_changed", [{"qty": 9}, {"qty": 10}, {"qty": "N/A"}] * 10 + [{"qty": "3 pcs"}])
    assert user.query("SELECT max(qty), sum(qty) FROM fields_changed") == [(10, 190)]
    user.insert("fields_changed", [{"qty": "3 pcs"}] * 9)
    message = user.provoke("mistyped_value", "SELECT sum(qty) FROM fields_changed")
    assert "10 of 40" in message
    assert user.query(f"SELECT sum({read_advice(message)}) FROM fields_changed") == [(190,)]
    text = re.search(r"select (.+?) alone", message)[1]
    assert ("3 pcs",) in user.query(f"SELECT {text} FROM fields_changed")


@pytest.mark.parametrize(
    ("code", "faulty"), [("unreadable_value", b"x=1"), ("mistyped_parent", {"geo": "unknown"})], ids=["value", "parent"]
)
def test_unreadable_value_and_mistyped_parent_of_a_field_are_accepted_by_the_cast(user, code, faulty):
    user.fill(f"fields_{code}", [{"geo": {"x": 1}}] * 30 + [faulty] * 10)
    message = user.provoke(code, f"SELECT sum(geo.x) FROM fields_{code}")
    assert user.query(f"SELECT sum({read_advice(message)}) FROM fields_{code}") == [(30,)]


@pytest.mark.parametrize("is_optional", [False, True])
def test_missing_field_finds_a_spelling_between_the_sampled_times(user, is_optional):
    topic = f"fields_respelled_{is_optional:d}"
    values = [{} if is_optional and at % 20 == 0 else {"user_qty": 1} for at in range(8_000)]
    values[2_300:2_700] = [{"userQty": 1}] * 400
    user.fill(topic, values)
    for _ in range(2):
        message = user.provoke("missing_field", f"SELECT sum(user_qty) FROM {topic}")
        assert "400 of 8,000" in message
    assert user.query(f"SELECT sum({read_advice(message)}) FROM {topic}") == [(sum(map(len, values)),)]


def test_mixed_types_ends_with_either_cast(user):
    user.fill("fields_mixed", [{"status": status} for status in (200, 99, "timeout", "reset") * 10])
    assert len(user.query("SELECT status FROM fields_mixed")) == 40
    message = user.provoke("mixed_types", "SELECT max(status) FROM fields_mixed")
    as_text, as_numbers = re.findall(r"write (.+?\))\.", message)
    assert user.query(f"SELECT max({as_text}), max({as_numbers}) FROM fields_mixed") == [("timeout", 200)]


def test_missing_field_of_an_undeclared_name_ends_with_both_spellings(user):
    user.fill("fields_spelled", [{"item_count": 1}, {"itemCount": 2}] * 10)
    message = user.provoke("missing_field", "SELECT sum(item_count) FROM fields_spelled")
    assert user.query(f"SELECT sum({read_advice(message)}) FROM fields_spelled") == [(30,)]


def test_hidden_field_ends_with_the_qualified_name(user):
    user.fill("fields_hidden", [{"net": 4, "price": 1}, {"net": 1, "price": 9}])
    statement = "SELECT net * 2 AS price FROM fields_hidden WHERE {} > 5"
    message = user.provoke("hidden_field", statement.format("price"))
    name = re.search(r"write (\S+)\. ", message)[1]
    assert user.query(statement.format(name)) == [(2,)]


def test_ordinary_aliases_hide_no_field(user):
    user.fill("fields_aliased", [{"time": 1, "qty": 2, "page": "A"}, {"time": 2, "qty": 3, "page": "A"}])
    user.fill("fields_pages", [{"page": "A", "title": "Home"}])
    for text in (
        "SELECT sum(qty) AS qty FROM fields_aliased GROUP BY page HAVING sum(qty) > 0 ORDER BY qty",
        "SELECT sum(qty) AS qty, lower(page) AS page FROM fields_aliased GROUP BY page ORDER BY sum(qty)",
        "SELECT sum(qty), date_trunc('day', _ts) AS time FROM fields_aliased GROUP BY time ORDER BY time",
        "SELECT sum(qty) AS qty FROM fields_aliased JOIN fields_pages USING (page) GROUP BY title",
        'SELECT sum("source"."qty") AS "qty" FROM (SELECT a.qty AS "qty" FROM fields_aliased a) AS "source"',
        "SELECT qty FROM (SELECT page, sum(qty) qty FROM fields_aliased GROUP BY 1) JOIN fields_pages USING (page)",
    ):
        assert [row[0] for row in user.query(text)] == [5], text


def test_unchecked_spelling_ends_with_the_name_of_the_attribute(tmp_path):
    with timesplit.open(tmp_path) as database, patch.object(hidden_names, "find_any_path", side_effect=OSError("disk")):
        database.create_topic("t", schema={"Qty": "long"})
        database.insert("t", [{"Qty": 2}])
        with pytest.raises(UnreliableResultError) as raised:
            database.sql("SELECT sum(qty) FROM t")
        assert raised.value.code == "unchecked_spelling"
        name = read_advice(str(raised.value))
        assert database.sql(f"SELECT sum({name}) AS n FROM t").to_pylist() == [{"n": 2}]


def test_the_length_of_aggregated_json_is_rejected_in_the_dialect_duckdb(user):
    user.fill("fields_names", [{"name": "a"}, {"name": "b"}], schema={"name": "string"})
    with user.postgres.transaction():
        user.postgres.execute("SET LOCAL postgres_dialect = duckdb")
        with pytest.raises(psycopg.Error, match="JSON text"):
            user.query("SELECT length(jsonb_agg(name)) FROM fields_names")
        raise psycopg.Rollback


def test_switched_envelope_ends_when_an_attribute_and_a_field_read_both_paths(user):
    wrapped = {"schema": {"type": "struct", "fields": [{"field": "n", "type": "int64"}]}, "payload": {"n": 2}}
    user.fill("fields_wrapped", [wrapped] * 10 + [{"n": 1}] * 10, schema={"n": "long"})
    user.provoke("switched_envelope", "SELECT sum(payload.n) FROM fields_wrapped")
    assert user.query("SELECT sum(coalesce(n, payload.n)) FROM fields_wrapped") == [(30,)]
