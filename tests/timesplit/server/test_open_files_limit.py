"""A node with few file descriptors serves any number of runs, and rejects connections before storage is affected."""

import asyncio
import json
import os
import resource
import select
import socket
import urllib.parse
from contextlib import ExitStack, contextmanager

import pytest

import timesplit
from oscompat.folders import find_paths
from sharding.streams.runs import merger as run_merges
from sharding.streams.runs import seal_runner
from store.jobs import seal_job as merge_job
from store.limits.open_files import raise_open_files_limit
from tests.support.async_tests import run_test
from tests.support.polling import wait_until
from tests.support.ports import free_ports
from tests.support.produce import produce_request, produced
from tests.support.raw_kafka import RawClient, batch_of
from tests.support.server_process import NodeProcess

FIRST_MS = 1_700_000_000_000
HARD_LIMIT = 256
SURPLUS = 300


def write_runs(data, run_count, monkeypatch):
    """Write two events for each run, with n = 0, 1, 2 and so on, a second apart."""

    async def merge_inline(job, *_args, **_options):
        return merge_job.run(job)

    monkeypatch.setattr(seal_runner, "merge_in_process", merge_inline)
    monkeypatch.setattr(run_merges, "CHECK_S", 86_400.0)
    with timesplit.open(data) as db:
        db.create_topic("t", schema={"n": "long", "word": "string"}, configs={"tick.ms": "10", "retention.ms": "-1"})
        db.create_topic("plain")
        for first in range(0, 2 * run_count, 2):
            rows = [{"at": FIRST_MS + 1000 * n, "n": n, "word": f"w{n}"} for n in (first, first + 1)]
            db.insert("t", rows, time="at")
            db.seal("t", watermark=rows[-1]["at"])
    assert len(find_paths(data, "topics/*/*/*.parquet")) == run_count


@contextmanager
def limited_node(data, flight):
    limits = {"OPEN_FILES": f"128:{HARD_LIMIT}", "TIMESPLIT_SEGMENT_BYTES": str(1 << 20), "TIMESPLIT_FLIGHT": flight}
    node = NodeProcess(data, environment=limits)
    node.program = "tests.support.low_file_limit"
    try:
        yield node.start()
    finally:
        node.kill()


def parse_address(text):
    host, _, port = text.rpartition(":")
    return host, int(port)


def open_count(node):
    return len(os.listdir(f"/proc/{node.pid}/fd"))  # noqa: PTH208


def check_queries(node, run_count):
    def rows(path, **parameters):
        text = node.get(f"/api/v1/{path}?{urllib.parse.urlencode(parameters)}", accept="application/json")
        return json.loads(text)["rows"]

    numbers = range(2 * run_count)
    events = rows("topics/t/events", columns="n,word", limit=len(numbers))
    assert [(one["n"], one["word"]) for one in events] == [(n, f"w{n}") for n in numbers]
    (total,) = rows("topics/t/aggregate", agg="sum(n)", where="word!='w1'")
    assert total["sum(n)"] == sum(numbers) - 1
    statement = "SELECT sum(a.n + length(b.word)) AS total FROM t a JOIN t b USING (n)"
    assert rows("sql", q=statement) == [{"total": sum(n + len(f"w{n}") for n in numbers)}]


def closed_count(connections):
    poll = select.poll()
    for one in connections:
        poll.register(one, select.POLLRDHUP)
    return len(poll.poll(0))


def flood(node, address, stack):
    """Connect while the node is paused, so that it finds many connections waiting at once."""
    connections = []
    node.pause()
    try:
        connections += [stack.enter_context(socket.create_connection(parse_address(address), 60)) for _ in range(100)]
    finally:
        node.resume()
    connections += [
        stack.enter_context(socket.create_connection(parse_address(address), 60)) for _ in range(SURPLUS - 100)
    ]
    wait_until(lambda: closed_count(connections) >= SURPLUS - HARD_LIMIT // 2, what="surplus connections are closed")
    return connections


async def write_during_flood(node, flight, run_count):
    writer = await RawClient.connect(parse_address(node.kafka))
    assert produced(await writer.call("produce", 9, produce_request(topic="plain"))).error_code == 0
    with ExitStack() as stack:
        floods = {"kafka": flood(node, node.kafka, stack)}
        # HTTP has descriptors of its own, and every run can still be opened.
        wait_until(lambda: node.metric("timesplit_connections_rejected_total", listener="kafka") > 0, what="counted")
        check_queries(node, run_count)
        for name, address in (("http", node.http), ("flight", flight), ("peer", node.peer)):
            floods[name] = flood(node, address, stack)
        peak = open_count(node)
        for offset in range(1, 21):  # 10 MB, in segments of 1 MiB
            response = produced(
                await writer.call("produce", 9, produce_request(batch_of(bytes(500_000)), topic="plain"))
            )
            assert (response.error_code, response.base_offset) == (0, offset)
            peak = max(peak, open_count(node))
        closed = {name: closed_count(connections) for name, connections in floods.items()}
        print(f"closed of {SURPLUS} connections each: {closed}; at most {peak} descriptors in use")
        assert floods["http"][-1].recv(100).startswith(b"HTTP/1.1 503")
        assert peak < HARD_LIMIT - 16
    writer.writer.close()
    await asyncio.sleep(0)


@pytest.mark.parametrize(
    "run_count", [40, pytest.param(2_000, marks=[pytest.mark.evidence, pytest.mark.timeout(1800)])]
)
def test_a_node_with_256_descriptors_serves_its_runs_and_keeps_writing(tmp_path, monkeypatch, run_count):
    raise_open_files_limit()
    write_runs(tmp_path / "data", run_count, monkeypatch)
    flight = f"127.0.0.1:{free_ports(1)[0]}"
    with limited_node(tmp_path / "data", flight) as node:
        assert resource.prlimit(node.pid, resource.RLIMIT_NOFILE) == (HARD_LIMIT, HARD_LIMIT)
        idle = open_count(node)
        check_queries(node, run_count)
        print(f"{run_count} runs: {idle} descriptors at start, {open_count(node)} after the queries")
        assert open_count(node) - idle < HARD_LIMIT // 8 + 16
        run_test(write_during_flood(node, flight, run_count))
        wait_until(lambda: open_count(node) < HARD_LIMIT // 2 - 16, what="the connections are gone")
        assert node.metric("timesplit_connections_rejected_total", listener="http") > 0
        assert node.metric("timesplit_task_failures_total") == 0
        assert node.stop() == 0
    log = node.log.read_text()
    assert "Too many open files" not in log
    assert 1 <= log.count("rejecting new") < 30
