"""A simulated node has the services of a served one, and a power cut ends it without unhandled errors."""

import asyncio
import gc
from collections.abc import Awaitable, Callable
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

from sharding.api.cluster import NodeAddress
from tests.simulation.cluster import Cluster
from tests.simulation.engines import ENGINES
from tests.simulation.options import draw_options
from tests.simulation.process import NodeProcess, Phase
from tests.simulation.run import simulated_environment
from tests.simulation.world import World
from tests.support.async_tests import run_test
from tests.support.polling import until_true
from timesplit.config.memory import fit_settings_to_memory
from timesplit.config.settings import Settings
from timesplit.server.lifecycle import _NodeResources


def run_with_node(engine: str, folder: Path, scenario: Callable[[World, NodeProcess], Awaitable[None]]) -> World:
    """Boot a single node and run the scenario once it is up."""
    world = World(1, ENGINES[engine](1))
    cluster = Cluster(world, draw_options(1, nodes=1, is_changing=False), folder)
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


def describe_services(assembly, loop) -> tuple[list[str], set[str]]:
    """Return a node's steps of startup and shutdown, and the names of its background tasks."""
    steps = [*assembly.node.list_starts(), *assembly.node.list_stops()]
    names = {task.get_name() for task in asyncio.all_tasks(loop)}
    return [getattr(one, "func", one).__qualname__ for one in steps], {one for one in names if not one[-1].isdigit()}


def test_a_served_and_a_simulated_node_run_the_same_services(tmp_path: Path) -> None:
    found = []

    async def simulate(_world: World, process: NodeProcess) -> None:
        await asyncio.sleep(1.5)
        found.extend(describe_services(process.incarnation.assembly, process.incarnation.loop))

    async def serve() -> None:
        settings = fit_settings_to_memory(Settings(data=str(tmp_path / "served")), 8 << 30)
        resources = _NodeResources(settings, print, is_peer_given=False, has_running_workers=False)
        try:
            await (assembly := await resources.open()).start()
            await assembly.node.registration.register(NodeAddress(node_id=1, host="h", kafka_port=1, http_port=2))
            # Some tasks of the startup end a little later.
            with suppress(AssertionError):
                await until_true(lambda: describe_services(assembly, None) == (steps, tasks), deadline_s=20)
            assert describe_services(assembly, None) == (steps, tasks)
        finally:
            await resources.close()

    run_with_node("seeded", tmp_path, simulate)
    steps, tasks = found
    assert {"disk space", "memory", "scrub", "schemas"} <= tasks
    tasks.add("watch the data directory")  # A simulated node has no lock.
    run_test(serve())
