"""The types that a statement's expressions have in PostgreSQL, under DuckDB's names. Blocks.

DuckDB describes one call at a time, with typed columns in place of its operands. So the rest of the statement need not
be valid yet, and statements share the cached descriptions. These names are not DuckDB's:

- `NUMERIC` is a `numeric` that DuckDB computes as a double, such as an average or a quotient.
- `DIGITS` is a double that was cast to `numeric`, which keeps 15 digits.
- `UNKNOWN` is a text literal or parameter, `NULL` is a null or a parameter without a value, and `?` was not found.
"""

# pyarrow carries partial types:
# pyright: reportUnknownMemberType=false

import re
from collections.abc import Iterator, Mapping, Sequence
from datetime import time
from decimal import Decimal
from functools import cached_property
from typing import TYPE_CHECKING, Final, NamedTuple, cast

from ...analysis.lineage import Value
from ...analysis.types import SqlType, parse_type
from ...binding.bindings import Column
from ...binding.bound_plan import VALUE_TYPES
from ...syntax.constant_times import read_text
from ...syntax.errors import DuckDbError, SqlFault
from ...syntax.expressions import (
    NULL,
    is_constant,
    make_call,
    make_cast,
    make_reference,
    make_select,
    make_string,
    replace_expressions,
)
from ...syntax.quoting import quote_name
from ...syntax.syntax_tree import Json, get_node, get_root, get_text
from ..draft import Draft
from .signatures import (
    ANY,
    BIGINT,
    DATE,
    DOUBLE,
    FLOATS,
    HUGEINT,
    INTEGER,
    INTEGERS,
    NULL_TYPE,
    SCALARS,
    SMALLINT,
    UNKNOWN,
    Signature,
    TypeSet,
    based_on,
    named,
    takes,
    takes_some,
)

if TYPE_CHECKING:
    import pyarrow as pa

_STORED: Final = {
    "_key": "BLOB", "_value": "BLOB", "long": "BIGINT", "double": "DOUBLE", "json": "VARCHAR",
    "string": "VARCHAR", "boolean": "BOOLEAN", "timestamp": "TIMESTAMPTZ", "timestamp(us)": "TIMESTAMPTZ",
    "timestamp(ns)": "TIMESTAMP_NS",
}  # fmt: skip
_STAND_INS: Final = {"NUMERIC": "DOUBLE", "DIGITS": "DOUBLE", "TIMESTAMP_NS": "TIMESTAMPTZ", "UNKNOWN": "VARCHAR"}
_ROUNDING: Final = "round trunc floor ceil ceiling sign"
_POWERS: Final = "sqrt exp ln log log10 power pow ^"
_KEEPING: Final = (
    f"{_ROUNDING} + - * % @ mod abs sum min max greatest least nullif CASE_EXPR OPERATOR_COALESCE lag lead first_value"
    " last_value nth_value"
)
_WIDER_OR_NARROWER_INTEGERS: Final = TypeSet(lambda kind: kind.name.endswith("INT"))
_WITHOUT_PRECISION: Final = TypeSet(lambda kind: kind in SCALARS and kind.sql == kind.name)
_ANY_OPERANDS: Final = takes(rest=ANY)
_WITHOUT_DOUBLES: Final = takes(rest=~based_on("DOUBLE", "FLOAT", "?"))


class _Result(NamedTuple):
    """PostgreSQL's type for some calls, if DuckDB's is in `described`. Spaces separate the `names`."""

    names: str
    described: TypeSet
    operands: Signature
    sql: str


def _make_decimal_result(scale: int) -> _Result:
    """Leave room for a fraction, because DuckDB would otherwise round the other operand of a CASE or a UNION."""
    widest = TypeSet(lambda kind: kind.sql == f"DECIMAL(38,{scale})")
    return _Result("sum *", widest, _ANY_OPERANDS, f"DECIMAL({26 + scale},{scale})")


_RESULTS: Final = (
    _Result(
        "length char_length character_length octet_length bit_length strpos position array_length array_upper"
        " cardinality json_array_length ntile GROUPING_FUNCTION width_bucket generate_subscripts",
        _WIDER_OR_NARROWER_INTEGERS, _ANY_OPERANDS, "INTEGER",
    ),
    _Result("-", BIGINT, takes(DATE | UNKNOWN, DATE | UNKNOWN), "INTEGER"),
    _Result("gcd lcm", BIGINT, takes(INTEGER | SMALLINT, rest=INTEGER | SMALLINT), "INTEGER"),
    _Result("sum", HUGEINT, takes(INTEGER | SMALLINT), "BIGINT"),
    _Result("regr_count", named("UINTEGER"), _ANY_OPERANDS, "BIGINT"),
    _Result("% & | mod greatest least CASE_EXPR OPERATOR_COALESCE", SMALLINT,
        takes_some(based_on("INTEGER", "UINTEGER")), "INTEGER"),
    *map(_make_decimal_result, range(10)),
    _Result("date_part", BIGINT, _ANY_OPERANDS, "DOUBLE"),
    _Result("extract", BIGINT | DOUBLE, _ANY_OPERANDS, "NUMERIC"),
    _Result(_ROUNDING, _WITHOUT_PRECISION, takes(INTEGERS | FLOATS), "DOUBLE"),
    _Result(_POWERS, DOUBLE, takes(INTEGERS), "DOUBLE"),
    _Result("power pow ^", DOUBLE, takes(INTEGERS, INTEGERS), "DOUBLE"),
    _Result("::DECIMAL", DOUBLE, takes(FLOATS | named("DIGITS")), "DIGITS"),
    _Result(_KEEPING, DOUBLE,
        _WITHOUT_DOUBLES & takes(rest=~based_on("NUMERIC")) & takes_some(based_on("DIGITS")), "DIGITS"),
    _Result(
        f"{_KEEPING} {_POWERS} / div ::DECIMAL VALUE_CONSTANT avg stddev stddev_pop stddev_samp variance var_pop"
        " var_samp",
        DOUBLE, _WITHOUT_DOUBLES, "NUMERIC",
    ),
)  # fmt: skip
"""The calls whose type is not DuckDB's. The first row that matches applies."""
_NAMED_RESULTS: Final = [(frozenset(result.names.split()), result) for result in _RESULTS]
_CONVERTED: Final = {name for names, result in _NAMED_RESULTS if result.sql not in _STAND_INS for name in names}


class ExpressionTypes:
    def __init__(self, draft: Draft) -> None:
        self.draft = draft
        self.calls: dict[int, tuple[Json, str, Sequence[Json], Sequence[Json]]] = {}
        """Each expression by its id, with its name and operands before any rewrite, and the queries around it."""
        self._types: dict[int, SqlType] = {}
        self._casts: dict[int, str] = {}

    def get_call_name(self, value: Value) -> str:
        return self.calls[id(value)][1] if id(value) in self.calls else ""

    def find_cast(self, call: Json) -> str | None:
        """Return the type to which DuckDB's result must be converted, if any."""
        if self.calls[id(call)][1] in _CONVERTED:
            self.find(call)
        return self._casts.get(id(call))

    def find(self, value: Value) -> SqlType:
        is_parameter = not isinstance(value, Column) and "identifier" in value  # Inference may give it a type later.
        if id(value) not in self._types or (is_parameter and self._types[id(value)] in NULL_TYPE):
            self._types[id(value)] = parse_type("NULL")  # A recursive query takes its types from its first part.
            sql = self._find_column(value) if isinstance(value, Column) else self._derive(value)
            self._types[id(value)] = parse_type(sql)
        return self._types[id(value)]

    def trace(self, values: Sequence[Json], kinds: TypeSet, ends: str) -> Iterator[tuple[Value, str]]:
        """Yield the values of some types from which these are computed, with names, as far as the calls in `ends`."""
        pending, seen = list[Value](values), set[int]()
        for value in pending:
            if id(value) in seen or self.find(value) not in kinds:
                continue
            seen.add(id(value))
            name = self.get_call_name(value)
            yield value, name
            if not re.fullmatch(ends, name):
                pending += self.list_inputs(value)

    def list_inputs(self, value: Value) -> Sequence[Value]:
        if isinstance(value, Column):
            return value.inputs or ([value.expression] if value.expression else [])
        column = None if "literal" in value else self.draft.binding.resolve(value)
        return [column] if column else self.calls[id(value)][2] if id(value) in self.calls else []

    def _find_column(self, column: Column) -> str:
        if column.stored:
            kind = column.stored.kind or column.stored.stored
            return "INTEGER" if column.name == "_partition" else _STORED.get(kind, "?")
        found = {self.find(value).sql for value in self.list_inputs(column)}
        kinds = sorted(found - {"NULL", "UNKNOWN"}) or [
            "VARCHAR" if column.source and found else max(found, default="?")
        ]
        if len(kinds) == 1 or "?" in kinds:
            return kinds[0]
        kind = self._describe(make_call("greatest", *(make_reference(f"~{at}") for at in range(len(kinds)))), kinds)
        return "NUMERIC" if kind == "DOUBLE" and not {"DOUBLE", "FLOAT"} & {*kinds} else kind

    def _derive(self, node: Json) -> str:
        _, name, operands, queries = self.calls.setdefault(id(node), (node, "", (), ()))
        if node["class"] in {"COMPARISON", "CONJUNCTION", "BETWEEN"} or node.get("subquery_type") in {"ANY", "EXISTS"}:
            return "BOOLEAN"
        if node["class"] == "PARAMETER":
            return _name_value_type(self.draft.inputs.parameters.get(get_text(node, "identifier")))
        if kind := {"STRING": "UNKNOWN", "NULL_LITERAL": "NULL"}.get(get_text(get_node(node, "literal"), "kind")):
            return kind
        if number := re.fullmatch(r"-?(\d{1,18})(?:\.(\d{1,18}))?", get_text(get_node(node, "literal"), "text")):
            whole, scale = number[1], len(number[2] or "")  # Literals vary too much to be cached.
            return f"DECIMAL({len(whole) + scale},{scale})" if scale else _name_value_type(int(whole))
        if node["class"] in {"COLUMN_REF", "SUBQUERY", "POSITIONAL_REFERENCE"} or name == "COLUMN_REF":
            kind = self.find(column).sql if (column := self.draft.binding.resolve(node)) else "?"
            return self._describe_in_scope(node, queries) if kind == "?" else kind
        if (kind := self._describe_call(node, keeps_constants=False)) == "?":
            kind = self._describe_call(node, keeps_constants=True)
        for names, result in _NAMED_RESULTS:
            if name not in names:
                continue
            operand_types = [*map(self.find, operands)]
            if parse_type(kind) in result.described and result.operands.matches(operand_types):
                self._casts[id(node)] = result.sql if result.sql != kind and result.sql not in _STAND_INS else ""
                return result.sql
        return kind

    def _describe_call(self, call: Json, *, keeps_constants: bool) -> str:
        kinds: list[str] = []

        def find_stand_in(node: Json) -> Json | None:
            if node is call or id(node) not in self.calls or node["class"] in {"CONSTANT", "LAMBDA"}:
                return None
            if keeps_constants and is_constant(node) and node["class"] != "PARAMETER":
                return None
            # Text stays, as a literal does, because `NULL || x` has no type. An empty one may be an invalid sample.
            if node["class"] == "PARAMETER" and (text := read_text(node, self.draft.inputs)):
                return make_string(text)
            if (kind := self.find(node).sql) in {"?", "NULL", "UNKNOWN"}:
                return None if kind == "?" else NULL
            kinds.append(kind)
            return make_reference(f"~{len(kinds) - 1}")

        is_cast = call["class"] == "CAST"
        return self._describe(call | {"child": NULL} if is_cast else replace_expressions(call, find_stand_in), kinds)

    def _describe(self, expression: Json, kinds: Sequence[str]) -> str:
        parser, connection = self.draft.parser, self.draft.connection
        text = parser.format_sql(connection, make_select(expression | {"alias": "~", "distinct": False}))
        if names := ", ".join(f'"~{at}"' for at in range(len(kinds))):
            nulls = ", ".join(f"NULL::{_STAND_INS.get(one, one)}" for one in kinds)
            text += f" FROM (SELECT {nulls}) operands({names}) GROUP BY {names}"
        return self._fetch_type(text, {})

    def _describe_in_scope(self, node: Json, queries: Sequence[Json]) -> str:
        """Describe a name that the binder cannot trace, with the FROM clauses of as few queries as it needs."""

        def simplify(one: Json) -> Json | None:
            if one.get("type") == "JOIN" and one.get("condition", NULL) != NULL and one.get("ref_type") != "ASOF":
                return replace_expressions(one | {"condition": NULL}, simplify)
            return self._make_stand_in(one) if one.get("class") == "PARAMETER" else None

        parser, connection = self.draft.parser, self.draft.connection
        for count in range(1, len(queries) + 1):
            item, tree = node, make_select(node)
            for at, query in enumerate(reversed(queries)):
                root = get_root(tree := make_select(item))
                root |= {one: query[one] for one in ("cte_map", "from_table")[: 1 + (at < count)] if one in query}
                item = Json({"class": "SUBQUERY"}, type="SUBQUERY", subquery_type="SCALAR", subquery={"node": root})
                item["comparison_type"] = "INVALID"
            text = parser.format_sql(connection, replace_expressions(tree, simplify))
            if (kind := self._fetch_type(text, self._tables)) != "?":
                return kind
        return "?"

    def _make_stand_in(self, parameter: Json) -> Json:
        """Return a constant with the type of a parameter's value."""
        value = self.draft.inputs.parameters.get(get_text(parameter, "identifier"))
        kind = _name_value_type(value)
        if isinstance(value, str):
            constant = make_string(value)
        elif kind == "NULL" or kind.endswith("[][]"):
            constant = NULL
        elif kind.endswith("[]"):
            constant = make_call("list_value", make_cast(NULL, kind.removesuffix("[]")))
        else:
            constant = make_cast(NULL, _STAND_INS.get(kind, kind))
        return constant | {"alias": parameter["alias"]} if "alias" in parameter else constant

    def _fetch_type(self, query: str, tables: "Mapping[str, pa.Schema]") -> str:
        connection, cache = self.draft.connection, self.draft.parser.types
        key = f"{query} {[(name, one.names, one.types) for name, one in tables.items()]}"
        if (kind := cache.get(key)) is None:
            for name, schema in tables.items():
                connection.register(f"columns of {name}", schema.empty_table())
                query = f"WITH {quote_name(name)} AS (FROM {quote_name(f'columns of {name}')}) FROM ({query})"
            try:
                kind = str(connection.compute(f"FROM (DESCRIBE {query}) SELECT column_type"))
            except DuckDbError as error:
                if error.fault is not SqlFault.STATEMENT:
                    raise
                kind = "?"
            kind = kind.replace(" WITH TIME ZONE", "TZ").replace('"NULL"', "NULL")
            cache.put(key, kind, len(key) + len(kind))
        return kind

    @cached_property
    def _tables(self) -> "dict[str, pa.Schema]":
        return self.draft.list_tables()


def _name_value_type(value: object) -> str:
    if isinstance(value, list):
        kind = min({*map(_name_value_type, cast("list[object]", value))} - {"NULL"}, default="UNKNOWN")
        return f"{_STAND_INS.get(kind, kind)}[]"
    if isinstance(value, int) and value.bit_length() > 31:
        return "BIGINT"
    if isinstance(value, Decimal) and isinstance(power := value.as_tuple().exponent, int) and -19 < power <= 0:
        return f"DECIMAL({19 - power},{-power})"
    names = VALUE_TYPES | {str: "UNKNOWN", Decimal: "NUMERIC", time: "TIME"}
    kind = next((name for one, name in names.items() if isinstance(value, one)), "NULL")
    return "TIMESTAMPTZ" if kind == "TIMESTAMP" and getattr(value, "tzinfo", None) else kind
