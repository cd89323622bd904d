"""The demo's child processes: one or more nodes and a Faust worker, started as a user would start them."""

import json
import os
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Self

STOP_DEADLINE_S = 15.0


class ChildProcess:
    """A Python child process that logs to a file. Leaving the context sends SIGTERM, then SIGKILL if needed."""

    def __init__(self, arguments: list[str], log: Path, environment: dict[str, str] | None = None) -> None:
        self.log = log
        with log.open("ab") as output:
            self.process = subprocess.Popen(  # noqa: S603 - our own program
                [sys.executable, *arguments],
                stdout=subprocess.PIPE,
                stderr=output,
                env={**os.environ, **(environment or {})},
            )

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        if self.process.poll() is None:
            self.process.send_signal(signal.SIGTERM)
            try:
                self.process.wait(STOP_DEADLINE_S)
            except subprocess.TimeoutExpired:
                self.process.kill()
        self.process.wait()
        if self.process.stdout is not None:
            self.process.stdout.close()

    def tail(self) -> str:
        return self.log.read_text(errors="replace")[-2000:]


@dataclass(frozen=True, slots=True)
class DemoNode:
    """A running node and its listener addresses."""

    process: ChildProcess
    kafka: str
    http: str
    postgres: str


def start_nodes(folder: Path, count: int, running: ExitStack) -> list[DemoNode]:
    """Start one node, or a cluster of `count` nodes, and stop them when `running` is closed.

    The nodes use the default ports, or free ports where those are in use.
    """
    children: list[tuple[ChildProcess, Path]] = []
    peers = [_pick_address(9192 + index) for index in range(count)]
    members = ",".join(f"{index}@{peer}" for index, peer in enumerate(peers, 1))
    for index, peer in enumerate(peers):
        data = folder / (f"node{index + 1}" if count > 1 else "data")
        kafka, http = _pick_address(9092 + index), _pick_address(8080 + index)
        arguments = ["-m", "timesplit", "serve", "--data", str(data), "--kafka", kafka, "--http", http, "--peer", peer]
        arguments += ["--postgres", _pick_address(8432 + index)]
        if count > 1:
            arguments += ["--node-id", str(index + 1), "--host", f"machine{index + 1}", "--members", members]
        children.append((running.enter_context(ChildProcess(arguments, folder / f"{data.name}.log")), data))
    return [_wait_until_ready(child, data) for child, data in children]


def _wait_until_ready(child: ChildProcess, data: Path) -> DemoNode:
    """Wait until the node prints `ready`, and read its addresses. Raises RuntimeError if it does not start."""
    assert child.process.stdout is not None
    line = child.process.stdout.readline()
    if line != b"ready\n":
        raise RuntimeError(f"the node did not start: {child.tail()}")
    addresses = json.loads((data / "addresses.json").read_text())
    return DemoNode(child, addresses["kafka"], addresses["http"], addresses["postgres"])


def start_app(folder: Path, broker: str) -> ChildProcess:
    environment = {"DEMO_BROKER": broker, "DEMO_DATADIR": str(folder / "faust")}
    return ChildProcess(["-m", "timesplit.demo.app", "worker", "-l", "warn"], folder / "app.log", environment)


def wait_for_ctrl_c(nodes: Sequence[DemoNode]) -> None:
    """Block until the user presses Ctrl-C or a node exits."""
    try:
        while all(node.process.process.poll() is None for node in nodes):
            time.sleep(0.2)
    except KeyboardInterrupt:
        return


def _pick_address(port: int) -> str:
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            probe.bind(("127.0.0.1", 0))
        return f"127.0.0.1:{probe.getsockname()[1]}"
