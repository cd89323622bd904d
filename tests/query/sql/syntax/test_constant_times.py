"""A time that the node folds is the one that DuckDB computes in the session's zone."""

import random
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import duckdb
import pytest

from query.sql.pushdown.time_zones import find_disputed_years
from query.sql.syntax.constant_times import StatementInputs, fold_days, fold_interval_us, fold_timestamp_us
from query.sql.syntax.expressions import make_string
from query.sql.syntax.time_macros import TIME_MACROS
from tests.query.sql.pushdown.test_time_pruning import parse_expression
from tests.support.duckdb_engine import Duck

DAYS = ("2023-03-26", "2023-10-29", "2023-11-05", "2023-04-01", "2023-09-30", "2024-01-31", "2024-02-29")
"""The days of clock changes in the zones below, and the ends of months."""
INTERVALS = ("-1 day", "1 day", "-24 hour", "-90 minute", "-1 week", "-1 month", "13 months", "1 year", "2d", "-1.5s")
UNITS = ("second", "minute", "hour", "day", "week", "month", "quarter", "year")


def make_expression(rng: random.Random) -> str:
    time = datetime.fromisoformat(rng.choice(DAYS)) + timedelta(minutes=rng.randrange(-1_500, 3_000), seconds=1.5)
    expression = rng.choice((f"TIMESTAMPTZ '{time}Z'", f"TIMESTAMP '{time}'", f"DATE '{time.date()}'"))
    for _ in range(rng.randrange(1, 4)):
        forms = (
            f"({expression} {rng.choice('+-')} INTERVAL '{rng.choice(INTERVALS)}')",
            f"date_trunc('{rng.choice(UNITS)}', {expression})",
            f"CAST({expression} AS {rng.choice(('date', 'timestamp', 'timestamptz'))})",
        )
        expression = rng.choice(forms)
    return expression


@pytest.mark.parametrize("count", [100, pytest.param(3_000, marks=pytest.mark.evidence)])
@pytest.mark.parametrize("name", ["UTC", "Europe/Berlin", "America/Havana", "Australia/Lord_Howe"])
def test_shifts_truncations_and_casts_have_the_values_of_duckdb(name, count):
    rng, zone = random.Random(name), UTC if name == "UTC" else ZoneInfo(name)
    inputs = StatementInputs(0, zone=zone, disputed_years=find_disputed_years(zone, Duck()))
    expressions = [make_expression(rng) for _ in range(count)]
    folded = {text: fold_timestamp_us(parse_expression(text), inputs) for text in expressions}
    folded = {text: us for text, us in folded.items() if us is not None}
    with duckdb.connect() as database:
        database.execute(f"SET TimeZone = '{name}'; {'; '.join(TIME_MACROS)}")
        # A pass makes the same replacement.
        items = [
            f"epoch_us(({text})::TIMESTAMPTZ)".replace("date_trunc('hour'", "local_hour('hour'") for text in folded
        ]
        row = database.execute(f"SELECT {', '.join(items)}").fetchone()
    assert folded == dict(zip(folded, row, strict=True))
    assert len(folded) > count // 2


def test_days_across_the_day_that_a_zone_skipped_are_left_to_duckdb():
    inputs = StatementInputs(0, zone=ZoneInfo("Pacific/Apia"))
    for text in ("'2011-12-31 00:00Z' - INTERVAL '1 week'", "'2011-12-29 00:00Z' + INTERVAL '3 days'"):
        assert fold_timestamp_us(parse_expression(f"TIMESTAMPTZ {text}"), inputs) is None
        assert fold_timestamp_us(parse_expression(f"TIMESTAMPTZ {text.replace('2011', '2012')}"), inputs) is not None


def test_the_widths_that_grafana_writes_have_the_lengths_of_duckdb():
    texts = [f"{ms / 1_000:.3f}s" for ms in (*range(1, 2_000), 86_400_000, 31_536_000_000)]
    texts += ["1.5s", "200ms", "30s", "5m", "2h", "1d", "1w", "1.25 seconds", "15 min", "2mins", "1.5 secs", "3 hrs"]
    with duckdb.connect() as database:
        lengths = database.execute(
            "SELECT text, epoch_us(text::INTERVAL) FROM unnest(?) AS t(text)", [texts]
        ).fetchall()
    assert {text: fold_interval_us(make_string(text)) for text in texts} == dict(lengths)


def test_seconds_never_become_days_and_other_fractions_are_left_to_duckdb():
    assert fold_days(make_string("86400.000s")) is None
    assert [fold_interval_us(make_string(text)) for text in ("1.5h", "0.0001s", "-1s", "1y")] == [None] * 4
