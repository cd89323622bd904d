"""Background threads that repeat an action, and a steady load of trades."""

import itertools
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import replace

import pyarrow as pa
from confluent_kafka import Producer

from benchmarks.against_questdb import format_json
from benchmarks.mix.workload import make_settings
from benchmarks.workloads.query_workloads import CHUNK_EVENTS, make_trades
from tests.support.server_process import NodeProcess

LIVE_TRADES = replace(make_trades(0), table="live_trades")
WRITES_PER_S = 10


@contextmanager
def repeat_in_thread(action: Callable[[], object]) -> Iterator[None]:
    """Repeat an action until the context ends, and then raise its error if it had one."""
    is_over = threading.Event()

    def repeat() -> None:
        while not is_over.is_set():
            action()

    with ThreadPoolExecutor(1) as thread:
        repeated = thread.submit(repeat)
        try:
            yield
        finally:
            is_over.set()
            repeated.result()


@contextmanager
def send_trades(node: NodeProcess, rate: int, on_write: Callable[[pa.Table], None] = lambda _: None) -> Iterator[None]:
    """Create the topic of `LIVE_TRADES`, and produce `rate` trades a second with their time of sending."""
    node.post_json("/api/v1/topics", {"name": LIVE_TRADES.table, "partitions": 4, "schema": LIVE_TRADES.schema})
    producer = Producer(make_settings(node.kafka) | {"enable.idempotence": True})
    size = max(1, rate // WRITES_PER_S)
    trades = pa.concat_tables(make_trades(size + CHUNK_EVENTS).generate()).drop_columns("ts")
    start_s, numbers = time.monotonic(), itertools.count()

    def write() -> None:
        number = next(numbers)
        time.sleep(max(0, start_s + number * size / rate - time.monotonic()))
        chunk, now_ms = trades.slice(number * size % CHUNK_EVENTS, size), int(time.time() * 1_000)
        for value, key in zip(format_json(LIVE_TRADES, chunk), chunk[LIVE_TRADES.key].to_pylist(), strict=True):
            producer.produce(LIVE_TRADES.table, value, key, timestamp=now_ms)
        producer.poll(0)
        on_write(chunk.append_column("ts", pa.repeat(now_ms, size)))

    with repeat_in_thread(write):
        yield
    assert not producer.flush(30), "The node has not acknowledged all trades."
