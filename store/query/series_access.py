"""Decides which sources of a query are read from their series copy (`store.runs.series_reader`)."""

from collections.abc import Iterator, Sequence

from ..index.filtered_source import FilteredSource
from ..model.events import TimeRange
from ..model.sources import Source
from ..runs.predicate_pushdown import Conditions
from ..runs.reader import RunFile
from ..runs.schema_evolution import EvolvedRun, StoredRun
from ..runs.series_reader import SectionPlan, SeriesReader


def find_series(source: Source, names: Sequence[str], conditions: Conditions) -> SeriesReader | None:
    """Return the series copy that may serve these columns and conditions, without reading it. It hides no events."""
    stored = source.unfiltered if isinstance(source, FilteredSource) else source
    if isinstance(stored, EvolvedRun) and not any(name in stored.decoded_names for name in (*names, *conditions.names)):
        stored = stored.file
    series = stored.series if isinstance(stored, RunFile) else None
    return series if series is not None and series.list_lookups(conditions) else None


def reads_series(source: Source, span: TimeRange, names: Sequence[str], conditions: Conditions) -> bool:
    """Return whether the copy replaces most of the row groups that a scan would read. Raises DamagedRunError."""
    series = find_series(source, names, conditions)
    sections = () if series is None else series.plan(span, [*{*names, *conditions.names}], conditions)
    return sum(-len(one.groups) if one.series is None else len(one.groups) for one in sections) > 0


def plan_sections(
    run: StoredRun, span: TimeRange, names: Sequence[str] | None, conditions: Conditions, *, descending: bool = False
) -> Iterator[SectionPlan]:
    """Yield the series to read, or else the row groups in `span`. A run without a usable copy is one section."""
    if names is None or (series := find_series(run, names, conditions)) is None:
        yield SectionPlan(run.groups_in(span), None)
        return
    for one in series.plan(span, [*{*names, *conditions.names}], conditions, descending=descending):
        inside = run.groups_in(span) if one.series is None else one.groups
        yield SectionPlan(range(max(inside.start, one.groups.start), min(inside.stop, one.groups.stop)), one.series)
