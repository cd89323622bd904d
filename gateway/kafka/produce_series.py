"""Handles consecutive Produce requests of a connection as one *series*, which still gets one response for each.

librdkafka sends a request for each partition, so each batch would pay the fixed cost of a request. A series is no
larger than one small frame, and so counts as one request in flight. Its responses are sent when all are known, or
at the connection's next sweep as far as they are.
"""

import struct
from collections.abc import Callable, Sequence
from typing import Final, cast

from ..wire.errors import MalformedError
from ..wire.messages.produce import NodeEndpoint, ProduceRequest, ProduceResponse, TopicProduceResponse
from ..wire.primitives import Buffer
from .fair_scheduling import TimeSlice
from .frames import RequestFrameReader
from .routes import Route
from .settings import LARGE_FRAME_BYTES

_HEADER: Final = struct.Struct(">iih")
"""The API key and version, the correlation id, and the length of the client id."""
_CLIENT_ID_POSITION: Final = 8
_OPTIONS_BYTES: Final = 6
"""The size of acks and the timeout, which follow the transactional id."""


class ProduceSeries:
    """`first` is the frame that `reader` has just returned. The handler sets `topics`, with one for each request."""

    __slots__ = ("_first", "_ids", "_reader", "_route", "_sent_count", "joined_count", "topics")

    def __init__(self, reader: RequestFrameReader, first: memoryview, route: Route, correlation_id: int) -> None:
        self._reader, self._first, self._route = reader, first, route
        self._ids = [correlation_id]
        self._sent_count = self.joined_count = 0
        self.topics: Sequence[TopicProduceResponse] = ()

    def extend(self, try_append: Callable[[ProduceRequest], bool], time_slice: TimeSlice) -> None:
        """Consume the following requests while they have equal options, and `try_append` accepts their only batch.

        The first request must have no transactional id. Call this before its handler returns to the event loop.
        """
        reader, first, route = self._reader, self._first, self._route
        api, _, client_id_bytes = _HEADER.unpack_from(first)
        body = _HEADER.size + max(0, client_id_bytes) + route.has_tags
        # A wrapped handler, as for tracing, must see each request.
        if route.handle is not route.api.handle or (route.has_tags and (first[body - 1] or first[body])):
            return
        common = bytes(first[_CLIENT_ID_POSITION : body + (1 if route.has_tags else 2) + _OPTIONS_BYTES])
        room_bytes = LARGE_FRAME_BYTES - len(first)
        decode = cast("Callable[[memoryview, int], tuple[ProduceRequest, int]]", route.decode)
        while (frame := reader.peek_frame(room_bytes)) is not None and frame.startswith(common, _CLIENT_ID_POSITION):
            frame_api, correlation_id, _ = _HEADER.unpack_from(frame)
            if frame_api != api or time_slice.is_exhausted:
                return
            try:
                request, _ = decode(memoryview(frame), body)
            except MalformedError:
                return
            if not try_append(request):
                return
            reader.skip_frame(frame)
            self._ids.append(correlation_id)
            self.joined_count += 1
            room_bytes -= len(frame)

    def take_committed(self) -> list[Buffer]:
        """Encode the leading requests that have succeeded, so that a stalled shard cannot make them time out."""
        end = self._sent_count
        while end < self.joined_count and self.topics[end].partition_responses[0].base_offset >= 0:
            end += 1
        return self._encode_until(end, ())

    def encode_frames(self, response: object) -> list[Buffer]:
        """Encode the remaining responses, given the one for the whole series."""
        return [b"".join(self._encode_until(len(self._ids), cast("ProduceResponse", response).node_endpoints))]

    def _encode_until(self, end: int, endpoints: Sequence[NodeEndpoint]) -> list[Buffer]:
        parts: list[Buffer] = []
        for at in range(self._sent_count, end):
            own = ProduceResponse([topic := self.topics[at]])
            if endpoints and (leader := topic.partition_responses[0].current_leader) is not None:
                own.node_endpoints = [one for one in endpoints if one.node_id == leader.leader_id]
            parts += self._route.encode_frame(self._ids[at], own)
        self._sent_count = end
        return parts
