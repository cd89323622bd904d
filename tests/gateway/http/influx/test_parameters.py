"""Topic names, statements and credentials of InfluxDB requests."""

from base64 import b64encode

import pytest

from gateway.http.influx.parameters import parse_bucket, parse_create_database, parse_database, translate_credentials
from gateway.http.problems import HttpError


@pytest.mark.parametrize(("policy", "topic"), [("", "db"), ("autogen", "db"), ("default", "db"), ("week", "db.week")])
def test_both_apis_choose_the_same_topic_for_a_retention_policy(policy: str, topic: str) -> None:
    assert parse_database({"db": "db", "rp": policy}) == parse_bucket({"bucket": f"db/{policy}"}) == topic


@pytest.mark.parametrize("bucket", ["", "/week", "a/b/c", "..", "é", "x" * 250])
def test_a_name_that_no_topic_can_have_is_rejected(bucket: str) -> None:
    with pytest.raises(HttpError) as raised:
        parse_bucket({"bucket": bucket})
    assert raised.value.status == 400


@pytest.mark.parametrize(
    "statement", ['CREATE DATABASE "k6"', "create database k6;", " CREATE\tDATABASE IF NOT EXISTS k6 ;\n"]
)
def test_create_database_names_a_topic(statement: str) -> None:
    assert parse_create_database(statement) == "k6"


@pytest.mark.parametrize(
    ("statement", "advice"),
    [
        ("", "SQL"),
        ("SHOW MEASUREMENTS", "SQL"),
        ("CREATE USER a WITH PASSWORD 'secret'", "SQL"),
        ('CREATE DATABASE "open', "SQL"),
        ('CREATE DATABASE ""', "empty"),
        (r'CREATE DATABASE "a\"b"', "valid topic name"),
        ("CREATE DATABASE a WITH REPLICATION 3", "REPLICATION 1"),
        ("CREATE DATABASE a WITH DURATION 1d", "retention.ms"),
        ("CREATE DATABASE a; SET PASSWORD FOR a = 'secret'", "only a name"),
    ],
)
def test_other_statements_are_rejected_without_being_quoted(statement: str, advice: str) -> None:
    with pytest.raises(HttpError, match=advice) as raised:
        parse_create_database(statement)
    assert raised.value.status == 400
    assert "secret" not in raised.value.detail


def test_credentials_become_a_standard_header() -> None:
    basic = f"Basic {b64encode('zoë:a:b c'.encode()).decode()}"
    assert translate_credentials("Token zoë:a:b c".encode().decode("latin-1"), {}) == basic
    assert translate_credentials("Token other:user", {"u": "zoë", "p": "a:b c"}) == basic
    assert translate_credentials("token a.b.c", {}) == "Bearer a.b.c"
    assert [translate_credentials(one, {"u": "", "p": ""}) for one in ("", "Token", basic)] == [None] * 3
