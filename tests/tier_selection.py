"""The option `--tier`, which divides the tests that CI runs between `make test` (core) and `make test-system`.

A system test is below one of the `SYSTEM_PATHS` or has the marker `system`. In the core tier, the programs that only
`make test-system` installs fail even on a machine that has them.
"""

import os
import tempfile
from functools import cache
from pathlib import Path

TESTS = Path(__file__).parent
SYSTEM_PATHS = [
    TESTS / name
    for name in (
        "browser",
        "docker",
        "examples",
        "manual",
        "test_packaging.py",
        # The rest need no other program. They simulate faults, or test the procedures of operators and object storage.
        "benchmarks",
        "sharding/erasure",
        "sharding/iceberg",
        "sharding/maintenance",
        "sharding/remote",
        "simulation",
        "timesplit/backups",
        "timesplit/copies",
        "timesplit/iceberg",
        "timesplit/offline",
        # Each of these tests takes many seconds.
        "cep/runtime/test_backfill_handover.py",
        "clients/test_full_disk.py",
        "clients/test_group_migration.py",
        "clients/test_hostile_requests.py",
        "clients/test_log_starts.py",
        "released",
        "timesplit/server/test_open_files_limit.py",
        "timesplit/workers/test_scale_down.py",
        "timesplit/workers/test_supervisor.py",
    )
]
SYSTEM_PROGRAMS = (
    "chromium",
    "chromium-headless-shell",
    "curl",
    "ip",
    "java",
    "kcat",
    "mvn",
    "nft",
    "promtool",
    "sudo",
    "systemd-analyze",
)


def pytest_addoption(parser):
    parser.addoption("--tier", choices=("core", "system"), help="run the tests of `make test` or `make test-system`")


def pytest_configure(config):
    if config.option.tier == "core" and not hasattr(config, "workerinput"):
        folder = tempfile.TemporaryDirectory()
        config.add_cleanup(folder.cleanup)
        for name in SYSTEM_PROGRAMS:
            path = Path(folder.name, name)
            path.write_text(f"#!/bin/sh\necho 'A test that runs {name} needs the marker system.' >&2\nexit 127\n")
            path.chmod(0o755)
        os.environ["PATH"] = f"{folder.name}{os.pathsep}{os.environ['PATH']}"


def pytest_ignore_collect(collection_path, config):
    """Skip the import of files that have no test of the tier."""
    if config.option.tier == "core":
        return _is_system_path(collection_path) or None
    if config.option.tier == "system" and collection_path.match("test_*.py"):
        return not _has_system_tests(collection_path) or None
    return None


def pytest_collection_modifyitems(config, items):
    if config.option.tier is not None:
        config.hook.pytest_deselected(items=[item for item in items if _get_tier(item) != config.option.tier])
        items[:] = [item for item in items if _get_tier(item) == config.option.tier]


def _get_tier(item):
    if item.get_closest_marker("evidence"):
        return "evidence"
    if item.get_closest_marker("system") or _is_system_path(item.path):
        assert _has_system_tests(item.path), f"No tier would run {item.nodeid}: set the marker in its own file."
        return "system"
    return "core"


@cache
def _is_system_path(path):
    return any(map(path.is_relative_to, SYSTEM_PATHS))


@cache
def _has_system_tests(path):
    return _is_system_path(path) or "mark.system" in path.read_text()
