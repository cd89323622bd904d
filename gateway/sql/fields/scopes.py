"""Finds the column references of a statement that only an undeclared field could satisfy. Pure.

Names resolve as in DuckDB's binder, from the innermost SELECT outwards. A column, an alias or a lambda parameter wins
over a field. If the columns of a table in FROM are not known here, only qualified names are taken for fields. A
reference such as `geo.country` to a column of that whole name is rewritten at once.

DuckDB prefers its functions without parentheses, such as `user`, to a column of an outer query and to some aliases, so
such references are qualified.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import Enum, auto
from typing import Final, NamedTuple, cast

from store.errors import InvalidQueryError
from store.model.schema import Schema

from ..column_origins import list_lambda_parameters
from ..cte_scopes import fold_name
from ..expressions import is_aggregate, iter_expressions
from ..syntax_tree import Json, get_node, get_nodes, get_strings, get_text
from ..tables import COLUMNS, deduplicate_names

SOURCES_MAX: Final = 512
"""Fields are not resolved in a statement with more tables, CTEs and stars, because each name is sought in each."""
NAMES_MAX: Final = 1_024
LOOKUPS_MAX: Final = 16_384
"""The number of pairs of a reference and a table in which its field is sought."""
USER: Final = "user"
_SESSION_FUNCTIONS: Final = frozenset(
    ("current_catalog", "current_role", "current_schema", "current_user", "session_user")
)
_TIME_FUNCTIONS: Final = frozenset(("current_date", "current_time", "current_timestamp", "localtime", "localtimestamp"))
"""Without quotes, these keep their standard meaning, so that a producer cannot change a time filter."""
_BARE_FUNCTIONS: Final = _SESSION_FUNCTIONS | _TIME_FUNCTIONS | {USER}
_HIDDEN_ALIAS: Final = (
    "The alias user cannot be used in a subquery or in QUALIFY, where it means the current user. Rename the alias, or"
    " write current_user for the function."
)
_RESERVED: Final = frozenset(("_late", "_row", "_unsettled"))
_SCHEMAS: Final = frozenset(("main", "memory", "pg_catalog", "system", "temp"))
_JSON_COLUMNS: Final = ("atom", "fullkey", "id", "json", "key", "parent", "path", "root", "rowid", "type", "value")
_FUNCTION_COLUMNS: Final[Mapping[str, Sequence[str]]] = {
    "generate_series": ("generate_series",),
    "json_each": _JSON_COLUMNS,
    "json_tree": _JSON_COLUMNS,
    "range": ("range",),
    "unnest": ("unnest",),
}
_CLAUSES: Final = {
    "where_clause": False,
    "group_expressions": False,
    "having": True,
    "qualify": True,
    "modifiers": True,
}
"""The clauses that follow the select list, and whether each can use the alias of an aggregate."""


@dataclass(eq=False, slots=True)
class Relation:
    """The output of a table or a query.

    `columns` says for each folded name whether the column may be a struct. `origins` are the FROM items whose fields a
    star passes on, and `tables` has the topic references behind them by name. Only a topic reference has a `table`.
    """

    node: Json
    columns: dict[str, bool] = field(default_factory=dict[str, bool])
    is_opaque: bool = False
    table: str | None = None
    tables: frozenset[str] = frozenset()
    origins: Sequence["FromItem"] = ()
    is_join: bool = False


class FromItem(NamedTuple):
    node: Json
    alias: str
    relation: Relation


class Need(Enum):
    """What a reference means if there is no such field, and what if there is."""

    REQUIRED = auto()
    """An error, or the field."""
    OPTIONAL = auto()
    """A function or a whole row, or the field."""
    SHADOWED = auto()
    """An alias or a column of an outer query in both cases."""


class Candidate(NamedTuple):
    """A field that a reference may mean. `qualifier` is the table name with which the reference starts, if any.

    `is_hidden` says that DuckDB would call a function unless the reference is qualified.
    """

    item: FromItem
    name: str
    qualifier: Sequence[str] = ()
    is_hidden: bool = False


class Reference(NamedTuple):
    """A name that may be a field. The first of the `levels` that has such a field provides it."""

    node: Json
    levels: Sequence[Sequence[Candidate]]
    need: Need


class Star(NamedTuple):
    node: Json
    items: Sequence[FromItem]
    is_in_join: bool


@dataclass(slots=True)
class StatementNames:
    """The references that may be fields, and the syntax that would show an added column.

    `whole_rows` are the FROM items whose columns are all used in a way that cannot exclude one. `dotted` has the
    columns whose references were rewritten.
    """

    references: list[Reference] = field(default_factory=list[Reference])
    stars: list[Star] = field(default_factory=list[Star])
    whole_rows: list[tuple[Json, FromItem]] = field(default_factory=list[tuple[Json, FromItem]])
    dotted: set[str] = field(default_factory=set[str])


class _Alias(NamedTuple):
    position: int
    has_aggregate: bool
    is_extraction: bool


@dataclass(frozen=True, slots=True)
class _Scope:
    """The names at one place of a SELECT."""

    items: Sequence[FromItem]
    outer: "_Scope | None"
    ctes: Mapping[str, Relation]
    aliases: Mapping[str, _Alias] = field(default_factory=dict[str, _Alias])
    visible_count: int = 0
    sees_aggregates: bool = True

    def has_alias(self, name: str) -> bool:
        if (found := self.aliases.get(name)) is None or found.position >= self.visible_count:
            return False
        return self.sees_aggregates or not found.has_aggregate


class _TooManySourcesError(Exception): ...


def find_names(tree: Json, schemas: Mapping[str, Schema | None], others: Mapping[str, Sequence[str]]) -> StatementNames:
    """Find the possible fields of a statement. `schemas` has the topics' schemas by their table names.

    `others` has the columns of the views and the pattern matches. Raises: InvalidQueryError.
    """
    binder = _Binder(schemas, others)
    try:
        binder.bind_query(get_node(get_nodes(tree, "statements")[0], "node"), None, {})
    except (RecursionError, _TooManySourcesError):
        return StatementNames(dotted=binder.names.dotted)
    # A sample would slow down a statement that reads only attributes.
    if binder.names.references or binder.reads_values:
        binder.names.references += [*binder.aliased.values()][:NAMES_MAX]
    return binder.names


def get_path(node: Json) -> list[str]:
    """Return the name of a column reference, or of the column in a method call such as `page.upper()`."""
    return get_strings(node, "column_names") or get_strings(get_node(node, "qualified_name"), "path")[:-1]


def set_path(node: Json, path: Sequence[str]) -> None:
    if "column_names" in node:
        node["column_names"] = [*path]
        return
    node["qualified_name"] = {"path": [*path, node["function_name"]]}
    node.pop("catalog", None)
    node.update(zip(("schema", "catalog"), reversed(path), strict=False))


def qualify_column(node: Json, items: Sequence[FromItem], column: str) -> None:
    """Make a reference name the FROM item that has its column. Raises: InvalidQueryError unless there is just one."""
    item, *others = items
    if others or not (item.alias or item.node.get("type") == "SUBQUERY"):
        raise InvalidQueryError(f"The name {column} is ambiguous in a subquery. Qualify it, as in t.{column}.")
    if not item.alias:
        item.node.setdefault("alias", f"subquery with {column}")
    set_path(node, [item.alias or get_text(item.node, "alias"), column])


class _Binder:
    def __init__(self, schemas: Mapping[str, Schema | None], others: Mapping[str, Sequence[str]]) -> None:
        self.names = StatementNames()
        self.aliased: dict[tuple[int, str], Reference] = {}
        """The aliases in WHERE that an attribute of the same name would win over, by their SELECT and name."""
        self.reads_values = False
        self._schemas = schemas
        self._others = others
        self._has_topics = bool(schemas or others)
        self._source_count = 0
        self._lookup_count = 0
        self._sought = set[str]()

    def bind_query(self, node: Json, outer: _Scope | None, ctes: Mapping[str, Relation]) -> Relation:
        for entry in get_nodes(get_node(node, "cte_map"), "map"):
            cte = get_node(entry, "value")
            self._count_source()
            relation = self.bind_query(get_node(cte, "query_node"), outer, ctes)
            relation.columns |= _name_columns(get_strings(cte, "aliases"))
            ctes = {**ctes, fold_name(get_text(entry, "key")): relation}
        if node.get("type") == "SELECT_NODE":
            return self._bind_select(node, outer, ctes)
        result = Relation(node, _name_columns(get_strings(node, "aliases")))
        for child in get_nodes(node, "children") or [get_node(node, "left"), get_node(node, "right")]:
            part = self.bind_query(child, outer, ctes) if child else Relation(child)
            result.columns |= part.columns
            result.is_opaque |= part.is_opaque
            if name := get_text(node, "cte_name"):
                ctes = {**ctes, fold_name(name): result}
        self._bind_expressions(node.get("modifiers"), _Scope([FromItem(node, "", result)], None, ctes))
        return result

    def _bind_select(self, node: Json, outer: _Scope | None, ctes: Mapping[str, Relation]) -> Relation:
        items = self._bind_from(get_node(node, "from_table"), _Scope((), outer, ctes))
        selected, aliases = get_nodes(node, "select_list"), dict[str, _Alias]()
        result = Relation(node, is_join=len(items) > 1)
        origins: list[FromItem] = []
        for position, one in enumerate(selected):
            self._bind_expressions(one, _Scope(items, outer, ctes, aliases, position), is_result=True)
            if alias := fold_name(get_text(one, "alias")):
                has_aggregate = any(map(is_aggregate, iter_expressions(one)))
                aliases.setdefault(alias, _Alias(position, has_aggregate, _is_extraction(one)))
            origins += _add_result_columns(result, one, items)
        for clause, sees_aggregates in _CLAUSES.items():
            if clause in node:
                self._bind_expressions(
                    node[clause], _Scope(items, outer, ctes, aliases, len(selected), sees_aggregates)
                )
        self._note_aliases(node, _Scope(items, outer, ctes, aliases, len(selected), sees_aggregates=False))
        if self._has_topics and USER in aliases:
            self._bind_user_alias(node, items, aliases[USER].position)
        if origins and not _merges_rows(node):
            result.origins = [*{id(one): one for one in origins}.values()]
            result.tables = frozenset[str]().union(*(one.relation.tables for one in result.origins))
        return result

    def _note_aliases(self, select: Json, scope: _Scope) -> None:
        for one in iter_expressions(select.get("where_clause")) if scope.aliases else ():
            name = ".".join(get_strings(one, "column_names"))
            if scope.has_alias(fold_name(name)) and not scope.aliases[fold_name(name)].is_extraction:
                candidates = _list_candidates(scope.items, name)
                if candidates and not self._bind_column(one, (), [name], scope.items):
                    self.aliased[id(select), name] = Reference(one, [candidates], Need.SHADOWED)

    def _bind_user_alias(self, select: Json, items: Sequence[FromItem], position: int) -> None:
        """Keep DuckDB from calling its function for the alias `user` in HAVING and QUALIFY."""
        selected, groups = get_nodes(select, "select_list")[: position + 1], get_nodes(select, "group_expressions")
        if groups and any(map(_ends_with_user, [*selected, *groups])):  # A grouping key wins over the function.
            return
        for one in _iter_users(select.get("having")):
            set_path(one, ["alias", USER])
            self.names.dotted.add(USER)
        is_column = any(USER in one.relation.columns or one.relation.is_opaque for one in items)
        is_field = any(map(_ends_with_user, iter_expressions(selected)))
        if not (is_column or is_field) and any(_iter_users(select.get("qualify"))):
            raise InvalidQueryError(_HIDDEN_ALIAS)

    def _bind_hidden(self, node: Json, name: str, outer: _Scope) -> None:
        """Keep DuckDB from calling its function for a column or an alias of an outer query."""
        if items := [one for one in outer.items if fold_name(name) in one.relation.columns]:
            qualify_column(node, items, name)
            self.names.dotted.add(name)
        elif fold_name(name) == USER:
            raise InvalidQueryError(_HIDDEN_ALIAS)

    def _bind_from(self, node: Json, left: _Scope) -> list[FromItem]:
        """Return the items of a FROM clause. `left` has those before it, which a lateral subquery can use."""
        kind, alias = get_text(node, "type"), get_text(node, "alias")
        if kind == "EMPTY":
            return []
        if kind == "JOIN":
            return self._bind_join(node, left)
        self._count_source()
        if kind == "BASE_TABLE":
            relation, alias = self._bind_table(node, left.ctes), alias or get_text(node, "table_name")
        elif kind == "SUBQUERY":
            lateral = left if left.items else left.outer
            relation = self.bind_query(get_node(get_node(node, "subquery"), "node"), lateral, left.ctes)
        else:
            relation = self._bind_other_source(node, left)
            alias = alias or get_text(get_node(node, "function"), "function_name")
        relation.columns |= _name_columns(get_strings(node, "column_name_alias"))
        return [FromItem(node, alias, relation)]

    def _bind_table(self, node: Json, ctes: Mapping[str, Relation]) -> Relation:
        name = get_text(node, "table_name")
        if (cte := ctes.get(fold_name(name))) is not None:
            return cte
        if name not in self._schemas:
            return Relation(node, _name_columns(self._others.get(name, ())), is_opaque=name not in self._others)
        attributes = () if (schema := self._schemas[name]) is None else schema.attributes
        columns = dict.fromkeys(map(fold_name, deduplicate_names([*COLUMNS, *attributes])), False)
        return Relation(node, columns | _name_columns(COLUMNS), table=name, tables=frozenset((name,)))

    def _bind_other_source(self, node: Json, left: _Scope) -> Relation:
        """Bind a table function, VALUES, DESCRIBE or UNPIVOT."""
        self._bind_expressions([node.get("function"), node.get("values")], _Scope((), left, left.ctes))
        if node.get("type") == "SHOW_REF" and "query" in node:
            self.bind_query(get_node(node, "query"), None, left.ctes)
        elif "source" in node:
            self.names.whole_rows += [(node, one) for one in self._bind_from(get_node(node, "source"), left)]
        if rows := cast("list[list[Json]]", node.get("values")):
            return Relation(node, _name_columns([f"col{number}" for number in range(len(rows[0]))]))
        columns = _FUNCTION_COLUMNS.get(fold_name(get_text(get_node(node, "function"), "function_name")))
        return Relation(node, _name_columns([*(columns or ()), "ordinality"]), is_opaque=columns is None)

    def _bind_join(self, node: Json, before: _Scope) -> list[FromItem]:
        left = self._bind_from(get_node(node, "left"), before)
        right = self._bind_from(get_node(node, "right"), replace(before, items=[*before.items, *left]))
        self._bind_expressions(node.get("condition"), replace(before, items=[*before.items, *left, *right]))
        for name in get_strings(node, "using_columns"):
            for side in (left, right):
                self._bind_name({"column_names": [name]}, _Scope(side, None, before.ctes))
        if node.get("ref_type") == "NATURAL":
            self.names.whole_rows += [(node, one) for one in (*left, *right)]
        return left if node.get("join_type") in {"SEMI", "ANTI"} else [*left, *right]

    def _bind_expressions(self, root: object, scope: _Scope, *, is_result: bool = False) -> None:
        """Bind the names in a clause. The walk is iterative, because the client chooses the depth."""
        pending: list[tuple[object, _Scope, frozenset[str], Json]] = [(root, scope, frozenset(), {})]
        while pending:
            value, scope, parameters, parent = pending.pop()
            if isinstance(value, list):
                pending += [(one, scope, parameters, parent) for one in reversed(cast("list[object]", value))]
            if not isinstance(value, dict) or (kind := (node := cast("Json", value)).get("class")) in {
                "CONSTANT",
                "TYPE",
            }:
                continue
            if "cte_map" in node:
                self.bind_query(node, scope, scope.ctes)
                continue
            if kind in {"COLUMN_REF", "FUNCTION"} and (path := get_path(node)) and fold_name(path[0]) not in parameters:
                # A subquery that returns or aggregates nothing but a column of the outer query is a mistake.
                is_own = is_result and (node is root or is_aggregate(parent))
                self._bind_name(node, scope, is_own=is_own)
            elif kind == "LAMBDA":
                parameters |= list_lambda_parameters(node)
            elif kind in {"STAR", "POSITIONAL_REFERENCE"}:
                self._add_star(node, scope, is_order=not parent and not is_result)
            if kind == "FUNCTION" and is_aggregate(node):
                scope = replace(scope, sees_aggregates=False)
            parent = node if kind else parent
            pending += [
                (one, scope, parameters, parent) for one in reversed(node.values()) if isinstance(one, dict | list)
            ]

    def _add_star(self, node: Json, scope: _Scope, *, is_order: bool) -> None:
        self._count_source()
        if node["class"] != "STAR" or "expr" in node:
            self.names.whole_rows += [(node, one) for one in scope.items]
        elif not (is_order and node.get("columns")):  # ORDER BY ALL refers to the result.
            self.names.stars.append(Star(node, _list_star_items(node, scope.items), len(scope.items) > 1))

    def _bind_name(self, node: Json, scope: _Scope, *, is_own: bool = False) -> None:
        path = get_path(node)
        first, whole = fold_name(path[0]), ".".join(path)
        self.reads_values |= fold_name(path[-1]) == "_value"
        if first in _RESERVED or _is_qualified_by_schema(node, path, scope):
            return
        is_function = len(path) == 1 and first in _BARE_FUNCTIONS
        if is_function and first in _TIME_FUNCTIONS and node.get("query_location_length") != len(f'"{first}"'):
            return
        levels: list[list[Candidate]] = []
        need, is_bound = Need.REQUIRED, False
        for one in _iter_outwards(scope):
            named = [item for item in one.items if fold_name(item.alias) == first]
            if len(path) > 1 and named:
                if self._bind_column(node, path[:1], path[1:], named) or self._bind_column(node, (), path, one.items):
                    return
                levels = [_list_candidates(named, ".".join(path[1:]), path[:1]), _list_candidates(one.items, whole)]
                break
            is_bound = self._bind_column(node, (), path, one.items) or one.has_alias(first)
            is_hidden = is_function and one is not scope and self._has_topics
            if is_bound and is_hidden:
                self._bind_hidden(node, whole, one)
            if is_bound := is_bound or any(item.relation.is_opaque for item in one.items):
                need = Need.REQUIRED if is_own else Need.SHADOWED
                break
            if named:
                self.names.whole_rows += [(node, item) for item in named]
                levels += [] if "alias" in named[0].node else [_list_candidates(one.items, whole)]
                need = Need.OPTIONAL
                break
            levels.append(_list_candidates(one.items, whole, is_hidden=is_hidden))
        is_user = fold_name(whole) == USER and need is Need.REQUIRED and not is_bound
        if is_user and self._has_topics and not any(levels) and any(one.items for one in _iter_outwards(scope)):
            raise InvalidQueryError(
                "No table in FROM has a column user. A view, or a subquery that lists its columns or merges rows, has"
                " no undeclared fields. For DuckDB's function, write current_user."
            )
        need = Need.OPTIONAL if is_function and first != USER and need is Need.REQUIRED else need
        self._add_reference(Reference(node, [one for one in levels if one], need))

    def _bind_column(
        self, node: Json, qualifier: Sequence[str], path: Sequence[str], items: Sequence[FromItem]
    ) -> bool:
        """Return whether one of the items has the column that a path names, and join the parts of a dotted name."""
        first, whole = fold_name(path[0]), ".".join(path)
        if len(path) == 1:
            return any(first in one.relation.columns for one in items)
        if any(one.relation.columns.get(first) for one in items):
            return True
        if is_found := any(fold_name(whole) in one.relation.columns for one in items):
            set_path(node, [*qualifier, whole])
            self.names.dotted.add(whole)
        return is_found

    def _add_reference(self, reference: Reference) -> None:
        if not reference.levels:
            return
        self._sought.add(reference.levels[0][0].name)
        self._lookup_count += sum(len(one.item.relation.tables) for level in reference.levels for one in level)
        if len(self._sought) <= NAMES_MAX and self._lookup_count <= LOOKUPS_MAX:
            self.names.references.append(reference)
        elif reference.need is Need.REQUIRED:
            raise InvalidQueryError(
                f"A statement can name at most {NAMES_MAX} fields that are not attributes, and seek them {LOOKUPS_MAX}"
                " times in its tables. Declare some of them, or split the statement."
            )

    def _count_source(self) -> None:
        self._source_count += 1
        if self._source_count > SOURCES_MAX:
            raise _TooManySourcesError


def _iter_outwards(scope: _Scope | None) -> Iterator[_Scope]:
    while scope is not None:
        yield scope
        scope = scope.outer


def _is_qualified_by_schema(node: Json, path: Sequence[str], scope: _Scope) -> bool:
    """Return whether a path is that of a function such as `main.upper`, or of a column such as `main.t.n`."""
    if fold_name(path[0]) not in _SCHEMAS:
        return False
    aliases = {fold_name(item.alias) for one in _iter_outwards(scope) for item in one.items}
    is_function = "function_name" in node and {*map(fold_name, path)} <= _SCHEMAS
    return is_function or not aliases.isdisjoint(map(fold_name, path[1:-1]))


def _list_candidates(
    items: Sequence[FromItem], name: str, qualifier: Sequence[str] = (), *, is_hidden: bool = False
) -> list[Candidate]:
    return [
        Candidate(one, name, qualifier, is_hidden)
        for one in items
        if one.relation.tables and not one.relation.is_opaque
    ]


def _ends_with_user(node: Json) -> bool:
    return [*map(fold_name, get_strings(node, "column_names")[-1:])] == [USER]


def _iter_users(clause: object) -> Iterator[Json]:
    """Yield the unqualified references to `user` outside aggregates, lambdas and subqueries."""
    for node in iter_expressions(clause, lambda one: is_aggregate(one) or one["class"] == "LAMBDA"):
        if node["class"] == "SUBQUERY":
            yield from _iter_users(node.get("child"))
        elif _ends_with_user(node) and len(get_path(node)) == 1:
            yield node


def _name_columns(names: Sequence[str]) -> dict[str, bool]:
    return dict.fromkeys(map(fold_name, names), True)


def _list_star_items(star: Json, items: Sequence[FromItem]) -> list[FromItem]:
    name = fold_name(get_text(star, "relation_name"))
    return [one for one in items if name in {"", fold_name(one.alias)}]


def _add_result_columns(result: Relation, expression: Json, items: Sequence[FromItem]) -> list[FromItem]:
    """Add the columns of an item of the select list to a relation. For a star, return the FROM items that it reads."""
    if expression.get("class") == "STAR" and not {"expr", "rename_list", "alias"} & expression.keys():
        expanded = _list_star_items(expression, items)
        for one in expanded:
            result.columns = one.relation.columns | result.columns
        result.columns |= _name_columns([get_text(one, "key") for one in get_nodes(expression, "replace_list")])
        result.is_opaque |= not expanded or any(one.relation.is_opaque for one in expanded)
        return expanded
    if alias := get_text(expression, "alias"):
        result.columns[fold_name(alias)] = True
    elif path := get_strings(expression, "column_names"):
        # A dotted field is named by its whole path.
        result.columns |= _name_columns([".".join(path[start:]) for start in (0, 1, -1)])
    if "column_names" not in expression:
        inside = iter_expressions(expression, lambda _: False)
        result.is_opaque |= any(one["class"] == "STAR" for one in inside) or (
            not alias and fold_name(get_text(expression, "function_name")) in {"unnest", "unlist"}
        )
    return []


def _merges_rows(select: Json) -> bool:
    """Return whether a further column could change the rows of a SELECT."""
    is_distinct = any(
        one.get("type") == "DISTINCT_MODIFIER" and "distinct_on_targets" not in one
        for one in get_nodes(select, "modifiers")
    )
    return is_distinct or "group_sets" in select or select.get("aggregate_handling") == "FORCE_AGGREGATES"


def _is_extraction(expression: Json) -> bool:
    """Return whether an expression only reads a JSON field, as `(_value->>'price')::DOUBLE` does."""
    while expression.get("class") == "CAST":
        expression = get_node(expression, "child")
    return expression.get("function_name") == "->>"
