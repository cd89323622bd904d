"""Helpers that append to and read from a `PartitionApi` as a client would."""

import asyncio
from collections.abc import Callable, Sequence
from itertools import cycle
from typing import Any

from oscompat.futures import wait_shielded
from sharding.api.partitions import AppendResult, CheckedBatch, FetchResult, PartitionApi, TxnMembership
from sharding.errors import NotLeaderError, OffsetNotAvailableError
from store.model.events import Record
from store.records.batches import NO_PRODUCER, Producer, decode_records, encode_batch, read_header, split_batches


def checked(partition: PartitionApi, content: memoryview) -> CheckedBatch:
    batch = partition.check_records(content, read_header(content))
    assert batch is not None, "only a brief check may return None"
    return batch


def append_later(
    partition: PartitionApi,
    rows: Sequence[Record],
    on_done: Callable[[AppendResult | Exception], None],
    *,
    now_ms: int,
    acks: int = -1,
    producer: Producer = NO_PRODUCER,
    client_id: str | None = None,
    membership: TxnMembership | None = None,
) -> None:
    batch = checked(partition, memoryview(bytearray(encode_batch(rows, base_offset=0, producer=producer))))
    partition.append(batch, acks=acks, now_ms=now_ms, on_done=on_done, client_id=client_id, membership=membership)


async def append(partition: PartitionApi, rows: Sequence[Record], *, now_ms: int, **options: Any) -> AppendResult:
    """Append a batch and return the result, or raise the partition's error. `options` go to `append_later`."""
    done: asyncio.Future[AppendResult | Exception] = asyncio.get_running_loop().create_future()
    append_later(partition, rows, done.set_result, now_ms=now_ms, **options)
    result = await wait_shielded(done)
    if isinstance(result, Exception):
        raise result
    return result


async def append_with_retry(
    find: Callable[[], PartitionApi], rows: Sequence[Record], now_ms: Callable[[], int]
) -> AppendResult:
    """Append a batch, and retry while the partition has no leader, for example after a cut."""
    done: asyncio.Future[AppendResult | Exception] = asyncio.get_running_loop().create_future()
    while True:
        try:
            append_later(find(), rows, done.set_result, now_ms=now_ms())
            break
        except NotLeaderError:
            await asyncio.sleep(0.001)
    result = await wait_shielded(done)
    assert isinstance(result, AppendResult), result
    return result


def all_records(view: memoryview) -> list[Record]:
    return [
        record
        for position, header in split_batches(view)
        for record in decode_records(view[position : position + header.length_bytes])
    ]


def read_records(partition: PartitionApi, offset: int | None = None) -> list[Record]:
    """Fetch all records from `offset`, by default the log start, to the high watermark."""
    found: list[Record] = []
    at = partition.log_start if offset is None else offset
    while True:
        fetched = partition.read(at, 1 << 16)
        assert isinstance(fetched, FetchResult), "a read from a log must be synchronous"
        batches = [record for view in fetched.records for record in all_records(view)]
        if not batches:
            return found
        found += [record for record in batches if record.offset >= at]
        at = max(at, batches[-1].offset) + 1  # A batch may end with a gap.


async def read_view_records(partition: PartitionApi, offset: int = 0, bytes_max: int | None = None) -> list[Record]:
    """Fetch a view from `offset` to the high watermark, retrying unavailable offsets. By default the sizes vary."""
    sizes = cycle((2_000, 2_000, 20_000) if bytes_max is None else (bytes_max,))
    found: list[Record] = []
    while True:
        try:
            fetched = await partition.read(offset, next(sizes))
        except OffsetNotAvailableError:
            await asyncio.sleep(0.002)
            continue
        if not fetched.records:
            return found
        found += [record for view in fetched.records for record in all_records(view)]
        # The last batch is empty if its records were deleted or erased.
        *_, (_, last) = split_batches(fetched.records[-1])
        assert last.last_offset >= offset
        offset = last.last_offset + 1
