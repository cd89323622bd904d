"""The time from a source's watermark to a Kafka consumer's receipt of the rows of its materialized view."""

import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, closing, contextmanager
from functools import partial

import numpy as np
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaException, Message, TopicPartition

from benchmarks.mix.workload import make_settings
from benchmarks.runner.nodes import start_node
from tests.support.polling import wait_until
from tests.support.server_process import NodeProcess

from .definitions import MaterializedView, define_candles, list_window_ends_ms, parse_time_ms
from .traffic import LIVE_TRADES, repeat_in_thread, send_trades

Window = tuple[str, int]
"""The name of a materialized view, and the end of one of its windows in milliseconds."""
OBSERVED_COUNT, POLL_S = 10, 0.1


class LatencyMeter:
    """Observes materialized views that have different sources and the same window."""

    def __init__(self, node: NodeProcess, views: Sequence[MaterializedView]) -> None:
        self._node, self._views, self._window_s = node, views, views[0].window_s
        self._closed_s, self._received_s = dict[Window, float](), dict[Window, float]()
        self._row_counts = Counter[Window]()

    def consume_rows(self) -> AbstractContextManager[None]:
        def on_row(message: Message, now_s: float) -> None:
            window = message.topic(), message.timestamp()[1] + self._window_s * 1_000
            self._received_s[window] = now_s
            self._row_counts[window] += 1

        return _consume(self._node, [view.name for view in self._views], on_row)

    def observe_watermarks(self, window_count: int) -> None:
        """Record when the next windows close in a sample of the sources, because polling all would load the node."""
        ends_ms = list_window_ends_ms(time.time(), self._window_s, window_count)
        sample = self._views[:: max(1, len(self._views) // OBSERVED_COUNT)]
        with ThreadPoolExecutor(len(sample)) as pool:
            list(pool.map(partial(self._observe, ends_ms), sample))

    def _observe(self, ends_ms: Sequence[int], view: MaterializedView) -> None:
        """A consumer of `__ticks` would understate the latency, because a busy node emits ticks late."""

        def is_closed(end_ms: int) -> bool:
            nonlocal open_s
            sent_s, found = time.time(), self._node.get_json(f"/api/v1/topics/{view.source}/watermark")
            has_passed = found["watermark"] + 1 >= end_ms
            open_s = open_s if has_passed else sent_s
            return has_passed

        open_s = 0.0
        for end_ms in ends_ms:
            open_s = max(open_s, end_ms / 1_000)
            time.sleep(max(0, open_s - time.time()))
            wait_until(partial(is_closed, end_ms), what="the end of a window", pause_s=POLL_S)
            self._closed_s[view.name, end_ms] = open_s

    def verify(self) -> None:
        """Check the rows up to the last observed window, and that the consumer has as many of each window."""
        end_ms = max(end_ms for _, end_ms in self._closed_s)
        expected = Counter(
            (view.name, parse_time_ms(row[0]) + self._window_s * 1_000)
            for view in self._views
            for row in view.verify(self._node, end_ms)
        )
        wait_until(lambda: all(self._row_counts[one] == expected[one] for one in expected), what="the rows' delivery")

    def report_since_watermark(self) -> float:
        """Return the p99 in milliseconds. A window without events has no rows, and thus no latency."""
        windows = self._closed_s.keys() & self._received_s.keys()
        _report("the window's end", [self._received_s[one] - one[1] / 1_000 for one in windows])
        return _report("the watermark", [self._received_s[one] - self._closed_s[one] for one in windows])

    def report_unobserved(self, ends_ms: Sequence[int]) -> None:
        found_s = [at_s - end_ms / 1_000 for (_, end_ms), at_s in self._received_s.items() if end_ms in ends_ms]
        _report("the window's end, with the watermark unobserved", found_s)


def measure_single_p99_ms(rate: int, seconds: int) -> float:
    print(f"One materialized view with one-second windows, at {rate:,} events/s", flush=True)
    view = define_candles(LIVE_TRADES.table, 1)
    with start_node() as node, send_trades(node, rate):
        view.create(node)
        meter = LatencyMeter(node, [view])
        with meter.consume_rows():
            wait_until(lambda: view.read_position_ms(node), what="the first step", pause_s=0.2)
            meter.observe_watermarks(seconds)
            meter.verify()
    return meter.report_since_watermark()


@contextmanager
def _consume(node: NodeProcess, topics: Sequence[str], on_record: Callable[[Message, float], None]) -> Iterator[None]:
    def poll() -> None:
        # `consume` alone would wait until its batch is full.
        if (first := consumer.poll(0.2)) is not None:
            messages, now_s = (first, *consumer.consume(10_000, 0)), time.time()
            for message in messages:
                if message.error():
                    raise KafkaException(message.error())
                on_record(message, now_s)

    with closing(Consumer(make_settings(node.kafka) | {"group.id": "meter", "enable.auto.commit": False})) as consumer:
        consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING) for topic in topics])
        with repeat_in_thread(poll):
            yield


def _report(start: str, latencies_s: Sequence[float]) -> float:
    p50_ms, p99_ms = 1_000 * np.percentile(latencies_s, [50, 99], method="higher")
    print(f"Latency since {start}: p50 {p50_ms:,.0f} ms, p99 {p99_ms:,.0f} ms, {len(latencies_s)} windows", flush=True)
    return p99_ms
