"""An embedded database leaves its program's process as it found it, except for the changes that are listed here.

"Effects on your process" in docs/reference/python-databases.md describes them for users.
"""

import json
import os
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest

from tests.timesplit.process_state import POOL_THREAD

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="The program reads /proc.")

CYCLES = 3
ALLOWED_CHANGES = {
    # Each resets Timesplit's own state in a forked child (decision 0146).
    "fork hooks": [
        "+oscompat.forks",
        "+raft.storage.disk",
        "+sharding.runtime.memory_guard",
        "+sharding.runtime.subprocess_jobs",
        "+timesplit.bulk_imports",
        "+timesplit.databases.writers.open_buffers",
        "+timesplit.embedded",
    ],
    # The first ends idle workers, and the second belongs to `weakref.finalize`.
    "exit handlers": ["+sharding.runtime.workers", "+weakref"],
    # The retired descriptor of a data directory (`oscompat.pinned_paths`), and libuv's lock for signals.
    "descriptors": ["+/dev/null", "+pipe", "+pipe"],
}
# Both behave as before for the program's own use of PySyncObj (`raft.syncobj.library`).
ALLOWED_PATCHES = ["pysyncobj.syncobj.monotonicTime", "pysyncobj.syncobj.random"]
# anyio shares its idle threads among event loops, and ends them after 10 seconds. One cycle needs four or five.
POOL_THREADS_MAX = 10
# Importing numpy, pyarrow and the standard library's modules adds to these.
CHANGED_BY_DEPENDENCIES = {"fork hooks", "exit handlers", "warning filters", "native threads", "Arrow"}


def observe(folder: Path, cycle_count: int, preloaded: list[str]) -> dict:
    program = Path(__file__).with_name("process_state.py")
    command = [sys.executable, "-P", str(program), str(folder), str(cycle_count), *preloaded]
    environment = os.environ | {"AWS_SESSION_TOKEN": ""}
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=280, check=False)
    assert done.returncode == 0, done.stderr[-4000:]
    return json.loads(done.stdout)


@pytest.fixture(scope="module")
def with_dependencies(tmp_path_factory) -> dict:
    """The changes in a program that has imported none of Timesplit's dependencies."""
    return observe(tmp_path_factory.mktemp("data"), 1, [])


def test_dependencies_change_only_what_their_imports_register(with_dependencies):
    (changes,) = with_dependencies["cycles"]
    assert changes.keys() <= {*CHANGED_BY_DEPENDENCIES, "descriptors", "threads"}, changes


def test_a_closed_database_leaves_only_the_allowed_changes_however_often_it_was_opened(with_dependencies, tmp_path):
    observed = observe(tmp_path, CYCLES, [name for name in with_dependencies["modules"] if name != "__main__"])
    assert observed["patched"] == ALLOWED_PATCHES
    for changes in observed["cycles"]:
        threads = Counter(changes.pop("threads", ()))
        assert threads.keys() <= {f"+{POOL_THREAD}"}
        assert threads.total() <= POOL_THREADS_MAX
        assert changes == ALLOWED_CHANGES
