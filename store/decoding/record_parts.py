"""The values, keys and headers of a sequence of records, each of which is prepared only if a decoder requests it."""

from collections.abc import Sequence
from typing import Final, Protocol

import numpy as np

from ..encoding.varints import read_varints
from ..model.blocks import Int64Array
from ..model.byte_spans import Spans, concat_spans, make_spans
from ..model.events import Record
from ..records.headers import locate_headers
from ..records.tables import Headers

# A pass over all records with numpy costs as much as parsing this many headers one by one.
_VECTOR_ROWS_MIN: Final = 128
# Records with more headers are parsed one by one, because each header position takes a pass.
_VECTOR_HEADERS_MAX: Final = 32


class RecordParts(Protocol):
    """The parts of the same records, in the same order."""

    @property
    def count(self) -> int: ...
    def read_values(self) -> Spans: ...
    def read_keys(self) -> Spans: ...
    def find_header(self, name: str) -> Spans | None:
        """Return the value of each record's last header with this name. The result may be None if none has one."""
        ...


class EncodedRecords:
    """Records in Kafka's format, in pieces. `headers` are header sections, which must have been validated."""

    __slots__ = ("_headers", "_keys", "_values")

    def __init__(self, values: Sequence[Spans], keys: Sequence[Spans] | None, headers: Sequence[Spans] | None) -> None:
        self._values = values
        self._keys = keys
        self._headers = headers

    @property
    def count(self) -> int:
        return sum(len(part.starts) for part in self._values)

    def read_values(self) -> Spans:
        return concat_spans(self._values)

    def read_keys(self) -> Spans:
        return make_spans([None] * self.count) if self._keys is None else concat_spans(self._keys)

    def find_header(self, name: str) -> Spans | None:
        if self._headers is None:
            return None
        self._headers = [sections := concat_spans(self._headers)]
        return _find_in_sections(sections, name.encode())


class ParsedRecords:
    """Records as objects."""

    __slots__ = ("_records",)

    def __init__(self, records: Sequence[Record]) -> None:
        self._records = records

    @property
    def count(self) -> int:
        return len(self._records)

    def read_values(self) -> Spans:
        return make_spans([record.value for record in self._records])

    def read_keys(self) -> Spans:
        return make_spans([record.key for record in self._records])

    def find_header(self, name: str) -> Spans | None:
        return make_spans([last_header(record.headers, name) for record in self._records])


class HeaderlessRecords:
    """The keys and values of other records, for topics that ignore schema ids in headers."""

    __slots__ = ("_records",)

    def __init__(self, records: RecordParts) -> None:
        self._records = records

    @property
    def count(self) -> int:
        return self._records.count

    def read_values(self) -> Spans:
        return self._records.read_values()

    def read_keys(self) -> Spans:
        return self._records.read_keys()

    def find_header(self, name: str) -> Spans | None:
        del name


class ConvertedRecords:
    """Other records with their values replaced."""

    __slots__ = ("_records", "_values")

    def __init__(self, records: RecordParts, values: Spans) -> None:
        self._records = records
        self._values = values

    @property
    def count(self) -> int:
        return self._records.count

    def read_values(self) -> Spans:
        return self._values

    def read_keys(self) -> Spans:
        return self._records.read_keys()

    def find_header(self, name: str) -> Spans | None:
        return self._records.find_header(name)


def last_header(headers: Headers, name: str) -> bytes | None:
    return next((value for key, value in reversed(headers) if key == name), None)


def _find_in_sections(sections: Spans, name: bytes) -> Spans | None:
    # A section without headers is a single byte.
    rows = np.flatnonzero(sections.ends - sections.starts > 1)
    if not len(rows) or name not in bytes(sections.data):
        return None
    found = Spans(sections.data, np.full_like(sections.starts, -1), np.full_like(sections.ends, -1))
    if len(rows) >= _VECTOR_ROWS_MIN:
        counts, positions = read_varints(np.frombuffer(sections.data, np.uint8), sections.starts[rows])
        has_few = (counts > 0) & (counts <= _VECTOR_HEADERS_MAX)
        _find_with_numpy(found, name, rows[has_few], counts[has_few], positions[has_few])
        rows = rows[~has_few]
    data = memoryview(sections.data)
    for row, start, end in zip(
        rows.tolist(), sections.starts[rows].tolist(), sections.ends[rows].tolist(), strict=True
    ):
        for name_start, name_end, value_start, value_end in locate_headers(data, start, end):
            if bytes(data[name_start:name_end]) == name:
                found.starts[row], found.ends[row] = value_start, value_end
    return found


def _find_with_numpy(found: Spans, name: bytes, rows: Int64Array, counts: Int64Array, positions: Int64Array) -> None:
    """Fill in these rows of `found`, whose headers begin at `positions`. Each pass examines one header of every row."""
    data, wanted = np.frombuffer(found.data, np.uint8), np.frombuffer(name, np.uint8)
    while len(rows):
        name_sizes, name_starts = read_varints(data, positions)
        sizes, starts = read_varints(data, name_starts + name_sizes)
        hits = np.flatnonzero(name_sizes == len(name))
        hits = hits[(data[name_starts[hits, None] + np.arange(len(name))] == wanted).all(axis=1)]
        positions, is_null = starts + np.maximum(sizes, 0), sizes[hits] < 0
        found.starts[rows[hits]] = np.where(is_null, -1, starts[hits])
        found.ends[rows[hits]] = np.where(is_null, -1, positions[hits])
        has_more = counts > 1
        rows, counts, positions = rows[has_more], counts[has_more] - 1, positions[has_more]
