"""`.ci/run` fails only because of a check, and charges a tier for all processes that it starts."""

import shlex
import sys
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context

from tests.ci import Tier, main, run_tier

# The parent never waits for its child, and exits when the child has used its CPU time.
LEAVES_AN_ORPHAN = """
import os, time
reader, writer = os.pipe()
if os.fork() == 0:
    while time.process_time() < 0.2:
        pass
    os.write(writer, b".")
else:
    os.read(reader, 1)
"""
USES_CPU = f"{sys.executable} -S -c {shlex.quote(LEAVES_AN_ORPHAN)}"


def read_rows(output):
    return [line.split() for line in output.partition("used\n")[2].splitlines()]


def test_a_tier_is_charged_for_its_orphans():
    with ProcessPoolExecutor(1, get_context("spawn")) as processes:
        result = processes.submit(run_tier, USES_CPU).result()
    assert result.has_passed
    assert result.cpu_s > 0.15


def test_a_tier_that_exceeds_its_budget_is_marked_but_passes(capfd, monkeypatch):
    monkeypatch.setattr("tests.ci.measure_loop_s", lambda: 0.001)
    assert main((Tier("slow", USES_CPU, budget_loops=1),)) == 0
    slow, _total = read_rows(capfd.readouterr().out)
    assert (slow[:2], slow[-2:]) == (["slow", "ok"], ["over", "budget"])


def test_a_failed_tier_fails_the_run_and_the_others_still_show_their_output(capfd):
    assert main((Tier("bad", "false", 1_000), Tier("good", "echo 3 passed", 1_000))) == 1
    output = capfd.readouterr().out
    assert "3 passed" in output
    assert [row[:2] for row in read_rows(output)] == [["bad", "FAILED"], ["good", "ok"], ["total", "FAILED"]]
