"""A shard's access to its uploaded packs. `sharding.remote.pack_reader` implements it."""

from collections.abc import Awaitable, Callable
from typing import Protocol, TypeVar

from store.packs.directory import PackHistory, PackIndex

from ..errors import RemoteStorageError

T = TypeVar("T")


class RemotePacks(Protocol):
    def get_index(self, topic_id: bytes) -> PackIndex:
        """Return a topic's uploaded packs as this node's catalog lists them now. Any thread may call this."""
        ...

    async def run_blocking(self, work: Callable[[], T], repair: Callable[[], Awaitable[bool]]) -> T:
        """Run `work` in a thread for remote reads. If a local pack is damaged, retry after a successful `repair`."""
        ...


class NoRemotePacks:
    """Implements `RemotePacks` for a shard that has no uploaded packs."""

    def get_index(self, topic_id: bytes) -> PackIndex:
        del topic_id
        return PackHistory()

    async def run_blocking(self, work: Callable[[], T], repair: Callable[[], Awaitable[bool]]) -> T:
        del work, repair
        raise RemoteStorageError("The records are in the object store, to which this replica has no access.")
