"""Long fuzz test: 25,000 malformed Kafka frames and 10,000 HTTP requests, next to a well-behaved client.

`make hostile` sends a million frames.

A separate process sends them. Large requests take so long to generate that the client's latency would otherwise measure
the generator instead of the node.
"""

from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from itertools import product
from multiprocessing import get_context
from pathlib import Path

import pytest

from tests.support.good_client import GoodClient, anonymous_bytes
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
        node = hostile.node
        senders = (
            (partial(send_frames, hostile.plain, hostile.login), FRAMES),
            (partial(send_http, node.http), HTTP_REQUESTS),
        )
        # Warm up first, so that the first requests, the first tick and the file readers' import do not count as growth.
        node.post_json("/api/v1/preview", {"n": 1})
        for sender, count in senders:
            executor.submit(sender, 0, count // 20).result()
        warm_bytes = anonymous_bytes(node.pid)
        for seed, (sender, count) in product(SEEDS, senders):
            with GoodClient(node, "good") as good:
                outcome = executor.submit(sender, seed, count // len(SEEDS)).result()
            kept_bytes = anonymous_bytes(node.pid) - warm_bytes
            print(
                f"\nseed {seed}: {outcome}; good client: {good.round_count} rounds, worst {good.worst_ms:.0f} ms; "
                f"peak growth {good.growth_bytes / MIB:.1f} MiB; kept since the warm-up {kept_bytes / MIB:.1f} MiB"
            )
            assert good.growth_bytes < 64 * MIB
            assert kept_bytes < 64 * MIB
            assert good.worst_ms < 1_000
        node.post_json("/api/v1/topics/good/splits/seal", {})
