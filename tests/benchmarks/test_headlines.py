"""`make headlines` resumes, and the output of Kafka's tools is read only when it is complete."""

import pytest

from benchmarks.kafka_perf_tools import read_consume_rate, read_produce_rate
from benchmarks.runner.results import run_missing

PRODUCED = """\
500 records sent, 100.0 records/sec (0.10 MB/sec), 9.0 ms avg latency, 20.0 ms max latency.
1000 records sent, 250.5 records/sec (0.24 MB/sec), 8.00 ms avg latency, 20.00 ms max latency, 7 ms 50th, 19 ms 99.9th.
"""
CONSUMED = """\
start.time, end.time, data.consumed.in.MB, data.consumed.in.nMsg, nMsg.sec, fetch.nMsg.sec
2026-01-05 09:00:00:000, 2026-01-05 09:00:04:000, 0.95, 1000, 250.0, 1000.5
"""


def test_a_second_run_repeats_only_the_benchmarks_that_failed(tmp_path):
    assert run_missing({"first": "platform", "second": "no_such_module"}, tmp_path) == ["second"]
    assert run_missing({"first": "no_such_module", "second": "platform"}, tmp_path) == []
    assert (tmp_path / "first.txt").read_text() == (tmp_path / "second.txt").read_text()


@pytest.mark.parametrize(
    ("read", "output", "rate"), [(read_produce_rate, PRODUCED, 250.5), (read_consume_rate, CONSUMED, 1000.5)]
)
def test_a_rate_of_kafkas_tools_counts_only_if_it_covers_all_records(read, output, rate):
    assert read(output, 1000) == rate
    with pytest.raises(AssertionError, match="500 records"):
        read(output, 500)
