"""Ends a partition's takeover shortly after the first consumer without leader epochs has come for it."""

import asyncio
from typing import Final

from ..errors import ShardingError
from .commands.takeovers import EndTakeover
from .shard import Shard
from .shard_state import Chain

TAKEOVER_WAIT_S: Final = 15.0
"""The consumers behind one address all reconnect within this time. librdkafka tries only every ten seconds."""


def end_takeover_soon(shard: Shard, chain: Chain) -> None:
    """Start the wait, unless it is running. If the command then fails, the next consumer starts it again."""
    split = chain.newest
    if split.takeover is None or chain.is_ending_takeover:
        return
    command = EndTakeover(split.topic_id, split.partition, split.takeover)

    def on_done(commit: "asyncio.Future[object]") -> None:
        chain.is_ending_takeover = False
        if not commit.cancelled():
            commit.exception()

    def submit() -> None:
        try:
            shard.submit(command).add_done_callback(on_done)
        except ShardingError:
            chain.is_ending_takeover = False

    chain.is_ending_takeover = True
    asyncio.get_running_loop().call_later(TAKEOVER_WAIT_S, submit)
