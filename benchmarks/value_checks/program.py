"""The program that the benchmark `value_checks` runs with each version. It uses only the public interface."""

import json
import random
import sys
import time

import pyarrow as pa

import timesplit

SCHEMA = {"symbol": "string", "price": "double", "qty": "long", "fee": "long"}
FIRST_MS = 1_760_000_000_000
BATCH_EVENTS = 5_000
UNDECLARED_EVENTS = 1_000
TURNS = 10
STATEMENTS = {
    "a sum of attributes": "SELECT sum(qty) AS qty FROM trades",
    "a sum of an optional attribute": "SELECT sum(fee) AS fee FROM trades",
    "the newest rows": "SELECT symbol, price FROM trades ORDER BY _ts DESC LIMIT 10",
    "a sum of an undeclared field": "SELECT sum(qty) AS qty FROM plain",
}


def make_trades(count: int) -> pa.Table:
    generator = random.Random(1)
    trades = [
        {
            "at": FIRST_MS + index,
            "symbol": f"S{generator.randrange(100):03}",
            "price": round(generator.uniform(10, 500), 2),
            "qty": generator.randrange(1_000),
            "fee": generator.randrange(10) if index % 5 else None,
        }
        for index in range(count)
    ]
    return pa.Table.from_pylist(trades)


def time_ingestion(database: timesplit.Database, trades: pa.Table) -> tuple[float, object]:
    """Return the microseconds for each event. The query waits until the live index has decoded all of them."""
    start_s = time.process_time()
    for first in range(0, len(trades), BATCH_EVENTS):
        database.insert("trades", trades.slice(first, BATCH_EVENTS), time="at")
    result = database.sql("SELECT count(*) AS events, sum(qty) AS qty FROM trades")
    return 1e6 * (time.process_time() - start_s) / len(trades), result.to_pylist()


def time_statement(database: timesplit.Database, statement: str, repeat_count: int) -> tuple[float, object]:
    """Return the microseconds for each run in the fastest turn."""
    result = database.sql(statement)
    turn_count = max(1, repeat_count // TURNS)
    turns_s: list[float] = []
    for _ in range(TURNS):
        start_s = time.process_time()
        for _ in range(turn_count):
            database.sql(statement)
        turns_s.append(time.process_time() - start_s)
    return 1e6 * min(turns_s) / turn_count, result.to_pylist()


def main(folder: str, event_count: int, repeat_count: int) -> None:
    trades = make_trades(event_count)
    with timesplit.open(f"{folder}/data") as database:
        database.create_topic("trades", schema=SCHEMA)
        database.create_topic("plain")
        database.insert("plain", trades.slice(0, UNDECLARED_EVENTS), time="at")
        database.sql("SELECT count(*) FROM plain")
        measured = {"ingesting an event": time_ingestion(database, trades)}
        for name, statement in STATEMENTS.items():
            measured[name] = time_statement(database, statement, repeat_count)
    print(json.dumps(measured, default=str))


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]), int(sys.argv[3]))
