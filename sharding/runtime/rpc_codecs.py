"""The encodings of RPC requests and responses, and the envelopes in which a response carries an error.

A response without an envelope cannot carry an error, so the transport rejects the call with the error's class name.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import cached_property
from typing import Final, Generic, TypeVar

import msgspec

from raft.errors import CallRefusedError
from raft.interfaces import Buffer

from .. import errors
from ..errors import MemberIdRequiredError, NotLeaderError, OffsetOutOfRangeError, ShardingError

PLAIN: Final = 0
ERROR: Final = 32
REJECTED: Final = 33
UNKNOWN: Final = 34

T = TypeVar("T")
_encode = msgspec.msgpack.Encoder().encode


class Codec(Generic[T]):
    def encode(self, value: T) -> Sequence[Buffer]:
        raise NotImplementedError

    def decode(self, data: memoryview) -> T:
        """Raises: the ShardingError in an envelope."""
        raise NotImplementedError

    def encode_error(self, error: ShardingError) -> Sequence[Buffer]:
        raise CallRefusedError(type(error).__name__, str(error)) from error


class Layout(Codec[T]):
    """A byte layout that two functions define."""

    def __init__(self, encode: Callable[[T], Sequence[Buffer]], decode: Callable[[memoryview], T]) -> None:
        self._encode, self._decode = encode, decode

    def encode(self, value: T) -> Sequence[Buffer]:
        return self._encode(value)

    def decode(self, data: memoryview) -> T:
        return self._decode(data)


EMPTY: Final = Layout[None](lambda _value: (), lambda _data: None)
BYTES: Final = Layout[bytes](lambda value: (value,), bytes)
RAW: Final = Layout[memoryview](lambda value: (value,), lambda data: data)
"""Like `BYTES`, but without a copy. The receiver must not modify the frame's memory."""


class Msgpack(Codec[T]):
    """A value of a type that msgspec supports. `error_code` replaces the class name in a rejection."""

    def __init__(self, value_type: type[T] | object, *, error_code: str = "") -> None:
        self._value_type, self._error_code = value_type, error_code

    @cached_property
    def _decoder(self) -> "msgspec.msgpack.Decoder[T]":
        return msgspec.msgpack.Decoder(self._value_type)

    def encode(self, value: T) -> Sequence[Buffer]:
        return (_encode(value),)

    def decode(self, data: memoryview) -> T:
        return self._decoder.decode(data)

    def encode_error(self, error: ShardingError) -> Sequence[Buffer]:
        raise CallRefusedError(self._error_code or type(error).__name__, str(error)) from error


def to_codec(body: Codec[T] | type[T]) -> Codec[T]:
    return body if isinstance(body, Codec) else Msgpack[T](body)


def or_empty(value_type: type[T]) -> Codec[T | None]:
    """Return a codec for msgpack in which no bytes at all stand for None."""
    decode = Msgpack[T](value_type).decode
    return Layout[T | None](
        lambda one: () if one is None else (_encode(one),), lambda data: decode(data) if data else None
    )


class Flagged(Codec[T]):
    """The envelope `u8 1` followed by the body, or `u8 0` followed by an error as `Tagged` encodes it."""

    def __init__(self, body: Codec[T] | type[T]) -> None:
        self._body = to_codec(body)

    def encode(self, value: T) -> Sequence[Buffer]:
        return bytes([1]), *self._body.encode(value)

    def decode(self, data: memoryview) -> T:
        if not data[0]:
            Tagged().decode(data[1:])
        return self._body.decode(data[1:])

    def encode_error(self, error: ShardingError) -> Sequence[Buffer]:
        return bytes([0]), *Tagged().encode_error(error)


class Tagged(Codec[object]):
    """The envelope `[tag, ...]` in msgpack, with these tags.

    - 0: a plain value (None, bool, int, str or bytes).
    - 1 to 15: one of `structs`.
    - 32: an error, identified by its class name.
    - 33: not the leader, and nothing was appended to the log. The leader's id or None follows.
    - 34: not the leader, and the outcome is unknown. The leader's id or None follows.

    An unknown tag or class name from a newer release is decoded as an error that names it, never as a wrong result.
    """

    def __init__(self, structs: Mapping[int, type[msgspec.Struct]] | None = None) -> None:
        self._structs = structs or {}

    def encode(self, value: object) -> Sequence[Buffer]:
        if isinstance(value, ShardingError):
            return self.encode_error(value)
        tag = next((tag for tag, kind in self._structs.items() if isinstance(value, kind)), PLAIN)
        assert tag != PLAIN or isinstance(value, int | str | bytes | None), f"Cannot encode the result {value!r}."
        return (_encode((tag, value)),)

    def decode(self, data: memoryview) -> object:
        decode = msgspec.msgpack.decode
        tag_bytes, first, *rest = decode(data, type=list[msgspec.Raw])
        if (tag := decode(tag_bytes, type=int)) == PLAIN:
            return decode(first)
        if tag in self._structs:
            return decode(first, type=self._structs[tag])
        if tag in {REJECTED, UNKNOWN}:
            raise NotLeaderError(decode(first, type=int | None), is_rejected=tag == REJECTED)
        if tag == ERROR and rest:
            raise _make_error(decode(first, type=str), decode(rest[0], type=list[int | str]))
        raise ShardingError(f"Another node sent a command result with tag {tag}, which this release does not support.")

    def encode_error(self, error: ShardingError) -> Sequence[Buffer]:
        if isinstance(error, NotLeaderError):
            return (_encode((REJECTED if error.is_rejected else UNKNOWN, error.leader_id)),)
        return (_encode((ERROR, type(error).__name__, _get_error_arguments(error))),)


def _get_error_arguments(error: ShardingError) -> Sequence[int | str]:
    """Return the constructor arguments that recreate the error on another node."""
    match error:
        case OffsetOutOfRangeError():
            return error.offset, error.log_start, error.end
        case MemberIdRequiredError():
            return (error.member_id,)
        case _:
            return (str(error),)


def _make_error(name: str, arguments: Sequence[int | str]) -> ShardingError:
    kind = getattr(errors, name, None)
    if isinstance(kind, type) and issubclass(kind, ShardingError):
        return kind(*arguments)
    return ShardingError(f"{name}: {', '.join(map(str, arguments))}")
