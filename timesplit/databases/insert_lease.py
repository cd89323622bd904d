"""Holds the watermark during an insert that takes several requests. A node does that itself for a single one."""
# pyarrow carries partial types:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

import secrets
from collections.abc import Iterable, Iterator, Sequence, Sized
from itertools import accumulate
from typing import TYPE_CHECKING, Final, cast

import numpy as np

from sharding.services.insert_lateness import UNKNOWN_TIMES, read_event_times, select_on_time
from sharding.topics.batch_builder import compute_size_bounds
from store.model.blocks import Int64Array
from store.model.events import TIMESTAMP_MS_MAX, TIMESTAMP_MS_MIN

from ..clients.watermark_lease import PartTimes, SetLease, WatermarkLease
from .http_records import BODY_BYTES_MAX
from .parts import COLUMN_ROWS_MAX, READ_AHEAD_MAX, Part
from .tables import Frame, is_table, to_naive_utc

if TYPE_CHECKING:
    import pyarrow as pa

UNKNOWN: Final = (PartTimes.of(TIMESTAMP_MS_MAX, UNKNOWN_TIMES),)


def acquire_lease(
    set_lease: SetLease,
    given: object,
    table: "pa.Table | None",
    time: str | None,
    parts: Iterator[Part],
    *,
    is_forced: bool,
) -> tuple[WatermarkLease | None, Iterable[Part]]:
    """Take a lease if the input needs one, and return it with the parts.

    An iterator or a RecordBatchReader gets none, as it may be endless.
    `table` is the input in Arrow's form, if it has one. With `is_forced`, a single request gets a lease too.
    """
    if not isinstance(given, Sequence) and not is_table(given):
        return None, parts
    sized = table if table is not None else cast("Sized", given) if isinstance(given, Sequence | Frame) else None
    if sized is None:
        return None, parts
    # These are converted before the first is stored in any case.
    known = list(parts) if len(sized) <= READ_AHEAD_MAX else None
    if known is not None and not is_forced and _is_one_request(known):
        return None, known
    lease = WatermarkLease(set_lease, secrets.token_hex(8))
    configs = lease.result.event_time_configs
    lease.acquire(_measure_parts(known, lease) if known else UNKNOWN if configs else _measure_table(table, time))
    return lease, known or parts


def is_sorted(times_ms: Int64Array) -> bool:
    """Return whether the event times are known, and never decrease."""
    return TIMESTAMP_MS_MIN not in times_ms and bool((times_ms[:-1] <= times_ms[1:]).all())


def _is_one_request(parts: Sequence[Part]) -> bool:
    return len(parts) < 2 and all(sum(compute_size_bounds(one)) <= BODY_BYTES_MAX for one in parts)


def _measure_parts(parts: Sequence[Part], lease: WatermarkLease) -> Sequence[PartTimes]:
    """Leave out late records, or one in each of many concurrent inserts would stop the watermark."""
    times = (read_event_times(lease.result.event_time_configs, part) for part in parts)
    on_time = (select_on_time(one, lease.result.watermark) for one in times)
    return [*map(PartTimes.of, accumulate(map(len, parts)), on_time)]


def _measure_table(table: "pa.Table | None", time: str | None) -> Sequence[PartTimes]:
    """Read the times from their column, unless that would mean to parse them twice."""
    import pyarrow as pa

    if table is None or (name := time or "_ts") not in table.column_names:
        return () if table is not None and time is None else UNKNOWN
    column, parts = table[name], list[PartTimes]()
    if column.null_count or not (pa.types.is_timestamp(column.type) or pa.types.is_signed_integer(column.type)):
        return UNKNOWN
    for first in range(0, len(column), COLUMN_ROWS_MAX):
        cells = column.slice(first, COLUMN_ROWS_MAX).combine_chunks()
        cells = to_naive_utc(cells, "ms") if pa.types.is_timestamp(cells.type) else cells
        parts.append(PartTimes.of(first + len(cells), cells.to_numpy(zero_copy_only=False).astype(np.int64)))
    return parts
