"""Simulated worker threads block on their event loop as real ones do."""

import asyncio

import anyio.from_thread
import anyio.to_thread
import pytest

from store.limits.nonblocking import QueryCancelledError, before_long_work, cancellable
from tests.simulation.engines import SeededEngine
from tests.simulation.world import World
from tests.support.worker_threads import simulated_worker_threads


def run(work):
    world = World(0, SeededEngine(0))
    loop = world.new_loop("node")
    with simulated_worker_threads(world.engine.draw):
        task = loop.start(work())
        world.engine.run(loop, task)
    return task.result(), world.now


def test_threads_wait_concurrently_and_get_results_errors_and_timeouts():
    async def fail():
        raise KeyError("part")

    def read(loop):
        with pytest.raises(KeyError):
            anyio.from_thread.run(fail)
        future = asyncio.run_coroutine_threadsafe(asyncio.sleep(2, "bytes"), loop)
        with pytest.raises(TimeoutError):
            future.result(1)
        return future.result()

    async def main():
        return await asyncio.gather(*(anyio.to_thread.run_sync(read, asyncio.get_running_loop()) for _ in range(3)))

    assert run(main) == (["bytes"] * 3, pytest.approx(2, abs=0.01))


def test_a_thread_outlives_its_cancelled_caller_and_keeps_its_local_state():
    steps = []

    def query():
        with cancellable(lambda: True):
            anyio.from_thread.run(asyncio.sleep, 2)
            with pytest.raises(QueryCancelledError):
                before_long_work()
            steps.append("thread ended")

    async def main():
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(anyio.to_thread.run_sync(query), 1)
        before_long_work()
        steps.append("caller left")
        await asyncio.sleep(2)

    run(main)
    assert steps == ["caller left", "thread ended"]
