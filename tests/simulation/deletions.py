"""Checks each deletion of a run against the disks, the newest catalog and the readers, without using the rule.

Whether an unlisted run was publishable, or a reader lacked its pin, shows only later. The deleted files are therefore
remembered, and compared with each publication and each read.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from hashlib import sha256
from pathlib import Path
from unittest.mock import patch
from uuid import UUID

from sharding.cluster.catalog import Catalog
from sharding.files import collector
from sharding.streams.runs import historic_splits
from store.limits.open_files import CachedFile
from store.runs.columns import RunColumns
from store.runs.manifest import SplitManifest

from .cluster import Cluster

# A run's topic id, split number, name and SHA-256.
Run = tuple[bytes, int, str, str]


class DeletionMonitor:
    """`folder` has the files of all nodes, as `<host>/topics/<topic>/<split>/<run>`."""

    def __init__(self, cluster: Cluster, folder: Path) -> None:
        self._cluster = cluster
        self._folder = folder
        self._report = cluster.world.report_problem
        self._published: set[Run] = set()
        self._last_copies: set[Run] = set()
        self._deleted: set[Path] = set()
        # The path objects of the runs that queries read. Erasures and jobs open their own, and expect deletions.
        self._served: dict[int, Path] = {}

    @contextmanager
    def patched(self) -> Iterator[None]:
        delete, open_split = collector.delete_paths, historic_splits.open_split

        def check_and_delete(paths, folders=()):
            for path in (paths := [*paths]):
                if path.match(f"{self._folder}/*/topics/*/*/*.parquet") and path.is_file():
                    self._on_deletion(path)
            delete(paths, folders)

        def open_and_record(*arguments):
            opened = open_split(*arguments)
            self._served |= {
                id(run.path): run.path for run in opened.runs if isinstance(run._columns.content, CachedFile)
            }
            return opened

        with (
            patch.object(collector, "delete_paths", check_and_delete),
            patch.object(historic_splits, "open_split", open_and_record),
            self._watch_reads(CachedFile, "read"),
            self._watch_reads(RunColumns, "read"),
            self._watch_reads(RunColumns, "decode"),
            self._watch_publications("publish"),
            self._watch_publications("replace_runs"),
        ):
            yield

    def _watch_reads(self, owner: type, method: str):
        read = getattr(owner, method)

        def check_and_read(file, *arguments):
            if id(path := file._path) in self._served and path in self._deleted and not path.exists():
                self._report(f"deleted run is read: {path.relative_to(self._folder)}")
            return read(file, *arguments)

        return patch.object(owner, method, check_and_read)

    def _watch_publications(self, method: str):
        publish = getattr(Catalog, method)

        def publish_and_check(catalog, topic_id, *arguments):
            result = publish(catalog, topic_id, *arguments)
            for run in sorted(_list_runs(catalog, topic_id, arguments[method != "publish"]) - self._published):
                self._published.add(run)
                if run in self._last_copies and not self._count_copies(run):
                    self._report(f"last copy deleted: {run[2]} of split {run[1]} is published afterwards")
            return result

        return patch.object(Catalog, method, publish_and_check)

    def _on_deletion(self, path: Path) -> None:
        self._cluster.world.counts["run deletions"] += 1
        self._deleted.add(path)
        host, _, topic, number, name = (relative := path.relative_to(self._folder)).parts
        topic_id, number = UUID(topic).bytes, int(number)
        nodes = {one.host_name: one.live_node for one in self._cluster.processes if one.live_node is not None}
        if host in nodes:
            time = nodes[host].time
            stored = () if (local := time.topics.by_id.get(topic_id)) is None else local.history.stored
            pins = [one for one in time.files._pins.get(topic_id, ()) if one.first_split <= number]
            pinned = [one for pin in pins for one in (pin.splits or {}).values()]
            if any(one.number == number and name in one.sha256 for one in (*pinned, *(at.manifest for at in stored))):
                self._report(f"run deleted while in use: {relative}")
        run = topic_id, number, name, _hash(path)
        if self._count_copies(run) > 1:
            return
        self._last_copies.add(run)
        catalog = max((one.catalog for one in nodes.values()), key=lambda one: one.change_count, default=None)
        # An evicted split has no holders.
        if host in nodes and run in _list_runs(catalog, topic_id, number) and catalog.list_holders(topic_id, number):
            self._report(f"last copy deleted: {relative} is listed")

    def _count_copies(self, run: Run) -> int:
        topic_id, number, name, digest = run
        return sum(
            _hash(one) == digest for one in self._folder.glob(f"*/topics/{UUID(bytes=topic_id)}/{number}/{name}")
        )


def _list_runs(catalog: Catalog, topic_id: bytes, number: int) -> set[Run]:
    record = catalog.get_manifests(topic_id).get(number)
    runs = () if record is None else SplitManifest.unpack(record.manifest).runs
    return {(topic_id, number, run.name, run.sha256) for run in runs}


def _hash(path: Path) -> str:
    return sha256(path.read_bytes()).hexdigest()
