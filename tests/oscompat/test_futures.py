"""Shielded waits."""

import asyncio

import pytest

from oscompat.futures import wait_shielded


async def test_a_cancelled_waiter_leaves_the_future_and_its_exception_to_the_owner():
    """The test runner fails a test whose event loop reports an error."""
    future = asyncio.get_running_loop().create_future()
    waiter = asyncio.create_task(wait_shielded(future))
    await asyncio.sleep(0)
    waiter.cancel()
    await asyncio.wait([waiter])
    assert waiter.cancelled()
    future.set_exception(ValueError("late"))
    await asyncio.sleep(0)
    with pytest.raises(ValueError, match="late"):
        await wait_shielded(future)
