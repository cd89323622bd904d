"""Job that searches the log, packs and runs for erased records that are still on disk.

It runs again after files have been rewritten, because only the disk's contents prove that an erasure is complete.
"""

# pyarrow's type stubs are incomplete, so these checks are off. This module's own signatures are fully typed.
# pyright: reportMissingTypeArgument=false, reportUnknownParameterType=false, reportUnknownArgumentType=false
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false

from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, cast

import msgspec
import numpy as np

from ..errors import BatchError, DamagedPackError, DamagedRunError, PackError
from ..limits.open_files import CachedFile
from ..model.blocks import Int64Array
from ..model.events import ALL_TIME, TIMESTAMP_MS_MIN, TimeRange
from ..packs.reader import PackFile
from ..records.batches import RecordPositions, read_header, split_batches
from ..records.erasures import (
    Erasure,
    cover_times,
    erasure_end_offset,
    join_erasures,
    may_overlap,
    parse_if_erasable,
    select_erasures,
)
from ..runs.columns import KEY_COLUMN
from ..runs.erased_lookup import ErasuresByPartition, match_erasures
from ..runs.format import arrow_to_column, extract_keys
from ..runs.predicate_pushdown import EVENT_KEY_COLUMNS
from ..runs.timestamp_units import US_PER_MS, in_milliseconds, microsecond_columns
from .base import WorkerJob
from .pack_job import PartitionRows

if TYPE_CHECKING:
    import pyarrow.parquet as pq


class SearchJob(WorkerJob, frozen=True, kw_only=True):
    """A search for one topic's erasures (`erased`, by partition) in log segments, `packs` and `runs`.

    `logged` locates the topic's batches in the files `segments`. Records in a pack from a partition's `counted_until`
    offset on are not counted, because they were counted elsewhere.
    """

    erased: dict[int, list[Erasure]]
    segments: dict[int, str] = msgspec.field(default_factory=dict[int, str])
    logged: list[PartitionRows] = msgspec.field(default_factory=list[PartitionRows])
    packs: list[str] = msgspec.field(default_factory=list[str])
    counted_until: dict[int, int] = msgspec.field(default_factory=dict[int, int])
    runs: list[str] = msgspec.field(default_factory=list[str])


class ErasureHit(msgspec.Struct, array_like=True, frozen=True):
    """The records of one erasure in one file, with their inclusive offset range. An empty `path` means the log."""

    path: str
    partition: int
    digest: bytes
    count: int
    first_offset: int
    last_offset: int
    greatest_ms: int = TIMESTAMP_MS_MIN


def run(job: SearchJob) -> list[ErasureHit]:
    """Search all files of the job, and return the erased records found. Raises PackError."""
    job = msgspec.structs.replace(job, erased=join_erasures(job.erased))
    try:
        in_packs = (hit for path in job.packs for hit in _search_pack(path, job))
        return [*_search_log(job), *in_packs, *(hit for path in job.runs for hit in _search_run(path, job.erased))]
    except (DamagedPackError, DamagedRunError, BatchError, OSError) as error:
        raise PackError(str(error)) from error


class _HitCollector:
    """Collects the matches for one partition in one file or in the log."""

    def __init__(self, path: str, partition: int, erasures: Sequence[Erasure]) -> None:
        self._path = path
        self._partition = partition
        self._erasures = erasures
        self._found: dict[Erasure, list[Int64Array]] = {}
        self._greatest_ms = TIMESTAMP_MS_MIN

    def add(self, batch: RecordPositions) -> None:
        keys = batch.keys()
        for erasure in select_erasures(self._erasures, keys):
            if rows := erasure.find_rows(keys, batch.offsets, batch.timestamps):
                self.add_offsets(erasure, batch.offsets[rows])
                self._greatest_ms = max(self._greatest_ms, int(batch.timestamps[rows].max()))

    def add_offsets(self, erasure: Erasure, offsets: Int64Array) -> None:
        self._found.setdefault(erasure, []).append(offsets)

    def add_batches(self, batches: memoryview) -> None:
        end_offset = erasure_end_offset(self._erasures)
        for at, header in split_batches(batches):
            batch = batches[at : at + header.length_bytes]
            if (found := parse_if_erasable(batch, header, end_offset)) is not None:
                self.add(found)

    def hits(self, counted_until: int | None = None) -> Iterator[ErasureHit]:
        for erasure, parts in self._found.items():
            offsets = np.concatenate(parts)
            bounds = int(offsets.min()), int(offsets.max())
            count = len(offsets) if counted_until is None else int((offsets < counted_until).sum())
            yield ErasureHit(self._path, self._partition, erasure.digest, count, *bounds, self._greatest_ms)


def _search_log(job: SearchJob) -> Iterator[ErasureHit]:
    files = {segment: CachedFile(Path(path)) for segment, path in job.segments.items()}
    for part in job.logged:
        hits = _HitCollector("", part.partition, job.erased[part.partition])
        rows = (row for block in part.blocks for row in block.unpack().tolist())
        for segment, position, length, *_ in rows:
            batch = memoryview(files[segment].read(position, length))
            if read_header(batch).length_bytes != length:
                raise PackError(f"Log segment {segment} does not have the expected batch at byte {position}.")
            hits.add_batches(batch)
        yield from hits.hits()


def _search_pack(path: str, job: SearchJob) -> Iterator[ErasureHit]:
    pack, span = PackFile(Path(path)), cover_times(job.erased)
    for partition in pack.partitions:
        if erasures := job.erased.get(partition):
            hits, end_offset = _HitCollector(path, partition, erasures), erasure_end_offset(erasures)
            for row in pack.rows(partition):
                head = pack.footer.head(row)
                if head.first_offset < end_offset and may_overlap(span, head.least_ms, head.greatest_ms):
                    hits.add_batches(pack.read(row))
            yield from hits.hits(job.counted_until.get(partition))


def _search_run(path: str, erased: ErasuresByPartition) -> Iterator[ErasureHit]:
    """Yield the erased records in a run file. Raises DamagedRunError or OSError."""
    import pyarrow as pa
    import pyarrow.parquet as pq

    hits = {partition: _HitCollector(path, partition, erasures) for partition, erasures in erased.items()}
    try:
        with pq.ParquetFile(path, read_dictionary=[KEY_COLUMN]) as file:
            for group in _select_row_groups(file.metadata, cover_times(erased)):
                rows = file.read_row_group(group, columns=[*EVENT_KEY_COLUMNS, KEY_COLUMN], use_threads=False)
                events, keys = extract_keys(in_milliseconds(rows)), arrow_to_column(rows.column(KEY_COLUMN))
                for partition, erasure, mask in match_erasures(events, keys, erased):
                    hits[partition].add_offsets(erasure, events.offsets[mask])
    except pa.ArrowException as error:
        raise DamagedRunError(f"Cannot read run {path}: {error}") from error
    for one in hits.values():
        yield from one.hits()


def _select_row_groups(metadata: "pq.FileMetaData", span: TimeRange) -> Iterator[int]:
    """Yield the row groups that may have events of a time range. `_ts` is the first column of a run."""
    units_per_ms = US_PER_MS if span != ALL_TIME and "_ts" in microsecond_columns(metadata) else 1
    for group in range(metadata.num_row_groups):
        times = metadata.row_group(group).column(0).statistics
        least, greatest = (None, None) if times is None else (times.min_raw, times.max_raw)
        has_bounds = isinstance(least, int) and isinstance(greatest, int)
        if not has_bounds or may_overlap(
            span, cast("int", least) // units_per_ms, cast("int", greatest) // units_per_ms
        ):
            yield group
