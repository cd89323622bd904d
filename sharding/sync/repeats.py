"""Finds the records of a resumed channel that the cloud already has (docs/decisions/0080).

Offsets alone cannot decide that, because a restored edge gives new records the offsets of delivered ones. A record is a
repeat only if the topic has one with the same origin, timestamp, key, value and headers.
"""

import asyncio
from collections.abc import Hashable, Sequence
from contextlib import aclosing
from typing import Final, NamedTuple

import anyio.to_thread

from store.model.events import Record, TimeRange
from store.model.queries import Condition, EventsQuery
from store.records.batches import encode_headers, locate_records
from store.runs.predicate_pushdown import TEXT

from ..api.partitions import CheckedBatch
from ..api.sources import SOURCE_HEADER
from ..api.streams import StreamApi
from ..errors import OverloadedError
from ..shards.partition import Partition
from ..streams.stored_records import iter_records
from ..topics.configs import get_config, is_compacted
from .origin import add_member

TRANSACTION_POLLS_MAX: Final = 50
TRANSACTION_POLL_S: Final = 0.1


class Repeats(NamedTuple):
    """`is_forked` means that the edge has reused an offset, so equal values in later deliveries are chance."""

    rows: set[int]
    is_forked: bool = False


async def find_repeats(stream: StreamApi, partition: Partition, source: str, batch: CheckedBatch) -> Repeats:
    """Return the rows of a delivery's batch that must not be stored again. Raises: ShardingError, StoreError."""
    configs, (least_ms, greatest_ms) = partition.topic.configs, batch.times
    field = get_config(configs, "sync.source.field")
    keeps_times = get_config(configs, "message.timestamp.type") == "CreateTime"
    records = await anyio.to_thread.run_sync(_decode, batch)
    unmatched: dict[Hashable, int] = {}
    repeats: set[int] = set()
    # Without timestamps, equal values may be chance. That is assumed from the first origin whose content differs.
    rows_by_origin = {} if keeps_times else {_get_first_origin(one): row for row, one in enumerate(records)}
    reused: set[int] = set()
    equal: set[int] = set()

    def identify(record: Record) -> Hashable:
        return keeps_times and record.timestamp_ms, _describe(record, source, field)

    def match(page: Sequence[Record]) -> None:
        for stored in page:
            row = unmatched.get(identity := identify(stored))
            if row is not None:
                equal.add(row)
            # With log-append time, a record that arrived before this one was written cannot be its copy.
            if row is not None and stored.timestamp_ms >= records[row].timestamp_ms:
                repeats.add(unmatched.pop(identity))
            elif (row := rows_by_origin.get(_get_first_origin(stored))) is not None:
                reused.add(row)

    await anyio.to_thread.run_sync(lambda: unmatched.update({identify(one): row for row, one in enumerate(records)}))
    span, conditions = TimeRange(first_ms=least_ms), [Condition(TEXT, "~", f"{source}/")]
    if keeps_times:
        span = TimeRange(first_ms=least_ms, end_ms=greatest_ms + 1)
        conditions.append(Condition("_ts", "in", tuple({one.timestamp_ms for one in records})))
    await _wait_until_stable(partition)
    async with aclosing(iter_records(stream, EventsQuery(span=span, conditions=conditions))) as pages:
        while unmatched and (page := await anext(pages, None)):
            await anyio.to_thread.run_sync(match, page)
    repeats.difference_update(range(min(reused - repeats, default=len(records)), len(records)))
    if is_compacted(configs):
        repeats = select_compacted_repeats([one.key for one in records], repeats)
    # A restored relay may still repeat records that it receives again.
    is_direct = all(sum(name == SOURCE_HEADER for name, _ in records[row].headers) == 1 for row in reused)
    return Repeats(repeats, is_forked=is_direct and not reused <= equal)


def select_compacted_repeats(keys: Sequence[bytes | None], stored_rows: set[int]) -> set[int]:
    """Return the leading rows that are stored, or superseded by a stored one.

    The next row may be an old value that compaction has removed, so all later values must follow it again.
    """
    last_rows = {keys[row]: row for row in sorted(stored_rows)}
    return {*range(next((row for row, key in enumerate(keys) if last_rows.get(key, -1) < row), len(keys)))}


def _decode(batch: CheckedBatch) -> list[Record]:
    found = locate_records(batch.content, batch.header)
    rows = range(len(found.offsets))
    return [*map(Record, rows, found.timestamps.tolist(), found.keys(), found.values(), map(found.headers, rows))]


def _get_first_origin(record: Record) -> bytes | None:
    return next((value for name, value in record.headers if name == SOURCE_HEADER), None)


def _describe(record: Record, source: str, field: str) -> Hashable:
    """Return what two copies of a record have in common, apart from their timestamp."""
    if not (places := [at for at, (name, _) in enumerate(record.headers) if name == SOURCE_HEADER]):
        return None
    own, origin = encode_headers(record.headers[: places[-1]]), record.headers[places[-1]][1] or b""
    # The stored copy may be older than the setting, or have the device's member as well.
    value = add_member([record.value], [own], field, source)[0] if field else record.value
    # A forwarded record has its identity from the first hop, and gets another offset in a restored relay.
    return record.key, value, own, origin.partition(b"/")[0] if len(places) > 1 else origin


async def _wait_until_stable(partition: Partition) -> None:
    """Wait until no open transaction hides the earlier deliveries from queries."""
    end_offset = partition.high_watermark
    for _ in range(TRANSACTION_POLLS_MAX):
        if partition.last_stable_offset >= end_offset:
            return
        await asyncio.sleep(TRANSACTION_POLL_S)
    raise OverloadedError(
        f"A resumed source waits for the open transaction at offset {partition.last_stable_offset} of partition"
        f" {partition.index} of {partition.topic.name!r}. `timesplit transactions` lists it."
    )
