"""Latency of a normal client among misbehaving ones: `python -m benchmarks misbehaving_clients`.

The normal client repeatedly produces a record and reads it back. It alternates between running alone and running
alongside `--connections` others. A quarter of those each send half a request, stay silent, fetch a whole topic 200
times without reading, or send one byte per second. They reconnect after some seconds. The output shows the median and
99th percentile of the round trips, and the growth of the node's memory.
"""

import argparse
import asyncio
import multiprocessing
import socket
import statistics
import tempfile
import time
from pathlib import Path
from typing import NamedTuple

from benchmarks.runner.options import option
from tests.support.good_client import GoodClient
from tests.support.hostile_node import hostile_node
from tests.support.produce import fetch_request
from tests.support.raw_kafka import request_frame
from tests.support.server_process import NodeProcess

LIFE_S = 15.0
FETCH = request_frame("fetch", 11, 1, fetch_request(("good", 0, 0), bytes_max=2**31 - 1, partition_bytes_max=2**31 - 1))


class RoundTrips(NamedTuple):
    median_ms: float
    most_ms: float
    """The 99th percentile."""
    growth_bytes: int

    def __str__(self) -> str:
        return f"median {self.median_ms:.1f} ms, 99th percentile {self.most_ms:.1f} ms"


OPTIONS = [
    option("--connections", type=int, default=1_000),
    option("--turns", type=int, default=5),
    option("--seconds", type=float, default=15, help="duration of each measurement"),
]


def run(args: argparse.Namespace) -> None:
    alone: list[RoundTrips] = []
    with_others: list[RoundTrips] = []
    with tempfile.TemporaryDirectory() as folder, hostile_node(Path(folder)) as hostile:
        for _ in range(args.turns):
            alone.append(measure_round_trips(hostile.node, args.seconds))
            others = multiprocessing.get_context("spawn").Process(
                target=misbehave, args=(hostile.plain, args.connections), daemon=True
            )
            others.start()
            time.sleep(3)
            with_others.append(measure_round_trips(hostile.node, args.seconds))
            print(
                f"alone: {alone[-1]}; with {hostile.node.metric('timesplit_kafka_connections'):.0f} others:"
                f" {with_others[-1]}"
            )
            others.kill()
            others.join()
    median, most = (
        statistics.median(getattr(one, name) for one in with_others)
        / statistics.median(getattr(one, name) for one in alone)
        for name in ("median_ms", "most_ms")
    )
    print(f"ratio to running alone: median {median:.1f}, 99th percentile {most:.1f}")
    print(f"the node grew by {max(one.growth_bytes for one in with_others) >> 20} MiB")


def measure_round_trips(node: NodeProcess, seconds: float) -> RoundTrips:
    with GoodClient(node, "good") as good:
        time.sleep(seconds)
    taken_ms = sorted(good.rounds_ms)
    return RoundTrips(statistics.median(taken_ms), taken_ms[len(taken_ms) * 99 // 100], good.growth_bytes)


def misbehave(address: str, count: int) -> None:
    async def run_all() -> None:
        await asyncio.gather(*(misbehave_forever(address, KINDS[number % len(KINDS)]) for number in range(count)))

    asyncio.run(run_all())


async def misbehave_forever(address: str, kind: str) -> None:
    host, _, port = address.rpartition(":")
    loop = asyncio.get_running_loop()
    while True:
        with socket.socket() as connection:
            connection.setblocking(False)
            if kind == "never reads":
                connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
            try:
                await loop.sock_connect(connection, (host, int(port)))
                if kind == "byte by byte":
                    for byte in FETCH[: round(LIFE_S)]:
                        connection.send(bytes([byte]))
                        await asyncio.sleep(1)
                    continue
                connection.send({"half a request": FETCH[:20], "silent": b"", "never reads": FETCH * 200}[kind])
            except OSError:
                pass
            await asyncio.sleep(LIFE_S)


KINDS = ("half a request", "silent", "never reads", "byte by byte")
