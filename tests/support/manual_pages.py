"""Runs a page of the manual as a reader would: saves its programs, runs its commands and compares their output.

- A ```python block that begins with `# NAME.py` is saved under that name, as is a ```toml block with `# NAME.toml`.
- In a ```console block, a line that begins with `$ ` is a command, and the following lines are its stdout and stderr.
  `…` matches any text, or any lines if it stands alone. Blank lines and column widths are ignored.
- If the last line of the output is `…`, the command keeps running in the background until the page ends. Any other
  command must exit with code 0, either by itself or after Ctrl-C where the page shows `^C`.
- Variables that an `export` line sets apply to all later commands.

Every 127.0.0.1:PORT address in the page, and each default address of a node, is replaced with a free port.
"""

import os
import re
import shlex
import signal
import subprocess
import sys
import time
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from .ports import free_ports

OUTPUT_DEADLINE_S = 60.0
STOP_DEADLINE_S = 60.0
DEFAULTS = {"TIMESPLIT_KAFKA": "127.0.0.1:9092", "TIMESPLIT_HTTP": "127.0.0.1:8080"}
BLOCK = re.compile(r"^```(python|toml|console)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
ADDRESS = re.compile(r"127\.0\.0\.1:\d+")
# A `timesplit` command or a Python script, in whose line the shell would only remove quotes.
PLAIN_COMMAND = re.compile(r"""(?:timesplit|python \w+\.py)(?:[\w ./:=,@-]|'[^']*'|"[^"$`\\]*")*""")


@dataclass(frozen=True, slots=True)
class Command:
    """A command and its expected output. `before_interrupt` is the output before Ctrl-C, or None without Ctrl-C."""

    line: str
    expected: tuple[str, ...]
    before_interrupt: tuple[str, ...] | None = None

    @property
    def keeps_running(self) -> bool:
        return self.before_interrupt is None and self.expected[-1:] == ("…",)


def matches_output(expected: Iterable[str], output: str) -> bool:
    """Return whether the whole output matches the expected lines."""
    parts = [r"(.*\n)*" if line == "…" else ".*".join(map(re.escape, line.split("…"))) + r"\n" for line in expected]
    return re.fullmatch("".join(parts), "".join(line + "\n" for line in _lines(output))) is not None


def follow(page: Path, folder: Path, *, may_fork: bool = False) -> int:
    """Run a page in `folder` and return its number of commands. A mismatch raises `AssertionError`.

    With `may_fork`, plain `timesplit` commands and scripts run without a shell, so that the fork server starts them.
    """
    text = page.read_text()
    found = list(dict.fromkeys([*DEFAULTS.values(), *ADDRESS.findall(text)]))
    addresses = {address: f"127.0.0.1:{port}" for address, port in zip(found, free_ports(len(found)), strict=True)}
    text = ADDRESS.sub(lambda match: addresses[match[0]], text)
    environment = {
        **os.environ,
        **{name: addresses[address] for name, address in DEFAULTS.items()},
        "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
        "PYTHONUNBUFFERED": "1",
        "COLUMNS": "200",
    }
    environment.pop("PYTHONDONTWRITEBYTECODE", None)  # otherwise every process recompiles all modules
    environment.pop("PYTEST_ADDOPTS", None)  # a page may run pytest
    count = 0
    with ExitStack() as running:
        for language, block in BLOCK.findall(text):
            if language == "python":
                name = re.match(r"# (\w+\.py)\n", block)
                assert name is not None, f"a program without a name: {block[:60]!r}"
                (folder / name[1]).write_text(block)
                continue
            if language == "toml":
                if name := re.match(r"# (\w+\.toml)\n", block):
                    (folder / name[1]).write_text(block)
                continue
            for command in commands(block):
                count += 1
                if command.line.startswith("export "):
                    environment = _run_export(command.line, folder, environment)
                    continue
                arguments = _make_arguments(command.line, may_fork=may_fork)
                running.enter_context(_run(command, arguments, folder, environment, count))
    return count


def commands(block: str) -> Iterator[Command]:
    """Parse the commands of one ```console block."""
    for part in re.split(r"^\$ ", block, flags=re.MULTILINE)[1:]:
        line, _, output = part.partition("\n")
        before, interrupt, after = output.partition("^C\n")
        expected = tuple(_lines(before + after))
        yield Command(line, expected, tuple(_lines(before)) if interrupt else None)


def _lines(text: str) -> list[str]:
    return [" ".join(line.split()) for line in text.splitlines() if line.strip()]


def _make_arguments(line: str, *, may_fork: bool) -> list[str]:
    if not (may_fork and PLAIN_COMMAND.fullmatch(line)):
        return ["bash", "-c", line]
    program, *arguments = shlex.split(line)
    return [sys.executable, "-m", "tests.support.script" if program == "python" else program, *arguments]


def _run_export(line: str, folder: Path, environment: dict[str, str]) -> dict[str, str]:
    """Return the environment after running an `export` line."""
    result = subprocess.run(
        ["bash", "-ec", f"{line}; env --null"], cwd=folder, env=environment, check=True, stdout=subprocess.PIPE
    )
    return dict(one.split("=", 1) for one in result.stdout.decode().split("\0") if one)


@contextmanager
def _run(
    command: Command, arguments: list[str], folder: Path, environment: dict[str, str], number: int
) -> Iterator[None]:
    """Run a command until its output matches. A background command is stopped when the context exits."""
    log = folder / f"command-{number}.log"
    with log.open("wb") as output:
        process = subprocess.Popen(
            arguments, cwd=folder, env=environment, stdout=output, stderr=subprocess.STDOUT, start_new_session=True
        )
    try:
        if command.before_interrupt is not None:
            _wait_for_output(process, log, command, (*command.before_interrupt, "…"), keeps_running=True)
            os.killpg(process.pid, signal.SIGINT)
        _wait_for_output(process, log, command, command.expected, keeps_running=command.keeps_running)
        yield
    finally:
        _stop(process)


def _wait_for_output(
    process: subprocess.Popen[bytes], log: Path, command: Command, expected: Iterable[str], *, keeps_running: bool
) -> None:
    """Wait for the expected output, or raise `AssertionError` with the actual output."""
    end = time.monotonic() + OUTPUT_DEADLINE_S
    while True:
        code = process.poll()
        output = log.read_text()
        if code == (None if keeps_running else 0) and matches_output(expected, output):
            return
        is_over = code is not None or time.monotonic() > end
        assert not is_over, f"{command.line}\nexit code {code}, output:\n{output[-4_000:]}"
        time.sleep(0.05)  # a poll with a deadline


def _stop(process: subprocess.Popen[bytes]) -> None:
    """Stop a process and its process group."""
    for number in (signal.SIGTERM, signal.SIGKILL):
        with suppress(ProcessLookupError):
            os.killpg(process.pid, number)
        with suppress(subprocess.TimeoutExpired):
            process.wait(STOP_DEADLINE_S)
