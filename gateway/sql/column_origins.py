"""Traces a column of a SELECT to its table, through joins, subqueries, CTEs and unions. Pure.

DuckDB binds the names, and rejects one that two sources have. So the first source that has a name is the right one in
every valid statement. Sources whose columns are unknown here, such as table functions, have none.
"""

from collections.abc import Container, Iterator, Mapping, Sequence
from functools import cached_property
from typing import Final, NamedTuple

from .cte_scopes import fold_name, table_references
from .expressions import iter_expressions
from .parser import make_select
from .syntax_tree import Json, get_node, get_nodes, get_strings, get_text, walk
from .tables import COLUMNS

CLAUSES: Final = ("select_list", "where_clause", "group_expressions", "having", "qualify", "modifiers")


class Origin(NamedTuple):
    """The source of a column in a FROM clause.

    For a table, `column` is its folded name there. For a subquery or a CTE, `items` has the SELECT that computes it and
    the expression, once for each operand of a set operation.
    """

    source: Json
    column: str = ""
    items: Sequence[tuple[Json, Json]] = ()


class ColumnTracer:
    """Resolves the column names of one statement. `tables` has the folded column names of each table."""

    def __init__(self, tree: Json, tables: Mapping[str, Container[str]]) -> None:
        self._tables = tables
        self.nodes = [*walk(tree)]
        self.selects = [node for node in self.nodes if node.get("type") == "SELECT_NODE"]
        references = table_references(tree) if any(get_node(one, "cte_map") for one in self.nodes) else ()
        ctes = {id(node): scope.find(get_text(node, "table_name")) for node, scope in references}
        self._ctes = {source: cte for source, cte in ctes.items() if cte is not None}
        self._aliases: dict[int, dict[str, Json]] = {}
        self._origins: dict[tuple[int, str], tuple[Json, Origin | None]] = {}
        """Each entry keeps its source, so that the id is not reused."""

    @cached_property
    def outer(self) -> Mapping[int, Json]:
        """The SELECT in whose expressions each subquery is, by the id of the subquery's node."""
        return {
            id(get_node(get_node(one, "subquery"), "node")): select
            for select in self.selects
            for one in list_all_expressions(select)
            if one["class"] == "SUBQUERY"
        }

    def get_query(self, source: Json) -> Json:
        """Return the query of a subquery or a CTE, or an empty node for any other source."""
        if id(source) in self._ctes:
            return get_node(self._ctes[id(source)], "query_node")
        return get_node(get_node(source, "subquery"), "node") if source.get("type") == "SUBQUERY" else {}

    def trace(self, select: Json, expression: Json) -> Origin | None:
        """Return the origin of a column of the SELECT's sources, or None for any other expression."""
        if expression.get("class") != "COLUMN_REF":
            return None
        *qualifiers, name = map(fold_name, get_strings(expression, "column_names"))
        sources = iter_sources(select, is_output=not qualifiers)
        sources = (one for one in sources if qualifiers in ([], [fold_name(get_alias(one))]))
        return next(filter(None, (self.trace_in(one, name) for one in sources)), None)

    def trace_in(self, source: Json, name: str) -> Origin | None:
        """Return the origin of the column that has this folded name in a source, or None."""
        if (id(source), name) not in self._origins:
            self._origins[id(source), name] = source, self._find_origin(source, name)
        return self._origins[id(source), name][1]

    def find_aliased(self, select: Json, expression: Json) -> Json | None:
        """Return the item of the select list whose result has the name that an expression is, or None."""
        names = get_strings(expression, "column_names")
        return self._get_aliases(select).get(fold_name(names[0])) if len(names) == 1 else None

    def find_at(self, select: Json, position: int) -> Json | None:
        """Return the expression of the result column at a position from 0, or None if a star hides it."""
        items = get_nodes(select, "select_list")
        star = next((at for at, item in enumerate(items[: position + 1]) if has_star(item)), None)
        if star is None:
            return items[position] if 0 <= position < len(items) else None
        source = next(iter_sources(select))
        is_plain = items[star].keys() <= {"class", "type", "query_location", "query_location_length"}
        is_first = is_plain and star == position and not self.get_query(source)
        return make_reference(get_alias(source), COLUMNS[0]) if is_first else None

    def _get_aliases(self, select: Json) -> dict[str, Json]:
        if id(select) not in self._aliases:
            self._aliases[id(select)] = {
                get_result_name(item): item for item in reversed(get_nodes(select, "select_list"))
            }
        return self._aliases[id(select)]

    def _find_origin(self, source: Json, name: str) -> Origin | None:
        own, inner = get_strings(source, "column_name_alias"), get_strings(self._ctes.get(id(source), {}), "aliases")
        renamed = [*map(fold_name, [*own, *inner[len(own) :]])]
        if not (query := self.get_query(source)):
            is_table = source.get("type") == "BASE_TABLE" and id(source) not in self._ctes and not renamed
            is_known = is_table and name in self._tables.get(get_text(source, "table_name"), ())
            return Origin(source, name) if is_known else None
        operands = [one for one in iter_operands(query) if one.get("type") != "SET_OPERATION_NODE"]
        # The first operand names the columns, and the others follow its positions.
        names = [*renamed, *map(get_result_name, get_nodes(operands[0], "select_list")[len(renamed) :])]
        position = names.index(name) if name in names and query.get("setop_type") != "UNION_BY_NAME" else None
        items: list[tuple[Json, Json]] = []
        for select in operands:
            item = None if position is None else self.find_at(select, position)
            if (item := item or (None if name in renamed else self._find_named(select, name))) is None:
                return None
            items.append((select, item))
        return Origin(source, items=items)

    def _find_named(self, select: Json, name: str) -> Json | None:
        if (item := self._get_aliases(select).get(name)) is not None:
            return item
        for star in get_nodes(select, "select_list"):
            if star.get("class") == "STAR" and "expr" not in star and name not in _list_changed(star):
                column = make_reference(get_text(star, "relation_name"), name)
                if self.trace(select, column) is not None:
                    return column
        return None


def iter_joins(select: Json) -> Iterator[Json]:
    pending = [get_node(select, "from_table")]
    while pending:
        if (one := pending.pop()).get("type") == "JOIN":
            yield one
            pending += [get_node(one, "right"), get_node(one, "left")]


def iter_sources(select: Json, *, is_output: bool = False) -> Iterator[Json]:
    """Yield the tables and subqueries that a SELECT lists or joins, from left to right.

    `is_output` omits the right sides of semi and anti joins, whose columns only the join's condition sees.
    """
    pending = [get_node(select, "from_table")]
    while pending:
        if (one := pending.pop()).get("type") == "JOIN":
            is_filter = is_output and one.get("join_type") in {"SEMI", "ANTI"}
            pending += [get_node(one, side) for side in (["left"] if is_filter else ["right", "left"])]
        else:
            yield one


def iter_operands(query: Json) -> Iterator[Json]:
    """Yield a query and, if it is a set operation, its operands at every depth, from left to right."""
    pending = [query]
    while pending:
        yield (one := pending.pop())
        if one.get("type") == "SET_OPERATION_NODE":
            pending += reversed(get_nodes(one, "children"))


def list_expressions(select: Json, clauses: Sequence[str] = CLAUSES) -> list[Json]:
    """Return the expressions in some clauses of a SELECT at every depth, without those in its subqueries."""
    return [*iter_expressions([select.get(name) for name in clauses], lambda _: False)]


def list_all_expressions(select: Json) -> list[Json]:
    """Return the expressions of a SELECT, including those in the conditions of its joins."""
    return [*list_expressions(select), *iter_expressions([join.get("condition") for join in iter_joins(select)])]


def list_lambda_parameters(expression: Json) -> set[str]:
    """Return the folded names that an expression binds if it is a lambda. JSON's arrow parses as one too."""
    if expression.get("class") != "LAMBDA" or expression.get("syntax_type") == "SINGLE_ARROW":
        return set()
    return {fold_name(name) for one in walk(expression["lhs"]) for name in get_strings(one, "column_names")}


def has_star(item: Json) -> bool:
    return any(one["class"] == "STAR" for one in iter_expressions(item, lambda _: False))


def get_alias(source: Json) -> str:
    return get_text(source, "alias") or get_text(source, "table_name")


def make_reference(qualifier: str, name: str) -> Json:
    return {"class": "COLUMN_REF", "type": "COLUMN_REF", "column_names": [qualifier, name] if qualifier else [name]}


def select_all(source: Json) -> Json:
    (statement,) = get_nodes(make_select({"class": "STAR", "type": "STAR"}), "statements")
    return get_node(statement, "node") | {"from_table": source}


def make_subquery(query: Json) -> Json:
    return {"type": "SUBQUERY", "subquery": {"node": query}}


def get_result_name(item: Json) -> str:
    return fold_name(get_text(item, "alias") or "".join(get_strings(item, "column_names")[-1:]))


def _list_changed(star: Json) -> list[str]:
    """Return the names that a star excludes, replaces or renames."""
    entries = [*get_nodes(star, "replace_list"), *get_nodes(star, "rename_list")]
    keys = [
        get_text(get_node(one, "key"), "column") if isinstance(one["key"], dict) else str(one["key"]) for one in entries
    ]
    return [*map(fold_name, [*get_strings(star, "exclude_list"), *keys])]
