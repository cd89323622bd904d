"""Finds the columns of a split that a decoder without conversion has left incomplete (docs/decisions/0180).

Such a decoder made a value such as "12.5" null in a double, and counted it as mistyped, like a marker or a narrow
number. So neither the cells nor the counts of a column with mistyped values can be used. The manifest alone decides,
so that all nodes agree without reading a run, which may be in the object store.
"""

from typing import Final

from ..decoding.faults import Fault, split_key
from ..model.fields import AttributeType
from ..model.schema import Schema
from ..model.summaries import EMPTY_ATTRIBUTE
from .manifest import RunDescription, SplitManifest
from .stored_faults import list_outdated_counts

FIRST_CONVERTING_DECODER: Final = 3


def find_stale_columns(manifest: SplitManifest) -> set[str]:
    """Return the columns that must be decoded again. Raises DamagedRunError."""
    runs = [run for run in manifest.runs if run.row_count and run.mistyped != {}]
    if manifest.reader >= FIRST_CONVERTING_DECODER:
        # A merge by release 0.5 keeps the cells and their decoder's version, but may count the faults by its own rules.
        runs = [run for run in runs if run.mistyped and list_outdated_counts(run.mistyped)]
    if not runs or (schema := manifest.schema) is None:
        return set()
    suspects = {name for run in runs for name in _list_suspects(run, schema)} - schema.computed.keys()
    stale = {name for name, kind in schema.attributes.items() if name in suspects and kind is not AttributeType.JSON}
    keys = {schema.key_of(name) for name in stale}
    return stale | {name for name, computed in schema.computed.items() if not keys.isdisjoint(computed.parts)}


def _list_suspects(run: RunDescription, schema: Schema) -> list[str]:
    """Return the columns in which a run has or may have mistyped values."""
    if run.mistyped is not None:
        return [name for fault, name in map(split_key, run.mistyped) if fault is Fault.MISTYPED]
    # Without counts, any null is suspect. Text has no summary that could rule one out.
    summaries = run.summary.attributes
    return [name for name in schema.attributes if summaries.get(name, EMPTY_ATTRIBUTE).count < run.row_count]
