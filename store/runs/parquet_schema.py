"""Access to the schema of a Parquet footer without a reference cycle.

pyarrow's `FileMetaData.schema` keeps its result, which refers back to the metadata. Only a full garbage collection
would then free the footer, and the collector does not see its size.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    import pyarrow.parquet as pq


def get_parquet_schema(metadata: pq.FileMetaData) -> pq.ParquetSchema:
    import pyarrow.parquet as pq

    return pq.ParquetSchema(metadata)


def index_columns(metadata: pq.FileMetaData) -> dict[str, int]:
    """Return the position of each leaf column by its path."""
    schema = get_parquet_schema(metadata)
    return {schema.column(at).path: at for at in range(metadata.num_columns)}
