"""Rewrites a PostgreSQL client's expressions from the innermost outward, by rules that may depend on types. Blocks.

The result is plain SQL of DuckDB, so a materialized view that stores it keeps its meaning on any node.
"""

import json
import re
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from decimal import Decimal
from typing import Final, NamedTuple, cast

from store.errors import InvalidQueryError

from ...analysis.types import SqlType
from ...binding.postgres.result_names import is_extract
from ...syntax.constant_times import get_arguments, read_number, read_text
from ...syntax.expressions import (
    PER_ROW_FUNCTIONS,
    get_function,
    is_aggregate,
    list_alike,
    make_cast,
    replace_expressions,
    replace_node,
    wrap,
)
from ...syntax.syntax_tree import Json, fold_name, get_node, get_nodes, get_root, get_text, walk
from ..draft import Draft
from .expression_types import ExpressionTypes
from .signatures import Signature

POSTGRESQL: Final = (True,)
DUCKDB: Final = (False,)
BOTH: Final = (True, False)
REPEATED_NODES_MAX: Final = 400
"""A larger operand is not repeated, because nested rewrites would multiply the size of the statement."""
COPIED_NODES_MAX: Final = 1 << 20
_CLAUSE_ORDER: Final = {"cte_map": 0, "from_table": 1, "select_list": 2, "modifiers": 4}
_TYPE_ALIASES: Final = {
    "TEXT": "VARCHAR", "STRING": "VARCHAR", "BYTEA": "BLOB", "INT2": "SMALLINT", "INT4": "INTEGER", "INT8": "BIGINT",
    "FLOAT4": "FLOAT", "FLOAT8": "DOUBLE", "BOOL": "BOOLEAN", "NUMERIC": "DECIMAL",
    "TIMESTAMP WITH TIME ZONE": "TIMESTAMPTZ",
}  # fmt: skip


@dataclass(frozen=True, slots=True)
class Rule:
    """A rewrite of functions, operators, types of nodes and casts such as `::VARCHAR`, with spaces between `names`.

    `types` is a signature of the operands' types, or the number of operands, or None for any.
    `action` is a template for `Call.fill`, or returns one, or an expression, or None to leave the call to later rules.
    """

    names: str
    types: Signature | int | None
    action: "str | Callable[[Call], str | Json | None]"
    dialects: Sequence[bool] = POSTGRESQL


class Call(NamedTuple):
    """An expression whose operands have been rewritten. A replacement may repeat them, but must not change them."""

    node: Json
    name: str
    operands: list[Json]
    draft: Draft
    rewriter: "Rewriter"

    @property
    def types(self) -> list[SqlType]:
        return [*map(self.rewriter.types.find, self.operands)]

    @property
    def type_names(self) -> list[str]:
        return [kind.name for kind in self.types]

    def read_text(self, operand: Json) -> str | None:
        """Return the value of a text literal or parameter. A rule must not treat the two differently."""
        return read_text(operand, self.draft.inputs)

    def read_number(self, operand: Json) -> Decimal | None:
        """Return the value of a numeric literal or parameter."""
        return read_number(operand, self.draft.inputs)

    def fill(self, template: str, *operands: Json) -> Json:
        """Parse SQL in which `$0` is the call, `$1` its first operand, and `again(x)` applies the rules to `x`."""
        values = [{name: one for name, one in self.node.items() if name != "alias"}, *(operands or self.operands)]
        used = [*map(int, re.findall(r"\$(\d+)", template))]
        # The call repeats its own operands. It is rebuilt from their shared values.
        is_rebuilt = not operands and 0 in used and (any(used) or len(used) > 1)
        used = [*filter(None, used), *[*range(1, len(values))] * used.count(0)] if is_rebuilt else used
        is_scalar = not (is_aggregate(self.node) or self.node["class"] == "WINDOW" or "again(" in template)
        if is_scalar and any(used.count(at) > 1 and _is_costly(one) for at, one in enumerate(values)):
            shared = [at for at, one in enumerate(values) if at in used and "literal" not in one]
            body = re.sub(rf"\$({'|'.join(map(str, shared))})\b", r"""("~once"['v\1'])""", template)
            if is_rebuilt:
                names = {id(values[at]): self.fill(f"""("~once"['v{at}'])""") for at in shared}
                values[0] = replace_expressions(values[0], lambda one: names.get(id(one)))
            members = ", ".join(f"v{at}: ${at}" for at in shared)
            template = f'list_transform([{{{members}}}], lambda "~once": {body})[1]'

        def build(node: Json) -> Json:
            if node.get("class") == "PARAMETER":
                return values[int(get_text(node, "identifier").removeprefix("v"))]
            if node.get("function_name") == "again":
                self.rewriter.apply(inner := get_arguments(node)[0], ())
                return inner
            return {name: one for name, one in node.items() if not name.startswith("query_location")}

        text = re.sub(r"('[^']*')|\$(\d+)", lambda found: found[1] or f"$v{found[2]}", template)
        tree: Json = json.loads(self.draft.parser.parse(self.draft.connection, f"SELECT {text}"), object_hook=build)
        if tree.get("error"):
            raise InvalidQueryError(f"The call of {self.name} cannot be translated: {tree['error_message']}")
        return get_nodes(get_root(tree), "select_list")[0]


RuleIndex = dict[tuple[bool, str], list[Rule]]


def index_rules(rules: Iterable[Rule]) -> RuleIndex:
    index: RuleIndex = {}
    for rule in rules:
        for key in ((dialect, name) for dialect in rule.dialects for name in rule.names.split()):
            index.setdefault(key, []).append(rule)
    return index


class Rewriter:
    def __init__(self, draft: Draft, rules: RuleIndex) -> None:
        self.types = ExpressionTypes(draft)
        self._draft, self._rules, self._is_changed = draft, rules, False
        self._is_postgresql = draft.is_postgresql

    def rewrite(self) -> bool:
        """Apply the rules to the whole statement, and return whether it changed. Raises: InvalidQueryError."""
        names = map(_get_name, self._draft.binding.expressions)
        if self._is_postgresql or any((False, one) in self._rules for one in names):
            self.visit()
        return self._is_changed

    def visit(self) -> None:
        """Apply the rules to the expressions that have not been visited yet, so that `types` knows all of them."""
        self._visit(self._draft.tree, ())

    def apply(self, node: Json, queries: Sequence[Json]) -> None:
        call = Call(node, _get_name(node), _list_operands(node), self._draft, self)
        self.types.calls[id(node)] = (node, "extract" if is_extract(node) else call.name, call.operands, queries)
        for rule in self._rules.get((self._is_postgresql, call.name), ()):
            types, action = rule.types, rule.action
            applies = types.matches(call.types) if isinstance(types, Signature) else types in {None, len(call.operands)}
            if not applies:
                continue
            if (result := action if isinstance(action, str) else action(call)) is not None:
                result = call.fill(result) if isinstance(result, str) else result
                if column := self._draft.binding.resolve(result):
                    self._draft.binding.results[id(node)] = column
                replace_node(node, {**result})
                self._is_changed = True
                break
        if self._is_postgresql and (kind := self.types.find_cast(node)):
            wrap(node, lambda one: make_cast(one, kind))
            self._is_changed = True

    def _visit(self, value: object, queries: Sequence[Json]) -> None:
        if isinstance(value, list):
            for one in cast("list[object]", value):
                self._visit(one, queries)
        elif isinstance(value, dict) and (node := cast("Json", value)).get("class") != "TYPE":
            is_query = "cte_map" in node
            for name in sorted(node, key=lambda one: _CLAUSE_ORDER.get(one, 3)) if is_query else [*node]:
                if type(node[name]) in {dict, list}:
                    self._visit(node[name], [*queries, node] if is_query else queries)
            if "class" in node and id(node) not in self.types.calls:
                self.apply(node, queries)


def copy_repeats(tree: Json) -> None:
    """Give each use of a repeated operand its own nodes, because other passes change them in place."""
    seen = set[int]()

    def separate(value: object) -> object:
        if isinstance(value, list):
            return [*map(separate, cast("list[object]", value))]
        if isinstance(value, dict):
            value = {**node} if id(node := cast("Json", value)) in seen else node
            seen.add(id(value))
        return value

    for node in walk(tree):
        node.update({name: separate(one) for name, one in node.items()})
        if len(seen) > COPIED_NODES_MAX:
            raise InvalidQueryError("The statement has too many nested calls. Move some of them into a subquery.")


def _get_name(node: Json) -> str:
    if node["class"] == "CAST":
        name = get_text(get_node(node, "type_expr"), "type_name").upper()
        return "" if node.get("try_cast") else f"::{_TYPE_ALIASES.get(name, name)}"
    return "" if "schema" in node else fold_name(get_text(node, "function_name")) or get_text(node, "type")


def _list_operands(node: Json) -> list[Json]:
    others = [get_node(node, one) for one in ("child", "lhs", "expr") if one in node]
    return get_arguments(node) or list_alike(node) or [*get_nodes(node, "children")] or others


def _is_costly(operand: Json) -> bool:
    return any(
        at > REPEATED_NODES_MAX or get_function(one) in PER_ROW_FUNCTIONS - {"error"}
        for at, one in enumerate(walk(operand))
    )
