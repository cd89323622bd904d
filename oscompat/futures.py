"""Waits for futures that outlive their waiters."""

import asyncio


async def wait_shielded[T](future: asyncio.Future[T]) -> T:
    """Return the future's result. If the caller is cancelled, the future keeps running.

    `asyncio.shield` would then log the future's exception as an error, even if its owner handles it.
    """
    if not future.done():
        await asyncio.wait([future])
    return future.result()
