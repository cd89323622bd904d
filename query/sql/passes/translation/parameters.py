"""Gives an untyped parameter the type of the operands beside it, where DuckDB's choice would change its value. Blocks.

DuckDB's sums and date parts are integers, and an undeclared field is one only until its first fraction arrives. A
parameter beside them is a decimal. In `postgresql`, it also gets a sample value, so that later rules know its type.
"""

import re
from dataclasses import replace
from functools import partial
from typing import Final

from store.model.fields import AttributeType

from ...analysis.types import Kind, get_cast_target
from ...binding.bindings import Column
from ...binding.parameter_types import BY_DUCKDB_TYPE, DECIMAL_SAMPLE, SAMPLE_VALUES, ParameterType, get_quantified
from ...syntax.expressions import is_constant
from ...syntax.syntax_tree import Json, get_node, get_nodes, get_text, walk
from .rule_actions import COMPARISONS
from .rules import BOTH, Call, Rule, RuleIndex, index_rules
from .signatures import (
    ANY,
    BLOB,
    DATE,
    DECIMAL,
    DOUBLE,
    FLOAT,
    HUGEINT,
    INEXACT_NUMERICS,
    INTEGERS,
    NULL_TYPE,
    TIMESTAMPS,
    TIMESTAMPTZ,
    named,
    takes,
    takes_pair,
    takes_some,
)

_NAMES: Final = f"+ - * / // % mod greatest least nullif ifnull CASE_EXPR OPERATOR_COALESCE SUBQUERY {COMPARISONS}"
_CHOICES: Final = frozenset(("CASE_EXPR", "OPERATOR_COALESCE", "greatest", "least"))
_OPEN_INTEGERS: Final = INTEGERS | NULL_TYPE
_NEIGHBOURS: Final = {
    ParameterType.INSTANT: named("TIMESTAMP_NS", "TIMESTAMPTZ"),
    ParameterType.DOUBLE: DOUBLE,
    ParameterType.DECIMAL: HUGEINT | FLOAT | DECIMAL | INEXACT_NUMERICS,
    ParameterType.INTEGER: INTEGERS,
}
_ENDS_ARITHMETIC: Final = (
    r"(?!([-+*/%]?|mod|min|max|greatest|least|nullif|ifnull|CASE_EXPR|OPERATOR_COALESCE|SUBQUERY|COLUMN_REF)$).*"
)
"""Matches the names of the expressions that do not take their type from numeric operands. A column has no name."""
_SAMPLES: Final = {ParameterType.DOUBLE: 1.0, ParameterType.DECIMAL: DECIMAL_SAMPLE, ParameterType.INTEGER: 1}


def _suggest_type(call: Call) -> None:
    draft = call.draft
    if (hints := draft.parameter_hints) is None:
        return
    constants, array = [*filter(is_constant, call.operands)], get_quantified(call.node)
    open_choices = [one for one in call.operands if _is_open_choice(call, one)]
    if not (nested := {get_text(one, "identifier") for one in walk([constants, open_choices, array])} - {""}):
        return
    others = [one for one in call.operands if "identifier" not in one or one["identifier"] in draft.inputs.parameters]
    others += [] if array else get_nodes(get_node(get_node(call.node, "subquery"), "node"), "select_list")
    found = [*map(call.rewriter.types.find, others)]
    kind = next((kind for kind, allowed in _NEIGHBOURS.items() if takes_some(allowed).matches(found)), None)
    if kind is None or (not draft.is_postgresql and call.name in {"*", "/"}):
        return  # A factor is a double in `duckdb`.
    inputs = [one for other in others for one in draft.binding.list_inputs(other)]
    if takes(rest=TIMESTAMPTZ).matches(found) and not any(
        one.stored and one.stored.kind is AttributeType.TIMESTAMP_NS for one in inputs
    ):
        kind = ParameterType.TIMESTAMP_UTC
    is_undeclared = any(map(draft.has_inferred_type, inputs))
    if kind is ParameterType.INTEGER and (is_undeclared or (not draft.is_postgresql and call.name in {"+", "-"})):
        kind = ParameterType.DECIMAL
    if kind in {ParameterType.DOUBLE, ParameterType.DECIMAL}:  # as in `sum(qty) > coalesce($1, 0)`
        hints |= {one: ParameterType.DECIMAL for one in nested if hints.get(one) is ParameterType.INTEGER}
    for name in nested & {get_text(one, "identifier") for one in [*constants, array or {}]}:
        hints.setdefault(name, kind)
    if draft.is_postgresql and kind in _SAMPLES:
        _assume(call, _SAMPLES[kind])


def _suggest_exact_operands(call: Call) -> None:
    """Make the parameters of a division decimals if nothing gives them a type, as in `n / nullif($1, $2)`.

    PostgreSQL rejects that. A decimal tells 7 from 7.0 on the wire, so the division truncates as for literals.
    """
    types, hints = call.rewriter.types, call.draft.parameter_hints
    if hints is None:
        return
    traced = [*types.trace(call.operands, ANY, _ENDS_ARITHMETIC)]
    expressions = [value for value, _ in traced if not isinstance(value, Column)]
    untyped = [value for value in expressions if "identifier" in value and types.find(value) in NULL_TYPE]
    leaves = [value for value, name in traced if re.fullmatch(_ENDS_ARITHMETIC, name) or not types.list_inputs(value)]
    has_typed_operand = any(types.find(leaf) not in NULL_TYPE for leaf in leaves)
    for parameter in untyped:
        follows_other_operand = has_typed_operand and any(parameter is operand for operand in call.operands)
        if not follows_other_operand:
            hints[get_text(parameter, "identifier")] = ParameterType.DECIMAL


def _is_open_choice(call: Call, operand: Json) -> bool:
    """Return whether an operand chooses only among parameters without a type, as `coalesce($1, $2)` does."""
    types = call.rewriter.types
    return types.get_call_name(operand) in _CHOICES and types.find(operand) in NULL_TYPE


def _follow_cast(call: Call) -> None:
    """Take the type from a cast, which DuckDB does not do for the arguments of a table function."""
    types, [operand] = call.rewriter.types, call.operands
    is_array = types.get_call_name(operand) in {"list_value", "ARRAY_CONSTRUCTOR"}
    if "identifier" not in operand and not is_array:
        return
    name, bracket, rest = types.find(call.node).name.partition("[]")
    kind = BY_DUCKDB_TYPE.get(name)
    if rest or kind is None or name == "UINTEGER":
        return
    sample = DECIMAL_SAMPLE if kind is ParameterType.DECIMAL else SAMPLE_VALUES[kind]
    if is_array:  # as in `ARRAY[$1, $2]::bigint[]`
        _assume(call._replace(operands=[*types.calls[id(operand)][2]]), sample)
    elif not bracket:
        _assume(call, sample)
    elif kind is not ParameterType.DECIMAL:
        _assume(call, [sample])


def _assume_scale(call: Call) -> None:
    value, scale = call.operands
    _assume(call._replace(operands=[value]), DECIMAL_SAMPLE)
    _assume(call._replace(operands=[scale]), 1)


def _assume_positions(call: Call) -> None:
    _assume(call._replace(operands=call.operands[1:]), 1)


def _assume_bytes(call: Call) -> None:
    """Make a parameter that is joined to bytes a `bytea`. In `(_key || $1)::text` it is text, as clients expect."""
    casts = [node for node in walk(call.draft.tree) if get_cast_target(node) == Kind.TEXT]
    if not any(node is call.node for node in walk(casts)):
        _assume(call, SAMPLE_VALUES[ParameterType.BINARY])


def _assume(call: Call, sample: object) -> None:
    """Give a sample to the parameters that are operands, or among which an operand such as a CASE chooses."""
    types, operands = call.rewriter.types, [*call.operands]
    for operand in operands:
        if _is_open_choice(call, operand):
            operands += types.calls[id(operand)][2]
    samples = {get_text(one, "identifier"): sample for one in operands if "identifier" in one}
    call.draft.inputs = replace(call.draft.inputs, parameters={**samples, **call.draft.inputs.parameters})


_RULES: Final = (
    Rule("/", 2, _suggest_exact_operands),
    Rule(_NAMES, None, _suggest_type, BOTH),
    Rule("::INTEGER ::BIGINT", 1, _follow_cast, BOTH),
    Rule("::DOUBLE ::DECIMAL ::DATE ::TIMESTAMP ::TIMESTAMPTZ ::INTERVAL ::LIST", 1, _follow_cast),
    Rule("round trunc", 2, _assume_scale),
    Rule("abs ceil ceiling exp floor ln round sign sqrt trunc", takes(NULL_TYPE), partial(_assume, sample=1.0)),
    Rule("sum", takes(NULL_TYPE), partial(_assume, sample=DECIMAL_SAMPLE)),
    Rule("left right ARRAY_SLICE", None, _assume_positions),
    Rule("pow power ^", takes(_OPEN_INTEGERS, _OPEN_INTEGERS), partial(_assume, sample=1.0)),
    Rule("quantile_cont quantile_disc percentile_cont percentile_disc", 1, partial(_assume, sample=1.0), BOTH),
    Rule("+", takes(TIMESTAMPS, NULL_TYPE), partial(_assume, sample=SAMPLE_VALUES[ParameterType.INTERVAL])),
    Rule("||", takes_pair(BLOB, NULL_TYPE), _assume_bytes),
    Rule("-", takes_pair(DATE, NULL_TYPE), partial(_assume, sample=SAMPLE_VALUES[ParameterType.DATE])),
    Rule(
        "generate_series",
        takes(INTEGERS, _OPEN_INTEGERS, rest=_OPEN_INTEGERS) | takes(NULL_TYPE, INTEGERS),
        partial(_assume, sample=1),
    ),
)


def add_inference(rules: RuleIndex) -> RuleIndex:
    return rules | {key: [*first, *rules.get(key, ())] for key, first in index_rules(_RULES).items()}
