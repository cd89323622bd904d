"""A proxy in front of Kafka brokers that empties and delays fetch responses at random.

An emptied partition looks like a read from tiered storage that has timed out: it has its offsets, but no records and no
error. The proxy replaces the brokers' addresses in responses with its own, so the brokers need no special settings.
It works with plaintext listeners that advertise 127.0.0.1.
"""

import random
import socket
import struct
import threading
from contextlib import suppress
from typing import BinaryIO, Self

from gateway.wire.headers import decode_response_header, response_header_version
from gateway.wire.messages import fetch

HOST = "127.0.0.1"
FETCH_KEY = 1
# Metadata, FindCoordinator and DescribeCluster
KEYS_WITH_ADDRESSES = (3, 10, 60)


class FetchProxy:
    """Clients connect to `address` instead of `brokers`, which has HOST:PORT addresses with commas.

    Each response with records begins a streak of up to `streak_max` emptied ones with the probability `empty_share`.
    Any fetch response is delayed by up to `delay_max_s` with the probability `delay_share`. A test may change these
    attributes at any time. The seed fixes the sequence of decisions, but not which connection gets each.
    """

    def __init__(
        self,
        brokers: str,
        seed: int,
        *,
        empty_share: float = 0.2,
        streak_max: int = 6,
        delay_share: float = 0.2,
        delay_max_s: float = 1.0,
    ) -> None:
        self.empty_share = empty_share
        self.streak_max = streak_max
        self.delay_share = delay_share
        self.delay_max_s = delay_max_s
        self.emptied_count = 0
        self.delayed_count = 0
        self._rng = random.Random(seed)
        self._streak_left = 0
        self._lock = threading.Lock()
        self._closed = threading.Event()
        broker_ports = [int(address.rpartition(":")[2]) for address in brokers.split(",")]
        self._listeners = {port: socket.create_server((HOST, 0)) for port in broker_ports}
        self._own_ports = {port: listener.getsockname()[1] for port, listener in self._listeners.items()}
        self._sockets = set(self._listeners.values())
        self.address = ",".join(f"{HOST}:{port}" for port in self._own_ports.values())

    def __enter__(self) -> Self:
        for broker_port in self._listeners:
            threading.Thread(target=self._accept, args=(broker_port,), daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self._closed.set()
        _shut_down(*self._sockets)

    def _accept(self, broker_port: int) -> None:
        with suppress(OSError), self._listeners[broker_port] as listener:
            while True:
                client, _ = listener.accept()
                threading.Thread(target=self._serve, args=(client, broker_port), daemon=True).start()

    def _serve(self, client: socket.socket, broker_port: int) -> None:
        with suppress(OSError), client, socket.create_connection((HOST, broker_port)) as broker:
            self._sockets.add(client)
            for connection in client, broker:
                connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            apis: dict[int, tuple[int, int]] = {}
            sender = threading.Thread(target=_forward_requests, args=(client, broker, apis), daemon=True)
            sender.start()
            try:
                self._forward_responses(broker, client, apis)
            finally:
                _shut_down(client, broker)
                sender.join()
                self._sockets.discard(client)

    def _forward_responses(
        self, broker: socket.socket, client: socket.socket, apis: dict[int, tuple[int, int]]
    ) -> None:
        with broker.makefile("rb") as stream:
            while frame := _read_frame(stream):
                key, version = apis.pop(int.from_bytes(frame[:4], signed=True))
                if key in KEYS_WITH_ADDRESSES:
                    frame = self._replace_addresses(frame)
                elif key == FETCH_KEY and version in fetch.RESPONSE_DECODERS:
                    frame = self._empty(frame, version)
                    self._delay()
                client.sendall(len(frame).to_bytes(4) + frame)

    def _replace_addresses(self, frame: bytes) -> bytes:
        for broker_port, own_port in self._own_ports.items():
            frame = frame.replace(HOST.encode() + broker_port.to_bytes(4), HOST.encode() + own_port.to_bytes(4))
        return frame

    def _empty(self, frame: bytes, version: int) -> bytes:
        header_version = response_header_version(FETCH_KEY, version, fetch.FLEXIBLE_FROM)
        _, body_start = decode_response_header(memoryview(frame), header_version)
        response, _ = fetch.RESPONSE_DECODERS[version](memoryview(frame), body_start)
        served = [part for topic in response.responses for part in topic.partitions if part.records]
        emptied = self._choose_emptied(served) if served else []
        if not emptied:
            return frame
        for part in emptied:
            part.records = b""
            part.aborted_transactions = None
        return b"".join([frame[:body_start], *fetch.RESPONSE_ENCODERS[version](response)])

    def _choose_emptied(self, served: list[fetch.PartitionData]) -> list[fetch.PartitionData]:
        """Return none of the partitions, all of them, or one."""
        with self._lock:
            if not self._streak_left and self._rng.random() < self.empty_share:
                self._streak_left = self._rng.randint(1, self.streak_max)
            if not self._streak_left:
                return []
            self._streak_left -= 1
            self.emptied_count += 1
            return self._rng.choice([served, [self._rng.choice(served)]])

    def _delay(self) -> None:
        with self._lock:
            if self._rng.random() >= self.delay_share:
                return
            self.delayed_count += 1
            delay_s = self._rng.uniform(0, self.delay_max_s)
        self._closed.wait(delay_s)


def _forward_requests(client: socket.socket, broker: socket.socket, apis: dict[int, tuple[int, int]]) -> None:
    """Forward requests unchanged, and note the API key and version of each correlation id."""
    with suppress(OSError), client.makefile("rb") as stream:
        while frame := _read_frame(stream):
            key, version, correlation_id = struct.unpack_from(">hhi", frame)
            apis[correlation_id] = key, version
            broker.sendall(len(frame).to_bytes(4) + frame)
    _shut_down(client, broker)


def _read_frame(stream: BinaryIO) -> bytes:
    """Return the next frame, or nothing if the connection has ended."""
    size = int.from_bytes(stream.read(4))
    frame = stream.read(size)
    return frame if len(frame) == size else b""


def _shut_down(*sockets: socket.socket) -> None:
    for connection in sockets:
        with suppress(OSError):
            connection.shutdown(socket.SHUT_RDWR)
