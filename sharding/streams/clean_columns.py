"""Proves from manifests and Parquet statistics that sealed records give no warning about a column.

A warning needs a null, a timestamp in another unit, or a record of several lines. If the runs with the newest records
have none of these, and the live index has counted no fault in the others, a sample cannot find anything.
"""

from collections.abc import Collection, Sequence
from typing import Final

from store.decoding.faults import is_plausible
from store.model.fields import TIMESTAMPS
from store.model.schema import Schema
from store.runs.reader import RunFile

from .runs.historic_splits import LostSplit, TopicHistory

# The footers of more runs cost as much as a sample.
RUNS_MAX: Final = 32


def select_runs(history: TopicHistory, schema: Schema, first_offsets: Sequence[int]) -> list[RunFile] | None:
    """Return the runs that have all sealed records from these offsets on, or None if they cannot prove anything."""
    has_expired = any(first < end for first, end in zip(first_offsets, history.origin[0].cut, strict=False))
    if has_expired or not history.is_whole or schema.reads_lines:
        return None
    runs: list[RunFile] = []
    for split in reversed(history.splits):
        if split.manifest.is_below(first_offsets):
            continue
        if isinstance(split, LostSplit) or split.manifest.column_definitions != schema.column_definitions:
            return None
        runs += [run for run in split.opened.runs if run.count]
        if len(runs) > RUNS_MAX:
            return None
    return runs


def check_columns(runs: Sequence[RunFile], schema: Schema, names: Collection[str]) -> dict[str, bool]:
    """Return whether each column is known to have no fault. This reads local footers. Raises DamagedRunError."""
    return {name: all(_is_clean(run, schema, name) for run in runs) for name in names}


def _is_clean(run: RunFile, schema: Schema, name: str) -> bool:
    if (kind := schema.attributes[name]).is_text:
        return run.is_local and not run.has_nulls([name])
    if not run.is_full(name):
        return False
    if kind not in TIMESTAMPS:
        return True
    known = run.description.summary.attributes[name]
    return is_plausible(int(known.min or 0), int(known.max or 0), schema.field(name).cell_unit.per_second)
