"""Opens remote runs ahead of a scan, so that it does not wait for one round trip after another."""

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from ..index.filtered_source import FilteredSource
from ..model.sources import Source
from ..runs.schema_evolution import StoredRun

OPENING_RUNS_MAX: Final = 8


def find_remote_run(source: Source) -> StoredRun | None:
    while isinstance(source, FilteredSource):
        source = source.unfiltered
    return source if isinstance(source, StoredRun) and not source.is_local else None


def prefetch(sources: Iterable[Source]) -> None:
    """Start to open the remote runs among these sources. This does not block."""
    for run in filter(None, map(find_remote_run, sources)):
        run.prefetch()


def iter_prefetched(sources: Sequence[Source]) -> Iterator[Source]:
    """Yield the sources of a scan that reads all of them, while the following ones are being opened."""
    prefetch(sources[1 : OPENING_RUNS_MAX - 1])
    for at, source in enumerate(sources):
        prefetch(sources[at + OPENING_RUNS_MAX - 1 : at + OPENING_RUNS_MAX])
        yield source


class RunPrefetcher:
    """Serves a scan by time, which may stop early. The more remote runs it has opened, the more are opened ahead."""

    def __init__(self, sources: Iterable[Source], *, descending: bool) -> None:
        runs = filter(None, map(find_remote_run, sources))
        self._runs = sorted(runs, key=lambda run: -run.span.end_ms if descending else run.span.first_ms)
        self._opened_count = 0

    def on_reached(self, end_ms: int) -> None:
        """Report that an ascending scan is about to read the events before `end_ms`."""
        while self._opened_count < len(self._runs) and (run := self._runs[self._opened_count]).span.first_ms < end_ms:
            self.on_opening(run)

    def on_opening(self, source: Source) -> None:
        if self._runs and find_remote_run(source) is not None:
            ahead_count = min(2 * self._opened_count, OPENING_RUNS_MAX - 1)
            self._opened_count += 1
            prefetch(self._runs[self._opened_count : self._opened_count + ahead_count])
