"""Apache Kafka's own command-line tools, from the jars that tests/install_tools.sh fetches.

Starting a JVM costs far more than running a tool, so the short-lived tools of a test process share one JVM.
"""

import atexit
import os
import selectors
import subprocess
from base64 import b64decode, b64encode
from collections.abc import Sequence
from contextlib import suppress
from functools import cache
from pathlib import Path

TOOL_RUNNER = Path(__file__).parent / "java" / "ToolRunner.java"


def jars() -> Path:
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
    return Path(os.environ.get("TIMESPLIT_KAFKA_JARS") or cache / "timesplit" / "kafka-tools-4.4.0")


def _command(main_class: str) -> list[str]:
    assert jars().is_dir(), "Kafka's tools are missing: run tests/install_tools.sh"
    return ["java", "-Xmx256M", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-cp", f"{jars()}/*", main_class]


def start_tool(main_class: str, *arguments: str, output: Path) -> subprocess.Popen[bytes]:
    """Start a long-running tool in its own JVM. It writes its stdout to a file."""
    with output.open("wb") as stdout:
        return subprocess.Popen([*_command(main_class), *arguments], stdout=stdout, stderr=subprocess.DEVNULL)


def run_tool(main_class: str, *arguments: str, stdin: bytes = b"", timeout_s: float = 60) -> str:
    """Run a Kafka tool and return its stdout. If it fails, raise `AssertionError` with its output."""
    code, stdout, stderr = _run(main_class, arguments, stdin, timeout_s)
    assert code == 0, f"{main_class} {arguments} ended with {code}:\n{(stdout + stderr)[-3000:]}"
    return stdout


def run_program(file_name: str, *arguments: str, timeout_s: float = 200) -> str:
    """Run a source file of java/ in its own JVM, and return its stdout."""
    command = [*_command(str(TOOL_RUNNER.with_name(file_name))), *arguments]
    done = subprocess.run(command, capture_output=True, text=True, timeout=timeout_s, check=False)
    assert done.returncode == 0, f"{file_name} ended with {done.returncode}:\n{(done.stdout + done.stderr)[-3000:]}"
    return done.stdout


def run_failing_tool(main_class: str, *arguments: str, timeout_s: float = 60) -> str:
    """Run a Kafka tool that is expected to fail, and return its stdout and stderr."""
    code, stdout, stderr = _run(main_class, arguments, b"", timeout_s)
    assert code != 0, f"{main_class} {arguments} unexpectedly succeeded:\n{(stdout + stderr)[-3000:]}"
    return stdout + stderr


def stop_leaked_clients() -> None:
    """Kill the shared JVM if a tool left a client open, as kafka-transactions does. It would keep reconnecting."""
    if not _start_runner.cache_info().currsize:
        return
    runner = _start_runner()
    thread_names: list[str] = []
    for path in Path(f"/proc/{runner.pid}/task").glob("*/comm"):
        with suppress(FileNotFoundError, ProcessLookupError):  # The thread has just ended.
            thread_names.append(path.read_text())
    if any(name.startswith("kafka-") for name in thread_names):
        _kill_runner(runner)


@cache
def _start_runner() -> subprocess.Popen[bytes]:
    runner = subprocess.Popen(_command(str(TOOL_RUNNER)), stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    atexit.register(_kill_runner, runner)
    return runner


def _kill_runner(runner: subprocess.Popen[bytes]) -> None:
    _start_runner.cache_clear()
    with runner:
        runner.kill()


def _run(main_class: str, arguments: Sequence[str], stdin: bytes, timeout_s: float) -> tuple[int, str, str]:
    """Run a tool in the shared JVM, and return its exit code, stdout and stderr."""
    runner = _start_runner()
    try:
        response = _send_request(runner, [main_class, *arguments], stdin, timeout_s)
    except BaseException:
        # The tool may still be running, so the next one needs a new JVM.
        _kill_runner(runner)
        raise
    code, stdout, stderr = (b64decode(field).decode() for field in response.split(b","))
    return int(code), stdout, stderr


def _send_request(runner: subprocess.Popen[bytes], command: Sequence[str], stdin: bytes, timeout_s: float) -> bytes:
    assert runner.stdin is not None
    assert runner.stdout is not None
    runner.stdin.write(b",".join(map(b64encode, [stdin, *map(str.encode, command)])) + b"\n")
    runner.stdin.flush()
    with selectors.DefaultSelector() as selector:
        selector.register(runner.stdout, selectors.EVENT_READ)
        if not selector.select(timeout_s):
            raise subprocess.TimeoutExpired(command, timeout_s)
    response = runner.stdout.readline()
    if not response:
        raise RuntimeError(f"The JVM exited with {runner.wait()} while it ran {command}.")
    return response
