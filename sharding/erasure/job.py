"""The work on a topic's open erasures in one shard, and the interface of the locations."""

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from itertools import islice
from pathlib import Path
from typing import Final

from store.jobs.erasure_search_job import ErasureHit
from store.packs.names import PackName
from store.records.erasures import Erasure
from store.runs.manifest import ManifestKey

from ..shards.shard import Shard
from ..shards.shard_state import Chain
from .match_counts import MatchCounts
from .phases import Pass, Report
from .status import Erasures, PartitionErasure

# A recovery may reopen a whole ledger. A job takes this many per partition, which bounds its reports and results.
REOPENED_MAX: Final = 1_000


class ErasureJob:
    """The state machine's state and the search results. A new job replaces it when the open erasures change.

    Hits are cached by path, because a file's content never changes under the same name.
    """

    def __init__(self, shard: Shard, topic_id: bytes, found: MatchCounts) -> None:
        self.shard = shard
        self.topic_id = topic_id
        self.state = Pass()
        self.chains: Mapping[int, Chain] = {}
        # The counts do not survive a restart.
        self.found = found
        self.is_counted = False
        self.logged: Sequence[ErasureHit] | None = None
        # The first offset of each partition in the log at the time of the search.
        self.logged_from: dict[int, int] = {}
        self.needs_packing = self.has_old_segments = False
        self.packed: dict[Path, Sequence[ErasureHit]] = {}
        self.unsealed: list[ErasureHit] = []
        self.runs: dict[Path, Sequence[ErasureHit]] = {}
        # The published splits with a run that no searched node has, and that is not uploaded.
        self.lost_splits: list[ManifestKey] = []
        self.has_visited_objects = False
        # The deleted topics that the nodes still had data of, or None until all nodes have listed them.
        self.deleted_ids: list[bytes] | None = None
        # The temporary files at the start of the pass, and those that existed while a search still had hits.
        self.temporary: set[Path] = set()
        self.unsearchable: set[Path] = set()
        self.had_hits = True
        # The packs and nodes that the reports cover.
        self.reported_packs: set[Path] = set()
        self.replicas: list[int] = []
        self.run_nodes: list[int] = []

    @property
    def erased(self) -> Erasures:
        """The erasures that the current phase works on, by partition."""
        return group_erasures(self.state.candidates)

    def report_hits(self, hits: Iterable[ErasureHit]) -> Report:
        found = {(one.partition, one.digest) for one in hits}
        return Report([(at, one) for at, one in self.state.candidates if (at, one.digest) in found])

    def list_all_if(self, condition: object) -> Sequence[PartitionErasure]:
        """Return `Report.left` for a location that cannot tell the erasures apart."""
        return self.state.candidates if condition else ()


Visit = Callable[[ErasureJob], Awaitable[Report]]
"""Searches a location, removes the erased records that may go already, and reports the rest. It may be repeated."""


def flatten(erased: Mapping[int, Sequence[Erasure]]) -> tuple[PartitionErasure, ...]:
    return tuple((partition, one) for partition, listed in erased.items() for one in listed)


def group_erasures(erasures: Iterable[PartitionErasure]) -> Erasures:
    found: Erasures = {}
    for partition, one in erasures:
        found.setdefault(partition, []).append(one)
    return found


def list_active(chains: Mapping[int, Chain]) -> tuple[PartitionErasure, ...]:
    """Return the open erasures that all replicas work on now. The other reopened ones only hide their records."""
    active: list[PartitionErasure] = []
    for at, chain in chains.items():
        reopened = (one for one in chain.open_erasures if one.digest in chain.reopened_digests)
        active += [(at, one) for one in chain.open_erasures if one.digest not in chain.reopened_digests]
        active += [(at, one) for one in islice(reopened, REOPENED_MAX)]
    return tuple(active)


def find_erased_topics(shard: Shard) -> dict[bytes, dict[int, Chain]]:
    """Return the shard's partitions that have open erasures, by topic id and partition."""
    found: dict[bytes, dict[int, Chain]] = {}
    for (topic_id, partition), chain in shard.state.chains.items():
        if chain.open_erasures:
            found.setdefault(topic_id, {})[partition] = chain
    return found


def list_packs(shard: Shard, topic_id: bytes) -> list[Path]:
    return sorted(path for path, _ in shard.history.files() if PackName.parse(path.name).topic_id == topic_id)
