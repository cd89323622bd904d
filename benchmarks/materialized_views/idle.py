"""The log entries and the CPU of materialized views whose sources have fallen silent with an open window."""

import time

from confluent_kafka import Producer

from benchmarks.mix.idle import SETTLE_S
from benchmarks.mix.workload import HEAD, STREAM, Workload, create_topics, make_settings
from benchmarks.runner.meters import idle_percent
from benchmarks.runner.nodes import start_node

from .definitions import define_summary, list_window_ends_ms

WINDOW_S = 60
ENTRIES_METRIC = "timesplit_commit_duration_seconds_count"


def count_idle_entries(topic_count: int, seconds: float) -> int:
    workload = Workload("idle", topic_count, period=1)
    views = [define_summary(topic, WINDOW_S) for topic in workload.topics]
    # The clock has passed the open window too, so each materialized view waits for its source's watermark.
    (end_ms,) = list_window_ends_ms(time.time() - 3 * WINDOW_S, WINDOW_S, 1)
    with start_node() as node:
        create_topics(node.kafka, workload, STREAM)
        producer = Producer(make_settings(node.kafka))
        for topic in workload.topics:
            for at_ms in (end_ms - 1, end_ms + 1):
                producer.produce(topic, HEAD % 0 + workload.get_template(0).tail, partition=0, timestamp=at_ms)
        assert not producer.flush(60), "Some topics accepted no record."
        for view in views:
            view.create(node)
        for view in views:
            view.verify(node, end_ms)
        time.sleep(SETTLE_S)
        before = node.metric(ENTRIES_METRIC)
        assert before, f"{ENTRIES_METRIC} has not counted the earlier entries."
        percent = idle_percent([node], seconds, after_s=0)
        count = int(node.metric(ENTRIES_METRIC) - before)
    print(f"{topic_count} idle materialized views: {count} log entries in {seconds:g} s, {percent:.1f}% of a core")
    return count
