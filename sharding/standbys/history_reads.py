"""Rebuilds record batches from a stream's runs, for the records that have expired from its log."""

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

import anyio.to_thread

from store.model.events import Record
from store.model.queries import EventsQuery, Order
from store.records.event_rows import RECORD_COLUMNS, to_records
from store.records.raw_batches import RawBatch, build_batches
from store.runs.manifest import SplitManifest

from ..api.streams import StreamApi
from ..streams.stored_records import open_offsets

if TYPE_CHECKING:
    import pyarrow as pa

FIRST_OFFSET_COUNT: Final = 256
GROWTH_MAX: Final = 16
OFFSETS_MAX: Final = 200_000


class HistoryRecords(NamedTuple):
    batches: list[RawBatch]
    end_offset: int


class HistoryPage(NamedTuple):
    """The records by partition, and the number of offsets that should fill the next page."""

    partitions: dict[int, HistoryRecords]
    next_offset_count: int


async def read_history(
    stream: StreamApi, manifests: Sequence[SplitManifest], spans: Mapping[int, range], offset_count: int, bytes_max: int
) -> HistoryPage:
    """Read the beginning of each partition's offset range, with one query for all of them.

    Runs may be compressed by any factor, so only earlier pages show how many offsets fit into `bytes_max`.
    """
    total = sum(map(len, spans.values()))
    spans = {index: span[: len(span) * offset_count // total + 1] for index, span in spans.items()}
    query = EventsQuery(columns=("_partition", *RECORD_COLUMNS), order=Order.ARRIVAL)
    tables, size_bytes = list["pa.RecordBatch"](), 0
    async with await open_offsets(stream, spans, query, manifests) as found:
        async for table in found:
            tables.append(table)
            if (size_bytes := size_bytes + table.nbytes) >= bytes_max:
                break
    fitting_count = bytes_max * sum(table.num_rows for table in tables) // size_bytes if size_bytes else OFFSETS_MAX
    next_count = max(1, min(fitting_count, GROWTH_MAX * offset_count, OFFSETS_MAX))
    return HistoryPage(await anyio.to_thread.run_sync(_rebuild, tables, spans, bytes_max), next_count)


def _rebuild(tables: "list[pa.RecordBatch]", spans: Mapping[int, range], bytes_max: int) -> dict[int, HistoryRecords]:
    records: dict[int, list[Record]] = {index: [] for index in spans}
    is_cut, size_bytes = sum(table.nbytes for table in tables) >= bytes_max, 0
    for table in tables:
        for index, record in zip(table.column("_partition").to_numpy().tolist(), to_records(table), strict=True):
            if size_bytes >= bytes_max:
                is_cut = True
                break
            records[index].append(record)
            size_bytes += len(record.key or b"") + len(record.value or b"")
    rebuilt: dict[int, HistoryRecords] = {}
    for index, rows in records.items():
        last_end = rows[-1].offset + 1 if rows else spans[index].start
        rebuilt[index] = HistoryRecords([*build_batches(rows)], last_end if is_cut else spans[index].stop)
    return rebuilt
