"""CPU and memory of node processes, measured from outside. Other programs disturb these less than wall time."""

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory

import psutil

from tests.support.server_cluster import ProcessCluster
from tests.support.server_process import NodeProcess


@contextmanager
def start_nodes(
    count: int = 1, *, environment: dict[str, str] | None = None, **settings: object
) -> Iterator[list[NodeProcess]]:
    """Start a cluster of new nodes, and remove them and their data afterwards."""
    environment = (environment or {}) | {f"TIMESPLIT_{name.upper()}": str(value) for name, value in settings.items()}
    with (
        TemporaryDirectory(prefix="timesplit-costs-") as folder,
        ProcessCluster(Path(folder), count=count, environment=environment) as cluster,
    ):
        yield cluster.start().running


def cpu_s(nodes: Sequence[NodeProcess]) -> float:
    return cpu_s_by_pid([node.pid for node in nodes])


def cpu_s_by_pid(pids: Sequence[int]) -> float:
    """Return the CPU seconds that the processes and their descendants have used so far."""
    total_s = 0.0
    for process in _processes(pids):
        with suppress(psutil.Error, OSError):  # The process has just exited.
            times = process.cpu_times()
            # The process CPU clock (see clock_getcpuclockid(3)) counts nanoseconds, whereas /proc counts 10 ms.
            total_s += time.clock_gettime(~process.pid << 3 | 2) + times.children_user + times.children_system
    return total_s


def measure_cpu_s(nodes: Sequence[NodeProcess], work: Callable[[], object]) -> float:
    before_s = cpu_s(nodes)
    work()
    return cpu_s(nodes) - before_s


def idle_percent(nodes: Sequence[NodeProcess], seconds: float, *, after_s: float) -> float:
    """Return the idle CPU in percent of a core, after waiting `after_s` for pending work to finish."""
    time.sleep(after_s)
    return 100 * measure_cpu_s(nodes, lambda: time.sleep(seconds)) / seconds


def memory_mib(nodes: Sequence[NodeProcess]) -> float:
    """Return the resident memory, excluding mapped files, which the kernel can reclaim."""
    total = 0
    for process in _processes([node.pid for node in nodes]):
        with suppress(psutil.Error):
            memory = process.memory_info()
            total += memory.rss - memory.shared
    return total / 2**20


def _processes(pids: Sequence[int]) -> list[psutil.Process]:
    own = [psutil.Process(pid) for pid in pids]
    return own + [child for one in own for child in one.children(recursive=True)]
