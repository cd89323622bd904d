"""Files with one line for each finished test, and the digest of the source tree for which a line is valid."""

import hashlib
import json
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple


class Entry(NamedTuple):
    """`outcome` is passed, failed, skipped or resumed. `counts` are the test's properties, such as its faults."""

    source: str
    test: str
    outcome: str
    counts: dict[str, float]
    skip_reason: str = ""


def read_entries(path: Path) -> list[Entry]:
    entries = []
    for line in path.read_text().splitlines() if path.exists() else ():
        with suppress(ValueError):  # The run was killed in the middle of this line.
            entries.append(Entry(*json.loads(line)))
    return entries


def write_entries(path: Path, entries: list[Entry], mode: str = "a") -> None:
    with path.open(mode) as file:
        file.writelines(json.dumps(entry) + "\n" for entry in entries)


def compute_source_digest(root: Path) -> str:
    """Hash the files that Git does not ignore, whether committed or not, and Python's version."""
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    digest = hashlib.sha256(sys.version.encode())
    for name in sorted(subprocess.check_output(command, cwd=root, text=True).split("\0")):
        if (root / name).is_file():
            digest.update(name.encode() + hashlib.sha256((root / name).read_bytes()).digest())
    return digest.hexdigest()[:16]
