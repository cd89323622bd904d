"""Finds the relations that can affect the result of a statement on the catalog, so that only those are listed. Pure.

    SELECT attname FROM pg_class c JOIN pg_attribute a ON a.attrelid = c.oid WHERE c.relname = 'orders'

A column is *bounded* if each of its values is null or identifies a relation of the scope. A reference to a listing
becomes bounded if a condition that its rows must meet equates its name or OID with a constant, which joins the scope,
or with a bounded column. Its other rows then cannot reach the result, and a row that an outer join makes up for them
fails the same condition. A statement has a scope if all its listings and all its arguments for relations are bounded.
"""

import re
from collections.abc import Container, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Final, NamedTuple, cast

from ..syntax.constant_times import StatementInputs, get_arguments
from ..syntax.expressions import get_function, is_plain_call
from ..syntax.syntax_tree import Json, fold_name, get_node, get_nodes, get_strings, get_text, walk
from .postgres.dialect import SCHEMA
from .postgres.system_tables import COLUMNS, MARK


class KeyKind(Enum):
    NAME = auto()
    OID = auto()


_BY_NAME: Final = {"table_name": KeyKind.NAME}
_STATISTICS: Final = {"relname": KeyKind.NAME, "relid": KeyKind.OID}
LISTING_KEYS: Final[Mapping[str, Mapping[str, KeyKind]]] = {
    "information_schema.columns": _BY_NAME,
    "information_schema.role_table_grants": _BY_NAME,
    "information_schema.table_privileges": _BY_NAME,
    "information_schema.tables": _BY_NAME,
    "information_schema.views": _BY_NAME,
    "pg_catalog.pg_attribute": {"attrelid": KeyKind.OID},
    "pg_catalog.pg_class": {"relname": KeyKind.NAME, "oid": KeyKind.OID},
    "pg_catalog.pg_matviews": {"matviewname": KeyKind.NAME},
    "pg_catalog.pg_stat_all_tables": _STATISTICS,
    "pg_catalog.pg_stat_user_tables": _STATISTICS,
    "pg_catalog.pg_statio_all_tables": _STATISTICS,
    "pg_catalog.pg_statio_user_tables": _STATISTICS,
    "pg_catalog.pg_tables": {"tablename": KeyKind.NAME},
    "pg_catalog.pg_views": {"viewname": KeyKind.NAME},
}
"""The tables that have rows for each relation, and the columns that identify it."""
RELATION_ARGUMENTS: Final[Mapping[str, int]] = {
    "has_any_column_privilege": -2,
    "has_column_privilege": -3,
    "has_table_privilege": -2,
    "postgres_pg_get_viewdef": 0,
    "postgres_regclass": 0,
    "postgres_regclass_name": 0,
    "to_regclass": 0,
}
"""The macros that look up a relation, and the position of that argument."""

_ANY_KIND: Final = frozenset(KeyKind)
_ZERO_COLUMN: Final = "reltoastrelid"
_NULL_FUNCTION: Final = "pg_get_serial_sequence"
_TEXT_TYPES: Final = frozenset(("text", "varchar"))
_INTEGER_TYPES: Final = frozenset(("bigint", "int", "int4", "int8", "integer", "uinteger"))
_UNCUT_NAME_CHARACTERS_MAX: Final = 63
_DEPTH_MAX: Final = 100
_REFERENCES_MAX: Final = 64
_DIGITS: Final = re.compile(r"[0-9]{1,18}")
_OTHER_NUMBER: Final = re.compile(r"\s*[-+.0-9][-+.0-9_a-fx]*\s*", re.IGNORECASE)
_IDENTIFIER: Final = re.compile(r'"((?:[^"]|"")*)"|([^."\s]+)')
_PSQL_PATTERN: Final = re.compile(r"\^\(((?:[A-Za-z0-9_.-]|\\[.-])*)\)\$")


class NamePattern(NamedTuple):
    """The characters of a name, in which None stands for any one. With `is_prefix`, more may follow."""

    characters: tuple[str | None, ...]
    is_prefix: bool = False


@dataclass(slots=True)
class ListingScope:
    names: set[NamePattern] = field(default_factory=set[NamePattern])
    oids: set[int] = field(default_factory=set[int])
    needs_rows: bool = False
    """Whether a lookup fails for an unknown relation. DuckDB does not evaluate the filters of an empty listing."""


@dataclass(slots=True)
class _Reference:
    """An item of a FROM clause. `keys` is empty unless it is a listing that is not bounded yet."""

    alias: str
    columns: Container[str] = ()
    bounded: Mapping[str, frozenset[KeyKind]] = field(default_factory=dict[str, frozenset[KeyKind]])
    keys: Mapping[str, KeyKind] = field(default_factory=dict[str, KeyKind])


@dataclass(slots=True)
class _Select:
    """`conditions` has each conjunct with the references whose rows must meet it. `aliases` may hide columns."""

    outer: "_Select | None"
    aliases: set[str]
    references: list[_Reference] = field(default_factory=list[_Reference])
    conditions: list[tuple[Json, Sequence[_Reference]]] = field(default_factory=list[tuple[Json, Sequence[_Reference]]])


class _UnboundedError(Exception):
    """Any relation may affect the statement."""


def find_listing_scope(
    tree: Json, tables: Mapping[str, str], empty_tables: Container[str], inputs: StatementInputs
) -> ListingScope | None:
    """Return the scope of a statement, or None if it needs all relations. A parameter without a value is null."""
    finder = _ScopeFinder(tables, empty_tables, inputs)
    try:
        finder.visit(tree, None, 0)
    except _UnboundedError:
        return None
    return finder.scope


class _ScopeFinder:
    def __init__(self, tables: Mapping[str, str], empty_tables: Container[str], inputs: StatementInputs) -> None:
        self.scope = ListingScope()
        self._tables = {fold_name(name): table.removeprefix(MARK) for name, table in tables.items()}
        self._empty_tables = empty_tables
        self._inputs = inputs
        self._parameters = {fold_name(name): value for name, value in inputs.parameters.items()}

    def visit(self, value: object, select: _Select | None, depth: int) -> None:
        if depth > _DEPTH_MAX:
            raise _UnboundedError
        if isinstance(value, list):
            for item in cast("list[object]", value):
                self.visit(item, select, depth + 1)
        if not isinstance(value, dict):
            return
        node = cast("Json", value)
        if node.get("type") == "SELECT_NODE":
            self._visit_select(node, select, depth)
            return
        self._check_node(node, select)
        for name, child in node.items():
            self.visit(child, None if name == "cte_map" else select, depth + 1)

    def _check_node(self, node: Json, select: _Select | None) -> None:
        """Reject a listing outside a plain FROM clause, a CTE that hides a table, and an unbounded argument."""
        if node.get("type") == "BASE_TABLE" and self._find_table(node) in LISTING_KEYS:
            raise _UnboundedError
        if fold_name(get_text(node, "key")) in self._tables:
            raise _UnboundedError
        is_lookup = fold_name(get_text(node, "function_name")) in RELATION_ARGUMENTS
        if is_lookup and not self._add_argument(node, select):
            raise _UnboundedError

    def _find_table(self, node: Json) -> str:
        return self._tables.get(fold_name(get_text(node, "table_name")), "")

    def _visit_select(self, node: Json, outer: _Select | None, depth: int) -> dict[str, frozenset[KeyKind]]:
        """Bound the listings of a SELECT, and return its bounded result columns."""
        select = _Select(outer, _list_aliases(node))
        self._add_references(node.get("from_table"), select, depth + 1)
        if len(select.references) > _REFERENCES_MAX:
            raise _UnboundedError
        if "sample" not in node:
            select.conditions += [(one, select.references) for one in _split_conjuncts(get_node(node, "where_clause"))]
        while any(reference.keys for reference in select.references):
            if not any(self._apply_condition(one, filtered, select) for one, filtered in select.conditions):
                raise _UnboundedError

        self.visit(node.get("cte_map"), None, depth + 1)
        self.visit([child for name, child in node.items() if name not in {"from_table", "cte_map"}], select, depth)
        self.visit([one for one, filtered in select.conditions if filtered is not select.references], select, depth)

        results: dict[str, frozenset[KeyKind]] = {}
        items = get_nodes(node, "select_list")
        if not any(one.get("class") == "STAR" for one in walk(items)):
            for item in items:
                name = get_text(item, "alias") or "".join(get_strings(item, "column_names")[-1:])
                results.setdefault(fold_name(name), _find_bounds(item, select))
        return results

    def _add_references(self, value: object, select: _Select, depth: int) -> None:
        if depth > _DEPTH_MAX:
            raise _UnboundedError
        node = cast("Json", value or {})
        kind, alias = node.get("type"), fold_name(get_text(node, "alias") or get_text(node, "table_name"))
        query = get_node(get_node(node, "subquery"), "node")
        is_plain = not node.keys() & {"column_name_alias", "sample", "using_columns"}
        is_plain_join = node.get("join_type") in {"INNER", "LEFT"} and node.get("ref_type") in {"REGULAR", "CROSS"}
        if is_plain and kind == "JOIN" and is_plain_join and not alias:
            start = len(select.references)
            self._add_references(node["left"], select, depth + 1)
            if node["join_type"] == "LEFT":
                start = len(select.references)
            self._add_references(node["right"], select, depth + 1)
            filtered = select.references[start:]
            select.conditions += [(one, filtered) for one in _split_conjuncts(get_node(node, "condition"))]
        elif is_plain and kind == "BASE_TABLE" and (table := self._find_table(node)) in COLUMNS:
            bounded = dict.fromkeys(COLUMNS[table] if table in self._empty_tables else (_ZERO_COLUMN,), _ANY_KIND)
            select.references.append(_Reference(alias, COLUMNS[table], bounded, LISTING_KEYS.get(table, {})))
        elif is_plain and kind == "SUBQUERY" and query.get("type") == "SELECT_NODE":
            results = self._visit_select(query, None, depth + 1)
            select.references.append(_Reference(alias, results, results))
        else:
            self.visit(node, None, depth + 1)
            names = (get_text(one, "alias") or get_text(one, "table_name") for one in walk(node))
            select.references += [_Reference(name) for name in {*map(fold_name, names)} - {""}]

    def _apply_condition(self, condition: Json, filtered: Sequence[_Reference], select: _Select) -> bool:
        """Bound one more listing by a condition, and return whether that was possible."""
        for column, operator, operands in _list_readings(condition):
            reference, name = _resolve(column, select)
            if reference is None or name not in reference.keys or not any(reference is one for one in filtered):
                continue
            kind = reference.keys[name]
            if operator == "=":
                is_bounded = all(self._add_operand(operand, kind, select) for operand in operands)
            else:
                is_bounded = kind is KeyKind.NAME and self._add_pattern(operator, operands)
            if is_bounded:
                reference.bounded = {**reference.bounded, **{key: frozenset([k]) for key, k in reference.keys.items()}}
                reference.keys = {}
                return True
        return False

    def _add_operand(self, operand: Json, kind: KeyKind, select: _Select) -> bool:
        if kind is KeyKind.OID and get_function(_strip_casts(operand, _INTEGER_TYPES)) in {
            "postgres_regclass",
            "to_regclass",
        }:
            return self._add_argument(_strip_casts(operand, _INTEGER_TYPES), select)
        constants = self._read_constants(operand, _TEXT_TYPES if kind is KeyKind.NAME else _INTEGER_TYPES)
        if constants is None:
            return kind in _find_bounds(operand, select)
        if kind is KeyKind.OID:
            return all(map(self._add_oid, constants))
        self.scope.names.update(NamePattern(tuple(one)) for one in constants if isinstance(one, str))
        return all(isinstance(one, str) for one in constants)

    def _add_oid(self, constant: str | int) -> bool:
        is_oid = _DIGITS.fullmatch(str(constant)) is not None
        if is_oid:
            self.scope.oids.add(int(constant))
        return is_oid

    def _add_pattern(self, operator: str, operands: Sequence[Json]) -> bool:
        texts = self._read_constants(operands[0], _TEXT_TYPES)
        escapes = [self._read_constants(one, _TEXT_TYPES) for one in operands[1:]]
        if texts is None or escapes != ([["\\"]] if operator == "like_escape" else []):
            return False
        for text in map(str, texts):
            pattern = _parse_psql_pattern(text) if operator == "regexp_matches" else _parse_like_pattern(text)
            if pattern is None:
                return False
            self.scope.names.add(pattern)
        return True

    def _add_argument(self, call: Json, select: _Select | None) -> bool:
        """Add the relation that a macro looks up, and return whether it is known."""
        position, arguments = RELATION_ARGUMENTS.get(get_function(call)), get_arguments(call)
        if position is None or not is_plain_call(call) or not -len(arguments) <= position < len(arguments):
            return False
        self.scope.needs_rows |= get_function(call) == "postgres_regclass"
        constants = self._read_constants(arguments[position], _TEXT_TYPES | _INTEGER_TYPES)
        if constants is None:
            argument = _strip_casts(arguments[position], _INTEGER_TYPES)
            # The argument of an inner lookup is checked when that call is visited.
            is_found = get_function(argument) in {"postgres_regclass", "to_regclass", _NULL_FUNCTION}
            return is_found or (select is not None and KeyKind.OID in _find_bounds(argument, select))
        for text in map(str, constants):
            if not self._add_oid(text) and _OTHER_NUMBER.fullmatch(text):
                return False
            self.scope.names.update(NamePattern(tuple(name)) for name in _list_spelled_names(text))
        return True

    def _read_constants(self, expression: Json, kept_types: Container[str]) -> list[str | int] | None:
        """Return the non-null values of a literal, a parameter or `unnest` of a list of those, or else None."""
        inner = _strip_casts(expression, kept_types)
        if get_function(inner) == "unnest" and len(arguments := get_arguments(inner)) == 1:
            inner = arguments[0]
        values: list[object] = []
        for item in get_nodes(inner, "children") if inner.get("type") == "ARRAY_CONSTRUCTOR" else [inner]:
            constant = _strip_casts(item, kept_types)
            kind, text = self._inputs.read_literal(constant)
            if constant.get("class") == "PARAMETER":
                value = self._parameters.get(fold_name(get_text(constant, "identifier")))
                values += cast("list[object]", value) if isinstance(value, list) else [value]
            elif kind == "STRING" or (kind == "INTEGER" and _DIGITS.fullmatch(text)):
                values.append(text if kind == "STRING" else int(text))
            else:
                return None
        constants = [value for value in values if isinstance(value, str | int)]
        may_be_cut = any(len(str(one)) > _UNCUT_NAME_CHARACTERS_MAX for one in constants)
        if may_be_cut and any("is_name" in node for node in walk(expression)):
            return None
        return constants if len(constants) + values.count(None) == len(values) else None


def _list_aliases(select: Json) -> set[str]:
    """Return the names that may mean a result column or a lambda's parameter instead of a table's column."""
    renamed = (
        get_text(item, "alias")
        for item in get_nodes(select, "select_list")
        if [get_text(item, "alias")] != get_strings(item, "column_names")[-1:]
    )
    lambdas = [node.get("lhs") for node in walk(select) if node.get("class") == "LAMBDA"]
    parameters = (name for node in walk(lambdas) for name in get_strings(node, "column_names"))
    return {*map(fold_name, (*renamed, *parameters))}


def _split_conjuncts(condition: Json) -> Iterator[Json]:
    pending = [condition] if condition else []
    while pending:
        node = pending.pop()
        if node.get("type") == "CONJUNCTION_AND":
            pending += get_nodes(node, "children")
        else:
            yield node


def _list_readings(condition: Json) -> list[tuple[Json, str, list[Json]]]:
    """Return each way to read a condition as a column, an operator and the operands of which one must match."""
    kind, function = condition.get("type"), get_function(condition)
    if kind == "COMPARE_EQUAL":
        left, right = get_node(condition, "left"), get_node(condition, "right")
        return [(left, "=", [right]), (right, "=", [left])]
    if kind == "COMPARE_IN":
        column, *operands = get_nodes(condition, "children")
        return [(column, "=", operands)]
    if condition.get("subquery_type") == "ANY" and condition.get("comparison_type") == "COMPARE_EQUAL":
        query = get_node(get_node(condition, "subquery"), "node")
        is_list = get_node(query, "from_table").get("type") == "EMPTY"
        return [(get_node(condition, "child"), "=", get_nodes(query, "select_list"))] if is_list else []
    if function in {"~~", "like_escape", "regexp_matches"} and len(arguments := get_arguments(condition)) > 1:
        return [(arguments[0], function, [*arguments[1:]])]
    return []


def _resolve(expression: Json, select: _Select) -> tuple[_Reference | None, str]:
    """Return the reference and the name of a column, or None if it may mean something else."""
    path = [*map(fold_name, get_strings(expression, "column_names"))]
    if len(path) == 1 and path[0] not in select.aliases:
        found = [reference for reference in select.references if path[0] in reference.columns]
        return found[0] if len(found) == 1 else None, path[0]
    level: _Select | None = select
    while len(path) == 2 and level is not None:
        if found := [reference for reference in level.references if reference.alias == path[0]]:
            return found[0] if len(found) == 1 and path[1] in found[0].columns else None, path[1]
        level = level.outer
    return None, ""


def _find_bounds(expression: Json, select: _Select) -> frozenset[KeyKind]:
    reference, name = _resolve(expression, select)
    return frozenset() if reference is None else reference.bounded.get(name, frozenset())


def _strip_casts(expression: Json, types: Container[str]) -> Json:
    while expression.get("class") == "CAST":
        target = get_node(expression, "type_expr")
        if fold_name(get_text(target, "type_name")) not in types or "children" in target:
            break
        expression = get_node(expression, "child")
    return expression


def _list_spelled_names(text: str) -> set[str]:
    """Return the names that the text of a `regclass` may mean, as `macros.py` reads it."""
    parts = [quoted.replace('""', '"') or bare.lower() for quoted, bare in _IDENTIFIER.findall(text)]
    names = {text.replace('"', ""), ".".join(parts)}
    return names | {name.removeprefix(f"{SCHEMA}.") for name in names}


def _parse_like_pattern(text: str) -> NamePattern:
    """No name has a backslash, so reading it as an escape loses no match."""
    parts = re.findall(r"\\.|.", text, re.DOTALL)
    end = parts.index("%") if "%" in parts else len(parts)
    return NamePattern(tuple(None if part == "_" else part[-1] for part in parts[:end]), end < len(parts))


def _parse_psql_pattern(text: str) -> NamePattern | None:
    if (match := _PSQL_PATTERN.fullmatch(text)) is None:
        return None
    return NamePattern(tuple(None if part == "." else part[-1] for part in re.findall(r"\\.|.", match[1])))
