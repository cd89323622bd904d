"""Differential fuzzer (`make fuzz`): compare the store's C kernel, built with sanitizers, with the Python version.

The sanitizers abort on an invalid memory access or undefined behaviour, so `worker.py` runs the comparison in a
separate process. Results go to `.make/fuzz/`. `runs.jsonl` gets one line per minute, from which the CPU time per
version of the C sources is summed. `findings.txt` lists mismatches and crashes.
"""

import argparse
import hashlib
import json
import os
import subprocess
import sys
import sysconfig
import time
from functools import cache
from pathlib import Path
from signal import SIGTERM
from typing import TypedDict

ROOT = Path(__file__).parents[2]
SOURCES = sorted((ROOT / "store" / "native").glob("*.[ch]"))
RESULTS_DIR = ROOT / ".make" / "fuzz"
RUNS, FINDINGS, MODULE = RESULTS_DIR / "runs.jsonl", RESULTS_DIR / "findings.txt", RESULTS_DIR / "_kernel.so"
SAVE_EVERY_S = 60
TARGET_HOURS = 4
# Python builds its modules with `-fwrapv`. It is omitted here so that signed overflow is detected.
FLAGS = "-std=c2x -O1 -g -fPIC -shared -fno-omit-frame-pointer -fsanitize=address,undefined -fno-sanitize-recover=all"


class Run(TypedDict):
    """One line of `runs.jsonl`. `seeds` is the first and last seed, and `cpu_s` excludes Python's startup."""

    kernel: str
    seeds: tuple[int, int]
    cpu_s: float
    findings: int


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.fuzz")
    parser.add_argument("--minutes", type=float, default=10)
    parser.add_argument("--seed", type=int, help="run only this seed, and do not record the result")
    args = parser.parse_args()
    environment = build()
    if args.seed is not None:
        return subprocess.run(worker_command(args.seed, 0), env=environment, cwd=ROOT, check=False).returncode
    end = time.monotonic() + args.minutes * 60
    finding_count = 0
    while (left_s := end - time.monotonic()) > 0:
        finding_count += compare(left_s, environment)
    hours = sum(run["cpu_s"] for run in read_runs() if run["kernel"] == digest()) / 3600
    print(f"{finding_count} findings; {hours:.2f} of {TARGET_HOURS} hours of CPU for this kernel so far: {RESULTS_DIR}")
    return int(finding_count > 0)


def build() -> dict[str, str]:
    """Compile the kernel with sanitizers and return the environment for the worker.

    The environment preloads AddressSanitizer and disables Python's memory pools, so that every allocation is checked.
    """
    compiler = os.environ.get("CC", "cc")
    RESULTS_DIR.mkdir(parents=True, exist_ok=True)
    include = f"-I{sysconfig.get_path('include')}"
    units = [path for path in SOURCES if path.suffix == ".c"]
    subprocess.run([compiler, *FLAGS.split(), include, *units, "-o", MODULE], check=True)
    digest()
    library = subprocess.check_output([compiler, "-print-file-name=libasan.so"], text=True).strip()
    return os.environ | {"LD_PRELOAD": library, "ASAN_OPTIONS": "detect_leaks=0", "PYTHONMALLOC": "malloc"}


def worker_command(first_seed: int, duration_s: float) -> list[str]:
    return [sys.executable, "-m", "tests.fuzz.worker", str(MODULE), str(first_seed), str(duration_s)]


def compare(duration_s: float, environment: dict[str, str]) -> int:
    """Fuzz for `duration_s` seconds or until the worker crashes, and return the number of findings.

    Seeds continue where the last run ended.
    """
    first = max((run["seeds"][1] + 1 for run in read_runs()), default=0)
    finding_count = 0
    saved_s, run = time.monotonic(), Run(kernel=digest(), seeds=(first, first), cpu_s=0, findings=0)
    with (
        (RESULTS_DIR / "stderr.txt").open("w+") as errors,
        subprocess.Popen(
            worker_command(first, duration_s),
            env=environment,
            cwd=ROOT,
            stdout=subprocess.PIPE,
            stderr=errors,
            text=True,
        ) as process,
    ):
        assert process.stdout is not None
        for line in process.stdout:
            seed, cpu_s, findings = json.loads(line)
            run["seeds"] = (run["seeds"][0], seed)
            run["cpu_s"] += cpu_s
            run["findings"] += save_findings(seed, findings)
            if time.monotonic() - saved_s > SAVE_EVERY_S:
                finding_count += save_run(run)
                saved_s, run = time.monotonic(), Run(kernel=digest(), seeds=(seed + 1, seed + 1), cpu_s=0, findings=0)
        if process.wait() not in {0, -SIGTERM}:  # SIGTERM is a deliberate stop, not a crash
            errors.seek(0)
            run["seeds"] = (run["seeds"][0], run["seeds"][1] + 1)
            run["findings"] += save_findings(run["seeds"][1], [f"exit {process.returncode}\n{errors.read()}"])
    return finding_count + save_run(run)


def save_run(run: Run) -> int:
    with RUNS.open("a") as file:
        file.write(json.dumps(run) + "\n")
    return run["findings"]


def save_findings(seed: int, findings: list[str]) -> int:
    with FINDINGS.open("a") as file:
        file.writelines(f"{digest()} seed {seed}: {finding}\n" for finding in findings)
    return len(findings)


def read_runs() -> list[Run]:
    return [json.loads(line) for line in RUNS.read_text().splitlines()] if RUNS.exists() else []


@cache
def digest() -> str:
    """Return the hash of the C sources. It is cached, so that edits after the build do not change it."""
    return hashlib.sha256(b"".join(path.read_bytes() for path in SOURCES)).hexdigest()[:12]


if __name__ == "__main__":
    sys.exit(main())
