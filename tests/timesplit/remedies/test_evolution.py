"""A changed Avro schema fails the queries that would misread its records, and ordinary evolution fails none."""

import json

import pytest

from tests.support.registry_fixtures import avro
from timesplit.errors import DataWarning

from .user import T0

pytestmark = [pytest.mark.clients, pytest.mark.filterwarnings("ignore::timesplit.errors.DataWarning")]

LATER = f"WHERE _ts >= epoch_ms({T0 + 1_000})"


def make_record(name="R", **fields):
    members = [{"name": field, **(kind if "type" in kind else {"type": kind})} for field, kind in fields.items()]
    return {"type": "record", "name": name, "fields": members}


def fill(user, topic, attributes, *versions):
    """Declare the attributes before any schema exists. Then write 20 records of each version, a second apart."""
    user.database.create_topic(topic, schema=attributes, partitions=1)
    for number, (schema, value) in enumerate(versions):
        registered = user.node.post_json(f"/subjects/{topic}-{number}/versions", {"schema": json.dumps(schema)})
        user.insert(topic, [avro(schema, value, registered["id"])] * 20, at_ms=T0 + 1_000 * number)


def test_evolved_field_is_corrected_by_its_command_and_spares_other_ranges(user):
    renamed = make_record(amount={"type": "long", "aliases": ["n"]})
    fill(user, "renamed", {"amount": "long"}, (make_record(n="long"), {"n": 1}), (renamed, {"amount": 2}))
    user.database.seal("renamed")
    assert user.query(f"SELECT sum(amount) FROM renamed {LATER}") == [(40,)]
    user.follow(user.provoke("evolved_field", "SELECT sum(amount) FROM renamed"))
    assert user.query("SELECT sum(amount) FROM renamed") == [(60,)]


def test_evolved_field_is_an_error_if_a_field_may_have_been_renamed_without_an_alias(user):
    versions = (make_record(n="long"), {"n": 1}), (make_record(amount="long"), {"amount": 2})
    fill(user, "unaliased", {"amount": "long"}, *versions)
    message = user.provoke("evolved_field", "SELECT sum(amount) FROM unaliased")
    assert "add `alias NAME` before `default`" in message
    user.follow(message.replace("default null", "alias n default null"))
    assert user.query("SELECT sum(amount) FROM unaliased") == [(60,)]


def test_an_added_optional_field_is_advice(user):
    extended = make_record(id="long", tip={"type": ["null", "long"], "default": None})
    fill(user, "extended", {"tip": "long"}, (make_record(id="long"), {"id": 1}), (extended, {"id": 1, "tip": 2}))
    assert user.query("SELECT sum(tip) FROM extended") == [(40,)]
    with pytest.warns(DataWarning, match="absent in schema"):
        assert user.database.sql("SELECT count(tip) AS n FROM extended", strict=True).to_pylist() == [{"n": 20}]


def test_evolved_field_is_an_error_if_an_added_field_would_be_null_instead_of_its_default(user):
    extended = make_record(id="long", qty={"type": "long", "default": 1})
    fill(user, "defaulted", {"qty": "long"}, (make_record(id="long"), {"id": 1}), (extended, {"id": 1, "qty": 2}))
    assert user.query(f"SELECT sum(qty) FROM defaulted {LATER}") == [(40,)]
    user.follow(user.provoke("evolved_field", "SELECT sum(qty) FROM defaulted"))
    assert user.query("SELECT sum(qty) FROM defaulted") == [(60,)]


def test_an_undeclared_field_has_its_default_in_older_records(user):
    extended = make_record(id="long", qty={"type": "long", "default": 1})
    fill(user, "undeclared", {"id": "long"}, (make_record(id="long"), {"id": 1}), (extended, {"id": 1, "qty": 2}))
    assert user.query("SELECT sum(qty) FROM undeclared") == [(60,)]


def test_evolved_type_is_corrected_by_its_command(user):
    versions = (make_record(city="bytes"), {"city": b"Rome"}), (make_record(city="string"), {"city": "Rome"})
    fill(user, "retyped", {"city": "string"}, *versions)
    statement = "SELECT city, count(*) FROM retyped {} GROUP BY city"
    assert user.query(statement.format(LATER)) == [("Rome", 20)]
    user.follow(user.provoke("evolved_type", statement.format("")))
    assert user.query(statement.format("")) == [("Rome", 40)]


def test_evolved_contents_ends_with_an_attribute_for_the_inner_field(user):
    old = make_record(geo={"type": make_record("Geo", zip="long")})
    new = make_record(geo={"type": make_record("Geo", code={"type": "long", "aliases": ["zip"]})})
    fill(user, "contents", {"geo": "json"}, (old, {"geo": {"zip": 1}}), (new, {"geo": {"code": 2}}))
    assert len(user.query("SELECT * FROM contents")) == 40
    message = user.provoke("evolved_contents", "SELECT sum((geo->>'code')::BIGINT) FROM contents")
    assert "declare the inner field as an attribute" in message
    user.database.alter_topic("contents", schema={"code": "long from geo.code"})
    assert user.query("SELECT sum(code) FROM contents") == [(60,)]
