"""The binder, which resolves every column name of a statement as DuckDB will (`bindings.py`). Pure.

Names resolve from the innermost SELECT outwards. Within one SELECT, a column, an alias or a lambda parameter wins over
an undeclared field. If the columns of a table in FROM are not known here, only qualified names are taken for fields. A
reference such as `geo.country` to a column of that whole name is rewritten at once.

DuckDB prefers its functions without parentheses, such as `user`, to a column of an outer query and to some aliases, so
such references are qualified.
"""

import json
from collections.abc import Iterator, Mapping, Sequence
from typing import Final, NamedTuple, cast

from store.errors import InvalidQueryError
from store.model.schema import Schema

from ..syntax.constant_times import get_arguments
from ..syntax.expressions import (
    get_function,
    get_integer,
    get_string,
    is_aggregate,
    iter_expressions,
    keeps_rows,
    list_sort_keys,
)
from ..syntax.quoting import quote_name
from ..syntax.syntax_tree import (
    Json,
    fold_name,
    get_bare_name,
    get_node,
    get_nodes,
    get_path,
    get_root,
    get_strings,
    get_text,
    set_path,
)
from .bindings import Binding, Candidate, Column, HiddenName, Join, Need, Reference, Relation, Source, Star
from .tables import COLUMNS, TopicColumn, list_columns

STEPS_MAX: Final = 1 << 18
"""The number of columns and sources that the binder handles. In a larger statement, all names are unknown."""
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
NO_USER: Final = (
    "No table in FROM has a column user. A view, or a subquery that lists its columns or merges rows, has no"
    " undeclared fields. For DuckDB's function, write current_user."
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
_CLAUSES: Final = {"where_clause": False, "group_expressions": False, "having": True, "qualify": True}
"""The clauses that follow the select list, and whether each can use the alias of an aggregate."""
_FILTERED_SIDES: Final = {"INNER": (0, 1), "LEFT": (0,), "SEMI": (0,), "ANTI": (0,), "RIGHT": (1,)}
_ANY_NAME: Final = ""
"""Stands for the names that a natural join of unknown columns may merge."""


class _Scope(NamedTuple):
    """The names at one place of a query."""

    query: Relation
    outer: "_Scope | None"
    ctes: Mapping[str, Relation]
    items: Sequence[Source] = ()
    merged: Sequence[Mapping[str, Column]] = ()
    """The columns of each join with USING or NATURAL, the outermost first. They hide all others of their names."""
    aliases: Mapping[str, tuple[Column, bool]] = {}
    """The select list so far, and whether each column has an aggregate."""
    parameters: Mapping[str, Json | None] = {}
    """The parameters of the enclosing lambdas. The first of each has the call that passes elements to it."""
    sees_aggregates: bool = True
    is_having: bool = False

    def join(self, other: "_Scope") -> "_Scope":
        return self._replace(items=[*self.items, *other.items], merged=[*self.merged, *other.merged])

    def find_column(self, name: str) -> Column | None:
        for joined in self.merged:
            if (column := joined.get(name) or joined.get(_ANY_NAME)) is not None:
                return column
        found = [one.columns[name] for one in self.items if name in one.columns]
        if len(found) == 1:
            return found[0]
        return Column(name) if found or any(name in one.relation.other_names for one in self.items) else None

    def find_alias(self, name: str) -> Column | None:
        column, has_aggregate = self.aliases.get(name, (None, False))
        return column if self.sees_aggregates or not has_aggregate else None


class _TooLargeError(Exception): ...


def bind_names(tree: Json, schemas: Mapping[str, Schema | None], others: Mapping[str, Sequence[str]]) -> Binding:
    """Bind a statement. `schemas` has the topics' schemas by their table names.

    `others` has the columns of the views and the pattern matches. Raises: InvalidQueryError.
    """
    binder = _Binder(schemas, others)
    try:
        binder.bind_query(get_root(tree), None, {})
    except RecursionError, _TooLargeError:
        return Binding(respelled=binder.binding.respelled)
    return binder.binding


def qualify_column(node: Json, items: Sequence[Source], column: str) -> None:
    """Make a reference name the FROM item that has its column. Raises: InvalidQueryError unless there is just one."""
    item, *others = items
    if others or not (item.alias or item.node.get("type") == "SUBQUERY"):
        raise InvalidQueryError(f"The name {column} is ambiguous in a subquery. Qualify it, as in t.{column}.")
    if not item.alias:
        item.node.setdefault("alias", f"subquery with {column}")
    set_path(node, [item.alias or get_text(item.node, "alias"), column])


def is_required_user(reference: Reference) -> bool:
    return reference.need is Need.REQUIRED and [*map(fold_name, get_path(reference.node))] == [USER]


def check_spelling(name: str, schema: Schema | None) -> None:
    """Reject a JSON key that matches another column only by ignoring case. Of `u` and `U`, the second is `U_2`."""
    for column in [one for one, key in schema.keys.items() if key == name] if schema else ():
        if any(one.name.lower() == name.lower() and one.name not in {name, column} for one in list_columns(schema)):
            raise InvalidQueryError(
                f"{quote_name(name)} would read another column, because SQL ignores case in names. Use the column"
                f" {quote_name(column)} to read the key {name}."
            )


class _Binder:
    def __init__(self, schemas: Mapping[str, Schema | None], others: Mapping[str, Sequence[str]]) -> None:
        self.binding = Binding()
        self._schemas = schemas
        self._tables = {name: list_columns(one) for name, one in schemas.items()} | {
            name: list_columns(None) if names == COLUMNS else [TopicColumn(one, "", None) for one in names]
            for name, names in others.items()
        }
        self._has_views = COLUMNS in others.values()
        self._step_count = 0
        self._lookup_count = 0
        self._sought = set[str]()

    def bind_query(self, node: Json, outer: _Scope | None, ctes: Mapping[str, Relation]) -> Relation:
        self.binding.queries.append(query := Relation(node))
        for entry in get_nodes(get_node(node, "cte_map"), "map"):
            self._count_steps(len(ctes) // 16)
            cte = self.bind_query(get_node(get_node(entry, "value"), "query_node"), outer, ctes)
            cte.aliases = get_strings(get_node(entry, "value"), "aliases")
            ctes = {**ctes, fold_name(get_text(entry, "key")): cte}
        scope = _Scope(query, outer, ctes)
        scope = self._bind_select(scope) if node.get("type") == "SELECT_NODE" else self._bind_operands(scope)
        if modifiers := get_nodes(node, "modifiers"):
            named = {fold_name(one.name): one for one in reversed(query.columns) if one.name}
            named |= {fold_name(one.name): one for one in query.columns if "alias" in (one.expression or ())}
            targets = [key for one in modifiers for key in get_nodes(one, "distinct_on_targets")]
            self._bind_results([*list_sort_keys(modifiers), *targets], query, named)
            self._bind_expressions(modifiers, scope)
        return query

    def _bind_results(self, keys: Sequence[Json], query: Relation, named: Mapping[str, Column]) -> None:
        """Bind the keys that are positions in the result, or names in `named`."""
        columns = query.columns[: query.sure_count]
        for key in keys:
            position = get_integer(key) or 0
            if column := columns[position - 1] if 0 < position <= len(columns) else named.get(get_bare_name(key)):
                self.binding.results[id(key)] = column

    def _bind_operands(self, scope: _Scope) -> _Scope:
        query, node, ctes = scope.query, scope.query.node, scope.ctes
        for child in filter(None, get_nodes(node, "children") or [get_node(node, "left"), get_node(node, "right")]):
            query.operands.append(self.bind_query(child, scope.outer, ctes))
            if name := get_text(node, "cte_name"):
                ctes, query.aliases = {**ctes, fold_name(name): query}, get_strings(node, "aliases")
            self._count_steps(len(query.columns))
            _add_operand(query, query.operands[-1])
        # ORDER BY can use the names and repeat the expressions of every operand.
        return _Scope(query, None, ctes, [Source(node, "", Relation(node, is_opaque=True), query)])

    def _bind_select(self, scope: _Scope) -> _Scope:
        query, node, aliases = scope.query, scope.query.node, dict[str, tuple[Column, bool]]()
        scope = self._bind_from(get_node(node, "from_table"), scope)._replace(aliases=aliases)
        query.sources = scope.items
        for item in get_nodes(node, "select_list"):
            start = len(query.expressions)
            self._bind_expressions(item, scope, is_result=True)
            if item.get("class") == "STAR" and not {"expr", "alias"} & item.keys():
                self._expand_star(item, scope)
                continue
            self._add_result(item, query, inside := query.expressions[start:])
            if alias := fold_name(get_text(item, "alias")):
                column = Column(alias, expression=item) if alias in aliases else query.columns[-1]
                aliases[alias] = column, any(map(is_aggregate, inside))
        self._bind_results(get_nodes(node, "group_expressions"), query, {})
        for clause, sees_aggregates in _CLAUSES.items():
            if clause in node:
                own = scope._replace(sees_aggregates=sees_aggregates, is_having=clause == "having")
                self._bind_expressions(node[clause], own)
        if self._tables and USER in aliases:
            self._bind_user_alias(scope)
        query.origins = [*dict.fromkeys(query.origins)] if keeps_rows(node) else ()
        query.tables = frozenset[str]().union(*(one.relation.tables for one in query.origins))
        return scope

    def _add_result(self, item: Json, query: Relation, inside: Sequence[Json]) -> None:
        name, path, column = get_text(item, "alias"), get_strings(item, "column_names"), self.binding.resolve(item)
        if path and not name:
            name = path[-1] if column is None else column.name
            if column is None:  # A nested field is named by its whole path.
                query.other_names.update(map(fold_name, [*_list_spellings(path), *_list_spellings(path[1:])]))
        query.columns.append(Column(name, [column] if column else (), query=query, expression=item))
        has_star = any(one["class"] == "STAR" for one in inside)
        if has_star or get_function(item) in {"unnest", "unlist"} or item.get("class") == "POSITIONAL_REFERENCE":
            query.doubt_rest()
            query.is_opaque |= has_star or not name

    def _expand_star(self, star: Json, scope: _Scope) -> None:
        query, sources = scope.query, _list_star_items(star, scope.items)
        excluded = {("", fold_name(one)): one for one in get_strings(star, "exclude_list")}
        excluded |= {_read_key(one): get_text(one, "column") for one in get_nodes(star, "qualified_exclude_list")}
        renamed = {_read_key(get_node(one, "key")): get_text(one, "value") for one in get_nodes(star, "rename_list")}
        replaced = {fold_name(get_text(one, "key")): get_node(one, "value") for one in get_nodes(star, "replace_list")}
        merged: dict[Column, Column] = {}
        for joined in () if "relation_name" in star else scope.merged:
            merged |= {side: merged.get(one, one) for one in joined.values() for side in one.merged}
        is_known = all(scope.find_column(name) for _, name in excluded)
        if not (sources and is_known) or (len(sources) > 1 and (renamed or replaced)):
            query.doubt_rest()
        seen = set[Column]()
        for source in sources:
            self._count_steps(len(source.columns))
            if source.relation.sure_count is not None:
                query.doubt_rest()
            table = fold_name(source.alias)
            for key, own in source.columns.items():
                if spelled := excluded.get(("", key)) or excluded.get((table, key)):
                    self._check_case(spelled, own)
                elif (column := merged.get(own, own)) not in seen:
                    seen.add(column)
                    name, value = renamed.get(("", key)) or renamed.get((table, key), own.name), replaced.get(key)
                    inputs = () if value else [column]
                    query.columns.append(Column(name, inputs, query=query, expression=value, star=star))
            query.other_names |= source.relation.other_names
        query.is_opaque |= not sources or any(one.relation.is_opaque for one in sources)
        query.origins = [*query.origins, *sources]

    def _bind_user_alias(self, scope: _Scope) -> None:
        """Keep DuckDB from calling its function for the alias `user` in HAVING and QUALIFY."""
        select = scope.query.node
        selected, groups = get_nodes(select, "select_list"), get_nodes(select, "group_expressions")
        selected = selected[: [fold_name(get_text(one, "alias")) for one in selected].index(USER) + 1]
        if groups and any(map(_ends_with_user, [*selected, *groups])):  # A grouping key wins over the function.
            return
        for one in _iter_users(select.get("having")):
            set_path(one, ["alias", USER])
            self.binding.respelled.add(USER)
        is_column = scope.find_column(USER) or any(one.relation.is_opaque for one in scope.items)
        is_field = any(map(_ends_with_user, iter_expressions(selected)))
        if not (is_column or is_field) and any(_iter_users(select.get("qualify"))):
            raise InvalidQueryError(_HIDDEN_ALIAS)

    def _bind_hidden(self, node: Json, name: str, outer: _Scope) -> None:
        """Keep DuckDB from calling its function for a column or an alias of an outer query."""
        if outer.find_column(fold_name(name)):
            qualify_column(node, [one for one in outer.items if fold_name(name) in one.columns] or outer.items, name)
            self.binding.respelled.add(name)
        elif fold_name(name) == USER:
            raise InvalidQueryError(_HIDDEN_ALIAS)

    def _bind_from(self, node: Json, left: _Scope) -> _Scope:
        """Return the names of a FROM clause. `left` has those before it, which a lateral subquery can use."""
        kind, name = get_text(node, "type"), get_text(node, "table_name")
        if kind == "EMPTY":
            return left
        if kind == "JOIN":
            return self._bind_join(node, left)
        if kind == "SUBQUERY":
            lateral = left if left.items else left.outer
            relation = self.bind_query(get_node(get_node(node, "subquery"), "node"), lateral, left.ctes)
        elif kind == "BASE_TABLE" and fold_name(name) in left.ctes:
            relation = left.ctes[fold_name(name)]
            self.binding.cte_uses.add(id(node))
        elif kind == "BASE_TABLE" and name in self._tables:
            columns = [Column(one.name, stored=one) for one in self._tables[name]]
            relation = Relation(node, columns, name, tables=frozenset([name] if name in self._schemas else ()))
        else:
            relation = self._bind_other_source(node, left)
        self._count_steps(len(relation.columns) + len(left.items))
        alias = get_text(node, "alias") or name or get_text(get_node(node, "function"), "function_name")
        relation.readers.append(source := Source(node, alias, relation, left.query, is_filterable="sample" not in node))
        _name_columns(source)
        return left._replace(items=[source], merged=())

    def _bind_other_source(self, node: Json, left: _Scope) -> Relation:
        """Bind a listing, a table function, VALUES, DESCRIBE, PIVOT or UNPIVOT."""
        relation = Relation(node, sure_count=0, is_opaque=True)
        scope = _Scope(left.query, left, left.ctes)
        if "source" in node:
            inner = self._bind_from(get_node(node, "source"), left._replace(query=relation))
            self.binding.whole_rows += [(node, one) for one in inner.items]
            scope = scope._replace(query=relation, items=[*inner.items, Source(node, "", relation, relation)])
        self._bind_expressions([one for name, one in node.items() if name != "source"], scope)
        if rows := cast("list[list[Json]]", node.get("values")):
            return Relation(node, [Column(f"col{number}") for number in range(len(rows[0]))])
        if names := _FUNCTION_COLUMNS.get(fold_name(get_text(get_node(node, "function"), "function_name"))):
            relation.other_names, relation.is_opaque = {*names, "ordinality"}, False
        return relation

    def _bind_join(self, node: Json, before: _Scope) -> _Scope:
        left = self._bind_from(get_node(node, "left"), before)
        right = self._bind_from(get_node(node, "right"), before.join(left))
        both, kind, method = left.join(right), get_text(node, "join_type"), node.get("ref_type")
        self._bind_expressions(node.get("condition"), both._replace(outer=before if before.items else before.outer))
        names = get_strings(node, "using_columns")
        for number, side in enumerate((left, right)):
            for name in names:
                self._bind_name({"column_names": [name]}, side._replace(outer=None))
            is_plain = method in {"REGULAR", "CROSS", "NATURAL"} or (method, number) == ("ASOF", 0)
            for one in side.items:
                one.is_filterable &= is_plain and number in _FILTERED_SIDES.get(kind, ()) and "sample" not in node
        if method == "NATURAL":
            self.binding.whole_rows += [(node, one) for one in both.items]
            names = [name for one in both.items for name in (*one.columns, *one.relation.other_names)]
            self._count_steps(len(names) * len(both.items))
            is_known = not any(one.relation.is_opaque for one in both.items)
            common = [one for one in names if left.find_column(one) and right.find_column(one)]
            names = common if is_known else [*names, _ANY_NAME]
        merged, using, partners = dict[str, Column](), list[Column](), list[Column]()
        for name in dict.fromkeys(map(fold_name, names)):
            sides = [one.find_column(name) or Column(name) for one in (left, right)]
            partners.append(sides[0])
            using.append(sides[1])
            sides = {"RIGHT": sides[::-1], "SEMI": sides[:1], "ANTI": sides[:1]}.get(kind, sides)
            merged[name] = Column(sides[0].name, sides if kind in {"FULL", "OUTER"} else sides[:1], merged=sides)
        before.query.joins.append(Join(node, left.items, right.items, using, partners))
        both = left if kind in {"SEMI", "ANTI"} else both
        return both._replace(merged=[merged, *both.merged]) if merged else both

    def _bind_expressions(self, root: object, scope: _Scope, *, is_result: bool = False) -> None:
        """Bind the names in a clause. The walk is iterative, because the client chooses the depth."""
        pending: list[tuple[object, _Scope, Json]] = [(root, scope, {})]
        while pending:
            value, scope, parent = pending.pop()
            if isinstance(value, list):
                pending += [(one, scope, parent) for one in reversed(cast("list[object]", value))]
            if not isinstance(value, dict) or (kind := (node := cast("Json", value)).get("class")) == "TYPE":
                continue
            if "cte_map" in node:
                query = self.bind_query(node, scope, scope.ctes)
                if parent.get("subquery_type") == "SCALAR" and query.columns[: query.sure_count]:
                    self.binding.results[id(parent)] = query.columns[0]
                continue
            if kind:
                scope, parent = self._bind_expression(node, parent, scope, is_order=not parent and not is_result), node
            if kind not in {"CONSTANT", "COLUMN_REF"}:
                pending += [(one, scope, parent) for one in reversed(node.values()) if type(one) in {dict, list}]

    def _bind_expression(self, node: Json, parent: Json, scope: _Scope, *, is_order: bool) -> _Scope:
        """Bind one expression, and return the scope of its operands."""
        scope.query.expressions.append(node)
        if (kind := node["class"]) == "COLUMN_REF" or (kind == "FUNCTION" and "schema" in node):
            self._bind_name(node, scope)
        elif kind == "LAMBDA" and node.get("syntax_type") != "SINGLE_ARROW":  # JSON's arrow parses as a lambda too.
            lhs = get_node(node, "lhs")
            own = {get_bare_name(one): None if at else parent for at, one in enumerate(get_arguments(lhs) or [lhs])}
            return scope._replace(parameters={**scope.parameters, **own})
        elif kind in {"STAR", "POSITIONAL_REFERENCE"}:
            self._count_steps(len(scope.items))
            if kind != "STAR" or "expr" in node:
                self.binding.whole_rows += [(node, one) for one in scope.items]
            elif not (is_order and node.get("columns")):  # ORDER BY ALL refers to the result.
                self.binding.stars.append(Star(node, _list_star_items(node, scope.items), len(scope.items) > 1))
        return scope._replace(sees_aggregates=False, is_having=False) if is_aggregate(node) else scope

    def _bind_name(self, node: Json, scope: _Scope) -> None:
        path = _read_path(node, scope)
        if not path or (first := fold_name(path[0])) in scope.parameters:
            if path and (call := scope.parameters[fold_name(path[0])]):
                self.binding.lambda_calls[id(node)] = call
            return
        is_function = len(path) == 1 and first in _BARE_FUNCTIONS
        is_clock = is_function and first in _TIME_FUNCTIONS and node.get("query_location_length") != len(f'"{first}"')
        levels: list[list[Candidate]] = []
        need = Need.OPTIONAL if is_function and first != USER else Need.REQUIRED
        for one in [scope] if is_clock else _iter_outwards(scope):
            self._count_steps(len(one.items) // 8)
            named = [item for item in one.items if fold_name(item.alias) == first]
            if len(path) > 1 and named:
                table = one._replace(items=named, merged=(), aliases={})
                if self._bind_column(node, path[:1], path[1:], table) or self._bind_column(node, (), path, one):
                    return
                levels = [*_list_levels(named, path[1:], path[:1]), *_list_levels(one.items, path)]
                break
            is_bound = self._bind_column(node, (), path, one)
            is_hidden = is_function and one is not scope and bool(self._tables)
            if is_bound and is_hidden:
                self._bind_hidden(node, path[0], one)
            if is_bound or any(item.relation.is_opaque for item in one.items):
                need = Need.OUTER
                break
            if named or first.startswith("unnamed_subquery"):
                self.binding.whole_rows += [(node, item) for item in named or one.items]
                levels += [] if not named or "alias" in named[0].node else _list_levels(one.items, path)
                need = Need.OPTIONAL
                break
            levels += _list_levels(one.items, path, is_hidden=is_hidden)
        if not is_clock and first not in _RESERVED:
            self._add_reference(Reference(node, levels, need), scope)

    def _bind_column(self, node: Json, qualifier: Sequence[str], path: Sequence[str], scope: _Scope) -> bool:
        """Bind a path to a column or an alias of one scope, and return whether that has one."""
        binding, name, is_whole = self.binding, path[0], len(path) == 1
        column, alias = scope.find_column(fold_name(name)), scope.find_alias(fold_name(name))
        if not is_whole and (column is None or all(one.stored and one.stored.kind for one in column.list_origins())):
            # An attribute has no members, but its name may have dots.
            name = next((one for one in _list_spellings(path) if scope.find_column(fold_name(one))), "")
            if column := scope.find_column(fold_name(name)) if name else None:
                set_path(node, [*qualifier, name])
                binding.respelled.add(name)
                is_whole, alias = True, None
        if (found := column or alias) is None:
            return False
        is_plain = is_whole and node.get("class") == "COLUMN_REF"
        if is_plain and column:
            binding.columns[id(node)] = column
        if id(node) in binding.results:
            found = binding.results[id(node)]
        elif not scope.is_having and not (column is None and _must_mean_alias(node, found, scope.query.node)):
            self._note_hidden(name or ".".join(path), found, scope)
        if not is_plain and "class" in node:
            binding.receivers[id(node)] = found
        elif alias and (column is None or scope.is_having):
            # In HAVING, the column wins only if it is a group. An opaque source may have the column.
            is_sure = column is None and not any(one.relation.is_opaque for one in scope.items)
            either = Column(name, [alias, column or Column(name)], expression=node)
            binding.results.setdefault(id(node), alias if is_sure else either)
        self._check_case(name, found)
        return True

    def _note_hidden(self, name: str, column: Column, scope: _Scope) -> None:
        if not column.merged and not _extracts_member(column.expression or {}, name):
            others = [one for one in scope.items if fold_name(name) not in one.columns]
            self.binding.hidden |= {
                HiddenName(table, name, one.alias): None for one in others for table in sorted(one.relation.tables)
            }

    def _check_case(self, name: str, column: Column) -> None:
        """Check a name that matches a table's column only by ignoring case. Raises: InvalidQueryError."""
        for one in column.list_origins() if name and name != column.name else ():
            if one.stored and one.stored.name == column.name and one.table in self._schemas:
                check_spelling(name, self._schemas[one.table])
                if one.name not in COLUMNS:
                    self.binding.hidden[HiddenName(one.table, name, "", one.stored.stored)] = None

    def _add_reference(self, reference: Reference, scope: _Scope) -> None:
        if not reference.levels:
            # A view may have that attribute, which `view_attributes.py` checks.
            is_user = is_required_user(reference) and not self._has_views
            if is_user and self._tables and any(one.items for one in _iter_outwards(scope)):
                raise InvalidQueryError(NO_USER)
            return
        self._sought.add(reference.levels[0][0].name)
        self._lookup_count += sum(len(one.item.relation.tables) for level in reference.levels for one in level)
        if len(self._sought) <= NAMES_MAX and self._lookup_count <= LOOKUPS_MAX:
            self.binding.references.append(reference)
        elif reference.need is Need.REQUIRED:
            raise InvalidQueryError(
                f"A statement can name at most {NAMES_MAX} fields that are not attributes, and seek them {LOOKUPS_MAX}"
                " times in its tables. Declare some of them, or split the statement."
            )

    def _count_steps(self, count: int) -> None:
        self._step_count += count
        if self._step_count > STEPS_MAX:
            raise _TooLargeError


def _name_columns(source: Source) -> None:
    """Give a source the columns of its relation, with their aliases, and with DuckDB's suffixes for repeated names."""
    relation, own = source.relation, get_strings(source.node, "column_name_alias")
    names, columns = [*own, *relation.aliases[len(own) :]], relation.columns
    source.is_exact = relation.sure_count is None and len(names) <= len(columns)
    if len(sure := columns[: relation.sure_count]) < len(names):
        columns = [*sure, *map(Column, [*names[len(sure) :], *(one.name for one in columns[len(sure) :])])]
    repeats: dict[str, int] = {}
    for position, column in enumerate(columns):
        name = given = names[position] if position < len(names) else column.name
        while (key := fold_name(name) or f"\0{id(column)}") in source.columns:
            repeats[given] = repeats.get(given, 0) + 1
            name, source.is_exact = f"{given}_{repeats[given]}", False
        source.columns[key] = Column(name, () if column.stored else [column], source, column.stored)


def _add_operand(query: Relation, operand: Relation) -> None:
    """Add the values of an operand to the columns of a set operation. Those of a recursive CTE stay unknown."""
    is_named, others = query.node.get("setop_type") == "UNION_BY_NAME", operand.columns[: operand.sure_count]
    if is_named or len(query.operands) == 1:
        names = {fold_name(one.name) for one in query.columns}
        query.columns += [Column(one.name, query=query) for one in operand.columns if fold_name(one.name) not in names]
        query.other_names |= operand.other_names
        query.is_opaque |= operand.is_opaque
        query.sure_count = operand.sure_count if query.sure_count is None else query.sure_count
    by_name = {fold_name(one.name): one for one in operand.columns}
    for at, column in enumerate(() if "cte_name" in query.node else query.columns):
        found = by_name.get(fold_name(column.name)) if is_named or at >= len(others) else others[at]
        column.inputs = [*column.inputs, found or Column("")]


def _iter_outwards(scope: _Scope | None) -> Iterator[_Scope]:
    while scope is not None:
        yield scope
        scope = scope.outer


def _read_path(node: Json, scope: _Scope) -> list[str]:
    """Return the path of a reference, or nothing for a function such as `main.upper` or a column such as `main.t.n`."""
    if not (path := get_path(node)) or fold_name(path[0]) not in _SCHEMAS:
        return path
    aliases = {fold_name(item.alias) for one in _iter_outwards(scope) for item in one.items}
    is_function = "function_name" in node and {*map(fold_name, path)} <= _SCHEMAS
    return [] if is_function or not aliases.isdisjoint(map(fold_name, path[1:-1])) else path


def _list_spellings(path: Sequence[str]) -> list[str]:
    """Return the names of the fields that a path may mean. A part with a dot is one member, or else several."""
    quoted = [json.dumps(one, ensure_ascii=False) if "." in one and len(path) > 1 else one for one in path]
    return [*filter(None, dict.fromkeys(map(".".join, (quoted, path))))]


def _list_levels(
    items: Sequence[Source], path: Sequence[str], qualifier: Sequence[str] = (), *, is_hidden: bool = False
) -> list[list[Candidate]]:
    items = [one for one in items if one.relation.tables and not one.relation.is_opaque]
    return [[Candidate(one, name, qualifier, is_hidden) for one in items] for name in _list_spellings(path) if items]


def _read_key(entry: Json) -> tuple[str, str]:
    return fold_name(get_text(entry, "table")), fold_name(get_text(entry, "column"))


def _extracts_member(expression: Json, name: str) -> bool:
    """Return whether an expression only reads the field of this name, as `(_value->>'price')::DOUBLE` does."""
    while expression.get("class") == "CAST":
        expression = get_node(expression, "child")
    paths = map(get_string, get_arguments(expression))
    return get_function(expression).startswith(("->>", "json_")) and not {name, f"$.{name}"}.isdisjoint(paths)


def _must_mean_alias(reference: Json, alias: Column, select: Json) -> bool:
    """Return whether a key of GROUP BY would leave the column of its alias ungrouped if it meant a field.

    That is so in `SELECT date_trunc('hour', _ts) AS time … GROUP BY time`, which therefore has only one meaning.
    """
    keys = get_nodes(select, "group_expressions")
    if not any(key is reference for key in keys):
        return False
    grouped = {fold_name(name) for node in iter_expressions(keys) for name in get_path(node)[-1:]}
    inputs = {fold_name(name) for node in iter_expressions(alias.expression) for name in get_path(node)[-1:]}
    return not inputs <= grouped


def _ends_with_user(node: Json) -> bool:
    return [*map(fold_name, get_strings(node, "column_names")[-1:])] == [USER]


def _iter_users(clause: object) -> Iterator[Json]:
    """Yield the unqualified references to `user` outside aggregates, lambdas and subqueries."""
    for node in iter_expressions(clause, lambda one: is_aggregate(one) or one["class"] == "LAMBDA"):
        if node["class"] == "SUBQUERY":
            yield from _iter_users(node.get("child"))
        elif _ends_with_user(node) and len(get_path(node)) == 1:
            yield node


def _list_star_items(star: Json, items: Sequence[Source]) -> list[Source]:
    name = fold_name(get_text(star, "relation_name"))
    return [one for one in items if name in {"", fold_name(one.alias)}]
