"""The types of an Avro or Protobuf schema as a table, which the C extension interprets (`native/binary_nodes.h`)."""

import struct
from collections.abc import Callable, Hashable, Mapping
from enum import IntEnum, auto
from typing import Final, NamedTuple

from ..encoding.float32 import widen_float32

VARINT: Final = -1
PREFIXED: Final = -2
"""The size of a value that follows its length."""


class Form(IntEnum):
    """What the bytes of a value mean. A record that needs an `UNUSUAL` value is left to the Python reader."""

    UNUSUAL = 0
    NOTHING = auto()
    BOOLEAN = auto()
    SIGNED = auto()
    UNSIGNED = auto()
    ZIGZAG = auto()
    FLOAT = auto()
    DOUBLE = auto()
    STRING = auto()
    SYMBOL = auto()
    TIME = auto()
    CONNECT_TIME = auto()
    DECIMAL = auto()
    CONVERTED = auto()
    WRAPPER = auto()
    TIME_MESSAGE = auto()
    DECIMAL_MESSAGE = auto()
    UNION = auto()
    RECORD = auto()
    ARRAY = auto()
    MAP = auto()


class WireMember(NamedTuple):
    """A field, a union's branch with its tag as the name, the item of an array, or the key or value of a map.

    A Protobuf field has a `number`, the index of a `oneof` with other members, and a content for when it is `absent`.
    """

    name: str
    type_index: int
    number: int = 0
    oneof: int = -1
    absent: object = None


class WireType(NamedTuple):
    """A type whose values have `size` bytes, or are a VARINT, or are PREFIXED.

    `argument` is an integer's number of bits, a time's unit in nanoseconds, or a decimal's scale. `convert` has the
    symbols of an enum. Otherwise it returns the content for the bytes of a value that C does not convert itself.
    """

    form: Form
    size: int = PREFIXED
    argument: int = 0
    convert: Callable[[bytes], object] | Mapping[int, str] | None = None
    members: tuple[WireMember, ...] = ()


def _read_float(data: bytes) -> float:
    return widen_float32(struct.unpack("<f", data)[0])


UNUSUAL: Final = WireType(Form.UNUSUAL)
STRING: Final = WireType(Form.STRING)
FLOAT: Final = WireType(Form.FLOAT, 4, convert=_read_float)
DOUBLE: Final = WireType(Form.DOUBLE, 8)


class TypeTable:
    """Collects types in the order of their indexes. They are described afterwards, because they may be recursive."""

    def __init__(self) -> None:
        self._indexes: dict[Hashable, int] = {}
        self._describers: list[Callable[[], WireType]] = []

    def add(self, key: Hashable, describe: Callable[[], WireType]) -> int:
        """Return the index of the type with this key, and add the type if it is new."""
        if (index := self._indexes.setdefault(key, len(self._indexes))) == len(self._describers):
            self._describers.append(describe)
        return index

    def add_unusual(self) -> int:
        return self.add(Form.UNUSUAL, lambda: UNUSUAL)

    def describe_all(self) -> tuple[WireType, ...]:
        # The list grows while it is read.
        return tuple(describe() for describe in self._describers)
