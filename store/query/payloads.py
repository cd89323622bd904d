"""Fetches the keys, values and headers of a source's events as Arrow columns."""

# pyarrow's type stubs are incomplete, so these checks are off. This module's own signatures are fully typed.
# pyright: reportMissingTypeArgument=false, reportUnknownParameterType=false, reportUnknownArgumentType=false
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from ..index.filtered_source import FilteredSource
from ..model.blocks import Int32Array, Int64Array
from ..model.byte_spans import Spans, make_spans
from ..model.sources import Source
from ..records.batches import encode_headers
from ..records.picker import Part, PartsReader
from ..runs.format import RECORD_COLUMNS, column_to_spans, headers_to_arrow, spans_to_arrow
from ..runs.schema_evolution import StoredRun

if TYPE_CHECKING:
    import pyarrow as pa


def fetch_payload(source: Source, partitions: Int32Array, offsets: Int64Array, names: Sequence[str]) -> pa.Table:
    """Read only the named columns of `RECORD_COLUMNS` for the events at these places, in the given order."""
    import pyarrow as pa

    stored = source
    while isinstance(stored, FilteredSource):
        stored = stored.unfiltered
    if isinstance(stored, StoredRun):
        return stored.rows(stored.rows_at(partitions, offsets), names)
    parts = [Part(RECORD_COLUMNS.index(name)) for name in names]
    read_parts: PartsReader | None = getattr(stored, "read_parts", None)
    if read_parts is not None:
        found = read_parts(offsets, parts)
    else:  # The records are on other nodes.
        rows = [(one.key, one.value, encode_headers(one.headers)) for one in source.records(partitions, offsets)]
        found = [make_spans([row[part] for row in rows]) for part in parts]
    arrays = [
        (headers_to_arrow if part is Part.HEADERS else spans_to_arrow)(one)
        for part, one in zip(parts, found, strict=True)
    ]
    return pa.Table.from_arrays(arrays, names=list(names))


def fetch_keys(source: Source, partitions: Int32Array, offsets: Int64Array) -> Spans:
    return column_to_spans(fetch_payload(source, partitions, offsets, ["_key"]).column(0))
