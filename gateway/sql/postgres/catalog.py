"""The rows of PostgreSQL's system tables, in which each readable topic is a relation of the schema `public`.

Unlike in PostgreSQL, `information_schema` and `pg_tables` also list the materialized views, because table pickers such
as Grafana's look nowhere else.
"""

# pyarrow carries partial types:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from functools import cached_property
from typing import TYPE_CHECKING, Final

from sharding.api.topics import Topic

from ..result_schema import table_schema
from .dialect import DATABASE, SCHEMA, PostgresDialect
from .system_tables import COLUMNS, MARK
from .types import TYPES, PgType, from_arrow

if TYPE_CHECKING:
    import pyarrow as pa

OWNER: Final = "timesplit"
NAMESPACES: Final = {"pg_catalog": 11, SCHEMA: 2200, "information_schema": 13_000}
FIRST_OID: Final = 16_384
"""Clients take a lower OID for that of a system object."""
OID_COUNT: Final = (1 << 31) - FIRST_OID
"""Some clients read an OID as a signed integer."""
_OWNER_OID: Final = 10
_TABLESPACE_OID: Final = 1663
_UTF8: Final = 6
_DEFAULTS: Final[Mapping[str, object]] = {"bool": False, "char": "", "oid": 0, "int2": 0, "int4": 0, "int8": 0}
"""The value of a column that a row leaves out, by its type. That of any other type is null."""

Rows = Iterator[Mapping[str, object]]


class Catalog:
    """The catalog as one statement sees it. `topics` has only those that its user may read.

    `view_queries` has the materialized views among them, each with its query if the user may see that.
    """

    def __init__(
        self,
        dialect: PostgresDialect,
        topics: Mapping[str, Topic],
        view_queries: Mapping[str, str | None] | None = None,
    ) -> None:
        self.dialect = dialect
        self.view_queries = view_queries or {}
        self._topics = topics

    @cached_property
    def oids(self) -> dict[str, int]:
        """The OID of each topic. It comes from the topic's id, so it is the same on all nodes and after a restart."""
        names: dict[int, str] = {}
        for name, topic in self._topics.items():
            number = topic.topic_id.int % OID_COUNT
            while number in names:
                number = (number + 1) % OID_COUNT
            names[number] = name
        return {name: FIRST_OID + number for number, name in names.items()}

    def build_table(self, marked_name: str) -> pa.Table:
        """Build a table that `find_system_table` has named. Blocks."""
        import pyarrow as pa

        name = marked_name.removeprefix(MARK)
        sources: Mapping[str, Callable[[], Rows]] = {
            "information_schema.columns": self._list_columns,
            "information_schema.schemata": _list_schemata,
            "information_schema.tables": self._list_tables,
            "pg_catalog.pg_attribute": self._list_attributes,
            "pg_catalog.pg_class": self._list_classes,
            "pg_catalog.pg_database": _list_databases,
            "pg_catalog.pg_matviews": self._list_materialized_views,
            "pg_catalog.pg_namespace": _list_namespaces,
            "pg_catalog.pg_settings": self._list_settings,
            "pg_catalog.pg_tables": self._list_pg_tables,
            "pg_catalog.pg_tablespace": lambda: iter([{"oid": _TABLESPACE_OID, "spcname": "pg_default"}]),
            "pg_catalog.pg_type": _list_types,
        }
        rows = [*sources[name]()] if name in sources else []
        return pa.table(
            {
                column: pa.array([row.get(column, _DEFAULTS.get(kind)) for row in rows], _to_arrow(kind))
                for column, kind in COLUMNS[name].items()
            }
        )

    def _iter_columns(self) -> Iterator[tuple[str, int, str, PgType]]:
        for name, topic in self._topics.items():
            for position, field in enumerate(table_schema(topic.schema), 1):
                yield name, position, field.name, from_arrow(field.type)

    def _list_classes(self) -> Rows:
        for name, topic in self._topics.items():
            yield {
                "oid": self.oids[name], "relname": name, "relnamespace": NAMESPACES[SCHEMA], "relowner": _OWNER_OID,
                "relkind": "m" if name in self.view_queries else "r", "relpersistence": "p", "relreplident": "d",
                "relispopulated": True, "reltuples": -1, "relnatts": len(table_schema(topic.schema)),
            }  # fmt: skip

    def _list_attributes(self) -> Rows:
        for table, position, name, kind in self._iter_columns():
            yield {
                "attrelid": self.oids[table], "attname": name, "atttypid": kind.oid, "attlen": kind.size,
                "attnum": position, "atttypmod": -1, "attstattarget": -1, "attislocal": True,
                "attstorage": "p" if kind.size > 0 else "x",
            }  # fmt: skip

    def _list_tables(self) -> Rows:
        for name in self._topics:
            yield {
                "table_catalog": DATABASE, "table_schema": SCHEMA, "table_name": name, "table_type": "BASE TABLE",
                "is_insertable_into": "NO", "is_typed": "NO",
            }  # fmt: skip

    def _list_pg_tables(self) -> Rows:
        return ({"schemaname": SCHEMA, "tablename": name, "tableowner": OWNER} for name in self._topics)

    def _list_materialized_views(self) -> Rows:
        for name, query in self.view_queries.items():
            yield {
                "schemaname": SCHEMA, "matviewname": name, "matviewowner": OWNER, "ispopulated": True,
                "definition": query,
            }  # fmt: skip

    def _list_columns(self) -> Rows:
        for table, position, name, kind in self._iter_columns():
            yield {
                "table_catalog": DATABASE, "table_schema": SCHEMA, "table_name": table, "column_name": name,
                "ordinal_position": position, "is_nullable": "YES", "data_type": kind.sql_name,
                "udt_catalog": DATABASE, "udt_schema": "pg_catalog", "udt_name": kind.name, "is_identity": "NO",
                "is_generated": "NEVER", "is_updatable": "NO",
            }  # fmt: skip

    def _list_settings(self) -> Rows:
        return ({"name": name, "setting": value} for name, value in self.dialect.list_settings().items())


def _list_types() -> Rows:
    for kind in TYPES:
        yield {
            "oid": kind.oid, "typname": kind.name, "typnamespace": NAMESPACES["pg_catalog"], "typowner": _OWNER_OID,
            "typlen": kind.size, "typtype": "b", "typcategory": kind.category, "typisdefined": True, "typdelim": ",",
            "typelem": kind.element.oid if kind.element else 0, "typarray": kind.array_oid, "typtypmod": -1,
            "typinput": "array_in" if kind.element else f"{kind.name}in", "typstorage": "p" if kind.size > 0 else "x",
        }  # fmt: skip


def _list_namespaces() -> Rows:
    return ({"oid": oid, "nspname": name, "nspowner": _OWNER_OID} for name, oid in NAMESPACES.items())


def _list_schemata() -> Rows:
    return ({"catalog_name": DATABASE, "schema_name": name, "schema_owner": OWNER} for name in NAMESPACES)


def _list_databases() -> Rows:
    yield {
        "oid": FIRST_OID - 1, "datname": DATABASE, "datdba": _OWNER_OID, "encoding": _UTF8, "datcollate": "C",
        "datctype": "C", "datallowconn": True, "datconnlimit": -1, "dattablespace": _TABLESPACE_OID,
    }  # fmt: skip


def _to_arrow(kind: str) -> pa.DataType:
    import pyarrow as pa

    if kind.endswith("[]"):
        return pa.list_(_to_arrow(kind.removesuffix("[]")))
    integers = {"oid": pa.uint32(), "int2": pa.int16(), "int4": pa.int32(), "cardinal": pa.int32(), "int8": pa.int64()}
    return {**integers, "float4": pa.float32(), "bool": pa.bool_()}.get(kind, pa.string())
