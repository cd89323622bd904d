"""Detection of the records that an unfinished earlier attempt of a load has stored.

With unchanged files, the journal's counts identify them. Files that were corrected, reordered or renamed since then
are compared with the stored records by content. If stored records are missing from the files, the load stops, because
a changed row would otherwise be in the topic in both versions. See docs/decisions/0032.

A moved load (see `journal`) is always compared by content, with all records that the topic has got since its start.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import islice, repeat
from typing import Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

from sharding.topics.configs import is_deduplicating
from store.records import batches
from store.records.digests import BORROWED_HEADER
from store.records.raw_batches import RawBatch
from store.records.retiming import PRODUCED_HEADER

from .errors import LoadError
from .journal import Journal, LoadAttempt, LoadProgress
from .routing import AlreadyStored, InputFile

# The first records of each partition decide whether a load of other paths is an attempt at the same data.
SAMPLE_RECORDS: Final = 1_000
# A comparison takes about 50 bytes of memory for each record.
COMPARED_RECORDS_MAX: Final = 50_000_000
# After a forced promotion, each new load is compared with this many of the topic's last copied offsets.
PROMOTED_OFFSETS_MAX: Final = 200_000
# Files may overlap by a few rows. This many stored rows, or this share of the files, indicate an interrupted load.
INTERRUPTED_ROWS_MIN: Final = 100
INTERRUPTED_SHARE_MIN: Final = 0.1
_RESTART: Final = "or use --restart to store all records of these files in addition to those that are already stored."
_START_AGAIN: Final = (
    "To start again, remove the stored rows with `timesplit delete`, or delete the topic, and then add --restart."
    " If you only add --restart, those rows are stored twice."
)

Digests = NDArray[np.int64]


class Resumption(NamedTuple):
    """The earlier load to continue, or None for a new load, and the records that it has already stored."""

    progress: LoadProgress | None
    stored: AlreadyStored

    @property
    def partitioner(self) -> str | None:
        """The partitioner of the records that may be stored. A new choice could differ, and would skip other rows."""
        if self.progress is None or not (self.progress.record_count or self.progress.is_moved):
            return None
        return self.progress.partitioner


class EarlierAttempts:
    """The unfinished loads into a topic, compared with the files of this load."""

    def __init__(self, journal: Journal, attempt: LoadAttempt, files: Sequence[InputFile], *, has_times: bool) -> None:
        """With `has_times`, the stored timestamps come from the files, so they are part of a record's identity."""
        self._journal = journal
        self._attempt = attempt
        self._files = files
        self._has_times = has_times
        # Equal rows without times may be different events.
        self._are_rows_distinct = all(file.content.is_timed for file in files)
        self._digests: Digests | None = None

    def find_related(self, groups: Iterable[str]) -> list[LoadProgress]:
        """Return the unfinished loads of the same files, paths or records.

        Raises RetriesExhaustedError or LoadError.
        """
        if (own := self._journal.read(self._attempt.group)) is not None:
            return [own]
        found = (self._journal.read(group) for group in groups)
        return [progress for progress in found if progress is not None and self._is_related(progress)]

    def check_promoted_tail(self, configs: Mapping[str, str]) -> list[str]:
        """Look for a load whose records a forced promotion has left without its journal, and return warnings.

        Raises LoadError if the topic has a substantial part of the files but not all, and RetriesExhaustedError.
        """
        source = self._journal.standby_source
        if source is None or not source.forced_promotion or not source.promoted_ends:
            return []
        offsets_max = PROMOTED_OFFSETS_MAX // len(source.promoted_ends)
        log_starts = self._journal.fetch_log_starts()
        tail = Counter[int]()
        has_older_records = False
        for index, end in enumerate(source.promoted_ends):
            start = max(log_starts[index], end - offsets_max)
            has_older_records |= start > log_starts[index]
            tail.update(self._digest_batches(self._journal.read_all_batches(index, start, end), start))

        if match_count := self._count_matches(tail):
            return [self._assess_matches(match_count, configs)]
        # An exact standby can only lack the progress of a load that began during its last round.
        if has_older_records and source.forced_promotion == "inexact":
            warning = (
                "This cluster was promoted by force while it was not exact, so it may lack the progress of a load."
                f" No row of these files is among the last {offsets_max:,} copied offsets of any partition, but older"
                " records were not compared. If a load of these files was interrupted before the promotion, the rows"
                " that it had stored are now stored twice."
            )
            return [warning]
        return []

    def _count_matches(self, stored: Counter[int]) -> int:
        """Count the rows of the files that are in `stored`, and remove them from it."""
        match_count = 0
        for digest in self._digest_files() if stored else ():
            if stored.get(digest):
                stored[digest] -= 1
                match_count += 1
        return match_count

    def _assess_matches(self, match_count: int, configs: Mapping[str, str]) -> str:
        """Return the warning about rows from before a forced promotion, or raise LoadError."""
        summary = (
            f"The topic has records from before a forced promotion that equal at least {match_count:,} of the"
            f" {self._row_count:,} rows in these files, but no progress of a load."
        )
        if is_deduplicating(configs):
            return f"{summary} Those rows are stored again, unless deduplicate.ms drops them."
        is_substantial = match_count > 1 and (
            match_count >= INTERRUPTED_ROWS_MIN or match_count >= INTERRUPTED_SHARE_MIN * self._row_count
        )
        if is_substantial and match_count < self._row_count and self._are_rows_distinct:
            raise LoadError(
                f"{summary} A load of them may have been interrupted before its progress was copied, so nothing was"
                " stored now. Add --restart to load all rows anyway. To avoid duplicates, first remove the stored"
                " rows with `timesplit delete`."
            )
        return f"{summary} Those rows are stored again."

    def resume(self, related: Sequence[LoadProgress]) -> Resumption:
        """Determine which records the related unfinished load, if any, has already stored.

        Raises LoadError if the load cannot be resumed, and RetriesExhaustedError if its records cannot be read.
        """
        if not related:
            return Resumption(None, AlreadyStored())
        if len(related) > 1:
            groups = ", ".join(progress.group for progress in related)
            raise LoadError(
                f"{len(related)} unfinished loads have stored records of these files ({groups}). Finish each with"
                f" its own files, {_RESTART}"
            )
        (progress,) = related
        if progress.is_moved:
            continued = progress._replace(
                options=self._attempt.options, sources=self._attempt.sources, is_by_content=True
            )
            return Resumption(continued, AlreadyStored(mask=self._match_moved(progress)))
        if progress.group == self._attempt.group and progress.record_count and not progress.is_by_content:
            if progress.options != self._attempt.options:
                raise LoadError(
                    "An earlier load of these files was interrupted, and it had different options. Use the same"
                    f" options to resume it, {_RESTART}"
                )
            # Earlier releases dropped rows of nulls from files without times, so their counts do not apply to those.
            if len(progress.stored) == self._journal.partition_count and (self._has_times or progress.sources):
                counts = {index: stored.records for index, stored in progress.stored.items()}
                return Resumption(progress, AlreadyStored(counts=counts))
        mask = self._match(progress) if progress.record_count else None
        continued = progress._replace(
            options=self._attempt.options,
            sources=self._attempt.sources,
            is_by_content=progress.record_count > 0 or progress.group != self._attempt.group,
        )
        return Resumption(continued, AlreadyStored(mask=mask))

    def _is_related(self, progress: LoadProgress) -> bool:
        if set(progress.sources) & set(self._attempt.sources):
            return True
        if progress.is_moved and progress.versions == self._attempt.versions:
            return True
        sample = [
            digest
            for index in progress.stored
            for digest in islice(self._stored_digests(progress, index), SAMPLE_RECORDS)
        ]
        if not sample:
            return False
        match_count = int(np.isin(sample, self._file_digests(progress)).sum())
        # The sample of a moved load also has the records of other producers.
        return match_count > 0 if progress.is_moved else 2 * match_count > len(sample)

    def _match(self, progress: LoadProgress) -> NDArray[np.bool_]:
        """Mark the records of the files that are stored. Raises: LoadError unless every stored record is found."""
        digests, count = self._file_digests(progress), progress.record_count
        stored_digests = np.concatenate(
            [np.fromiter(self._stored_digests(progress, index), np.int64) for index in progress.stored]
        )
        summary = f"An unfinished load (group {progress.group}) has stored {count:,} records"
        if len(stored_digests) < count:
            raise LoadError(
                f"{summary}, but {count - len(stored_digests):,} of them have been deleted or compacted since, or"
                " were dropped as duplicates, so they cannot be compared with the changed files."
                f" Load the unchanged files, {_RESTART}"
            )
        mask = mark_matches(digests, stored_digests)
        if missing_count := count - int(mask.sum()):
            raise LoadError(
                f"{summary}, and {missing_count:,} of them are changed or missing in these files. Give all of its"
                f" files and options again with those rows unchanged, {_RESTART}"
            )
        return mask

    def _match_moved(self, progress: LoadProgress) -> NDArray[np.bool_] | None:
        """Mark the records of the files that the topic has got since the load began. Raises LoadError if in doubt."""
        offset_count = sum(stored.offset - stored.start for stored in progress.stored.values())
        if not offset_count and not progress.record_count:
            return None
        summary = f"An unfinished load (group {progress.group}) began before a switchover, a promotion or a restore"
        if max(offset_count, self._row_count) > COMPARED_RECORDS_MAX:
            raise LoadError(f"{summary}, and over {COMPARED_RECORDS_MAX:,} records cannot be compared. {_START_AGAIN}")

        parts, transactional_count = [np.empty(0, np.int64)], 0
        for index, stored in progress.stored.items():
            for batch in self._journal.read_all_batches(index, stored.start, stored.offset):
                if batch.header.is_transactional:
                    transactional_count += batch.header.last_offset_delta + 1
                else:
                    parts.append(np.fromiter(self._digest_batches([batch], stored.start), np.int64))
        found = np.concatenate(parts)
        # Storing such a record again could undo an erasure, or replace the newer value of its key.
        if (removed_count := offset_count - transactional_count - len(found)) > 0:
            raise LoadError(
                f"{summary}. {removed_count:,} offsets since its start have no record, so it is unknown which rows it"
                f" has stored. {_START_AGAIN}"
            )

        mask = mark_matches(self._file_digests(progress), found)
        match_count = int(mask.sum())
        is_unchanged = (progress.versions, progress.options) == (self._attempt.versions, self._attempt.options)
        if match_count < len(found) and not is_unchanged:
            raise LoadError(
                f"{summary}. {len(found) - match_count:,} records since its start are not in these files, and may be"
                " rows that you have changed. Give all of its files and options again, with their names and"
                f" modification times unchanged, {_RESTART}"
            )
        has_other_producers = match_count < len(found)
        if match_count < progress.record_count or (has_other_producers and not self._are_rows_distinct):
            raise LoadError(f"{summary}, and its records cannot be identified among the topic's. {_START_AGAIN}")
        return mask

    @property
    def _row_count(self) -> int:
        return sum(file.content.row_count for file in self._files)

    def _file_digests(self, progress: LoadProgress) -> Digests:
        if self._digests is None:
            if max(progress.record_count, self._row_count) > COMPARED_RECORDS_MAX:
                raise LoadError(
                    f"The topic has an unfinished load, and more than {COMPARED_RECORDS_MAX:,} records cannot be"
                    f" compared with it. Finish it with its unchanged files, or delete the group {progress.group}."
                )
            self._digests = np.fromiter(self._digest_files(), np.int64)
        return self._digests

    def _digest_files(self) -> Iterator[int]:
        for file in self._files:
            for piece in file.pieces():
                times_ms = piece.times_ms if self._has_times else repeat(None)
                yield from map(_digest, piece.keys, piece.values, times_ms, piece.headers)

    def _stored_digests(self, progress: LoadProgress, index: int) -> Iterator[int]:
        count, end, start = progress.stored[index]
        if progress.is_moved:
            yield from self._digest_batches(self._journal.read_all_batches(index, start, end), start)
        elif count:
            yield from self._digest_batches(self._journal.read_batches(progress.producer, index, start, end))

    def _digest_batches(self, found: Iterable[RawBatch], first_offset: int = 0) -> Iterator[int]:
        """Leave out transactions, which a load does not use. A copied batch may begin before `first_offset`."""
        for batch in (one for one in found if not one.header.is_transactional):
            for record in batches.decode_records(batch.content):
                if record.offset >= first_offset:
                    time_ms = record.timestamp_ms if self._has_times else None
                    yield _digest(record.key, record.value, time_ms, record.headers)


def _digest(
    key: bytes | None, value: bytes | None, time_ms: int | None, headers: Sequence[tuple[str, bytes | None]]
) -> int:
    """Hash a record to 64 bits. The result is only comparable within one process."""
    if headers:  # The leader may have added these headers.
        headers = [one for one in headers if one[0] not in {PRODUCED_HEADER, BORROWED_HEADER}]
    return hash((key, value, time_ms, *headers))


def mark_matches(digests: Digests, stored: Digests) -> NDArray[np.bool_]:
    """Mark the first occurrences of each digest, as many as `stored` has, because a file may contain a row twice."""
    order = np.argsort(digests, kind="stable")
    ordered, stored = digests[order], np.sort(stored)
    occurrence = np.arange(len(ordered)) - np.searchsorted(ordered, ordered)
    mask = np.empty(len(digests), np.bool_)
    mask[order] = occurrence < np.searchsorted(stored, ordered, "right") - np.searchsorted(stored, ordered)
    return mask
