"""Ends the wait of a partition's consumers after a takeover, shortly after the first one has come for new records."""

import asyncio
from typing import Final

from ..errors import ShardingError
from .commands.takeovers import EndTakeover
from .shard import Shard
from .shard_state import Chain

TAKEOVER_WAIT_S: Final = 15.0
"""The consumers behind one address all reconnect within this time. librdkafka tries only every ten seconds."""


def end_takeover_soon(shard: Shard, chain: Chain, *, is_final: bool) -> None:
    """Start the wait, unless it is running. If the command then fails, the next consumer starts it again."""
    split = chain.newest
    if split.takeover is None or is_final in chain.takeover_waits:
        return
    command = EndTakeover(split.topic_id, split.partition, split.takeover, is_final)

    def forget_wait() -> None:
        chain.takeover_waits = tuple(other for other in chain.takeover_waits if other != is_final)

    def on_done(commit: "asyncio.Future[object]") -> None:
        forget_wait()
        if not commit.cancelled():
            commit.exception()

    def submit() -> None:
        try:
            shard.submit(command).add_done_callback(on_done)
        except ShardingError:
            forget_wait()

    chain.takeover_waits += (is_final,)
    asyncio.get_running_loop().call_later(TAKEOVER_WAIT_S, submit)
