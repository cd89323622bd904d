"""Run the groups of `make evidence` or `make interop`, with fixed seeds, or those of `make search`, with new ones.

All chosen groups run, even after a failure. With fixed seeds, a test that has passed is skipped until the source
changes, or a page of the manual that it has read.
"""

import argparse
import os
import secrets
import sys
from collections.abc import Sequence
from pathlib import Path

from tests.changed_files import find_base, list_changed_files
from tests.support.tiers import get_size

from .runner.execution import GroupResult, GroupRunner, format_summary
from .runner.groups import GROUPS, INTEROP_GROUPS, RELEASE_GROUPS, Group, list_searches, select_interop_groups

ROOT = Path(__file__).parents[2]
NEW_SEEDS_FIRST = 1 << 20


def main(arguments: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.evidence", description=__doc__)
    parser.add_argument("--only", default="", metavar="A,B", help="the groups to run (default: those of a release)")
    parser.add_argument("--interop", choices=("changed", "all"), help="run the groups for other programs")
    parser.add_argument("--base", help="the commit with which `--interop changed` compares the files")
    parser.add_argument("--list", action="store_true", help="describe the groups instead of running them")
    parser.add_argument("--search", action="store_true", help="run the searches with new seeds")
    parser.add_argument("--anew", action="store_true", help="also run the tests that have passed")
    parser.add_argument("--no-install", action="store_true", help="use the programs that are already installed")
    parser.add_argument("--processes", type=int, default=os.cpu_count() + 1, help="tests at a time, unless serial")
    args = parser.parse_args(arguments)
    first_seed = get_size("FIRST", NEW_SEEDS_FIRST + secrets.randbits(30))
    groups = {group.name: group for group in (list_searches(first_seed) if args.search else GROUPS)}
    names = args.only.replace(",", " ").split()
    if not names:
        names = list(groups) if args.search else [group.name for group in choose_groups(args.interop, args.base)]
    if not names:
        print("No changed file is in the area of a group. `make interop ALL=1` runs all groups.")
        return 0
    if unknown := [name for name in names if name not in groups]:
        parser.error(f"There is no group {', '.join(unknown)}. Choose from {', '.join(groups)}.")
    if args.list:
        print(*(f"{name:18}{groups[name].summary}" for name in names), sep="\n")
        return 0
    if args.search:
        os.environ["EVIDENCE_FIRST"] = str(first_seed)
        print(f"`make search FIRST={first_seed}` repeats this search.")
    journals = ROOT / ".make" / ("search" if args.search else "evidence")
    resumes = not (args.anew or args.search)
    runner = GroupRunner(ROOT, [*groups.values()], journals, args.processes, resumes, installs=not args.no_install)
    return run_groups(runner, [groups[name] for name in names])


def choose_groups(interop: str | None, base: str | None) -> Sequence[Group]:
    if interop == "changed":
        return select_interop_groups(list_changed_files(find_base(base)))
    return INTEROP_GROUPS if interop == "all" else RELEASE_GROUPS


def run_groups(runner: GroupRunner, groups: Sequence[Group]) -> int:
    results = []
    try:
        results.extend(map(runner.run, groups))
    except KeyboardInterrupt:
        results += [GroupResult(group.name, 0.0, [], "The run was interrupted.") for group in groups[len(results) :]]
    print("", *format_summary(results), sep="\n")
    return int(any(result.error for result in results))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
