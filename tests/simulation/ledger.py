"""A log of simulator runs: the clean seeds with their commit, engine, options and event counts.

When a seed fails, the ledger shows the last commit at which such histories were clean. The counts show whether the
relevant faults happened at all. The ledger is local build output: no program reads it, `make clean` deletes it, and
replaying a seed does not need it.
"""

import fcntl
import json
import os
import subprocess
import time
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path

from .options import options_digest
from .run import Outcome

ROOT = Path(__file__).parent.parent.parent
LEDGERS = ROOT / ".make" / "simulation"
NEW_SEEDS_FIRST = 1_000_000
NEW_RANGES = 100_000_007


@dataclass(slots=True)
class Tally:
    """Totals for a contiguous range of clean seeds on one engine."""

    engine: str
    first_seed: int
    history_count: int = 0
    virtual_s: float = 0.0
    cpu_s: float = 0.0
    counts: Counter[str] = field(default_factory=Counter[str])
    metrics: Counter[str] = field(default_factory=Counter[str])

    def add(self, outcome: Outcome) -> None:
        assert outcome.is_clean, f"seed {outcome.seed} is not clean"
        assert outcome.seed == self.first_seed + self.history_count, f"seed {outcome.seed} is out of order"
        self.history_count += 1
        self.virtual_s += outcome.virtual_s
        self.cpu_s += outcome.cpu_s
        self.counts += outcome.counts
        self.metrics += Counter(outcome.metrics)

    def to_row(self) -> dict[str, object]:
        return {
            "engine": self.engine,
            "seeds": [self.first_seed, self.first_seed + self.history_count - 1],
            "commit": get_commit(),
            "options": options_digest(),
            "virtual_s": round(self.virtual_s),
            "cpu_s": round(self.cpu_s),
            "counts": dict(sorted(self.counts.items())),
            "figures": dict(sorted(self.metrics.items())),
        }


def new_first_seed() -> int:
    """Return the first of this commit's 1,000 seeds. If the commit is modified or unknown, derive it from the time."""
    revision = get_commit()
    number = time.time_ns() if revision.endswith("+") or revision == "unknown" else int(revision, 16)
    return NEW_SEEDS_FIRST + number % NEW_RANGES * 1_000


def append(name: str, row: Mapping[str, object]) -> None:
    """Append a row to the ledger with this name."""
    LEDGERS.mkdir(parents=True, exist_ok=True)
    with (LEDGERS / f"{name}.json").open("a+") as file:
        fcntl.flock(file, fcntl.LOCK_EX)  # Several runs may append concurrently.
        file.seek(0)
        rows = json.loads(file.read() or "[]")
        rows.append(row)
        file.truncate(0)
        file.write("[\n" + ",\n".join(" " + json.dumps(row) for row in rows) + "\n]\n")


def get_commit() -> str:
    """Return the current commit, with "+" appended if the source has uncommitted changes.

    A copy without Git history can set `SIMULATED_COMMIT` instead.
    """
    if revision := os.environ.get("SIMULATED_COMMIT"):
        return revision
    try:
        head = subprocess.run(
            ["git", "rev-parse", "--short", "HEAD"], cwd=ROOT, capture_output=True, text=True, check=True
        )
        changed = subprocess.run(
            ["git", "status", "--short", "--", "raft", "sharding", "store", "query", "gateway"],
            cwd=ROOT,
            capture_output=True,
            text=True,
            check=True,
        )
    except OSError, subprocess.CalledProcessError:
        return "unknown"
    return head.stdout.strip() + ("+" if changed.stdout.strip() else "")
