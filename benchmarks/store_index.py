"""The store's decoding and time index, compared with in-memory DuckDB: `python -m benchmarks.store_index`.

Both use one thread and the same events (trades with 5 declared attributes), and their results must agree. Ratios are
ours over DuckDB's for events/s and DuckDB's over ours for query time, so higher is better everywhere. The index holds
decoded numbers and serves one kind of query, whereas DuckDB is a general engine, and the ratios reflect that.
"""

import argparse
import fcntl
import gc
import json
import statistics
import time
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import duckdb
import numpy as np
import pyarrow as pa

from store.decoding.attributes import AttributeDecoder
from store.index.time_index import TimeIndex
from store.model.blocks import Column
from store.model.events import Record, TimeRange
from store.model.schema import Schema
from store.records import batches
from tests.support.decoding import decode_values

SCHEMA = Schema.of(
    {"symbol": "string", "price": "double", "qty": "long", "side": "string", "sent": "timestamp"}, ["price", "qty"]
)
NAMES = ("price", "qty")
CHUNK = 1_000
LATE_MEAN_MS = 5_000
EVENTS_PER_MS = 20
SEED = 42


class Events(NamedTuple):
    """Events in arrival order, with offsets that start at 0."""

    ts: np.ndarray
    price: np.ndarray
    qty: np.ndarray


def main() -> None:
    options = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    options.add_argument("--events", type=int, default=1_000_000)
    options.add_argument("--lock", type=Path, help="lock this file, so that no other benchmark runs at the same time")
    args = options.parse_args()
    lock = args.lock.open("w") if args.lock else None
    if lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
    gc.freeze()
    measure_decoding()
    for late_share in (0.0, 0.01, 0.1):
        measure_index(make_events(args.events, late_share), late_share)


def measure_decoding() -> None:
    source = np.random.default_rng(SEED)
    values = [
        json.dumps({
            "symbol": f"SYM{int(symbol)}", "price": round(float(price), 2), "qty": int(qty), "side": "buy",
            "venue": "XNYS", "id": i, "sent": 1_700_000_000_000 + i,
        }).encode()
        for i, (symbol, price, qty) in enumerate(
            zip(source.zipf(1.5, 20 * CHUNK) % 1000, source.random(20 * CHUNK) * 500,
                source.integers(1, 999, 20 * CHUNK), strict=True)
        )
    ]  # fmt: skip
    chunks = [values[at : at + CHUNK] for at in range(0, len(values), CHUNK)]
    built = [
        batches.encode_batch([Record(i, i, b"key", value) for i, value in enumerate(c)], base_offset=0) for c in chunks
    ]
    decoder = AttributeDecoder(SCHEMA)
    found = best(lambda: [batches.locate_records(batch) for batch in built])
    report("batch -> positions (no JSON)", len(values), found, None)
    # First decode only the two numbers that the index aggregates, and then all five attributes.
    for attributes in (NAMES, tuple(SCHEMA.attributes)):
        decoder = AttributeDecoder(Schema.of({name: SCHEMA.attributes[name] for name in attributes}))
        ours = best(
            lambda decoder=decoder: [decode_values(decoder, batches.locate_records(batch).values()) for batch in built]
        )
        types = {"symbol": "VARCHAR", "price": "DOUBLE", "qty": "BIGINT", "side": "VARCHAR", "sent": "BIGINT"}
        structure = json.dumps({name: types[name] for name in attributes})
        connection = database()
        tables = [pa.table({"value": pa.array([value.decode() for value in chunk])}) for chunk in chunks]

        def theirs(
            tables: list[pa.Table] = tables,
            structure: str = structure,
            connection: duckdb.DuckDBPyConnection = connection,
        ) -> None:
            for chunk in tables:
                connection.register("chunk", chunk)
                connection.execute(f"SELECT unnest(from_json(value, '{structure}')) FROM chunk").fetchnumpy()

        report(f"batch -> {len(attributes)} attributes", len(values), ours, best(theirs))


def measure_index(events: Events, late_share: float) -> None:
    count = len(events.ts)
    offsets = np.arange(count)

    def insert() -> TimeIndex:
        index = TimeIndex(0, Schema.of({"price": "double", "qty": "long"}, NAMES))
        for at in range(0, count, CHUNK):
            rows = slice(at, at + CHUNK)
            columns = {"price": Column(events.price[rows]), "qty": Column(events.qty[rows])}
            index.insert(events.ts[rows], offsets[rows], columns)
        return index

    ours = best(insert, repeats=2)
    index = insert()
    connection = database()
    connection.execute("CREATE TABLE events (ts BIGINT, o BIGINT, price DOUBLE, qty BIGINT)")
    table = pa.table({"ts": events.ts, "o": offsets, "price": events.price, "qty": events.qty})
    sample = min(count, 100 * CHUNK)

    def insert_into_duckdb() -> None:
        for at in range(0, sample, CHUNK):
            connection.register("chunk", table.slice(at, CHUNK))
            connection.execute("INSERT INTO events SELECT * FROM chunk")

    # A sample is enough to time DuckDB's inserts. The rest is loaded in bulk and not timed.
    started = time.perf_counter()
    insert_into_duckdb()
    theirs = (time.perf_counter() - started) * count / sample
    rest = table.slice(sample)
    connection.register("rest", rest)
    connection.execute("INSERT INTO events SELECT * FROM rest")
    name = f"{late_share:.0%} late"
    report(f"insert, chunks of {CHUNK}, {name}", count, ours, theirs)
    snapshot = index.snapshot()
    source = np.random.default_rng(SEED)
    for share in (0.0001, 0.01, 0.5):
        width = max(1, int(share * (int(events.ts.max()) - int(events.ts.min()))))
        starts = source.integers(int(events.ts.min()), int(events.ts.max()) - width, 30).tolist()
        spans = [TimeRange(first_ms=first, end_ms=first + width) for first in starts]
        mine, index_s = timed(lambda span: query_index(snapshot, span), spans)
        other, duckdb_s = timed(lambda span: query_duckdb(connection, span), spans)
        for one, two in zip(mine, normalize_rows(other), strict=True):
            assert one[:2] == two[:2], f"{one} is not {two}"
            assert abs(one[2] - two[2]) <= 1e-9 * abs(two[2]), f"{one} is not {two}"
        print(
            f"{f'aggregate {share:.2%} of the time, {name}':44}{index_s * 1e6:10.0f} us"
            f"   DuckDB {duckdb_s * 1e6:8.0f} us"
            f"   x {duckdb_s / index_s:.1f}"
        )


def query_index(snapshot: object, span: TimeRange) -> tuple[int, int, float]:
    summary = snapshot.summary(span, NAMES)
    return summary.count, int(summary.attributes["qty"].total), summary.attributes["price"].total


def query_duckdb(connection: duckdb.DuckDBPyConnection, span: TimeRange) -> tuple[int, int, float]:
    columns = ", ".join(f"{f}({a})" for a in NAMES for f in ("count", "sum", "min", "max", "first", "last"))
    query = f"SELECT count(*), sum(qty), fsum(price), {columns} FROM events WHERE ts >= ? AND ts < ?"
    return connection.execute(query, [span.first_ms, span.end_ms]).fetchone()


def normalize_rows(rows: list[tuple[object, ...]]) -> list[tuple[int, int, float]]:
    return [(int(row[0]), int(row[1] or 0), float(row[2] or 0)) for row in rows]


def make_events(count: int, late_share: float) -> Events:
    source = np.random.default_rng(SEED)
    late = np.where(source.random(count) < late_share, source.exponential(LATE_MEAN_MS, count), 0).astype(np.int64)
    ts = 1_700_000_000_000 + np.arange(count) // EVENTS_PER_MS - late
    return Events(ts, source.random(count) * 500, source.integers(1, 1000, count))


def database() -> duckdb.DuckDBPyConnection:
    connection = duckdb.connect(":memory:")
    connection.execute("SET threads = 1")
    return connection


def timed(call: Callable[[TimeRange], object], spans: list[TimeRange]) -> tuple[list[object], float]:
    """Return the results of the calls and their median duration in seconds."""
    results: list[object] = []
    seconds: list[float] = []
    for span in spans:
        started = time.perf_counter()
        results.append(call(span))
        seconds.append(time.perf_counter() - started)
    return results, statistics.median(seconds)


def best(call: Callable[[], object], repeats: int = 3) -> float:
    seconds: list[float] = []
    for _ in range(repeats):
        started = time.perf_counter()
        call()
        seconds.append(time.perf_counter() - started)
    return min(seconds)


def report(name: str, count: int, ours: float, theirs: float | None) -> None:
    line = f"{name:44}{count / ours / 1e6:10.2f} M/s"
    print(line if theirs is None else f"{line}  DuckDB {count / theirs / 1e6:7.2f} M/s  x {theirs / ours:.1f}")


if __name__ == "__main__":
    main()
