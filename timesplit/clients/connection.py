"""A blocking Kafka connection with request pipelining. Responses arrive in the order of the requests."""

import socket
import ssl
import time
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Final, Generic, TypeVar

from gateway.wire.frames import LENGTH_BYTES, add_length_prefix, check_frame_size
from gateway.wire.headers import (
    RequestHeader,
    decode_response_header,
    encode_request_header,
    request_header_version,
    response_header_version,
)
from gateway.wire.messages import (
    api_versions,
    create_topics,
    delete_records,
    delete_topics,
    describe_acls,
    describe_configs,
    describe_log_dirs,
    fetch,
    find_coordinator,
    init_producer_id,
    join_group,
    leave_group,
    list_groups,
    list_offsets,
    metadata,
    offset_commit,
    offset_fetch,
    produce,
    sasl_authenticate,
    sasl_handshake,
    sync_group,
)
from gateway.wire.primitives import INT32, Buffer

RESPONSE_TIMEOUT_S: Final = 60.0
CONNECT_TIMEOUT_S: Final = 10.0
CLIENT_ID: Final = "timesplit-backup"
# A SASL session is renewed after this share of its lifetime.
RENEWAL_SHARE: Final = 0.8

RequestT = TypeVar("RequestT")
ResponseT = TypeVar("ResponseT")


@dataclass(frozen=True, slots=True)
class ClientApi(Generic[RequestT, ResponseT]):
    """A Kafka API, with its codecs and the version that this client uses."""

    key: int
    version: int
    flexible_from: int | None
    encoders: Mapping[int, Callable[[RequestT], list[Buffer]]]
    decoders: Mapping[int, Callable[[memoryview, int], tuple[ResponseT, int]]]


PRODUCE: Final = ClientApi(0, 9, produce.FLEXIBLE_FROM, produce.REQUEST_ENCODERS, produce.RESPONSE_DECODERS)
FETCH: Final = ClientApi(1, 12, fetch.FLEXIBLE_FROM, fetch.REQUEST_ENCODERS, fetch.RESPONSE_DECODERS)
LIST_OFFSETS: Final = ClientApi(
    2, 7, list_offsets.FLEXIBLE_FROM, list_offsets.REQUEST_ENCODERS, list_offsets.RESPONSE_DECODERS
)
METADATA: Final = ClientApi(3, 9, metadata.FLEXIBLE_FROM, metadata.REQUEST_ENCODERS, metadata.RESPONSE_DECODERS)
OFFSET_COMMIT: Final = ClientApi(
    8, 8, offset_commit.FLEXIBLE_FROM, offset_commit.REQUEST_ENCODERS, offset_commit.RESPONSE_DECODERS
)
OFFSET_FETCH: Final = ClientApi(
    9, 7, offset_fetch.FLEXIBLE_FROM, offset_fetch.REQUEST_ENCODERS, offset_fetch.RESPONSE_DECODERS
)
FIND_COORDINATOR: Final = ClientApi(
    10, 3, find_coordinator.FLEXIBLE_FROM, find_coordinator.REQUEST_ENCODERS, find_coordinator.RESPONSE_DECODERS
)
JOIN_GROUP: Final = ClientApi(
    11, 9, join_group.FLEXIBLE_FROM, join_group.REQUEST_ENCODERS, join_group.RESPONSE_DECODERS
)
LEAVE_GROUP: Final = ClientApi(
    13, 4, leave_group.FLEXIBLE_FROM, leave_group.REQUEST_ENCODERS, leave_group.RESPONSE_DECODERS
)
SYNC_GROUP: Final = ClientApi(
    14, 4, sync_group.FLEXIBLE_FROM, sync_group.REQUEST_ENCODERS, sync_group.RESPONSE_DECODERS
)
LIST_GROUPS: Final = ClientApi(
    16, 4, list_groups.FLEXIBLE_FROM, list_groups.REQUEST_ENCODERS, list_groups.RESPONSE_DECODERS
)
API_VERSIONS: Final = ClientApi(
    18, 0, api_versions.FLEXIBLE_FROM, api_versions.REQUEST_ENCODERS, api_versions.RESPONSE_DECODERS
)
DESCRIBE_ACLS: Final = ClientApi(
    29, 2, describe_acls.FLEXIBLE_FROM, describe_acls.REQUEST_ENCODERS, describe_acls.RESPONSE_DECODERS
)
DESCRIBE_CONFIGS: Final = ClientApi(
    32, 4, describe_configs.FLEXIBLE_FROM, describe_configs.REQUEST_ENCODERS, describe_configs.RESPONSE_DECODERS
)
DESCRIBE_LOG_DIRS: Final = ClientApi(
    35, 2, describe_log_dirs.FLEXIBLE_FROM, describe_log_dirs.REQUEST_ENCODERS, describe_log_dirs.RESPONSE_DECODERS
)
INIT_PRODUCER_ID: Final = ClientApi(
    22, 4, init_producer_id.FLEXIBLE_FROM, init_producer_id.REQUEST_ENCODERS, init_producer_id.RESPONSE_DECODERS
)

CREATE_TOPICS: Final = ClientApi(
    19, 5, create_topics.FLEXIBLE_FROM, create_topics.REQUEST_ENCODERS, create_topics.RESPONSE_DECODERS
)
DELETE_RECORDS: Final = ClientApi(
    21, 2, delete_records.FLEXIBLE_FROM, delete_records.REQUEST_ENCODERS, delete_records.RESPONSE_DECODERS
)
DELETE_TOPICS: Final = ClientApi(
    20, 5, delete_topics.FLEXIBLE_FROM, delete_topics.REQUEST_ENCODERS, delete_topics.RESPONSE_DECODERS
)

SASL_HANDSHAKE: Final = ClientApi(
    17, 1, sasl_handshake.FLEXIBLE_FROM, sasl_handshake.REQUEST_ENCODERS, sasl_handshake.RESPONSE_DECODERS
)
SASL_AUTHENTICATE: Final = ClientApi(
    36, 2, sasl_authenticate.FLEXIBLE_FROM, sasl_authenticate.REQUEST_ENCODERS, sasl_authenticate.RESPONSE_DECODERS
)


class NodeConnection(ABC):
    """Requests to one node and their responses.

    Every method can raise OSError, or MalformedError for an invalid response. The connection is unusable after either.
    """

    def __init__(self, client_id: str = CLIENT_ID) -> None:
        self._client_id = client_id
        self._sent_count = 0
        self._outstanding: deque[int] = deque()

    def call(self, api: ClientApi[RequestT, ResponseT], request: RequestT) -> ResponseT:
        self.send(api, request)
        return self.receive(api)

    def send(self, api: ClientApi[RequestT, ResponseT], request: RequestT) -> None:
        header = RequestHeader(api.key, api.version, self._sent_count, self._client_id)
        head = encode_request_header(header, request_header_version(api.key, api.version, api.flexible_from))
        self._write_frame([head, *api.encoders[api.version](request)])
        self._outstanding.append(self._sent_count)
        self._sent_count += 1

    def receive(self, api: ClientApi[RequestT, ResponseT]) -> ResponseT:
        """Read the response to the oldest outstanding request, which must belong to `api`."""
        frame = self._read_frame()
        correlation_id, position = decode_response_header(
            frame, response_header_version(api.key, api.version, api.flexible_from)
        )
        if correlation_id != self._outstanding.popleft():
            raise OSError(
                f"Received a response to request {correlation_id}, which is not the oldest outstanding request."
            )
        return api.decoders[api.version](frame, position)[0]

    @abstractmethod
    def close(self) -> None: ...

    @abstractmethod
    def _write_frame(self, parts: list[Buffer]) -> None: ...

    @abstractmethod
    def _read_frame(self) -> memoryview: ...


class ClientConnection(NodeConnection):
    """A connection to one Kafka listener. It reauthenticates before its SASL session expires (KIP-368)."""

    def __init__(self, address: tuple[str, int], client_id: str = CLIENT_ID, tls: ssl.SSLContext | None = None) -> None:
        super().__init__(client_id)
        self._socket = socket.create_connection(address, timeout=CONNECT_TIMEOUT_S)
        if tls is not None:
            self._socket = tls.wrap_socket(self._socket, server_hostname=address[0])
        self._socket.settimeout(RESPONSE_TIMEOUT_S)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._log_in_again: Callable[[ClientConnection], None] | None = None
        self._renewal_s = 0.0
        self._muted_until_s = 0.0

    def schedule_login(self, lifetime_ms: int, log_in: Callable[["ClientConnection"], None]) -> None:
        """Have `send` call `log_in` once, when a session that has just begun is about to expire."""
        self._log_in_again = log_in
        self._renewal_s = time.monotonic() + RENEWAL_SHARE * lifetime_ms / 1_000

    def send(self, api: ClientApi[RequestT, ResponseT], request: RequestT) -> None:
        # A broker that enforces a quota checks the session only when it reads requests again (KIP-219).
        is_expiring = max(time.monotonic(), self._muted_until_s) >= self._renewal_s
        log_in = self._log_in_again
        if log_in is not None and is_expiring and not self._outstanding:
            self._log_in_again = None
            log_in(self)
        super().send(api, request)

    def receive(self, api: ClientApi[RequestT, ResponseT]) -> ResponseT:
        response = super().receive(api)
        self._muted_until_s = time.monotonic() + getattr(response, "throttle_time_ms", 0) / 1_000
        return response

    def set_timeout(self, timeout_s: float) -> None:
        self._socket.settimeout(timeout_s)

    def close(self) -> None:
        self._socket.close()

    def _write_frame(self, parts: list[Buffer]) -> None:
        for part in add_length_prefix(parts):
            self._socket.sendall(part)

    def _read_frame(self) -> memoryview:
        (declared_size,) = INT32.unpack(self._read_exactly(LENGTH_BYTES))
        return self._read_exactly(check_frame_size(declared_size, FRAME_BYTES_MAX))

    def _read_exactly(self, size: int) -> memoryview:
        buffer = memoryview(bytearray(size))
        position = 0
        while position < size:
            if not (count := self._socket.recv_into(buffer[position:])):
                raise ConnectionError("The node closed the connection.")
            position += count
        return buffer


# A fetch returns at least one batch, which can be as large as the produce request that contained it.
FRAME_BYTES_MAX: Final = 1 << 30
