"""Installs a group's programs, runs the group in its own pytest process, and summarizes the results."""

import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from .groups import Group, assign_files
from .journal import Entry, compute_digests, read_entries, write_entries

OUTCOMES = ("passed", "resumed", "skipped", "failed")


class GroupResult(NamedTuple):
    name: str
    seconds: float
    entries: Sequence[Entry]
    error: str


@dataclass(frozen=True)
class GroupRunner:
    """`groups` are all groups, among which the files are divided. `journals` is the folder of their passed tests."""

    root: Path
    groups: Sequence[Group]
    journals: Path
    process_count: int
    resumes: bool = True
    installs: bool = True

    def run(self, group: Group) -> GroupResult:
        print(f"\n==== {group.name}: {group.summary}", flush=True)
        start_s, entries = time.monotonic(), []
        stamps = [f".make/installed/{name}" for name in group.programs.split()]
        if self.installs and stamps and self._call("make", "--silent", *stamps):
            error = f"The installation of its programs failed ({group.programs})."
        elif group.command:
            error = f"`{group.command}` failed." if self._call(*group.command.split()) else ""
        else:
            entries, error = self._run_tests(group)
        return GroupResult(group.name, time.monotonic() - start_s, entries, error)

    def _run_tests(self, group: Group) -> tuple[list[Entry], str]:
        digests = compute_digests(self.root, pages_are_source=group.reads_all_pages)
        journal = self.journals / f"{group.name}.jsonl"
        passed = [entry for entry in read_entries(journal) if self.resumes and digests.is_valid(entry)]
        self.journals.mkdir(parents=True, exist_ok=True)
        write_entries(journal, passed, "w")
        folder = Path(tempfile.mkdtemp(prefix="evidence-"))
        owners = assign_files(self.groups, group.marker, self.root / "tests")
        plan = {
            "root": self.root,
            "source": digests.source,
            "pages": digests.pages,
            "files": [file for file, owner in owners.items() if owner == group],
            "passed": {entry.test: entry.counts for entry in passed},
            "journal": journal,
            "report": folder / "report.jsonl",
        }
        (folder / "plan.json").write_text(json.dumps(plan, default=str))
        options = ["-p", f"{__package__}.plugin", f"--group-plan={folder}/plan.json", f"--basetemp={folder}/data"]
        options += ["-p", "no:cacheprovider", "-o", "tmp_path_retention_policy=failed", "--durations=5"]
        options += ["--continue-on-collection-errors", "-m", group.marker, *group.options.split()]
        if group.is_serial:
            options += ["-v", "-rfEP"]
        else:
            options += ["-q", "-rfE", f"--numprocesses={self.process_count}", "--dist=worksteal"]
        code = self._call("python", "-m", "pytest", *options)
        entries = read_entries(plan["report"])
        if code:
            return entries, f"pytest ended with {code}. The data and logs of failed tests are in {folder}/data."
        shutil.rmtree(folder, ignore_errors=True)
        return entries, ""

    def _call(self, *command: str) -> int:
        # A test that runs `make` must not inherit the variables of this run.
        environment = {name: value for name, value in os.environ.items() if name not in {"MAKEFLAGS", "MAKELEVEL"}}
        environment |= {"PYTHONHASHSEED": "0", "OPENBLAS_NUM_THREADS": "1"}
        arguments = [sys.executable if word == "python" else word for word in command]
        with subprocess.Popen(arguments, cwd=self.root, env=environment) as process:
            try:
                return process.wait()
            finally:
                process.wait()  # The terminal has interrupted this process too, and it must stop its nodes.


def format_summary(results: Sequence[GroupResult]) -> Iterator[str]:
    for result in results:
        counts = Counter[str]()
        for entry in result.entries:
            counts.update(entry.counts)
        if counts:
            yield f"{result.name}: " + ", ".join(f"{name} {count:,}" for name, count in sorted(counts.items())) + "\n"
    total = GroupResult(
        "total",
        sum(result.seconds for result in results),
        [entry for result in results for entry in result.entries],
        "".join(result.error for result in results),
    )
    yield f"{'group':18}{'result':8}" + "".join(f"{name:>9}" for name in (*OUTCOMES, "minutes"))
    for result in (*results, total):
        outcomes = Counter(entry.outcome for entry in result.entries)
        cells = "".join(f"{outcomes[name]:9}" for name in OUTCOMES)
        yield f"{result.name:18}{'FAILED' if result.error else 'ok':8}{cells}{result.seconds / 60:9.1f}"
    for result in results:
        for reason, count in Counter(one.skip_reason for one in result.entries if one.outcome == "skipped").items():
            yield f"{result.name}: {count} skipped: {reason}"
        if result.error:
            yield f"{result.name}: {result.error}"
            yield from (f"  {entry.test}" for entry in result.entries if entry.outcome == "failed")
