"""Limits how often Python's garbage collector runs in a node.

With its default threshold, it would scan and promote the objects of each round of commits just before they die. A high
threshold alone would let a few unreachable cycles hold large buffers for a long time.
"""

import gc
from typing import Final

import anyio
import anyio.lowlevel

INTERVAL_S: Final = 0.5
# This exceeds the objects of a round of commits.
NEW_OBJECTS_MAX: Final = 20_000


async def pace_collections() -> None:
    """Apply the default threshold for only one iteration of the event loop in each interval, until cancelled."""
    default = gc.get_threshold()[0]
    while True:
        gc.set_threshold(NEW_OBJECTS_MAX)
        try:
            await anyio.sleep(INTERVAL_S)
        finally:
            gc.set_threshold(default)
        await anyio.lowlevel.checkpoint()
