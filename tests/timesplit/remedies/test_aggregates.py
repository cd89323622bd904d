"""`aggregate` agrees with SQL, and names SQL's functions when it has too many values."""

import re
from datetime import UTC, datetime

import numpy as np
import pytest

import timesplit
from timesplit import Record

from .user import T0

pytestmark = pytest.mark.clients

DAY_MS = 86_400_000


def test_the_functions_that_the_limit_of_values_names_give_the_result(tmp_path, monkeypatch):
    monkeypatch.setattr("store.aggregation.value_buffer.VALUES_MAX", 100)
    times = np.random.default_rng(0).lognormal(3, 1, 500).tolist()
    with timesplit.open(tmp_path / "data") as database:
        database.create_topic("t", schema={"ms": "double", "order": "long"})
        database.insert("t", [Record(value={"ms": ms, "order": at % 40}, timestamp=T0) for at, ms in enumerate(times)])
        with pytest.raises(timesplit.errors.QueryTooLargeError) as raised:
            database.aggregate("t", "p99(ms),distinct(order)")
        calls = re.findall("`(.+?)`", str(raised.value))
        (row,) = database.sql(f"SELECT {', '.join(calls)} FROM t").to_pylist()
    quantile, count, estimated_quantile, estimated_count = row.values()
    assert (quantile, count) == (pytest.approx(np.quantile(times, 0.99)), 40)
    assert (estimated_quantile, estimated_count) == pytest.approx((quantile, count), rel=0.3)


def test_weeks_equal_those_of_time_bucket_with_and_without_a_zone(user):
    user.database.create_topic("aggregate_weeks")
    user.database.insert("aggregate_weeks", [Record(value={}, timestamp=T0 - day * DAY_MS) for day in range(80)])
    for every, days in (("1w", 7), ("7d", 7), ("2w", 14), ("4w", 28), ("5w", 35)):
        window = f"epoch_ms(time_bucket(INTERVAL '{days} days', _ts))"
        expected = user.query(f"SELECT {window}, count(*) FROM aggregate_weeks GROUP BY 1 ORDER BY 1")
        for zone in (None, "UTC"):
            rows = user.database.aggregate("aggregate_weeks", every=every, tz=zone).to_pylist()
            assert {datetime.fromtimestamp(row["window_start"] / 1_000, UTC).weekday() for row in rows} == {0}
            assert [(row["window_start"], row["count"]) for row in rows] == expected
