"""Rebuilds record batches from a stream's runs (Parquet files), for records that have expired from its log.

Offsets, timestamps, keys, values and headers are preserved. The producer's original batching is not.
"""

import io
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final, cast

from store.model.events import Record
from store.records.event_rows import RECORD_COLUMNS, to_records
from store.records.raw_batches import RawBatch, build_batches

from .http_api import StreamingResponse
from .node_client import NodeClient, make_path

if TYPE_CHECKING:
    import pyarrow as pa

EVENTS_MAX: Final = 100_000


def read_batches_from_runs(
    client: NodeClient, topic: str, partition: int, first_offset: int, end_offset: int
) -> Iterator[RawBatch]:
    """Yield batches of a partition's remaining records in [first_offset, end_offset). Raises: ClientError."""
    offset = first_offset
    while offset < end_offset:
        end = min(end_offset, offset + EVENTS_MAX)
        query = {
            "where": f"_partition={partition} and _offset>={offset} and _offset<{end}",
            "order": "arrival",
            "columns": ",".join(RECORD_COLUMNS),
            "format": "arrow",
        }
        with client.without_strict_mode().stream(make_path("topics", topic, "events"), query) as response:
            yield from build_batches(_read_records(response))
        offset = end


def _read_records(response: StreamingResponse) -> Iterator[Record]:
    import pyarrow as pa

    with pa.ipc.open_stream(_ResponseReader(response)) as reader:
        for found in cast("Iterator[pa.RecordBatch]", reader):
            yield from to_records(found)


class _ResponseReader(io.RawIOBase):
    """Adapts a streamed HTTP response to a sequential file that Arrow can read."""

    def __init__(self, response: StreamingResponse) -> None:
        super().__init__()
        self._chunks = response.iter_chunks()
        self._remainder = b""

    def readable(self) -> bool:
        return True

    def read(self, size: int = -1) -> bytes:
        parts, missing_bytes = [self._remainder], size - len(self._remainder)
        while size < 0 or missing_bytes > 0:
            if (chunk := next(self._chunks, None)) is None:
                break
            parts.append(chunk)
            missing_bytes -= len(chunk)
        data = b"".join(parts)
        end = len(data) if size < 0 else size
        self._remainder = data[end:]
        return data[:end]
