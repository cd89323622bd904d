"""Start position: an app that starts mid-history emits the same rows from then on as one that read everything."""

import random
from datetime import UTC, datetime, timedelta, timezone
from pathlib import Path

import faust
import pytest

import cep
from cep.dsl.explain import explain_app
from cep.dsl.start_position import to_timestamp_ms
from cep.engine.graph import Graph
from cep.model.events import NEVER_MS
from cep.runtime.runner import get_merge_outputs
from cep.testing import replay
from tests.support.tiers import sampled

NOW_MS = 1_767_225_600_000  # 2026-01-01


def new_app(start: object = None) -> faust.App:
    app = faust.App("started", broker="kafka://127.0.0.1:1")
    trades = cep.merge(app, "trades", "quotes", start=start)
    by_symbol = trades.only("trades").group_by("symbol")
    minutes = by_symbol.tumbling("60s").agg(cep.count(), cep.ohlc("price")).final()
    minutes.to("minutes")
    minutes.group_by("symbol").hopping("5m", every="2m").agg(cep.stddev("close(price)")).final().to("spread")
    by_symbol.interval_join(trades.only("quotes"), before="9s", after="3s", how="left").to("joined")
    by_symbol.session("7s").agg(cep.count()).final().to("sessions")
    by_symbol.running(total=cep.sum("price")).to("totals")
    return app


@pytest.mark.parametrize("seed", sampled(range(5), quick_count=2))
def test_rows_after_since_equal_those_of_an_app_that_read_everything(seed: int) -> None:
    rng = random.Random(seed)
    events = {
        topic: [(rng.randrange(900_000), {"symbol": rng.choice("AB"), "price": rng.random()}) for _ in range(300)]
        for topic in ("trades", "quotes")
    }
    since_ms = rng.randrange(900_000)
    baseline = replay(new_app(), events)
    found = replay(new_app(cep.backfill(since=since_ms)), events, shuffle=seed)
    assert all(baseline.values())
    assert found == {name: [row for row in rows if row.timestamp_ms >= since_ms] for name, rows in baseline.items()}


def test_an_app_reads_as_far_back_as_its_operators_need() -> None:
    ((_, outputs, *_),) = get_merge_outputs(new_app())
    reads = {sink: Graph([node]).find_input_start_ms(1_000_000) for node, sink in outputs}
    assert reads == {
        "topic minutes": 1_000_000 - 60_000,
        "topic spread": 1_000_000 - 360_000,
        "topic joined": 1_000_000 - 12_000,
        "topic sessions": NEVER_MS,
        "topic totals": NEVER_MS,
    }
    assert Graph([node for node, _ in outputs[:3]]).find_input_start_ms(1_000_000) == 1_000_000 - 360_000
    assert Graph([]).find_input_start_ms(1_000_000) == 1_000_000


def test_the_explained_plan_shows_where_reading_starts(tmp_path: Path) -> None:
    app = faust.App("told", broker="kafka://127.0.0.1:1")
    trades = cep.merge(app, "trades", start=cep.backfill(since="2026-01-01"))
    trades.tumbling("1h").agg(cep.count()).final().to("hours")
    fragment = "results from 2026-01-01 00:00:00.000+00:00, reads input from 2025-12-31 23:00:00.000+00:00"
    assert fragment in explain_app(get_merge_outputs(app))


@pytest.mark.parametrize(
    "timestamp",
    [
        "2026-01-01",
        "2026-01-01T00:00:00Z",
        "now",
        "1767225600000",
        NOW_MS,
        datetime(2026, 1, 1),  # noqa: DTZ001 - without a zone it is UTC
        datetime(2026, 1, 1, 1, tzinfo=timezone(timedelta(hours=1))),
    ],
)
def test_since_accepts_the_time_formats_of_the_http_api_and_datetimes(timestamp: object) -> None:
    assert to_timestamp_ms(timestamp, "since", NOW_MS) == NOW_MS


@pytest.mark.parametrize(
    ("since", "fragment"),
    [
        ("yesterday", "since: 'yesterday'.*RFC 3339, epoch milliseconds.*now-15m"),
        ("7d", "mean now-7d"),
        (1_767_225_600, "looks like seconds"),
        (1.5, "since=1.5 is not a time"),
        (True, "since=True is not a time"),
        (datetime.now(UTC) + timedelta(days=1), "in the future"),
        ("9999-01-01", "in the future"),
    ],
)
def test_an_invalid_or_future_since_is_rejected_when_the_app_is_built(since: object, fragment: str) -> None:
    with pytest.raises(cep.PlanError, match=fragment):
        cep.backfill(since=since)


def test_passing_a_time_as_start_suggests_backfill() -> None:
    with pytest.raises(cep.PlanError, match=r"start=cep.backfill\(since='2026-01-01'\)"):
        new_app("2026-01-01")
