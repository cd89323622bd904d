"""CPU of a `cep` worker, relative to the last release: `python -m benchmarks release_cep`.

The method is that of `against_quix`, with the other version's worker in place of Quix Streams. The node is that of this
checkout. The target is at least 95 % of the other version's events per CPU-second.
"""

import argparse

from benchmarks.against_quix import CEP, compare
from benchmarks.runner.baseline import BASE_OPTION, prepare_baseline
from benchmarks.runner.options import option
from benchmarks.runner.results import check_target

RATIO_MIN = 0.95

OPTIONS = [option("--events", type=int, default=1_000_000), option("--rounds", type=int, default=5), BASE_OPTION]


def run(args: argparse.Namespace) -> None:
    ratio = compare("base", CEP._replace(source=prepare_baseline(args.base)), args)
    check_target(ratio >= RATIO_MIN, f"{RATIO_MIN} times the worker of {args.base}")
