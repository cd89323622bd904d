"""Directed histories of whole nodes, each of which arranges one failure that random faults rarely produce.

A schedule replaces the nemesis, and waits for states instead of times, so it works with any seed. The workloads, the
healing and all checkers run as in any other history.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import ClassVar
from unittest.mock import patch

from .client import TransientError
from .faults import Nemesis
from .network import RAFT
from .options import draw_options
from .phases import PhasedScenario
from .process import NodeProcess, Phase, find_group
from .run import Outcome, run_scenario
from .workloads import OffsetCommitter

MINIMAL_OPTIONS = {
    "nodes": 3,
    "partitions": 1,
    "producers": 1,
    "inflight": 1,
    "produce_s": 0.1,
    "consumers": 1,
    "committers": 0,
    "transactors": 0,
    "topics_created": 0,
    "faults": {},
    "log_keep_bytes": 0,
    "checkpoint_bytes": 64 << 10,
    "segment_bytes": 64 << 10,
    "has_streams": False,
    "has_upgrades": False,
    "is_changing": False,
}
# This is shorter than a sync or a round trip.
INSTANT_S = 0.0001
# Within this time, two nodes start, elect a leader and accept records.
FAILOVER_S = 4.0


class Schedule(PhasedScenario):
    """A subclass implements `_arrange`, which gets the leader and the followers of the only partition."""

    OPTIONS: ClassVar[dict[str, object]] = {}

    @classmethod
    def simulate(cls, seed: int, engine: str = "seeded", *, echo: Callable[[str], None] | None = None) -> Outcome:
        return run_scenario(cls, seed, engine, draw_options(seed, **MINIMAL_OPTIONS | cls.OPTIONS), echo)

    async def _arrange(self, leader: NodeProcess, *followers: NodeProcess) -> None:
        raise NotImplementedError

    async def _run_nemesis(self, nemesis: Nemesis) -> None:
        await self._await_acknowledgement()
        await asyncio.sleep(0.5)
        processes = self.cluster.processes
        (self._shard_id,) = processes[0].live_node.catalog.find_topic("t").shards
        await self._arrange(*sorted(processes, key=lambda one: not one.live_node.shards[self._shard_id].is_leader))

    async def _await_acknowledgement(self) -> None:
        """Return just after the producer's next batch has been acknowledged."""
        sent, count = self.history.sent, len(self.history.sent)
        await self._wait_for(
            "no batch is acknowledged", lambda: any(one.is_acked for one in sent[count:]), pause_s=0.001
        )

    async def _await_new_entry(self, leader: NodeProcess, process: NodeProcess) -> None:
        """Return as soon as the process has an entry that the leader does not have yet."""
        last = find_group(leader, self._shard_id)._core._state.unstable.last
        log = find_group(process, self._shard_id)._core._state.unstable
        await self._wait_for("no entry is appended", lambda: log.last > last, 5.0, INSTANT_S)

    def _isolate(self, process: NodeProcess) -> None:
        for other in self.cluster.processes:
            self.cluster.network.cut(process.node_id, other.node_id)
            self.cluster.network.cut(other.node_id, process.node_id)

    async def _fail_over(self, leader: NodeProcess) -> None:
        leader.crash(is_power_cut=False)
        self.cluster.network.heal()
        await asyncio.sleep(FAILOVER_S)


class WipedFollower(Schedule):
    """Of the two nodes that have a batch, one dies and the other returns with an empty disk."""

    async def _arrange(self, leader, follower, lagging):
        self._isolate(lagging)
        await self._await_acknowledgement()
        follower.wipe()
        follower.boot()
        await self._fail_over(leader)


class CorruptTail(Schedule):
    """Of the two nodes that have a batch, one dies and the other finds it corrupt, above its durable mark."""

    async def _arrange(self, leader, follower, lagging):
        # An update of the mark that an earlier batch has scheduled would cover this batch too.
        producer = self._workloads[0].client
        await self._await_acknowledgement()
        producer.loop.pause()
        await asyncio.sleep(0.2)
        producer.loop.resume()
        self._isolate(lagging)
        await self._await_acknowledgement()
        follower.crash(is_power_cut=False)
        value = [one for one in self.history.sent if one.is_acked][-1].values[0]
        (segment,) = (content for content in map(follower.disk.content, follower.disk.paths()) if value in content)
        segment[segment.index(value)] ^= 1
        follower.boot()
        await self._fail_over(leader)


class RepeatedAppend(Schedule):
    """A follower acknowledges an entry, and gets old appends again instead of the commit. Then the leader dies."""

    async def _arrange(self, leader, follower, lagging):
        network, direction = self.cluster.network, (leader.node_id, follower.node_id)
        with patch.object(network, "_deliver", wraps=network._deliver) as deliver:
            await self._await_acknowledgement()
        self._isolate(lagging)
        await self._await_new_entry(leader, follower)
        network.cut(*direction)
        await asyncio.sleep(0.1)
        for call in deliver.call_args_list:
            if call.args[:2] == direction and call.args[-1][0] == RAFT:
                network._deliver(*call.args)
        await asyncio.sleep(0.1)
        await self._fail_over(leader)


class LaggingCandidate(Schedule):
    """A follower loses contact with the leader, falls behind, and asks the other follower for its vote."""

    async def _arrange(self, leader, follower, lagging):
        self.cluster.network.cut(leader.node_id, lagging.node_id)
        self.cluster.network.cut(lagging.node_id, leader.node_id)
        await asyncio.sleep(FAILOVER_S)


class IsolatedCoordinator(Schedule):
    """A client commits an offset at a new coordinator, and then reads it from the isolated old one."""

    async def _arrange(self, *processes):
        client = self._admin_client = self._make_client("committer")
        committer = OffsetCommitter(client, self.history, "group", number=0, committer_count=1, mean_s=0)
        register = self.history.register("group")

        async def commit_at_any(candidates) -> NodeProcess:
            while True:
                with suppress(TransientError):
                    committer._coordinator = await client.coordinator("group")
                    if (process := self.cluster.processes[committer._coordinator - 1]) in candidates:
                        await committer._write(register)
                        return process
                await client.back_off()

        async def work() -> None:
            old = await commit_at_any(processes)
            self._isolate(old)
            await commit_at_any([one for one in processes if one is not old])
            await asyncio.sleep(INSTANT_S)  # Otherwise the read would count as concurrent with the commit.
            committer._coordinator = old.node_id
            with suppress(TransientError):
                await committer._read(register)

        await self._run("no coordinator accepts a commit", work)


class RetryAfterRestart(Schedule):
    """A batch is stored, but its response is lost. The producer retries after a restart from a checkpoint."""

    OPTIONS: ClassVar = {"nodes": 1}

    async def _arrange(self, leader):
        producer = self._workloads[0].client
        await self._await_acknowledgement()
        await self._await_new_entry(leader, leader)
        producer.loop.pause()
        self.cluster.sockets.reset_some(leader.host_name, 1.0)
        await asyncio.sleep(0.1)
        leader.stop()
        await self._wait_for("the node does not stop", lambda: leader.phase is Phase.DOWN)
        producer.loop.resume()
