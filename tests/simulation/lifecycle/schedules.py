"""Directed life cycle histories, which arrange what random operations rarely produce."""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from unittest.mock import patch

from raft.host import RaftHost

from ..run import Outcome, run_scenario
from .plan import STREAM, draw_plan
from .story import LifecycleScenario

SLOW_REMOVAL_S = 8.0


class ErasureAfterMove(LifecycleScenario):
    """The stream's only replica moves to the other node, and a key is erased while the old node still has it."""

    @classmethod
    def simulate(
        cls, seed: int, engine: str = "seeded", *, echo: Callable[[str], None] | None = None, **fixed: object
    ) -> Outcome:
        plan = draw_plan(seed, **fixed | {"nodes": 2, "partitions": 1, "seconds": 0.5, "operations": ()})
        return run_scenario(partial(cls, plan), seed, engine, replace(plan.options(), move_s=1.0), echo)

    @contextmanager
    def patches(self) -> Iterator[None]:
        remove_log = RaftHost.remove_log

        async def remove_slowly(*arguments: object) -> None:
            await asyncio.sleep(SLOW_REMOVAL_S)
            await remove_log(*arguments)

        with super().patches(), patch.object(RaftHost, "remove_log", remove_slowly):
            yield

    async def _work_under_faults(self) -> None:
        await super()._work_under_faults()
        catalog = self.cluster.processes[0].live_node.catalog
        (shard_id,) = catalog.find_topic(STREAM).shards
        (target,) = (one for one in self.cluster.processes if one.node_id not in catalog.shards[shard_id].replicas)
        move = partial(self._admin.request, "PUT", f"/cluster/shards/{shard_id}", {"replicas": [target.node_id]})
        await self._run("the move is not accepted", move)
        await self._wait_for("the shard does not move", lambda: self.cluster.find_voters(shard_id) == {target.peer})
        await self._run("the erasure does not end", lambda: self._operations.erase(STREAM))
