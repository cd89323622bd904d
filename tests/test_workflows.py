"""The workflows in .github/ are valid, build what a release needs, and publish only if the owner has enabled that."""

import json
import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest
import yaml

from tests.support.release_tools import CACHE, CHECK_KERNEL, CIBUILDWHEEL, PYPROJECT, PYTHONS, ROOT, find_tool
from timesplit.version import __version__

WORKFLOWS = sorted((ROOT / ".github" / "workflows").glob("*.yml"))
RELEASE = yaml.safe_load((ROOT / ".github" / "workflows" / "release.yml").read_text())
JOBS = RELEASE["jobs"]
BUILDS = {"sdist", "wheel", "image"}
ARCHITECTURES = ("x86_64", "aarch64")


def run(*command: str | Path, **variables: str) -> subprocess.CompletedProcess[str]:
    environment = os.environ | variables
    return subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, timeout=120, check=False)


def run_last_step(job: str, **variables: str) -> subprocess.CompletedProcess[str]:
    """Run the script of a job's last step, with the shell options of GitHub's runners."""
    return run("bash", "-e", "-c", JOBS[job]["steps"][-1]["run"], **variables)


@pytest.mark.parametrize(("ref_type", "ref_name"), [("tag", f"v{__version__}"), ("branch", "main")])
def test_the_tag_of_this_version_and_a_branch_are_built(ref_type: str, ref_name: str) -> None:
    assert run_last_step("version", GITHUB_REF_TYPE=ref_type, GITHUB_REF_NAME=ref_name).returncode == 0


@pytest.mark.parametrize("tag", ["v0.0.1", f"v{__version__}rc1", __version__])
def test_another_tag_stops_every_build(tag: str) -> None:
    done = run_last_step("version", GITHUB_REF_TYPE="tag", GITHUB_REF_NAME=tag)
    assert done.returncode == 1
    assert tag in done.stdout
    assert __version__ in done.stdout
    assert {JOBS[name]["needs"] for name in BUILDS} == {"version"}


@pytest.mark.parametrize("job", ["wheel", "image"])
def test_each_architecture_is_built_on_its_own_processor(job: str) -> None:
    builds = JOBS[job]["strategy"]["matrix"]["include"]
    is_arm = [(build["arch"] in {"aarch64", "arm64"}, build["runner"].endswith("-arm")) for build in builds]
    assert is_arm == [(False, False), (True, True)]


def test_every_wheel_and_image_is_checked_for_the_kernel() -> None:
    """tests/test_packaging.py and tests/docker/test_image.py run the check itself."""
    script = CHECK_KERNEL.relative_to(ROOT).as_posix()
    assert CIBUILDWHEEL["test-command"].endswith(script)
    assert "test-skip" not in CIBUILDWHEEL
    assert any(step.get("run", "").endswith(script) for step in JOBS["image"]["steps"])


def test_the_oldest_supported_python_builds_the_wheel() -> None:
    """A wheel installs only on the version that built it and on later ones."""
    assert PYPROJECT["project"]["requires-python"] == f">={PYTHONS[0]}"
    assert (ROOT / ".python-version").read_text().strip() == PYTHONS[0]
    assert f"needs Python {PYTHONS[0]}" in (ROOT / "docs" / "operations" / "installation.md").read_text()


def test_only_jobs_that_the_owner_has_enabled_may_write() -> None:
    assert RELEASE["permissions"] == {}
    writers = {name: job for name, job in JOBS.items() if job["permissions"] != {"contents": "read"}}
    assert {name: job["permissions"] for name, job in writers.items()} == {
        "publish-package": {"id-token": "write"},
        "publish-image": {"packages": "write"},
    }
    guide = (ROOT / "CONTRIBUTING.md").read_text()
    for job in writers.values():
        (variable,) = re.fullmatch(r"github.event_name == 'push' && vars\.(\w+) == 'true'", job["if"]).groups()
        assert f"`{variable}`" in guide
        assert f"`{job['environment']}`" in guide
        assert set(job["needs"]) == BUILDS
        assert not any("checkout" in step.get("uses", "") for step in job["steps"])


def test_the_published_tag_covers_the_image_of_each_architecture(tmp_path: Path) -> None:
    docker = tmp_path / "docker"
    docker.write_text('#!/bin/sh\necho "$@"\n')
    docker.chmod(0o755)
    variables = {"GITHUB_REPOSITORY": "Owner/Timesplit", "GITHUB_REF_NAME": "v1.2.3", "TOKEN": "secret"}
    done = run_last_step("publish-image", PATH=f"{tmp_path}{os.pathsep}{os.environ['PATH']}", **variables)
    assert done.returncode == 0, done.stderr
    commands = done.stdout.splitlines()
    image = "ghcr.io/owner/timesplit:1.2.3"
    parts = [f"{image}-{build['arch']}" for build in JOBS["image"]["strategy"]["matrix"]["include"]]
    assert [command.removeprefix("push ") for command in commands if command.startswith("push ")] == parts
    assert commands[-1].split() == ["buildx", "imagetools", "create", "--tag", image, *parts]
    assert "secret" not in done.stdout


@pytest.mark.system
def test_actionlint_and_shellcheck_accept_the_workflows() -> None:
    path = os.pathsep.join([*map(str, CACHE.glob("actionlint-*/bin")), os.environ["PATH"]])
    # Without ShellCheck, actionlint would silently leave the scripts unchecked.
    if not (shutil.which("actionlint", path=path) and shutil.which("shellcheck", path=path)):
        give_up = pytest.fail if os.environ.get("CI") else pytest.skip
        give_up("actionlint or shellcheck is missing: run tests/programs/install_actionlint.sh")
    done = run("actionlint", *WORKFLOWS, PATH=path)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.evidence
def test_zizmor_finds_no_weakness_in_the_workflows() -> None:
    done = run(find_tool("zizmor"), "--offline", "--format", "json", *WORKFLOWS)
    assert json.loads(done.stdout) == []


@pytest.mark.evidence
@pytest.mark.parametrize("architecture", ARCHITECTURES)
def test_cibuildwheel_accepts_its_options_and_selects_the_oldest_and_the_newest_python(architecture: str) -> None:
    done = run(find_tool("cibuildwheel"), "--platform", "linux", "--archs", architecture, "--print-build-identifiers")
    expected = [f"cp{version.replace('.', '')}-manylinux_{architecture}" for version in PYTHONS]
    assert done.stdout.split() == expected, done.stderr
