"""Keeps DeleteRecords and compaction away from the topics that a backup has yet to save (docs/decisions/0156).

No result depends on a hold, because the backup verifies what it has read. The holds are therefore only in each node's
memory. One ends unless the backup renews it, and at the latest after `HOLD_S_MAX`.
"""

import asyncio
from collections.abc import Sequence
from typing import Final, NamedTuple
from uuid import UUID

import msgspec

from ..api.data_formats import BACKUP_HOLD_MIN_FORMAT
from ..cluster.shard_access import ShardAccess
from ..runtime.rpc import Call

LEASE_S: Final = 60.0
HOLD_S_MAX: Final = 3_600.0
HOLDS_MAX: Final = 64
POLL_S: Final = 0.05


class HoldRequest(msgspec.Struct, array_like=True, frozen=True):
    """Replaces the topics of a hold. Without any, the hold ends."""

    hold_id: str
    topic_ids: list[bytes]


HOLD_TOPICS: Final = Call(
    244, HoldRequest, bool, timeout_ms=2_000, is_idempotent=True, min_format=BACKUP_HOLD_MIN_FORMAT
)
"""The response is whether the node has room for the hold."""


class _Hold(NamedTuple):
    topic_ids: frozenset[bytes]
    began_s: float
    renewed_s: float


class BackupHolds:
    """Sends and serves HOLD_TOPICS. Implements `api.backups.BackupHoldsApi`."""

    def __init__(self, access: ShardAccess) -> None:
        self._access = access
        self._holds: dict[str, _Hold] = {}
        access.rpc.serve(HOLD_TOPICS, self._serve)

    async def hold(self, hold_id: str, topic_ids: Sequence[UUID]) -> None:
        """Begin, renew or end a hold on all nodes that respond. Each replica compacts by itself."""
        rpc = self._access.rpc
        if self._access.may_use(BACKUP_HOLD_MIN_FORMAT):
            request = HoldRequest(hold_id, [topic_id.bytes for topic_id in topic_ids])
            await rpc.call_all([rpc.node_id, *rpc.list_peers()], HOLD_TOPICS, request)

    def is_held(self, topic_id: bytes) -> bool:
        now_s = asyncio.get_running_loop().time()
        return any(
            topic_id in hold.topic_ids and now_s - hold.renewed_s < LEASE_S and now_s - hold.began_s < HOLD_S_MAX
            for hold in self._holds.values()
        )

    async def wait_for_release(self, topic_id: UUID) -> None:
        """Return once no backup holds the topic. The caller's timeout usually ends the wait earlier than a hold."""
        while self.is_held(topic_id.bytes):  # noqa: ASYNC110 - a hold also ends by time
            await asyncio.sleep(POLL_S)

    async def _serve(self, request: HoldRequest) -> bool:
        now_s = asyncio.get_running_loop().time()
        self._holds = {one: hold for one, hold in self._holds.items() if now_s - hold.renewed_s < LEASE_S}
        known = self._holds.pop(request.hold_id, None)
        has_room = len(self._holds) < HOLDS_MAX
        if request.topic_ids and has_room:
            # Holds that follow each other without a pause share their limit.
            topic_ids = frozenset(request.topic_ids)
            earlier = [hold.began_s for hold in self._holds.values() if not hold.topic_ids.isdisjoint(topic_ids)]
            began_s = min([now_s if known is None else known.began_s, *earlier])
            self._holds[request.hold_id] = _Hold(topic_ids, began_s, now_s)
        return has_room
