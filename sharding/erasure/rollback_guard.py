"""Keeps erasures away from new records at reused offsets.

A shard goes back if its only log is replaced by an older copy, or if all replicas lose their tails. The ledger then
covers offsets that new records will get. Each new leader therefore compares its end offsets with the ledgers, and
accepts no record until they are cut. If it crashes before that, its successor still finds the same difference.
"""

from collections import Counter
from typing import Final

import anyio

from raft.tasks import TaskSet, start_task

from ..cluster.cluster import Cluster
from ..cluster.erasure_commands import ClampErasures
from ..errors import ShardingError
from ..shards.commands.erase import RecordRollback
from ..shards.read_barriers import wait_for_barrier
from ..shards.shard import Shard

RETRY_S: Final = 0.5


class RollbackGuard:
    """`pending` counts, by shard id, the partitions whose ledger is not clamped yet."""

    def __init__(self, cluster: Cluster, tasks: TaskSet) -> None:
        self._cluster = cluster
        self._tasks = tasks
        self.pending = Counter[int]()

    def check(self, shard: Shard) -> None:
        """Call this when the node begins to lead a shard, before it appends records."""
        catalog = self._cluster.catalog
        for topic in (catalog.topics[one] for one in catalog.ledgers if one in catalog.topics):
            ledger = catalog.get_ledger(topic.topic_id)
            for at, (shard_id, erased_end) in enumerate(zip(topic.shards, ledger.end_offsets, strict=False)):
                chain = shard.state.chains.get((topic.topic_id, at))
                end_offset = 0 if chain is None else chain.newest.committed_offset
                if shard_id == shard.shard_id and end_offset < erased_end:
                    self.pending[shard_id] += 1
                    command = ClampErasures(topic.topic_id, at, end_offset, ledger.number)
                    self._tasks.add(start_task("clamp erasures", self._clamp(shard, shard.term, topic.name, command)))
        shard.may_reuse_offsets = shard.shard_id in self.pending

    async def _clamp(self, shard: Shard, term: int, name: str, command: ClampErasures) -> None:
        cluster, is_confirmed = self._cluster, False
        while is_confirmed or (shard.is_leader and shard.term == term):
            try:
                if not is_confirmed:
                    # A deposed leader merely lags behind.
                    await wait_for_barrier(shard)
                    if shard.is_leader and shard.term == term:
                        # The shard comes first, because a successor finds no difference once the ledger is cut.
                        await shard.submit(
                            RecordRollback(command.topic_id, command.partition, command.end_offset, command.last)
                        )
                        is_confirmed = True
                    continue
                await cluster.router.submit(cluster.catalog_shard.shard_id, command, may_repeat=True)
                await cluster.barrier()
            except ShardingError, TimeoutError:
                await anyio.sleep(RETRY_S)
            else:
                cluster.logger.warning(
                    "Partition %d of topic %s has gone back to offset %d, so its erasures now end there. Copies of"
                    " the lost records may still have erased keys. Use a new backup location.",
                    command.partition,
                    name,
                    command.end_offset,
                )
                break
        self.pending -= Counter([shard.shard_id])
        if shard.shard_id not in self.pending:
            current = cluster.shards.get(shard.shard_id)
            if current is not None and current.is_leader:
                # The cut has skipped the keys that were erased again meanwhile.
                self.check(current)
