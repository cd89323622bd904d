"""Takes values in Thrift's compact protocol apart and joins them again, one level at a time. Pure.

Nested values stay encoded, so an editor preserves every field that it does not touch. Malformed input raises one of
`DECODE_ERRORS`. Source: thrift/doc/specs/thrift-compact-protocol.md.
"""

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from ..encoding.varints import encode_varint, read_unsigned_varint, read_varint
from ..errors import CorruptBatchError

STOP, TRUE, FALSE, BYTE, I16, I32, I64, DOUBLE, BINARY, LIST, SET, MAP, STRUCT = range(13)
DECODE_ERRORS: Final = (CorruptBatchError, IndexError, ValueError, RecursionError)
# The upper half of a header byte has a step between field ids, or the length of a list.
_HALF_BYTE_MAX: Final = 15
_FIXED_BYTES: Final = {TRUE: 0, FALSE: 0, BYTE: 1, DOUBLE: 8}


class ThriftValue(NamedTuple):
    """A type and the encoded value. A boolean field has no data, because its type is TRUE or FALSE."""

    kind: int
    data: bytes


def split_struct(data: bytes) -> dict[int, ThriftValue]:
    """Return the fields of an encoded struct by their ids."""
    fields: dict[int, ThriftValue] = {}
    field_id = 0
    position = 0
    while data[position] != STOP:
        step, kind = divmod(data[position], 16)
        position += 1
        if step:
            field_id += step
        else:
            field_id, position = read_varint(data, position, len(data))
        end = _find_end(data, position, kind)
        fields[field_id] = ThriftValue(kind, data[position:end])
        position = end
    return fields


def join_struct(fields: Mapping[int, ThriftValue]) -> bytes:
    encoded = bytearray()
    previous_id = 0
    for field_id, value in sorted(fields.items()):
        step = field_id - previous_id
        if 0 < step <= _HALF_BYTE_MAX:
            encoded.append(step << 4 | value.kind)
        else:
            encoded.append(value.kind)
            encoded += encode_varint(field_id)
        encoded += value.data
        previous_id = field_id
    encoded.append(STOP)
    return bytes(encoded)


def split_struct_list(value: ThriftValue) -> list[bytes]:
    """Return the encoded elements of a list of structs."""
    _, count, position = _read_list_header(value.data, 0)
    structs: list[bytes] = []
    for _ in range(count):
        end = _find_end(value.data, position, STRUCT)
        structs.append(value.data[position:end])
        position = end
    return structs


def join_struct_list(structs: Sequence[bytes]) -> ThriftValue:
    count = len(structs)
    header = bytearray([min(count, _HALF_BYTE_MAX) << 4 | STRUCT])
    if count >= _HALF_BYTE_MAX:
        while count > 0x7F:
            header.append(count & 0x7F | 0x80)
            count >>= 7
        header.append(count)
    return ThriftValue(LIST, b"".join([header, *structs]))


def decode_integer(value: ThriftValue) -> int:
    number, _ = read_varint(value.data, 0, len(value.data), 64)
    return number


def encode_integer(kind: int, number: int) -> ThriftValue:
    """Encode a number of the type I16, I32 or I64."""
    return ThriftValue(kind, encode_varint(number))


def _read_list_header(data: bytes, position: int) -> tuple[int, int, int]:
    """Return the type of a list's elements, their number, and the position of the first."""
    count, kind = divmod(data[position], 16)
    position += 1
    if count == _HALF_BYTE_MAX:
        count, position = read_unsigned_varint(data, position, len(data))
    return kind, count, position


def _find_end(data: bytes, position: int, kind: int) -> int:
    """Return the position after the value of a field."""
    if I16 <= kind <= I64:
        while data[position] & 0x80:
            position += 1
        return position + 1
    if kind == STRUCT:
        while (header := data[position]) != STOP:
            position += 1
            has_own_id = header < 16
            if has_own_id:
                position = _find_end(data, position, I16)
            position = _find_end(data, position, header & 0x0F)
        return position + 1
    if kind == BINARY:
        length, position = read_unsigned_varint(data, position, len(data))
        return position + length
    if kind == LIST:
        element_kind, count, position = _read_list_header(data, position)
        if element_kind in {TRUE, FALSE}:
            element_kind = BYTE
        for _ in range(count):
            position = _find_end(data, position, element_kind)
        return position
    if kind in _FIXED_BYTES:
        return position + _FIXED_BYTES[kind]
    raise ValueError(f"Thrift type {kind} does not occur in Parquet.")
