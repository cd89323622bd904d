"""Power cuts and kills at every disk call: acknowledged and applied entries survive, and the log can be opened.

The mutants show that the fake disk detects a missing sync, by losing acknowledged entries.
"""

import asyncio
import random
from collections.abc import Sequence
from contextlib import suppress

import pytest

from raft.errors import CorruptLogError, RaftError
from raft.storage.disk import DiskFile
from raft.storage.writer import LogWriter
from tests.raft.doubles import Bench, RecordingMachine, open_bench, settle
from tests.support.faulty_disk import FaultyDisk, PowerCutError
from tests.support.tiers import sampled

ENTRIES_PER_RUN = 24


class LostEntryError(Exception):
    """An acknowledged entry is missing or has changed."""


class NoSyncWriter(LogWriter):
    """Mutant that acknowledges entries without syncing them."""

    def _sync(self, written: Sequence[DiskFile]) -> None:
        pass


class NoDirectorySyncDisk(FaultyDisk):
    """Mutant that never syncs directories, so that new file names are not durable."""

    def sync_directory(self, path: str) -> None:
        self.cut_power_if(self.count("sync_directory", path))


async def run_node(disk: FaultyDisk, seed: int, acknowledged: dict[int, bytes], log_writer: LogWriter) -> None:
    """Run a node once: check the recovered log, then append and checkpoint until the end or a power cut."""
    rng = random.Random(seed)
    machine = RecordingMachine()
    async with open_bench(disk, machine=machine, log_writer=log_writer, wait_for_leader=False) as bench:
        await settle(60)
        if not machine.is_leading:
            raise bench.failures[0][1]
        _check(machine, acknowledged)
        acknowledged |= dict(machine.bodies)  # applied entries must survive from now on
        await _append(bench, rng, acknowledged)


def _check(machine: RecordingMachine, acknowledged: dict[int, bytes]) -> None:
    found = dict(machine.bodies)
    for index, body in acknowledged.items():
        if found.get(index) != body:
            raise LostEntryError(index)


async def _append(bench: Bench, rng: random.Random, acknowledged: dict[int, bytes]) -> None:
    proposed: dict[int, bytes] = {}
    machine = bench.machine
    machine.persisted.clear()
    try:
        for number in range(ENTRIES_PER_RUN):
            body = rng.randbytes(rng.choice([0, 3, 100, 700, 5_000, 20_000]))
            proposed[bench.group.propose([body[:10], body[10:], b"%d" % number]).index] = body + b"%d" % number
            if rng.random() < 0.4:
                await settle(rng.randrange(12))
            if rng.random() < 0.15:
                bench.group.save_checkpoint(machine.state())
        await settle(40)
    except RaftError:
        assert isinstance(bench.failures[0][1], PowerCutError), "only the power cut stops a group"
    finally:
        last = max((index for _, index in machine.persisted), default=0)
        acknowledged |= {index: body for index, body in proposed.items() if index <= last}


def run_with_crashes(
    seed: int,
    cuts: Sequence[int | None],
    log_writer: type[LogWriter] = LogWriter,
    disk_kind: type[FaultyDisk] = FaultyDisk,
    *,
    kills: Sequence[int] = (),
) -> FaultyDisk:
    """Run a node once for each cut point, on the same disk.

    A power cut follows each run, except for the runs listed in `kills`, where only the process is restarted.
    """
    acknowledged: dict[int, bytes] = {}
    disk = last = disk_kind(seed, cuts[0])
    for attempt, cut_at in enumerate([*cuts[1:], None]):
        with suppress(PowerCutError):
            asyncio.run(run_node(disk, seed * 100 + attempt, acknowledged, log_writer()))
        last, disk = disk, disk.revived(cut_at) if attempt in kills else disk.crash(seed + attempt, cut_at)
    return last


def count_disk_calls(seed: int) -> int:
    return run_with_crashes(seed, [None]).call_count


@pytest.mark.parametrize("seed", sampled(range(2), quick_count=1))
def test_a_power_cut_in_any_call_loses_nothing_acknowledged(seed: int) -> None:
    for cut_at in range(count_disk_calls(seed)):
        run_with_crashes(seed, [cut_at, None])


@pytest.mark.parametrize("seed", sampled(range(60), quick_count=15))
def test_repeated_power_cuts_lose_no_acknowledged_entries(seed: int) -> None:
    rng = random.Random(seed)
    run_with_crashes(seed, [rng.randrange(20, 200), rng.randrange(5, 100), rng.randrange(5, 100), None])


@pytest.mark.parametrize("seed", sampled(range(2), quick_count=1))
def test_a_kill_in_any_call_and_a_power_cut_in_the_next_life_lose_nothing(seed: int) -> None:
    for cut_at in range(count_disk_calls(seed)):
        run_with_crashes(seed, [cut_at, 20 + cut_at % 40, None], kills=[0])


@pytest.mark.parametrize("seed", sampled(range(40), quick_count=10))
def test_alternating_kills_and_power_cuts_lose_nothing(seed: int) -> None:
    rng = random.Random(seed)
    cuts = [rng.randrange(20, 120), *(rng.randrange(5, 60) for _ in range(4)), None]
    run_with_crashes(seed, cuts, kills=rng.sample(range(5), 3))


def count_losses(log_writer: type[LogWriter], disk: type[FaultyDisk]) -> int:
    """Return how many of 40 power cuts lose an acknowledged entry or corrupt the log."""
    count = 0
    for seed in range(40):
        try:
            run_with_crashes(seed, [60 + seed, None], log_writer, disk)
        except LostEntryError, CorruptLogError:
            count += 1
    return count


def test_a_writer_that_does_not_sync_is_caught() -> None:
    assert count_losses(NoSyncWriter, FaultyDisk) > 10


def test_a_log_whose_names_are_not_synced_is_caught() -> None:
    assert count_losses(LogWriter, NoDirectorySyncDisk) > 10


def test_the_real_one_loses_nothing_in_the_same_power_cuts() -> None:
    assert count_losses(LogWriter, FaultyDisk) == 0
