"""Reconciles a topic's uploaded packs with its partitions, using only the catalog's records.

Afterwards, each retained offset below a partition's local start is in a listed pack, and no listed pack has an offset
that the recovery fills with empty batches or that new records will reuse.
"""

from collections.abc import Sequence

from ..cluster.remote_catalog import RemotePack
from .partitions import SurvivingPartition
from .report import TopicReport


def list_covered(packs: Sequence[RemotePack], partition: int) -> list[tuple[int, int]]:
    """Return the half-open offset ranges of a partition that the packs have without a gap, in order."""
    ranges = (one for pack in packs for one in pack.ranges if one.partition == partition)
    covered: list[tuple[int, int]] = []
    for first, end in sorted((one.first_offset, one.end_offset) for one in ranges):
        if covered and first <= covered[-1][1]:
            covered[-1] = covered[-1][0], max(end, covered[-1][1])
        else:
            covered.append((first, end))
    return covered


class UploadedPacks:
    """`kept` are the packs that stay listed."""

    def __init__(self, packs: Sequence[RemotePack], report: TopicReport) -> None:
        self.kept = [*packs]
        self._report = report

    def retire_beyond(self, ends: dict[int, int]) -> None:
        """Give up the packs that reach beyond the end offset of any of these partitions."""
        kept = [
            pack
            for pack in self.kept
            if all(one.end_offset <= ends.get(one.partition, one.end_offset) for one in pack.ranges)
        ]
        if count := len(self.kept) - len(kept):
            self._report.losses.append(
                f"Uploaded packs do not agree with the surviving log, and are given up: {count}."
            )
        self.kept = kept

    def reconcile(self, partitions: Sequence[SurvivingPartition]) -> None:
        """Set the local starts of partitions that have a replica."""
        self.retire_beyond({one.key[1]: one.end_offset for one in partitions})
        for partition in partitions:
            self._skip_expired(partition)
        evicted_ends = {one.key[1]: one.chain.local_start for one in partitions}
        # A pack that is given up for one partition may leave a gap in another, so this repeats while packs go.
        for _ in range(len(self.kept) + 1):
            count, ends = len(self.kept), {one.key[1]: self._find_uploaded_end(one) for one in partitions}
            for partition in partitions:
                self._set_local_start(partition, ends[partition.key[1]])
            self.retire_beyond({one.key[1]: ends[one.key[1]] for one in partitions if one.shard.find_holes(one.key)})
            if len(self.kept) == count:
                break
        for partition in partitions:
            if (first := partition.chain.first_local_offset) < (end := evicted_ends[partition.key[1]]):
                self._report.notes.append(
                    f"Partition {partition.key[1]}: offsets {first} to {end - 1} were evicted, but the surviving"
                    " catalog does not list their objects. If another node has survived, add its data directory with"
                    " --merge."
                )

    def find_first_stored(self, partition: SurvivingPartition) -> int:
        """Return the lowest offset from which the bucket, the packs and the log have a partition without a gap."""
        local = partition.shard.find_first_stored(partition.key)
        if local > (start := partition.chain.local_start):
            return local
        # Below the local start, only the bucket is read.
        covered = list_covered(self.kept, partition.key[1])
        return next((first for first, end in covered if first < start <= end), local)

    def _find_uploaded_end(self, partition: SurvivingPartition) -> int:
        start = partition.chain.first_offset
        return next((end for first, end in list_covered(self.kept, partition.key[1]) if first <= start < end), start)

    def _skip_expired(self, partition: SurvivingPartition) -> None:
        """Apply the retention for which the catalog has retired packs, if the shard had not received it."""
        chain, covered = partition.chain, list_covered(self.kept, partition.key[1])
        first = next((first for first, end in covered if end > chain.first_offset), 0)
        if chain.first_offset < min(first, chain.local_start):
            chain.newest.raise_log_start(first, is_deletion=False)

    @staticmethod
    def _set_local_start(partition: SurvivingPartition, uploaded_end: int) -> None:
        """Lower the local start to the end of the uploaded offsets, and raise it over missing packs below that."""
        chain = partition.chain
        start = min(chain.local_start, uploaded_end)
        chain.local_start = start if start > chain.first_offset else 0
        for first, end in partition.shard.find_holes(partition.key):
            if first < uploaded_end:
                chain.local_start = min(end, uploaded_end)
