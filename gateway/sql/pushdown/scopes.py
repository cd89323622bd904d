"""Resolution of a FROM clause to one topic, through CTEs and subqueries that only filter and rename columns."""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from store.model.schema import AttributeType, Schema

from ..cte_scopes import fold_name, table_references
from ..expressions import find_column
from ..syntax_tree import Json, get_node, get_nodes, get_strings, get_text, walk
from ..tables import COLUMNS, deduplicate_names
from .filters import read_filter
from .plans import NotPushableError, Scope, TopicColumn

DEPTH_MAX: Final = 16
REPEATS_MAX: Final = 4
"""How often a SELECT may repeat a star, a result column or a reference to one. Each repetition multiplies its cost."""
REREAD_NODES_MAX: Final = 1 << 16
"""The total size of the CTEs and subqueries that planning reads again for further SELECTs, in nodes and columns."""
BUILT_IN_TYPES: Final = {
    "_ts": AttributeType.TIMESTAMP,
    "_partition": AttributeType.LONG,
    "_offset": AttributeType.LONG,
}
_COMMON_FIELDS: Final = frozenset(("type", "alias", "query_location", "query_location_length"))
_SOURCE_FIELDS: Final = _COMMON_FIELDS | {"table_name", "qualified_name", "subquery", "column_name_alias"}
_STAR_FIELDS: Final = _COMMON_FIELDS - {"alias"} | {"class", "relation_name", "exclude_list"}
_PROJECTION_FIELDS: Final = _COMMON_FIELDS | {
    "cte_map", "select_list", "from_table", "where_clause", "aggregate_handling",
}  # fmt: skip


class SelectItem(NamedTuple):
    """A result column of a SELECT. `name` is empty if DuckDB derives it from the expression."""

    name: str
    expression: Json


class ScopeResolver:
    """Resolves the FROM clauses of one statement. `schemas` has the topics' schemas by their table names."""

    def __init__(self, tree: Json, schemas: Mapping[str, Schema | None]) -> None:
        self._schemas = schemas
        ctes = [entry for node in walk(tree) for entry in get_nodes(get_node(node, "cte_map"), "map")]
        counts = Counter(names := [fold_name(get_text(entry, "key")) for entry in ctes])
        self._ctes = {name: get_node(one, "value") for name, one in zip(names, ctes, strict=True) if counts[name] == 1}
        references = table_references(tree) if ctes else ()
        uses = [node for node, scope in references if scope.defines([get_text(node, "table_name")])]
        self._cte_references = {*map(id, uses)}
        self._use_counts = Counter(fold_name(get_text(node, "table_name")) for node in uses)
        self._sizes: dict[int, int] = {}
        self._reread_nodes_left = REREAD_NODES_MAX

    def is_cte(self, source: Json) -> bool:
        return id(source) in self._cte_references

    def find_private_input(self, select: Json) -> Json:
        """Return the subquery or CTE that a SELECT reads, if nothing else reads it and no column is renamed."""
        source = get_node(select, "from_table")
        if "sample" in select or not source.keys() <= _SOURCE_FIELDS - {"column_name_alias"}:
            return {}
        name = fold_name(get_text(source, "table_name"))
        if id(source) in self._cte_references and self._use_counts[name] == 1:
            cte = self._ctes.get(name, {})
            return {} if "aliases" in cte else get_node(cte, "query_node")
        return get_node(get_node(source, "subquery"), "node")

    def find_topic(self, select: Json) -> Scope | None:
        """Return the topic that a SELECT reads, without applying its WHERE, or None if it reads anything else."""
        try:
            return self._resolve(get_node(select, "from_table"), DEPTH_MAX)
        except NotPushableError:
            return None

    def _resolve(self, source: Json, depth_left: int) -> Scope:
        if not depth_left or not source.keys() <= _SOURCE_FIELDS:
            raise NotPushableError
        name = get_text(source, "table_name")
        if source.get("type") == "SUBQUERY":
            scope = self._look_through(get_node(get_node(source, "subquery"), "node"), depth_left)
        elif id(source) in self._cte_references:
            cte = self._ctes.get(fold_name(name), {})
            scope = _rename(self._look_through(get_node(cte, "query_node"), depth_left), get_strings(cte, "aliases"))
        elif source.get("type") == "BASE_TABLE" and name in self._schemas:
            scope = Scope(name, name, _index_columns(list_columns(self._schemas[name])))
        else:
            raise NotPushableError
        scope = _rename(scope, get_strings(source, "column_name_alias"))
        return replace(scope, alias=get_text(source, "alias") or name)

    def _look_through(self, select: Json, depth_left: int) -> Scope:
        if not is_projection(select):
            raise NotPushableError
        scope = self._resolve(get_node(select, "from_table"), depth_left - 1)
        self._count_read(select, scope)
        scope = apply_where(select, scope)
        columns: list[TopicColumn] = []
        for item in list_items(select, scope):
            if (column := find_column(item.expression, scope)) is None:
                raise NotPushableError
            columns.append(column._replace(name=item.name))
        return replace(scope, columns=_index_columns(columns), inner=[*scope.inner, select])

    def _count_read(self, select: Json, scope: Scope) -> None:
        """Raise NotPushableError once too much has been read again, because each reader gets its own copy."""
        if (size := self._sizes.get(id(select))) is None:
            clauses = [select.get("select_list"), select.get("where_clause")]
            self._sizes[id(select)] = len(scope.columns) + sum(1 for _ in walk(clauses))
        elif size > self._reread_nodes_left:
            raise NotPushableError
        else:
            self._reread_nodes_left -= size


def is_projection(query: Json) -> bool:
    """Return whether a query has no other clauses than WITH, the select list, FROM and WHERE."""
    is_plain = query.get("aggregate_handling") == "STANDARD_HANDLING" and query.keys() <= _PROJECTION_FIELDS
    return is_plain and query.get("type") == "SELECT_NODE"


def apply_where(select: Json, scope: Scope) -> Scope:
    """Add the WHERE clause of a SELECT to the predicates of its scope. Raises: NotPushableError."""
    where = get_node(select, "where_clause")
    return replace(scope, predicates=[*scope.predicates, *read_filter(where, scope)]) if where else scope


def list_items(select: Json, scope: Scope) -> list[SelectItem]:
    """Return the result columns of a SELECT, with stars expanded. Raises: NotPushableError."""
    if sum(item.get("class") == "STAR" for item in get_nodes(select, "select_list")) > REPEATS_MAX:
        raise NotPushableError("the select list has too many stars")
    items: list[SelectItem] = []
    for item in get_nodes(select, "select_list"):
        if item.get("class") == "STAR":
            items += [SelectItem(one.name, make_column_ref(one.name)) for one in expand_star(item, scope)]
        else:
            column = find_column(item, scope)
            items.append(SelectItem(get_text(item, "alias") or ("" if column is None else column.name), item))
    return items


def make_column_ref(name: str) -> Json:
    return {"class": "COLUMN_REF", "type": "COLUMN_REF", "column_names": [name]}


def expand_star(star: Json, scope: Scope) -> list[TopicColumn]:
    excluded = {fold_name(name) for name in get_strings(star, "exclude_list")}
    is_own = fold_name(get_text(star, "relation_name")) in {"", fold_name(scope.alias)}
    if not is_own or not star.keys() <= _STAR_FIELDS or not excluded < scope.columns.keys():
        raise NotPushableError("the select list has a star that does more than exclude columns")
    return [column for name, column in scope.columns.items() if name not in excluded]


def list_columns(schema: Schema | None) -> list[TopicColumn]:
    kinds = {name: BUILT_IN_TYPES.get(name) for name in COLUMNS} | dict({} if schema is None else schema.attributes)
    names = deduplicate_names([*kinds])
    return [TopicColumn(name, stored, kinds[stored]) for name, stored in zip(names, kinds, strict=True)]


def _index_columns(columns: Sequence[TopicColumn]) -> dict[str, TopicColumn]:
    by_name = {fold_name(column.name): column for column in columns}
    if len(by_name) < len(columns):
        raise NotPushableError
    return by_name


def _rename(scope: Scope, names: Sequence[str]) -> Scope:
    """Rename the first columns of a scope."""
    if not names:
        return scope
    columns = [*scope.columns.values()]
    if len(names) > len(columns):
        raise NotPushableError
    renamed = [column._replace(name=name) for column, name in zip(columns, names, strict=False)]
    return replace(scope, columns=_index_columns([*renamed, *columns[len(names) :]]))
