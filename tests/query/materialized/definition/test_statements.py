"""The syntax of CREATE and DROP MATERIALIZED VIEW."""

from datetime import UTC
from zoneinfo import ZoneInfo

import pytest

from query.materialized.definition.statements import CreateView, DropView, parse_view_statement
from sharding.streams.deletion_marks import format_refresh
from store.errors import InvalidQueryError


def test_statements_may_have_comments_quotes_and_any_case():
    text = (
        """-- daily\ncreate or replace /* a */ Materialized view a."b-""c" with ('x' = 'it''s', y.ms=-1) as from t;"""
    )
    assert parse_view_statement(text) == CreateView(
        path=("a", 'b-"c'), settings={"x": "it's", "y.ms": "-1"}, query="from t", may_replace=True, may_exist=False
    )
    assert parse_view_statement("DROP MATERIALIZED VIEW IF EXISTS v;") == DropView(path=("v",), may_be_missing=True)


@pytest.mark.parametrize("text", ["", "SELECT 'CREATE MATERIALIZED VIEW'", "CREATE VIEW v AS FROM t", "DROP TABLE t"])
def test_other_statements_are_left_to_the_sql_service(text):
    assert parse_view_statement(text) is None


def test_malformed_statements_are_rejected():
    endings = ("", "v", "v AS", "a-b AS FROM t", "v WITH () AS FROM t", "v WITH (a = 1, a = 2) AS FROM t", "v WITH (a")
    for text in (
        *(f"CREATE MATERIALIZED VIEW {one}" for one in (*endings, "v AS FROM t" + " " * 20_000)),
        "DROP MATERIALIZED VIEW v CASCADE RESTRICT",
        "REFRESH MATERIALIZED VIEW v",
        "REFRESH MATERIALIZED VIEW v FROM '2026-01-06'",
        "REFRESH MATERIALIZED VIEW v FROM 1 TO 2",
        "REFRESH MATERIALIZED VIEW v FROM '2026-01-06' TO '2026-01-07' WITH DATA",
        "ALTER MATERIALIZED VIEW v RENAME TO w",
    ):
        with pytest.raises(InvalidQueryError):
            parse_view_statement(text)


@pytest.mark.parametrize("name", ["v", "from", "By-Hour", "a.b", "1h"])
def test_the_statement_of_a_warning_has_its_name_and_range_in_any_time_zone(name):
    statement = parse_view_statement(format_refresh(name, -1, 1_500))
    span = statement.to_range(ZoneInfo("Asia/Tokyo"))
    assert (statement.path, span.first_ms, span.end_ms) == ((name,), -1, 1_500)


def test_a_time_without_a_zone_is_local_and_may_have_a_type():
    statement = parse_view_statement("refresh materialized view v from date '1970-01-02' to '1970-01-03'::timestamp;")
    assert statement.to_range(UTC).first_ms == 86_400_000
    assert statement.to_range(ZoneInfo("Asia/Tokyo")).first_ms == 15 * 3_600_000


def test_a_refresh_without_a_valid_range_shows_the_form():
    with pytest.raises(InvalidQueryError, match="FROM '2026-01-06' TO"):
        parse_view_statement("REFRESH MATERIALIZED VIEW v")
    with pytest.raises(InvalidQueryError, match="'soon' is not a valid time"):
        parse_view_statement("REFRESH MATERIALIZED VIEW v FROM 'soon' TO '2026-01-07'").to_range(UTC)
