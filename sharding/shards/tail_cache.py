"""The last small tail that was read of each partition, because all of its caught-up groups fetch the same one."""

import asyncio
from typing import Final

from ..api.partitions import FetchResult
from .shard_state import Chain

BYTES_MAX: Final = 2 << 20
LIFETIME_S: Final = 0.1


class TailCache:
    """`tails` has the offset, leader epoch and result of each read. Its shard clears it whenever its state changes."""

    def __init__(self) -> None:
        self.tails: dict[Chain, tuple[int, int, FetchResult]] = {}
        self._size_bytes = 0
        self._is_expiring = False

    def add(self, chain: Chain, offset: int, leader_epoch: int, result: FetchResult) -> None:
        self._size_bytes = result.size_bytes + (self._size_bytes if self.tails else 0)
        if self._size_bytes <= BYTES_MAX:
            self.tails[chain] = offset, leader_epoch, result
        if not self._is_expiring:
            self._is_expiring = True
            asyncio.get_running_loop().call_later(LIFETIME_S, self._expire)

    def _expire(self) -> None:
        self._is_expiring = False
        self.tails.clear()
