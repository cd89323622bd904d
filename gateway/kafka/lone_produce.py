"""The short path for a *lone* Produce request: one with a single batch, which is all that a socket read has returned.

A client that waits for each response sends only such requests, so no series can spread their fixed cost. This path
skips the frame reader, the decoding of a header that the connection has seen before, and the handler's bookkeeping.
It only accepts or declines (docs/decisions/0063). If an accepted batch fails later, the handler builds the response.
"""

import struct
from collections.abc import Callable
from time import perf_counter_ns
from typing import Final, cast

from sharding.access.interfaces import Operation, ResourceType
from sharding.api.partitions import AppendResult

from ..wire.errors import MalformedError
from ..wire.messages.produce import PartitionProduceResponse, ProduceRequest, ProduceResponse, TopicProduceResponse
from .apis import produce
from .authorization import is_authorized
from .context import RequestContext
from .frames import LENGTH_BYTES
from .settings import LARGE_FRAME_BYTES

_PREFIX: Final = struct.Struct(">iii")
"""The frame's length, the API key and version, and the correlation id. The client id follows."""
_CLIENT_ID_POSITION: Final = _PREFIX.size - LENGTH_BYTES
_CLIENT_ID_LENGTH: Final = struct.Struct(">h")
_AWAITED_ACKS: Final = frozenset({-1, 1})


def _has_one_plain_batch(request: ProduceRequest) -> bool:
    if request.transactional_id is not None or request.acks not in _AWAITED_ACKS:
        return False
    return len(request.topic_data) == 1 and len(request.topic_data[0].partition_data) == 1


class LoneRequest(RequestContext, kw_only=True):
    """An accepted request. To its connection, it is like any other request in flight."""

    request: ProduceRequest
    topic_name: str
    started_ns: int

    def on_done(self, outcome: AppendResult | Exception) -> None:
        if self.is_complete:  # The request has expired.
            return
        if not isinstance(outcome, AppendResult):
            reject = produce.adopt(self.request, self.topic_name, self, self.started_ns)
            reject(outcome)
            return
        topic = self.request.topic_data[0]
        partition = PartitionProduceResponse(
            topic.partition_data[0].index, 0, outcome.base_offset, outcome.log_append_time_ms, outcome.log_start
        )
        self.server.metrics.produces.add(perf_counter_ns() - self.started_ns)
        self.respond(ProduceResponse([TopicProduceResponse(topic.name, topic.topic_id, [partition])]))

    def on_expired(self) -> None:
        produce.adopt(self.request, self.topic_name, self, self.started_ns)
        assert self.expire is not None, "The handler has set no function for the expiry."
        self.expire()


class LonePath:
    """Accepts the lone requests whose header equals that of `frame`, apart from the correlation id.

    `frame` is a Produce request that the general code has decoded into `context`.
    """

    def __init__(self, frame: memoryview, context: RequestContext) -> None:
        route = context.route
        (client_id_bytes,) = _CLIENT_ID_LENGTH.unpack_from(frame, _CLIENT_ID_POSITION)
        client_id_end = _CLIENT_ID_POSITION + _CLIENT_ID_LENGTH.size + max(0, client_id_bytes)
        no_tags = b"\0" if route.has_tags else b""
        self.route = route
        self.client_id = context.client_id
        self._connection = context.connection
        self._server = context.server
        self._key_and_version = route.key << 16 | route.version
        self._header_end = bytes(frame[_CLIENT_ID_POSITION:client_id_end]) + no_tags
        self._body_position = client_id_end + len(no_tags)
        self._frame_bytes_max = min(LARGE_FRAME_BYTES, context.settings.frame_bytes_max)
        self._decode = cast("Callable[[memoryview, int], tuple[ProduceRequest, int]]", route.decode)

    @staticmethod
    def supports(context: RequestContext, request: object) -> bool:
        """Return whether requests like this one have no rule that only the handler applies."""
        route = context.route
        # A wrapped handler, as for tracing, must see each request.
        if route.version < produce.ZSTD_FROM or route.handle is not route.api.handle:
            return False
        return isinstance(request, ProduceRequest) and _has_one_plain_batch(request)

    def try_start(self, received: bytearray, size: int, *, is_awaited: bool) -> LoneRequest | None:
        """Append the batch in the first `size` bytes, which begin a frame, or return None having done nothing.

        `is_awaited` means that the connection has no other request in flight.
        """
        server = self._server
        access = server.node.access
        now_ms = server.now_ms()
        if access.has_quotas or self._connection.retries.end_ms > now_ms:
            return None
        decoded = self._try_decode(received, size)
        if decoded is None:
            return None

        correlation_id, request = decoded
        topic = request.topic_data[0]
        data = topic.partition_data[0]
        resolved = server.node.partitions.get_resolved()[topic.name or topic.topic_id]
        partition = resolved.writable.get(data.index)
        if partition is None or data.records is None:
            return None

        lone = LoneRequest(
            self._connection,
            server,
            self.route,
            correlation_id,
            self.client_id,
            request=request,
            topic_name=resolved.name,
            started_ns=perf_counter_ns(),
        )
        if access.has_acls and not is_authorized(lone, Operation.WRITE, ResourceType.TOPIC, resolved.name):
            return None
        if not partition.try_append(data.records, request.acks, server.wall_ms(), lone.on_done, self.client_id):
            return None
        if is_awaited:
            partition.hurry_commit()
        lone.expires_ms = now_ms + min(request.timeout_ms, server.settings.produce_wait_ms_max)
        lone.expire = lone.on_expired
        server.metrics.requests[self.route.key] += 1
        return lone

    def _try_decode(self, received: bytearray, size: int) -> tuple[int, ProduceRequest] | None:
        """Return the correlation id and the request, if the bytes are exactly one lone request with this header."""
        if not received.startswith(self._header_end, _PREFIX.size, size):
            return None
        frame_bytes, key_and_version, correlation_id = _PREFIX.unpack_from(received)
        is_whole_frame = frame_bytes == size - LENGTH_BYTES
        if not is_whole_frame or frame_bytes > self._frame_bytes_max or key_and_version != self._key_and_version:
            return None
        try:
            # The slice is a copy, which the partition may keep.
            request, _ = self._decode(memoryview(received[LENGTH_BYTES:size]), self._body_position)
        except MalformedError:
            return None
        return (correlation_id, request) if _has_one_plain_batch(request) else None
