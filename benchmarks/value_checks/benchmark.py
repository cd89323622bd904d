"""What the checks of values cost, relative to another version: `python -m benchmarks value_checks`.

Both versions run an embedded database with default settings, each time in a new process and in turns. It ingests trades
as JSON, and then repeats short statements, whose plans are cached. A fifth of the trades lack the optional field `fee`.
The results must be equal. A time is the CPU time of the process, and the lowest of the rounds. A ratio is this
checkout's cost divided by the other version's, and the target is at most 1.03.
"""

import argparse
import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import NamedTuple

from benchmarks.runner.baseline import BASE_OPTION, prepare_baseline
from benchmarks.runner.options import option
from benchmarks.runner.results import check_target, number, table
from tests.support.last_release import ROOT

PROGRAM = Path(__file__).with_name("program.py")
RATIO_MAX = 1.03


class Measurement(NamedTuple):
    cpu_us: float
    result: object


def measure(source: Path, event_count: int, repeat_count: int) -> dict[str, Measurement]:
    environment = {**os.environ, "PYTHONPATH": str(source)}
    with tempfile.TemporaryDirectory() as folder:
        command = [sys.executable, "-P", PROGRAM, folder, str(event_count), str(repeat_count)]
        output = subprocess.check_output(command, env=environment)
    return {name: Measurement(*fields) for name, fields in json.loads(output).items()}


OPTIONS = [
    option("--events", type=int, default=200_000),
    option("--repeats", type=int, default=500, help="how often each statement runs in a round"),
    option("--rounds", type=int, default=5),
    BASE_OPTION,
]


def run(args: argparse.Namespace) -> None:
    release = prepare_baseline(args.base)
    base_rounds: list[dict[str, Measurement]] = []
    own_rounds: list[dict[str, Measurement]] = []
    for _ in range(args.rounds):
        base_rounds.append(measure(release, args.events, args.repeats))
        own_rounds.append(measure(ROOT, args.events, args.repeats))

    rows: list[list[str]] = []
    missed: list[str] = []
    for name, own in own_rounds[0].items():
        if own.result != base_rounds[0][name].result:
            sys.exit(f"The two versions have different results for: {name}")
        base_us = min(measured[name].cpu_us for measured in base_rounds)
        own_us = min(measured[name].cpu_us for measured in own_rounds)
        rows.append([name, number(own_us), number(base_us), f"{own_us / base_us:.2f}"])
        if own_us > RATIO_MAX * base_us:
            missed.append(name)
    print(table(["Work", "CPU, µs", "The other version's", "Ratio"], rows))
    check_target(not missed, f"a ratio of {RATIO_MAX} for {'; '.join(missed)}")
