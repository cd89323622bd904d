"""Typed RPCs between nodes. Above `raft`, only this module sends and serves calls through the transport.

Each call is declared once, as a `Call` in the module that has its types. `leader_calls`, `replica_calls` and `download`
add routing and retries.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection, Sequence
from dataclasses import KW_ONLY, dataclass, replace
from functools import cached_property
from typing import Any, Generic, Protocol, TypeVar, cast

from oscompat.directory_guard import DirectoryReplacedError
from raft.configuration import Peer
from raft.errors import CallRefusedError, PeerUnreachableError
from raft.formats import CURRENT_RELEASE
from raft.interfaces import Buffer, NodeId
from raft.transport.rpc import NOT_SERVED, TOO_MANY_CALLS

from ..errors import ShardingError
from .rpc_codecs import Codec, to_codec

Q = TypeVar("Q")
R = TypeVar("R")
T = TypeVar("T")
ErrorTypes = tuple[type[Exception], ...]
CallHandler = Callable[[Peer, memoryview], Awaitable[Sequence[Buffer]]]


class NodePeers(Protocol):
    """The RPC transport to the other nodes. `raft.transport.rpc.Peers` implements it."""

    async def call(self, node: NodeId, kind: int, body: Sequence[Buffer], timeout_ms: int) -> memoryview:
        """Send an RPC to a node, and return the response body.

        Raises PeerUnreachableError, CallRefusedError or TimeoutError.
        """
        ...

    def serve(self, kind: int, handler: CallHandler) -> None: ...
    def live_nodes(self) -> "Sequence[NodeId] | frozenset[NodeId] | set[NodeId]":
        """Return the ids of the other nodes to which this node is connected."""
        ...

    def observe(self, on_up: Callable[[Peer], None], on_down: Callable[[Peer], None]) -> Callable[[], None]: ...


@dataclass(frozen=True)
class Call(Generic[Q, R]):
    """The declaration of an RPC. `kind` is its number on the wire, which is never reused for another purpose.

    `request` and `response` are codecs, or types that are sent as msgpack. Only an idempotent call is repeated after an
    unknown outcome. A read-only node rejects a call unless it `allows_read_only`, because that node's state may be
    uncommitted and must not enter other nodes' results.

    A call that the previous release lacks has a `min_format`, and is not sent before the cluster uses that format.
    By default, a call belongs to every data format that this release supports.
    """

    kind: int
    request: Codec[Q] | type[Q]
    response: Codec[R] | type[R]
    _: KW_ONLY
    timeout_ms: int
    is_idempotent: bool
    min_format: int = CURRENT_RELEASE.lowest
    allows_read_only: bool = False

    @cached_property
    def request_codec(self) -> Codec[Q]:
        return to_codec(self.request)

    @cached_property
    def response_codec(self) -> Codec[R]:
        return to_codec(self.response)

    def returning(self, response: Codec[T] | type[T]) -> "Call[Q, T]":
        """Narrow the response of a call in which the request decides its type."""
        return cast("Call[Q, T]", replace(self, response=response))

    def encode_error(self, error: ShardingError) -> Sequence[Buffer]:
        return self.response_codec.encode_error(error)


class CallFailedError(ShardingError):
    """A call got no response. Its outcome is unknown, unless `is_rejected` says that its handler never started.

    If the node has rejected the call, `code` is the name of its error.
    """

    def __init__(self, cause: Exception | str, *, is_rejected: bool = False) -> None:
        super().__init__(str(cause))
        self.is_timeout = isinstance(cause, TimeoutError)
        self.is_unreachable = isinstance(cause, PeerUnreachableError)
        self.code, self.text = (cause.code, cause.text) if isinstance(cause, CallRefusedError) else ("", str(cause))
        is_unsent = isinstance(cause, PeerUnreachableError) and not cause.was_sent
        self.is_rejected = is_rejected or is_unsent or self.code in {NOT_SERVED, TOO_MANY_CALLS}


class Rpc:
    """Sends and serves one node's calls. `peers` is None on a standalone node, which can call only itself.

    No request or response leaves a node whose `check_directory` raises DirectoryReplacedError, because the node might
    report files as missing that it has only looked for in the wrong place.
    """

    def __init__(
        self,
        node_id: int,
        peers: NodePeers | None,
        *,
        get_format: Callable[[], int],
        is_read_only: bool,
        logger: logging.Logger,
        check_directory: Callable[[], None] = lambda: None,
    ) -> None:
        self.node_id = node_id
        self.check_directory = check_directory
        self.is_standalone = peers is None
        self._peers = peers
        self._get_format = get_format
        self._is_read_only = is_read_only
        self._logger = logger
        self._handlers: dict[int, Callable[[int, Any], Awaitable[Any]]] = {}

    def list_peers(self) -> list[int]:
        """Return the sorted ids of the other nodes to which this node is connected."""
        return [] if self._peers is None else sorted(self._peers.live_nodes())

    def observe(self, on_up: Callable[[Peer], None], on_down: Callable[[Peer], None]) -> Callable[[], None]:
        """Report links that go up or down, until the returned function is called."""
        return (lambda: None) if self._peers is None else self._peers.observe(on_up, on_down)

    def may_send(self, call: Call[Q, R]) -> bool:
        # The format in use is lower only while this node starts. Its peers then support the lowest format already.
        usable_format = max(CURRENT_RELEASE.lowest, self._get_format())
        return self._peers is not None and call.min_format <= usable_format

    def serve(self, call: Call[Q, R], handler: Callable[[Q], Awaitable[R]], expected: ErrorTypes = ()) -> None:
        """Register a handler. Its ShardingError, RaftError or `expected` error goes to the caller; others are bugs."""
        self.serve_with_caller(call, lambda _caller, request: handler(request), expected)

    def serve_with_caller(
        self, call: Call[Q, R], handler: Callable[[int, Q], Awaitable[R]], expected: ErrorTypes = ()
    ) -> None:
        """Like `serve`, for a handler that also takes the caller's node id."""

        async def respond(caller: int, body: memoryview) -> Sequence[Buffer]:
            try:
                return call.response_codec.encode(await handler(caller, call.request_codec.decode(body)))
            except ShardingError as error:
                return call.encode_error(error)
            except expected as error:
                raise CallRefusedError(type(error).__name__, str(error)) from error

        self._handlers[call.kind] = handler
        self.serve_encoded(call, respond)

    async def call_node(self, node_id: int | None, call: Call[Q, R], request: Q, *, timeout_ms: int | None = None) -> R:
        """Make one attempt. None or -1 stands for an unknown leader.

        This node's own handler is called directly, without encoding or a timeout, and its errors are raised unchanged.
        Raises: CallFailedError, or the error in the response's envelope.
        """
        if node_id == self.node_id:
            return await self._handlers[call.kind](self.node_id, request)
        if node_id is None or node_id < 0:
            raise CallFailedError("This node knows of no leader.", is_rejected=True)
        body = call.request_codec.encode(request)
        return call.response_codec.decode(await self.send_encoded(node_id, call, body, timeout_ms))

    async def try_node(
        self, node_id: int | None, call: Call[Q, R], request: Q, *, timeout_ms: int | None = None
    ) -> R | None:
        """Like `call_node`, but return None instead of raising CallFailedError."""
        try:
            return await self.call_node(node_id, call, request, timeout_ms=timeout_ms)
        except CallFailedError as error:
            self._logger.debug("Node %s did not serve an RPC of kind %d: %s", node_id, call.kind, error)
            return None

    async def call_all(
        self, node_ids: Collection[int], call: Call[Q, R], request: Q, *, timeout_ms: int | None = None
    ) -> dict[int, R]:
        """Call nodes concurrently, and return the responses of those that respond, in the order of `node_ids`."""
        found = await asyncio.gather(*(self.try_node(one, call, request, timeout_ms=timeout_ms) for one in node_ids))
        return {one: response for one, response in zip(node_ids, found, strict=True) if response is not None}

    # `replica_calls` uses the methods below, because its envelope has state.

    def serve_encoded(
        self, call: Call[Q, R], respond: Callable[[int, memoryview], Awaitable[Sequence[Buffer]]]
    ) -> None:
        async def check_and_respond(caller: Peer, body: memoryview) -> Sequence[Buffer]:
            if self._is_read_only and not call.allows_read_only:
                raise CallRefusedError(
                    "NotReplicatedHereError", "This node has started without a quorum and is read-only."
                )
            response = await respond(caller.node_id, body)
            try:
                self.check_directory()
            except DirectoryReplacedError as error:
                raise CallRefusedError(type(error).__name__, str(error)) from error
            return response

        if self._peers is not None:
            self._peers.serve(call.kind, check_and_respond)

    async def send_encoded(
        self, node_id: int, call: Call[Q, R], body: Sequence[Buffer], timeout_ms: int | None
    ) -> memoryview:
        if self._peers is None:
            raise CallFailedError(PeerUnreachableError(NodeId(node_id), was_sent=False))
        if not self.may_send(call):
            message = f"The request to node {node_id} needs data format {call.min_format}. Upgrade all nodes."
            raise CallFailedError(message, is_rejected=True)
        try:
            self.check_directory()
            return await self._peers.call(NodeId(node_id), call.kind, body, timeout_ms or call.timeout_ms)
        except DirectoryReplacedError as error:
            raise CallFailedError(error, is_rejected=True) from error
        except (PeerUnreachableError, CallRefusedError, TimeoutError) as error:
            raise CallFailedError(error) from error
