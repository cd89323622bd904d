"""Runs blocking client code, such as `timesplit backup`, in virtual time.

The code runs unchanged in a greenlet. Its sockets are simulated connections, and whenever it would block, the greenlet
hands an awaitable to the task that started it. No real socket is opened.
"""

import asyncio
import io
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from typing import TextIO, TypeVar
from unittest.mock import patch

from greenlet import getcurrent, greenlet

from timesplit.clients.kafka_tunnel import _is_reachable

from .process import WALL_MS
from .sockets import Connection, Sockets

T = TypeVar("T")


async def run_blocking(work: Callable[[], T], output: TextIO | None = None) -> T:
    """Run `work` and write what it prints to `output`. Cancelling the task interrupts it, as Ctrl-C does."""
    worker, output = greenlet(work), output or io.StringIO()

    def resume(switch: Callable, *values: object):
        with redirect_stdout(output), redirect_stderr(io.StringIO()):
            return switch(*values)

    try:
        step = resume(worker.switch)
        while not worker.dead:
            try:
                result = await step
            except OSError as error:
                step = resume(worker.throw, error)
            else:
                step = resume(worker.switch, result)
        return step
    finally:
        while not worker.dead:
            # Cleanup code may try to block again.
            if asyncio.iscoroutine(step := resume(worker.throw)):
                step.close()


@contextmanager
def simulated_blocking_calls(sockets: Sockets) -> Iterator[None]:
    """Replace the sockets, sleeps, wall clock and random tokens of the standard library."""
    random = sockets.world.random("tokens")

    def connect(address: tuple[str, int], timeout: float | None = None, *_: object) -> BlockingSocket:
        connection = _block_on(sockets.connect(asyncio.get_running_loop(), address))
        return BlockingSocket(connection, timeout)

    with (
        patch("socket.create_connection", connect),
        patch("time.sleep", lambda seconds: _block_on(asyncio.sleep(seconds))),
        patch("secrets.token_hex", lambda size: random.randbytes(size).hex()),
        patch("time.time", lambda: WALL_MS / 1000 + sockets.world.now),
        # After a failed probe, a backup would use the HTTP tunnel, whose real threads cannot be simulated.
        patch("timesplit.clients.kafka_tunnel._is_reachable", lambda *arguments: _is_reachable(*arguments) or True),
    ):
        yield


def _block_on(awaitable: Awaitable[T]) -> T:
    parent = getcurrent().parent
    assert parent is not None, "a blocking call outside of run_blocking"
    return parent.switch(awaitable)


class BlockingSocket:
    """The part of `socket.socket` that `http.client` and the Kafka client of the commands use."""

    def __init__(self, connection: Connection, timeout_s: float | None) -> None:
        self._connection = connection
        self._timeout_s = timeout_s
        self._received = bytearray()
        self._changed = asyncio.Event()
        # As with a real socket, the connection stays open until the files made from it are closed too.
        self._user_count = 1
        connection.on_bytes = self._on_bytes
        connection.on_lost = self._changed.set

    def settimeout(self, timeout_s: float | None) -> None:
        self._timeout_s = timeout_s

    def setsockopt(self, *_: object) -> None:
        """Simulated connections have no options."""

    def sendall(self, data: bytes) -> None:
        if self._connection.is_lost:
            raise BrokenPipeError("the node closed the connection")
        self._connection.write(bytes(data))

    def recv_into(self, buffer: memoryview) -> int:
        while not self._received and not self._connection.is_lost:
            self._changed.clear()
            _block_on(self._wait())
        count = min(len(buffer), len(self._received))
        buffer[:count] = self._received[:count]
        del self._received[:count]
        return count

    def makefile(self, _mode: str) -> io.BufferedReader:
        self._user_count += 1
        return io.BufferedReader(_SocketFile(self))

    def close(self) -> None:
        self._user_count -= 1
        if not self._user_count:
            self._connection.close()

    async def _wait(self) -> None:
        async with asyncio.timeout(self._timeout_s):
            await self._changed.wait()

    def _on_bytes(self, data: bytes) -> None:
        self._received += data
        self._changed.set()


class _SocketFile(io.RawIOBase):
    def __init__(self, socket: BlockingSocket) -> None:
        self._socket = socket

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: memoryview) -> int:
        return self._socket.recv_into(buffer)

    def close(self) -> None:
        if not self.closed:
            self._socket.close()
        super().close()
