"""The pytest plugin of one group: it selects the files, skips the tests that have passed, and records each result."""

import json
from pathlib import Path

import pytest

from .journal import Entry, write_entries
from .page_reads import PageReads


def pytest_addoption(parser):
    parser.addoption("--group-plan", help="the JSON file with the arguments of `GroupPlugin` and `PageReads`")


def pytest_configure(config):
    plan = json.loads(Path(config.option.group_plan).read_text())
    page_reads = PageReads(Path(plan.pop("root")), plan.pop("pages"))
    config.pluginmanager.register(GroupPlugin(**plan, page_reads=page_reads, is_worker=hasattr(config, "workerinput")))


class GroupPlugin:
    """`passed` maps the tests to skip to their counts. `journal` gets new passes, and `report` gets all results."""

    def __init__(self, *, source, files, passed, journal, report, page_reads, is_worker):
        self._source, self._passed, self._is_worker = source, passed, is_worker
        self._journal, self._report = Path(journal), Path(report)
        self._paths = {path for file in map(Path, files) for path in (file, *file.parents)}
        self._page_reads = page_reads
        self._phases = {}

    def pytest_ignore_collect(self, collection_path):
        return collection_path not in self._paths or None

    def pytest_collection_modifyitems(self, items):
        for item in items:
            if item.nodeid in self._passed:
                item.add_marker(pytest.mark.skip(reason="passed earlier"))

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, item):
        report = yield
        report.pages = self._page_reads.get_digests(item.path)
        return report

    def pytest_runtest_logreport(self, report):
        if self._is_worker:
            return
        self._phases.setdefault(report.nodeid, []).append(report)
        # A test ends with its teardown, or with the report that its process has crashed.
        if report.when not in {"setup", "call"}:
            entry = self._make_entry(report.nodeid, self._phases.pop(report.nodeid))
            write_entries(self._report, [entry])
            if entry.outcome == "passed":
                write_entries(self._journal, [entry])

    def _make_entry(self, test, phases):
        if any(phase.failed for phase in phases):
            return Entry(self._source, {}, test, "failed", {})
        if test in self._passed:
            return Entry(self._source, {}, test, "resumed", self._passed[test])
        for phase in phases:
            if phase.skipped and not hasattr(phase, "wasxfail"):
                return Entry(self._source, {}, test, "skipped", {}, phase.longrepr[2].removeprefix("Skipped: "))
        return Entry(self._source, phases[-1].pages, test, "passed", dict(phases[-1].user_properties))
