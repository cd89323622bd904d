"""Node processes that end with their context, and whose data is then deleted.

`source` is the checkout whose code they run, and further keywords are node settings.
"""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from tests.support.server_cluster import ProcessCluster
from tests.support.server_process import NodeProcess


@contextmanager
def start_cluster(count: int = 3, **keywords: Any) -> Iterator[ProcessCluster]:
    with _prepare_cluster(count, **keywords) as cluster:
        yield cluster.start()


@contextmanager
def start_nodes(count: int = 1, **keywords: Any) -> Iterator[list[NodeProcess]]:
    with start_cluster(count, **keywords) as cluster:
        yield cluster.running


@contextmanager
def start_node(data: Path | None = None, **keywords: Any) -> Iterator[NodeProcess]:
    """Start one node. A given data directory is kept. Otherwise, `node.data.parent` can hold temporary files."""
    with _prepare_cluster(1, **keywords) as cluster:
        node = cluster.nodes[1]
        node.data = data or node.data
        yield node.start()
        if data is not None:
            node.stop()


@contextmanager
def _prepare_cluster(
    count: int, *, source: Path | None = None, environment: Mapping[str, str] | None = None, **settings: object
) -> Iterator[ProcessCluster]:
    variables = {**(environment or {}), **{f"TIMESPLIT_{name.upper()}": str(value) for name, value in settings.items()}}
    if source is not None:
        variables["PYTHONPATH"] = str(source)
    with (
        # A worker of a killed node may still create a file.
        TemporaryDirectory(prefix="timesplit-benchmark-", ignore_cleanup_errors=True) as folder,
        ProcessCluster(Path(folder), count=count, environment=variables) as cluster,
    ):
        for node in cluster.nodes.values():
            node.folder = source
        yield cluster
