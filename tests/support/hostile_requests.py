"""Seeded Kafka protocol fuzzer: well-formed requests full of odd values, mixed with corrupted ones.

It cycles through every supported API and version. A well-formed request must get a response that decodes exactly in its
version and reports no internal error.
"""

import socket
import struct
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from itertools import islice
from random import Random
from typing import NamedTuple

from gateway.kafka.authentication import LOGIN_MS_MAX
from gateway.kafka.dispatch import API_TABLE
from gateway.wire.apis import SUPPORTED_APIS
from gateway.wire.error_codes import ErrorCode
from gateway.wire.headers import decode_response_header, response_header_version
from gateway.wire.messages.produce import ProduceRequest
from gateway.wire.messages.sasl_authenticate import SaslAuthenticateRequest
from gateway.wire.messages.sasl_handshake import SaslHandshakeRequest
from gateway.wire.primitives import ELEMENTS_MAX, Message, unsigned
from tests.support.damage import damaged, damaged_batch
from tests.support.random_requests import TEXTS, RandomRequests, inflate_list, lists_in, structure_of
from tests.support.raw_kafka import batch_of, messages_of, request_frame

TOPICS = ("plain", "stream", "stream.__time", "made-1", "made-2", "__consumer_offsets", "nowhere")
GROUPS = ("group-1", "group-2", "team/app")
USER, PASSWORD = "alice", "a secret of tests"
RESPONSE_DEADLINE_S = 60.0
DAMAGED_DEADLINE_S = 0.2
PIPELINED_BYTES_MAX = 16_384
"""Limit for pipelined requests, small enough to fit the socket buffers of both sides."""
TAGS_MAX = 4
KNOWN_VALUES = {
    **dict.fromkeys(("topic", "topic_name", "topic_names", "subscribed_topic_names"), TOPICS),
    **dict.fromkeys(("group_id", "group_ids", "groups", "groups_names"), GROUPS),
    **dict.fromkeys(("transactional_id", "transactional_ids", "v3_and_below_transactional_id"), ("paying", "")),
    **dict.fromkeys(("partition", "partition_index", "partition_indexes", "partitions", "index"), (0, 1, 2)),
    **dict.fromkeys(("broker_ids", "replicas", "broker_id"), (1, 2)),
    **dict.fromkeys(("session_timeout_ms", "rebalance_timeout_ms"), (10, 100)),
    **dict.fromkeys(("resource_type", "resource_type_filter"), (1, 2, 3, 4, 5, 8)),
    **dict.fromkeys(("principal", "principal_filter"), ("User:alice", "User:*", "User:bob", "alice")),
    **dict.fromkeys(("resource_name", "resource_name_filter"), (*TOPICS, "", "1", "kafka-cluster")),
    **dict.fromkeys(
        ("name", "key", "coordinator_keys"), (*TOPICS, *GROUPS, "retention.ms", "cleanup.policy", "paying")
    ),
    **dict.fromkeys(("member_id", "group_instance_id", "instance_id"), ("", "me")),
    **dict.fromkeys(("value", "committed_metadata"), ("1", "compact", "delete", "-1")),
    "configuration_keys": ("retention.ms", "segment.bytes"),
    "protocol_type": ("consumer",),
    "protocol_name": ("range",),
    "entity_type": ("user", "client-id", "ip"),
    "mechanism": (1, 2),
    "subscribed_topic_regex": ("p.*", "(a+)+$", "(x{1000}){1000}", ""),
    "transactional_id_pattern": ("p.*", "(a+)+$", "(x{1000}){1000}", ""),
    "state_filters": ("Ongoing", "Empty"),
    "timestamp": (-1, -2, -3, 0, 1_700_000_000_000),
    "acks": (-1, 1),
    "max_wait_ms": (0, 10),
    "producer_id": (0, 1, -1),
    "feature": ("transaction.version", "group.version"),
}
NAMES = {api.key: api.name for api in SUPPORTED_APIS}
VERSIONS = [(key, version) for key, api in API_TABLE.items() for version in range(api.min_version, api.max_version + 1)]
PRODUCE = 0
SASL = frozenset({17, 36})
BROKER, LOGGER = 4, 8
PARTITIONS_MAX = 10_000
HANDSHAKE = request_frame("sasl_handshake", 1, 1, SaslHandshakeRequest("PLAIN"))


class FuzzedFrame(NamedTuple):
    """A request frame with its length prefix. A well-formed one must get a response; any other need not."""

    frame: bytes
    key: int
    version: int
    correlation_id: int
    is_well_formed: bool


@dataclass(slots=True)
class Tally:
    """Outcome counts. `closed` counts connections that the node closed, and `silent` waits for the rest of a frame."""

    frames: int = 0
    answered: int = 0
    closed: int = 0
    silent: int = 0
    codes: Counter[str] = field(default_factory=Counter[str])

    def __str__(self) -> str:
        return (
            f"{self.frames} frames: {self.answered} answered, {self.closed} connections closed, {self.silent} silent;"
            f" {len(self.codes)} codes"
        )


# In these APIs, tagged fields make each list element count as this many elements.
TAGGED = {"fetch": 3}


class HostileRequests:
    """Generates frames from a seed. The fraction `large` has a very long list, and `damage` is corrupted."""

    def __init__(self, seed: int, *, large: float = 0.01, damage: float = 0.3) -> None:
        self.rng = Random(seed)
        self._large, self._damage = large, damage
        self._requests = RandomRequests(self.rng, KNOWN_VALUES)
        self._due: list[tuple[int, int]] = []

    def draw(self) -> FuzzedFrame:
        """Generate a frame for the next API and version. Every pair is used once before any is repeated."""
        rng = self.rng
        if not self._due:
            self._due = rng.sample(VERSIONS, len(VERSIONS))
        key, version = self._due.pop()
        api = API_TABLE[key]
        request = self._requests.draw(NAMES[key], version)
        if rng.random() < self._large and (lists := [*lists_in(request)]):
            inflate_list(*rng.choice(lists), rng.choice((1_000, ELEMENTS_MAX // 2)), is_same=rng.random() < 0.5)
        limit_request(key, request)
        if key == PRODUCE:
            self._fill(request)
        correlation_id = rng.randint(-(2**31), 2**31 - 1)
        client_id = rng.choice(("", "app", "é", "\0", "x" * 300))
        frame = request_frame(api.messages, version, correlation_id, request, client_id)
        frame = self._tagged(frame, key, version, client_id)
        count = count_elements(request) * TAGGED.get(api.messages, 1) + TAGS_MAX
        is_well_formed = len(frame) - 4 <= api.request_bytes_max and count <= ELEMENTS_MAX
        if rng.random() < self._damage:
            body = damaged(rng, frame[4:])
            # Sometimes use a wrong length prefix.
            size = rng.choice((-1, 0, 7, 2**31 - 1, 10**6)) if rng.random() < 0.05 else len(body)
            frame, is_well_formed = struct.pack(">i", size) + body, False
        return FuzzedFrame(frame, key, version, correlation_id, is_well_formed)

    def _fill(self, request: ProduceRequest) -> None:
        """Fill a produce request with valid and corrupted batches."""
        for data in (data for topic in request.topic_data for data in topic.partition_data[:3]):
            if data.records:
                batch = damaged_batch(self.rng) if self.rng.random() < 0.5 else batch_of(b"x", b'{"n":1}')
                data.records = memoryview(batch)

    def _tagged(self, frame: bytes, key: int, version: int, client_id: str) -> bytes:
        """Sometimes add unknown tagged fields to the header and to the end of the body."""
        flexible_from = messages_of(API_TABLE[key].messages).FLEXIBLE_FROM
        if flexible_from is None or version < flexible_from or self.rng.random() < 0.8:
            return frame
        # Two tags in each of the two positions make TAGS_MAX.
        tags = b"\x02" + unsigned(99) + b"\x03abc" + unsigned(2**32 - 1) + b"\x00"
        header_end = 4 + 10 + len(client_id.encode())
        body = frame[4:header_end] + tags + frame[header_end + 1 :]
        if not structure_of(NAMES[key], version).has_tags:
            body = body[:-1] + tags
        return struct.pack(">i", len(body)) + body


def count_elements(message: Message) -> int:
    """Count the elements of all lists in a message, recursively."""
    count = 0
    for name in message.__struct_fields__:
        value = getattr(message, name)
        if isinstance(value, list):
            # Four numbers count as one element.
            count += len(value) >> 2 * isinstance(next(iter(value), ""), int)
            # A list of equal elements repeats one object, so count that object only once.
            same = {id(one): one for one in value if isinstance(one, Message)}
            count += (
                sum(count_elements(one) for one in value)
                if len(same) > 1
                else len(value) * sum(map(count_elements, same.values()))
            )
        elif isinstance(value, Message):
            count += count_elements(value)
    return count


def limit_request(key: int, request: Message) -> None:
    """Limit a request so that it cannot disturb other clients, exhaust the test's resources or block for long."""
    messages = API_TABLE[key].messages
    for name in ("timeout_ms", "max_wait_ms", "session_timeout_ms", "rebalance_timeout_ms"):
        if getattr(request, name, 0) > 100 and messages != "init_producer_id":
            setattr(request, name, 100)
    match messages:
        case "produce":
            # With acks=0 there would be no response to check.
            request.acks = request.acks or 1
        case "create_topics":
            request.validate_only |= len(request.topics) > 10
            for topic in request.topics[:10]:
                topic.num_partitions = 2 if 2 < topic.num_partitions <= PARTITIONS_MAX else topic.num_partitions
                topic.assignments = topic.assignments[:3]
        case "create_partitions":
            for topic in request.topics[:1_000]:
                topic.count = 3 if 3 < topic.count <= PARTITIONS_MAX else topic.count
        case "alter_configs" | "incremental_alter_configs":
            request.validate_only |= any(one.resource_type in {BROKER, LOGGER} for one in request.resources)
        case "alter_client_quotas":
            for part in (part for entry in request.entries for part in entry.entity):
                part.entity_name = "10.9.8.7" if part.entity_type == "ip" else "somebody"
        case "alter_user_scram_credentials":
            for one in (*request.deletions, *request.upsertions):
                one.name = "bob" if one.name == USER else one.name
        case _:
            """Other requests need no limits."""


class FuzzConnection:
    """One connection of the fuzzer."""

    def __init__(self, address: str, tally: Tally) -> None:
        host, port = address.rsplit(":", 1)
        self._opened_s = time.monotonic()
        self.socket = socket.create_connection((host, int(port)), timeout=RESPONSE_DEADLINE_S)
        self._tally = tally

    def log_in(self, password: str) -> bool | None:
        """Return whether a SASL PLAIN login succeeds, or None if this thread, one of hundreds, has sent it too late."""
        message = f"\0{USER}\0{password}".encode()
        self.socket.sendall(HANDSHAKE + request_frame("sasl_authenticate", 1, 2, SaslAuthenticateRequest(message)))
        sent_ms = (time.monotonic() - self._opened_s) * 1000
        if sent_ms > LOGIN_MS_MAX * 0.8:
            return None
        codes = [one[4:6] for one in islice(self._responses(), 2)]
        assert len(codes) == 2, f"the connection was closed on a login that was sent after {sent_ms:.0f} ms"
        return codes[1] == b"\0\0"

    def exchange(self, sent: Sequence[FuzzedFrame]) -> bool:
        """Send the frames and check the responses. Return False if the connection is closed or no longer usable."""
        self._tally.frames += len(sent)
        are_well_formed = all(one.is_well_formed for one in sent)
        can_continue = are_well_formed and SASL.isdisjoint(one.key for one in sent)
        self.socket.settimeout(RESPONSE_DEADLINE_S if are_well_formed else DAMAGED_DEADLINE_S)
        pending = list(sent)
        try:
            self.socket.sendall(b"".join(one.frame for one in sent))
            for response in self._responses():
                check(pending.pop(0), response, self._tally)
                if not pending:
                    return can_continue
        except TimeoutError:
            assert not (pending and pending[0].is_well_formed), (
                f"timed out waiting for a response: {describe_frame(pending[0])}"
            )
            self._tally.silent += 1
            return False
        except ConnectionError:
            """Treat a reset like an orderly close."""
        assert not (pending and pending[0].is_well_formed), f"the connection was closed: {describe_frame(pending[0])}"
        self._tally.closed += 1
        return False

    def _responses(self) -> Iterator[bytes]:
        """Yield response bodies until the node closes the connection."""
        data = bytearray()
        while part := self.socket.recv(1 << 18):
            data += part
            while len(data) >= 4 and len(data) >= (size := 4 + struct.unpack_from(">i", data)[0]):
                yield bytes(data[4:size])
                del data[:size]


def check(sent: FuzzedFrame, response: bytes, tally: Tally) -> None:
    """Assert that the response to a well-formed request decodes exactly and reports no internal error."""
    tally.answered += 1
    (correlation_id,) = struct.unpack_from(">i", response)
    if not sent.is_well_formed:
        return
    assert correlation_id == sent.correlation_id, f"wrong correlation id: {describe_frame(sent)}"
    messages, body = messages_of(API_TABLE[sent.key].messages), memoryview(response)
    header = response_header_version(sent.key, sent.version, messages.FLEXIBLE_FROM)
    message, end = messages.RESPONSE_DECODERS[sent.version](body, decode_response_header(body, header)[1])
    assert end == len(body), f"{len(body) - end} extra bytes after the response: {describe_frame(sent)}"
    codes = {*codes_in(message)}
    assert ErrorCode.UNKNOWN_SERVER_ERROR not in codes, f"internal server error: {describe_frame(sent)}"
    tally.codes.update(ErrorCode(code).name for code in codes)


def codes_in(message: Message) -> Iterator[int]:
    """Yield the error codes in a response, looking at the first 20 elements of each list."""
    for name in message.__struct_fields__:
        value = getattr(message, name)
        if name.endswith("error_code"):
            yield value
        for inner in value[:20] if isinstance(value, list) else (value,):
            if isinstance(inner, Message):
                yield from codes_in(inner)


def describe_frame(sent: FuzzedFrame) -> str:
    """Format a request with enough detail to reproduce it."""
    text = sent.frame.hex() if len(sent.frame) < 2_000 else f"{sent.frame[:1_000].hex()}…, {len(sent.frame)} bytes"
    return f"{NAMES[sent.key]} {sent.version} {text}"


def send(
    address: str,
    requests: HostileRequests,
    frame_count: int,
    *,
    login_address: str | None = None,
    tally: Tally | None = None,
) -> Tally:
    """Open connections until `frame_count` frames are sent. A tenth of them use `login_address`, if it is given."""
    rng, tally = requests.rng, tally or Tally()
    while tally.frames < frame_count:
        is_login = login_address is not None and rng.random() < 0.1
        connection = FuzzConnection(login_address if is_login else address, tally)
        with connection.socket:
            if is_login and not _try_log_in(connection, rng, requests):
                continue
            for sent in _pipelined_groups(requests, rng.choice((1, 1, 3, 10))):
                if not connection.exchange(sent):
                    break
    return tally


def _try_log_in(connection: FuzzConnection, rng: Random, requests: HostileRequests) -> bool:
    """Usually log in and return True. Otherwise send a request before logging in, which the node must reject."""
    if rng.random() < 0.7:
        is_accepted = connection.log_in(PASSWORD)
        assert is_accepted is not False, "the correct password was rejected"
        return bool(is_accepted)
    connection.exchange([requests.draw()._replace(is_well_formed=False)])
    return False


def _pipelined_groups(requests: HostileRequests, count: int) -> Iterator[list[FuzzedFrame]]:
    """Group frames for pipelining. A corrupted frame is sent alone, because a close could lose earlier responses."""
    group: list[FuzzedFrame] = []
    for _ in range(count):
        drawn = requests.draw()
        if group and not drawn.is_well_formed:
            yield group
            group = []
        group.append(drawn)
        size = sum(len(one.frame) for one in group)
        if not drawn.is_well_formed or drawn.key in SASL or size > PIPELINED_BYTES_MAX:
            yield group
            group = []
    if group:
        yield group


assert not {"good"} & {*TOPICS, *TEXTS}, "the fuzzer must not use the good client's topic"
