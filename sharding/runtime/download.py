"""Copies a file from another node in chunks, so that Raft messages on the same link do not wait behind it."""

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Generic, TypeVar

import anyio
import anyio.to_thread

from raft.errors import CallRefusedError

from .rpc import Call, CallFailedError, Rpc

CHUNK_BYTES_MAX: Final = 1 << 20

Q = TypeVar("Q")


@dataclass(frozen=True, slots=True)
class PeerFile(Generic[Q]):
    """An immutable file on another node. `make_request` takes a position and a length. Reads raise CallFailedError."""

    rpc: Rpc
    node_id: int
    call: Call[Q, memoryview]
    make_request: Callable[[int, int], Q]

    async def read(self, begin: int, end: int) -> bytes:
        return b"".join([await self._fetch_chunk(at, end) for at in range(begin, end, CHUNK_BYTES_MAX)])

    async def download(self, part: Path, begin: int, end: int, limiter: anyio.CapacityLimiter) -> None:
        """Copy a range into `part`, which has the bytes before `begin`. The caller syncs and verifies the file."""
        for position in range(begin, end, CHUNK_BYTES_MAX):
            chunk = await self._fetch_chunk(position, end)
            await anyio.to_thread.run_sync(_write, part, position, chunk, limiter=limiter)

    async def _fetch_chunk(self, position: int, end: int) -> memoryview:
        request = self.make_request(position, length := min(CHUNK_BYTES_MAX, end - position))
        if len(chunk := await self.rpc.call_node(self.node_id, self.call, request)) != length:
            raise CallFailedError(f"Node {self.node_id} sent {len(chunk)} bytes instead of {length} for {request}.")
        return chunk


async def read_chunk(noun: str, path: Path, position: int, length: int, limiter: anyio.CapacityLimiter) -> memoryview:
    """Serve a chunk of a file, which `noun` describes in the rejection if it cannot be read."""

    def read() -> bytes:
        with path.open("rb") as file:
            file.seek(position)
            return file.read(min(max(length, 0), CHUNK_BYTES_MAX))

    try:
        return memoryview(await anyio.to_thread.run_sync(read, limiter=limiter))
    except OSError as error:
        raise CallRefusedError("NotReplicatedHereError", f"Cannot read {noun} {path.name}: {error}") from error


def _write(part: Path, position: int, chunk: memoryview) -> None:
    with part.open("r+b" if position else "wb") as file:
        file.seek(position)
        file.write(chunk)
