"""Encoding of Arrow batches as DataRow messages, column by column."""

# pyarrow has incomplete type stubs:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false
# pyright: reportCallIssue=false, reportArgumentType=false, reportAttributeAccessIssue=false

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from ..sql.postgres.types import TEXT, PgType, from_arrow
from .binary_format import PACKERS
from .casts import cast_column
from .cells import Cells, Column, concatenate, find_valid, get_bytes, measure_cells, pack_numbers
from .errors import PostgresError, SqlState
from .text_format import FORMATTERS

_ROW_HEADER: Final = np.dtype([("kind", "S1"), ("length", ">i4"), ("columns", ">u2")])
_ARRAY_HEADER: Final = np.dtype([(name, ">i4") for name in ("dimensions", "has_null", "element", "length", "first")])
_NEEDS_QUOTES: Final = r'^$|^[Nn][Uu][Ll][Ll]$|[{}",\\ \t\n\r\x0b\f]'


def encode_rows(batch: pa.RecordBatch, types: Sequence[PgType], formats: Sequence[int]) -> bytes:
    """Return a DataRow message for each row. Each column has a type and a format, which is 1 for binary. Blocks.

    Raises: PostgresError if the batch does not fit the types.
    """
    if batch.num_columns != len(types):
        raise PostgresError(
            SqlState.NOT_SUPPORTED,
            f"The result has {batch.num_columns} columns, but was described with {len(types)}."
            " Prepare the statement again.",
        )
    if not batch.num_rows:
        return b""
    sizes = np.full(batch.num_rows, 6 + 4 * len(types), np.int32)
    parts: list[Cells] = []
    for number, (column, kind, code) in enumerate(zip(batch.columns, types, formats, strict=True)):
        try:
            cells = _encode_column(column, kind, is_binary=bool(code))
        except (ValueError, pa.ArrowNotImplementedError) as error:
            raise PostgresError(
                SqlState.DATA_EXCEPTION,
                f"Column '{batch.schema.names[number]}' has the type {column.type} and cannot be sent as"
                f" {kind.sql_name}: {error}. Cast it in the statement, or prepare the statement again.",
            ) from error
        lengths = measure_cells(cells)
        sizes += np.maximum(lengths, 0)
        parts += (pack_numbers(lengths.astype(">i4")), cells)
    headers = np.empty(batch.num_rows, _ROW_HEADER)
    headers["kind"], headers["length"], headers["columns"] = b"D", sizes, len(types)
    return get_bytes(concatenate(pack_numbers(headers), *parts, is_null_empty=True))


def _encode_column(column: Column, described: PgType, *, is_binary: bool) -> Cells:
    if isinstance(column, pa.DictionaryArray):
        column = column.dictionary_decode()
    if isinstance(column, pa.ExtensionArray):
        raise ValueError("PostgreSQL has no such type")  # noqa: TRY004 - the column is the invalid value
    if column.null_count == len(column):
        return pa.nulls(len(column), pa.binary())
    actual = from_arrow(column.type)
    if described is TEXT:  # Every value has a text, and both formats of a text are the same.
        described, is_binary = actual, False
    if described.element is not None and actual.element is not None:
        return _encode_arrays(column, described.element, is_binary=is_binary)
    cast = cast_column(column, actual, described)
    return (PACKERS if is_binary else FORMATTERS)[described.oid](cast)


def _encode_arrays(column: Column, element: PgType, *, is_binary: bool) -> Cells:
    counts = pc.list_value_length(column).fill_null(0).to_numpy()
    offsets = np.concatenate(([0], np.cumsum(counts))).astype(np.int32)
    elements = _encode_column(column.flatten(), element, is_binary=is_binary)

    def join(cells: Cells, separator: bytes) -> Cells:
        return pc.binary_join(pa.ListArray.from_arrays(offsets, cells, mask=column.is_null()), separator)

    if not is_binary:
        quoted = concatenate(b'"', pc.replace_substring_regex(elements, r'["\\]', r"\\\0"), b'"')
        texts = pc.if_else(pc.match_substring_regex(elements, _NEEDS_QUOTES), quoted, elements)
        return concatenate(b"{", join(texts.fill_null(b"NULL"), b","), b"}")
    null_counts = np.concatenate(([0], np.cumsum(~find_valid(elements))))
    headers = np.ones(len(column), _ARRAY_HEADER)
    headers["has_null"], headers["element"], headers["length"] = np.diff(null_counts[offsets]) > 0, element.oid, counts
    # An empty array has no dimension, and therefore neither a length nor a first index.
    heads = pc.if_else(counts == 0, struct.pack("!iii", 0, 0, element.oid), pack_numbers(headers))
    framed = concatenate(pack_numbers(measure_cells(elements).astype(">i4")), elements, is_null_empty=True)
    return concatenate(heads, join(framed, b""))
