"""Handles consecutive Produce requests of a connection as one *series*, which still gets one response for each.

librdkafka sends a request for each partition, so each batch would pay the fixed cost of a request. A series is no
larger than one small frame, and so counts as one request in flight. Its responses are sent when all are known.
"""

import struct
from collections.abc import Callable
from typing import Final, cast

from ..wire.errors import MalformedError
from ..wire.messages.produce import ProduceRequest, ProduceResponse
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
    """`first` is the frame that `reader` has just returned, and `joined` has the correlation ids of the others."""

    __slots__ = ("_first", "_reader", "_route", "joined")

    def __init__(self, reader: RequestFrameReader, first: memoryview, route: Route) -> None:
        self._reader, self._first, self._route = reader, first, route
        self.joined: list[int] = []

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
            self.joined.append(correlation_id)
            room_bytes -= len(frame)

    def encode_frames(self, correlation_id: int, response: object) -> list[Buffer]:
        """Split the response of the series, which has one topic for each request, and encode the parts."""
        encode, whole = self._route.encode_frame, cast("ProduceResponse", response)
        if not self.joined:
            return encode(correlation_id, response)
        parts: list[Buffer] = []
        for own_id, topic in zip([correlation_id, *self.joined], whole.responses, strict=True):
            own = ProduceResponse([topic])
            if whole.node_endpoints and (leader := topic.partition_responses[0].current_leader) is not None:
                own.node_endpoints = [one for one in whole.node_endpoints if one.node_id == leader.leader_id]
            parts += encode(own_id, own)
        return [b"".join(parts)]
