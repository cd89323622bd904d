"""The README's commands run and print the output shown, and its figures match the manual."""

import os
import re
import shutil
import signal
import subprocess
from contextlib import suppress
from pathlib import Path

import pytest

from tests.support.markdown import DOCS, ROOT, find_code_blocks, parse_table
from tests.support.polling import wait_until
from tests.support.ports import free_ports

README = (ROOT / "README.md").read_text()


# This installs the package from scratch. tests/test_packaging.py checks an installed wheel in `make test-system`.
@pytest.mark.evidence
@pytest.mark.clients
@pytest.mark.timeout(600)
def test_the_readme_commands_run_and_print_the_documented_output(tmp_path: Path) -> None:
    """Run the README's commands in a clean shell in a copy of the checkout, with free ports."""
    copy = tmp_path / "timesplit"
    ignored = [line.strip("/") for line in (ROOT / ".gitignore").read_text().split()]
    shutil.copytree(ROOT, copy, ignore=shutil.ignore_patterns(".git", *ignored))
    kafka, http, postgres = (f"127.0.0.1:{port}" for port in free_ports(3))
    environment = {name: os.environ[name] for name in ("PATH", "HOME")}
    environment |= {"TIMESPLIT_KAFKA": kafka, "TIMESPLIT_HTTP": http}
    environment["PIP_COMPILE"] = "false"  # Most of the installed modules are never imported here.
    log, output_path = tmp_path / "log", tmp_path / "said"
    install, *later = find_code_blocks(
        README.replace("127.0.0.1:8432", postgres).replace("127.0.0.1:9092", kafka), "bash"
    )
    (expected,) = re.findall(r"prints the row `(.+?)`", README)
    with log.open("wb") as errors, output_path.open("wb") as output:
        shell = subprocess.Popen(
            ["bash", "-e"],
            cwd=copy,
            env=environment,
            stdin=subprocess.PIPE,
            stdout=output,
            stderr=errors,
            start_new_session=True,
        )
    assert shell.stdin is not None
    try:
        shell.stdin.write(install.encode())
        shell.stdin.flush()
        wait_until(
            lambda: "\nready\n" in "\n" + output_path.read_text() or shell.poll() is not None,
            what="ready",
            deadline_s=500,
        )
        shell.communicate("".join(later).encode() + b"kill %1\nwait\n", timeout=60)
    finally:
        with suppress(ProcessLookupError):
            os.killpg(shell.pid, signal.SIGKILL)  # The process group still exists only if a command failed.
        shell.wait()
    assert shell.returncode == 0, log.read_text()[-4_000:]
    found = [line.split() for line in output_path.read_text().splitlines()]
    assert expected.split() in found, output_path.read_text()
    assert list(copy.glob(".venv/lib/*/site-packages/faust")), "the install line leaves out cep"


def test_the_readme_measurements_match_the_performance_page() -> None:
    summary = parse_table((DOCS / "performance.md").read_text(), "| Area | Measurement | Result |")
    measured = {f"| {row['Measurement']} | {row['Result']} |".replace("`", "") for row in summary}
    section = README.partition("## Performance\n")[2].partition("\n## ")[0]
    rows = {line.replace("`", "") for line in section.splitlines() if line.startswith("| ")}
    rows.discard("| Measurement | Result |")
    assert len(rows) >= 3
    assert rows - measured == set()


def test_the_make_targets_in_the_readme_exist() -> None:
    named = set(re.findall(r"`make (\w+)`", README))
    assert "test" in named
    assert named <= set(re.findall(r"^(\w+):", (ROOT / "Makefile").read_text(), re.MULTILINE))
