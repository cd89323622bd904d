"""Throughput and CPU of the transport between nodes: `python -m benchmarks peer_transport`.

Sender and receiver are separate processes on loopback. The JSON output gives the throughput and the CPU per frame on
each side, without TLS, with TLS, and as their ratio. The values are medians of alternating runs.
"""

import argparse
import asyncio
import json
import logging
import multiprocessing
import random
import tempfile
import time
from pathlib import Path
from statistics import median
from typing import Protocol

import uvloop

from benchmarks.runner.options import option
from raft.clock import LoopClock
from raft.configuration import Peer
from raft.interfaces import NodeId
from raft.settings import RaftSettings
from raft.transport.certificates import Certificates
from raft.transport.interfaces import PeerAddress
from raft.transport.security import PeerSecurity
from raft.transport.tcp import LinkDependencies, TcpLinks
from timesplit.offline.certificate_authority import create_authority

ANY_PORT = PeerAddress("127.0.0.1", 0)
LARGE, SMALL = 1 << 20, 120
LARGE_COUNT, SMALL_COUNT = 200, 20_000


class Pipe(Protocol):
    """One end of a pipe between processes."""

    def send(self, obj: object, /) -> None: ...
    def recv(self) -> object: ...


class Receiver:
    """Counts the frames that arrive."""

    def __init__(self) -> None:
        self.count = 0
        self.expected_count = 0
        self.is_done = asyncio.Event()
        self.is_up = asyncio.Event()

    def on_frame(self, sender: Peer, frame: memoryview) -> None:
        del sender, frame
        self.count += 1
        if self.count == self.expected_count:
            self.is_done.set()

    def on_up(self, peer: Peer) -> None:
        del peer
        self.is_up.set()

    def on_down(self, peer: Peer) -> None:
        del peer


def make_links(node: int, keys: Path | None) -> TcpLinks:
    """Create the links of a node. `keys` holds the certificate folders, or is None for no TLS."""
    logger = logging.getLogger("bench")
    security = None
    if keys is not None:
        security = PeerSecurity(Certificates(keys / f"node{node}", NodeId(node), logger), is_required=True)
    dependencies = LinkDependencies(clock=LoopClock(), random=random.Random(node), security=security, logger=logger)
    return TcpLinks(Peer(NodeId(node), f"disk {node}"), ANY_PORT, RaftSettings(), dependencies, "bench")


async def receive(pipe: Pipe, keys: Path | None) -> None:
    links, receiver = make_links(1, keys), Receiver()
    pipe.send(await links.listen())
    links.set_peers({NodeId(2): ANY_PORT})
    await links.start(receiver)
    for count in (LARGE_COUNT, SMALL_COUNT):
        await asyncio.get_running_loop().run_in_executor(None, pipe.recv)
        start_s, receiver.count, receiver.expected_count = time.process_time(), 0, count
        pipe.send("go")
        await receiver.is_done.wait()
        receiver.is_done.clear()
        pipe.send(time.process_time() - start_s)
    await asyncio.get_running_loop().run_in_executor(None, pipe.recv)
    await links.close()


async def send(pipe: Pipe, keys: Path | None) -> dict[str, float]:
    links, receiver = make_links(2, keys), Receiver()
    there = pipe.recv()
    assert isinstance(there, PeerAddress)
    links.set_peers({NodeId(1): there})
    await links.start(receiver)
    await receiver.is_up.wait()
    metrics: dict[str, float] = {}
    for name, size, count in (("large", LARGE, LARGE_COUNT), ("small", SMALL, SMALL_COUNT)):
        pipe.send("begin")
        pipe.recv()
        header, body = bytes(4), bytes(size)
        start_s, cpu_s = time.perf_counter(), time.process_time()
        sent = 0
        while sent < count:
            # Send as many frames at a time as a busy event loop iteration would.
            for _ in range(min(8 if size == LARGE else 64, count - sent)):
                if not links.send(NodeId(1), (header, body)):
                    break
                sent += 1
            await asyncio.sleep(0)
        receiver_cpu_s = await asyncio.get_running_loop().run_in_executor(None, pipe.recv)
        assert isinstance(receiver_cpu_s, float)
        taken_s = time.perf_counter() - start_s
        metrics[f"{name}_mb_per_s"] = round(size * count / taken_s / 1e6, 1)
        metrics[f"{name}_frames_per_s"] = round(count / taken_s)
        metrics[f"{name}_send_cpu_us"] = round((time.process_time() - cpu_s) / count * 1e6, 2)
        metrics[f"{name}_receive_cpu_us"] = round(receiver_cpu_s / count * 1e6, 2)
    pipe.send("end")
    await links.close()
    return metrics


def run_receiver(pipe: Pipe, keys: Path | None) -> None:
    uvloop.run(receive(pipe, keys))


def measure(keys: Path | None) -> dict[str, float]:
    here, there = multiprocessing.Pipe()
    process = multiprocessing.get_context("fork").Process(target=run_receiver, args=(there, keys))
    process.start()
    metrics = uvloop.run(send(here, keys))
    process.join()
    return metrics


OPTIONS = [option("--rounds", type=int, default=5)]


def run(args: argparse.Namespace) -> None:
    rounds: int = args.rounds
    runs: dict[str, list[dict[str, float]]] = {"plain": [], "tls": []}
    with tempfile.TemporaryDirectory() as folder:
        create_authority(Path(folder), (1, 2), days=1)
        for _ in range(rounds):
            runs["plain"].append(measure(None))
            runs["tls"].append(measure(Path(folder)))
    report = {
        kind: {name: median(one[name] for one in of_kind) for name in of_kind[0]} for kind, of_kind in runs.items()
    }
    ratios = [
        {name: tls[name] / plain[name] for name in plain} for plain, tls in zip(runs["plain"], runs["tls"], strict=True)
    ]
    report["tls_by_plain"] = {name: round(median(one[name] for one in ratios), 2) for name in ratios[0]}
    print(json.dumps(report, indent=2))
