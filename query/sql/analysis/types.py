"""The types of expressions as values, derived from their form and from `functions.py`. Pure.

This also works in a statement that DuckDB cannot bind yet. It tells text, bytes, lists and structs apart, and marks
what DuckDB's types do not show. Where the form does not decide, a pass can add the types of DuckDB's plan, or
convert a type that DuckDB has described with `parse_type`.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import Enum
from functools import lru_cache
from typing import Final, cast

from store.decoding.json_document import try_parse_document
from store.model.fields import AttributeType

from ..binding.bindings import Binding, Column
from ..syntax.constant_times import StatementInputs, get_arguments, get_cast_type, read_text
from ..syntax.expressions import get_function, get_integer, get_string, list_alike
from ..syntax.syntax_tree import Json, fold_name, get_node, get_nodes, get_strings, get_text, walk
from .functions import Flow, Function, Trait, get_row
from .lineage import TEXT_TYPES, Value, iter_values, list_operands


class Kind(Enum):
    """The outermost part of a type. The values of the first four are DuckDB's names."""

    BLOB = "BLOB"
    TEXT = "VARCHAR"
    LIST = "LIST"
    NULL = "NULL"
    LITERAL = "a text literal or parameter, which takes the type of its context"
    OTHER = "any other type"
    UNKNOWN = "a type that the form does not show"


@dataclass(frozen=True, slots=True)
class SqlType:
    kind: Kind
    element: SqlType | None = None
    members: Mapping[str, SqlType] = field(default_factory=dict[str, "SqlType"])
    """The members of a struct by their folded names."""
    number_type: AttributeType | None = None
    """LONG or DOUBLE, if the value is known to be such a number."""
    is_json: bool = False
    """Whether the text has DuckDB's type JSON, whose subscripts read elements and members."""
    json_columns: tuple[Column, ...] = ()
    """The stored JSON columns whose values the text may be. For DuckDB, they are plain text."""
    sql: str = ""
    """The type in full, such as `DECIMAL(9,2)[]`. Only `parse_type` sets this and the following fields."""
    name: str = ""
    """The type without its precision or its members, such as `DECIMAL[]`."""
    base_name: str = ""
    """The name without the brackets of an array."""
    dimensions: int = 0
    scale: int = 0
    """The digits after the point of a decimal."""


_BLOB: Final = SqlType(Kind.BLOB)
_TEXT: Final = SqlType(Kind.TEXT)
_JSON: Final = SqlType(Kind.TEXT, is_json=True)
_JSON_LIST: Final = SqlType(Kind.LIST, _JSON)
_NULL: Final = SqlType(Kind.NULL)
_OTHER: Final = SqlType(Kind.OTHER)
_LONG: Final = SqlType(Kind.OTHER, number_type=AttributeType.LONG)
_DOUBLE: Final = SqlType(Kind.OTHER, number_type=AttributeType.DOUBLE)
_NUMBERS: Final = {AttributeType.LONG: _LONG, AttributeType.DOUBLE: _DOUBLE}
_UNKNOWN: Final = SqlType(Kind.UNKNOWN)
_HEADER: Final = SqlType(Kind.OTHER, members={"key": _TEXT, "value": _BLOB})
_RECORD_TYPES: Final = {"_key": _BLOB, "_value": _BLOB, "_headers": SqlType(Kind.LIST, _HEADER)}
RECORD_COLUMNS: Final = frozenset(_RECORD_TYPES)
ARITHMETIC_OPERATORS: Final = frozenset(("+", "-", "*", "/", "%"))
"""The operators that convert their operands to one type."""
_CAST_KINDS: Final = {
    **dict.fromkeys(TEXT_TYPES, Kind.TEXT),
    **dict.fromkeys(("BINARY", "BLOB", "BYTEA", "VARBINARY"), Kind.BLOB),
}
_PLANNED_KINDS: Final = {kind.value: kind for kind in (Kind.BLOB, Kind.TEXT, Kind.LIST, Kind.NULL)}
_RESULTS: Final = {
    Trait.TEXT_RESULT: _TEXT,
    Trait.JSON_RESULT: _JSON,
    Trait.BYTES_RESULT: _BLOB,
    Trait.COUNT_RESULT: _OTHER,
}


@lru_cache(maxsize=256)
def parse_type(sql: str) -> SqlType:
    """Convert a type that is written as in the result of DESCRIBE. The members of a struct stay in `sql`."""
    name = re.sub(r"(?s)\(.*\)", "", sql)
    dimensions = name.count("[")
    scale = re.search(r", ?(\d+)\)$", sql)
    return SqlType(
        Kind.LIST if dimensions else _PLANNED_KINDS.get(name, Kind.OTHER),
        sql=sql,
        name=name,
        base_name=name.partition("[")[0],
        dimensions=dimensions,
        scale=int(scale[1]) if scale else 0,
    )


def get_cast_target(expression: Json) -> Kind:
    """Return TEXT or BLOB for a CAST or TRY_CAST to such a type, or else OTHER."""
    name = get_text(get_node(expression, "type_expr"), "type_name")
    return _CAST_KINDS.get(name.upper(), Kind.OTHER)


def is_cast_to_texts(expression: Json) -> bool:
    """Return whether a cast writes as text any bytes that are inside its operand."""
    names = {get_text(node, "type_name").upper() for node in walk(get_node(expression, "type_expr"))}
    targets = {_CAST_KINDS.get(name) for name in names}
    keeps_bytes = Kind.BLOB in targets or not names.isdisjoint(("JSON", "UUID", "BIT"))
    return names - {""} == {"JSON"} or (Kind.TEXT in targets and not keeps_bytes)


def list_choices(expression: Json) -> Sequence[Json]:
    """Return the operands of which CASE, COALESCE or a similar call returns one."""
    function = get_function(expression)
    if function == "if":
        return get_arguments(expression)[1:]
    is_comparison = get_text(expression, "type").startswith("COMPARE_") or function == "nullif"
    return [] if is_comparison else list_alike(expression)


class TypeFinder:
    """Finds and remembers the types of one statement's expressions and columns, until its tree changes.

    `json_measures` has the tables and the folded names of the JSON columns that MATCH_RECOGNIZE returns.
    """

    def __init__(
        self, binding: Binding, inputs: StatementInputs, *, json_measures: Collection[tuple[str, str]] = ()
    ) -> None:
        self._json_measures = json_measures
        self._binding = binding
        self._inputs = inputs
        self._types: dict[int, SqlType] = {}

    def add_planned(self, planned: Mapping[int, Json]) -> None:
        """Take over the types of DuckDB's plan, which are keyed by the ids of their expressions."""
        self._types = {number: known for number, known in self._types.items() if known.kind is not Kind.UNKNOWN}
        for number, tree in planned.items():
            kind = _PLANNED_KINDS.get(get_text(tree, "id"), Kind.OTHER)
            if self._types.get(number, _UNKNOWN).kind is not kind:
                self._types[number] = SqlType(kind)

    def find(self, value: Value) -> SqlType:
        if id(value) not in self._types:
            self._types[id(value)] = _NULL  # A recursive query takes its types from its first part.
            try:
                found = self._find_column(value) if isinstance(value, Column) else self._derive(value)
            except RecursionError:  # The client chooses the depth of expressions, and the number of CTEs.
                found = _UNKNOWN
            self._types[id(value)] = found
        return self._types[id(value)]

    def find_kind(self, value: Value) -> Kind:
        return self.find(value).kind

    def is_always_json(self, value: Value) -> bool:
        """Return whether a value is JSON in every row, as `last(tags)` is, but not `coalesce(tags, name)`."""
        found = self.find(value)
        if found.is_json:
            return True
        if not found.json_columns:
            return False
        return all(map(self._is_json_origin, iter_values([value], self._binding)))

    def _is_json_origin(self, origin: Value) -> bool:
        found = self.find(origin)
        if found.kind is not Kind.LITERAL or isinstance(origin, Column):
            return bool(found.json_columns) or found.kind is Kind.NULL
        # A placeholder such as '[redacted]' only begins like JSON.
        text = read_text(origin, self._inputs)
        return text is None or try_parse_document(text.encode()) is not None

    def _is_json_column(self, column: Column) -> bool:
        """Return whether a column of a table is a JSON attribute, field or measure."""
        if column.stored is None:
            return False
        is_measure = (column.table, fold_name(column.stored.name)) in self._json_measures
        return is_measure or column.stored.kind is AttributeType.JSON

    def _is_json_element(self, column: Column) -> bool:
        """Return whether a column is the `value` of `json_each` or `json_tree`, which the binder does not trace."""
        if column.expression is not None or column.table or fold_name(column.name) != "value":
            return False
        calls = (get_node(source.node, "function") for query in self._binding.queries for source in query.sources)
        return any(get_function(call) in {"json_each", "json_tree"} for call in calls)

    def may_be_record_bytes(self, value: Json) -> bool:
        """Return whether an expression may be a BLOB that is computed from a key, a value or a header."""
        return self.find_kind(value) in {Kind.BLOB, Kind.UNKNOWN} and self._reads_record_bytes(value)

    def may_contain_record_bytes(self, value: Json) -> bool:
        """Return whether an expression may be a list, a struct or a map with bytes of a key, a value or a header."""
        if value["class"] in {"CONSTANT", "PARAMETER", "STAR"}:
            return False
        return self.find_kind(value) in {Kind.LIST, Kind.OTHER, Kind.UNKNOWN} and self._reads_record_bytes(value)

    def _reads_record_bytes(self, value: Json) -> bool:
        inputs = self._binding.list_inputs(value)
        return any(column.stored is None or column.stored.stored in RECORD_COLUMNS for column in inputs)

    def _find_column(self, column: Column) -> SqlType:
        if column.stored is not None:
            kind = column.stored.kind
            if self._is_json_column(column):
                return SqlType(Kind.TEXT, json_columns=(column,))
            if kind is None:
                return _RECORD_TYPES.get(column.stored.stored, _OTHER)
            return _TEXT if kind.is_text else _NUMBERS.get(kind, _OTHER)
        if column.inputs:
            return _unite([self.find(origin) for origin in column.list_origins()])
        if self._is_json_element(column):
            return _JSON
        if column.expression is None:
            return _RECORD_TYPES.get(fold_name(column.name), _UNKNOWN) if column.table else _UNKNOWN
        computed = self.find(column.expression)
        return _TEXT if computed.kind is Kind.LITERAL else computed

    def _derive(self, node: Json) -> SqlType:
        if read_text(node, self._inputs) is not None:
            return SqlType(Kind.LITERAL)
        if node["class"] == "CONSTANT":
            return _find_literal_type(node)
        if node["class"] == "PARAMETER":
            return _find_value_type(self._inputs.parameters.get(get_text(node, "identifier")))
        if node["class"] == "CAST":
            return _find_cast_type(node)
        column = self._binding.resolve(node)
        if column is not None:
            return self.find(column)
        if node["class"] == "COLUMN_REF":
            return self._derive_reference(node)
        if "function_name" in node:
            return self._derive_call(node)
        return self._derive_operator(node)

    def _derive_reference(self, node: Json) -> SqlType:
        """Derive the type of a struct's member, as in `header.key`, or of a lambda's parameter."""
        path = get_strings(node, "column_names")
        receiver = self._binding.receivers.get(id(node))
        if receiver is not None and self.find(receiver).is_json:
            return _JSON
        if receiver is not None:
            is_direct_member = len(path) > 1 and fold_name(path[-2]) == fold_name(receiver.name)
            return _extract(self.find(receiver), path[-1]) if is_direct_member else _UNKNOWN
        call = self._binding.lambda_calls.get(id(node))
        if call is None or len(path) > 1:
            return _UNKNOWN
        iterated = list_operands(call, self._binding)
        return _extract(self.find(iterated[0]), None) if iterated else _UNKNOWN

    def _derive_operator(self, node: Json) -> SqlType:
        if node.get("syntax_type") == "SINGLE_ARROW":
            return _find_member_type(get_node(node, "expr"))
        children = get_nodes(node, "children")
        match node["type"]:
            case "ARRAY_EXTRACT" | "STRUCT_EXTRACT" if self.find(children[0]).is_json:
                return _find_member_type(children[1])
            case "ARRAY_EXTRACT" | "STRUCT_EXTRACT":
                return _extract(self.find(children[0]), get_string(children[1]))
            case "ARRAY_SLICE":
                return self._keep_list(children[:1])
            case "ARRAY_CONSTRUCTOR":
                return SqlType(Kind.LIST, self._choose(children))
            case "OPERATOR_TRY":
                return self._choose(children)
            case _:
                return self._choose(list_choices(node))

    def _derive_call(self, call: Json) -> SqlType:
        row = get_row(call)
        for trait, result in _RESULTS.items():
            if trait in row.traits:
                return result
        operands = list_operands(call, self._binding)
        if get_function(call) in {"json_extract", "json_extract_path"} and len(operands) == 2:
            return _find_member_type(operands[1])
        if get_function(call) == "||":
            return self._derive_concatenation(operands)
        if get_function(call) in ARITHMETIC_OPERATORS:
            has_double = any(self.find(operand) == _DOUBLE for operand in operands)
            return _DOUBLE if has_double else _UNKNOWN
        return self._derive_flow(call, row, operands)

    def _derive_flow(self, call: Json, row: Function, operands: Sequence[Value]) -> SqlType:
        sources = row.sources.select(operands)
        match row.flow:
            case Flow.RETURNS:
                return _apply_count(row, operands, self._choose(sources))
            case Flow.LISTS:
                return SqlType(Kind.LIST, self._choose(sources))
            case Flow.KEEPS:
                return self._keep_list(sources)
            case Flow.PACKS:
                return SqlType(Kind.OTHER, members=self._find_members(call))
            case Flow.EXTRACTS:
                return self._derive_extraction(row, operands)
            case _:
                return self._derive_marks(call, row, operands)

    def _derive_marks(self, call: Json, row: Function, operands: Sequence[Value]) -> SqlType:
        """Follow JSON text through a call whose type the form does not show."""
        if row.flow is Flow.MAPS:
            bodies = [get_node(argument, "expr") for argument in get_arguments(call) if "lhs" in argument]
            value = SqlType(Kind.UNKNOWN, json_columns=_list_json_columns(map(self.find, bodies)))
            return value if Trait.REDUCES in row.traits else SqlType(Kind.UNKNOWN, element=value)
        if Trait.REDUCES in row.traits:
            return self._derive_reduction(operands)
        if Trait.LIST_RESULT in row.traits:
            return _keep_marks([self.find(source) for source in row.sources.select(operands)], is_list=True)
        return _UNKNOWN

    def _derive_reduction(self, operands: Sequence[Value]) -> SqlType:
        """Derive the type of a call that names an aggregate, as in `list_aggregate(tags, 'max')`."""
        names = [get_string(operand) for operand in operands[1:2] if not isinstance(operand, Column)]
        returns_element = get_row({"function_name": names[0] if names else None}).flow is Flow.RETURNS
        return _keep_marks([self.find(operands[0])], is_list=False) if returns_element else _UNKNOWN

    def _derive_concatenation(self, operands: Sequence[Value]) -> SqlType:
        kinds = {self.find_kind(operand) for operand in operands}
        if kinds == {Kind.BLOB}:
            return _BLOB
        return _TEXT if kinds & {Kind.TEXT, Kind.LITERAL} else _UNKNOWN

    def _derive_extraction(self, row: Function, operands: Sequence[Value]) -> SqlType:
        has_options = Trait.UNNESTS in row.traits and len(operands) > 1  # They can unnest several levels.
        if not operands or has_options:
            return _UNKNOWN
        subscript = operands[-1]
        return _extract(self.find(operands[0]), None if isinstance(subscript, Column) else get_string(subscript))

    def _find_members(self, call: Json) -> dict[str, SqlType]:
        named = [argument for argument in get_nodes(call, "arguments") if "name" in argument]
        return {
            fold_name(get_text(argument, "name")): self._choose([get_node(argument, "expression")])
            for argument in named
        }

    def _keep_list(self, operands: Sequence[Value]) -> SqlType:
        kept = self._choose(operands)
        return kept if kept.kind is Kind.LIST else _UNKNOWN

    def _choose(self, choices: Sequence[Value]) -> SqlType:
        chosen = _unify([self.find(choice) for choice in choices])
        if chosen.json_columns and any(map(self._is_plain_text, choices)):
            return replace(chosen, json_columns=())  # As in `coalesce(tags, '')`, the statement means text.
        return chosen

    def _is_plain_text(self, value: Value) -> bool:
        text = None if isinstance(value, Column) else read_text(value, self._inputs)
        return text is not None and not text.lstrip().startswith(("[", "{"))


def _find_member_type(path: Value) -> SqlType:
    """Return the type of `document->path`. With a wildcard or several paths, it is a list."""
    if isinstance(path, Column):
        return _UNKNOWN
    text = get_string(path)
    if text is None:
        return _UNKNOWN if get_integer(path) is None else _JSON
    is_path = text.startswith("$")
    return _JSON_LIST if is_path and ("*" in text or ".." in text) else _JSON


def _find_literal_type(constant: Json) -> SqlType:
    if get_node(constant, "literal").get("kind") == "NULL_LITERAL":
        return _NULL
    return _OTHER if get_integer(constant) is None else _LONG


def _find_cast_type(expression: Json) -> SqlType:
    names = [get_text(node, "type_name").upper() for node in walk(get_node(expression, "type_expr"))]
    names = [name for name in names if name]
    if names == ["JSON"]:
        return _JSON
    if names == ["LIST", "JSON"]:
        return _JSON_LIST
    is_double = get_cast_type(expression) == "DOUBLE"
    return _DOUBLE if is_double else SqlType(get_cast_target(expression))


def _find_value_type(value: object) -> SqlType:
    if value is None:
        return _NULL
    if isinstance(value, list):
        has_text = any(isinstance(element, str) for element in cast("list[object]", value))
        return SqlType(Kind.LIST, _TEXT if has_text else _OTHER)
    return _BLOB if isinstance(value, bytes) else _OTHER


def _keep_marks(sources: Sequence[SqlType], *, is_list: bool) -> SqlType:
    """Return the unknown type of a value, or of a list of values, that come from the sources or their elements."""
    values = [source.element or source for source in sources]
    values = [value.element or value for value in values]  # `flatten` takes a list of lists.
    value = SqlType(Kind.UNKNOWN, json_columns=_list_json_columns(values))
    return SqlType(Kind.UNKNOWN, element=value) if is_list else value


def _extract(container: SqlType, member: str | None) -> SqlType:
    if container.kind is Kind.LIST or container.element is not None:
        return container.element or _UNKNOWN
    return container.members.get(fold_name(member or ""), _UNKNOWN)


def _apply_count(row: Function, operands: Sequence[Value], chosen: SqlType) -> SqlType:
    """Return the type of a call that chooses one value, unless a further argument asks for a list of them."""
    if Trait.TOP_N in row.traits:
        ordered_position = 2 if Trait.ORDERS_SECOND in row.traits else 1
        return SqlType(Kind.LIST, chosen) if len(operands) > ordered_position else chosen
    if Trait.FRACTIONS in row.traits and len(operands) > 1:
        fraction = operands[1]
        is_number = not isinstance(fraction, Column) and fraction["class"] == "CONSTANT"
        return chosen if is_number else _UNKNOWN
    return chosen


def _unify(choices: Sequence[SqlType]) -> SqlType:
    """Return the type of an expression that returns one of several values."""
    choices = [choice for choice in choices if choice.kind is not Kind.NULL]
    kinds = {choice.kind for choice in choices}
    if kinds == {Kind.LIST}:
        return SqlType(Kind.LIST, _unify([choice.element or _UNKNOWN for choice in choices]))
    if kinds == {Kind.OTHER}:
        return choices[0] if all(choice == choices[0] for choice in choices) else _OTHER
    if not kinds or not kinds <= {Kind.BLOB, Kind.TEXT, Kind.LITERAL}:
        return _UNKNOWN
    if Kind.BLOB in kinds and Kind.TEXT not in kinds:
        return _BLOB
    if any(choice.is_json for choice in choices):
        return _JSON
    return SqlType(Kind.TEXT, json_columns=_list_json_columns(choices))


def _unite(origins: Sequence[SqlType]) -> SqlType:
    """Return the type of a column that has the values of others, as after a set operation or a full join."""
    kinds = {origin.kind for origin in origins} - {Kind.NULL}
    if len(kinds) == 1:
        return _unify(origins)
    return SqlType(Kind.UNKNOWN, json_columns=_list_json_columns(origins))


def _list_json_columns(types: Iterable[SqlType]) -> tuple[Column, ...]:
    return tuple(dict.fromkeys(column for found in types for column in found.json_columns))
