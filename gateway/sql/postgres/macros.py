"""PostgreSQL's functions that clients call, as DuckDB macros.

A statement's connection gets only the macros that the statement names. They are temporary, so they hide DuckDB's
functions of the same names, no other statement sees them, and they may contain the user's name and readable topics.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Final

from ..process import SqlConnection
from ..quoting import quote_literal, quote_name
from ..syntax_tree import Json, get_bare_name, get_text, walk
from .catalog import NAMESPACES, OWNER, Catalog
from .dialect import DATABASE, SCHEMA, SERVER_VERSION
from .system_tables import COLUMNS
from .types import TYPES

_NO_TEXT: Final = "NULL::VARCHAR"
_KEYWORDS: Final = "SELECT keyword_name FROM duckdb_keywords() WHERE keyword_category <> 'unreserved'"
_IDENTIFIERS: Final = """regexp_extract_all(x, '"(?:[^"]|"")*"|[^."\\s]+')"""
_UNQUOTED: Final = """CASE WHEN p[1] = '"' THEN replace(p[2:-2], '""', '"') ELSE lower(p) END"""
_PARTS: Final = f"list_transform({_IDENTIFIERS}, lambda p: {_UNQUOTED})"
_TYPE_NAMES: Final = {one.oid: one.sql_name for one in TYPES}
_TYPE_OIDS: Final = {
    name: one.oid
    for one in TYPES
    for name in (one.name, one.sql_name, f"{one.element.name}[]" if one.element else one.name)
}
_SYSTEM_OIDS: Final = {name: oid for oid, name in enumerate(COLUMNS, 12_000)}


def _look_up(values: Mapping[str, object] | Mapping[int, str], key: str) -> str:
    """Return an expression for the text that belongs to a key, or null."""
    keys, texts = (", ".join(quote_literal(str(one)) for one in part) for part in (values.keys(), values.values()))
    return f"[{texts}][list_position([{keys}], ({key})::VARCHAR)]"


def _find_oid(oids: Mapping[str, int], name: str) -> str:
    return f"coalesce(try_cast(x::VARCHAR AS UINTEGER), {_look_up(oids, name)}::UINTEGER)"


def _require(found: str, noun: str) -> str:
    return f"""CASE WHEN x IS NOT NULL THEN coalesce({found}, error('{noun} "' || x || '" does not exist')) END"""


def _find_relation(catalog: Catalog) -> str:
    oids = {f"{SCHEMA}.{name}": oid for name, oid in catalog.oids.items()} | catalog.oids | _SYSTEM_OIDS
    oids |= {name.removeprefix("pg_catalog."): oid for name, oid in _SYSTEM_OIDS.items()}
    return _find_oid(oids, """replace(x::VARCHAR, '"', '')""")


def _name_relation(catalog: Catalog) -> str:
    names = {oid: name.removeprefix("pg_catalog.") for name, oid in _SYSTEM_OIDS.items()}
    return _name_oid(names | {oid: name for name, oid in catalog.oids.items()})


def _name_oid(names: Mapping[int, str]) -> str:
    return f"(x) AS CASE WHEN x = 0 THEN '-' ELSE coalesce({_look_up(names, 'x')}, x::VARCHAR) END"


def _find_view_query(catalog: Catalog) -> str:
    queries = {catalog.oids[name]: query for name, query in catalog.view_queries.items() if query is not None}
    return f"(x, pretty := NULL) AS {_look_up(queries, _find_relation(catalog))}::VARCHAR"


def _find_setting(catalog: Catalog) -> str:
    return _look_up({name.lower(): one for name, one in catalog.dialect.list_settings().items()}, "lower(x)")


def _read_setting(catalog: Catalog) -> str:
    found = _find_setting(catalog)
    required = _require(found, "configuration parameter")
    return f"(x) AS {required}, (x, missing_ok) AS CASE WHEN missing_ok THEN {found} ELSE {required} END"


def _confirm_setting(catalog: Catalog) -> str:
    rejection = "error('set_config() cannot change a setting. Use SET.')"
    return f"(x, wanted, is_local) AS CASE WHEN {_find_setting(catalog)} = wanted THEN wanted ELSE {rejection} END"


def _name_user(catalog: Catalog) -> str:
    return f"() AS {quote_literal(catalog.dialect.user)}"


_FIND_TYPE: Final = _find_oid(_TYPE_OIDS, "replace(lower(x::VARCHAR), 'pg_catalog.', '')")
MACROS: Final[Mapping[str, str | Callable[[Catalog], str]]] = {
    **dict.fromkeys(("current_user", "current_role", "session_user", "user"), _name_user),
    **dict.fromkeys(("current_database", "current_catalog"), f"() AS '{DATABASE}'"),
    "current_schema": f"() AS '{SCHEMA}'",
    "current_schemas": f"(x) AS CASE WHEN x THEN ['pg_catalog', '{SCHEMA}'] ELSE ['{SCHEMA}'] END",
    "version": f"() AS 'PostgreSQL {SERVER_VERSION} (Timesplit)'",
    "pg_backend_pid": lambda catalog: f"() AS {catalog.dialect.process_id}",
    "postgres_current_setting": _read_setting,
    "set_config": _confirm_setting,
    "postgres_regclass": lambda catalog: f"(x) AS {_require(_find_relation(catalog), 'relation')}",
    "postgres_regclass_name": _name_relation,
    "postgres_regtype": f"(x) AS {_require(_FIND_TYPE, 'type')}",
    "postgres_regtype_name": _name_oid(_TYPE_NAMES),
    "postgres_regnamespace": f"(x) AS {_require(_find_oid(NAMESPACES, 'x'), 'schema')}",
    "postgres_regnamespace_name": _name_oid({oid: name for name, oid in NAMESPACES.items()}),
    "postgres_regproc": "(x) AS replace(x, 'pg_catalog.', '')",
    "postgres_bytea": "(x VARCHAR) AS CASE WHEN x ^@ '\\x' THEN unhex(x[3:]) ELSE encode(x) END, (x) AS x::BLOB",
    "to_regclass": lambda catalog: f"(x) AS {_find_relation(catalog)}",
    "to_regtype": f"(x) AS {_FIND_TYPE}",
    "has_table_privilege": lambda catalog: ", ".join(
        f"({user}x, privilege) AS {_require(_find_relation(catalog), 'relation')} > 0 AND privilege ILIKE '%select%'"
        for user in ("", "who, ")
    ),
    "format_type": f"(x, modifier) AS {_look_up(_TYPE_NAMES, 'x')}",
    "postgres_pg_get_viewdef": _find_view_query,
    "pg_get_userbyid": f"(x) AS '{OWNER}'",
    "pg_encoding_to_char": "(x) AS 'UTF8'",
    "_pg_expandarray": "(a) AS unnest(list_transform(a, lambda x, n: {'x': x, 'n': n}))",
    "quote_ident": f"""(x) AS CASE WHEN regexp_full_match(x, '[a-z_][a-z0-9_]*') AND x NOT IN ({_KEYWORDS}) THEN x
        ELSE '"' || replace(x, '"', '""') || '"' END""",
    "parse_ident": f"(x) AS {_PARTS}",
    "array_lower": "(a, dimension) AS CASE WHEN array_length(a, dimension) > 0 THEN 1 END",
    "array_upper": "(a, dimension) AS nullif(array_length(a, dimension), 0)",
    # The catalog has no objects of the kinds that these describe, and no sizes.
    **dict.fromkeys(
        (
            "col_description", "obj_description", "shobj_description", "pg_advisory_unlock_all", "pg_get_constraintdef",
            "pg_get_expr", "pg_get_indexdef", "pg_get_serial_sequence", "pg_get_statisticsobjdef_columns",
            "pg_get_function_arguments", "pg_get_function_result", "pg_get_triggerdef", "pg_tablespace_location",
        ),
        f"(a := NULL, b := NULL, c := NULL) AS {_NO_TEXT}",
    ),
    **dict.fromkeys(
        ("pg_database_size", "pg_relation_size", "pg_table_size", "pg_total_relation_size"), "(x) AS NULL::BIGINT"
    ),
    "pg_relation_is_publishable": "(x) AS false",
}  # fmt: skip
"""The parameters and body of each macro. Only `rewriting.py` introduces the names that start with `postgres_`."""


def list_macros(tree: Json) -> frozenset[str]:
    """Return the macros that a statement may call. A name such as `current_user` parses as a column."""
    names = {get_text(node, "function_name") or get_bare_name(node) for node in walk(tree)}
    return frozenset(MACROS.keys() & map(str.lower, names))


def define_macros(connection: SqlConnection, names: Iterable[str], catalog: Catalog) -> None:
    for name in names:
        macro = MACROS[name]
        connection.run(
            f"CREATE TEMPORARY MACRO {quote_name(name)}{macro if isinstance(macro, str) else macro(catalog)}"
        )
