"""Flight SQL metadata commands. There is one catalog with one schema, whose tables are the client's readable topics.

The columns of each result are defined by FlightSql.proto.
"""

# pyarrow has incomplete type stubs:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

import pyarrow as pa
from google.protobuf.message import Message

from query.sql.binding.information_schema import BASE_TABLE, CATALOG, SCHEMA, get_table_type, list_columns
from query.sql.binding.result_schema import table_schema
from sharding.api.topics import Topic

from .client_profile import ClientProfile
from .columns import announce_schema, to_flight_field
from .errors import NotOfferedError
from .like import matches
from .protocol import flight_sql_pb2 as pb
from .sql_info import build_sql_info
from .sql_types import build_type_info

TABLE_ALIAS: Final = "TABLE"
"""An alias of `BASE_TABLE` that many clients use in their table type filter."""
REQUIRED_COLUMNS: Final = frozenset(("_ts", "_partition", "_offset"))


def _string_field(name: str, *, nullable: bool = False) -> pa.Field[Any]:
    return pa.field(name, pa.string(), nullable=nullable)


def _required_field(name: str, kind: pa.DataType) -> pa.Field[Any]:
    return pa.field(name, kind, nullable=False)


_LOCATION_FIELDS: Final = (_string_field("catalog_name", nullable=True), _string_field("db_schema_name", nullable=True))
_KEYS: Final = pa.schema([
    *(one.with_name(f"{side}_{one.name}") for side in ("pk", "fk")
      for one in (*_LOCATION_FIELDS, _string_field("table_name"), _string_field("column_name"))),
    _required_field("key_sequence", pa.int32()),
    _string_field("fk_key_name", nullable=True),
    _string_field("pk_key_name", nullable=True),
    _required_field("update_rule", pa.uint8()),
    _required_field("delete_rule", pa.uint8()),
])  # fmt: skip
_PRIMARY_KEYS: Final = pa.schema([
    *_LOCATION_FIELDS,
    _string_field("table_name"),
    _string_field("column_name"),
    _string_field("key_name", nullable=True),
    _KEYS.field("key_sequence"),
])  # fmt: skip
_CATALOGS: Final = pa.schema([_string_field("catalog_name")])
_SCHEMAS: Final = pa.schema([_LOCATION_FIELDS[0], _string_field("db_schema_name")])
_TABLE_TYPES: Final = pa.schema([_string_field("table_type")])
_TABLES: Final = pa.schema([*_LOCATION_FIELDS, _string_field("table_name"), _string_field("table_type")])


def run_metadata_command(
    command: Message, topics: Mapping[str, Topic], version: str, client: ClientProfile
) -> pa.Table:
    """Return the result of a metadata command. `version` is the server's. Raises FlightError or InvalidQueryError."""
    match command:
        case pb.CommandGetSqlInfo():
            return build_sql_info(set(command.info), version)
        case pb.CommandGetXdbcTypeInfo():
            return build_type_info(command.data_type if command.HasField("data_type") else None)
        case pb.CommandGetCatalogs():
            return _make_table(_CATALOGS, [(CATALOG,)])
        case pb.CommandGetDbSchemas():
            return _make_table(_SCHEMAS, [(CATALOG, SCHEMA)] if _matches_schema(command) else [])
        case pb.CommandGetTableTypes():
            types = {BASE_TABLE, *(get_table_type(name, topic) for name, topic in topics.items())}
            return _make_table(_TABLE_TYPES, [(one,) for one in sorted(types)])
        case pb.CommandGetTables():
            return _list_tables(command, topics, client)
        case pb.CommandGetPrimaryKeys():  # A topic has no constraints.
            return _PRIMARY_KEYS.empty_table()
        case pb.CommandGetExportedKeys() | pb.CommandGetImportedKeys() | pb.CommandGetCrossReference():
            return _KEYS.empty_table()
        case _:
            raise NotOfferedError(
                f"The Flight SQL command {type(command).__name__} is not supported. Use an SQL query instead."
            )


def _make_table(schema: pa.Schema, rows: Sequence[Sequence[object]]) -> pa.Table:
    return pa.Table.from_pylist([dict(zip(schema.names, row, strict=True)) for row in rows], schema)


def _list_tables(command: pb.CommandGetTables, topics: Mapping[str, Topic], client: ClientProfile) -> pa.Table:
    types = {BASE_TABLE if one.upper() == TABLE_ALIAS else one.upper() for one in command.table_types}
    if not _matches_schema(command):
        topics = {}
    if types:
        topics = {name: topic for name, topic in topics.items() if get_table_type(name, topic) in types}
    pattern = command.table_name_filter_pattern if command.HasField("table_name_filter_pattern") else "%"
    matching = sorted(name for name in topics if matches(pattern, name))
    tables = _make_table(_TABLES, [(CATALOG, SCHEMA, name, get_table_type(name, topics[name])) for name in matching])
    if not command.include_schema:
        return tables
    schemas = pa.array([announce_schema(_describe_table(one, topics[one]), client) for one in matching], pa.binary())
    return tables.append_column(_required_field("table_schema", pa.binary()), schemas)


def _describe_table(table: str, topic: Topic) -> pa.Schema:
    """Return the schema of a topic's table, with the metadata of each column."""
    location = {"CATALOG_NAME": CATALOG, "SCHEMA_NAME": SCHEMA, "TABLE_NAME": table}
    return pa.schema(
        [
            to_flight_field(field.with_nullable(name not in REQUIRED_COLUMNS), TYPE_NAME=type_name, **location)
            for field, (name, type_name) in zip(table_schema(topic.schema), list_columns(topic), strict=True)
        ]
    )


def _matches_schema(command: pb.CommandGetDbSchemas | pb.CommandGetTables) -> bool:
    """Return whether a command's catalog and schema pattern match the only schema."""
    if command.HasField("catalog") and command.catalog.lower() != CATALOG:
        return False
    return not command.HasField("db_schema_filter_pattern") or matches(command.db_schema_filter_pattern, SCHEMA)
