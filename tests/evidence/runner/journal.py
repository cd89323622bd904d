"""Files with one line for each finished test, and the digests of the files for which a line is valid."""

import hashlib
import json
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

# The suffixes of the pages of the manual and of their images.
PAGE_SUFFIXES = (".md", ".png", ".svg")


class Entry(NamedTuple):
    """`outcome` is passed, failed, skipped or resumed. `counts` are the test's properties, such as its faults.

    `source` is the digest of the source, and `pages` has the digest of each page that the test may have read.
    """

    source: str
    pages: dict[str, str]
    test: str
    outcome: str
    counts: dict[str, float]
    skip_reason: str = ""


class Digests(NamedTuple):
    """The digest of each page, and one digest of all other files and of Python's version."""

    source: str
    pages: dict[str, str]

    def is_valid(self, entry: Entry) -> bool:
        return entry.source == self.source and entry.pages.items() <= self.pages.items()


def read_entries(path: Path) -> list[Entry]:
    entries = []
    for line in path.read_text().splitlines() if path.exists() else ():
        with suppress(ValueError):  # The run was killed in the middle of this line.
            entries.append(Entry(*json.loads(line)))
    return entries


def write_entries(path: Path, entries: list[Entry], mode: str = "a") -> None:
    with path.open(mode) as file:
        file.writelines(json.dumps(entry) + "\n" for entry in entries)


def compute_digests(root: Path, *, pages_are_source: bool) -> Digests:
    """Hash the files that Git does not ignore, whether committed or not."""
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    source, pages = hashlib.sha256(sys.version.encode()), {}
    for name in sorted(subprocess.check_output(command, cwd=root, text=True).split("\0")):
        if not (root / name).is_file():
            continue
        digest = hashlib.sha256((root / name).read_bytes()).hexdigest()[:16]
        if _is_page(name) and not pages_are_source:
            pages[name] = digest
        else:
            source.update(f"{name}\0{digest}".encode())
    return Digests(source.hexdigest()[:16], pages)


def _is_page(name: str) -> bool:
    return name.endswith(PAGE_SUFFIXES if name.startswith("docs/") else ".md")
