"""Gives an untyped parameter the type of the numbers beside it, where DuckDB's choice would change its value. Blocks.

DuckDB's sums and date parts are integers, and an undeclared field is one only until its first fraction arrives. A
parameter beside them is a decimal. In `postgresql`, it also gets a sample value, so that later rules know its type.
"""

import re
from dataclasses import replace
from typing import Final

from ..expressions import is_constant
from ..parameter_types import DECIMAL_SAMPLE, ParameterType, get_quantified
from ..syntax_tree import get_text, walk
from .expression_types import INTEGER
from .rules import BOTH, Call, Rule, RuleIndex, index_rules

_NAMES: Final = (
    "+ - * / // % mod greatest least nullif ifnull CASE_EXPR OPERATOR_COALESCE SUBQUERY COMPARE_EQUAL"
    " COMPARE_NOTEQUAL COMPARE_LESSTHAN COMPARE_GREATERTHAN COMPARE_LESSTHANOREQUALTO COMPARE_GREATERTHANOREQUALTO"
    " COMPARE_BETWEEN COMPARE_IN COMPARE_NOT_IN COMPARE_DISTINCT_FROM COMPARE_NOT_DISTINCT_FROM"
)
_PATTERNS: Final = {
    ParameterType.INSTANT: "TIMESTAMP_NS|TIMESTAMPTZ",
    ParameterType.DOUBLE: "DOUBLE|FLOAT",
    ParameterType.DECIMAL: "HUGEINT|DECIMAL|NUMERIC|DIGITS",
    ParameterType.INTEGER: INTEGER,
}
_SAMPLES: Final = {ParameterType.DOUBLE: 1.0, ParameterType.DECIMAL: DECIMAL_SAMPLE, ParameterType.INTEGER: 1}


def _suggest_type(call: Call) -> None:
    draft = call.draft
    if (hints := draft.parameter_hints) is None:
        return
    constants, array = [*filter(is_constant, call.operands)], get_quantified(call.node)
    if not (nested := {get_text(one, "identifier") for one in walk([constants, array])} - {""}):
        return
    others = [one for one in call.operands if "identifier" not in one or one["identifier"] in draft.inputs.parameters]
    names = {call.rewriter.types.find_name(one) for one in others}
    kind = next((kind for kind, pattern in _PATTERNS.items() if any(re.fullmatch(pattern, one) for one in names)), None)
    if kind is None or (not draft.is_postgresql and call.name in {"*", "/"}):
        return  # A factor is a double in `duckdb`.
    inputs = (one for other in others for one in draft.binding.list_inputs(other))
    is_undeclared = draft.fields and any(one.name in draft.fields.get_fields(one.table) for one in inputs)
    if kind is ParameterType.INTEGER and (is_undeclared or (not draft.is_postgresql and call.name in {"+", "-"})):
        kind = ParameterType.DECIMAL
    if kind in {ParameterType.DOUBLE, ParameterType.DECIMAL}:  # as in `sum(qty) > coalesce($1, 0)`
        hints |= {one: ParameterType.DECIMAL for one in nested if hints.get(one) is ParameterType.INTEGER}
    for name in nested & {get_text(one, "identifier") for one in [*constants, array or {}]}:
        hints.setdefault(name, kind)
        if draft.is_postgresql and array is None and kind in _SAMPLES:
            draft.inputs = replace(draft.inputs, parameters={name: _SAMPLES[kind], **draft.inputs.parameters})


def add_inference(rules: RuleIndex) -> RuleIndex:
    own = index_rules([Rule(_NAMES, None, _suggest_type, BOTH)])
    return rules | {key: [*first, *rules.get(key, ())] for key, first in own.items()}
