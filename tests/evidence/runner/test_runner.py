"""The groups cover every test file once, and a run continues after a failure and resumes."""

import subprocess
from dataclasses import replace

import pytest

from tests.evidence.__main__ import ROOT, main, run_groups
from tests.support.tiers import list_rounds

from .execution import GroupRunner
from .groups import EVIDENCE, Group, list_files, list_searches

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
    groups = [group for group in EVIDENCE if group.marker == "evidence"]
    paths = [path for group in groups for path in group.paths.split()]
    assert len(paths) == len(set(paths))
    files = [file for group in groups for file in list_files(group, EVIDENCE, TESTS)]
    assert sorted(files) == sorted(TESTS.rglob("test_*.py"))


def test_the_paths_and_the_programs_of_every_group_exist():
    for group in (*EVIDENCE, *list_searches(0)):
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
