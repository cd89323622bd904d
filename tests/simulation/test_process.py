"""A power cut ends a simulated node process immediately, without unhandled errors."""

import asyncio
import gc
from collections.abc import Awaitable, Callable
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.simulation.cluster import Cluster
from tests.simulation.engines import ENGINES
from tests.simulation.options import draw_options
from tests.simulation.process import NodeProcess, Phase
from tests.simulation.run import simulated_environment
from tests.simulation.world import World


def run_with_node(engine: str, folder: Path, scenario: Callable[[World, NodeProcess], Awaitable[None]]) -> World:
    """Boot a single node and run the scenario once it is up."""
    world = World(1, ENGINES[engine](1))
    cluster = Cluster(world, draw_options(1, nodes=1, joiners=0, has_streams=False), folder)
    (process,) = cluster.processes

    async def main() -> None:
        process.boot()
        while not process.is_up:
            assert world.now < 10, "the node did not start"
            await asyncio.sleep(0.02)
        await scenario(world, process)

    with ExitStack() as stack:
        stack.enter_context(simulated_environment(world))
        stack.enter_context(cluster.files.patched())
        operator = world.new_loop("operator")
        task = operator.start(main())
        world.engine.run(operator, task)
        gc.collect()
        faults = [fault for loop in world.loops for fault in loop.unhandled_errors]
        process.dispose()
        for loop in world.loops:
            loop.dispose()
    task.result()
    assert faults == []
    return world


@pytest.mark.parametrize("engine", sorted(ENGINES))
def test_a_power_cut_during_a_disk_operation_causes_no_unhandled_error(engine: str, tmp_path: Path) -> None:
    async def scenario(_world: World, process: NodeProcess) -> None:
        incarnation, disk = process.incarnation, process.disk
        assert incarnation is not None

        async def work() -> None:
            disk.cut_at = disk.call_count
            disk.make_directory("/data/more")

        incarnation.loop.start(work())
        await asyncio.sleep(0.1)
        assert process.phase is Phase.DOWN
        assert process.disk is not disk, "a power cut must replace the disk state"

    assert run_with_node(engine, tmp_path, scenario).counts["power cut inside a disk call"] == 1
