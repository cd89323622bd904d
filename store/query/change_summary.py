"""Summarizes the change marks (`store.decoding.change_marks`) of the records that `__latest` has chosen."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

from ..decoding.change_marks import NO_VERSION
from ..limits.nonblocking import reserve_memory
from ..model.events import TimeRange
from .key_index import sort_places
from .key_scan import Rows, concat_rows

VERSIONS_MAX: Final = 1_000
"""Only the newest versions are kept, because binary values can seem to name any number of schemas."""

_Indexes = NDArray[np.intp]


class Place(NamedTuple):
    """The place of a record. Places sort by time, which need not be the order of the log."""

    time_ms: int
    offset: int
    partition: int


class VersionUse(NamedTuple):
    """`last_places` has the place with the highest offset in each partition."""

    row_count: int
    newest: Place
    first_ms: int
    last_places: Mapping[int, Place]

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

    def _add_versions(self, rows: Rows, positions: _Indexes) -> None:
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
        kept = firsts.argsort()[:VERSIONS_MAX]
        slots = np.full(len(hashes), len(kept))
        slots[kept] = np.arange(len(kept))
        row_slots = np.repeat(slots[numbers][::-1], run_lengths[::-1])
        last_places = _find_last_places(rows["place"], positions, row_slots, len(kept))
        for at, own_places in zip(kept.tolist(), last_places, strict=True):
            time_ms, partition, offset = rows["place"][positions[run_ends[firsts[at]]]].item()
            use = VersionUse(int(counts[at]), Place(time_ms, offset, partition), int(first_times[at]), own_places)
            self.add_version(int(hashes[at]), use)
        if len(self.versions) > VERSIONS_MAX:
            self.versions = dict(sorted(self.versions.items(), key=lambda item: item[1].newest)[-VERSIONS_MAX:])

    def add_version(self, version: int, use: VersionUse) -> None:
        known = self.versions.get(version)
        if known is not None:
            first_ms = min(known.first_ms, use.first_ms)
            places = sorted([*known.last_places.values(), *use.last_places.values()], key=lambda place: place.offset)
            last_places = {place.partition: place for place in places}
            use = VersionUse(known.row_count + use.row_count, max(known.newest, use.newest), first_ms, last_places)
        self.versions[version] = use


def order_versions(uses: Mapping[int, VersionUse]) -> list[int]:
    """Order versions by their newest rows, unless a partition's log shows that the timestamps mislead.

    A change can have the timestamp of an earlier one, or a source's time that is older than the snapshot.
    """
    by_partition: dict[int, list[tuple[int, int, int]]] = {}
    for version, use in uses.items():
        for partition, place in use.last_places.items():
            by_partition.setdefault(partition, []).append((place.offset, place.time_ms, version))

    predecessors = {version: set[int]() for version in uses}
    for log in by_partition.values():
        unsurpassed: list[tuple[int, int]] = []
        for _, time_ms, version in sorted(log):
            while unsurpassed and unsurpassed[-1][0] < time_ms:
                unsurpassed.pop()
            if unsurpassed:
                predecessors[version].add(unsurpassed[-1][1])
            unsurpassed.append((time_ms, version))

    pending = dict.fromkeys(sorted(uses, key=lambda version: uses[version].newest))
    ordered: list[int] = []
    while pending:
        ready = (version for version in pending if pending.keys().isdisjoint(predecessors[version]))
        # Partitions can disagree if the table has returned to an earlier version.
        ordered.append(next(ready, next(iter(pending))))
        del pending[ordered[-1]]
    return ordered


def _find_last_places(places: Rows, positions: _Indexes, slots: _Indexes, slot_count: int) -> list[dict[int, Place]]:
    """Return the last of the `positions` in each partition, for each slot below `slot_count`."""
    partitions, offsets = places["partition"][positions], places["offset"][positions]
    partition_count = int(partitions.max()) + 1
    cells = slots * partition_count + partitions
    highest = np.full((slot_count + 1) * partition_count, -1, np.int64)
    np.maximum.at(highest, cells, offsets)
    is_last = (highest[cells] == offsets) & (slots < slot_count)

    found: list[dict[int, Place]] = [{} for _ in range(slot_count)]
    last_positions: list[int] = positions[is_last].tolist()
    for slot, position in zip(slots[is_last].tolist(), last_positions, strict=True):
        time_ms, partition, offset = places[position].item()
        found[slot][partition] = Place(time_ms, offset, partition)
    return found
