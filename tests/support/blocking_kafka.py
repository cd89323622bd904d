"""Blocking version of `raw_kafka`, for tests without an event loop. It can also send invalid requests."""

import socket
import struct
import time
from collections.abc import Callable, Sequence
from typing import Self, TypeVar

from gateway.wire.error_codes import ErrorCode
from gateway.wire.headers import decode_response_header, response_header_version
from gateway.wire.messages.fetch import PartitionData
from gateway.wire.messages.list_offsets import (
    ListOffsetsPartition,
    ListOffsetsPartitionResponse,
    ListOffsetsRequest,
    ListOffsetsTopic,
)
from store.model.events import Record
from store.records.batches import decode_records, encode_batch, split_batches
from tests.support.produce import fetch_request, fetched, produce_request, produced
from tests.support.raw_kafka import messages_of, request_frame

RESPONSE_DEADLINE_S = 30.0
APPEND_DEADLINE_S = 60.0
_PAUSE_S = 0.02
# After these errors, a client refreshes its metadata and retries.
RETRIABLE = frozenset(
    {ErrorCode.NOT_LEADER_OR_FOLLOWER, ErrorCode.REQUEST_TIMED_OUT, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION}
)


class BlockingKafka:
    """One connection to `HOST:PORT`; a context manager."""

    def __init__(self, address: str, *, deadline_s: float = RESPONSE_DEADLINE_S) -> None:
        host, port = address.rsplit(":", 1)
        self.socket = socket.create_connection((host, int(port)), timeout=deadline_s)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._sent: list[tuple[str, int]] = []

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.socket.close()

    def send(self, api: str, version: int, message: object) -> int:
        """Send a request and return its correlation id."""
        correlation_id = len(self._sent)
        self._sent.append((api, version))
        self.socket.sendall(request_frame(api, version, correlation_id, message))
        return correlation_id

    def receive(self) -> tuple[int, object]:
        """Read the next response. Raise `ConnectionError` if the node closed the connection, or `TimeoutError`."""
        (size,) = struct.unpack(">i", self._read_exactly(4))
        body = memoryview(self._read_exactly(size))
        (correlation_id,) = struct.unpack_from(">i", body)
        api, version = self._sent[correlation_id]
        messages = messages_of(api)
        head = response_header_version(messages.API_KEY, version, messages.FLEXIBLE_FROM)
        _, position = decode_response_header(body, head)
        message, end = messages.RESPONSE_DECODERS[version](body, position)
        assert end == len(body), f"{api} {version}: {len(body) - end} extra bytes after the response"
        return correlation_id, message

    def call(self, api: str, version: int, message: object) -> object:
        sent_id = self.send(api, version, message)
        correlation_id, response = self.receive()
        assert correlation_id == sent_id
        return response

    def is_closed(self) -> bool:
        """Wait for the node to close the connection. Return False if data arrives, or raise `TimeoutError`."""
        try:
            return not self.socket.recv(1)
        except ConnectionError:
            return True

    def read_until_closed(self) -> bytes:
        """Read until the node closes the connection, or raise `TimeoutError`."""
        return b"".join(iter(lambda: self.socket.recv(1 << 16), b""))

    def _read_exactly(self, count: int) -> bytes:
        parts: list[bytes] = []
        while count:
            part = self.socket.recv(min(count, 1 << 20))
            if not part:
                raise ConnectionResetError("the node closed the connection")
            parts.append(part)
            count -= len(part)
        return b"".join(parts)

    # Common requests.

    def produce(self, topic: str, partition: int, batch: bytes, *, acks: int = -1) -> tuple[ErrorCode, int]:
        """Produce one batch and return the error code and the base offset."""
        response = produced(
            self.call("produce", 9, produce_request(batch, topic=topic, partition=partition, acks=acks))
        )
        return ErrorCode(response.error_code), response.base_offset

    def append(self, topic: str, partition: int, rows: Sequence[Record]) -> int:
        """Produce one batch, retrying on retriable errors, and return the base offset."""
        batch = encode_batch([row._replace(offset=number) for number, row in enumerate(rows)], base_offset=0)
        end = time.monotonic() + APPEND_DEADLINE_S
        while True:
            code, offset = self.produce(topic, partition, batch)
            if code is ErrorCode.NONE:
                return offset
            assert code in RETRIABLE, f"{topic}-{partition}: {code.name}"
            assert time.monotonic() < end, f"{topic}-{partition}: still {code.name}"
            time.sleep(_PAUSE_S)

    def offset_at(self, topic: str, partition: int, timestamp_ms: int, *, version: int = 5) -> tuple[int, int]:
        """Return the offset and timestamp that ListOffsets finds. Pass -1 for the log end, -2 for the log start."""
        spec = ListOffsetsPartition(partition, timestamp=timestamp_ms)
        request = ListOffsetsRequest(replica_id=-1, topics=[ListOffsetsTopic(topic, [spec])])

        def send_request() -> ListOffsetsPartitionResponse:
            return self.call("list_offsets", version, request).topics[0].partitions[0]

        found = _retry_until_leader(send_request)
        return found.offset, found.timestamp

    def end(self, topic: str, partition: int) -> int:
        return self.offset_at(topic, partition, -1)[0]

    def read(self, topic: str, partition: int, offset: int, *, wait_ms: int = 0) -> list[Record]:
        """Return the records that one fetch from `offset` yields."""
        return self._fetch(topic, partition, offset, wait_ms)[0]

    def _fetch(self, topic: str, partition: int, offset: int, wait_ms: int = 0) -> tuple[list[Record], int]:
        """Return the records from `offset` on, and the offset after the last batch, which may cover a gap."""
        request = fetch_request(
            (topic, partition, offset), wait_ms=wait_ms, partition_bytes_max=4 << 20, bytes_max=4 << 20
        )
        found = _retry_until_leader(lambda: fetched(self.call("fetch", 11, request))[0])
        rows: list[Record] = []
        data, end = found.records, offset
        if data:
            for position, header in split_batches(memoryview(data)):
                is_gap_marker = header.is_control and header.producer_id < 0
                if not is_gap_marker:
                    rows += decode_records(memoryview(data)[position : position + header.length_bytes])
                end = header.last_offset + 1
        return [row for row in rows if row.offset >= offset], end

    def read_all(self, topic: str, partition: int, offset: int = 0) -> list[Record]:
        """Return all records from `offset` to the current log end."""
        rows: list[Record] = []
        end = self.end(topic, partition)
        while offset < end:
            found, offset = self._fetch(topic, partition, offset)
            rows += found
        return rows


T = TypeVar("T", ListOffsetsPartitionResponse, PartitionData)


def _retry_until_leader(send_request: Callable[[], T]) -> T:
    """Retry while the partition has no leader, as clients do. A view is not served until it has caught up."""
    end = time.monotonic() + RESPONSE_DEADLINE_S
    while (found := send_request()).error_code == ErrorCode.NOT_LEADER_OR_FOLLOWER and time.monotonic() < end:
        time.sleep(_PAUSE_S)
    assert found.error_code == 0, ErrorCode(found.error_code).name
    return found
