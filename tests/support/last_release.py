"""The source of the last release, exported from the repository's history, so that tests can run its nodes."""

import fcntl
import io
import re
import subprocess
import tarfile
from pathlib import Path

from .server_process import NodeProcess

LAST_RELEASE = "a3daacdce"
LAST_FORMAT = 11
# Earlier releases, for tests of what they did differently from all later ones.
FORMAT_6_RELEASE = "f7ea31e8"
FORMAT_7_RELEASE = "f4496ee8"
FORMAT_8_RELEASE = "67c5adb5"
FORMAT_9_RELEASE = "3e371eb8"
FORMAT_10_RELEASE = "3fdef235"
ROOT = Path(__file__).parents[2]
EXPORTS = ROOT / ".make" / "releases"
PACKAGES = ("timesplit", "gateway", "query", "cep", "sharding", "raft", "store", "oscompat")
LOG_ENTRY_START = re.compile(r"^(?=\d{4}-\d\d-\d\d )", re.MULTILINE)


def list_packages(commit: str) -> list[str]:
    """Return the packages that a commit has. Those before release 0.4 lack `query`."""
    command = ["git", "ls-tree", "--name-only", commit, *PACKAGES]
    listed = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert listed.returncode == 0, f"this test needs commit {commit}: run `git fetch --unshallow`"
    return listed.stdout.split()


def export_last_release(commit: str = LAST_RELEASE) -> Path:
    """Return a folder with the release's packages. The C kernel is not built, so its nodes use the Python fallback.

    All tests share the folder and its bytecode, so none may change it.
    """
    EXPORTS.mkdir(parents=True, exist_ok=True)
    with (EXPORTS / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (folder := EXPORTS / commit).exists():
            archive = subprocess.check_output(["git", "archive", commit, *list_packages(commit)], cwd=ROOT)
            with tarfile.open(fileobj=io.BytesIO(archive)) as files:
                files.extractall(incomplete := folder.with_suffix(".incomplete"))
            incomplete.rename(folder)
    return folder


def use_source(node: NodeProcess, source: Path) -> None:
    """Make the node's next start, and its worker processes, run the packages in this folder."""
    node.folder = source
    node.environment["PYTHONPATH"] = str(source)
    # An editable install would otherwise lend the old source the current kernel.
    node.environment["TIMESPLIT_PURE"] = "0" if source == ROOT else "1"


def list_tracebacks(*logs: Path) -> list[str]:
    """Return the log entries that have a traceback, except those that a release causes only on a newer Python.

    Since Python 3.14, asyncio logs the exception of a shielded task whose caller was cancelled.
    """
    tracebacks = []
    for log in logs:
        for entry in LOG_ENTRY_START.split(log.read_text()):
            heading = entry.partition("\n")[0]
            is_release_on_newer_python = "exception in shielded future" in heading and str(EXPORTS) in heading
            if "Traceback" in entry and not is_release_on_newer_python:
                tracebacks.append(f"{log.name}: {entry}")
    return tracebacks
