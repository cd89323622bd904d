"""A bounded sample of a partition's keys, from the data that any replica has applied."""

import asyncio
from collections.abc import Sequence
from functools import partial
from typing import Final

from store.errors import StoreError
from store.records.batches import locate_records, split_batches

from ..errors import OffsetNotAvailableError
from .history_reads import HistoryReader
from .shard import Shard
from .shard_state import Chain

READ_BYTES: Final = 16 * 1024
READ_KEYS_MAX: Final = 64
READ_TIMEOUT_S: Final = 2.0
TAIL_OFFSETS: Final = 32
"""The last offset alone may be a transaction's marker, so one read begins this far before the end."""


async def sample_keys(shard: Shard, chain: Chain) -> set[bytes]:
    """Return keys from the start, the middle and the end of a partition.

    A part that cannot be read, such as one in an unreachable bucket, is left out. Raises OffsetNotAvailableError if no
    part can be read.
    """
    start, end = chain.newest.log_start, chain.newest.committed_offset
    if start >= end:
        return set()
    offsets = sorted({start, (start + end) // 2, max(start, end - TAIL_OFFSETS), end - 1})
    keys = set[bytes]()
    errors: list[Exception] = []
    for offset in offsets:
        try:
            async with asyncio.timeout(READ_TIMEOUT_S):
                keys |= await _read_keys(shard, chain, offset, end)
        except (OffsetNotAvailableError, StoreError, OSError) as error:
            errors.append(error)
    if len(errors) == len(offsets):
        cause = str(errors[-1]) or "The read timed out."
        raise OffsetNotAvailableError(f"Partition {chain.newest.partition} is unreadable: {cause}")
    return keys


async def _read_keys(shard: Shard, chain: Chain, offset: int, end: int) -> set[bytes]:
    if offset < shard.first_log_offset(chain):
        packed = HistoryReader(shard, chain)
        views = await packed.run(offset, partial(packed.read, offset, READ_BYTES, end))
    else:
        views = shard.read_batches(chain, offset, READ_BYTES, end)
    return await shard.run_blocking(partial(_pick_keys, views, chain.newest.log_start))


def _pick_keys(views: Sequence[memoryview], log_start: int) -> set[bytes]:
    """Return the first distinct keys, without empty ones, which librdkafka sends to a random partition."""
    keys = set[bytes]()
    for view in views:
        for position, header in split_batches(view):
            if header.is_control:
                continue
            records = locate_records(view[position : position + header.length_bytes], header)
            for offset, key in zip(records.offsets.tolist(), records.keys(), strict=True):
                if key and offset >= log_start:
                    keys.add(key)
                if len(keys) == READ_KEYS_MAX:
                    return keys
    return keys
