"""RPCs that fetch intact copies of corrupt data from other replicas: single log entries, and record batches.

An applied entry or a produced batch has the same bytes on every replica, whether it is in the log or in a pack. The
requester checks the CRCs, and tries the next replica if that copy is corrupt too.
"""

import logging
from collections.abc import Callable
from typing import Final, TypeVar

import msgspec

from raft.errors import CallRefusedError, RaftError
from raft.interfaces import Index, NodeId
from store.errors import BatchError, StoreError
from store.records.batches import check_crc, split_batches

from ..errors import ShardingError
from ..runtime.rpc import Call, CallFailedError, Rpc
from ..runtime.rpc_codecs import RAW
from ..shards.partition_log import DecodedBatchCache, PartitionLog
from ..shards.shard import Shard

RESPONSE_BYTES: Final = 1 << 20

Q = TypeVar("Q")


class FetchEntry(msgspec.Struct, array_like=True, frozen=True):
    """A request for one log entry. The response is the entry as it is stored on disk."""

    shard_id: int
    index: int


class FetchBatches(msgspec.Struct, array_like=True, frozen=True):
    """A request for complete batches from `first_offset` up to `end_offset`, which must be a batch boundary.

    The response has about `RESPONSE_BYTES` and at least one batch, or is empty if the range has none.
    """

    shard_id: int
    topic_id: bytes
    partition: int
    first_offset: int
    end_offset: int


FETCH_ENTRY: Final = Call(59, FetchEntry, RAW, timeout_ms=10_000, is_idempotent=True)
FETCH_BATCHES: Final = Call(60, FetchBatches, RAW, timeout_ms=10_000, is_idempotent=True)


class RepairSource:
    """Serves this node's log entries and batches to other replicas, and fetches theirs for repairs."""

    def __init__(self, find_shard: Callable[[int], Shard | None], rpc: Rpc, *, logger: logging.Logger) -> None:
        self._find_shard = find_shard
        self._rpc = rpc
        self._logger = logger
        rpc.serve(FETCH_ENTRY, self._on_entry)
        rpc.serve(FETCH_BATCHES, self._on_batches)

    def has_other_replicas(self, shard: Shard) -> bool:
        """Return whether the shard has other replicas, reachable or not."""
        return not self._rpc.is_standalone and len(shard.group.configuration.peers) > 1

    def has_unreachable_replica(self, shard: Shard) -> bool:
        """Return whether any other replica of the shard is unreachable."""
        return self.has_other_replicas(shard) and len(self.list_sources(shard)) + 1 < len(
            shard.group.configuration.peers
        )

    def list_sources(self, shard: Shard) -> list[NodeId]:
        """Return the other replicas of the shard that are reachable now."""
        live = self._rpc.list_peers()
        return [peer.node_id for peer in shard.group.configuration.peers if peer.node_id in live]

    async def fetch_entry(self, shard: Shard, index: Index) -> memoryview | None:
        """Fetch a log entry from another replica without verifying it. Return None if no reachable replica has it."""
        for source in self.list_sources(shard):
            if (found := await self._call(source, FETCH_ENTRY, FetchEntry(shard.shard_id, index))) is not None:
                return found
        return None

    async def fetch_batches(self, shard: Shard, key: tuple[bytes, int], first: int, end: int) -> bytes | None:
        """Fetch and verify a partition's batches between two batch boundaries.

        Return None if no reachable replica has them intact.
        """
        for source in self.list_sources(shard):
            if (found := await self._fetch_batches_from(source, shard, key, first, end)) is not None:
                return found
        return None

    async def _fetch_batches_from(
        self, source: NodeId, shard: Shard, key: tuple[bytes, int], first: int, end: int
    ) -> bytes | None:
        parts: list[memoryview] = []
        offset = first
        while offset < end:
            part = await self._call(source, FETCH_BATCHES, FetchBatches(shard.shard_id, *key, offset, end))
            if part is None:
                return None
            if not part:
                break
            try:
                next_offset = _verify_batches(part, offset, end)
            except BatchError as error:
                self._logger.warning("Node %d has no intact batch at offset %d either: %s", source, offset, error)
                return None
            parts.append(part)
            offset = next_offset
        return b"".join(parts)

    async def _call(self, source: NodeId, call: Call[Q, memoryview], request: Q) -> memoryview | None:
        try:
            return await self._rpc.call_node(source, call, request)
        except CallFailedError as error:
            self._logger.info("Node %d did not serve %s: %s", source, request, error)
            return None

    async def _on_entry(self, request: FetchEntry) -> memoryview:
        try:
            return memoryview(self._get_shard(request.shard_id).group.entry(Index(request.index)))
        except RaftError as error:
            raise CallRefusedError("NotReplicatedHereError", str(error)) from error

    async def _on_batches(self, request: FetchBatches) -> memoryview:
        log = PartitionLog(self._get_shard(request.shard_id), request.topic_id, request.partition, DecodedBatchCache())
        try:
            committed = log.committed_offset
            found = await log.read_batches(request.first_offset, RESPONSE_BYTES)
        except (RaftError, ShardingError, StoreError, OSError) as error:
            raise CallRefusedError("NotReplicatedHereError", str(error)) from error
        if committed < request.end_offset:
            raise CallRefusedError(
                "NotReplicatedHereError", f"This replica has not committed offset {request.end_offset - 1} yet."
            )
        return memoryview(b"".join(batch for batch, header in found if header.last_offset < request.end_offset))

    def _get_shard(self, shard_id: int) -> Shard:
        if (shard := self._find_shard(shard_id)) is None:
            raise CallRefusedError("NotReplicatedHereError", f"This node has no replica of shard {shard_id}.")
        return shard


def _verify_batches(part: memoryview, first: int, end: int) -> int:
    """Verify that the batches are intact and within [first, end), and return their end offset. Raises: BatchError."""
    offset = first
    for position, header in split_batches(part):
        check_crc(part[position : position + header.length_bytes], header)
        if not offset <= header.base_offset <= header.last_offset < end:
            raise BatchError(
                f"The batch with offsets {header.base_offset} to {header.last_offset} is outside [{offset}, {end})."
            )
        offset = header.last_offset + 1
    return offset
