"""Protocol fuzzer (`make hostile`): send malformed frames to a node and measure a well-behaved client.

`hostile_worker.py` sends the frames from separate processes. Each block of frames has a seed. Each round has a new
node.
"""

import json
import os
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.fuzz.hostile_worker import BLOCK_FRAMES, Block
from tests.support.good_client import GoodClient
from tests.support.hostile_node import HostileNode, hostile_node
from tests.support.hostile_requests import HostileRequests, send
from tests.support.polling import wait_until
from tests.support.tiers import list_rounds

ROOT = Path(__file__).parents[2]
ROUND_FRAMES = 250_000
ROUND_DEADLINE_S = 3_600
CONNECTIONS = 300
QUIET_S = 15
WARMUP_FRAMES = 500
GROWTH_BYTES_MAX = 256 << 20
MIB = 1 << 20


@pytest.mark.evidence
@pytest.mark.timeout(ROUND_DEADLINE_S + 600)
@pytest.mark.parametrize(("number", "frame_count"), list_rounds("FRAMES", 10_000, round_size=ROUND_FRAMES))
def test_malformed_frames_on_many_connections_cause_no_fault(tmp_path, record_property, number, frame_count):
    first_seed = 1 + (number - 1) * ROUND_FRAMES // BLOCK_FRAMES
    seeds = range(first_seed, first_seed - (-frame_count // BLOCK_FRAMES))
    with hostile_node(tmp_path) as hostile:
        blocks = fuzz_with_good_client(hostile, seeds)
    assert [block for block in blocks if block.fault] == []
    assert sorted(block.seed for block in blocks) == [*seeds]
    record_property("frames", sum(block.frames for block in blocks))


def fuzz_with_good_client(hostile: HostileNode, seeds: range) -> list[Block]:
    # Warm up first, so that memory allocated by the first request of each kind does not count as growth.
    send(hostile.plain, HostileRequests(0, large=0), WARMUP_FRAMES, login_address=hostile.login)
    with GoodClient(hostile.node, "good") as alone:
        quiet_ends_s = time.monotonic() + QUIET_S
        wait_until(lambda: time.monotonic() > quiet_ends_s or not alone.is_alive(), what="a quiet time")
    start_s = time.monotonic()
    with GoodClient(hostile.node, "good") as good:
        blocks = attack(hostile, seeds)
    took_s = time.monotonic() - start_s
    frames = sum(block.frames for block in blocks)
    print(f"{frames} frames in {took_s:.0f} s: {frames / took_s:.0f}/s on {CONNECTIONS} connections at a time")
    print(f"good client alone:       {format_latencies(alone)}\ngood client beside them: {format_latencies(good)}")
    print(f"memory of the node grew by {good.growth_bytes / MIB:.1f} MiB", flush=True)
    assert good.growth_bytes < GROWTH_BYTES_MAX, "the node's memory grew too much"
    return blocks


def attack(hostile: HostileNode, seeds: range) -> list[Block]:
    """Send blocks until the seeds or the time run out, and return them. One core is left for the node."""
    worker_count = max(1, (os.cpu_count() or 2) - 1)
    share = -(-CONNECTIONS // worker_count)

    def run_worker(number: int) -> list[Block]:
        numbers = (seeds.start + number, worker_count, seeds.stop, share, ROUND_DEADLINE_S)
        arguments = (hostile.plain, hostile.login, *map(str, numbers))
        command = (sys.executable, "-m", "tests.fuzz.hostile_worker", *arguments)
        with subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE, text=True) as worker:
            assert worker.stdout is not None
            return [Block(*json.loads(line)) for line in worker.stdout]

    with ThreadPoolExecutor(worker_count) as readers:
        return [block for found in readers.map(run_worker, range(worker_count)) for block in found]


def format_latencies(client: GoodClient) -> str:
    rounds_ms = sorted(client.rounds_ms)
    count = len(rounds_ms)
    median, p99 = rounds_ms[count // 2], rounds_ms[count * 99 // 100]
    return f"median {median:.1f} ms, 99th percentile {p99:.1f} ms, worst {rounds_ms[-1]:.0f} ms of {count} rounds"
