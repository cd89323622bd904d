"""Joins the footers of Parquet files whose row groups are copied into one file. Pure.

A file's *body* is its column chunks and Bloom filters. Neither contains a file offset, so a body can be moved as it is,
and only the offsets in the footer change. The format allows Bloom filters between row groups (BloomFilter.md).

Any field that is not listed here may be an offset, or refer to bytes outside the body, so its file is not joined. That
excludes page indexes, encryption and chunks in other files. The ids are those of parquet-format's parquet.thrift.
"""

from collections.abc import Collection, Mapping
from enum import IntEnum
from typing import Final

from .thrift_values import (
    DECODE_ERRORS,
    I64,
    STRUCT,
    ThriftValue,
    decode_integer,
    encode_integer,
    join_struct,
    join_struct_list,
    split_struct,
    split_struct_list,
)

MAGIC: Final = b"PAR1"


class _FileField(IntEnum):
    """The fields of `FileMetaData` that may differ between the files."""

    NUM_ROWS = 3
    ROW_GROUPS = 4
    KEY_VALUE_METADATA = 5


class _RowGroupField(IntEnum):
    COLUMNS = 1
    TOTAL_BYTE_SIZE = 2
    NUM_ROWS = 3
    FILE_OFFSET = 5
    TOTAL_COMPRESSED_SIZE = 6
    ORDINAL = 7


class _ChunkField(IntEnum):
    FILE_OFFSET = 2
    META_DATA = 3


class _ColumnField(IntEnum):
    TYPE = 1
    ENCODINGS = 2
    PATH_IN_SCHEMA = 3
    CODEC = 4
    NUM_VALUES = 5
    TOTAL_UNCOMPRESSED_SIZE = 6
    TOTAL_COMPRESSED_SIZE = 7
    DATA_PAGE_OFFSET = 9
    DICTIONARY_PAGE_OFFSET = 11
    STATISTICS = 12
    ENCODING_STATS = 13
    BLOOM_FILTER_OFFSET = 14
    BLOOM_FILTER_LENGTH = 15
    SIZE_STATISTICS = 16


_FILE_FIELDS: Final = frozenset(_FileField)
_ROW_GROUP_FIELDS: Final = frozenset(_RowGroupField)
_CHUNK_FIELDS: Final = frozenset(_ChunkField)
_COLUMN_FIELDS: Final = frozenset(_ColumnField)


class UnjoinableFooterError(Exception):
    """A file's row groups cannot be copied, and must be encoded again."""


class FooterJoiner:
    """Builds the footer of a file that has `MAGIC` and then the bodies of the added files.

    `template` is the footer of a file without rows. It has the result's schema, writer and key/value metadata.
    """

    def __init__(self, template: bytes) -> None:
        self.body_sizes: list[int] = []
        """The size of each added file's body, which begins after its `MAGIC`."""
        self._template = split_struct(template)
        self._row_groups: list[bytes] = []
        self._row_count = 0

    def add(self, footer: bytes) -> None:
        """Append the row groups of a file. Raises UnjoinableFooterError, after which the joiner is unusable."""
        try:
            self._add(split_struct(footer))
        except (KeyError, *DECODE_ERRORS) as error:
            raise UnjoinableFooterError(f"The footer cannot be decoded: {error!r}") from error

    def finish(self) -> bytes:
        """Return the end of the file: the footer, its length and `MAGIC`."""
        fields = dict(self._template)
        fields[_FileField.NUM_ROWS] = encode_integer(I64, self._row_count)
        fields[_FileField.ROW_GROUPS] = join_struct_list(self._row_groups)
        footer = join_struct(fields)
        return footer + len(footer).to_bytes(4, "little") + MAGIC

    def _add(self, fields: Mapping[int, ThriftValue]) -> None:
        # Readers interpret statistics by the file's column orders and writer, so these must agree like the schema.
        for field_id in {*fields, *self._template} - _FILE_FIELDS:
            if fields.get(field_id) != self._template.get(field_id):
                raise UnjoinableFooterError(f"Field {field_id} of the footer differs from that of the result.")

        mover = _BodyMover(shift=sum(self.body_sizes))
        for row_group in split_struct_list(fields[_FileField.ROW_GROUPS]):
            self._row_groups.append(mover.move_row_group(row_group))
        self._row_count += decode_integer(fields[_FileField.NUM_ROWS])
        self.body_sizes.append(mover.body_end - len(MAGIC))


class _BodyMover:
    """Adds `shift` to the offsets of one file's row groups, and finds where its body ends in that file."""

    def __init__(self, shift: int) -> None:
        self.body_end = len(MAGIC)
        self._shift = shift

    def move_row_group(self, encoded: bytes) -> bytes:
        row_group = _split_known(encoded, _ROW_GROUP_FIELDS)
        chunks = split_struct_list(row_group[_RowGroupField.COLUMNS])
        row_group[_RowGroupField.COLUMNS] = join_struct_list([self._move_chunk(chunk) for chunk in chunks])
        self._move_offset(row_group, _RowGroupField.FILE_OFFSET)
        # The ordinal is optional, has only 16 bits, and serves only encryption.
        row_group.pop(_RowGroupField.ORDINAL, None)
        return join_struct(row_group)

    def _move_chunk(self, encoded: bytes) -> bytes:
        chunk = _split_known(encoded, _CHUNK_FIELDS)
        if decode_integer(chunk[_ChunkField.FILE_OFFSET]) != 0:
            raise UnjoinableFooterError("A column chunk has a copy of its metadata outside the footer.")

        column = _split_known(chunk[_ChunkField.META_DATA].data, _COLUMN_FIELDS)
        first_page = column.get(_ColumnField.DICTIONARY_PAGE_OFFSET, column[_ColumnField.DATA_PAGE_OFFSET])
        self._include(first_page, column[_ColumnField.TOTAL_COMPRESSED_SIZE])
        if _ColumnField.BLOOM_FILTER_OFFSET in column:
            self._include(column[_ColumnField.BLOOM_FILTER_OFFSET], column[_ColumnField.BLOOM_FILTER_LENGTH])

        self._move_offset(column, _ColumnField.DATA_PAGE_OFFSET)
        self._move_offset(column, _ColumnField.DICTIONARY_PAGE_OFFSET)
        self._move_offset(column, _ColumnField.BLOOM_FILTER_OFFSET)
        chunk[_ChunkField.META_DATA] = ThriftValue(STRUCT, join_struct(column))
        return join_struct(chunk)

    def _include(self, offset: ThriftValue, length: ThriftValue) -> None:
        """Extend the body to the end of a byte range."""
        start = decode_integer(offset)
        if start < len(MAGIC):
            raise UnjoinableFooterError(f"The offset {start} is outside the file's body.")
        self.body_end = max(self.body_end, start + decode_integer(length))

    def _move_offset(self, fields: dict[int, ThriftValue], field_id: int) -> None:
        if field_id in fields:
            fields[field_id] = encode_integer(I64, decode_integer(fields[field_id]) + self._shift)


def _split_known(encoded: bytes, known_ids: Collection[int]) -> dict[int, ThriftValue]:
    fields = split_struct(encoded)
    unknown_ids = [field_id for field_id in fields if field_id not in known_ids]
    if unknown_ids:
        raise UnjoinableFooterError(f"A row group has the unsupported fields {unknown_ids}.")
    return fields
