"""Finds the columns of each table that a statement may use. Pure.

DuckDB gets nulls for all other columns, and their faults cause no warning. An omission would be a silent wrong result,
so a column counts as used when in doubt:

- A column is used if the statement spells its name anywhere. A star passes columns on under their names, so this also
  covers what an outer query reads of `SELECT *`.
- A star uses all of its columns if the rows of its query are *read whole*: if they are the statement's result, are
  compared, are read by position or under other names, or are used as a value.
- Syntax that chooses columns in any other way uses all columns of all tables.

TRY_CAST accepts the faulty values of its operand, so the columns that have any other use are found in the same way.
"""

import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import replace
from typing import Final

from ..binding.bindings import Binding, Relation, Source, Star
from ..binding.statement import Statement, is_listing
from ..syntax.expressions import has_star, is_aggregate, is_constant, iter_expressions, keeps_rows, list_sort_keys
from ..syntax.syntax_tree import Json, fold_name, get_node, get_nodes, get_path, get_strings, get_text, walk

_UNTRACED_TYPES: Final = frozenset(("POSITIONAL_REFERENCE", "SHOW_REF", "PIVOT"))
_REFERENCE_CLASSES: Final = frozenset(("COLUMN_REF", "FUNCTION", "WINDOW"))
_STAR_FIELDS: Final = frozenset(("class", "type", "query_location", "query_location_length"))
_PLAIN_STAR_FIELDS: Final = _STAR_FIELDS | {"relation_name", "exclude_list", "qualified_exclude_list", "replace_list"}
"""The fields of a star that keeps the names of its columns."""
_ORDER_BY_ALL_FIELDS: Final = _STAR_FIELDS | {"columns"}
_RENAMED: Final = re.compile(r"(.+)[_:]\d+", re.DOTALL)
"""The name that DuckDB gives to a repeated column of a subquery."""
_UNNAMED_SUBQUERY: Final = "unnamed_subquery"


def add_used_columns(statement: Statement, binding: Binding) -> Statement:
    """Return a statement with the columns that it may use. No pass may have changed it yet."""
    nodes = [node for node in walk(statement.tree) if "type" in node]
    if not binding.queries or _has_untraced_syntax(nodes, statement, binding):
        return replace(statement, columns=None, table_columns={}, uncast_columns=None)

    columns, table_columns = _find_used_columns(nodes, statement, binding)
    operands = [get_node(node, "child") for node in nodes if _is_try_cast(node)]
    cast_ids = {id(operand) for operand in operands if _is_plain_column(operand, binding)}
    uncast_columns = None
    if cast_ids:
        uncast_nodes = [node for node in nodes if id(node) not in cast_ids and not _names_cast(node, binding)]
        _, uncast_columns = _find_used_columns(uncast_nodes, statement, binding)
    return replace(statement, columns=columns, table_columns=table_columns, uncast_columns=uncast_columns)


def list_cast_only(statement: Statement, topic: str, attributes: Iterable[str]) -> frozenset[str]:
    """Return those of a topic's used attributes that a statement uses only as the operand of TRY_CAST."""
    if statement.uncast_columns is None:
        return frozenset()
    cast_only = frozenset(attributes)
    for table, table_topic in statement.tables.items():
        uncast = statement.uncast_columns.get(table) if table_topic == topic else frozenset[str]()
        if uncast is None:
            return frozenset()
        cast_only = frozenset(name for name in cast_only if name.lower() not in uncast)
    return cast_only


def _is_try_cast(node: Json) -> bool:
    return node.get("class") == "CAST" and bool(node.get("try_cast"))


def _names_cast(node: Json, binding: Binding) -> bool:
    """Return whether a node names a subquery's `TRY_CAST(n AS DOUBLE) AS n`, which is no further use of `n`."""
    column = binding.columns.get(id(node)) if _is_plain_column(node, binding) else None
    if column is None or column.source is None or not column.source.is_exact:
        return False
    return all(_is_try_cast(origin.expression or {}) for origin in column.list_origins())


def _is_plain_column(expression: Json, binding: Binding) -> bool:
    """Return whether an expression is a whole column, and not a member of one."""
    return expression.get("class") == "COLUMN_REF" and id(expression) not in binding.receivers


def _find_used_columns(
    nodes: Sequence[Json], statement: Statement, binding: Binding
) -> tuple[frozenset[str] | None, dict[str, frozenset[str] | None]]:
    """Return the columns that these nodes of a statement use, for all tables together and for each."""
    shared_names, own_names = _list_spelled_names(nodes, binding)
    # `t` and `T` are one table for DuckDB, so they share their columns.
    by_table: dict[str, frozenset[str] | None] = {
        table: frozenset(shared_names | own_names[table]) for table in map(str.lower, statement.tables)
    }
    for source, excluded in _iter_whole_tables(nodes, binding):
        table = source.relation.table.lower()
        known = by_table.get(table)
        if known is None or not excluded:
            by_table[table] = None
        else:
            by_table[table] = known | {name.lower() for name in source.columns if name not in excluded}

    table_columns = {table: by_table[table.lower()] for table in statement.tables}
    name_sets = [names for names in table_columns.values() if names is not None]
    uses_whole_table = len(name_sets) < len(table_columns)
    columns = None if uses_whole_table else frozenset(shared_names.union(*name_sets))
    return columns, table_columns


def _has_untraced_syntax(nodes: Sequence[Json], statement: Statement, binding: Binding) -> bool:
    """Return whether a statement chooses columns without their names, other than by a star over known sources."""
    traced_stars = {id(star.node) for star in binding.stars if star.items}
    traced_stars.update(id(star) for query in binding.queries for star in _iter_orders_by_all(query))
    traced_tables = {id(source.node) for source in _list_sources(binding) if source.relation.table}
    for node in nodes:
        kind = node["type"]
        if not isinstance(kind, str):
            continue
        if kind in _UNTRACED_TYPES or node.get("ref_type") == "NATURAL":
            return True
        if kind == "STAR" and id(node) not in traced_stars:
            return True
        if kind == "JOIN" and ("column_name_alias" in node or node.get("alias")):
            return True
        if kind == "BASE_TABLE" and id(node) not in binding.cte_uses:
            topic = statement.tables.get(get_text(node, "table_name"), "")
            is_known = id(node) in traced_tables or is_listing(topic)
            if not is_known or "column_name_alias" in node:
                return True
    return False


def _iter_orders_by_all(query: Relation) -> Iterator[Json]:
    """Yield the star of ORDER BY ALL, which means the columns of the result and not those of the tables."""
    for modifier in get_nodes(query.node, "modifiers"):
        keys = list_sort_keys([modifier])
        if len(keys) == 1 and "columns" in keys[0] and keys[0].keys() <= _ORDER_BY_ALL_FIELDS:
            yield keys[0]


def _list_sources(binding: Binding) -> list[Source]:
    """Return all items of FROM, including the right sides of semi joins, which `Relation.sources` omits."""
    sources = [source for query in binding.queries for source in query.sources]
    sources += [source for query in binding.queries for join in query.joins for source in join.right]
    return sources


def _list_spelled_names(nodes: Sequence[Json], binding: Binding) -> tuple[set[str], defaultdict[str, set[str]]]:
    """Return the lower-case names that may mean a column of any table, and by table those that mean its attributes."""
    shared_names = set[str]()
    own_names = defaultdict[str, set[str]](set)
    sorted_aliases = _find_sorted_aliases(binding)
    for node in nodes:
        if "using_columns" in node:
            shared_names.update(map(str.lower, get_strings(node, "using_columns")))
        if node.get("class") not in _REFERENCE_CLASSES or id(node) in sorted_aliases:
            continue
        path = [part.lower() for part in get_path(node)]
        if not path:
            continue
        column = binding.columns.get(id(node))
        is_table_column = column is not None and column.stored is not None and id(node) not in binding.results
        # A built-in column is shared, because passes add `_ts` and the position to other tables too.
        if column is not None and is_table_column and not path[-1].startswith("_"):
            own_names[column.table.lower()].add(path[-1])
            continue
        # A qualifier is either a table or a column with members.
        has_members = id(node) in binding.receivers
        shared_names.update(part for part in path[:-1] if has_members or part.startswith("_"))
        shared_names.add(path[-1])

    if binding.stars and not all(source.is_exact for source in _list_sources(binding)):
        shared_names.update([original for name in shared_names for original in _iter_original_names(name)])
    return shared_names, own_names


def _iter_original_names(name: str) -> Iterator[str]:
    while renamed := _RENAMED.fullmatch(name):
        name = renamed[1]
        yield name


def _find_sorted_aliases(binding: Binding) -> set[int]:
    """Return the ids of the sort keys that are an alias of the select list, which wins over columns and tables."""
    found = set[int]()
    for query in binding.queries:
        for key in list_sort_keys(get_nodes(query.node, "modifiers")):
            result = binding.results.get(id(key))
            item = {} if result is None or result.star else result.expression or {}
            if "alias" in item and not has_star(item):
                found.add(id(key))
    return found


def _iter_whole_tables(nodes: Sequence[Json], binding: Binding) -> Iterator[tuple[Source, Collection[str]]]:
    """Yield each table of which all columns are used, with the folded names of those that a star excludes."""
    pending: list[tuple[Source, Collection[str]]] = [(source, ()) for source in _iter_row_values(nodes, binding)]
    stars_by_query = defaultdict[Relation, list[Star]](list)
    for star in binding.stars:
        query = star.items[0].reader
        is_selected = any(item is star.node for item in get_nodes(query.node, "select_list"))
        if is_selected and star.node.keys() <= _PLAIN_STAR_FIELDS:
            stars_by_query[query].append(star)
        else:
            pending += [(source, ()) for source in star.items]

    def read_whole(query: Relation) -> None:
        for star in stars_by_query.pop(query, ()):
            excluded = {*map(fold_name, get_strings(star.node, "exclude_list"))}
            if len(star.items) == 1:  # A replacement spells the columns that it uses.
                excluded.update(fold_name(get_text(entry, "key")) for entry in get_nodes(star.node, "replace_list"))
            pending.extend((source, excluded) for source in star.items)

    tested = {id(_get_subquery(node)) for node in nodes if node.get("subquery_type") == "EXISTS"}
    for query in [*stars_by_query]:
        is_read_by_name = bool(query.readers) or id(query.node) in tested
        if not is_read_by_name or _uses_unnamed_results(query):
            read_whole(query)

    while pending:
        source, excluded = pending.pop()
        if source.relation.table:
            yield source, excluded
        else:
            read_whole(source.relation)


def _get_subquery(expression: Json) -> Json:
    return get_node(get_node(expression, "subquery"), "node")


def _uses_unnamed_results(query: Relation) -> bool:
    """Return whether a SELECT's columns are compared, sorted by position, or renamed by a list of aliases."""
    if not keeps_rows(query.node) or query.aliases:
        return True
    if any("column_name_alias" in reader.node for reader in query.readers):
        return True
    modifiers = get_nodes(query.node, "modifiers")
    keys = list_sort_keys(modifiers)
    keys += [key for modifier in modifiers for key in get_nodes(modifier, "distinct_on_targets")]
    return any(is_constant(key) or has_star(key) for key in keys)


def _iter_row_values(nodes: Sequence[Json], binding: Binding) -> Iterator[Source]:
    """Yield the sources whose name the statement may use as a value, as in `SELECT to_json(t) FROM t`."""
    sources_by_name = defaultdict[str, list[Source]](list)
    for source in _list_sources(binding):
        sources_by_name[source.alias.lower() or _UNNAMED_SUBQUERY].append(source)

    aliases = None  # Few statements need this, so it is computed on first use.
    for node in nodes:
        path = get_path(node) if node.get("class") in _REFERENCE_CLASSES else []
        name = path[-1].lower() if path else ""
        sources = sources_by_name.get(_UNNAMED_SUBQUERY if name.startswith(_UNNAMED_SUBQUERY) else name)
        if not sources:
            continue
        if aliases is None:
            aliases = _find_sorted_aliases(binding) | _find_having_aliases(binding)
        column = binding.columns.get(id(node))
        is_column = column is not None and column.source is not None
        if not is_column and id(node) not in aliases:
            yield from sources


def _find_having_aliases(binding: Binding) -> set[int]:
    """Return the ids of the aliases in HAVING. Outside aggregates, they win over the name of a table."""
    clauses = [query.node.get("having") for query in binding.queries]
    operands = iter_expressions(clauses, lambda node: is_aggregate(node) or node["class"] == "LAMBDA")
    return {id(node) for node in operands if id(node) in binding.results}
