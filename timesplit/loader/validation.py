"""Validation of all records of a load against the topic's limits, before the first one is sent."""

from collections.abc import Callable, Iterable
from itertools import chain

import numpy as np

from gateway.files.records import FileRecordBatch
from gateway.files.topic_limits import TopicLimits, Violation, apply_event_times, find_violation
from sharding.errors import InvalidTimestampError
from store.model.events import TIMESTAMP_MS_MAX
from store.model.timestamps import format_timestamp_ms

from ..clients.errors import end_sentence
from ..clients.watermark_lease import PartTimes
from .errors import LoadError
from .lateness import read_piece_times
from .routing import RoutedPiece, select
from .sender import COMPRESSION, is_one_batch


def validate(
    pieces: Iterable[RoutedPiece], limits: TopicLimits, on_piece: Callable[[int], None], *, is_held: bool
) -> list[PartTimes]:
    """Raise LoadError, with the file and line, for the first record that the topic would reject.

    Return the times of the pieces. The order of the records matters only if the watermark cannot be held.
    """
    order, parts, end = _OrderCheck(limits), list[PartTimes](), 0
    for piece in pieces:
        end += len(piece.records.values)
        if rows := sorted(chain.from_iterable(piece.rows.values())):
            records = select(piece.records, rows)
            violation = find_violation(limits, records, COMPRESSION)
            if violation is None and limits.is_rejecting_late and not is_held:
                violation = order.find_violation(
                    apply_event_times(limits, records)[0], is_atomic=is_one_batch(piece, limits)
                )
            if violation is not None:
                location = piece.file.content.locate_record(piece.first + rows[violation.row])
                raise LoadError(
                    f"{piece.file.name}: {location}: {end_sentence(violation.cause)} Nothing was stored by this"
                    " command."
                )
            parts.append(PartTimes.of(end, read_piece_times(piece, limits.event_time_configs)))
        on_piece(len(piece.records.values))
    return parts


class _OrderCheck:
    """Finds records that the load itself can make late, because its earlier records advance the watermark."""

    def __init__(self, limits: TopicLimits) -> None:
        self._lateness_ms = limits.lateness_ms
        ahead_ms = TIMESTAMP_MS_MAX if limits.clock_ahead_ms is None else limits.clock_ahead_ms
        self._watermark_max_ms = min(limits.now_ms + ahead_ms, TIMESTAMP_MS_MAX)
        self._greatest_ms = -1

    def find_violation(self, records: FileRecordBatch, *, is_atomic: bool) -> Violation | None:
        """Find the first record that earlier records of the load could make late.

        With `is_atomic`, the records are appended as one batch, so they cannot make each other late.
        """
        times_ms = np.array([-1 if time_ms is None else time_ms for time_ms in records.times_ms], np.int64)
        greatest_ms = np.maximum.accumulate(np.concatenate([[self._greatest_ms], times_ms]))
        before_ms = np.full(len(times_ms), self._greatest_ms) if is_atomic else greatest_ms[:-1]
        self._greatest_ms = int(greatest_ms[-1])
        watermarks_ms = np.minimum(before_ms - self._lateness_ms, self._watermark_max_ms)
        late = np.flatnonzero((times_ms >= 0) & (times_ms <= watermarks_ms))
        if not len(late):
            return None
        row = int(late[0])
        cause = (
            f"the timestamp {format_timestamp_ms(int(times_ms[row]))} follows "
            f"{format_timestamp_ms(int(before_ms[row]))}, so it can "
            f"become late during the load (lateness.ms is {self._lateness_ms}): sort the records by time, or change "
            "the topic's late.policy from reject"
        )
        return Violation(row, cause, InvalidTimestampError)
