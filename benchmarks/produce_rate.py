"""Produce rate compared with another version: `python -m benchmarks produce_rate [--base COMMIT]`.

One node of each checkout runs in alternation, with a plain topic of one partition and durable writes. Requests are
prebuilt, so that the client costs little. The output gives the median ratios to the base for requests per second and
server CPU per request. A second node of the base shows how much noise these ratios have.
"""

import argparse
import selectors
import socket
import statistics
import struct
import time
from collections.abc import Mapping
from contextlib import ExitStack
from typing import NamedTuple

from benchmarks.runner.baseline import BASE_OPTION, prepare_baseline
from benchmarks.runner.meters import cpu_s_by_pid
from benchmarks.runner.nodes import start_node
from benchmarks.runner.options import option
from gateway.wire.messages.produce import PartitionProduceData, ProduceRequest, TopicProduceData
from tests.support.last_release import ROOT
from tests.support.raw_kafka import batch_of, request_frame
from tests.support.server_process import NodeProcess

TOPIC, VERSION = "bench", 9
# Offsets in a response of that version for one partition: the length of the topic's name plus one, and the error code
# without that number. Decoding whole responses would make the client the bottleneck.
NAME_LENGTH_OFFSET, ERROR_CODE_OFFSET = 10, 15
RESPONSE_DEADLINE_S = 60


class Load(NamedTuple):
    """A workload with `in_flight` requests per connection, each with one batch."""

    records: int
    record_bytes: int
    connections: int
    in_flight: int

    def frame(self, topic: str = TOPIC) -> bytes:
        batch = batch_of(*[bytes(self.record_bytes)] * self.records, timestamp_ms=int(time.time() * 1000))
        data = TopicProduceData(topic, partition_data=[PartitionProduceData(0, memoryview(batch))])
        return request_frame("produce", VERSION, 1, ProduceRequest(None, -1, 30_000, [data]))


LOADS = (Load(1, 100, 32, 1), Load(100, 100, 8, 2), Load(1_000, 900, 4, 2), Load(8_900, 100, 4, 2))


class Rate(NamedTuple):
    requests_per_s: float
    cpu_us: float


OPTIONS = [
    BASE_OPTION,
    option("--rounds", type=int, default=24),
    option("--loads", type=int, default=len(LOADS), help="number of workloads to run, smallest first"),
    option("--seconds", type=float, default=0.5, help="duration of each measurement"),
]


def run(args: argparse.Namespace) -> None:
    base = prepare_baseline(args.base)
    with ExitStack() as stack:
        sources = {"base": base, "this": ROOT, "base again": base}
        nodes = {name: stack.enter_context(start_node(source=source)) for name, source in sources.items()}
        for node in nodes.values():
            node.post_json("/api/v1/topics", {"name": TOPIC, "partitions": 1})
        for load in LOADS[: args.loads]:
            compare(load, nodes, args.rounds, args.seconds)


def compare(load: Load, nodes: Mapping[str, NodeProcess], rounds: int, seconds: float) -> None:
    frame, found = load.frame(), list[dict[str, Rate]]()
    order = list(nodes)
    for _ in range(rounds + 1):
        order.append(order.pop(0))
        found.append(
            {
                name: push(nodes[name].kafka, nodes[name].pid, frame, load.connections, seconds, load.in_flight)
                for name in order
            }
        )
    print(f"{load.records} records of {load.record_bytes} B")
    for name in list(nodes)[1:]:
        pairs = [(rates[name], rates["base"]) for rates in found[1:]]  # The first round is a warm-up.
        rate = statistics.median(mine.requests_per_s / theirs.requests_per_s for mine, theirs in pairs)
        cpu = statistics.median(mine.cpu_us / theirs.cpu_us for mine, theirs in pairs)
        print(f"  {name:10} {rate:.3f} of the rate, {cpu:.3f} of the CPU", flush=True)


def push(address: str, pid: int, frame: bytes, connections: int, seconds: float, in_flight: int = 1) -> Rate:
    """Resend a frame of `Load` after each response, and measure the CPU of process `pid` and its workers."""
    host, port = address.rsplit(":", 1)
    buffers: dict[socket.socket, bytes] = {}
    with selectors.DefaultSelector() as selector, ExitStack() as stack:
        for _ in range(connections):
            connection = stack.enter_context(socket.create_connection((host, int(port))))
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            selector.register(connection, selectors.EVENT_READ)
            buffers[connection] = b""
        cpu_before_s, start, done = cpu_s_by_pid([pid]), time.perf_counter(), 0
        for connection in buffers:
            connection.sendall(frame * in_flight)
        while not done or time.perf_counter() - start < seconds:
            ready = selector.select(RESPONSE_DEADLINE_S)
            assert ready, f"{address} sent no response for {RESPONSE_DEADLINE_S} s."
            for key, _ in ready:
                connection = key.fileobj
                assert isinstance(connection, socket.socket)
                received = connection.recv(65_536)
                assert received, f"{address} closed a connection."
                count, buffers[connection] = _count_responses(buffers[connection] + received)
                done += count
                connection.sendall(frame * count)
        took_s, cpu_s = time.perf_counter() - start, cpu_s_by_pid([pid]) - cpu_before_s
    return Rate(done / took_s, cpu_s / done * 1e6)


def _count_responses(data: bytes) -> tuple[int, bytes]:
    """Return the number of complete responses in `data`, and the remaining bytes. None may have an error."""
    count = 0
    while len(data) >= 4 and len(data) >= (end := 4 + struct.unpack_from(">i", data)[0]):
        (code,) = struct.unpack_from(">h", data, ERROR_CODE_OFFSET + data[NAME_LENGTH_OFFSET])
        assert not code, f"A produce request failed with error code {code}."
        count, data = count + 1, data[end:]
    return count, data
