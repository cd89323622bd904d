"""Splits the records of one insert call into parts.

The records that are read ahead are validated before any is stored.
"""

from collections.abc import Iterator, Sequence
from itertools import chain, islice
from typing import TYPE_CHECKING, Final

from sharding.topics.batch_builder import NewRecord

from .columns import convert_columns
from .records import Record, RecordConverter, Records, Row
from .tables import is_table, try_to_table

if TYPE_CHECKING:
    import pyarrow as pa

# If one of the first this many records is invalid, nothing is stored.
READ_AHEAD_MAX: Final = 100_000
# The most records that are built and proposed at a time. A longer insert has several parts.
ROWS_MAX: Final = 10_000
COLUMN_ROWS_MAX: Final = 50_000

Part = Sequence[NewRecord]


def split_into_parts(given: Records, reader: RecordConverter) -> Iterator[Part]:
    """Convert the input of an insert into parts of records. Raises InvalidArgumentError for an invalid record."""
    table = try_to_table(given, reader.time, reader.key) if is_table(given) else None
    if table is not None:
        parts = _split_table(table, reader)
        yield from chain(list(islice(parts, READ_AHEAD_MAX // COLUMN_ROWS_MAX)), parts)
        return
    # Other iterables are converted as they yield, because they may yield the same dict again with other values.
    if isinstance(given, list | tuple) and len(given) > 1:
        parts = _split_list(given, reader)
        yield from chain(list(islice(parts, READ_AHEAD_MAX // ROWS_MAX)), parts)
        return
    records = reader.read(given)
    remaining = chain(list(islice(records, READ_AHEAD_MAX)), records)
    while part := list(islice(remaining, ROWS_MAX)):
        yield part


def _split_list(rows: Sequence[Record | Row], reader: RecordConverter) -> Iterator[Part]:
    for first in range(0, len(rows), ROWS_MAX):
        part = rows[first : first + ROWS_MAX]
        yield reader.try_read_columns(part) or list(reader.read(part, first))


def _split_table(table: "pa.Table", reader: RecordConverter) -> Iterator[Part]:
    found = convert_columns(table, reader.time, reader.key, COLUMN_ROWS_MAX, reader.long_paths, omitted=reader.omitted)
    for number, columns in enumerate(found):
        first = number * COLUMN_ROWS_MAX
        yield columns or list(reader.read(table.slice(first, COLUMN_ROWS_MAX), first))
