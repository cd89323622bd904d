"""A pytest plugin that lists the files and tests that use the most CPU: `pytest -p tests.cpu_times`.

A test is charged for its process and all descendants, whether they have ended or not. A shared fixture counts for the
test that sets it up, and its processes count for the tests during which they work. Collection is not counted.
`.make/cpu_times.TIER.tsv` gets each test's CPU and wall time.
"""

import os
import time
from collections import Counter
from contextlib import suppress

import psutil
import pytest

LISTED_COUNT = 25
# Measuring the descendants costs more than most tests, and finding them costs more still. A test that ends within these
# intervals leaves their time to a later test.
MEASURE_INTERVAL_S = 0.25
SEARCH_INTERVAL_S = 5.0

_cpu_s, _wall_s = Counter(), Counter()


class CpuMeter:
    """Measures the CPU time of this process and its descendants."""

    def __init__(self) -> None:
        self._find_descendants()
        self._measure_descendants()
        self._counted_s = time.process_time() + self._descendants_s

    def take_elapsed_s(self) -> float:
        """Return the CPU time since the last call."""
        if time.monotonic() - self._searched_at_s >= SEARCH_INTERVAL_S:
            self._find_descendants()
        if time.monotonic() - self._measured_at_s >= MEASURE_INTERVAL_S:
            self._measure_descendants()
        elapsed_s = time.process_time() + self._descendants_s - self._counted_s
        self._counted_s += elapsed_s
        # The total falls if a descendant ends as an orphan, because none of the others inherits its time.
        return max(0.0, elapsed_s)

    def _find_descendants(self) -> None:
        self._searched_at_s = time.monotonic()
        self._descendants = psutil.Process().children(recursive=True)

    def _measure_descendants(self) -> None:
        self._measured_at_s = time.monotonic()
        # Each process's times include those of the children that it has waited for.
        self._descendants_s = sum(os.times()[2:4])
        for process in self._descendants:
            with suppress(psutil.Error):
                self._descendants_s += sum(process.cpu_times()[:4])


_meter = pytest.StashKey[CpuMeter]()


def pytest_collection_finish(session):
    session.stash[_meter] = CpuMeter()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item, call):
    report = yield
    if call.when == "teardown":
        report.cpu_s = item.session.stash[_meter].take_elapsed_s()
    return report


def pytest_runtest_logreport(report):
    _cpu_s[report.nodeid] += getattr(report, "cpu_s", 0)
    _wall_s[report.nodeid] += report.duration


def pytest_terminal_summary(terminalreporter, config):
    if hasattr(config, "workerinput"):
        return
    lines = (f"{cpu_s:.2f}\t{_wall_s[name]:.2f}\t{name}\n" for name, cpu_s in _cpu_s.most_common())
    (config.rootpath / ".make" / f"cpu_times.{config.option.tier or 'all'}.tsv").write_text("".join(lines))
    files = Counter()
    for name, cpu_s in _cpu_s.items():
        files[name.partition("::")[0]] += cpu_s
    terminalreporter.section(f"{_cpu_s.total():.0f} CPU seconds")
    for name, cpu_s in (*files.most_common(LISTED_COUNT), *_cpu_s.most_common(LISTED_COUNT)):
        terminalreporter.line(f"{cpu_s:6.1f} {name}")
