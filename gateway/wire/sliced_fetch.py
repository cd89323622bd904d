"""A Fetch codec that leaves topics encoded, so that the server can skip those that have not changed.

A *topic key* is a topic's name or id as the message's version encodes it, which is the same in requests and responses.
The generated functions handle everything outside the topic arrays, requests with tagged topics or partitions, and the
errors for malformed requests.
"""

import struct
from collections.abc import Callable, Iterable, Sequence
from functools import lru_cache
from struct import Struct
from typing import Final, NamedTuple

from store import kernel

from .errors import MalformedError
from .messages import fetch
from .messages.fetch import FetchPartition, FetchRequest, FetchResponse, LeaderIdAndEpoch
from .primitives import (
    COMPACT_NULL,
    ELEMENTS_MAX,
    INT16,
    INT32,
    ZERO_UUID,
    Buffer,
    read_compact_string,
    read_legacy_string,
    read_unsigned,
    unsigned,
)

LOG_START_FROM: Final = 5
SESSIONS_FROM: Final = 7
EPOCHS_FROM: Final = 9
RACKS_FROM: Final = 11
FLEXIBLE_FROM: Final = 12
TOPIC_IDS_FROM: Final = 13
NO_REPLICA_ID_FROM: Final = 15
JOINED_BYTES_MAX: Final = 16 << 10

_OFFSETS: Final = Struct(">ihqqq")
_ABORTED: Final = Struct(">qq")
_LEADER_TAG: Final = Struct(">BBBiiB")

PartitionSpec = tuple[int, int, int, int]
"""A requested partition's index, leader epoch, offset and size limit."""


class SlicedRequest(NamedTuple):
    """A Fetch request. `topics` maps each topic key to its encoded partitions, and replaces `fields.topics`."""

    fields: FetchRequest
    topics: dict[bytes, bytes]


class SlicedResponse(FetchResponse):
    """A Fetch response whose encoded topics, `parts`, replace `responses`.

    `withhold` returns the response to send instead if a quota does not allow this one.
    """

    topic_count: int = 0
    parts: Sequence[Buffer] = ()
    withhold: "Callable[[], SlicedResponse] | None" = None


class FetchCodec:
    """The codec of one version. `no_tags` ends a topic or partition."""

    def __init__(self, version: int) -> None:
        self.version = version
        self.has_topic_ids = version >= TOPIC_IDS_FROM
        self._is_flexible = version >= FLEXIBLE_FROM
        self.no_tags = COMPACT_NULL if self._is_flexible else b""
        self.encode_length: Callable[[int], bytes] = _encode_compact_length if self._is_flexible else INT32.pack
        self._empty = self.encode_length(0)
        self.no_records = self._empty + self.no_tags
        """The end of a partition without records."""
        self._request_head_bytes = 13 + 8 * (version >= SESSIONS_FROM) + 4 * (version < NO_REPLICA_ID_FROM)
        self._response_head_bytes = 4 + 6 * (version >= SESSIONS_FROM)
        self.encode_offsets: Callable[..., bytes] = _OFFSETS.pack if version >= LOG_START_FROM else _encode_old_offsets
        """Encodes the start of a partition: its index, error code, high watermark, last stable offset and log start.

        `encode_details`, the records with their length, and the tags follow it.
        """
        skipped = 8 * (version >= LOG_START_FROM) + 4 * self._is_flexible
        self._spec = Struct(f">i{'i' * (version >= EPOCHS_FROM)}q{skipped}xi{'x' * self._is_flexible}")

    # Requests

    def decode_request(self, frame: memoryview, position: int) -> tuple[SlicedRequest, int]:
        """Raises MalformedError."""
        try:
            return self._slice(bytes(frame[position:])), len(frame)
        except IndexError, struct.error, MalformedError:
            request, end = fetch.REQUEST_DECODERS[self.version](frame, position)
        for topic in request.topics:
            topic.partitions = [
                FetchPartition(
                    one.partition, one.current_leader_epoch, one.fetch_offset, -1, -1, one.partition_max_bytes
                )
                for one in topic.partitions
            ]
        return self._slice(b"".join(fetch.REQUEST_ENCODERS[self.version](request))), end

    def _slice(self, data: bytes) -> SlicedRequest:
        is_flexible, has_ids, stride = self._is_flexible, self.has_topic_ids, self._spec.size
        element_count, at = self._read_length(data, self._request_head_bytes, INT32)
        topics: dict[bytes, bytes] = {}
        repeated: dict[bytes, list[bytes]] = {}
        if (
            has_ids
            and kernel.compiled is not None
            and (end := kernel.compiled.slice_topics(data, at, element_count, stride, topics))
        ):
            at, element_count = end, 0
        for _ in range(element_count):
            key_end = at + 16 if has_ids else sum(self._read_length(data, at, INT16))
            count, first = data[key_end] - 1, key_end + 1
            if not (is_flexible and 0 <= count < 127):
                count, first = self._read_length(data, key_end, INT32)
            key, at = data[at:key_end], first + count * stride
            specs = data[first:at]
            element_count += count
            if element_count > ELEMENTS_MAX or (is_flexible and (data[at] or any(specs[stride - 1 :: stride]))):
                raise MalformedError("the request has tagged fields or too many elements")
            at += is_flexible
            if key in topics:
                repeated.setdefault(key, [topics[key]]).append(specs)
            else:
                topics[key] = specs
        if at > len(data):
            raise MalformedError("the request is truncated")
        for key, pieces in repeated.items():
            topics[key] = b"".join(pieces)
        rest = memoryview(data[: self._request_head_bytes] + self._empty + data[at:])
        return SlicedRequest(fetch.REQUEST_DECODERS[self.version](rest, 0)[0], topics)

    def _read_length(self, data: bytes, at: int, legacy: Struct) -> tuple[int, int]:
        if self._is_flexible:
            length, at = read_unsigned(memoryview(data), at, len(data))
            length -= 1
        else:
            length, at = legacy.unpack_from(data, at)[0], at + legacy.size
        if length < 0:
            raise MalformedError("a length is negative")
        return length, at

    def decode_partitions(self, specs: bytes) -> Iterable[PartitionSpec]:
        found = self._spec.iter_unpack(specs)
        return found if self.version >= EPOCHS_FROM else [(index, -1, offset, limit) for index, offset, limit in found]

    def decode_key(self, key: bytes) -> tuple[str, bytes]:
        """Return the name and the id in a topic key, one of which is empty or zero. Raises MalformedError."""
        if self.has_topic_ids:
            return "", key
        read = read_compact_string if self._is_flexible else read_legacy_string
        try:
            return read(memoryview(key), 0, len(key))[0], ZERO_UUID
        except UnicodeDecodeError as error:
            raise MalformedError(f"a topic name is not UTF-8: {error}") from error

    def encode_key(self, name: str, topic_id: bytes) -> bytes:
        if self.has_topic_ids:
            return topic_id
        encoded = name.encode()
        return (self.encode_length if self._is_flexible else INT16.pack)(len(encoded)) + encoded

    # Responses

    def encode_details(self, aborted: Sequence[Sequence[int]] | None, replica: int = -1) -> bytes:
        """Encode a partition's aborted transactions, each as (producer id, first offset), and its preferred replica."""
        parts = [self.encode_length(-1 if aborted is None else len(aborted))]
        parts += [_ABORTED.pack(*one[:2]) + self.no_tags for one in aborted or ()]
        return b"".join(parts) + (INT32.pack(replica) if self.version >= RACKS_FROM else b"")

    def encode_leader(self, leader: LeaderIdAndEpoch) -> bytes:
        """Return the replacement for `no_records` that names the partition's leader, in tag 1."""
        return self._empty + _LEADER_TAG.pack(1, 1, _LEADER_TAG.size - 3, leader.leader_id, leader.leader_epoch, 0)

    def encode_response(self, response: SlicedResponse) -> list[Buffer]:
        rest, at = b"".join(fetch.RESPONSE_ENCODERS[self.version](response)), self._response_head_bytes
        parts = [rest[:at] + self.encode_length(response.topic_count), *response.parts, rest[at + len(self._empty) :]]
        return parts if len(parts) > 3 or len(parts[1]) > JOINED_BYTES_MAX else [b"".join(parts)]


def _encode_old_offsets(*fields: int) -> bytes:
    return _OFFSETS.pack(*fields)[:-8]


@lru_cache(4_096)
def _encode_compact_length(length: int) -> bytes:
    return unsigned(length + 1)


CODECS: Final = {version: FetchCodec(version) for version in fetch.REQUEST_DECODERS}
REQUEST_DECODERS: Final = {version: codec.decode_request for version, codec in CODECS.items()}
RESPONSE_ENCODERS: Final = {version: codec.encode_response for version, codec in CODECS.items()}
