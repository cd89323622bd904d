"""A client's byte stream, with framing, buffered output and backpressure in both directions."""

import asyncio
from contextlib import suppress
from typing import Final, cast

from oscompat.futures import wait_shielded

from .messages import ProtocolError, parse_length

READ_AHEAD_BYTES: Final = 64 << 10
WRITE_BYTES: Final = 256 << 10


class MessageStream(asyncio.Protocol):
    """Reads and writes the messages of one connection. `received` is the input that was read before it was created.

    Reads and flushes raise ConnectionError once the client has disconnected, and TimeoutError if it stalls for
    `stall_s`. `lost` completes when the client disconnects.
    """

    transport: asyncio.Transport

    def __init__(self, received: bytes) -> None:
        self.lost: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.stall_s: float | None = None
        self._input = bytearray(received)
        self._output = bytearray()
        self._has_input = asyncio.Event()
        self._is_writable = asyncio.Event()
        self._is_writable.set()
        self._is_reading_paused = False

    @property
    def has_input(self) -> bool:
        return bool(self._input)

    @property
    def is_full(self) -> bool:
        return len(self._output) >= WRITE_BYTES

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)

    def data_received(self, data: bytes) -> None:
        self._input += data
        self._has_input.set()
        if len(self._input) >= READ_AHEAD_BYTES and not self._is_reading_paused:
            self._is_reading_paused = True
            self.transport.pause_reading()

    def connection_lost(self, exc: Exception | None) -> None:
        del exc
        self._has_input.set()
        self._is_writable.set()
        self.lost.set_result(None)

    def pause_writing(self) -> None:
        self._is_writable.clear()

    def resume_writing(self) -> None:
        self._is_writable.set()

    async def wait_for_input(self, timeout_s: float) -> bool:
        """Return whether the next message begins within this time."""
        if not self._input:
            with suppress(TimeoutError):
                async with asyncio.timeout(timeout_s):
                    while not self._input:
                        await self._receive()
        return self.has_input

    async def read_message(self, bytes_max: int) -> tuple[bytes, bytes]:
        """Return the kind and the body of the next message. Raises ProtocolError before it reads an oversized body."""
        kind = await self._read(1)
        if not kind.isalpha():
            raise ProtocolError(f"The message type {kind!r} is unknown.")
        return kind, await self.read_packet(bytes_max)

    async def read_packet(self, bytes_max: int) -> bytes:
        """Return the body of a packet that has only a length, such as the startup message."""
        return await self._read(parse_length(await self._read(4), bytes_max))

    def write(self, data: bytes) -> None:
        """Buffer complete messages until the next flush."""
        self._output += data

    async def flush(self) -> None:
        """Pass the buffered output to the transport. If this is cancelled, the rest stays in the buffer."""
        while self._output:
            if not self._is_writable.is_set():
                async with asyncio.timeout(self.stall_s):
                    await self._is_writable.wait()
            if self.transport.is_closing():
                raise ConnectionResetError
            self.transport.write(self._output[:WRITE_BYTES])
            del self._output[:WRITE_BYTES]

    async def close(self, timeout_s: float) -> None:
        """Close the connection after the buffered output, or without it if the client does not read it in time."""
        try:
            with suppress(OSError):
                async with asyncio.timeout(timeout_s):
                    await self.flush()
                    self.transport.close()
                    await wait_shielded(self.lost)
        finally:
            if not self.lost.done():
                self.transport.abort()

    async def _read(self, count: int) -> bytes:
        if len(self._input) < count:
            async with asyncio.timeout(self.stall_s):
                while len(self._input) < count:
                    await self._receive()
        data = bytes(self._input[:count])
        del self._input[:count]
        return data

    async def _receive(self) -> None:
        if self.lost.done():
            raise ConnectionResetError
        if self._is_reading_paused:
            self._is_reading_paused = False
            self.transport.resume_reading()
        self._has_input.clear()
        await self._has_input.wait()
