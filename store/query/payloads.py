"""Fetches the keys, values and headers of a source's events as Arrow columns."""

# pyarrow's type stubs are incomplete, so these checks are off. This module's own signatures are fully typed.
# pyright: reportMissingTypeArgument=false, reportUnknownParameterType=false, reportUnknownArgumentType=false
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING, Final, TypeVar

from ..index.filtered_source import get_stored
from ..limits.payload_size import check_payload_size
from ..model.blocks import Block, Int32Array, Int64Array
from ..model.byte_spans import Spans, make_spans
from ..model.dictionaries import measure_texts
from ..model.sources import Source
from ..records.batches import encode_headers
from ..records.picker import Part, PartsReader
from ..runs.format import RECORD_COLUMNS, column_to_spans, headers_to_arrow, spans_to_arrow
from ..runs.schema_evolution import StoredRun
from .column_arrays import to_arrow_array

if TYPE_CHECKING:
    import pyarrow as pa

FETCH_EVENTS_MAX: Final = 1024
T = TypeVar("T")


def fetch_payload(
    source: Source,
    partitions: Int32Array,
    offsets: Int64Array,
    names: Sequence[str],
    read_parts: PartsReader | None = None,
) -> pa.Table:
    """Read only the named columns of `RECORD_COLUMNS` for the events at these places, in the given order.

    Raises OverflowError if they are too large together.
    """
    import pyarrow as pa

    stored = get_stored(source)
    if (read_payload := getattr(stored, "read_payload", None)) is not None:
        return read_payload(partitions, offsets, names)
    if isinstance(stored, StoredRun):
        return stored.rows(stored.rows_at(partitions, offsets), names, is_bounded=True)
    parts = [Part(RECORD_COLUMNS.index(name)) for name in names]
    read_parts = read_parts or getattr(stored, "read_parts", None)
    if read_parts is not None:
        found = read_parts(offsets, parts)
    else:  # The records are on other nodes.
        rows = [(one.key, one.value, encode_headers(one.headers)) for one in source.records(partitions, offsets)]
        check_payload_size(sum(len(row[part] or b"") for row in rows for part in parts), len(rows))
        found = [make_spans([row[part] for row in rows]) for part in parts]
    arrays = [
        (headers_to_arrow if part is Part.HEADERS else spans_to_arrow)(one)
        for part, one in zip(parts, found, strict=True)
    ]
    return pa.Table.from_arrays(arrays, names=list(names))


def read_arrays(source: Source, events: Block, names: Sequence[str]) -> list[pa.Array]:
    """Convert the columns that the events have, and fetch the others from their records."""
    import pyarrow as pa

    held = {name: events.columns[name] for name in names if name in events.columns}
    texts = [measure_texts(one.dictionary, one.values, one.is_null) for one in held.values() if one.dictionary]
    check_payload_size(sum(texts), len(events))
    arrays = {name: to_arrow_array(one) for name, one in held.items()}
    if others := [name for name in names if name not in held]:
        payload = fetch_payload(source, events.partitions, events.offsets, others)
        arrays |= {name: pa.concat_arrays(payload[name].chunks) for name in others}
    return [arrays[name].view(pa.binary()) if name == "_key" else arrays[name] for name in names]


def fetch_keys(source: Source, partitions: Int32Array, offsets: Int64Array) -> list[Spans]:
    pieces = fetch_pieces(len(offsets), lambda at: fetch_payload(source, partitions[at], offsets[at], ["_key"]))
    return [column_to_spans(one.column(0)) for one in pieces]


def fetch_pieces(count: int, fetch: Callable[[slice], T], step: int = FETCH_EVENTS_MAX) -> Iterator[T]:
    """Fetch `count` rows in consecutive pieces, which become smaller whenever `fetch` raises OverflowError."""
    start = 0
    while (step := min(step, count - start)) > 0:
        try:
            table = fetch(slice(start, start + step))
        except OverflowError:
            if not (step := step // 2):
                raise
        else:
            start += step
            yield table
