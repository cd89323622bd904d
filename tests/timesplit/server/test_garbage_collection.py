"""The pacing of the garbage collector."""

import gc
import weakref

import anyio
import pytest

from timesplit.server.garbage_collection import INTERVAL_S, NEW_OBJECTS_MAX, pace_collections

pytestmark = pytest.mark.virtual_time


class Cycle:
    def __init__(self):
        self.itself = self


async def test_cycles_below_the_high_threshold_are_collected_after_an_interval():
    before = gc.get_threshold()
    gc.set_threshold(700)
    try:
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(pace_collections)
            await anyio.sleep(INTERVAL_S / 2)
            gc.collect(0)
            cycles = [weakref.ref(Cycle()) for _ in range(NEW_OBJECTS_MAX // 10)]
            assert all(one() for one in cycles)
            await anyio.sleep(INTERVAL_S)
            assert not any(one() for one in cycles)
            tasks.cancel_scope.cancel()
        assert gc.get_threshold()[0] == 700
    finally:
        gc.set_threshold(*before)
