"""Long fuzz test: 25,000 malformed Kafka frames and 10,000 HTTP requests, next to a well-behaved client.

`make hostile` sends a million frames.

A separate process sends them. Large requests take so long to generate that the client's latency would otherwise measure
the generator instead of the node.
"""

import time
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context
from pathlib import Path

import pytest

from tests.support.good_client import GoodClient
from tests.support.hostile_http import HostileHttp, send_requests
from tests.support.hostile_node import hostile_node
from tests.support.hostile_requests import HostileRequests, Tally, send

pytestmark = [pytest.mark.evidence, pytest.mark.timeout(3_600)]

FRAMES = 25_000
HTTP_REQUESTS = 10_000
SEEDS = (1, 2)
MIB = 1 << 20


def send_frames(address: str, login_address: str, seed: int, count: int) -> Tally:
    return send(address, HostileRequests(seed), count, login_address=login_address)


def send_http(address: str, seed: int, count: int) -> Counter[int]:
    return send_requests(address, HostileHttp(seed), count)


def test_hostile_frames_and_http_requests_do_not_disturb_another_client(tmp_path: Path) -> None:
    with hostile_node(tmp_path) as hostile, ProcessPoolExecutor(1, get_context("spawn")) as executor:

        def attack(seed: int, frame_count: int, request_count: int) -> tuple[Tally, Counter[int]]:
            frames = executor.submit(send_frames, hostile.plain, hostile.login, seed, frame_count)
            requests = executor.submit(send_http, hostile.node.http, seed, request_count)
            return frames.result(), requests.result()

        # Warm up first, so that memory allocated by the first requests and the first tick does not count as growth.
        attack(0, 2_000, 500)
        for seed in SEEDS:
            start = time.monotonic()
            with GoodClient(hostile.node, "good") as good:
                tally, statuses = attack(seed, FRAMES // len(SEEDS), HTTP_REQUESTS // len(SEEDS))
            took_s = time.monotonic() - start
            print(
                f"\nseed {seed}: {tally}; HTTP {dict(statuses)}; {took_s:.0f} s; "
                f"good client: {good.round_count} rounds, worst {good.worst_ms:.0f} ms; "
                f"growth {good.growth_bytes / MIB:.1f} MiB"
            )
            assert good.growth_bytes < 64 * MIB
            assert good.worst_ms < 1_000
        hostile.node.post_json("/api/v1/topics/good/splits/seal", {})
