"""CPU quotas for processes, with control groups. That needs cgroup v1 and root."""

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

GROUPS = Path("/sys/fs/cgroup/cpu")
PERIOD_US = 20_000


def can_limit_cpu() -> bool:
    return os.access(GROUPS / "cgroup.procs", os.W_OK)


@contextmanager
def limit_cpu(pid: int, cores: float) -> Iterator[None]:
    """Limit a process and its children to a share of a core."""
    group = GROUPS / f"timesplit-{pid}"
    group.mkdir()
    try:
        (group / "cpu.cfs_period_us").write_text(str(PERIOD_US))
        (group / "cpu.cfs_quota_us").write_text(str(int(cores * PERIOD_US)))
        (group / "cgroup.procs").write_text(str(pid))
        yield
    finally:
        while left := (group / "cgroup.procs").read_text().split():
            for one in left:
                with suppress(ProcessLookupError):
                    (GROUPS / "cgroup.procs").write_text(one)
        group.rmdir()
