"""The rules for arithmetic, numeric functions and aggregates, and for casts between numbers, booleans and text."""

import re
from typing import Final

from store.decoding.stated_types import EXACT_DIGITS_MAX
from store.errors import InvalidQueryError
from store.inspection.warning_codes import WarningCode

from ....number_texts import DECIMAL_DIGITS_MAX, count_digits
from ...binding.bindings import Column
from ...binding.postgres.rewriting import US_PER_PART
from ...syntax.expressions import get_call_orders, replace_expressions
from ...syntax.quoting import quote_name
from ...syntax.syntax_tree import Json, get_node, get_nodes, get_strings
from ..hidden_columns import nest_source
from .array_numbers import is_numeric_element
from .epoch_arithmetic import compute_with_epoch
from .rule_actions import COMPARISONS, guard, reject
from .rules import DUCKDB, Call, Rule
from .signatures import (
    ANY,
    ARRAYS,
    BIGINT,
    BLOB,
    DATE,
    DECIMAL,
    DOUBLE,
    EXACT_NUMBERS,
    FLOAT,
    FLOATS,
    HUGEINT,
    INEXACT_NUMERICS,
    INTEGER,
    INTEGERS,
    JSON,
    NULL_TYPE,
    SMALLINT,
    TEXT,
    TIMESTAMPS,
    UNKNOWN,
    UNRESOLVED,
    UNTYPED,
    VARCHAR,
    named,
    takes,
    takes_pair,
)

_NUMERIC: Final = EXACT_NUMBERS | INEXACT_NUMERICS
_INEXACT: Final = takes_pair(INEXACT_NUMERICS, _NUMERIC)
_WHOLE: Final = INTEGERS | UNTYPED | UNRESOLVED
_WIDER: Final = DECIMAL | DOUBLE | INEXACT_NUMERICS | HUGEINT
_COMPARISONS: Final = re.sub(r"\w+_IN ", "", COMPARISONS)
_CHECKED: Final = """CASE WHEN abs($1) > 2 ^ 53 OR abs($1) BETWEEN 1e-300 AND {} THEN error('The numeric ' || $1
    || ' was computed as a double, and lacks digits. Cast it to double precision to accept that.') ELSE {} END"""
_SCALE_MAX: Final = 18
# DuckDB's direct casts between doubles and decimals do not round correctly.
_DECIMAL: Final = f"$1::VARCHAR::DECIMAL(38, {_SCALE_MAX})"
_UNSCALED_SCALE: Final = 10
UNSCALED: Final = f"DECIMAL(38,{_UNSCALED_SCALE})"
_FLOAT_TEXT: Final = r"""CASE WHEN isnan($1) THEN 'NaN' WHEN abs($1) >= {} AND abs($1) < 1e16
    THEN regexp_replace(rtrim(replace($1::VARCHAR, '.', ''), '0'), '^(-?\d)(\d)', '\1.\2')
        || printf('e+%02d', strpos(abs($1)::VARCHAR, '.') - 2)
    ELSE replace(regexp_replace($1::VARCHAR, '\.0$', ''), 'inf', 'Infinity') END"""
_BUCKET: Final = "least(greatest(floor(($1 - $2)::DOUBLE * $4 // ($3 - $2)) + 1, 0), $4 + 1)::INTEGER"
_UNDEFINED: Final = {
    ("sqrt", 1): "$1 < 0",
    ("ln log log10", 1): "$1 <= 0",
    ("log", 2): "$1 <= 0 OR $2 <= 0 OR $1 = 1",
    ("asin acos", 1): "abs($1) > 1 AND NOT isnan($1)",
    ("power pow ^", 2): "NOT isfinite($0) AND isfinite($1::DOUBLE + $2::DOUBLE)",
}


def _convert(call: Call, template: str, operands: list[Json] | None = None) -> Json:
    """Return a call with a template around some of its operands, by default all."""
    changed = {id(one): call.fill(template, one) for one in (call.operands if operands is None else operands)}
    node = call.fill("$0")
    return replace_expressions(
        node, lambda one: changed.get(id(one), one) if one is not node and "class" in one else None
    )


def _divide_integers(call: Call) -> str:
    """Truncate, unless an operand is an integer only because an undeclared field has had no fraction so far."""
    if call.draft.fields or any(call.draft.guessed.values()):
        for one, _ in call.rewriter.types.trace(call.operands, INTEGERS, "::.*|count"):
            if isinstance(one, Column) and call.draft.has_inferred_type(one):
                cause = f"{one.name} is not declared, so its division keeps the fraction"
                remedy = "Cast it to bigint to truncate the result, or to numeric to keep the fraction."
                call.draft.warn(
                    WarningCode.UNDECLARED_DIVISION, one.table, one.name, cause, f"The field {cause}. {remedy}"
                )
                return "$1::DOUBLE // $2"
    return "$1 // $2"


def _divide(call: Call) -> str | None:
    """Divide doubles with `//`, which keeps the fraction too, but fails on zero."""
    is_exact = all(kind in EXACT_NUMBERS for kind in call.types)
    if is_exact and (scale := max(kind.scale for kind in call.types)):
        return f"round($1::DOUBLE * 1e{scale}) // round($2::DOUBLE * 1e{scale})"  # 0.3 / 0.1 must be 3.
    is_safe = bool(call.read_number(call.operands[1]))
    return None if is_safe and "FLOAT" not in call.type_names else "$1::DOUBLE // $2::DOUBLE"


def _compute_exactly(call: Call) -> Json:
    return call.fill("$1::VARCHAR::DOUBLE", _convert(call, _DECIMAL))


def _correct_digits(call: Call) -> str | None:
    """Remove the binary error from arithmetic on a numeric that is a double, so that `29 / 100.0 * 100` is 29."""
    names = {name for _, name in call.rewriter.types.trace(call.operands, named("NUMERIC"), "extract")}
    if "extract" not in names:
        result = "$1::DOUBLE // $2" if call.name == "/" else "$0::DOUBLE"
        size = "greatest(abs($1), abs($2))" if call.name in {"+", "-"} else f"abs({result})"
        return f"round({result}, least(greatest(14 - floor(log10({size})), 0), 300)::INTEGER)"
    factor = call.read_number(call.operands[1])
    is_plain = names <= {"extract", "COLUMN_REF", "VALUE_CONSTANT", "", "min", "max", "lag", "lead"}
    if is_plain and call.name == "*" and factor is not None and factor in {10**3, 10**6, 10**9}:
        return f"round($1 * 1e6) / {1e6 / float(factor)}" if float(factor) < 1e9 else "($1 * 1e6)::HUGEINT * 1000"
    return compute_with_epoch(call)


def _widen_first(call: Call) -> Json:
    """Give the first argument the common type with the last, because DuckDB returns the type of the first."""
    kind = call.rewriter.types.find(call.fill(f"coalesce($1, ${len(call.operands)})"))
    return _convert(call, f"$1::{kind.sql}", call.operands[:1])


def _extract_fraction(call: Call) -> str | None:
    """Give seconds and milliseconds their fraction."""
    unit_us = US_PER_PART.get((call.read_text(call.operands[0]) or "").lower().removesuffix("s"))
    return None if unit_us is None else f"date_part('microseconds', $2) / {unit_us}"


def _extract_part(call: Call) -> str | None:
    part, types = _extract_fraction(call), call.rewriter.types
    # A stored time is finite, and its parts must keep their form to be pushed down.
    for one, _ in types.trace(call.operands[1:], DATE | TIMESTAMPS | VARCHAR | UNKNOWN | UNRESOLVED, "now"):
        is_unknown = isinstance(one, Column) and not (one.stored or one.inputs or one.expression)
        text = "" if isinstance(one, Column) else call.read_text(one) or ""
        if call.types[1] not in UNRESOLVED and (is_unknown or "inf" in text.lower() or types.find(one) in VARCHAR):
            return guard("isinf($2)", "An infinite time has no parts. Exclude it with isfinite().", part or "$0")
    return part


def _round_to_scale(call: Call) -> str | None:
    scale = call.read_number(call.operands[1])
    if scale is not None and 0 <= scale <= _SCALE_MAX:
        kind = f"DECIMAL({min(24 + int(scale), DECIMAL_DIGITS_MAX - 1)}, {int(scale)})"
        value = "$1" if call.types[0] in EXACT_NUMBERS else _DECIMAL
        return f"{call.name}({value}, {int(scale)})::{kind}"
    if call.types[0] in INTEGERS | HUGEINT:
        return f"{call.name}($1::HUGEINT, $2::INTEGER)"
    if call.types[0] in DECIMAL and scale is not None:
        return f"{call.name}($1, {int(scale)})"
    return _round_to_varying_scale(call)


def _round_to_varying_scale(call: Call) -> str:
    """Round the digits of a decimal as an integer, because DuckDB rounds a decimal only to a constant scale."""

    def round_digits(decimal: str, own_scale: int) -> str:
        digits = f"replace(({decimal})::VARCHAR, '.', '')::HUGEINT"
        return f"({call.name}({digits}, $2::INTEGER - {own_scale}) || 'e-{own_scale}')"

    if call.types[0] in DECIMAL:
        own_scale = call.types[0].scale
        precision = int(re.findall(r"\d+", call.types[0].sql)[0])
        # Each row has its own scale, so a double is best if it holds all digits: its text has no trailing zeros.
        kind = "DOUBLE" if precision <= EXACT_DIGITS_MAX else f"DECIMAL(38,{max(own_scale, _UNSCALED_SCALE)})"
        return f"{round_digits('$1', own_scale)}::{kind}"
    fits_decimal = f"abs($1) < 1e19 AND $2 <= {_SCALE_MAX}"
    exact = f"{round_digits(_DECIMAL, _SCALE_MAX)}::DOUBLE"
    return f"CASE WHEN {fits_decimal} THEN {exact} ELSE {call.name}($1, $2::INTEGER) END"


def _round_element(call: Call) -> Json | None:
    return _convert(call, "round($1)") if is_numeric_element(call) else None


def _cast_to_numeric(call: Call) -> str | Json | None:
    [kind], sizes = call.types, get_nodes(get_node(call.node, "type_expr"), "children")
    text = {"DOUBLE": "printf('%.15g', $1)", "FLOAT": "printf('%.6g', $1)"}.get(kind.name)
    if any("query_location" in one for one in sizes):  # The client has chosen the scale.
        is_double = text or kind in INEXACT_NUMERICS
        return _convert(call, text or "$1::VARCHAR") if is_double else None
    if text or kind in INEXACT_NUMERICS:
        return f"{text or '$1'}::DOUBLE" if text or call.operands[0]["class"] != "PARAMETER" else None
    if kind in EXACT_NUMBERS:
        scale = call.types[0].scale
        return "$1" if kind in DECIMAL and scale > 9 else f"$1::DECIMAL({(26 if scale else 24) + scale}, {scale})"
    if (literal := call.read_text(call.operands[0])) is not None:
        is_plain = re.fullmatch(r"-?[0-9]+\.[0-9]+", literal)
        return literal if is_plain else "$1::DOUBLE" if count_digits(literal)[1] else None
    message = "A numeric has at most 10 digits after the point. Cast to numeric(38, 20) or to double precision."
    return guard(r"$1::VARCHAR ~ '\.\d{10}0*[1-9]|[eE]-[1-9]\d'", message)


def _format_numeric(call: Call) -> str:
    types, [operand] = call.rewriter.types, call.operands
    ends = "round|trunc|floor|ceil|ceiling|sign|extract|::.*"
    for one, name in types.trace([operand], named("NUMERIC", "DECIMAL"), ends):
        choices = types.calls[id(one)][2] if name in {"CASE_EXPR", "OPERATOR_COALESCE", "greatest", "least"} else ()
        scales = {types.find(each).scale for each in choices if types.find(each) not in NULL_TYPE}
        if len(scales) > 1 or re.fullmatch(r"/|\^|avg|stddev.*|var.*|sqrt|exp|ln|log.*|pow.*", name):
            raise InvalidQueryError(
                "The text of a numeric quotient, average, power or choice would have other digits than in PostgreSQL."
                " Choose them with round(x, 2), or cast it to double precision first."
            )
    if call.types[0] in DECIMAL and types.find(operand).sql != UNSCALED:
        return r"regexp_replace($1::VARCHAR, '^(-?)\.', '\10.')"
    _, name, parts, _ = types.calls.get(id(operand), (operand, "", (), ()))
    unit = (call.read_text(parts[0]) or "").lower() if name == "extract" else ""
    if unit in {"epoch", "second"} and types.find(parts[1]) not in DATE:
        return "printf('%.6f', $1)"
    decimal = "$1" if call.types[0] in DECIMAL else _CHECKED.format(1e-15, _DECIMAL)
    return rf"regexp_replace(({decimal})::VARCHAR, '\.?0*$', '')"


def _join_texts(call: Call) -> Json | None:
    """Convert the operands of a concatenation to text. Only the functions write a boolean as `t`."""
    kept = TEXT | UNRESOLVED | BIGINT | INTEGER
    others = [one for one, kind in zip(call.operands, call.types, strict=True) if kind not in kept]
    if not others:
        return None
    flags = [one for one in others if call.name != "||" and call.rewriter.types.find(one).name == "BOOLEAN"]
    call = call._replace(node=_convert(call, "left($1::VARCHAR, 1)", flags))
    return _convert(call, "again($1::VARCHAR)", others)


def _interpolate_doubles(call: Call) -> Json | None:
    keys = [get_node(one, "expression") for one in get_call_orders(call.node)]
    is_rounded = any(call.rewriter.types.find(one) in DECIMAL | FLOAT for one in keys)
    return _convert(call, "$1::DOUBLE", keys) if is_rounded else None


def _narrow_series(call: Call) -> str | None:
    sources = (one for query in call.draft.binding.queries for one in query.sources)
    if (source := next((one for one in sources if one.node.get("function") is call.node), None)) is None:
        return "$0::INTEGER[]"
    name = quote_name([*get_strings(source.node, "column_name_alias"), call.name][0])
    nest_source(source)["select_list"] = [call.fill(f"* REPLACE ({name}::INTEGER AS {name})")]
    return "$0"


RULES: Final = (
    Rule("+ - * /", takes_pair(SMALLINT, INTEGER), lambda call: f"again($1::INTEGER {call.name} $2::INTEGER)"),
    Rule("/", takes(_WHOLE, _WHOLE), _divide_integers),
    Rule("+ - *", _INEXACT, _correct_digits),
    Rule("/", _INEXACT, _correct_digits),
    Rule("% mod", _INEXACT, _compute_exactly),
    Rule("nullif lag lead", takes(EXACT_NUMBERS, _WIDER) | takes(EXACT_NUMBERS, INTEGER, _WIDER), _widen_first),
    Rule("/", takes(FLOAT, FLOAT), "$1 // $2"),
    Rule("/", takes(_NUMERIC | FLOATS | UNTYPED, ANY), _divide),
    Rule(
        f"+ - * {_COMPARISONS}",
        takes(FLOAT, EXACT_NUMBERS, rest=EXACT_NUMBERS) | takes(EXACT_NUMBERS, FLOAT),
        lambda call: _convert(call, "$1::DOUBLE"),
    ),
    Rule("sum avg", takes(INEXACT_NUMERICS), _compute_exactly),
    Rule("date_part", 2, _extract_part),
    Rule("date_part", 2, _extract_fraction, DUCKDB),
    Rule("div", takes(INTEGERS, INTEGERS), "$1::HUGEINT // $2"),
    Rule("factorial", 1, "factorial($1::INTEGER)"),
    Rule("div", 2, "trunc(again($1 / $2))"),
    Rule("round", takes(FLOATS), lambda call: None if is_numeric_element(call) else "round_even($1::DOUBLE, 0)"),
    Rule("round trunc", takes(_NUMERIC, INTEGERS), _round_to_scale),
    Rule("floor ceil ceiling", takes(HUGEINT), "$1"),
    Rule("sign", 1, "$0::DOUBLE"),
    *(
        Rule(names, count, f"CASE WHEN {test} THEN error('{names.split()[0]}() is undefined for ' || $1) ELSE $0 END")
        for (names, count), test in _UNDEFINED.items()
    ),
    Rule("width_bucket", 4, f"CASE WHEN $1 + $2 + $3 + $4 IS NOT NULL THEN {_BUCKET} END"),
    Rule("to_hex", takes(INTEGER), "lower(to_hex($1::BIGINT & 4294967295))"),
    Rule("to_hex", takes(BIGINT), "lower(to_hex($1::BIGINT))"),
    Rule("generate_series", takes(INTEGER, INTEGER, rest=INTEGER), _narrow_series),
    Rule("sum", takes(FLOAT), "$0::FLOAT"),
    Rule("corr regr_slope regr_intercept", 2, "nullif($0, 'NaN'::DOUBLE)"),
    Rule("quantile_cont", 1, _interpolate_doubles),
    Rule(
        "::SMALLINT ::INTEGER ::BIGINT",
        takes(INEXACT_NUMERICS),
        lambda call: _convert(call, _CHECKED.format(0, "round($1)")),
    ),
    Rule("::SMALLINT ::INTEGER ::BIGINT", takes(DOUBLE), _round_element),
    Rule("::DECIMAL", 1, _cast_to_numeric),
    Rule("::BIT", 1, reject("A cast to bit is not supported. Use bin(x) for the binary digits of a number.")),
    Rule("::VARCHAR", takes(DOUBLE), _FLOAT_TEXT.format("1e15")),
    Rule("::VARCHAR", takes(FLOAT), _FLOAT_TEXT.format("1e6")),
    Rule("::VARCHAR", takes(DECIMAL | INEXACT_NUMERICS), _format_numeric),
    Rule("concat concat_ws", None, _join_texts),
    Rule("||", takes(rest=~(BLOB | JSON | named("BIT") | ARRAYS)), _join_texts),
)
