"""One node process shared by all client tests. Tests that kill a node use `own_node`."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.server_process import NodeProcess

from .kafka_tools import stop_leaked_clients


@pytest.fixture(scope="package")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    served = NodeProcess(tmp_path_factory.mktemp("node") / "data").start()
    try:
        yield served
    finally:
        served.stop()


@pytest.fixture(scope="module", autouse=True)
def _without_leaked_clients() -> Iterator[None]:
    yield
    stop_leaked_clients()


@pytest.fixture
def own_node(tmp_path: Path) -> Iterator[NodeProcess]:
    """A node that is not started yet, and that the test may kill and restart."""
    served = NodeProcess(tmp_path / "data")
    try:
        yield served
    finally:
        served.kill()
