"""Tells BLOBs from text by the form of an expression, which also works in a statement that DuckDB cannot bind. Pure."""

from collections.abc import Iterable
from typing import Final, cast

from ..binding.bindings import Column
from ..syntax.constant_times import get_arguments, read_text
from ..syntax.expressions import get_function, get_string, list_alike
from ..syntax.syntax_tree import Json, fold_name, get_node, get_nodes, get_strings, get_text, walk
from .draft import Draft

BLOB: Final = "BLOB"
TEXT: Final = "VARCHAR"
LITERAL: Final = "LITERAL"
"""A text literal or parameter, which takes the type of its context."""
NULL: Final = "NULL"
OTHER: Final = "OTHER"
UNKNOWN: Final = ""
_HEADERS: Final = "HEADERS"
_HEADER: Final = "HEADER"
_STORED: Final = {"_key": BLOB, "_value": BLOB, "_headers": _HEADERS}
_HEADER_MEMBERS: Final = {"key": TEXT, "value": BLOB}
RECORD_COLUMNS: Final = frozenset(_STORED)
_CAST_TYPES: Final = {
    **dict.fromkeys(("varchar", "text", "string", "char", "bpchar", "nvarchar"), TEXT),
    **dict.fromkeys(("blob", "bytea", "binary", "varbinary"), BLOB),
}
TEXT_RESULTS: Final = frozenset({
    "concat_ws", "format", "group_concat", "lcase", "left", "left_grapheme", "listagg", "lower", "lpad", "ltrim",
    "nfc_normalize", "overlay", "printf", "regexp_escape", "regexp_replace", "replace", "reverse", "right",
    "right_grapheme", "rpad", "rtrim", "split_part", "string_agg", "strip_accents", "substr", "substring",
    "substring_grapheme", "translate", "trim", "ucase", "upper", "url_decode", "url_encode",
})  # fmt: skip
"""The functions that take text and return text."""
_RESULTS: Final = {
    **dict.fromkeys((*TEXT_RESULTS, "->>", "decode", "hex", "json_extract_string", "md5"), TEXT),
    **dict.fromkeys(("encode", "from_base64", "from_hex", "unhex"), BLOB),
    **dict.fromkeys(("count", "octet_length"), OTHER),
}
KEEPING_FUNCTIONS: Final = frozenset(("any_value", "arg_max", "arg_min", "first", "last", "max", "min", "nullif"))
"""They return a value of their first argument, unless a further argument asks for a list."""


def get_cast_target(expression: Json) -> str:
    """Return TEXT or BLOB for a CAST or TRY_CAST to such a type, or else OTHER."""
    name = get_text(get_node(expression, "type_expr"), "type_name")
    return _CAST_TYPES.get(name.lower(), OTHER)


def is_cast_to_texts(expression: Json) -> bool:
    """Return whether a cast writes as text any bytes that are inside its operand."""
    names = {get_text(one, "type_name").lower() for one in walk(get_node(expression, "type_expr"))}
    targets = {_CAST_TYPES.get(name) for name in names}
    keeps_bytes = BLOB in targets or not names.isdisjoint(("json", "uuid", "bit"))
    return names - {""} == {"json"} or (TEXT in targets and not keeps_bytes)


def list_choices(expression: Json) -> list[Json]:
    """Return the operands of which CASE, COALESCE or a similar call returns one."""
    if get_function(expression) == "if":
        return get_arguments(expression)[1:]
    is_comparison = get_text(expression, "type").startswith("COMPARE_") or get_function(expression) == "nullif"
    return [] if is_comparison else list_alike(expression)


def _find_header_member(name: str) -> str:
    return _HEADER_MEMBERS.get(fold_name(name), UNKNOWN)


class BinaryTypes:
    def __init__(self, draft: Draft) -> None:
        self._draft = draft
        self._types: dict[int, str] = {}

    def add(self, planned: dict[int, str]) -> None:
        """Take over DuckDB's types of expressions by their ids."""
        self._types = {number: kind for number, kind in self._types.items() if kind != UNKNOWN} | planned

    def find(self, value: Json | Column) -> str:
        if id(value) not in self._types:
            self._types[id(value)] = NULL  # A recursive query takes its types from its first part.
            self._types[id(value)] = self._find_column(value) if isinstance(value, Column) else self._derive(value)
        return self._types[id(value)]

    def may_be_record_bytes(self, value: Json) -> bool:
        """Return whether an expression may be a BLOB that is computed from a key, a value or a header."""
        if self.find(value) not in {BLOB, UNKNOWN}:
            return False
        return self._reads_record_bytes(value)

    def may_contain_record_bytes(self, value: Json) -> bool:
        """Return whether an expression may be a list, a struct or a map with bytes of a key, a value or a header."""
        if value["class"] in {"CONSTANT", "PARAMETER", "STAR"} or self.find(value) in {BLOB, TEXT, LITERAL, NULL}:
            return False
        return self._reads_record_bytes(value)

    def _reads_record_bytes(self, value: Json) -> bool:
        inputs = self._draft.binding.list_inputs(value)
        return any(one.stored is None or one.stored.stored in RECORD_COLUMNS for one in inputs)

    def _find_column(self, column: Column) -> str:
        if column.stored is not None:
            if column.stored.kind is not None:
                return TEXT if column.stored.kind.is_text else OTHER
            return _STORED.get(column.stored.stored, OTHER)
        if column.inputs:
            kinds = {self.find(one) for one in column.inputs} - {NULL}
            return kinds.pop() if len(kinds) == 1 else UNKNOWN
        if column.expression is None:
            return _STORED.get(fold_name(column.name), UNKNOWN) if column.table else UNKNOWN
        kind = self.find(column.expression)
        return TEXT if kind == LITERAL else kind

    def _derive(self, node: Json) -> str:
        if read_text(node, self._draft.inputs) is not None:
            return LITERAL
        if node["class"] == "CONSTANT":
            return NULL if get_node(node, "literal").get("kind") == "NULL_LITERAL" else OTHER
        if node["class"] == "PARAMETER":
            value = self._get_parameter(node)
            return NULL if value is None else BLOB if isinstance(value, bytes) else OTHER
        if node["class"] == "CAST":
            is_json = get_text(get_node(node, "type_expr"), "type_name").lower() == "json"
            return TEXT if is_json else get_cast_target(node)
        column = self._draft.binding.resolve(node)
        if column is not None:
            return self.find(column)
        if node["type"] in {"COLUMN_REF", "ARRAY_EXTRACT", "STRUCT_EXTRACT"}:
            return self._derive_member(node)
        choices = list_choices(node)
        return self._combine(choices) if choices else self._derive_call(node)

    def _derive_member(self, node: Json) -> str:
        if node["class"] == "COLUMN_REF":
            receiver = self._draft.binding.receivers.get(id(node))
            is_header = receiver is not None and self.find(receiver) == _HEADER
            return _find_header_member(get_strings(node, "column_names")[-1]) if is_header else UNKNOWN
        container, subscript = get_nodes(node, "children")
        if self.find(container) == _HEADER:
            return _find_header_member(get_string(subscript) or "")
        return self._find_element(container)

    def _derive_call(self, call: Json) -> str:
        name, arguments = get_function(call), get_arguments(call)
        if name in KEEPING_FUNCTIONS and arguments:
            returns_list = len(arguments) > (1 if name in {"min", "max"} else 2)
            return OTHER if returns_list else self._combine(arguments[:1])
        if name == "||":
            kinds = {self.find(one) for one in arguments}
            if kinds == {BLOB}:
                return BLOB
            return TEXT if kinds & {TEXT, LITERAL} else UNKNOWN
        if name == "unnest" and len(arguments) == 1:
            return self._find_element(arguments[0])
        return _RESULTS.get(name, UNKNOWN)

    def _find_element(self, values: Json) -> str:
        if self.find(values) == _HEADERS:
            return _HEADER
        given = self._get_parameter(values)
        if isinstance(given, list):
            return TEXT if any(isinstance(one, str) for one in cast("list[object]", given)) else OTHER
        return self._combine(get_arguments(values)) if get_function(values) == "list_value" else UNKNOWN

    def _combine(self, choices: Iterable[Json]) -> str:
        kinds = {self.find(one) for one in choices} - {NULL}
        if not kinds or not kinds <= {BLOB, TEXT, LITERAL}:
            return OTHER if kinds == {OTHER} else UNKNOWN
        return BLOB if BLOB in kinds and TEXT not in kinds else TEXT

    def _get_parameter(self, node: Json) -> object:
        return self._draft.inputs.parameters.get(get_text(node, "identifier"))
