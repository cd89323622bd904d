"""Decides whether a SELECT can be a materialized view, and rewrites it to the template of its steps. Pure.

A query qualifies if its result over all time is the union of its results over consecutive time ranges. Syntax is
accepted by name, so whatever a later DuckDB adds is rejected.
"""

from collections.abc import Sequence
from itertools import pairwise
from typing import Final, NamedTuple, cast

from sharding.api.materialized import QueryKind, StepQuery, TimeGrid
from store.errors import InvalidQueryError
from store.model.fields import AttributeType

from ...sql.binding.bindings import Relation, Source
from ...sql.binding.statement import Statement
from ...sql.binding.table_names import LATEST_SUFFIX
from ...sql.binding.tables import TopicColumn
from ...sql.passes.draft import Draft
from ...sql.pushdown.constants import Constants
from ...sql.pushdown.inputs import STAR_FIELDS
from ...sql.pushdown.plans import Scope, SelectItem, find_column
from ...sql.syntax.expressions import get_integer, has_star, is_aggregate, make_reference
from ...sql.syntax.lexer import tokenize
from ...sql.syntax.match_recognize_parser import MatchClause
from ...sql.syntax.syntax_tree import (
    Json,
    fold_name,
    get_bare_name,
    get_node,
    get_nodes,
    get_root,
    get_strings,
    get_text,
    walk,
)
from ..errors import UnsupportedQueryError
from ..step_sql import ORDER_COLUMNS, PATTERN_RANGE, PATTERN_TABLE, PREFERENCE, RANGE, RESERVED_PREFIX
from . import joins
from .column_gaps import inherit_gaps
from .windows import SourceWindow, find_grid

STORED_BUILT_INS: Final = ("_ts", "_key")
UNSTABLE_KEYWORDS: Final = frozenset({
    "current_catalog", "current_date", "current_role", "current_schema", "current_time", "current_timestamp",
    "current_user", "localtime", "localtimestamp", "session_user",
})  # fmt: skip
UNSTABLE_FUNCTIONS: Final = UNSTABLE_KEYWORDS | {
    "ago", "current_database", "current_localtime", "current_localtimestamp", "current_schemas", "gen_random_uuid",
    "get_current_time", "get_current_timestamp", "now", "pg_conf_load_time", "pg_postmaster_start_time", "random",
    "today", "transaction_timestamp", "user", "uuid", "uuidv4", "uuidv7", "vector_type",
}  # fmt: skip
"""The functions of the clock, of chance or of the session. A test compares this list with DuckDB's catalog."""

_PLACEHOLDERS: Final = frozenset((RANGE, PATTERN_RANGE, PATTERN_TABLE, PREFERENCE, joins.RANK))
_LOCATION_FIELDS: Final = frozenset(("type", "query_location", "query_location_length"))
_TABLE_FIELDS: Final = _LOCATION_FIELDS | {"alias", "table_name", "qualified_name"}
_SELECT_FIELDS: Final = _LOCATION_FIELDS | {
    "aggregate_handling", "cte_map", "from_table", "group_expressions", "group_sets", "having", "modifiers",
    "select_list", "where_clause",
}  # fmt: skip
_OTHER_TIMES: Final = "a row would depend on events of other times"
_IN_READER: Final = "Put it in the queries that read the materialized view."
_CHAIN: Final = "Build one materialized view on another, or chain operators in a cep app (docs/cep/operators.md)."
_UNSUPPORTED: Final = {
    "SET_OPERATION_NODE": (
        "UNION, INTERSECT or EXCEPT",
        "it reads one source once",
        "Use cep.merge in a cep app (docs/cep/operators.md).",
    ),
    "SUBQUERY": ("a subquery", "it reads one source once", _CHAIN),
    "WINDOW": (
        "OVER",
        _OTHER_TIMES,
        "Use DISTINCT ON (_ts, ...) to remove duplicates, or sliding windows in a cep app (docs/cep/windows.md).",
    ),
    "ORDER_MODIFIER": ("ORDER BY", "its rows are in time order", _IN_READER),
    "LIMIT_MODIFIER": ("LIMIT or OFFSET", _OTHER_TIMES, _IN_READER),
    "PARAMETER": ("parameters", "its query is stored", "Write the values as literals."),
    "POSITIONAL_REFERENCE": ("a column number such as #1", "the source's columns may change", "Name the column."),
}


class RewrittenQuery(NamedTuple):
    """`query` lacks its template, which is the text of the rewritten tree. `names` may mean columns of the source."""

    query: StepQuery
    names: frozenset[str]
    json_columns: frozenset[str]
    lookups: dict[str, frozenset[str]]
    """The names that may mean columns of each lookup table, by its topic."""


def check_form(statement: Statement, text: str) -> None:
    """Reject all but one SELECT of one topic and its lookup tables. Raises: InvalidQueryError."""
    select = get_root(statement.tree)
    if RESERVED_PREFIX in text.lower():
        raise InvalidQueryError(f"The query of a materialized view must not contain {RESERVED_PREFIX!r}.")
    if get_node(select, "cte_map"):
        raise UnsupportedQueryError("WITH", "it reads one source once", _CHAIN)
    tables, modifiers = joins.list_tables(get_node(select, "from_table")), get_nodes(select, "modifiers")
    kinds = [get_text(one, "type") for one in (select, *modifiers, *tables)]
    for kind in (*kinds, *(get_text(one, "class") for one in walk(select))):
        if kind in _UNSUPPORTED:
            raise UnsupportedQueryError(*_UNSUPPORTED[kind])
    joins.check_tables(tables, statement)
    if any("sample" in one for one in (select, *tables)):
        raise UnsupportedQueryError("sampling", "its rows would depend on chance", "Filter by hash(_key) instead.")
    if len(cast("list[object]", select.get("group_sets") or [])) > 1:
        raise UnsupportedQueryError("ROLLUP, CUBE or GROUPING SETS", _OTHER_TIMES, _IN_READER)
    is_plain = kinds[: -len(tables)] in (["SELECT_NODE"], ["SELECT_NODE", "DISTINCT_MODIFIER"])
    is_plain &= all(one.get("type") == "BASE_TABLE" and one.keys() <= _TABLE_FIELDS for one in tables)
    if statement.explain_prefix or not (is_plain and select.keys() <= _SELECT_FIELDS):
        raise InvalidQueryError(
            "The query of a materialized view must be SELECT ... FROM topic, with only JOIN, WHERE, GROUP BY, HAVING,"
            " DISTINCT ON or MATCH_RECOGNIZE. For anything else, use a cep app (docs/cep/operators.md)."
        )
    _check_calls(select, text)


def _check_calls(select: Json, text: str) -> None:
    # The tree lacks the expressions of MATCH_RECOGNIZE.
    calls = {one.text.lower() for one, other in pairwise(tokenize(text)) if other.text == "("}
    for node in walk(select):
        calls.add(name := get_text(node, "function_name").lower())
        if name == "age" and len(get_nodes(node, "arguments")) + ("schema" in node) < 2:
            raise _make_unstable_error("age() of one time")
    if unstable := calls & UNSTABLE_FUNCTIONS:
        raise _make_unstable_error(f"{min(unstable)}()")


def rewrite_query(
    source: str, clause: MatchClause | None, draft: Draft, constants: Constants, *, window: SourceWindow
) -> RewrittenQuery:
    """Classify a valid statement that has passed `check_form`, and add the placeholders to its tree, in place."""
    select = get_root(draft.tree)
    if not (queries := draft.binding.queries):
        raise InvalidQueryError("The query of the materialized view has too many columns. Remove some of its stars.")
    stream = joins.find_stream(queries[0], draft.statement)
    alias, columns = stream.alias, stream.columns.values()
    stored = [one.stored for one in columns if one.stored] if clause is None else _list_pattern_columns(clause)
    meanings = dict(zip(columns, stored, strict=True))
    if queries[0].joins:
        joins.qualify_stars(draft.binding)
        joins.add_joined_columns(meanings, draft.binding)
    scope = Scope(source, alias, draft.binding, meanings)
    items = _list_items(queries[0], scope)
    targets = [one for each in get_nodes(select, "modifiers") for one in get_nodes(each, "distinct_on_targets")]
    selects_all = any(one.get("class") == "STAR" for one in get_nodes(select, "select_list"))
    if selects_all and any(map(get_integer, [*targets, *get_nodes(select, "group_expressions")])):
        raise UnsupportedQueryError("positions together with *", "* omits some built-in columns", "Name the columns.")
    select["select_list"] = [one.expression for one in items]
    _check_names(select, scope)
    names, lookups = joins.list_names(stream, draft.binding), dict[str, frozenset[str]]()
    for table in (one for one in queries[0].sources if one is not stream):
        topic = draft.statement.tables[table.relation.table]
        lookups[topic] = joins.list_names(table, draft.binding).union(lookups.get(topic, ()))
        _rename_table(table, topic + LATEST_SUFFIX)
    select["select_list"] = [one.expression | {"alias": one.name} for one in items]
    kind, time_column, grid = _classify(select, items, scope, constants, window)
    if clause is not None and kind is not QueryKind.ROW:
        raise UnsupportedQueryError("GROUP BY or DISTINCT on a pattern", "it does one of these at a time", _CHAIN)
    if kind is QueryKind.DEDUPLICATION:
        joins.check_deduplication(stream, targets, draft.binding)
    kind = kind if clause is None else QueryKind.PATTERN
    query = StepQuery(
        kind=kind,
        template="",
        columns=tuple(one.name for one in items),
        time_column=time_column,
        keeps_key=any(one.name == "_key" and _is_column(one.expression, "_key", scope) for one in items),
        grid=grid,
    )
    query = inherit_gaps(query, items, scope, window.gaps) if window.gaps else query
    _rename_table(stream, source if clause is None else PATTERN_TABLE)
    _add_placeholders(stream, kind, names)
    copied = ((one.name, find_column(one.expression, scope)) for one in items)
    return RewrittenQuery(
        query, names, frozenset(name for name, one in copied if one and one.kind is AttributeType.JSON), lookups
    )


def _rename_table(table: Source, name: str) -> None:
    table.node.update(table_name=name, qualified_name={"path": [name]}, alias=table.alias)


def _add_placeholders(stream: Source, kind: QueryKind, names: frozenset[str]) -> None:
    select, qualifier, preference = stream.reader.node, "", PREFERENCE
    if stream.reader.joins:
        joins.nest_stream(stream, names, is_ranked=kind is QueryKind.DEDUPLICATION)
        qualifier, preference = stream.alias, joins.RANK
    else:
        in_range, where = make_reference(RANGE), get_node(select, "where_clause")
        both = {"class": "CONJUNCTION", "type": "CONJUNCTION_AND", "children": [in_range, where]}
        select["where_clause"] = both if where else in_range
    if kind in {QueryKind.ROW, QueryKind.DEDUPLICATION}:
        get_nodes(select, "select_list").extend(make_reference(one, qualifier) for one in ORDER_COLUMNS)
    if kind is QueryKind.DEDUPLICATION:
        keys = (make_reference(one, qualifier) for one in (preference, *ORDER_COLUMNS))
        orders = [{"type": "ORDER_DEFAULT", "null_order": "ORDER_DEFAULT", "expression": one} for one in keys]
        get_nodes(select, "modifiers").append({"type": "ORDER_MODIFIER", "orders": orders})


def _list_pattern_columns(clause: MatchClause) -> list[TopicColumn]:
    """A measure that is called `_key` need not be the source's key."""
    measures = [TopicColumn(one, "_ts" if fold_name(one) == "_ts" else "", None) for one in clause.measures]
    return [*(TopicColumn(one, fold_name(one), None) for one in clause.by), *measures]


def _list_items(select: Relation, scope: Scope) -> list[SelectItem]:
    items: list[SelectItem] = []
    stars = [one for one in get_nodes(select.node, "select_list") if one["class"] == "STAR"]
    if any(not one.keys() <= STAR_FIELDS | {"qualified_exclude_list"} for one in stars) or (
        stars and select.sure_count == 0
    ):
        raise _make_star_error()
    for number, result in enumerate(select.columns, 1):
        column = find_column(expression := scope.binding.get_expression(result), scope)
        if column is None and "alias" not in expression:
            raise InvalidQueryError(f"Column {number} of the materialized view needs a name. Add one with AS.")
        if not (result.star and column and column.stored[:1] == "_" and column.stored not in STORED_BUILT_INS):
            items.append(SelectItem(result.name, expression))
    items = [one._replace(name=fold_name(one.name)) if one.name.startswith("_") else one for one in items]
    seen = set[str]()
    for name, expression in items:
        if fold_name(name) in seen:
            raise InvalidQueryError(f"The materialized view has two columns called {name!r}. Rename one with AS.")
        if name.startswith("_") and name != "_key" and not (name == "_ts" and _is_column(expression, name, scope)):
            raise InvalidQueryError(
                f"The name {name!r} is reserved in a materialized view. Only _key and the unchanged _ts may begin with"
                " an underscore. Choose another name with AS."
            )
        seen.add(fold_name(name))
    return items


def _check_names(select: Json, scope: Scope) -> None:
    if scope.binding.whole_rows or has_star(select):
        raise _make_star_error()
    for node in walk(select):  # A star or an escape can produce a name that the query's text does not have.
        for name in (*get_strings(node, "column_names"), get_text(node, "alias")):
            if fold_name(name) in _PLACEHOLDERS:
                raise InvalidQueryError(
                    f"The name {name!r} is reserved in a materialized view. Name the other columns instead of"
                    " selecting *."
                )
    for node in scope.binding.expressions:
        if (name := get_bare_name(node)) in UNSTABLE_KEYWORDS and find_column(node, scope) is None:
            raise _make_unstable_error(name)


def _classify(
    select: Json, items: Sequence[SelectItem], scope: Scope, constants: Constants, window: SourceWindow
) -> tuple[QueryKind, str, TimeGrid]:
    modifiers, groups = get_nodes(select, "modifiers"), get_nodes(select, "group_expressions")
    if select.get("aggregate_handling") != "STANDARD_HANDLING":
        groups = [one.expression for one in items]
    if groups or "having" in select or any(map(is_aggregate, walk(select))):
        if modifiers:
            raise UnsupportedQueryError("DISTINCT with GROUP BY", "it does one of these at a time", _CHAIN)
        return QueryKind.WINDOW, *find_grid([_resolve(one, scope) for one in groups], items, scope, constants, window)
    targets = (_resolve(one, scope) for each in modifiers for one in get_nodes(each, "distinct_on_targets"))
    if modifiers and not any(_is_column(one, "_ts", scope) for one in targets):
        raise UnsupportedQueryError(
            "DISTINCT other than DISTINCT ON (_ts, ...)",
            "it compares only events of the same time",
            "Write that form. For duplicates whose times differ, use a Faust table in a cep app (docs/cep/faust.md).",
        )
    if (time := next((one.name for one in items if _is_column(one.expression, "_ts", scope)), None)) is None:
        raise InvalidQueryError("A materialized view without GROUP BY must select _ts, which is the time of its rows.")
    return QueryKind.DEDUPLICATION if modifiers else QueryKind.ROW, time, TimeGrid()


def _resolve(expression: Json, scope: Scope) -> Json:
    """Replace a position or an alias by its expression."""
    result = scope.binding.results.get(id(expression))
    return expression if result is None else scope.binding.get_expression(result)


def _is_column(expression: Json, stored: str, scope: Scope) -> bool:
    return (column := find_column(expression, scope)) is not None and column.stored == stored


def _make_star_error() -> InvalidQueryError:
    advice = "Select * or * EXCLUDE (...), or name the columns."
    return UnsupportedQueryError("COLUMNS, REPLACE or a whole row", "the source's columns may change", advice)


def _make_unstable_error(feature: str) -> InvalidQueryError:
    advice = "Use _ts for the time, or compute the value in a cep app (docs/cep/operators.md)."
    return UnsupportedQueryError(feature, "its rows must depend only on the source's events", advice)
