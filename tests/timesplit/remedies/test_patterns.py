"""An expression means the same in MATCH_RECOGNIZE as outside it, or fails with a remedy that works."""

import re

import psycopg
import pytest

from tests.support.polling import wait_until

pytestmark = pytest.mark.clients

CENTS = [100, 110, 50, 200, 220, 221, 0, 7, None]


def match(condition: str = "true", measure: str = "cents") -> str:
    clause = f"ORDER BY _ts MEASURES LAST(_ts) AS _ts, {measure} AS found PATTERN (a) DEFINE a AS {condition}"
    return f"SELECT found FROM pattern_prices MATCH_RECOGNIZE ({clause}) ORDER BY _ts"


@pytest.fixture(scope="module")
def shopper(user):
    values = [{"cents": cents, "price": at + 0.5, "tags": ["a"] * at} for at, cents in enumerate(CENTS)]
    user.fill("pattern_prices", values, schema={"cents": "long", "price": "double", "tags": "json"})
    user.postgres.execute("SET postgres_dialect = postgresql")
    yield user
    user.postgres.execute("RESET postgres_dialect")


def test_null_comparison_ends_with_is_null(shopper):
    assert "`is null`" in shopper.provoke("null_comparison", match("cents = null"))
    assert shopper.query(match("cents is null", "price")) == [(8.5,)]


def test_a_rise_of_exactly_ten_percent_matches(shopper):
    assert shopper.query(match("cents > 7 AND cents >= PREV(cents) * 1.1")) == [(110,), (200,), (220,)]


def test_aggregates_of_decimals_are_exact_and_become_doubles(shopper):
    clause = (
        "ORDER BY _ts MEASURES sum(0.1 + cents * 0) AS s, avg(cents * 1.1) AS m, max(cents * 1.1) AS h PATTERN (a{3})"
    )
    statement = f"SELECT * FROM pattern_prices MATCH_RECOGNIZE ({clause} DEFINE a AS cents > 7.5) LIMIT 1"
    assert shopper.query(statement) == [(0.3, 286 / 3, 121.0)]


@pytest.mark.parametrize(
    ("measure", "advice", "corrected"),
    [
        ("cents / 2", "CAST(a AS DOUBLE PRECISION) / b", "CAST(cents AS DOUBLE PRECISION) / 2"),
        ("cents / -2", "trunc()", "trunc(CAST(cents AS DOUBLE PRECISION) / -2)"),
        ("round(price)", "round(value, 0)", "round(price, 0)"),
        ("concat(cents > 100)", "CAST(value AS VARCHAR)", "concat(CAST(cents > 100 AS VARCHAR))"),
        ("price / cents", "nullif(divisor, 0)", "price / nullif(cents, 0)"),
        ("cents * 9223372036854775807", "CAST(value AS DOUBLE)", "CAST(cents AS DOUBLE) * 9223372036854775807"),
        ("len(tags)", "json_array_length(value)", "json_array_length(tags)"),
    ],
)
def test_the_remedy_gives_the_result_that_it_has_outside_the_pattern(shopper, measure, advice, corrected):
    with pytest.raises(psycopg.Error, match=re.escape(advice)):
        shopper.query(match(measure=measure))
    assert shopper.query(match(measure=corrected)) == shopper.query(
        f"SELECT {corrected} FROM pattern_prices ORDER BY _ts"
    )


@pytest.mark.parametrize("measure", ["price || 'x'", "CAST(price AS TEXT)", "substring('abc', -1)", "cents / 1.1"])
def test_only_the_dialect_postgresql_rejects_what_it_would_compute_differently(shopper, measure):
    with pytest.raises(psycopg.Error, match="dialect postgresql"):
        shopper.query(match(measure=measure))
    outside = shopper.database.sql(f"SELECT {measure} AS found FROM pattern_prices ORDER BY _ts")
    assert shopper.database.sql(match(measure=measure)).to_pylist() == outside.to_pylist()


def test_a_view_computes_with_decimals_and_is_not_blocked_by_a_zero(shopper):
    shopper.database.sql(
        "CREATE MATERIALIZED VIEW pattern_rises AS SELECT * FROM pattern_prices MATCH_RECOGNIZE (ORDER BY _ts"
        " MEASURES LAST(_ts) AS _ts, a.cents * 1.1 AS bound, b.cents / a.cents AS ratio AFTER MATCH SKIP TO NEXT ROW"
        " PATTERN (a b) WITHIN INTERVAL 1 second DEFINE b AS b.cents >= a.cents * 1.1)"
    )
    statement = "SELECT bound, ratio FROM pattern_rises ORDER BY _ts"
    wait_until(lambda: len(shopper.query(statement)) == 4)
    assert shopper.query(statement) == [(110.0, 1.1), (55.0, 4.0), (220.0, 1.1), (0.0, None)]


def test_a_division_by_zero_has_the_sqlstate_that_it_has_outside_a_pattern(user):
    user.fill("zero_divisors", [{"x": 0.0}], schema={"x": "double"})
    clause = "MATCH_RECOGNIZE (ORDER BY _ts MEASURES 1 / A.x AS y PATTERN (A) DEFINE A AS true)"
    with pytest.raises(psycopg.errors.DivisionByZero):
        user.query(f"SELECT * FROM zero_divisors {clause}")
