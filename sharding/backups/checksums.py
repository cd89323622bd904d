"""The checksum with which two clusters, or two rounds, compare a part of their state. Pure."""

from hashlib import blake2b

import msgspec


def compute_checksum(value: object) -> bytes:
    return blake2b(msgspec.msgpack.encode(value), digest_size=16).digest()
