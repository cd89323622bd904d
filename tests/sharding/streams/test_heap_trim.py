"""Heap trimming returns freed memory to the operating system and coalesces requests."""

import os
import platform

import anyio
import anyio.lowlevel
import numpy as np
import pytest

from sharding.streams.heap_trim import HeapTrimmer
from store.limits.heap import trim_heap
from tests.support.good_client import anonymous_bytes
from tests.support.polling import until_true


async def test_trim_requests_are_coalesced() -> None:
    calls: list[None] = []
    freed = HeapTrimmer(anyio.CapacityLimiter(1), lambda: calls.append(None))
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(freed.run)
        for _ in range(3):
            freed.request()
            await anyio.lowlevel.checkpoint()
        await until_true(lambda: calls)
        freed.request()
        await until_true(lambda: calls[1:])
        assert len(calls) == 2
        tasks.cancel_scope.cancel()


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="others have no such call")
def test_trim_releases_free_memory_between_live_allocations() -> None:
    columns = [np.ones(8_000) for _ in range(1_000)]
    used = columns[::100]
    held = anonymous_bytes(os.getpid())
    del columns
    assert trim_heap()
    assert anonymous_bytes(os.getpid()) < held - (40 << 20)
    assert len(used) == 10
