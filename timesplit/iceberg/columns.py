"""Mapping of a run's Parquet columns to an Iceberg schema, and of its footer to a data file entry.

Readers find a column by its field id, or in a file without ids by the table's name mapping. Stored names are kept,
except for `_partition`, which Iceberg reserves. It becomes `kafka_partition`, and an attribute of that name gets a
trailing underscore.

Manifests have bounds only for time, tick, partition and offset. The bound of an attribute is some record's value, and
would outlive that record's erasure.
"""

# pyarrow's stubs are generic without defaults and leave much unknown; our own signatures are fully typed.
# pyright: reportMissingTypeArgument=false, reportUnknownMemberType=false, reportUnknownArgumentType=false
# pyright: reportUnknownVariableType=false

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Final, cast

import pyarrow as pa
import pyarrow.parquet as pq
from pyiceberg.manifest import DataFile, DataFileContent, FileFormat
from pyiceberg.schema import Schema
from pyiceberg.table.name_mapping import NameMapping, create_mapping_from_schema
from pyiceberg.typedef import Record
from pyiceberg.types import (
    BinaryType,
    BooleanType,
    DoubleType,
    IcebergType,
    IntegerType,
    ListType,
    LongType,
    NestedField,
    PrimitiveType,
    StringType,
    StructType,
    TimestamptzType,
)

from store.runs.format import KEY_COLUMNS, record_schema
from store.runs.parquet_ids import attach_ids, read_ids
from store.runs.timestamp_units import US_PER_MS, microsecond_columns, with_time_unit

from .errors import IcebergError
from .hidden_rows import NOTHING_HIDDEN, OFFSET, PARTITION, HiddenRows
from .progress import TICK, TIME, Positions
from .run_files import RunFile, open_parquet

RENAMED: Final = {"_partition": "kafka_partition"}
BOUNDED_COLUMNS: Final = frozenset((*KEY_COLUMNS, TICK))
READER_PROPERTIES: Final[Mapping[str, str]] = {"read.parquet.vectorization.enabled": "false"}
"""Before Iceberg 1.10, Spark's vectorized reader rejects DELTA_BINARY_PACKED, the encoding of times and longs."""


@dataclass(frozen=True)
class Run:
    """A run of the node, as its footer describes it. `hidden_count` of its rows are not exported.

    `table_ids` are the field ids for its data file, by path, if they may differ from its own.
    """

    path: RunFile
    footer: pq.FileMetaData
    hidden_count: int = 0
    table_ids: Mapping[str, int] | None = None

    @cached_property
    def field_ids(self) -> Mapping[str, int]:
        return read_ids(self.footer.schema.to_arrow_schema())

    @property
    def has_other_ids(self) -> bool:
        """Whether readers of the table would mistake the run's columns."""
        return bool(self.field_ids) and self.table_ids not in (None, self.field_ids)

    @property
    def columns(self) -> Mapping[str, pa.DataType]:
        return list_columns(self.exported_schema)

    @cached_property
    def exported_schema(self) -> pa.Schema:
        """The schema of the run's data file."""
        return attach_ids(_convert_times(self.footer.schema.to_arrow_schema()), self.table_ids or {})

    @cached_property
    def positions(self) -> Positions:
        """The run's range of event times, or of tick numbers for a late run. The run must not be empty."""
        names = [self.footer.schema.column(index).path for index in range(self.footer.num_columns)]
        column = TICK if TICK in names else TIME
        scale = US_PER_MS if column in microsecond_columns(self.footer) else 1
        first, last = _read_bounds(self.footer, names.index(column))
        return Positions(column, first // scale, last // scale)


@dataclass(frozen=True, slots=True)
class StoredFile:
    """A data file of a table. It is not empty, and stores timestamps in microseconds."""

    location: str
    size_bytes: int
    footer: pq.FileMetaData


def list_columns(schema: pa.Schema) -> dict[str, pa.DataType]:
    """Return the types of a run's exported columns, with timestamps in milliseconds regardless of the file's unit."""
    return {field.name: field.type for field in with_time_unit(_convert_times(schema), "ms")}


def _convert_times(schema: pa.Schema) -> pa.Schema:
    # Version 2 of Iceberg has no nanoseconds, so they become integers.
    stored = with_time_unit(schema, "us")
    return pa.schema([one.with_type(pa.int64()) if one.type == pa.timestamp("ns") else one for one in stored])


def to_location(path: Path) -> str:
    """Return a path's `file://` location. It is not percent-encoded, because readers use the path verbatim."""
    return f"file://{path}"


def read_run(path: RunFile, hidden: HiddenRows = NOTHING_HIDDEN) -> Run:
    """Read a run's footer and count its hidden rows. Blocks. Raises: IcebergError."""
    try:
        with open_parquet(path) as file:
            return Run(path, file.metadata, _count_hidden(file, hidden))
    except FileNotFoundError as error:
        raise make_missing_run_error(path) from error
    except (OSError, pa.ArrowException) as error:
        raise IcebergError(f"Cannot open {path}: {error}") from error


def _count_hidden(file: pq.ParquetFile, hidden: HiddenRows) -> int:
    footer = file.metadata
    names = [footer.schema.column(index).path for index in range(footer.num_columns)]
    if not footer.num_rows or _read_bounds(footer, names.index(OFFSET))[0] >= hidden.end_offset:
        return 0
    groups = (file.read_row_group(group, [PARTITION, OFFSET]) for group in range(footer.num_row_groups))
    return sum(int(hidden.mask(rows).sum()) for rows in groups)


def make_missing_run_error(path: RunFile) -> IcebergError:
    if not isinstance(path, Path):
        return IcebergError(f"The node replaced the run {path} during the export. Try again.")
    return IcebergError(
        f"{path} does not exist. --data must be the data directory of the contacted node. That node may not have the"
        " run yet, or the run may be stored on other nodes. The export needs a node that `timesplit splits` lists among"
        " the holders of every split."
    )


def stored_columns(runs: Iterable[Run]) -> dict[str, pa.DataType]:
    """Return the union of the runs' columns and those of late runs. Raises IcebergError if types conflict.

    Runs can differ because a stream may have gained attributes since its first run.
    """
    found: dict[str, pa.DataType] = {field.name: field.type for field in record_schema(is_late=True)}
    for run in runs:
        for name, kind in run.columns.items():
            if found.setdefault(name, kind) != kind:
                raise IcebergError(
                    f"Column {name} has type {kind} in {run.path}, but {found[name]} in other runs. Export again when"
                    " `timesplit splits` shows no split as `to be rewritten`."
                )
    return found


def make_fields(
    stored: Mapping[str, pa.DataType], ids: Mapping[str, int], others: Iterable[NestedField] = ()
) -> list[NestedField]:
    """Return a field for each stored column, with a name that none of the `others` has. `ids` are by path."""
    taken = {field.name.lower() for field in others}
    found: list[NestedField] = []
    for column, kind in stored.items():
        name = RENAMED.get(column, column)
        while name.lower() in taken:
            name += "_"
        taken.add(name.lower())
        found.append(NestedField(ids[column], name, _to_iceberg_type(kind, column, ids), required=False))
    return found


def get_field_ids(mapping: NameMapping | None) -> dict[str, int]:
    """Return the field id of each stored column in a name mapping."""
    fields = [] if mapping is None else mapping.root
    return {name: field.field_id for field in fields for name in field.names if field.field_id is not None}


def format_name_mapping(schema: Schema, ids: Mapping[str, int]) -> str:
    """Serialize a table's name mapping as the JSON of its table property."""
    names: dict[int | None, list[str]] = {}
    for name, field_id in ids.items():
        names.setdefault(field_id, []).append(name)
    fields = create_mapping_from_schema(schema).root
    return NameMapping(
        [field.model_copy(update={"names": names.get(field.field_id, field.names)}) for field in fields]
    ).model_dump_json()


def to_data_file(file: StoredFile, ids: Mapping[str, int]) -> DataFile:
    """Build a file's manifest entry, with the null counts and bounds that let readers skip files."""
    stored = file.footer.schema.to_arrow_schema()
    ids = read_ids(stored) or ids
    nulls: dict[int, int] = {}
    lower: dict[int, bytes] = {}
    upper: dict[int, bytes] = {}
    groups = [file.footer.row_group(group) for group in range(file.footer.num_row_groups)]
    for index in range(file.footer.num_columns):
        # The path of a nested column matches no stored column, so nested columns are skipped.
        column = file.footer.schema.column(index)
        found = [one for group in groups if (one := group.column(index).statistics) is not None]
        null_counts = [one.null_count for one in found if one.null_count is not None]
        if (field_id := ids.get(column.path)) is None or len(null_counts) < len(groups):
            continue
        nulls[field_id] = sum(null_counts)
        if column.path in BOUNDED_COLUMNS:
            size = 4 if column.physical_type == "INT32" else 8
            lower[field_id], upper[field_id] = (
                bound.to_bytes(size, "little", signed=True) for bound in _read_bounds(file.footer, index)
            )
    return DataFile.from_args(
        content=DataFileContent.DATA,
        file_path=file.location,
        file_format=FileFormat.PARQUET,
        partition=Record(),
        record_count=file.footer.num_rows,
        file_size_in_bytes=file.size_bytes,
        value_counts=dict.fromkeys(nulls, file.footer.num_rows),
        null_value_counts=nulls,
        lower_bounds=lower,
        upper_bounds=upper,
        split_offsets=[_get_chunk_offset(group.column(0)) for group in groups],
        spec_id=0,
    )


def _read_bounds(footer: pq.FileMetaData, index: int) -> tuple[int, int]:
    """Return the minimum and maximum of one of the `BOUNDED_COLUMNS`, which have no nulls."""
    found = [
        cast("pq.Statistics", footer.row_group(one).column(index).statistics) for one in range(footer.num_row_groups)
    ]
    return min(cast("int", one.min_raw) for one in found), max(cast("int", one.max_raw) for one in found)


def _get_chunk_offset(chunk: pq.ColumnChunkMetaData) -> int:
    """Return the file offset at which a column chunk begins."""
    if chunk.has_dictionary_page and chunk.dictionary_page_offset is not None:
        return min(chunk.dictionary_page_offset, chunk.data_page_offset)
    return chunk.data_page_offset


def _to_iceberg_type(kind: pa.DataType, path: str, ids: Mapping[str, int]) -> IcebergType:
    if isinstance(kind, pa.ListType):
        element = _to_iceberg_type(kind.value_type, f"{path}.element", ids)
        return ListType(element_id=ids[f"{path}.element"], element=element, element_required=False)
    if isinstance(kind, pa.StructType):
        fields = {f"{path}.{one.name}": one for one in kind}
        return StructType(
            *(
                NestedField(ids[at], one.name, _to_iceberg_type(one.type, at, ids), required=False)
                for at, one in fields.items()
            )
        )
    return PRIMITIVES[kind]


# All primitive types that occur in runs (`store.runs.format`). Iceberg has no integer type below 32 bits.
PRIMITIVES: Final[Mapping[pa.DataType, PrimitiveType]] = {
    pa.int16(): IntegerType(),
    pa.int32(): IntegerType(),
    pa.int64(): LongType(),
    pa.float64(): DoubleType(),
    pa.bool_(): BooleanType(),
    pa.string(): StringType(),
    pa.binary(): BinaryType(),
    pa.timestamp("ms", "UTC"): TimestamptzType(),
    pa.timestamp("us", "UTC"): TimestamptzType(),
}
