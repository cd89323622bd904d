"""A pytest plugin that lists the files and tests that use the most CPU: `pytest -p tests.cpu_times`.

A child process counts for the test during which it ends. `.make/cpu_times.TIER.tsv` gets each test's CPU and wall time.
"""

import os
from collections import Counter

import pytest

LISTED_COUNT = 25

_cpu_s, _wall_s = Counter(), Counter()
_counted_s = pytest.StashKey[float]()


def pytest_collection_finish(session):
    session.stash[_counted_s] = sum(os.times()[:4])


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item):
    report, stash = (yield), item.session.stash
    report.cpu_s = sum(os.times()[:4]) - stash[_counted_s]
    stash[_counted_s] += report.cpu_s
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
