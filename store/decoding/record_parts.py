"""The values, keys and headers of a sequence of records, each of which is prepared only if a decoder requests it."""

from collections.abc import Sequence
from typing import Protocol

import numpy as np

from .. import kernel
from ..model.byte_spans import Spans, concat_spans, make_spans
from ..model.events import Record
from ..records.headers import scan_headers
from ..records.tables import Headers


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
    if not len(rows := np.flatnonzero(sections.ends - sections.starts > 1)):
        return None
    # Without the C extension, searching all bytes is much faster than parsing the headers.
    if kernel.compiled is None and name not in bytes(sections.data):
        return None
    edges, names, values = scan_headers(Spans(sections.data, sections.starts[rows], sections.ends[rows]))
    if not len(hits := np.flatnonzero(names.ends - names.starts == len(name))):
        return None
    spelled = np.frombuffer(Spans(names.data, names.starts[hits], names.ends[hits]).to_bytes(), np.uint8)
    hits = hits[(spelled.reshape(len(hits), len(name)) == np.frombuffer(name, np.uint8)).all(axis=1)]
    if not len(hits):
        return None
    rows = rows[edges.searchsorted(hits, "right") - 1]
    is_last = np.append(rows[1:] != rows[:-1], True)
    starts, ends = np.full((2, len(sections.starts)), -1, np.int64)
    starts[rows[is_last]], ends[rows[is_last]] = values.starts[hits[is_last]], values.ends[hits[is_last]]
    return Spans(sections.data, starts, ends)
