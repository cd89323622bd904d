"""Summarizes the change marks (`store.decoding.change_marks`) of the records that `__latest` has chosen."""

from dataclasses import dataclass, field
from typing import Final, NamedTuple

import numpy as np

from ..decoding.change_marks import NO_VERSION
from ..limits.nonblocking import reserve_memory
from ..model.events import TimeRange
from .key_index import sort_places
from .key_scan import Rows, concat_rows

VERSIONS_MAX: Final = 1_000
"""Only the newest versions are kept, because binary values can seem to name any number of schemas."""


class Place(NamedTuple):
    """The place of a record. Within a partition, places sort in the order of the log."""

    time_ms: int
    offset: int
    partition: int


class VersionUse(NamedTuple):
    row_count: int
    newest: Place
    first_ms: int

    def overlaps(self, span: TimeRange) -> bool:
        return self.first_ms < span.end_ms and self.newest.time_ms >= span.first_ms


@dataclass(slots=True)
class ChangeSummary:
    """The use of each schema version by its hash, and the candidates that have hints, in event order."""

    versions: dict[int, VersionUse] = field(default_factory=dict[int, VersionUse])
    hinted: Rows = field(default_factory=lambda: concat_rows(()))

    @property
    def is_empty(self) -> bool:
        return not self.versions and not len(self.hinted)

    def add(self, rows: Rows, *, is_ordered: bool) -> None:
        """Add those of some candidates that are chosen. `is_ordered` says that they are in event order."""
        if rows["hints"].any():
            hinted = rows.compress(rows["is_chosen"] & (rows["hints"] != 0))
            reserve_memory(3 * (self.hinted.nbytes + hinted.nbytes))
            hinted = concat_rows([self.hinted, hinted])
            self.hinted = hinted.take(sort_places(hinted["place"]))
        if rows["version"].any():
            positions = np.flatnonzero(rows["is_chosen"] & (rows["version"] != NO_VERSION))
            if not is_ordered:
                positions = positions[sort_places(rows["place"].take(positions))]
            self._add_versions(rows, positions)

    def _add_versions(self, rows: Rows, positions: np.ndarray[tuple[int], np.dtype[np.intp]]) -> None:
        if not len(positions):
            return
        # Versions rarely alternate, so only the ends of each run are examined.
        versions = rows["version"].take(positions)
        run_ends = np.flatnonzero(np.append(versions[1:] != versions[:-1], True))
        run_lengths = np.diff(run_ends, prepend=-1)[::-1]
        run_ends = run_ends[::-1]
        run_times = rows["place"]["time_ms"][positions[run_ends - run_lengths + 1]]
        hashes, firsts, numbers = np.unique(versions[run_ends], return_index=True, return_inverse=True)
        counts = np.bincount(numbers, run_lengths)
        first_times = run_times[firsts]
        np.minimum.at(first_times, numbers, run_times)
        for at in firsts.argsort()[:VERSIONS_MAX].tolist():
            time_ms, partition, offset = rows["place"][positions[run_ends[firsts[at]]]].item()
            use = VersionUse(int(counts[at]), Place(time_ms, offset, partition), int(first_times[at]))
            self.add_version(int(hashes[at]), use)
        if len(self.versions) > VERSIONS_MAX:
            self.versions = dict(sorted(self.versions.items(), key=lambda item: item[1].newest)[-VERSIONS_MAX:])

    def add_version(self, version: int, use: VersionUse) -> None:
        known = self.versions.get(version)
        if known is not None:
            first_ms = min(known.first_ms, use.first_ms)
            use = VersionUse(known.row_count + use.row_count, max(known.newest, use.newest), first_ms)
        self.versions[version] = use
