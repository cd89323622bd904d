"""The format of liveness heartbeats: UDP datagrams saying that a node is alive and which groups it leads.

A datagram is big-endian:

    u8 version, u64 sender, u64 number, then for each group led: u16 group, u64 term; last 16 bytes: a keyed blake2b

The key is derived from the nonce of the link's handshake, so a heartbeat is valid for that link only. Numbers increase,
and a heartbeat that is not newer than the last one is ignored. Groups beyond `GROUPS_MAX` are omitted and rely on Raft
heartbeats alone. This module does no I/O.
"""

import hashlib
import hmac
from collections.abc import Iterable
from itertools import islice
from struct import Struct
from typing import NamedTuple, Protocol

from ..interfaces import GroupId, NodeId, Term

VERSION = 1
HEAD = Struct(">BQQ")
LED_GROUP = Struct(">HQ")
DIGEST_BYTES = 16
GROUPS_MAX = 4_096
PAUSE_MARK = LED_GROUP.pack(0, 0)
"""Precedes the groups if the sender is about to pause all its threads. Term 0 has no leader, so it is no real group."""
DATAGRAM_BYTES_MAX = HEAD.size + GROUPS_MAX * LED_GROUP.size + DIGEST_BYTES

assert DATAGRAM_BYTES_MAX < 65_507, "A liveness heartbeat must fit into one UDP datagram."


class Liveness(Protocol):
    """The liveness information that the event loop consults before a timeout treats a silent peer as failed."""

    def is_alive(self, node: NodeId) -> bool:
        """Return whether the node sent a liveness heartbeat within the election timeout, and link data recently."""
        ...

    def is_leading(self, node: NodeId, group_id: GroupId, term: Term) -> bool:
        """Return whether the node is alive and its liveness heartbeat says that it leads this group in this term."""
        ...


class NoLiveness:
    """The `Liveness` of a node without liveness heartbeats, where only messages show that a peer is alive."""

    def is_alive(self, node: NodeId) -> bool:
        del node
        return False

    def is_leading(self, node: NodeId, group_id: GroupId, term: Term) -> bool:
        del node, group_id, term
        return False


NO_LIVENESS = NoLiveness()


class LivenessHeartbeat(NamedTuple):
    sender: NodeId
    number: int
    led: bytes
    """The encoded ids and terms of the groups that the sender leads."""


def derive_liveness_key(cluster_id: str, nonce: bytes) -> bytes:
    return hashlib.blake2b(nonce, key=cluster_id.encode()[:64], digest_size=32, person=b"timesplit signs").digest()


def encode_led_groups(led: Iterable[tuple[GroupId, Term]]) -> bytes:
    return b"".join([LED_GROUP.pack(group_id, term) for group_id, term in islice(led, GROUPS_MAX)])


def decode_led_groups(led: bytes) -> frozenset[tuple[int, int]]:
    return frozenset(LED_GROUP.iter_unpack(led))


def encode_liveness(heartbeat: LivenessHeartbeat, key: bytes) -> bytes:
    payload = HEAD.pack(VERSION, heartbeat.sender, heartbeat.number) + heartbeat.led
    return payload + _digest(payload, key)


def peek_sender(datagram: bytes) -> NodeId | None:
    """Return the sender that a datagram claims, or None if it is malformed. Only `decode_liveness` verifies it."""
    rest = len(datagram) - HEAD.size - DIGEST_BYTES
    if rest < 0 or rest % LED_GROUP.size or datagram[0] != VERSION:
        return None
    return NodeId(HEAD.unpack_from(datagram)[1])


def decode_liveness(datagram: bytes, key: bytes) -> LivenessHeartbeat | None:
    """Decode a datagram that `peek_sender` accepted. Return None if it was not signed with `key`."""
    payload, digest = datagram[:-DIGEST_BYTES], datagram[-DIGEST_BYTES:]
    if not hmac.compare_digest(digest, _digest(payload, key)):
        return None
    _, sender, number = HEAD.unpack_from(payload)
    return LivenessHeartbeat(NodeId(sender), number, payload[HEAD.size :])


def _digest(payload: bytes, key: bytes) -> bytes:
    return hashlib.blake2b(payload, key=key, digest_size=DIGEST_BYTES).digest()
