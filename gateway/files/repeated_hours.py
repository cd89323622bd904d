"""Decides by the order of a file's rows which times of a repeated hour come after the clock change.

A *run* is a sequence of consecutive rows in the repeated hour. A file that lists its devices one after another has a
run for each. The rows around a run show whether it ascends or descends, and the clocks were changed at its only step in
the other direction. Hourly rows have no such step, so they must be twice as many as those of the neighbouring hours.
"""

from collections.abc import Iterator
from typing import Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

Int64Array = NDArray[np.int64]

# Devices that report together disagree by a little, which is no clock change.
JITTER_MS: Final = 300_000
_HOUR_MS: Final = 3_600_000


class Run(NamedTuple):
    """The rows of a run, and those of them that come after the clock change, or None if the order does not show that.

    If there are `groups`, the result holds only if each group of rows has one row of each of the same devices.
    """

    rows: Int64Array
    later_rows: Int64Array | None
    groups: tuple[Int64Array, ...] = ()


class _NearRows(NamedTuple):
    """The rows near a repeated hour. It begins at `starts_ms`, and `lengths_ms` is 0 for a mere neighbour."""

    rows: Int64Array
    wall_ms: Int64Array
    starts_ms: Int64Array
    lengths_ms: Int64Array
    is_repeated: NDArray[np.bool_]


class RowOrder:
    """Observes the wall-clock times of one column in one zone, and keeps the rows near repeated hours."""

    def __init__(self) -> None:
        self.kept_count = 0
        self._pieces: list[_NearRows] = []
        # The largest steps back and forward, away from repeated hours, that could be mistaken for a clock change.
        self._disorder_ms = {1: 0, -1: 0}

    def observe(self, rows: Int64Array, wall_ms: Int64Array, starts_ms: Int64Array, lengths_ms: Int64Array) -> None:
        """Observe the next rows. `starts_ms` and `lengths_ms` describe all repeated hours around their times."""
        own_starts_ms, own_lengths_ms = _find_nearest_hours(wall_ms, starts_ms, lengths_ms)
        elapsed_ms = wall_ms - own_starts_ms
        is_repeated = (elapsed_ms >= 0) & (elapsed_ms < own_lengths_ms)
        reach_ms = own_lengths_ms + JITTER_MS
        is_near = (own_lengths_ms > 0) & (elapsed_ms >= -reach_ms) & (elapsed_ms < own_lengths_ms + reach_ms)
        self._observe_disorder(wall_ms, is_repeated)
        # The neighbours of a run may be far from it, or in another batch.
        is_kept = is_near.copy()
        is_kept[1:] |= is_repeated[:-1]
        is_kept[:-1] |= is_repeated[1:]
        is_kept[[0, -1]] = True
        own_lengths_ms = np.where(is_near, own_lengths_ms, 0)
        columns = (rows, wall_ms, own_starts_ms, own_lengths_ms, is_repeated)
        self._pieces.append(_NearRows._make(column[is_kept] for column in columns))
        self.kept_count += int(is_kept.sum())

    def _observe_disorder(self, wall_ms: Int64Array, is_repeated: NDArray[np.bool_]) -> None:
        steps_ms = np.diff(wall_ms)[~(is_repeated[1:] & is_repeated[:-1])]
        # A larger step begins the rows of another device.
        steps_ms = steps_ms[np.abs(steps_ms) <= _HOUR_MS]
        for direction, known_ms in self._disorder_ms.items():
            self._disorder_ms[direction] = int((-direction * steps_ms).max(initial=known_ms))

    def list_runs(self) -> Iterator[Run]:
        near = self._join_pieces()
        edges = np.flatnonzero(np.diff(near.is_repeated, prepend=False, append=False)).tolist()
        for first, end in zip(edges[::2], edges[1::2], strict=True):
            yield self._decide(near, first, end)

    def list_cuts(self) -> list[int]:
        """Return the rows before which these rows could end without dividing a repeated hour, the best first.

        The list is empty if they already end away from one.
        """
        near = self._join_pieces()
        if not near.lengths_ms[-1]:
            return []
        first = int(np.flatnonzero(near.lengths_ms == 0).max(initial=-1)) + 1
        cuts = [int(near.rows[first])]
        if near.is_repeated[-1]:
            # A run needs at least the row before it.
            neighbour = int(np.flatnonzero(~near.is_repeated).max(initial=0))
            cuts.append(int(near.rows[neighbour]))
        return cuts

    @property
    def ends_in_run(self) -> bool:
        return bool(self._pieces[-1].is_repeated[-1])

    def _join_pieces(self) -> _NearRows:
        return _NearRows._make(map(np.concatenate, zip(*self._pieces, strict=True)))

    def _decide(self, near: _NearRows, first: int, end: int) -> Run:
        rows, wall_ms = near.rows[first:end], near.wall_ms[first:end]
        direction = _find_direction(near, first, end)
        is_one_hour = bool((near.starts_ms[first:end] == near.starts_ms[first]).all())
        if direction is None or not is_one_hour:
            return Run(rows, None)
        groups: tuple[Int64Array, ...] = ()
        if wall_ms.max() - wall_ms.min() <= JITTER_MS:
            change = len(rows) // 2
            neighbours = _list_hourly_neighbours(near, first, end, direction)
            is_doubled = bool(neighbours) and all(2 * len(group) == len(rows) for group in neighbours)
            if not is_doubled:
                return Run(rows, None)
            # A file that is sorted by time and device has the two rows of each device together.
            if change > 1:
                groups = (rows[:change], rows[change:], *neighbours)
        else:
            tolerance_ms = max(JITTER_MS, self._disorder_ms[direction])
            steps_back = np.flatnonzero(-direction * np.diff(wall_ms) > tolerance_ms)
            if len(steps_back) != 1:
                return Run(rows, None)
            change = int(steps_back[0]) + 1
        return Run(rows, rows[change:] if direction == 1 else rows[:change], groups)


def _find_nearest_hours(
    wall_ms: Int64Array, starts_ms: Int64Array, lengths_ms: Int64Array
) -> tuple[Int64Array, Int64Array]:
    if not len(starts_ms):
        return np.zeros_like(wall_ms), np.zeros_like(wall_ms)
    at = np.searchsorted((starts_ms[1:] + starts_ms[:-1]) // 2, wall_ms)
    return starts_ms[at], lengths_ms[at]


def _find_direction(near: _NearRows, first: int, end: int) -> int | None:
    """Return 1 if the rows around a run ascend, -1 if they descend, and None if they disagree or do not exist."""
    directions: set[int] = set()
    if first > 0:
        directions.add(1 if near.wall_ms[first - 1] < near.wall_ms[first] else -1)
    if end < len(near.rows):
        directions.add(1 if near.wall_ms[end - 1] < near.wall_ms[end] else -1)
    return directions.pop() if len(directions) == 1 else None


def _list_hourly_neighbours(near: _NearRows, first: int, end: int, direction: int) -> list[Int64Array]:
    """Return the rows of the hour directly above a run and of that below it, where the file has rows there."""
    step_ms = direction * int(near.lengths_ms[first])
    # A group that is as long as the run is already too long.
    size = end - first
    above = np.arange(first - 1, max(first - 1 - size, -1), -1)
    below = np.arange(end, min(end + size, len(near.rows)))
    groups: list[Int64Array] = []
    for places, expected_ms in ((above, near.wall_ms[first] - step_ms), (below, near.wall_ms[first] + step_ms)):
        if len(places):
            is_in_hour: NDArray[np.bool_] = np.abs(near.wall_ms[places] - expected_ms) <= JITTER_MS
            groups.append(near.rows[places[np.logical_and.accumulate(is_in_hour)]])
    return groups
