"""Calls that any of several nodes can serve: their framing, their errors, and the retry on the next node.

A request begins with a number, by which CANCEL_READ stops its handler once the caller has stopped waiting. A response
begins with a `ReplyKind` byte. A response above CHUNK_BYTES is kept by its sender and fetched in chunks, so that Raft
messages on the same link do not wait behind it. The local node is called without the network.
"""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextlib import suppress
from dataclasses import dataclass
from enum import IntEnum
from functools import partial
from itertools import count
from struct import Struct
from typing import Any, Final, TypeVar, cast

import msgspec

from raft.configuration import Peer
from raft.errors import CallRefusedError, PeerUnreachableError
from raft.interfaces import Buffer, NodeId
from raft.tasks import TaskSet, start_awaited, start_task
from store import errors as store_errors
from store.errors import InvalidQueryError, InvalidTimeError, QueryTooLargeError

from .. import errors
from ..errors import InvalidConfigError, NotLeaderError, RemoteStorageError, SchemaUnavailableError, SnapshotGoneError
from .expiring_cache import ExpiringCache
from .rpc import CallKind, NodePeers, check_may_serve_peers

# A dead node is noticed sooner, when its link closes. These limits are for a node that is alive but stuck.
QUERY_TIMEOUT_MS: Final = 300_000
STATUS_TIMEOUT_MS: Final = 20_000
# How long the nodes are tried again while one of them expects to serve the call soon, as during an election.
RETRY_S: Final = 10.0
RETRY_PAUSE_S: Final = 0.1
# How long a node that has failed for a topic is tried last.
AVOID_S: Final = 10.0
AVOIDED_MAX: Final = 4_096
# Other calls, such as forwarded writes, share the link's limit on concurrent calls.
CALLS_PER_NODE_MAX: Final = 128
# Watermarks depend on these calls, so they have their own limit and never wait behind queries.
CONTROL_CALLS: Final = frozenset({CallKind.READ_PROGRESS, CallKind.NOTIFY_TIMEKEEPER, CallKind.DEMAND_TICKS})
# The caller stops the handlers of these calls when it stops waiting, because they may run for long.
CANCELLABLE_CALLS: Final = frozenset({CallKind.READ_PART, CallKind.SEAL_SPLIT})
CHUNK_BYTES: Final = 6 << 20
CHUNKED_MAX: Final = 16
CHUNKED_LIFETIME_S: Final = 10.0
REQUEST_NUMBER: Final = Struct(">Q")
# A handle, and a position in the response or its size.
CHUNK_HEADER: Final = Struct(">QQ")
# Every node would raise these errors too.
FINAL_ERRORS: Final = (
    InvalidQueryError,
    InvalidTimeError,
    QueryTooLargeError,
    InvalidConfigError,
    SchemaUnavailableError,
    SnapshotGoneError,
)

T = TypeVar("T")
Handler = Callable[[Buffer], Awaitable[bytes]]


class ReplyKind(IntEnum):
    COMPLETE = 0
    CHUNKED = 1
    FAILED = 2


class Cause(IntEnum):
    """Why a node did not serve a call."""

    FINAL = 0
    # The node is unreachable, or lacks the data.
    UNAVAILABLE = 1
    # The node expects to serve the call soon.
    TRANSIENT = 2
    NO_QUORUM = 3


class NodeFailedError(Exception):
    """One node did not serve a call. `class_name` names the error that the caller raises if the cause is final."""

    def __init__(self, cause: Cause, message: str, class_name: str = "") -> None:
        super().__init__(message)
        self.cause = cause
        self.class_name = class_name


class PartUnavailableError(NotLeaderError):
    """No node served a call. `is_leaderless` means that one had the data, but could not confirm that it is current."""

    def __init__(self, message: str, *, is_leaderless: bool) -> None:
        super().__init__(message=message)
        self.is_leaderless = is_leaderless


@dataclass(frozen=True, slots=True)
class Target:
    """The nodes for a call. `list_nodes` is called for every round of attempts, and `name` describes the data.

    With `may_be_elsewhere`, all other live nodes are tried last. `timeout_ms` overrides the time limit of an attempt.
    `advice` is added to the error if no node serves the call.
    """

    topic_id: bytes
    name: str
    list_nodes: Callable[[], Sequence[int]]
    may_be_elsewhere: bool = False
    timeout_ms: int | None = None
    advice: str = ""


class ReplicaCalls:
    """Sends and serves the calls of one node."""

    def __init__(self, node_id: int, peers: NodePeers, *, now_ms: int, is_read_only: bool) -> None:
        self._node_id = node_id
        self._peers = peers
        self._is_read_only = is_read_only
        self._handlers: dict[CallKind, Handler] = {}
        self._slots = defaultdict[tuple[int, bool], asyncio.Semaphore](partial(asyncio.Semaphore, CALLS_PER_NODE_MAX))
        self._avoided = ExpiringCache[bool](AVOIDED_MAX, AVOID_S)
        self._chunked = ExpiringCache[bytes](CHUNKED_MAX, CHUNKED_LIFETIME_S)
        # The numbers differ from those before a restart.
        self._numbers = count(now_ms << 16)
        self._serving: dict[tuple[int, int], asyncio.Task[object]] = {}
        self._cancellations = TaskSet()

    def serve_peers(self) -> None:
        """Open the registered handlers to other nodes."""
        for kind, handler in self._handlers.items():
            self._peers.serve(kind, partial(self._respond, handler))
        self._peers.serve(CallKind.READ_CHUNK, self._serve_chunk)
        self._peers.serve(CallKind.CANCEL_READ, self._serve_cancel)

    async def close(self) -> None:
        await self._cancellations.close()
        self._avoided.clear()
        self._chunked.clear()

    def make_query_id(self) -> tuple[int, int]:
        return self._node_id, next(self._numbers)

    def avoid(self, node_id: int, topic_id: bytes) -> None:
        self._avoided.put((node_id, topic_id), True)

    def is_avoided(self, node_id: int, topic_id: bytes) -> bool:
        return self._avoided.get((node_id, topic_id)) is not None

    def serve(self, kind: CallKind, handler: Handler) -> None:
        """Register the handler of a call, which reports expected errors as NodeFailedError."""
        self._handlers[kind] = handler

    async def call(
        self,
        target: Target,
        kind: CallKind,
        request: msgspec.Struct,
        *,
        first: int | None = None,
        may_wait: bool = True,
    ) -> tuple[int, Buffer]:
        """Send a request to one node after another, beginning with `first`, and return the node and its response.

        Raises: PartUnavailableError, RemoteStorageError, or one of FINAL_ERRORS.
        """
        try:
            body = msgspec.msgpack.encode(request)
        except (OverflowError, UnicodeEncodeError) as error:
            raise InvalidQueryError(f"A number or a name in the request is out of range: {error}.") from error
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + (RETRY_S if may_wait else 0)
        while True:
            failures: dict[int, NodeFailedError] = {}
            for node_id in self._sort_nodes(target, first):
                try:
                    return node_id, await self._call_node(node_id, kind, body, target.timeout_ms)
                except NodeFailedError as failure:
                    if failure.cause is Cause.FINAL:
                        raise _make_final_error(failure) from None
                    failures[node_id] = failure
                    if node_id != self._node_id or failure.cause is Cause.UNAVAILABLE:
                        self.avoid(node_id, target.topic_id)
            if loop.time() >= deadline_s or all(one.cause is not Cause.TRANSIENT for one in failures.values()):
                raise _make_unavailable_error(target, failures)
            await asyncio.sleep(RETRY_PAUSE_S)

    def _list_live_nodes(self) -> set[int]:
        return {self._node_id, *map(int, self._peers.live_nodes())}

    def _sort_nodes(self, target: Target, first: int | None) -> list[int]:
        """Order the nodes for a call. Each coordinator has its own favourite, whose caches therefore stay warm."""
        nodes, live = sorted(target.list_nodes()), self._list_live_nodes()
        start = self._node_id % max(1, len(nodes))
        others = sorted(live.difference(nodes)) if target.may_be_elsewhere else []

        def rank(node_id: int) -> tuple[bool, ...]:
            is_avoided = self.is_avoided(node_id, target.topic_id)
            return node_id not in live, node_id != first, node_id in others, is_avoided, node_id != self._node_id

        return sorted([*nodes[start:], *nodes[:start], *others], key=rank)

    async def _call_node(self, node_id: int, kind: CallKind, body: bytes, timeout_ms: int | None) -> Buffer:
        if node_id == self._node_id:
            return await self._handlers[kind](body)
        timeout_ms = timeout_ms or (QUERY_TIMEOUT_MS if kind is CallKind.READ_PART else STATUS_TIMEOUT_MS)
        try:
            async with asyncio.timeout(timeout_ms / 1000), self._slots[node_id, kind in CONTROL_CALLS]:
                reply = await self._send(NodeId(node_id), kind, body, timeout_ms)
                if reply[0] == ReplyKind.CHUNKED:
                    return await self._fetch_chunks(NodeId(node_id), *CHUNK_HEADER.unpack(reply[1:]))
        except TimeoutError as error:
            raise NodeFailedError(Cause.UNAVAILABLE, f"It did not respond within {timeout_ms} ms.") from error
        except PeerUnreachableError as error:
            # A full send queue is no outage.
            is_live = node_id in self._list_live_nodes()
            raise NodeFailedError(Cause.TRANSIENT if is_live else Cause.UNAVAILABLE, "It is unreachable.") from error
        except CallRefusedError as error:
            raise NodeFailedError(Cause.UNAVAILABLE, error.text) from error
        if reply[0] == ReplyKind.FAILED:
            raise NodeFailedError(*msgspec.msgpack.decode(reply[1:], type=tuple[Cause, str, str]))
        return reply[1:]

    async def _send(self, node_id: NodeId, kind: CallKind, body: bytes, timeout_ms: int) -> memoryview:
        """Make a call. Abandoned queries would otherwise keep the node's threads and use up the link's calls."""
        number = REQUEST_NUMBER.pack(next(self._numbers))
        try:
            return await self._peers.call(node_id, kind, [number, body], timeout_ms)
        except asyncio.CancelledError:
            if kind in CANCELLABLE_CALLS:
                self._cancellations.add(start_task("cancel a query", self._cancel(node_id, number)))
            raise

    async def _cancel(self, node_id: NodeId, number: bytes) -> None:
        # The handler also ends when its link closes or its deadline passes.
        with suppress(PeerUnreachableError, CallRefusedError, TimeoutError):
            await self._peers.call(node_id, CallKind.CANCEL_READ, [number], STATUS_TIMEOUT_MS)

    async def _fetch_chunks(self, node_id: NodeId, handle: int, size_bytes: int) -> bytearray:
        data = bytearray()
        while len(data) < size_bytes:
            request = CHUNK_HEADER.pack(handle, len(data))
            if not (chunk := await self._peers.call(node_id, CallKind.READ_CHUNK, [request], STATUS_TIMEOUT_MS)):
                raise NodeFailedError(Cause.TRANSIENT, "It is sending too many large results at once.")
            data += chunk
        return data

    async def _respond(self, handler: Handler, peer: Peer, body: memoryview) -> Sequence[Buffer]:
        check_may_serve_peers(is_read_only=self._is_read_only)
        key = peer.node_id, REQUEST_NUMBER.unpack_from(body)[0]
        self._serving[key] = cast("asyncio.Task[object]", asyncio.current_task())
        try:
            response = await handler(body[REQUEST_NUMBER.size :])
        except NodeFailedError as failure:
            message = str(failure).encode(errors="backslashreplace").decode()
            return bytes([ReplyKind.FAILED]), msgspec.msgpack.encode((failure.cause, message, failure.class_name))
        finally:
            self._serving.pop(key, None)
        if len(response) <= CHUNK_BYTES:
            return bytes([ReplyKind.COMPLETE]), response
        self._chunked.put(handle := next(self._numbers), response)
        return bytes([ReplyKind.CHUNKED]), CHUNK_HEADER.pack(handle, len(response))

    async def _serve_cancel(self, peer: Peer, body: memoryview) -> Sequence[Buffer]:
        if (task := self._serving.get((peer.node_id, REQUEST_NUMBER.unpack(body)[0]))) is not None:
            task.cancel()
        return ()

    async def _serve_chunk(self, _peer: Peer, body: memoryview) -> Sequence[Buffer]:
        """Return a chunk of a response, or nothing if the response was dropped."""
        handle, position = CHUNK_HEADER.unpack(body)
        response = self._chunked.pop(handle) or b""
        if position + CHUNK_BYTES < len(response):
            self._chunked.put(handle, response)
        return [memoryview(response)[position : position + CHUNK_BYTES]]


async def gather_all(calls: Sequence[Coroutine[Any, Any, T]]) -> list[T]:
    """Run calls concurrently and return their results in order. The first error cancels the others."""
    if len(calls) == 1:
        return [await calls[0]]
    tasks = [start_awaited("read a part", one) for one in calls]
    try:
        return await asyncio.gather(*tasks)
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


def _make_final_error(failure: NodeFailedError) -> Exception:
    kind: type[Exception] = getattr(store_errors, failure.class_name, None) or getattr(errors, failure.class_name)
    return kind(str(failure))


def _make_unavailable_error(target: Target, failures: dict[int, NodeFailedError]) -> Exception:
    for failure in failures.values():
        if failure.class_name == RemoteStorageError.__name__:
            return RemoteStorageError(str(failure))
    causes = " ".join(f"Node {node_id}: {failure}" for node_id, failure in sorted(failures.items()))
    message = (
        f"Cannot read {target.name}. {causes or 'No node has all of it.'} Retry, and see /health if this persists."
    )
    return PartUnavailableError(
        f"{message} {target.advice}".rstrip(),
        is_leaderless=any(one.cause is not Cause.UNAVAILABLE for one in failures.values()),
    )
