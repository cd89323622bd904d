"""examples/edge_to_cloud delivers a device's summaries to a cluster exactly once, across an outage of the link."""

import os
import re
import signal
import subprocess
import sys
from contextlib import suppress

import pytest

from tests.support.markdown import ROOT
from tests.support.ports import free_ports

pytestmark = pytest.mark.clients


def test_the_cloud_gets_every_summary_once_after_an_outage_and_no_reading() -> None:
    command = [sys.executable, "-m", "examples.edge_to_cloud", "--peer-ports", *map(str, free_ports(3))]
    environment = {name: value for name, value in os.environ.items() if name != "PYTHONDONTWRITEBYTECODE"}
    with subprocess.Popen(
        command,
        cwd=ROOT,
        env=environment,
        text=True,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        start_new_session=True,
    ) as example:
        try:
            output, _ = example.communicate(timeout=280)
        finally:
            with suppress(ProcessLookupError):
                os.killpg(example.pid, signal.SIGKILL)
    print(output)  # After a failure, it has the logs of all processes.
    assert example.returncode == 0
    assert re.findall(r"has (\d+) summaries", output) == ["9", "9", "30"]
    assert re.search(r"plant-7 .* 0 +30 +0 +0 +0 +User", output), "30 are delivered, and none is late."
    assert "offline, with 21 unsent" in output
    assert "The cloud's topics: minutes." in output
