"""Compares the runs on the nodes' disks with the catalog, without asking the nodes."""

from collections.abc import Iterator
from hashlib import sha256
from pathlib import Path

from sharding.cluster.catalog import Catalog
from sharding.files.registry import split_folder
from store.runs.manifest import SplitManifest

from ..bootstrap import host_of


def iter_manifests(catalog: Catalog) -> Iterator[SplitManifest]:
    for manifests in catalog.manifests.values():
        yield from (SplitManifest.unpack(record.manifest) for record in manifests.values())


def has_copy(folder: Path, node_id: int, manifest: SplitManifest) -> bool:
    """Return whether a node's disk has all runs of a split intact. `folder` has the files of all nodes."""
    split = split_folder(folder / host_of(node_id) / "topics", manifest.topic_id, manifest.number)
    return all(
        (path := split / run.name).is_file() and sha256(path.read_bytes()).hexdigest() == run.sha256
        for run in manifest.runs
    )


def describe_missing_copy(folder: Path, catalog: Catalog) -> str:
    """Describe a split that a node should have but lacks, or return "" if there is none."""
    for manifest in iter_manifests(catalog):
        for node_id in catalog.list_holders(manifest.topic_id, manifest.number):
            if not has_copy(folder, node_id, manifest):
                return f"holder {node_id} lacks the runs of split {manifest.number}"
    return ""
