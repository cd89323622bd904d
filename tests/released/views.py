"""The part `views`: materialized views of each kind, with open windows, and a model that computes their rows.

A trade is a function of its number, so the expected rows are computed instead of stored. The archives depend on these
functions and constants. All timestamps are in the past and nothing expires, so the date does not matter.
"""

import json
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import NamedTuple
from zoneinfo import ZoneInfo

from tests.support.polling import wait_until
from tests.support.remote_processes import call
from tests.support.server_process import NodeProcess

from .clients import execute, insert, open_reader, query, read_partition
from .contents import seal
from .samples import ReleasedCode, write_archive

MINUTE_MS, HOUR_MS, DAY_MS = 60_000, 3_600_000, 86_400_000
BERLIN = ZoneInfo("Europe/Berlin")
BEGIN_MS, STEP_MS = int(datetime(2025, 3, 28, 0, 5, tzinfo=UTC).timestamp() * 1000), 50 * MINUTE_MS
# The stored trades end on the day on which Berlin's clocks change, and the later ones in the next month.
SEALED_COUNT, STORED_COUNT, FINAL_COUNT = 60, 66, 140
# The lookup table has no row for the last symbol.
SYMBOLS, SECTORS = ("ACME", "INIT", "Ünï"), {"ACME": "tools", "INIT": "software"}
FOUR_HOURS = "INTERVAL 4 hours"
# The watermark must wait for both partitions, however slowly they are written.
NEVER_IDLE = {"idle.ms": str(DAY_MS)}

Row = tuple[object, ...]
"""A record's timestamp, followed by the members of its value that are not times."""


class Trade(NamedTuple):
    number: int
    timestamp_ms: int
    symbol: str
    price: float
    qty: int


Window = tuple[int, int]
WindowFinder = Callable[[int], list[Window]]
"""Returns the timestamp of the rows, and the end, of each window that contains a time."""
Model = Callable[[list[Trade], int], list[Row]]
"""Returns a view's rows, given the trades and the source's watermark."""


class View(NamedTuple):
    name: str
    min_format: int
    select: str
    model: Model
    options: str = ""


def list_trades(first: int, end: int) -> list[Trade]:
    """Return the trades with these numbers. Every seventh is there twice."""
    trades = []
    for number in range(first, end):
        trade = Trade(number, BEGIN_MS + number * STEP_MS, SYMBOLS[number % 3], 100 - number % 17 / 4, number % 11 + 1)
        trades += [trade, trade] if number % 7 == 0 else [trade]
    return trades


def _find_fixed(time_ms: int, *, slide_ms: int, size_ms: int) -> list[Window]:
    first_ms = time_ms - time_ms % slide_ms
    return [(row_ms, row_ms + slide_ms) for row_ms in range(first_ms, first_ms + size_ms, slide_ms)]


def _find_local_day(time_ms: int, *, hour: int = 0) -> list[Window]:
    # Arithmetic on a datetime is in local time.
    day = datetime.fromtimestamp(time_ms / 1000, BERLIN) - timedelta(hours=hour)
    start = day.replace(hour=hour, minute=0)
    return [(int(start.timestamp() * 1000), int((start + timedelta(days=1)).timestamp() * 1000))]


def _find_month(time_ms: int) -> list[Window]:
    start = datetime.fromtimestamp(time_ms / 1000, UTC).replace(day=1, hour=0, minute=0)
    return [(int(start.timestamp() * 1000), int(start.replace(month=start.month + 1).timestamp() * 1000))]


_find_four_hours = partial(_find_fixed, slide_ms=4 * HOUR_MS, size_ms=4 * HOUR_MS)
_find_hopping = partial(_find_fixed, slide_ms=4 * HOUR_MS, size_ms=12 * HOUR_MS)
_find_day = partial(_find_fixed, slide_ms=DAY_MS, size_ms=DAY_MS)


def _model_windows(find: WindowFinder, aggregate: Callable[[list[Trade]], Iterable[Row]], delay_ms: int = 0) -> Model:
    def compute(trades: list[Trade], watermark_ms: int) -> list[Row]:
        closed: defaultdict[int, list[Trade]] = defaultdict(list)
        for trade in trades:
            for row_ms, end_ms in find(trade.timestamp_ms):
                if end_ms + delay_ms <= watermark_ms:
                    closed[row_ms].append(trade)
        return [(row_ms, *row) for row_ms, members in closed.items() for row in aggregate(members)]

    return compute


def _model_rows(project: Callable[[Trade], Iterable[Row]], *, is_distinct: bool = False) -> Model:
    def compute(trades: list[Trade], watermark_ms: int) -> list[Row]:
        closed = [trade for trade in trades if trade.timestamp_ms < watermark_ms]
        return [
            (trade.timestamp_ms, *row) for trade in (set(closed) if is_distinct else closed) for row in project(trade)
        ]

    return compute


def _model_drops(trades: list[Trade], watermark_ms: int) -> list[Row]:
    previous_prices: dict[str, float] = {}
    rows: list[Row] = []
    for trade in trades:
        if trade.timestamp_ms < watermark_ms and trade.price < previous_prices.get(trade.symbol, 0):
            rows.append((trade.timestamp_ms, trade.symbol, trade.price))
        previous_prices[trade.symbol] = trade.price
    return rows


def _sum_qty(trades: list[Trade]) -> list[Row]:
    return [(sum(trade.qty for trade in trades),)]


def _sum_by(trades: list[Trade], key: Callable[[Trade], str | None] = lambda trade: trade.symbol) -> list[Row]:
    volumes: Counter[str | None] = Counter()
    for trade in trades:
        volumes[key(trade)] += trade.qty
    return list(volumes.items())


def _compute_candles(trades: list[Trade]) -> list[Row]:
    return [
        (symbol, max(trade.price for trade in trades if trade.symbol == symbol), volume)
        for symbol, volume in _sum_by(trades)
    ]


def _find_most_traded(trades: list[Trade]) -> list[Row]:
    return sorted(_sum_by(trades), key=lambda row: (-row[1], row[0]))[:2]


def _find_dearest(trades: list[Trade]) -> list[Row]:
    highest_price = max(trade.price for trade in trades)
    return [(trade.number,) for trade in trades if trade.price == highest_price]


def _join_sector(trade: Trade) -> list[Row]:
    return [(SECTORS[trade.symbol],)] if trade.symbol in SECTORS else []


SECTOR_OF_EACH = 'SELECT t._ts, c.sector FROM trades t JOIN "companies.__latest" c USING (symbol)'
VIEWS = [
    View(
        "large",
        8,
        "SELECT _ts, _key, price * qty AS amount FROM trades WHERE qty > 3",
        _model_rows(lambda trade: [(trade.price * trade.qty,)] if trade.qty > 3 else []),
    ),
    View(
        "sides",
        8,
        "SELECT _ts, unnest([qty, -qty]) AS change FROM trades",
        _model_rows(lambda trade: [(trade.qty,), (-trade.qty,)]),
    ),
    View(
        "distinct_trades",
        8,
        "SELECT DISTINCT ON (_ts, symbol) _ts, symbol, qty FROM trades",
        _model_rows(lambda trade: [(trade.symbol, trade.qty)], is_distinct=True),
    ),
    View(
        "drops",
        8,
        "SELECT * FROM trades MATCH_RECOGNIZE (PARTITION BY symbol ORDER BY _ts"
        " MEASURES LAST(_ts) AS _ts, b.price AS price AFTER MATCH SKIP TO NEXT ROW"
        " PATTERN (a b) WITHIN INTERVAL 3 hours DEFINE b AS b.price < a.price)",
        _model_drops,
    ),
    View(
        "candles",
        8,
        f"SELECT time_bucket({FOUR_HOURS}, _ts) AS began, symbol, max(price) AS high, sum(qty) AS volume"
        " FROM trades GROUP BY began, symbol",
        _model_windows(_find_four_hours, _compute_candles),
    ),
    View(
        "daily_candles",
        8,
        "SELECT time_bucket(INTERVAL 1 day, _ts) AS began, symbol, max(high) AS high, sum(volume) AS volume"
        " FROM candles GROUP BY time_bucket(INTERVAL 1 day, _ts), symbol",
        _model_windows(_find_day, _compute_candles),
    ),
    View(
        "delayed",
        8,
        f"SELECT time_bucket({FOUR_HOURS}, _ts) AS began, sum(qty) AS volume FROM trades GROUP BY began",
        _model_windows(_find_four_hours, _sum_qty, delay_ms=5 * HOUR_MS),
        f"'delay.ms' = '{5 * HOUR_MS}'",
    ),
    View(
        "months",
        8,
        "SELECT date_trunc('month', _ts) AS began, sum(qty) AS volume FROM trades GROUP BY began",
        _model_windows(_find_month, _sum_qty),
    ),
    View(
        "local_days",
        9,
        "SELECT time_bucket(INTERVAL 1 day, _ts, 'Europe/Berlin') AS began, sum(qty) AS volume"
        " FROM trades GROUP BY began",
        _model_windows(_find_local_day, _sum_qty),
    ),
    View(
        "shifts",
        10,
        "SELECT time_bucket(INTERVAL 1 day, _ts AT TIME ZONE 'Europe/Berlin', INTERVAL 6 hours)"
        " AT TIME ZONE 'Europe/Berlin' AS began, sum(qty) AS volume FROM trades GROUP BY began",
        _model_windows(partial(_find_local_day, hour=6), _sum_qty),
    ),
    View(
        "postgres_days",
        9,
        "/* postgres_dialect=postgresql TimeZone=Europe/Berlin */"
        " SELECT date_trunc('day', _ts) AS began, max(number) / 2 AS half FROM trades GROUP BY 1",
        _model_windows(_find_local_day, lambda trades: [(trades[-1].number // 2,)]),
    ),
    View(
        "sector_volumes",
        9,
        f"SELECT time_bucket({FOUR_HOURS}, t._ts) AS began, c.sector, sum(t.qty) AS volume"
        ' FROM trades t LEFT JOIN "companies.__latest" c USING (symbol) GROUP BY ALL',
        _model_windows(_find_four_hours, partial(_sum_by, key=lambda trade: SECTORS.get(trade.symbol))),
    ),
    View("waiting", 10, SECTOR_OF_EACH, _model_rows(_join_sector), "'lookup.wait' = 'true'"),
    View("not_waiting", 10, SECTOR_OF_EACH, _model_rows(_join_sector), "'lookup.wait' = 'false'"),
    # The schema lacks `fee`, so the statement declares it as a guessed attribute.
    View("fees", 10, "SELECT _ts, fee FROM trades", _model_rows(lambda trade: [(trade.number % 5,)])),
    View(
        "ordered",
        11,
        'SELECT t._ts, o.client FROM trades t JOIN "orders.__latest" o USING (number)',
        _model_rows(lambda trade: [(f"client {trade.number}",)]),
        "'lookup.wait' = 'watermark'",
    ),
    View(
        "tumbling",
        11,
        f"SELECT window_start, window_end, sum(qty) AS volume FROM tumble(trades, _ts, {FOUR_HOURS}) GROUP BY ALL",
        _model_windows(_find_four_hours, _sum_qty),
    ),
    View(
        "hopping",
        11,
        "SELECT window_start, window_end, symbol, sum(qty) AS volume"
        f" FROM hop(trades, _ts, {FOUR_HOURS}, INTERVAL 12 hours) GROUP BY ALL",
        _model_windows(_find_hopping, _sum_by),
    ),
    View(
        "most_traded",
        11,
        f"SELECT window_start, symbol, sum(qty) AS volume FROM tumble(trades, _ts, {FOUR_HOURS}) GROUP BY ALL"
        " QUALIFY row_number() OVER (PARTITION BY window_start ORDER BY volume DESC, symbol) <= 2",
        _model_windows(_find_four_hours, _find_most_traded),
    ),
    View(
        "dearest",
        11,
        f"SELECT window_start, number FROM tumble(trades, _ts, {FOUR_HOURS})"
        " QUALIFY rank() OVER (PARTITION BY window_start ORDER BY price DESC) = 1",
        _model_windows(_find_four_hours, _find_dearest),
    ),
]
TIME_COLUMNS = {"_ts", "began", "window_start", "window_end"}
# A view with a source of its own, because the others would count or process a late event too.
HOURLY = "SELECT time_bucket(INTERVAL 1 hour, _ts) AS began, sum(n) AS n FROM readings GROUP BY began"
FIRST_HOUR_MS = BEGIN_MS - BEGIN_MS % HOUR_MS


def write_views(code: ReleasedCode, folder: Path) -> None:
    views = list_views(code.data_format)
    node = code.create_node(folder / "data").start()
    try:
        _create_sources(node)
        insert_trades(node, 0, SEALED_COUNT)
        for view in views:
            options = f"WITH ({view.options})" if view.options else ""
            execute(node, f"CREATE MATERIALIZED VIEW {view.name} {options} AS {view.select}")
        check_views(node, views, SEALED_COUNT)
        seal(node, "trades")
        insert_trades(node, SEALED_COUNT, STORED_COUNT)
        check_views(node, views, STORED_COUNT)
        _write_view_with_missed_event(node)
        assert node.stop() == 0
    finally:
        node.kill()
    write_archive(code.commit, "views", [node.data])


def list_views(data_format: int) -> list[View]:
    return [view for view in VIEWS if view.min_format <= data_format]


def _create_sources(node: NodeProcess) -> None:
    schema = {"number": "long", "symbol": "string", "price": "double", "qty": "long"}
    call(node, "POST", "/topics", {"name": "trades", "partitions": 2, "schema": schema, "configs": NEVER_IDLE})
    call(node, "POST", "/topics", {"name": "orders", "schema": {"number": "long", "client": "string"}})
    table = {"schema": {"symbol": "string", "sector": "string"}, "configs": {"cleanup.policy": "compact"}}
    call(node, "POST", "/topics", {"name": "companies", **table})
    companies = [{"symbol": symbol, "sector": sector} for symbol, sector in SECTORS.items()]
    insert(node, "companies", ({"key": company["symbol"], "value": company} for company in companies))


def insert_trades(node: NodeProcess, first: int, end: int) -> None:
    """Insert trades, and only then their orders, for which a view has to wait."""
    trades, orders = [], []
    for number, timestamp_ms, symbol, price, qty in list_trades(first, end):
        value = {"number": number, "symbol": symbol, "price": price, "qty": qty, "fee": number % 5}
        trades.append({"timestamp": timestamp_ms, "partition": number % 2, "key": symbol, "value": value})
        order = {"number": number, "client": f"client {number}"}
        orders.append({"timestamp": timestamp_ms - MINUTE_MS, "key": str(number), "value": order})
    insert(node, "trades", trades)
    insert(node, "orders", orders)


def check_views(node: NodeProcess, views: list[View], count: int) -> None:
    """Assert that after `count` trades, a consumer gets each row of the model once from each view, and no other."""
    trades = list_trades(0, count)
    # The watermark is just before the last trade of the partition that is further behind.
    watermark_ms = BEGIN_MS + (count - 2) * STEP_MS - 1
    with open_reader(node) as reader:
        for view in views:
            expected = view.model(trades, watermark_ms)
            wait_for_rows(node, view.name, len(expected))
            rows = []
            for message in read_partition(reader, view.name):
                members = [value for name, value in json.loads(message.value()).items() if name not in TIME_COLUMNS]
                rows.append((message.timestamp()[1], *members))
            surplus, missing = Counter(rows) - Counter(expected), Counter(expected) - Counter(rows)
            assert (surplus, missing) == ({}, {}), f"{view.name} has {surplus} too many, and lacks {missing}"
    states = {name: state for name, *state in list_states(node)}
    assert {view.name: states[view.name] for view in views} == {view.name: ["running", 0] for view in views}


def wait_for_rows(node: NodeProcess, view: str, count: int) -> None:
    def has_rows() -> bool:
        ((_, end),) = call(node, "GET", f"/topics/{view}")["offsets"]
        return end >= count

    wait_until(has_rows, what=f"{count} rows of {view}", pause_s=0.1)


def list_states(node: NodeProcess) -> list[tuple]:
    return query(node, "SELECT name, state, missed_count FROM information_schema.materialized_views")


def _write_view_with_missed_event(node: NodeProcess) -> None:
    """Write the view `hourly`. Its first hour has the stored sum 1 and a missed 100, and its second hour is open."""
    call(node, "POST", "/topics", {"name": "readings", "schema": {"n": "long"}})
    execute(node, f"CREATE MATERIALIZED VIEW hourly AS {HOURLY}")
    insert_reading(node, hour=0, n=1)
    insert_reading(node, hour=1, n=2)
    wait_for_rows(node, "hourly", 1)
    insert_reading(node, hour=0, n=100)
    wait_until(lambda: ("hourly", "running", 1) in list_states(node), what="a missed event", pause_s=1)


def insert_reading(node: NodeProcess, *, hour: int, n: int) -> None:
    insert(node, "readings", [{"timestamp": FIRST_HOUR_MS + hour * HOUR_MS + 30 * MINUTE_MS, "value": {"n": n}}])
