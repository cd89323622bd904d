"""The soak test of `python -m benchmarks soak`. A short run has fewer streams, and shorter splits and retention."""

import subprocess
import sys

import pytest

from tests.support.tiers import get_size

MINUTES = get_size("MINUTES", 6.0)
SHARE = min(1, MINUTES / 20)
OPTIONS = {
    "minutes": MINUTES,
    "rate": get_size("RATE", 200),
    "topics": round(50 * SHARE),
    "age-seconds": get_size("AGE_S", 120.0 * SHARE),
    "kill-seconds": get_size("KILL_S", 300.0 * SHARE),
    "split-seconds": round(60 * SHARE),
    "retention-seconds": round(300 * SHARE),
}


@pytest.mark.evidence
@pytest.mark.timeout(60 * MINUTES + OPTIONS["age-seconds"] + 1_200)
@pytest.mark.parametrize("options", [OPTIONS], ids=["-".join(f"{value:g}" for value in OPTIONS.values())])
def test_aged_nodes_keep_every_record_and_result_under_load_and_kills(options):
    command = [sys.executable, "-m", "benchmarks", "soak", *(f"--{name}={value}" for name, value in options.items())]
    with subprocess.Popen(command) as process:
        try:
            assert process.wait() == 0
        finally:
            process.terminate()
