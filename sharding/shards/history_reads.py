"""Reads a partition's packed records from the object store below its local start, and from local packs above it.

The local start may rise during a read, and local packs below it are then deleted. A local result therefore counts only
if the local start has not passed it afterwards. The catalog, which lists the uploaded packs, may be behind or ahead of
the shard. An evicted offset that it does not list is an error that can be retried, and never a gap.
"""

from collections.abc import Callable, Iterator
from typing import Final, TypeVar

from store.model.events import TIMESTAMP_MS_MIN
from store.packs.directory import OFFSET_END, PackedBatches, PackIndex, PackSpan

from ..api.partitions import OffsetAndTimestamp
from ..errors import OffsetNotAvailableError, RemoteStorageError
from .pack_reads import PartitionPackReader, retry_if_replaced
from .shard import Shard
from .shard_state import Chain
from .timestamp_search import pick_latest

ATTEMPTS_MAX: Final = 8

T = TypeVar("T")


class HistoryReader:
    """The packs of one partition. Reads block, so they belong in `run`.

    They raise OffsetNotAvailableError (which includes RemoteStorageError), DamagedPackError or OSError.
    """

    def __init__(self, shard: Shard, chain: Chain) -> None:
        self._shard = shard
        self._chain = chain
        self._key = chain.newest.topic_id, chain.newest.partition
        self._local = PartitionPackReader(shard.history, *self._key)

    async def run(self, offset: int, work: Callable[[], T]) -> T:
        """Run `work`, which reads from `offset` on, in a thread. A slow bucket takes none of the shard's threads."""
        if offset < self._chain.local_start:
            return await self._shard.remote_packs.run_blocking(work, self._shard.repair_packs)
        return await self._shard.run_blocking(work)

    def read(self, offset: int, bytes_max: int, end_offset: int) -> PackedBatches:
        """Read about `bytes_max` bytes of complete batches from the one at or after `offset`.

        The result may stop at the local start. It is empty only if there is no batch before `find_covered_end`.
        """
        first = offset
        for _ in range(ATTEMPTS_MAX):
            if offset < (stop := min(end_offset, self._chain.local_start)):
                if found := self._get_remote().read(*self._key, offset, bytes_max, stop):
                    return found
                # The catalog may have caught up meanwhile, so only a read of the checked index proves a gap is empty.
                if found := self.open_remote(offset, stop).read(*self._key, offset, bytes_max, stop):
                    return found
                offset = stop
            try:
                return self._local.read(offset, bytes_max, end_offset)
            except OffsetNotAvailableError:
                if offset >= self._chain.local_start:
                    if offset > first:
                        return PackedBatches()
                    raise
        raise self._make_eviction_error()

    def find_covered_end(self, offset: int) -> int:
        """Return the first offset at or after `offset` that is neither evicted nor in a local pack. Does not block."""
        return self._local.find_covered_end(max(offset, self._chain.local_start))

    def find_by_timestamp(self, timestamp_ms: int, first_offset: int, end_offset: int) -> OffsetAndTimestamp | None:
        """Find the first record of an offset range that is at or after `timestamp_ms`."""

        def search(index: PackIndex, first: int, end: int) -> OffsetAndTimestamp | None:
            return PartitionPackReader(index, *self._key).find_by_timestamp(timestamp_ms, first, end)

        gap = self._find_gap(first_offset)
        found = next((one for one in self.visit(search, first_offset, end_offset) if one is not None), None)
        self._check_before_gap(end_offset if found is None else found.offset, gap)
        return found

    def find_latest(
        self, first_offset: int, end_offset: int, least_ms: int = TIMESTAMP_MS_MIN
    ) -> OffsetAndTimestamp | None:
        """Find the first record with the highest timestamp of an offset range. It may be omitted below `least_ms`."""

        def search(index: PackIndex, first: int, end: int) -> OffsetAndTimestamp | None:
            spans = index.spans(*self._key)
            if all(one.greatest_ms < least_ms for one in spans if one.end_offset > first and one.first_offset < end):
                return None
            return PartitionPackReader(index, *self._key).find_latest(first, end)

        self._check_before_gap(end_offset, self._find_gap(first_offset))
        return pick_latest(self.visit(search, first_offset, end_offset))

    def visit(self, work: Callable[[PackIndex, int, int], T], first_offset: int, end_offset: int) -> Iterator[T]:
        """Yield `work(index, first, end)` for the remote and then the local part of an offset range."""
        first = first_offset
        for _ in range(ATTEMPTS_MAX):
            if first < (stop := min(end_offset, self._chain.local_start)):
                yield work(self.open_remote(first, stop), first, stop)
                first = stop
            if first >= end_offset:
                return
            found = retry_if_replaced(lambda first=first: work(self._shard.history, first, end_offset))
            if self._chain.local_start <= first:
                yield found
                return
        raise self._make_eviction_error()

    def open_remote(self, first_offset: int, end_offset: int) -> PackIndex:
        """Return the uploaded packs, without any I/O. Raises RemoteStorageError unless they cover the offset range."""
        index = self._get_remote()
        if (reached := index.find_covered_end(*self._key, first_offset)) < end_offset:
            raise RemoteStorageError(
                f"Offset {reached} of partition {self._key[1]} is in the object store, but this node's catalog does not"
                " list it. Retry, and run `timesplit remote` if this persists."
            )
        return index

    def list_spans(self, first_offset: int) -> list[PackSpan]:
        """Return the spans that end after an offset, remote ones first, without any I/O. They may overlap."""
        start = max(first_offset, self._chain.local_start)
        remote = self._get_remote().spans(*self._key) if first_offset < start else ()
        return [
            *(one for one in remote if one.end_offset > first_offset and one.first_offset < start),
            *(one for one in self._shard.history.spans(*self._key) if one.end_offset > start),
        ]

    def measure_bytes(self, offset: int) -> int:
        """Return the size, as produced, of the records from `offset` on, without any I/O. Packs are interpolated."""
        chain, logged_from = self._chain, self._shard.first_log_offset(self._chain)
        size_bytes = chain.index.size_from(max(offset, logged_from), chain.newest.committed_offset)
        for span in self.list_spans(offset) if offset < logged_from else ():
            if min(span.end_offset, logged_from) > max(span.first_offset, offset):
                size_bytes += span.estimate_bytes(offset, logged_from)
                offset = span.end_offset
        return size_bytes

    def find_uploaded_end(self) -> int:
        """Return the first retained offset that is not in the object store, without any I/O."""
        return self._get_remote().find_covered_end(*self._key, self._chain.first_local_offset)

    def _find_gap(self, offset: int) -> int:
        """Return the first offset from `offset` on whose pack is lost or not loaded, which a search would skip."""
        logged_from = self._shard.first_log_offset(self._chain)
        gap = self.find_covered_end(max(offset, self._chain.first_local_offset))
        return gap if gap < logged_from else OFFSET_END

    def _check_before_gap(self, end_offset: int, gap: int) -> None:
        if gap < end_offset:
            raise OffsetNotAvailableError(
                f"This node has no pack with offset {gap} of partition {self._key[1]}. Retry, and if no replica"
                " can repair it, use an offset instead of a time."
            )

    def _get_remote(self) -> PackIndex:
        return self._shard.remote_packs.get_index(self._key[0])

    def _make_eviction_error(self) -> OffsetNotAvailableError:
        return OffsetNotAvailableError(f"Records of partition {self._key[1]} were evicted during the read. Retry.")
