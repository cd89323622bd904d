"""Statement analysis: checks that a statement is read-only, and resolves its table names to topics.

DuckDB serializes the syntax tree of a SELECT (and of SHOW, DESCRIBE and SUMMARIZE) as JSON, and rejects everything
else, such as COPY, ATTACH, INSTALL, SET, PRAGMA and CREATE. A SELECT could still read beyond its tables through
functions, so such functions are rejected here by name. `sandboxes.py` is a second barrier that does not depend on this
one.
"""

import json
import re
from collections.abc import Callable, Mapping
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field
from typing import Final

from store.errors import InvalidQueryError
from store.records.digests import BORROWED_HEADER

from ..syntax.constant_times import StatementInputs, read_text
from ..syntax.cte_scopes import table_references
from ..syntax.errors import DELETE_HINT
from ..syntax.expressions import make_cast, make_string
from ..syntax.lexer import iter_tokens
from ..syntax.syntax_tree import Json, get_node, get_nodes, get_strings, get_text, walk
from ..syntax.window_tables import expand_window_tables
from .current_tables import CURRENT_SUFFIX
from .materialized_listing import MATERIALIZED_VIEWS
from .postgres.catalog_rewriting import rewrite_catalog_uses
from .postgres.dialect import PostgresDialect
from .postgres.rewriting import rewrite_statement
from .postgres.system_tables import MARK, find_system_table

STATEMENT_CHARACTERS_MAX: Final = 1 << 20
TABLE_FUNCTIONS: Final = frozenset(
    {"generate_series", "json_each", "json_tree", "range", "repeat", "repeat_row", "unnest"}
)
"""The allowed table functions, which generate rows only from their arguments."""
FORBIDDEN_FUNCTIONS: Final = frozenset({
    "current_connection_id", "current_query", "current_query_id", "current_setting", "current_transaction_id",
    "currval", "getenv", "getvariable", "in_search_path", "json_serialize_plan", "nextval", "pg_conf_load_time",
    "pg_get_viewdef", "pg_sleep", "setseed", "setval", "sleep_ms", "stats", "txid_current", "write_log",
})  # fmt: skip
"""Scalar functions that read settings or file paths, bind SQL given as text, wait, or have side effects."""
QUERY_NODES: Final = frozenset(("SELECT_NODE", "SET_OPERATION_NODE", "RECURSIVE_CTE_NODE"))
"""The allowed query node types. They are checked because a CTE can also be COPY, INSERT, UPDATE or DELETE."""
LISTINGS: Final = frozenset(("information_schema.tables", "information_schema.columns", MATERIALIZED_VIEWS))
PARTS_MAX: Final = 3
"""The maximum number of parts in a table name: catalog, schema and table."""
_VIEW_STATEMENT: Final = re.compile(r"\b(create|replace|drop|alter|refresh)\s+materialized\s+view\b", re.IGNORECASE)
_INDEX_STATEMENT: Final = re.compile(r"\b(create|unique|drop)\s+index\b", re.IGNORECASE)
_DELETE_STATEMENT: Final = re.compile(r"\bdelete\s+from\b", re.IGNORECASE)
_WINDOW_TABLE: Final = re.compile("tumble|hop", re.IGNORECASE)
_QUOTING_HINT: Final = "put a name in double quotes if it contains a dash or is a SQL keyword"
_HINTS: Final = (
    (re.compile(r"(?i)\?[|&]?\s*(?:'\w|'\{|array\b)"), "to test for a JSON key, write json_exists(doc, 'key')"),
    (
        re.compile(r"\bSAMPLE\s+BY\b", re.IGNORECASE),
        "for SAMPLE BY write SELECT time_bucket(INTERVAL 1 hour, _ts) AS hour, … GROUP BY hour",
    ),
    (
        re.compile(r"\bLATEST\s+(ON|BY)\b", re.IGNORECASE),
        "for LATEST ON write SELECT DISTINCT ON (symbol) * FROM … ORDER BY symbol, _ts DESC",
    ),
    (
        re.compile(r"\bI?LIKE\s+(ANY|SOME|ALL)\s*\(", re.IGNORECASE),
        "LIKE ANY and LIKE ALL need the PostgreSQL listener's dialect postgresql; elsewhere, use OR or AND",
    ),
    (
        re.compile(r"\b(TUMBLE|HOP)\s*\(\s*(DATA\s*=>\s*)?TABLE\b|\bTABLE\s*\(\s*(TUMBLE|HOP)\b", re.IGNORECASE),
        "write FROM tumble(topic, _ts, size) or FROM hop(topic, _ts, slide, size), without TABLE and DESCRIPTOR",
    ),
    (
        re.compile(r"\bWINDOW\s+(TUMBLING|HOPPING)\s*\(", re.IGNORECASE),
        "write FROM tumble(topic, _ts, size) or FROM hop(topic, _ts, slide, size), and GROUP BY window_start",
    ),
    (
        re.compile(r"\bEMIT\s+(ON\s+WINDOW\s+CLOSE|CHANGES|FINAL)\b", re.IGNORECASE),
        (
            "omit the EMIT clause, because a materialized view always writes a window once it has closed;"
            ' "VIEW.__current" also has the open windows'
        ),
    ),
    (
        re.compile(r"\bFOR\s+SYSTEM_TIME\s+AS\s+OF\b", re.IGNORECASE),
        'omit FOR SYSTEM_TIME AS OF, and write JOIN "topic.__latest", which has the latest row of each key',
    ),
    (re.compile(r"\$__[A-Za-z]"), "Grafana must expand macros such as $__timeFilter before it sends the statement"),
    (re.compile(r"[=<>(,]\s*+:[A-Za-z_]"), "write a parameter as $name or ?, not as :name"),
)
"""Hints that are added to a syntax error if the statement uses another database's syntax."""
_ORIGIN: Final = re.compile(r"\s*(?:\d|epoch)", re.IGNORECASE)
_EPOCH: Final = make_cast(make_string("epoch"), "TIMESTAMP WITH TIME ZONE")

Path = tuple[str, ...]


class NoTableError(InvalidQueryError):
    """The statement names a table that does not exist or that the requester may not read."""

    def __init__(self, name: str) -> None:
        super().__init__(f"There is no table {name!r}. Use SHOW TABLES to list the tables.")
        self.name = name


@dataclass(frozen=True, slots=True)
class Statement:
    """An analyzed statement. `text` is the original SQL, or None if `tree` was rewritten and must be used instead."""

    tree: Json
    text: str | None
    tables: Mapping[str, str]
    """The topic or listing behind each table name in the tree."""
    explain_prefix: str
    """The statement's `EXPLAIN ` or `EXPLAIN ANALYZE ` prefix, or an empty string."""
    latest: AbstractSet[str] = frozenset()
    """The names in `tables` that stand for only the last record of each key of their topic."""
    is_postgresql: bool = False
    current: AbstractSet[str] = frozenset()
    """The names in `tables` that stand for the current rows of a materialized view."""
    columns: frozenset[str] | None = None
    """The lower-case names of all columns that the statement may use, or None if it may use all of some table.

    `analysis/used_columns.py` finds them once the names are bound.
    """
    table_columns: Mapping[str, frozenset[str] | None] = field(default_factory=dict[str, frozenset[str] | None])
    """The same for each name in `tables`. Of a table that is missing here, the statement may use all columns."""
    uncast_columns: Mapping[str, frozenset[str] | None] | None = None
    """Like `table_columns`, but without the uses as the operand of TRY_CAST. It is None if there are no such uses."""
    reads_borrowed_mark: bool = False
    """Whether it names the header of the records without a usable time, and so decides itself how to treat them."""
    has_window_tables: bool = False
    """Whether the text calls `tumble` or `hop`."""


def is_description(statement: Statement) -> bool:
    """Return whether a statement only explains or describes, so that its result has no value of a table."""

    def count_tables(tree: Json) -> int:
        return sum(node.get("type") == "BASE_TABLE" for node in walk(tree))

    described = [count_tables(node) for node in walk(statement.tree) if node.get("show_type") == "DESCRIBE"]
    return bool(statement.explain_prefix) or count_tables(statement.tree) in described


def is_listing(topic: str) -> bool:
    """Return whether a value of `Statement.tables` is a table that describes the topics."""
    return topic in LISTINGS or topic.startswith(MARK)


def analyze_statement(
    text: str,
    parse: Callable[[str], str],
    find: Callable[[Path], str | None],
    find_derived: Callable[[Path], str | None] = lambda _: None,
    parameters: Mapping[str, object] | None = None,
    dialect: PostgresDialect | None = None,
) -> Statement:
    """Parse a statement, check that it is read-only, and resolve its tables.

    `parse` returns the syntax tree as JSON. `find` resolves a table name to a topic that the requester may read, and
    `find_derived` does so for the names `topic.__latest` and `view.__current`. `parameters` has the values that
    are known. `dialect` adds PostgreSQL's system tables and syntax. Raises: InvalidQueryError.
    """
    if len(text) > STATEMENT_CHARACTERS_MAX:
        raise InvalidQueryError(
            f"The statement has {len(text)} characters, but at most {STATEMENT_CHARACTERS_MAX} are allowed."
        )
    explain_prefix, query = split_explain(text)
    tree = _validate_tree(json.loads(parse(query)), query)
    tables: dict[str, str] = {}
    is_postgres, is_postgresql = dialect is not None, dialect is not None and dialect.is_postgresql
    is_changed = has_window_tables = _WINDOW_TABLE.search(query) is not None and expand_window_tables(tree)
    is_changed |= is_postgres and rewrite_statement(tree, query, is_postgresql=is_postgresql)
    paths, is_latest, is_current = set[Path](), dict[str, bool](), dict[str, bool]()
    all_nodes: list[Json] = []
    is_changed |= is_postgres and rewrite_catalog_uses(tree, query)
    for node in walk(tree):  # The walk descends into what a rewrite leaves in the node.
        if "type" not in node or node.get("class") in {"CONSTANT", "TYPE"}:
            continue
        all_nodes.append(node)
        _check_read_only(node)
        _check_functions(node)
        is_changed |= _rewrite_date_bin(node, parameters or {})
        if node.get("type") == "SHOW_REF":
            is_changed |= _rewrite_show(node) or _rewrite_show_tables(node)
    for node, ctes in [*table_references(tree)]:
        path = _get_path(node)
        if ctes.defines(path):
            continue
        name, last = ".".join(path), path[-1]
        system = find_system_table(path, find) if is_postgres else None
        whole = system or (name.lower() if name.lower() in LISTINGS else find(path))
        if (topic := whole or find_derived(path)) is None:
            raise NoTableError(name)
        topics = {one.lower(): other for one, other in tables.items()}
        # DuckDB's names are case-insensitive, but Kafka's are not. Also, a CTE may already have the name that a
        # qualified table gets here.
        while topics.get(name.lower(), topic) != topic or ctes.defines([name]):
            name = f"{name} {len(tables)}"
        if name != last:
            _rename(node, name, last)
            is_changed = True
        if len(path) > 1:
            paths.add(tuple(map(str.lower, path)))
        is_current[name] = whole is None and ".".join(path).lower().endswith(CURRENT_SUFFIX)
        tables[name], is_latest[name] = topic, whole is None and not is_current[name]
    for node in all_nodes if paths else ():
        _shorten_column(node, paths)
    return Statement(
        tree,
        None if is_changed else query,
        tables,
        explain_prefix,
        frozenset(name for name in tables if is_latest[name]),
        is_postgresql,
        frozenset(name for name in tables if is_current[name]),
        reads_borrowed_mark=BORROWED_HEADER in query,
        has_window_tables=has_window_tables,
    )


def split_explain(text: str) -> tuple[str, str]:
    """Return the `explain_prefix` of a statement, and its query."""
    prefix, start = "", 0
    for word, token in zip(("EXPLAIN", "ANALYZE"), iter_tokens(text), strict=False):
        if token[0].upper() != word:
            break
        prefix, start = f"{prefix}{word} ", token.end()
    return prefix, text[start:].lstrip() if prefix else text


def _validate_tree(tree: Json, text: str) -> Json:
    if tree.get("error"):
        message = get_text(tree, "error_message")
        if _VIEW_STATEMENT.search(text):
            message = (
                "A query cannot change a materialized view. Send the statement by itself with POST /api/v1/sql,"
                " `timesplit query`, `Database.sql`, the console or a PostgreSQL client. GET and Flight SQL only read."
            )
        elif tree.get("error_type") == "not implemented":
            message = (
                "SQL is read-only, apart from materialized views. Use SELECT, WITH, SHOW TABLES, DESCRIBE, SUMMARIZE"
                " or EXPLAIN."
            )
            if _INDEX_STATEMENT.search(text):
                message += " To set a topic's indexes, run `timesplit topics alter TOPIC --indexes NAME,NAME`."
            if _DELETE_STATEMENT.search(text):
                message += f" {DELETE_HINT}"
        elif message.startswith("syntax error"):
            message += f"; {next((hint for pattern, hint in _HINTS if pattern.search(text)), _QUOTING_HINT)}"
        raise InvalidQueryError(message)
    if (count := len(get_nodes(tree, "statements"))) != 1:
        raise InvalidQueryError(f"The query has {count} statements. Send exactly one statement at a time.")
    return tree


def _get_path(node: Json) -> Path:
    parts = [get_text(node, name) for name in ("catalog_name", "schema_name", "table_name")]
    # The three fields cannot hold a longer path, and DuckDB binds the whole one.
    return tuple(get_strings(get_node(node, "qualified_name"), "path") or [part for part in parts if part] or [""])


def _rename(node: Json, name: str, alias: str) -> None:
    for part in ("catalog_name", "schema_name"):
        node.pop(part, None)
    node["table_name"], node["qualified_name"] = name, {"path": [name]}
    if not node.get("alias"):
        node["alias"] = alias


def _shorten_column(node: Json, paths: AbstractSet[Path]) -> None:
    """Shorten a column reference that uses its table's qualified name, since the table's alias is the last part."""
    names = get_strings(node, "column_names")
    for size in range(2, min(len(names), PARTS_MAX + 1)):
        if tuple(map(str.lower, names[:size])) in paths:
            node["column_names"] = names[size - 1 :]
            return


def _check_read_only(node: Json) -> None:
    if "cte_map" in node and (kind := get_text(node, "type")) not in QUERY_NODES:
        action = kind.partition("_")[0]
        advice = DELETE_HINT if action == "DELETE" else "Use SELECT."
        raise InvalidQueryError(f"{action} is not allowed in WITH, because SQL is read-only. {advice}")


def _check_functions(node: Json) -> None:
    if node.get("type") == "TABLE_FUNCTION":
        name = get_text(get_node(node, "function"), "function_name").lower()
        if name not in TABLE_FUNCTIONS:
            raise InvalidQueryError(
                f"The table function {name}() is not allowed, because queries can read only topics."
            )
    elif get_text(node, "function_name").lower() in FORBIDDEN_FUNCTIONS:
        raise InvalidQueryError(f"The function {node['function_name']}() is not allowed.")


def _rewrite_date_bin(node: Json, parameters: Mapping[str, object]) -> bool:
    """Rewrite `date_bin` to DuckDB's `time_bucket`, with 1970 as the default origin. Return whether it changed."""
    if get_text(node, "function_name").lower() != "date_bin":
        return False
    node["function_name"], node["qualified_name"] = "time_bucket", {"path": ["time_bucket"]}
    if len(arguments := get_nodes(node, "arguments")) == 2:
        arguments.append({"expression": {**_EPOCH}})
    elif len(arguments) == 3:
        # `time_bucket` would take any text for a time zone.
        origin = get_node(arguments[2], "expression")
        if _ORIGIN.match(read_text(origin, StatementInputs(None, parameters)) or ""):
            arguments[2]["expression"] = _EPOCH | {"child": origin}
    return True


def _rewrite_show(node: Json) -> bool:
    """Rewrite `SHOW table` to `DESCRIBE SELECT * FROM table`. Return whether the node changed.

    The table is then resolved like that of any other query.
    """
    if node.get("show_type") != "SHOW" or "query" in node:
        return False
    table: Json = {
        "type": "BASE_TABLE",
        "table_name": node.pop("table_name", ""),
        "qualified_name": node["qualified_name"],
    }
    query: Json = {
        "type": "SELECT_NODE",
        "cte_map": {},
        "select_list": [{"class": "STAR", "type": "STAR"}],
        "from_table": table,
        "aggregate_handling": "STANDARD_HANDLING",
    }
    described: Json = {"show_type": "DESCRIBE", "qualified_name": {}, "query": query}
    node.update(described)
    return True


def _rewrite_show_tables(node: Json) -> bool:
    """Rewrite SHOW TABLES to read `information_schema.tables`, and reject similar SHOW statements.

    Return whether the node changed.
    """
    if node.get("show_type") not in {"SHOW_SPECIAL", "SHOW_FROM"}:
        return False
    name = get_text(node, "table_name").strip('"') or "TABLES FROM"
    if name != "tables":
        raise InvalidQueryError(f"SHOW {name} is not supported. Use SHOW TABLES or DESCRIBE.")
    node.clear()
    node.update(type="BASE_TABLE", table_name="tables", schema_name="information_schema")
    return True
