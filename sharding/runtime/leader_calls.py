"""Calls to the leader of a partition, which may be this node.

A request is `16s topic id | u32 partition`, big-endian, followed by the call's payload. On a node that does not lead
the partition, the handler raises NotLeaderError, with `is_rejected` if the request had no effect.
"""

import asyncio
import struct
from collections.abc import Awaitable, Callable, Sequence
from typing import Final, TypeVar
from uuid import UUID

from raft.interfaces import Buffer

from ..errors import (
    ClosingError,
    HandingOverError,
    NotLeaderError,
    ShardingError,
    TimedOutError,
    UnknownPartitionError,
    UnknownTopicIdError,
)
from .rpc import Call, CallFailedError, Rpc
from .rpc_codecs import Codec, Layout

# Without a leader, either an election finishes soon or there is a long outage that is not worth waiting for.
RETRY_S: Final = 5.0
RETRY_PAUSE_S: Final = 0.05
_HEAD: Final = struct.Struct(">16sI")

P = TypeVar("P")
R = TypeVar("R")


class LeaderCall(Call[tuple[UUID, int, P], R]):
    """A call whose request is a topic id, a partition and a payload."""

    def encode_error(self, error: ShardingError) -> Sequence[Buffer]:
        is_unknown = isinstance(error, UnknownTopicIdError | UnknownPartitionError)
        if is_unknown or (self.is_idempotent and isinstance(error, ClosingError)):
            # One of the two catalogs is outdated, or another node is about to lead. The caller looks again.
            error = NotLeaderError(is_rejected=not self.is_idempotent)
        return super().encode_error(error)


def to_partition(payload: Codec[P]) -> Codec[tuple[UUID, int, P]]:
    def decode(data: memoryview) -> tuple[UUID, int, P]:
        topic_id, index = _HEAD.unpack_from(data)
        return UUID(bytes=topic_id), index, payload.decode(data[_HEAD.size :])

    return Layout[tuple[UUID, int, P]](lambda one: (_HEAD.pack(one[0].bytes, one[1]), *payload.encode(one[2])), decode)


def serve_leader(rpc: Rpc, call: LeaderCall[P, R], handler: Callable[[UUID, int, P], Awaitable[R]]) -> None:
    rpc.serve_with_caller(call, lambda _caller, request: handler(*request))


async def call_leader(
    rpc: Rpc,
    call: LeaderCall[P, R],
    request: tuple[UUID, int, P],
    find_leader: Callable[[], int | None],
    *,
    timeout_ms: int | None = None,
    retry_s: float | None = None,
) -> R:
    """Call a partition's leader. A call that is not idempotent is repeated only if it certainly had no effect.

    Raises: NotLeaderError (nothing happened if `is_rejected` is set), TimedOutError, and the handler's errors.
    """
    loop = asyncio.get_running_loop()
    deadline_s, hint = loop.time() + (retry_s or RETRY_S), None
    while True:
        leader = find_leader()
        try:
            try:
                return await rpc.call_node(leader if hint is None else hint, call, request, timeout_ms=timeout_ms)
            except CallFailedError as failure:
                raise _explain_failure(failure, request[1], is_idempotent=call.is_idempotent) from failure
        except (NotLeaderError, HandingOverError) as error:
            # A standalone node has no other leader to wait for.
            is_misdirected = isinstance(error, NotLeaderError) and error.is_rejected and not rpc.is_standalone
            if not (call.is_idempotent or is_misdirected) or loop.time() >= deadline_s:
                raise
            hint = error.leader_id if isinstance(error, NotLeaderError) else None
        await asyncio.sleep(RETRY_PAUSE_S)


def _explain_failure(failure: CallFailedError, index: int, *, is_idempotent: bool) -> ShardingError:
    if is_idempotent or failure.is_rejected:
        message = f"Partition {index} has no leader that responds. {failure} Retry, and see /health."
        return NotLeaderError(is_rejected=not is_idempotent, message=message)
    message = f"The call to the leader of partition {index} failed, and the record may be stored: {failure}"
    return TimedOutError(message) if failure.is_timeout else NotLeaderError(message=message)
