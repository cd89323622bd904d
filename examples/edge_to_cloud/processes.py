"""Starts and stops the example's processes, and prints their logs if the example fails."""

import json
import os
import shlex
import subprocess
import sys
import time

DEADLINE_S = 60


class Processes:
    """Python processes that run in `folder`, and log to files there."""

    def __init__(self, folder):
        self.folder = folder
        self._running = {}
        # Variables for another node, such as TIMESPLIT_USER, must not apply to these.
        self._environment = {name: value for name, value in os.environ.items() if not name.startswith("TIMESPLIT_")}

    def __enter__(self):
        return self

    def __exit__(self, error_type, *_):
        # The data is temporary, so nothing needs a graceful shutdown.
        for name, process in reversed(self._running.items()):
            process.kill()
            process.wait()
            if error_type not in {None, KeyboardInterrupt}:
                print(f"--- {name}.log\n{self._read_log(name)[-5_000:]}", file=sys.stderr)

    def run(self, command):
        """Run a `timesplit` command, and return its output."""
        arguments = [sys.executable, "-m", "timesplit", *shlex.split(command)]
        options = {"cwd": self.folder, "env": self._environment, "text": True, "timeout": DEADLINE_S}
        return subprocess.check_output(arguments, **options)

    def start_node(self, name, **settings):
        """Start `timesplit serve` with these node settings, and otherwise on free ports."""
        settings = dict.fromkeys(["kafka", "http", "peer"], "127.0.0.1:0") | settings
        lines = [f"{setting} = {json.dumps(value)}\n" for setting, value in settings.items()]
        (self.folder / f"{name}.toml").write_text("".join(lines))
        command = [sys.executable, "-m", "timesplit", "serve", "--data", name, "--config", f"{name}.toml"]
        with (self.folder / f"{name}.log").open("w") as log:
            self._running[name] = subprocess.Popen(
                command, cwd=self.folder, env=self._environment, stdout=log, stderr=log
            )

    def wait_for_node(self, name):
        """Wait until a node is ready, and return the addresses of its listeners."""
        self.wait_until(lambda: "ready" in self._read_log(name).splitlines(), f"node {name}")
        return json.loads((self.folder / name / "addresses.json").read_text())

    def wait_until(self, condition, what):
        end_s = time.monotonic() + DEADLINE_S
        while not condition():
            for name, process in self._running.items():
                if process.poll() is not None:
                    raise SystemExit(f"Process {name} exited with code {process.returncode}. Its log is above.")
            if time.monotonic() > end_s:
                raise SystemExit(f"Gave up waiting for {what} after {DEADLINE_S} s. The logs are above.")
            time.sleep(0.1)

    def _read_log(self, name):
        return (self.folder / f"{name}.log").read_text(errors="replace")
