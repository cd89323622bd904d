"""A channel's state on the partition's leader, for the length of one term."""

import asyncio

from oscompat.futures import wait_shielded

from ..errors import NotLeaderError
from ..shards.commands.sources import SetOutbound
from ..shards.outbound_channel import OutboundChannel
from ..shards.shard import Shard
from ..shards.shard_state import Chain


class LedChannel:
    """`state` is ahead of `Chain.outbound` until `commit` returns. It is only used in the term in which it was read."""

    def __init__(self, shard: Shard, chain: Chain, state: OutboundChannel) -> None:
        self.shard = shard
        self.chain = chain
        self.state = state
        self._term = shard.term
        self._pending: asyncio.Future[object] | None = None

    @property
    def is_led(self) -> bool:
        return self.shard.is_leader and self.shard.term == self._term and not self.chain.is_dropped

    @property
    def committed(self) -> OutboundChannel:
        """The committed state, or the initial one until that is committed."""
        found = self.chain.outbound
        return found if found is not None and found.sync_id == self.state.sync_id else self.state

    async def commit(self) -> None:
        """Commit `state` as it is now or later. Raises the errors of `Shard.submit`."""
        while self._pending is not None and not self._pending.done():
            await asyncio.wait([self._pending])
        if not self.is_led:
            raise NotLeaderError(is_rejected=True)
        if self.state != self.chain.outbound:
            split = self.chain.newest
            command = SetOutbound(split.topic_id, split.partition, self.chain.outbound, self.state)
            self._pending = self.shard.submit(command)
            # The next commit must wait for this one even if the caller is cancelled.
            self._pending.add_done_callback(asyncio.Future[object].exception)
            if not await wait_shielded(self._pending):
                raise NotLeaderError(message="The state of the channel has changed in the meantime. Retry.")
