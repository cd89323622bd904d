"""Decides which files under `topics/` (`<topic uuid>/<split>/<run>`) are still in use. Does no I/O."""

from collections.abc import Callable, Iterable
from pathlib import PurePath
from uuid import UUID

from store.runs.manifest import SplitManifest

from ..local_topics import LocalTopic


def make_reference_filter(
    topics: Iterable[LocalTopic], is_arriving: Callable[[SplitManifest], bool]
) -> Callable[[PurePath], bool]:
    """Return a predicate for the paths under `topics/` that the orphan sweep must keep.

    `is_arriving` says whether this node lacks runs of a split that belongs on it. The files of the copy are then kept.
    """
    by_folder: dict[str, dict[str, list[SplitManifest]]] = {}
    compacted: set[str] = set()
    for local in topics:
        if local.topic.is_compacted:
            compacted.add(str(UUID(bytes=local.topic.topic_id)))
        splits = by_folder[str(UUID(bytes=local.topic.topic_id))] = dict[str, list[SplitManifest]]()
        for manifest in local.history.known_manifests().values():
            splits.setdefault(str(manifest.number), []).append(manifest)

    def is_referenced(path: PurePath) -> bool:
        if len(path.parts) != 3 or (splits := by_folder.get(path.parts[0])) is None:
            return False
        _, number, name = path.parts
        if (manifests := splits.get(number)) is None:
            # A split after the newest published one may be about to be published, possibly by another node.
            is_next = number.isdecimal() and int(number) > max(map(int, splits), default=-1)
            return is_next and path.parts[0] not in compacted
        return any(name in manifest.sha256 or is_arriving(manifest) for manifest in manifests)

    return is_referenced
