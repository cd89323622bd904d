"""The stored samples, and the released code that writes them.

Each folder beside this file is named after a commit, and has an archive `PART.tar.xz` for each part that this commit's
code has written. Some parts also have `PART.json`, with the results that the same code read from them.
"""

import json
import subprocess
import sys
import tarfile
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.support.last_release import export_last_release, use_source
from tests.support.server_process import NodeProcess

HERE = Path(__file__).parent
# The data format of each folder, oldest first. A commit without a comment precedes the release of its format.
FORMATS = {
    "ef58cbe": 2,  # the first release called 0.1.0
    "eaaa6c92": 6,
    "f7ea31e8": 6,  # the second release called 0.1.0
    "f4496ee8": 7,  # the third release called 0.1.0
    "c7b17842": 8,
    "67c5adb5": 8,  # 0.2
    "af5598d9": 9,
    "3e371eb8": 9,  # 0.3
    "3fdef235": 10,  # 0.4
    "a3daacdce": 11,  # 0.5
}
NEWEST = list(FORMATS)[-1]
# The smallest allowed sizes, because most of a segment is zeros.
SMALL_LOGS = {"TIMESPLIT_SEGMENT_BYTES": str(1 << 20), "TIMESPLIT_LOG_KEEP_BYTES": str(4 << 20)}


class ReleasedCode(NamedTuple):
    """The product code of a commit in the repository's history, and the interpreter that runs it."""

    commit: str
    python: str = sys.executable

    @property
    def data_format(self) -> int:
        return FORMATS[self.commit]

    def install(self, node: NodeProcess) -> NodeProcess:
        """Make a node that has not started yet run this code."""
        use_source(node, export_last_release(self.commit))
        node.python = self.python
        return node

    def create_node(self, data: Path, environment: dict[str, str] | None = None) -> NodeProcess:
        return self.install(NodeProcess(data, environment=SMALL_LOGS | (environment or {})))


def run_beside(node: NodeProcess, *arguments: str) -> None:
    """Run a command of `timesplit` against a node, with the code that the node runs."""
    command = [node.python, "-m", "timesplit", *arguments, "--http", node.http]
    subprocess.run(command, cwd=node.folder, env=node.environment, check=True)


def list_commits(part: str) -> list[str]:
    """Return the commits that have a sample of this part, from the oldest to the newest."""
    return [commit for commit in FORMATS if (HERE / commit / f"{part}.tar.xz").exists()]


def list_cases(part: str) -> list[object]:
    """Return those commits as a test's parameters. All but the last release are left to `make evidence`."""
    return [
        pytest.param(commit, marks=() if commit == NEWEST else pytest.mark.evidence) for commit in list_commits(part)
    ]


def extract(commit: str, part: str, folder: Path) -> None:
    with tarfile.open(HERE / commit / f"{part}.tar.xz") as archive:
        archive.extractall(folder)


def read_expected(commit: str, part: str) -> dict:
    return json.loads((HERE / commit / f"{part}.json").read_text())


def extract_directories(commit: str, node_count: int, folder: Path) -> dict:
    """Extract released directories, and return the results that the release read from them."""
    extract(commit, f"{node_count}-nodes", folder)
    assert json.loads((folder / "node1" / "node.json").read_text())["format"] == FORMATS[commit]
    return read_expected(commit, f"{node_count}-nodes")


def write_archive(commit: str, part: str, folders: Iterable[Path]) -> None:
    """Store folders, which must contain neither their own location nor that of the checkout."""

    def remove_owner(member: tarfile.TarInfo) -> tarfile.TarInfo:
        member.uid, member.gid, member.uname, member.gname = 0, 0, "", ""
        return member

    (HERE / commit).mkdir(exist_ok=True)
    with tarfile.open(HERE / commit / f"{part}.tar.xz", "w:xz", preset=9) as archive:
        for folder in folders:
            for path in filter(Path.is_file, folder.rglob("*")):
                content = path.read_bytes()
                for location in (folder.parent, HERE.parents[1]):
                    assert bytes(location) not in content, f"{path} contains the path {location}"
            archive.add(folder, folder.name, filter=remove_owner)


def write_expected(commit: str, part: str, expected: dict) -> None:
    (HERE / commit / f"{part}.json").write_text(json.dumps(expected, indent=1, ensure_ascii=False) + "\n")
