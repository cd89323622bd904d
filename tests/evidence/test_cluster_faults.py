"""A three-process cluster under kill -9, SIGSTOP, network partitions, power cuts and full disks, with writes."""

import json
import os
import shutil
import subprocess
import sys

import pytest

from tests.support.tiers import get_size

pytestmark = [pytest.mark.evidence, pytest.mark.timeout(3_600)]

IS_ROOT = os.geteuid() == 0
FAULTS = get_size("FAULTS", 25)

timed = pytest.mark.parametrize("seconds", [get_size("FOR_S", "40")])


def run_faults(*options: str, in_namespace: bool = False) -> dict:
    command = [sys.executable, "-m", "tests.evidence.faults", *options]
    if in_namespace:
        command = ["unshare", "-n", *command]
    done = subprocess.run(command, stdout=subprocess.PIPE, check=False, timeout=3_500)
    assert done.stdout, f"{command} printed nothing"
    result = json.loads(done.stdout)
    print(result)
    assert done.returncode == 0, result
    return result


@pytest.mark.parametrize("seed", [1, 2, 3])
@timed
def test_processes_that_are_killed_paused_and_restarted_lose_nothing(seed: int, seconds: str) -> None:
    run_faults(
        "--faults", "kill,kill_leader,kill_all,pause,pause_leader,restart", "--seconds", seconds, "--seed", str(seed)
    )


@pytest.mark.skipif(not IS_ROOT or shutil.which("nft") is None, reason="needs root and nft")
@pytest.mark.parametrize("seed", [1, 2])
@timed
def test_network_partitions_lose_nothing(seed: int, seconds: str) -> None:
    options = ["--faults", "isolate,mute,deafen,part", "--seconds", seconds, "--seed", str(seed)]
    run_faults(*options, in_namespace=True)


@pytest.mark.skipif(not IS_ROOT, reason="needs root for a file system of its own")
@pytest.mark.parametrize("count", [max(1, FAULTS // 5)])
def test_power_cuts_of_all_nodes_at_once_lose_nothing(count: int) -> None:
    result = run_faults("--faults", "power_all", "--count", str(count), "--seconds", "1200", "--seed", "1")
    assert result["faults"]["power_all"] == count


@pytest.mark.skipif(not IS_ROOT, reason="needs root for a file system of its own")
@timed
def test_power_cuts_of_one_node_lose_nothing(seconds: str) -> None:
    run_faults("--faults", "power,kill_leader", "--seconds", seconds, "--seed", "2")


@pytest.mark.skipif(not IS_ROOT, reason="needs root for a file system of its own")
@timed
def test_full_disks_lose_nothing_and_recover_automatically(seconds: str) -> None:
    run_faults("--faults", "fill,fill_all,kill", "--seconds", seconds, "--seed", "1")


@pytest.mark.parametrize("count", [FAULTS])
def test_writes_resume_after_each_leader_kill(count: int) -> None:
    result = run_faults("--faults", "kill_leader", "--count", str(count), "--seconds", "1800", "--rate", "300")
    assert result["faults"]["kill_leader"] == count
