"""Reference encoder for Parquet's DELTA_BINARY_PACKED encoding, written from the specification."""

from collections.abc import Sequence
from itertools import pairwise

WORD = (1 << 64) - 1


def packed(values: Sequence[int], *, block: int = 128, part_count: int = 4) -> bytes:
    """Encode integers in blocks of `block` values, each with `part_count` miniblocks of one bit width."""
    written = bytearray(
        _varint(block) + _varint(part_count) + _varint(len(values)) + _signed(values[0] if values else 0)
    )
    deltas = [_wrapped(after - before) for before, after in pairwise(values)]
    part = block // part_count
    for start in range(0, len(deltas), block):
        rows = deltas[start : start + block]
        least = min(rows)
        relative = [(row - least) & WORD for row in rows]
        parts = [relative[first : first + part] for first in range(0, block, part)]
        widths = [max(map(int.bit_length, one), default=0) for one in parts]
        written += _signed(least) + bytes(widths)
        for one, width in zip(parts, widths, strict=True):
            if one:
                bits = sum(value << width * index for index, value in enumerate(one))
                written += bits.to_bytes(part * width // 8, "little")
    return bytes(written)


def page_header(count: int, size: int, greatest: int | None) -> bytes:
    """Encode the header of a page with `count` values in `size` bytes, in Thrift's compact protocol."""
    statistics = b"" if greatest is None else b"\x3c\x58\x08" + greatest.to_bytes(8, "little", signed=True) + b"\x00"
    data = b"\x15" + _signed(count) + b"\x15" + _signed(5) + statistics + b"\x00"
    return b"\x15\x00" + 2 * (b"\x15" + _signed(size)) + b"\x2c" + data + b"\x00"


def _wrapped(value: int) -> int:
    """Wrap a value to a signed 64-bit integer."""
    return (value + (1 << 63) & WORD) - (1 << 63)


def _signed(value: int) -> bytes:
    return _varint((value << 1 ^ value >> 63) & WORD)


def _varint(value: int) -> bytes:
    groups = [value >> 7 * index & 0x7F for index in range(max(1, -(-value.bit_length() // 7)))]
    return bytes([*(group | 0x80 for group in groups[:-1]), groups[-1]])


def decode_page(compiled, data, values, table=None, is_null=None) -> bool:
    """Fill `values` from one page of deltas, or of codes if there is a table. Return whether the page is valid."""
    page = 0, len(values), 5 if table is None else 8, 0, 0, len(data), None
    return compiled.decode_pages(data, [page], table, False, values, is_null) >= 0
