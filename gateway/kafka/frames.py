"""Splits a byte stream into Kafka frames (an int32 length, then that many bytes). It does no I/O.

Small frames pass through one read buffer that all connections of a server share, so an idle connection needs no buffer.
A frame above 16 KiB gets its own buffer, which grows with the bytes received and never with the announced length. Each
returned frame owns its memory exclusively.
"""

import struct

import numpy as np

from .errors import HttpRequestError, MalformedFrameError
from .metrics import KafkaMetrics
from .settings import LARGE_FRAME_BYTES
from .wrong_port import HTTP_PREFIXES

LENGTH_BYTES = 4
FRAME_BYTES_MIN = 8  # key, version, correlation id
TLS_HELLO = 0x1603  # the first two bytes of a TLS connection: a handshake record of version 3
GROWTH = 8
"""A buffer grows to this multiple of the bytes received. This needs few copies, and unused memory is never touched."""

_LENGTH = struct.Struct(">i")


class ByteBudget:
    """The memory budget for large frames across all connections. The bytes in use are always between 0 and `limit`."""

    def __init__(self, limit: int, metrics: KafkaMetrics) -> None:
        self.limit = limit
        self._metrics = metrics

    def try_acquire(self, count: int) -> bool:
        metrics = self._metrics
        if metrics.frame_bytes_held + count > self.limit:
            return False
        metrics.frame_bytes_held += count
        return True

    def release(self, count: int) -> None:
        self._metrics.frame_bytes_held -= count
        assert self._metrics.frame_bytes_held >= 0, "More frame memory was released than acquired."


class RequestFrameReader:
    """Assembles the bytes of one connection into frames.

    The caller reads into `buffer()`, calls `on_received(n)`, takes frames with `next_frame()`, and calls
    `save_unread()` before it returns to the event loop. If `is_starved` is set, the memory budget is exhausted, and the
    caller must call `retry()` after memory is released.
    """

    __slots__ = (
        "_budget",
        "_end",
        "_large",
        "_large_bytes",
        "_position",
        "_saved",
        "_shared",
        "frame_bytes_max",
        "frame_bytes_min",
        "is_starved",
    )

    def __init__(self, shared: bytearray, frame_bytes_max: int, budget: ByteBudget) -> None:
        self._shared = memoryview(shared)
        self.frame_bytes_min = FRAME_BYTES_MIN
        self.frame_bytes_max = frame_bytes_max
        self._budget = budget
        self._saved: bytes = b""
        """The unread bytes, saved while other connections use the shared buffer."""
        self._position = self._end = 0
        """The range of unread bytes in the shared buffer, valid between `on_received` and `save_unread`."""
        self._large: memoryview | None = None
        self._large_bytes = 0
        """The announced size of the large frame, of which the first `_end` bytes have been received."""
        self.is_starved = False

    @property
    def is_inside_frame(self) -> bool:
        return self._large is not None or bool(self._saved)

    @property
    def has_unread(self) -> bool:
        """Whether bytes follow the last returned frame. Valid between `on_received` and `save_unread`."""
        return self._position < self._end

    @property
    def progress_bytes(self) -> int:
        """The number of bytes received of the current large frame, or 0 if there is none."""
        return self._end if self._large is not None else 0

    @property
    def held_bytes(self) -> int:
        """The bytes of the memory budget that the incomplete large frame uses."""
        return 0 if self._large is None else len(self._large)

    def buffer(self) -> memoryview:
        """Return the buffer for the next socket read. It is never empty."""
        if self._large is not None:
            return self._large[self._end :]
        saved = self._saved
        if saved:
            self._shared[: len(saved)] = saved
            return self._shared[len(saved) :]
        return self._shared

    def on_received(self, count: int) -> None:
        if self._large is not None:
            self._end += count
            if self._end == len(self._large) < self._large_bytes:
                self._grow()
            return
        self._position = 0
        self._end = len(self._saved) + count
        self._saved = b""

    def next_frame(self) -> tuple[memoryview, int] | None:
        """Return the next complete frame and the budget bytes that the caller must release for it, or None.

        Raises MalformedFrameError or HttpRequestError.
        """
        if self._large is not None:
            return self._finish_large() if self._end == self._large_bytes else None
        position = self._position
        available = self._end - position - LENGTH_BYTES
        if available < 0:
            return None
        size: int = _LENGTH.unpack_from(self._shared, position)[0]
        if not self.frame_bytes_min <= size <= self.frame_bytes_max:
            if bytes(self._shared[position : position + LENGTH_BYTES]) in HTTP_PREFIXES:
                raise HttpRequestError("an HTTP request was sent to the Kafka port")
            if size >> 16 == TLS_HELLO:
                raise MalformedFrameError("a TLS handshake was sent to a listener that does not use TLS")
            raise MalformedFrameError(
                f"frame length {size} is outside the allowed range of {self.frame_bytes_min} to"
                f" {self.frame_bytes_max} bytes"
            )
        if size <= LARGE_FRAME_BYTES:
            if available < size:
                return None
            begin = position + LENGTH_BYTES
            self._position = begin + size
            return memoryview(bytearray(self._shared[begin : begin + size])), 0
        return self._begin_large(size, available)

    def peek_frame(self, bytes_max: int) -> bytearray | None:
        """Return a copy of the next frame if it is complete and within a small size, without consuming it."""
        begin = self._position + LENGTH_BYTES
        if begin > self._end:
            return None
        size: int = _LENGTH.unpack_from(self._shared, self._position)[0]
        return (
            bytearray(self._shared[begin : begin + size])
            if 0 < size <= bytes_max and begin + size <= self._end
            else None
        )

    def skip_frame(self, frame: bytearray) -> None:
        """Consume the frame that `peek_frame` has returned."""
        self._position += LENGTH_BYTES + len(frame)

    def save_unread(self) -> None:
        """Copy the unread bytes out of the shared buffer, because another connection will read into it next."""
        if self._large is None:
            self._saved = bytes(self._shared[self._position : self._end]) if self._position < self._end else b""
            self._position = self._end = 0

    def resume(self) -> None:
        """Copy the bytes saved by `save_unread` back into the shared buffer, to parse them without a new read."""
        if self._large is None:
            self._shared[: len(self._saved)] = self._saved
            self.on_received(0)

    def retry(self) -> bool:
        """Try again to grow the frame buffer. Return False if the memory budget is still exhausted."""
        self.is_starved = False
        if self._large is not None and self._end == len(self._large) < self._large_bytes:
            self._grow()
        return not self.is_starved

    def drop(self) -> None:
        """Discard the buffered bytes and release their memory to the budget."""
        if self._large is not None:
            self._budget.release(len(self._large))
            self._large = None
        self._saved = b""

    def _begin_large(self, size: int, available: int) -> tuple[memoryview, int] | None:
        capacity = min(size, max(LARGE_FRAME_BYTES, GROWTH * available))
        if not self._budget.try_acquire(capacity):
            self.is_starved = True
            return None
        begin = self._position + LENGTH_BYTES
        copied = min(available, size)
        large = _allocate_uninitialized(capacity)
        large[:copied] = self._shared[begin : begin + copied]
        if copied == size:
            self._position = begin + size
            return large, capacity
        assert begin + copied == self._end, "Bytes follow an incomplete frame."
        self._large = large
        self._large_bytes, self._end = size, copied
        return None

    def _grow(self) -> None:
        assert self._large is not None
        capacity = min(self._large_bytes, GROWTH * len(self._large))
        if not self._budget.try_acquire(capacity - len(self._large)):
            self.is_starved = True
            return
        grown = _allocate_uninitialized(capacity)
        grown[: self._end] = self._large
        self._large = grown

    def _finish_large(self) -> tuple[memoryview, int]:
        assert self._large is not None
        assert len(self._large) == self._large_bytes, "The buffer of a complete frame does not have the frame's size."
        frame = self._large
        self._large = None
        self._position = self._end = 0
        return frame, len(frame)


def _allocate_uninitialized(count: int) -> memoryview:
    """Allocate uninitialized memory. This is safe because every byte is overwritten before it is read."""
    return np.empty(count, np.uint8).data
