"""Descriptions of SQL types in ODBC's and JDBC's terms, for CommandGetXdbcTypeInfo and for column metadata."""

# pyarrow has incomplete type stubs:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

from __future__ import annotations

from typing import Any, Final, NamedTuple

import pyarrow as pa

from .protocol import flight_sql_pb2 as pb

METADATA_PREFIX: Final = "ARROW:FLIGHT:SQL:"
UNLIMITED: Final = (1 << 31) - 1
"""The size of a type without a length limit. Tools truncate values to the size, or take 0 for an empty column."""


class SqlType(NamedTuple):
    """An SQL type. `size` counts the digits of a number, and the characters or bytes of other values."""

    name: str
    arrow_type: pa.DataType
    xdbc_type: int
    size: int
    scale: int | None = None
    literal_prefix: str | None = None
    datetime_subcode: int | None = None

    @property
    def is_numeric(self) -> bool:
        return self.literal_prefix is None and self.xdbc_type != pb.XDBC_BIT


TYPES: Final = (
    SqlType("BOOLEAN", pa.bool_(), pb.XDBC_BIT, 1),
    SqlType("TINYINT", pa.int8(), pb.XDBC_TINYINT, 3, 0),
    SqlType("SMALLINT", pa.int16(), pb.XDBC_SMALLINT, 5, 0),
    SqlType("INTEGER", pa.int32(), pb.XDBC_INTEGER, 10, 0),
    SqlType("BIGINT", pa.int64(), pb.XDBC_BIGINT, 19, 0),
    SqlType("DECIMAL", pa.decimal128(38, 0), pb.XDBC_DECIMAL, 38, 38),
    SqlType("FLOAT", pa.float32(), pb.XDBC_REAL, 7),
    SqlType("DOUBLE", pa.float64(), pb.XDBC_DOUBLE, 15),
    SqlType("VARCHAR", pa.string(), pb.XDBC_VARCHAR, UNLIMITED, None, "'"),
    SqlType("BLOB", pa.binary(), pb.XDBC_VARBINARY, UNLIMITED, None, "BLOB '"),
    SqlType("DATE", pa.date32(), pb.XDBC_DATE, 10, None, "DATE '", pb.XDBC_SUBCODE_DATE),
    SqlType("TIME", pa.time64("us"), pb.XDBC_TIME, 15, 6, "TIME '", pb.XDBC_SUBCODE_TIME),
    SqlType("TIMESTAMP", pa.timestamp("us"), pb.XDBC_TIMESTAMP, 26, 6, "TIMESTAMP '", pb.XDBC_SUBCODE_TIMESTAMP),
    SqlType("TIMESTAMP_NS", pa.timestamp("ns"), pb.XDBC_TIMESTAMP, 29, 9, "TIMESTAMP_NS '", pb.XDBC_SUBCODE_TIMESTAMP),
    SqlType(
        "TIMESTAMP WITH TIME ZONE",
        pa.timestamp("us", "UTC"),
        pb.XDBC_TIMESTAMP,
        32,
        6,
        "TIMESTAMPTZ '",
        pb.XDBC_SUBCODE_TIMESTAMP_WITH_TIMEZONE,
    ),
)
_BY_ARROW_TYPE: Final = {one.arrow_type: one for one in TYPES}
TYPE_INFO_SCHEMA: Final = pa.schema([
    pa.field("type_name", pa.string(), nullable=False),
    pa.field("data_type", pa.int32(), nullable=False),
    pa.field("column_size", pa.int32()),
    pa.field("literal_prefix", pa.string()),
    pa.field("literal_suffix", pa.string()),
    pa.field("create_params", pa.list_(pa.field("item", pa.string(), nullable=False))),
    pa.field("nullable", pa.int32(), nullable=False),
    pa.field("case_sensitive", pa.bool_(), nullable=False),
    pa.field("searchable", pa.int32(), nullable=False),
    pa.field("unsigned_attribute", pa.bool_()),
    pa.field("fixed_prec_scale", pa.bool_(), nullable=False),
    pa.field("auto_increment", pa.bool_()),
    pa.field("local_type_name", pa.string()),
    pa.field("minimum_scale", pa.int32()),
    pa.field("maximum_scale", pa.int32()),
    pa.field("sql_data_type", pa.int32(), nullable=False),
    pa.field("datetime_subcode", pa.int32()),
    pa.field("num_prec_radix", pa.int32()),
    pa.field("interval_precision", pa.int32()),
])  # fmt: skip


def build_type_info(xdbc_type: int | None) -> pa.Table:
    """Return the SQL types with this `XdbcDataType`, or all of them if it is None."""
    ordered = sorted(TYPES, key=lambda one: (one.xdbc_type, one.name))
    return pa.Table.from_pylist(
        [_describe_type(one) for one in ordered if xdbc_type in {None, one.xdbc_type}], TYPE_INFO_SCHEMA
    )


def _describe_type(kind: SqlType) -> dict[str, object]:
    is_text, is_decimal = kind.xdbc_type == pb.XDBC_VARCHAR, kind.xdbc_type == pb.XDBC_DECIMAL
    row: dict[str, object] = {
        "type_name": kind.name,
        "data_type": kind.xdbc_type,
        "column_size": kind.size,
        "literal_prefix": kind.literal_prefix,
        "literal_suffix": kind.literal_prefix and "'",
        "create_params": ["precision", "scale"] if is_decimal else None,
        "nullable": pb.NULLABILITY_NULLABLE,
        "case_sensitive": is_text,
        "searchable": pb.SEARCHABLE_FULL if is_text else pb.SEARCHABLE_BASIC,
        "fixed_prec_scale": False,
        "minimum_scale": 0 if is_decimal else kind.scale,
        "maximum_scale": kind.scale,
        "sql_data_type": kind.xdbc_type if kind.datetime_subcode is None else pb.XDBC_DATETIME,
        "datetime_subcode": kind.datetime_subcode,
    }
    if kind.is_numeric:
        row |= {"unsigned_attribute": False, "auto_increment": False, "num_prec_radix": 10}
    return row


def describe_column(kind: pa.DataType, **more: str) -> dict[Any, Any]:
    """Return the Flight SQL metadata of a column. `more` has further entries, named without the prefix."""
    entries = {"IS_AUTO_INCREMENT": "0", "IS_READ_ONLY": "1", "IS_SEARCHABLE": "1"}
    entries["IS_CASE_SENSITIVE"] = "1" if pa.types.is_string(kind) else "0"
    if pa.types.is_timestamp(kind):
        kind = pa.timestamp("us", "UTC") if kind.tz else pa.timestamp("ns" if kind.unit == "ns" else "us")
    if (known := _BY_ARROW_TYPE.get(kind)) is not None:
        entries |= {"TYPE_NAME": known.name, "PRECISION": str(known.size)}
        if known.scale is not None:
            entries["SCALE"] = str(known.scale)
    return {METADATA_PREFIX + name: value for name, value in (entries | more).items()}
