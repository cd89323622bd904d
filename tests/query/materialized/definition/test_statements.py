"""The syntax of CREATE and DROP MATERIALIZED VIEW."""

import pytest

from query.materialized.definition.statements import CreateView, DropView, parse_view_statement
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
        "DROP MATERIALIZED VIEW v CASCADE",
        "REFRESH MATERIALIZED VIEW v",
    ):
        with pytest.raises(InvalidQueryError):
            parse_view_statement(text)
