"""The groups cover every test file once, changes select and discard the right ones, and a run resumes."""

import re
import subprocess
from dataclasses import replace
from pathlib import Path

import pytest
import yaml

from tests.evidence.__main__ import ROOT, main, run_groups
from tests.support.tiers import list_rounds

from .execution import GroupRunner
from .groups import GROUPS, INTEROP_GROUPS, RELEASE_GROUPS, Group, assign_files, list_searches, select_interop_groups
from .journal import compute_digests, read_entries

TESTS = ROOT / "tests"
SAMPLE = """
import pytest

@pytest.fixture
def broken():
    yield
    raise OSError

def test_passes(record_property): record_property("kills", 2)
def test_fails(): assert False
def test_fails_in_teardown(broken): pass
def test_skips(): pytest.skip("needs root")
"""
READERS = """
from pathlib import Path

import pytest

import helper

IMPORTED = Path("docs/imported.md").read_text()

@pytest.fixture(scope="module")
def guide():
    return Path("README.md").read_text()

def test_before_the_fixture(): pass
def test_sets_up_the_fixture(guide): pass
def test_shares_the_fixture(guide): pass
"""
GROUP = Group("sample", "", ".", is_serial=True, marker="")


@pytest.fixture
def runner(tmp_path, monkeypatch):
    root = tmp_path / "checkout"
    (root / "tests").mkdir(parents=True)
    (root / "tests" / "test_sample.py").write_text(SAMPLE)
    (root / "tests" / "test_other.py").write_text("def test_of_another_group(): pass")
    (root / ".gitignore").write_text("__pycache__\n")
    subprocess.run(["git", "init", "--quiet"], cwd=root, check=True)
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    return GroupRunner(root, [GROUP, replace(GROUP, name="other", paths="test_other.py")], tmp_path / "journals", 1)


def test_every_test_file_is_in_exactly_one_group():
    groups = [group for group in GROUPS if group.marker == "evidence"]
    paths = [path for group in groups for path in group.paths.split()]
    assert len(paths) == len(set(paths))
    owners = assign_files(GROUPS, "evidence", TESTS)
    assert set(owners) == set(TESTS.rglob("test_*.py"))
    assert None not in owners.values()


def test_the_paths_and_the_programs_of_every_group_exist():
    for group in (*GROUPS, *list_searches(0)):
        paths = [*group.paths.split(), *(f"programs/install_{name}.sh" for name in group.programs.split())]
        assert [path for path in paths if not (TESTS / path).exists()] == []


def test_a_run_skips_only_the_tests_that_have_passed_on_the_same_source(runner):
    def run():
        result = runner.run(GROUP)
        assert result.error
        assert [entry.outcome for entry in result.entries[1:]] == ["failed", "failed", "skipped"]
        assert (result.entries[0].counts, result.entries[3].skip_reason) == ({"kills": 2}, "needs root")
        return result.entries[0].outcome

    assert run() == "passed"
    with (runner.journals / "sample.jsonl").open("a") as journal:
        journal.write('["torn')
    assert run() == "resumed"
    (runner.root / "new.py").touch()
    assert run() == "passed"


def test_a_changed_page_discards_only_the_passes_of_tests_that_may_have_read_it(runner):
    pages = ("README.md", "docs/imported.md", "docs/helper.md", "docs/foreign.md", "docs/unread.md", "docs/unread.png")
    (runner.root / "docs").mkdir()
    for page in pages:
        (runner.root / page).write_text("before")
    (runner.root / "helper.py").write_text("import pathlib; pathlib.Path('docs/helper.md').read_text()")
    # This module has no tests, and is the first to import the helper.
    (runner.root / "tests" / "test_foreign.py").write_text("import helper; open('docs/foreign.md').close()")
    (runner.root / "tests" / "test_sample.py").write_text(READERS)

    def run_after_changing(*changed_pages):
        for page in changed_pages:
            (runner.root / page).write_text("after")
        return [entry.outcome for entry in runner.run(GROUP).entries]

    assert run_after_changing() == ["passed"] * 3
    unrelated_pages = ("docs/foreign.md", "docs/unread.md", "docs/unread.png", "docs/new.md")
    assert run_after_changing("README.md", *unrelated_pages) == ["resumed", "passed", "passed"]
    for entry in read_entries(runner.journals / "sample.jsonl"):
        assert entry.pages.keys() - {"README.md"} == {"docs/imported.md", "docs/helper.md"}


@pytest.mark.parametrize(
    ("changed", "is_source"),
    [("docs/new.md", False), ("CHANGELOG.md", False), ("docs/tooling/conf.py", True), ("static/logo.svg", True)],
)
def test_a_page_is_source_only_for_a_group_that_reads_all_pages(runner, changed, is_source):
    def compute_sources():
        return [compute_digests(runner.root, pages_are_source=value).source for value in (False, True)]

    before = compute_sources()
    (runner.root / changed).parent.mkdir(parents=True, exist_ok=True)
    (runner.root / changed).touch()
    assert [old != new for old, new in zip(before, compute_sources(), strict=True)] == [is_source, True]


def test_a_group_whose_nodes_serve_the_manual_reads_all_pages():
    """The runner cannot see what a node opens."""
    for file, group in assign_files(GROUPS, "evidence", TESTS).items():
        text = file.read_text()
        has_evidence = "mark.evidence" in text or "sampled(" in text
        if has_evidence and not group.reads_all_pages and file != Path(__file__):
            assert not re.search(r'["}]/manual\b|name="Manual"', text), f"{file} requests the manual."


@pytest.mark.parametrize(
    ("changed", "expected"),
    [
        ("raft/formats.py", []),
        ("docs/guides/sql.md", []),
        ("gateway/kafka/dispatch.py", ["other-clients", "programs"]),
        ("gateway/postgres/deleted.py", ["postgres"]),
        ("tests/programs/test_superset.py", ["postgres"]),
        ("tests/benchmarks/test_mix.py", ["benchmarks"]),
        ("tests/programs/install_telegraf.sh", ["agents", "programs"]),
    ],
)
def test_a_changed_file_selects_the_groups_of_its_area(changed, expected):
    assert [group.name for group in select_interop_groups([changed])] == expected


def test_exactly_the_groups_for_other_programs_have_an_area_and_its_files_exist():
    assert [group for group in GROUPS if group.area] == list(INTEROP_GROUPS)
    files = subprocess.check_output(["git", "ls-files"], cwd=ROOT, text=True)
    assert [prefix for group in GROUPS for prefix in group.area.split() if f"\n{prefix}" not in files] == []


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        ([], [group.name for group in RELEASE_GROUPS]),
        (["--interop", "all"], [group.name for group in INTEROP_GROUPS]),
        (["--interop", "changed"], ["benchmarks"]),
        (["--only", "soak,agents"], ["soak", "agents"]),
    ],
)
def test_the_options_choose_the_groups(monkeypatch, capsys, arguments, expected):
    monkeypatch.setattr("tests.evidence.__main__.list_changed_files", lambda _base: ["benchmarks/soak.py"])
    assert main(["--list", *arguments]) == 0
    assert [line.split()[0] for line in capsys.readouterr().out.splitlines()] == expected


def test_the_weekly_workflow_runs_every_group_for_other_programs():
    workflow = yaml.safe_load((ROOT / ".github" / "workflows" / "interop.yml").read_text())
    assert workflow["jobs"]["test"]["strategy"]["matrix"]["group"] == [group.name for group in INTEROP_GROUPS]


def test_a_run_continues_after_failures_and_installs_only_the_programs_of_its_groups(runner, capsys):
    (runner.root / "Makefile").write_text(".make/installed/a .make/installed/b:\n\ttouch $(@F).done\n")
    groups = [
        Group("uninstallable", "", programs="absent", command="true"),
        Group("failing", "", command="false"),
        Group("good", "", programs="a", command="true"),
    ]
    assert run_groups(runner, groups) == 1
    rows = [line.split()[:2] for line in capsys.readouterr().out.partition("minutes\n")[2].splitlines()]
    assert rows[:4] == [["uninstallable", "FAILED"], ["failing", "FAILED"], ["good", "ok"], ["total", "FAILED"]]
    assert [path.name for path in runner.root.glob("*.done")] == ["a.done"]
    assert run_groups(runner, groups[2:]) == 0


def test_an_interrupted_run_reports_no_success(capsys):
    class InterruptedRunner:
        def run(self, _group):
            raise KeyboardInterrupt

    assert run_groups(InterruptedRunner(), [Group("slow", "")]) == 1
    rows = [line.split()[:2] for line in capsys.readouterr().out.partition("minutes\n")[2].splitlines()]
    assert rows[:2] == [["slow", "FAILED"], ["total", "FAILED"]]


def test_an_unknown_group_is_rejected_with_the_names_of_the_others(capsys):
    with pytest.raises(SystemExit):
        main(["--only", "soak,absent"])
    error = capsys.readouterr().err
    assert "absent" in error
    assert "sync-kills" in error


def test_a_size_is_divided_into_rounds_with_their_own_seeds(monkeypatch):
    monkeypatch.delenv("EVIDENCE_FIRST", raising=False)
    monkeypatch.setenv("EVIDENCE_FAULTS", "50")
    assert list_rounds("FAULTS", 5, round_size=20) == [(1, 20), (2, 20), (3, 10)]
