"""Lookups from timestamp to offset and from offset to timestamp, in the data that any replica has applied."""

from functools import partial

from store.model.events import TIMESTAMP_MS_MIN
from store.records.batches import split_batches

from ..api.partitions import OffsetAndTimestamp
from .history_reads import HistoryReader
from .shard import Shard
from .shard_state import Chain
from .timestamp_search import find_first_in_batch

BATCHES_MAX = 16
"""The number of reads without an event (such as transaction markers) after which a lookup by offset gives up."""


async def find_by_timestamp(shard: Shard, chain: Chain, timestamp_ms: int) -> OffsetAndTimestamp | None:
    """Find the first record that is not deleted and has a timestamp at or after `timestamp_ms`."""
    first, packed = chain.newest.log_start, HistoryReader(shard, chain)
    # The log may be truncated during a search.
    while first < (logged_from := shard.first_log_offset(chain)):
        search = partial(packed.find_by_timestamp, timestamp_ms, first, logged_from)
        if (found := await packed.run(first, search)) is not None:
            return found
        first = logged_from
    for indexed in chain.index.at_or_after(timestamp_ms, first):
        batch = shard.group.read(indexed.segment, indexed.position, indexed.length)
        if (found := find_first_in_batch(batch, timestamp_ms, first)) is not None:
            return found
    return None


async def find_by_offset(shard: Shard, chain: Chain, offset: int) -> OffsetAndTimestamp | None:
    """Find the first record at or after `offset`. Return None if there is none within `BATCHES_MAX` reads."""
    offset, packed = max(offset, chain.newest.log_start), HistoryReader(shard, chain)
    for _ in range(BATCHES_MAX):
        end = chain.newest.committed_offset
        if offset >= end:
            return None
        if offset < shard.first_log_offset(chain):
            views = await packed.run(offset, partial(packed.read, offset, 1, end))
        else:
            views = shard.read_batches(chain, offset, 1, end)
        if not views:
            return None
        found, offset = await shard.run_blocking(partial(_find_first_record, views, offset))
        if found is not None:
            return found
    return None


def _find_first_record(views: list[memoryview], offset: int) -> tuple[OffsetAndTimestamp | None, int]:
    """Return the first record at or after `offset` and its offset, or None and the offset of the next batch."""
    for view in views:
        for position, header in split_batches(view):
            batch = view[position : position + header.length_bytes]
            if (found := find_first_in_batch(batch, TIMESTAMP_MS_MIN, offset)) is not None:
                return found, found.offset
            offset = max(offset, header.last_offset + 1)
    return None, offset
