"""A TCP relay on loopback that counts, slows down and cuts the connections between an edge and its cloud.

It does not decrypt anything, so its counts include TLS and HTTP, but not the headers of TCP and IP.
"""

import asyncio
import itertools
import socket
import threading
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Self

CHUNK_BYTES = 256 << 10
PACKET_BYTES = 1_400
SLOW_BUFFER_BYTES = 16 << 10
CHUNKS_IN_FLIGHT_MAX = 64
# A TLS 1.3 handshake, with its session tickets, is over when the two sides have taken this many turns.
HANDSHAKE_TURNS = 4


@dataclass
class Direction:
    """One direction of the link, which all connections share.

    If `cut_after_bytes` is set, that many further bytes pass, not counting handshakes. The connection with the next
    byte is then closed on both sides, and the attribute becomes None again.
    """

    size_bytes: int = 0
    cut_after_bytes: int | None = None
    busy_until_s: float = 0.0


@dataclass
class _Turns:
    count: int = 0
    last: Direction | None = None


class TcpRelay:
    """Relays each connection to the next of `targets` that accepts it, in a thread of its own.

    `bytes_per_s` and `latency_s` apply to each direction. While `is_up` is false, new connections are closed at once.
    Like a TCP window, `chunks_in_flight_max` limits the rate of a connection that has a latency.
    """

    def __init__(
        self,
        targets: Sequence[str],
        *,
        bytes_per_s: float = 0,
        latency_s: float = 0,
        chunks_in_flight_max: int = CHUNKS_IN_FLIGHT_MAX,
    ) -> None:
        self.requests, self.responses = Direction(), Direction()
        self.connection_count = 0
        self.is_up = True
        self._targets = [(host, int(port)) for host, port in (one.split(":") for one in targets)]
        self._rotation = itertools.cycle(self._targets)
        self._bytes_per_s, self._latency_s = bytes_per_s, latency_s
        self._chunks_in_flight_max = chunks_in_flight_max
        self._connections: set[asyncio.Task] = set()
        self._listener = self._make_socket()
        self._listener.bind(("127.0.0.1", 0))
        self._listener.listen()
        self.address = f"127.0.0.1:{self._listener.getsockname()[1]}"
        self._loop = asyncio.new_event_loop()
        self._serving = self._loop.create_task(self._serve())
        self._thread = threading.Thread(target=self._run, daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._loop.call_soon_threadsafe(self._serving.cancel)
        self._thread.join()
        self._loop.close()
        self._listener.close()

    def move(self, target: str) -> None:
        """Lead to another server from now on, as a moved DNS name does, and close the present connections."""
        host, port = target.split(":")

        def replace_target() -> None:
            self._targets = [(host, int(port))]
            self._rotation = itertools.cycle(self._targets)
            for task in self._connections:
                task.cancel()

        self._loop.call_soon_threadsafe(replace_target)

    def _run(self) -> None:
        with suppress(asyncio.CancelledError):
            self._loop.run_until_complete(self._serving)

    def _make_socket(self) -> socket.socket:
        """Create a socket. Accepted sockets inherit the listener's options."""
        made = socket.socket()
        made.setblocking(False)
        made.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if self._bytes_per_s:
            made.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, SLOW_BUFFER_BYTES)
        return made

    async def _serve(self) -> None:
        async with asyncio.TaskGroup() as connections:
            while True:
                client, _ = await self._loop.sock_accept(self._listener)
                if self.is_up:
                    self.connection_count += 1
                    self._connections.add(task := connections.create_task(self._relay(client)))
                    task.add_done_callback(self._connections.discard)
                    # A task that is cancelled before its first step runs none of its code.
                    task.add_done_callback(lambda _task, client=client: client.close())
                else:
                    client.close()

    async def _relay(self, client: socket.socket) -> None:
        await asyncio.sleep(2 * self._latency_s)  # TCP's handshake
        for target in itertools.islice(self._rotation, len(self._targets)):
            with self._make_socket() as server:
                try:
                    await self._loop.sock_connect(server, target)
                except ConnectionError:
                    continue
                await self._exchange(client, server)
                return

    async def _exchange(self, client: socket.socket, server: socket.socket) -> None:
        turns = _Turns()
        try:
            async with asyncio.TaskGroup() as tasks:
                for source, sink, direction in (client, server, self.requests), (server, client, self.responses):
                    in_flight = asyncio.Queue(self._chunks_in_flight_max)
                    tasks.create_task(self._receive(source, direction, in_flight))
                    tasks.create_task(self._send(sink, direction, in_flight, turns))
        except* OSError:
            pass  # The connection has ended.

    async def _receive(self, source: socket.socket, direction: Direction, in_flight: asyncio.Queue) -> None:
        """Read at the link's rate, and queue each chunk with its time of arrival. An empty chunk is the end."""
        while chunk := await self._loop.sock_recv(source, PACKET_BYTES if self._bytes_per_s else CHUNK_BYTES):
            if self._bytes_per_s:
                start_s = max(direction.busy_until_s, self._loop.time())
                direction.busy_until_s = start_s + len(chunk) / self._bytes_per_s
                await asyncio.sleep(direction.busy_until_s - self._loop.time())
            await in_flight.put((self._loop.time() + self._latency_s, chunk))
        await in_flight.put((self._loop.time() + self._latency_s, b""))

    async def _send(self, sink: socket.socket, direction: Direction, in_flight: asyncio.Queue, turns: _Turns) -> None:
        while True:
            arrival_s, chunk = await in_flight.get()
            await asyncio.sleep(arrival_s - self._loop.time())
            if turns.last is not direction:
                turns.count, turns.last = turns.count + 1, direction
            passing = chunk
            if (left_bytes := direction.cut_after_bytes) is not None and turns.count > HANDSHAKE_TURNS:
                passing = chunk[:left_bytes]
                direction.cut_after_bytes = left_bytes - len(chunk) if passing == chunk else None
            direction.size_bytes += len(passing)
            await self._loop.sock_sendall(sink, passing)
            if not chunk or passing != chunk:
                raise ConnectionAbortedError
