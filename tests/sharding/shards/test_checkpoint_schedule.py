"""Checkpoint scheduling: immediately after many bytes, and within a second after many commands."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field

import pytest

from sharding.shards.checkpoint_schedule import (
    COMMAND_BYTES,
    COMMANDS_MAX,
    COMMANDS_PER_PARTITION,
    COST_BYTES_PER_COMMAND,
    CheckpointSchedule,
)

pytestmark = pytest.mark.virtual_time


@dataclass
class ScheduleHarness:
    """A checkpoint schedule whose saves are only counted."""

    bytes_max: int = 64 << 20
    partition_count: int = 1
    cost_bytes: int = 0
    saved: int = 0
    soon: list[Callable[[], object]] = field(default_factory=list[Callable[[], object]])

    def __post_init__(self) -> None:
        self.schedule = CheckpointSchedule(self.bytes_max, self.save, self.soon.append)

    def save(self) -> None:
        self.saved += 1
        self.schedule.on_saved(self.partition_count, self.cost_bytes)

    def run_callbacks(self) -> None:
        due, self.soon[:] = list(self.soon), []
        for callback in due:
            callback()


def test_many_bytes_trigger_one_checkpoint_immediately() -> None:
    harness = ScheduleHarness(bytes_max=10_000)
    harness.schedule.on_applied(10_000 - 2 * COMMAND_BYTES, 1)
    assert not harness.soon
    harness.schedule.on_applied(COMMAND_BYTES, 0)
    harness.schedule.on_applied(10_000, 1)
    harness.run_callbacks()
    assert harness.saved == 1
    harness.schedule.on_applied(1, 1)
    assert not harness.soon


async def test_many_small_commands_trigger_a_checkpoint_after_a_second() -> None:
    harness = ScheduleHarness()
    harness.schedule.on_applied(10, COMMANDS_MAX - 1)
    await asyncio.sleep(5)
    assert not harness.soon
    for _ in range(3):
        harness.schedule.on_applied(10, 1)
    await asyncio.sleep(0.9)
    assert not harness.soon
    await asyncio.sleep(0.2)
    harness.run_callbacks()
    assert harness.saved == 1
    await asyncio.sleep(5)
    assert not harness.soon


@pytest.mark.parametrize(
    "size",
    [
        {"partition_count": 3 * COMMANDS_MAX // COMMANDS_PER_PARTITION},
        {"cost_bytes": 3 * COMMANDS_MAX * COST_BYTES_PER_COMMAND},
    ],
)
async def test_a_shard_with_costly_checkpoints_waits_for_more_commands(size) -> None:
    harness = ScheduleHarness(**size)
    harness.save()
    harness.schedule.on_applied(10, 3 * COMMANDS_MAX - 1)
    await asyncio.sleep(5)
    assert not harness.soon
    harness.schedule.on_applied(10, 1)
    await asyncio.sleep(1.1)
    assert harness.soon


async def test_a_closed_schedule_saves_no_checkpoint_on_its_timer() -> None:
    harness = ScheduleHarness()
    harness.schedule.on_applied(10, COMMANDS_MAX)
    harness.schedule.stop()
    await asyncio.sleep(5)
    assert not harness.soon
