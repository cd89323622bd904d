"""Selects events by their offsets, and turns them back into the records that were produced. Pure."""

from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

from ..model.events import Record
from ..model.queries import AnyOf, Condition

if TYPE_CHECKING:
    import pyarrow as pa

RECORD_COLUMNS: Final = ("_ts", "_offset", "_key", "_value", "_headers")


def select_offsets(spans: Mapping[int, range]) -> list[Condition | AnyOf]:
    """Return the conditions for a range of offsets in each of one or more partitions."""
    alternatives = [[Condition("_partition", "=", index), *_bound(span)] for index, span in spans.items()]
    if len(alternatives) == 1:
        return [*alternatives[0]]
    # Only the conditions outside of the alternatives let a query skip parts of a run.
    covering = range(min(span.start for span in spans.values()), max(span.stop for span in spans.values()))
    return [*_bound(covering), AnyOf(alternatives)]


def _bound(span: range) -> list[Condition]:
    return [Condition("_offset", ">=", span.start), Condition("_offset", "<", span.stop)]


def to_records(batch: "pa.RecordBatch") -> list[Record]:
    """Convert events with the `RECORD_COLUMNS`."""
    times = batch.column("_ts").to_numpy().astype("int64").tolist()
    others = (batch.column(name).to_pylist() for name in RECORD_COLUMNS[1:])
    return [
        Record(offset, time_ms, key, value, tuple((header["key"], header["value"]) for header in headers))
        for time_ms, offset, key, value, headers in zip(times, *others, strict=True)
    ]
