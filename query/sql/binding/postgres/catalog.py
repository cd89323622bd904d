"""The rows of PostgreSQL's system tables, in which each readable topic is a relation of the schema `public`.

Unlike in PostgreSQL, `information_schema` and `pg_tables` also list the materialized views, because table pickers such
as Grafana's look nowhere else. They omit them for a statement that adds them itself, as Metabase's does.
"""

# pyarrow carries partial types:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from datetime import UTC, datetime
from functools import cached_property
from typing import TYPE_CHECKING, Final
from zoneinfo import available_timezones

from sharding.api.node import NodeApi
from sharding.api.topics import Topic
from sharding.topics.configs import LATEST_LISTED, is_compacted
from store.model.time_zones import load_zone

from ...syntax.expressions import get_string
from ...syntax.syntax_tree import Json, get_text, walk
from ..current_tables import list_current_tables
from ..information_schema import LATEST_SUFFIX, list_change_tables
from ..materialized_listing import list_view_queries
from ..result_schema import table_schema
from ..tables import COLUMNS as BUILT_IN_COLUMNS
from .definitions import ROWS
from .dialect import DATABASE, DEFAULT_SETTINGS, SCHEMA, PostgresDialect
from .system_tables import COLUMNS, MARK, list_constant_rows
from .types import PgType, from_arrow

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
_DEFAULTS: Final[Mapping[str, object]] = {"bool": False, "char": "", "oid": 0, "int2": 0, "int4": 0}
"""The value of a column that a row leaves out, by its type. That of any other type is null."""
_PRECISIONS: Final[Mapping[str, Mapping[str, int]]] = {
    "int4": {"numeric_precision": 32, "numeric_precision_radix": 2, "numeric_scale": 0},
    "int8": {"numeric_precision": 64, "numeric_precision_radix": 2, "numeric_scale": 0},
    "float8": {"numeric_precision": 53, "numeric_precision_radix": 2},
    "text": {"character_octet_length": 1 << 30},
    "timestamp": {"datetime_precision": 6},
    "timestamptz": {"datetime_precision": 6},
}
_CHARACTER_SET: Final = {
    "character_set_name": "UTF8", "character_repertoire": "UCS", "form_of_use": "UTF8",
    "default_collate_catalog": DATABASE,
}  # fmt: skip

Rows = Iterable[Mapping[str, object]]


def open_catalog(node: NodeApi, dialect: PostgresDialect, topics: Mapping[str, Topic], tree: Json) -> Catalog:
    """Return the catalog for a statement whose user may read `topics`."""
    latest = {
        name + LATEST_SUFFIX: one
        for name, one in topics.items()
        if is_compacted(one.configs) and one.configs.get(LATEST_LISTED, "").lower() != "false"
        if not one.is_internal and node.topics.find(name + LATEST_SUFFIX) is None
    }
    views = list_view_queries(node, topics)
    # The order decides the OIDs, which must stay the same in every release.
    tables = {**topics, **latest, **list_current_tables(node, topics), **list_change_tables(node, topics)}
    return Catalog(dialect, tables, views, adds_views=bool(views) and _adds_views(tree))


def _adds_views(tree: Json) -> bool:
    """Return whether a statement has a union with `pg_matviews`, or with the relations of the kind `m`."""
    return any(one.get("setop_type") == "UNION" for one in walk(tree)) and any(
        get_string(one) == "m" or get_text(one, "table_name").lower().endswith("pg_matviews") for one in walk(tree)
    )


class Catalog:
    """The catalog as one statement sees it. `topics` has those that its user may read, by their table names.

    `view_queries` has the materialized views among them, each with its query if the user may see that.
    """

    def __init__(
        self,
        dialect: PostgresDialect,
        topics: Mapping[str, Topic],
        view_queries: Mapping[str, str | None] | None = None,
        *,
        adds_views: bool = False,
    ) -> None:
        self.dialect = dialect
        self.view_queries = view_queries or {}
        self.roles = {dialect.user: FIRST_OID - 2} | {OWNER: _OWNER_OID}
        self._topics = topics
        self._listed = [name for name in topics if not (adds_views and name in self.view_queries)]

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
        sources = self._map_sources()
        rows = [*sources[name]()] if name in sources else list_constant_rows(name)
        return pa.table(
            {
                column: pa.array([row.get(column, _DEFAULTS.get(kind)) for row in rows], _to_arrow(kind))
                for column, kind in COLUMNS[name].items()
            }
        )

    def list_empty_tables(self) -> set[str]:
        """Return the system tables that have no rows, whichever topics there are."""
        return COLUMNS.keys() - self._map_sources().keys() - ROWS.keys()

    def _map_sources(self) -> Mapping[str, Callable[[], Rows]]:
        """A table that has rows for each relation must also be in `listing_scope.LISTING_KEYS`."""
        return {
            "information_schema.character_sets": lambda: [_CHARACTER_SET],
            "information_schema.columns": self._list_columns,
            "information_schema.information_schema_catalog_name": lambda: [{"catalog_name": DATABASE}],
            "information_schema.role_table_grants": self._list_privileges,
            "information_schema.schemata": _list_schemata,
            "information_schema.table_privileges": self._list_privileges,
            "information_schema.tables": lambda: self._list_relations("rmv"),
            "information_schema.views": lambda: self._list_relations("v"),
            "pg_catalog.pg_attribute": self._list_attributes,
            "pg_catalog.pg_class": self._list_classes,
            "pg_catalog.pg_database": _list_databases,
            "pg_catalog.pg_matviews": self._list_materialized_views,
            "pg_catalog.pg_namespace": _list_namespaces,
            "pg_catalog.pg_roles": self._list_roles,
            "pg_catalog.pg_settings": self._list_settings,
            "pg_catalog.pg_stat_all_tables": self._list_statistics,
            "pg_catalog.pg_stat_user_tables": self._list_statistics,
            "pg_catalog.pg_statio_all_tables": self._list_statistics,
            "pg_catalog.pg_statio_user_tables": self._list_statistics,
            "pg_catalog.pg_tables": lambda: self._list_relations("rm"),
            "pg_catalog.pg_timezone_names": _list_time_zones,
            "pg_catalog.pg_user": lambda: ({"usename": name, "usesysid": oid} for name, oid in self.roles.items()),
            "pg_catalog.pg_views": lambda: self._list_relations("v"),
        }

    def _get_kind(self, name: str) -> str:
        """Return `relkind`. The tables `__latest` and `__current` are views."""
        return "m" if name in self.view_queries else "r" if name == self._topics[name].name else "v"

    def _iter_columns(self, names: Iterable[str]) -> Iterator[tuple[str, int, str, PgType]]:
        for name in names:
            for position, field in enumerate(table_schema(self._topics[name].schema), 1):
                yield name, position, field.name, from_arrow(field.type)

    def _list_classes(self) -> Rows:
        for name, topic in self._topics.items():
            column_count = len(BUILT_IN_COLUMNS) + (0 if topic.schema is None else len(topic.schema.attributes))
            yield {
                "oid": self.oids[name], "relname": name, "relnamespace": NAMESPACES[SCHEMA], "relowner": _OWNER_OID,
                "relkind": self._get_kind(name), "relpersistence": "p", "relreplident": "d",
                "relispopulated": True, "reltuples": -1, "relnatts": column_count,
            }  # fmt: skip

    def _list_attributes(self) -> Rows:
        types = {one["oid"]: one for one in list_constant_rows("pg_catalog.pg_type")}
        for table, position, name, kind in self._iter_columns(self._topics):
            yield {
                "attrelid": self.oids[table], "attname": name, "atttypid": kind.oid, "attlen": kind.size,
                "attnum": position, "atttypmod": -1, "attstattarget": -1, "attislocal": True,
                **{f"att{one}": types[kind.oid][f"typ{one}"] for one in ("align", "byval", "collation", "storage")},
            }  # fmt: skip

    def _list_relations(self, kinds: str) -> Rows:
        """List the relations of some kinds, with the columns of all listings of tables and views."""
        for name in self._listed:
            if (kind := self._get_kind(name)) in kinds:
                yield {
                    "table_catalog": DATABASE, "table_schema": SCHEMA, "table_name": name,
                    "table_type": "VIEW" if kind == "v" else "BASE TABLE", "is_insertable_into": "NO", "is_typed": "NO",
                    "is_updatable": "NO", "check_option": "NONE", "schemaname": SCHEMA, "tablename": name,
                    "tableowner": OWNER, "viewname": name, "viewowner": OWNER,
                }  # fmt: skip

    def _list_privileges(self) -> Rows:
        grant = {"grantor": OWNER, "grantee": self.dialect.user, "privilege_type": "SELECT", "is_grantable": "NO"}
        return ({**one, **grant} for one in self._list_relations("rmv"))

    def _list_statistics(self) -> Rows:
        tables = (name for name in self._topics if self._get_kind(name) != "v")
        return ({"relid": self.oids[name], "schemaname": SCHEMA, "relname": name} for name in tables)

    def _list_roles(self) -> Rows:
        for name, oid in self.roles.items():
            yield {"oid": oid, "rolname": name, "rolinherit": True, "rolcanlogin": True, "rolconnlimit": -1}

    def _list_materialized_views(self) -> Rows:
        for name, query in self.view_queries.items():
            yield {
                "schemaname": SCHEMA, "matviewname": name, "matviewowner": OWNER, "ispopulated": True,
                "definition": query,
            }  # fmt: skip

    def _list_columns(self) -> Rows:
        for table, position, name, kind in self._iter_columns(self._listed):
            yield {
                "table_catalog": DATABASE, "table_schema": SCHEMA, "table_name": table, "column_name": name,
                "ordinal_position": position, "is_nullable": "YES", "data_type": kind.sql_name,
                "udt_catalog": DATABASE, "udt_schema": "pg_catalog", "udt_name": kind.name, "is_identity": "NO",
                "is_generated": "NEVER", "is_updatable": "NO", **_PRECISIONS.get(kind.name, {}),
            }  # fmt: skip

    def _list_settings(self) -> Rows:
        for name, value in self.dialect.list_settings().items():
            # A changed value may or may not be from the login, to which RESET returns.
            default = DEFAULT_SETTINGS.get(name)
            yield {
                "name": name,
                "setting": value,
                "boot_val": default,
                "reset_val": value if value == default else None,
            }


def _list_time_zones() -> Rows:
    now = datetime.now(UTC)
    for name in sorted(available_timezones()):
        local = now.astimezone(load_zone(name))
        yield {"name": name, "abbrev": local.tzname(), "utc_offset": local.utcoffset(), "is_dst": bool(local.dst())}


def _list_namespaces() -> Rows:
    return ({"oid": oid, "nspname": name, "nspowner": _OWNER_OID} for name, oid in NAMESPACES.items())


def _list_schemata() -> Rows:
    return ({"catalog_name": DATABASE, "schema_name": name, "schema_owner": OWNER} for name in NAMESPACES)


def _list_databases() -> Rows:
    yield {
        "oid": FIRST_OID - 1, "datname": DATABASE, "datdba": _OWNER_OID, "encoding": _UTF8, "datcollate": "C",
        "datctype": "C", "datallowconn": True, "datconnlimit": -1, "dattablespace": _TABLESPACE_OID,
        "datlocprovider": "c", "datlastsysoid": FIRST_OID - 3,
    }  # fmt: skip


def _to_arrow(kind: str) -> pa.DataType:
    import pyarrow as pa

    if kind.endswith("[]"):
        return pa.list_(_to_arrow(kind.removesuffix("[]")))
    integers = {"oid": pa.uint32(), "int2": pa.int16(), "int4": pa.int32(), "cardinal": pa.int32(), "int8": pa.int64()}
    times = {"timestamptz": pa.timestamp("us", "UTC"), "interval": pa.duration("us")}
    return {**integers, **times, "float4": pa.float32(), "float8": pa.float64(), "bool": pa.bool_()}.get(
        kind, pa.string()
    )
