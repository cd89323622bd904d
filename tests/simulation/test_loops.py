"""Tests of the simulated event loops and engines: ordering, virtual time, kill, pause and determinism."""

import asyncio
import gc
from collections.abc import Awaitable, Callable
from contextlib import asynccontextmanager

import pytest

from tests.simulation.engines import ENGINES, Engine, SimulationStuckError
from tests.simulation.loops import ProcessLoop
from tests.simulation.world import World

ENGINE_NAMES = sorted(ENGINES)


def run(engine: Engine, scenario: Callable[[], Awaitable[None]], *others: ProcessLoop) -> None:
    operator = ProcessLoop(engine, "operator")

    async def main() -> None:
        await scenario()

    task = operator.start(main())
    engine.run(operator, task)
    for loop in (operator, *others):
        loop.dispose()
    task.result()


@pytest.mark.parametrize("name", ENGINE_NAMES)
def test_callbacks_of_a_process_run_in_fifo_order(name: str) -> None:
    engine, seen = ENGINES[name](1), []

    async def scenario() -> None:
        for i in range(50):
            asyncio.get_running_loop().call_soon(seen.append, i)
        await asyncio.sleep(0)

    run(engine, scenario)
    assert seen == list(range(50))


@pytest.mark.parametrize("name", ENGINE_NAMES)
def test_time_jumps_to_the_next_timer(name: str) -> None:
    engine = ENGINES[name](1)

    async def scenario() -> None:
        await asyncio.sleep(3600)

    run(engine, scenario)
    assert engine.now == pytest.approx(3600)


@pytest.mark.parametrize("name", ENGINE_NAMES)
def test_the_seed_determines_how_processes_interleave(name: str) -> None:
    def order(seed: int) -> list[str]:
        engine, seen = ENGINES[name](seed), []
        loops = [ProcessLoop(engine, f"p{i}") for i in range(4)]

        async def work(label: str) -> None:
            for _ in range(5):
                seen.append(label)
                await asyncio.sleep(0)

        async def scenario() -> None:
            for loop in loops:
                loop.start(work(loop.name))
            await asyncio.sleep(1)

        run(engine, scenario, *loops)
        return seen

    assert len({tuple(order(seed)) for seed in range(6)}) > 1
    assert order(3) == order(3)


@pytest.mark.parametrize("name", ENGINE_NAMES)
def test_a_killed_process_does_not_run_its_finally_blocks(name: str) -> None:
    engine, seen = ENGINES[name](1), []
    victim = ProcessLoop(engine, "victim")

    async def work() -> None:
        try:
            while True:  # noqa: ASYNC110 - an idle process
                await asyncio.sleep(0.01)
        finally:
            seen.append("cleaned up")

    async def scenario() -> None:
        victim.start(work())
        await asyncio.sleep(0.1)
        victim.kill()
        await asyncio.sleep(1)
        assert not seen

    run(engine, scenario, victim)


def test_tasks_of_a_killed_process_are_closed_silently_even_if_finally_awaits(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """The test also fails on a warning, because warnings are errors."""
    engine = ENGINES["seeded"](1)
    victim = ProcessLoop(engine, "victim")

    async def work() -> None:
        try:
            await asyncio.sleep(100)
        finally:
            await asyncio.sleep(100)

    async def scenario() -> None:
        victim.start(work())
        await asyncio.sleep(0.1)
        victim.kill()

    run(engine, scenario, victim)
    gc.collect()
    assert not caplog.records


@pytest.mark.parametrize("name", ENGINE_NAMES)
def test_a_paused_process_runs_overdue_timers_when_it_resumes(name: str) -> None:
    engine, seen = ENGINES[name](1), []
    sleeper = ProcessLoop(engine, "sleeper")

    async def work() -> None:
        await asyncio.sleep(0.5)
        seen.append(engine.now)

    async def scenario() -> None:
        sleeper.start(work())
        await asyncio.sleep(0.1)
        sleeper.pause()
        await asyncio.sleep(2)
        assert not seen
        sleeper.resume()
        await asyncio.sleep(0.1)

    run(engine, scenario, sleeper)
    assert seen == [pytest.approx(2.1, abs=0.01)]


def test_a_deadlocked_simulation_raises() -> None:
    async def scenario() -> None:
        await asyncio.get_running_loop().create_future()

    with pytest.raises(SimulationStuckError):
        run(ENGINES["seeded"](1), scenario)


def test_different_events_give_different_digests() -> None:
    first, second = (World(1, ENGINES["seeded"](1)) for _ in range(2))
    first.trace("frame", 1, 2)
    second.trace("frame", 2, 1)
    assert first.digest() != second.digest()


@pytest.mark.parametrize("name", ENGINE_NAMES)
def test_an_engine_does_not_close_the_async_generators_of_a_killed_process(name, caplog):
    victim = ProcessLoop(engine := ENGINES[name](1), "victim")

    @asynccontextmanager
    async def reserve():
        try:
            yield
        finally:
            asyncio.get_running_loop()

    async def work():
        async with reserve():
            await asyncio.sleep(60)

    async def scenario():
        victim.start(work())
        await asyncio.sleep(1)
        victim.kill()

    run(engine, scenario, victim)
    assert not caplog.records
