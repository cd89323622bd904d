"""The unit of timestamp columns in a run's file.

The store counts milliseconds. Runs store microseconds, because Iceberg has no coarser unit and its Java reader compares
raw row group statistics with microseconds. A run stores milliseconds if it was written before data format 7, or if one
of its timestamps does not fit into 64 bits as microseconds. The file's Parquet schema says which unit it has; manifests
and our own footer always have milliseconds.

`timestamp(us)` and `timestamp(ns)` attributes are exempt: they have their own unit everywhere, including summaries.
Their fields have the metadata FIXED_UNIT, which Parquet keeps in its copy of the Arrow schema.

Data formats 8 to 11 marked some runs as *guarded*, so that the Iceberg exporter of format 7 rejected them. The mark is
only in the Arrow schema: `_ts` has the key of FIXED_UNIT with the value "false", and in a run in milliseconds its time
zone is spelled "+00:00". Readers ignore both.
"""

# pyarrow's type stubs are incomplete, so these checks are off. This module's own signatures are fully typed.
# pyright: reportMissingTypeArgument=false, reportUnknownParameterType=false, reportUnknownArgumentType=false
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false

from __future__ import annotations

from typing import TYPE_CHECKING, Final, Literal

from .parquet_schema import get_parquet_schema

if TYPE_CHECKING:
    import pyarrow as pa
    import pyarrow.parquet as pq

US_PER_MS: Final = 1_000
_FIXED_UNIT_KEY: Final = b"timesplit.fixed_unit"
_GUARDED_ZONE: Final = "+00:00"
FIXED_UNIT: Final[dict[bytes | str, bytes | str]] = {_FIXED_UNIT_KEY: b"true"}


def counts_milliseconds(field: pa.Field) -> bool:
    """Return whether a run's field is a timestamp that the store counts in milliseconds, whatever the file's unit."""
    import pyarrow as pa

    return pa.types.is_timestamp(field.type) and (field.metadata or {}).get(_FIXED_UNIT_KEY) != b"true"


def with_time_unit(schema: pa.Schema, unit: Literal["ms", "us"]) -> pa.Schema:
    import pyarrow as pa

    kind = pa.timestamp(unit, "UTC")
    return pa.schema([field.with_type(kind) if counts_milliseconds(field) else field for field in schema])


def microsecond_columns(metadata: pq.FileMetaData) -> frozenset[str]:
    """Return the columns that the file stores in microseconds, but that the store counts in milliseconds."""
    fields = get_parquet_schema(metadata).to_arrow_schema()
    return frozenset(field.name for field in fields if counts_milliseconds(field) and field.type.unit == "us")  # pyright: ignore[reportAttributeAccessIssue] - it is a timestamp


def in_milliseconds(rows: pa.Table) -> pa.Table:
    """Convert the timestamp columns of rows that were read from a run."""
    import pyarrow as pa

    stored, target = (pa.timestamp("us", "UTC"), pa.timestamp("ms", _GUARDED_ZONE)), pa.timestamp("ms", "UTC")
    for at, field in enumerate(rows.schema):
        if field.type in stored and counts_milliseconds(field):
            # The values are whole milliseconds, so checking for a remainder would only cost time.
            rows = rows.set_column(at, field.with_type(target), rows.column(at).cast(target, safe=False))
    return rows
