"""The expressions for which the dialect `postgresql` promises PostgreSQL's result.

`grid_results.py` compares every cell with PostgreSQL, and `make reference` lists them in the manual.
"""

import re
from enum import Enum
from itertools import product
from typing import NamedTuple

from .generator import LEAVES, split_choices
from .operands import FAMILIES


class Shape(Enum):
    ROW = "row"
    SET = "set"
    AGGREGATE = "aggregate"
    WINDOW = "window"


class Difference(NamedTuple):
    """The operands that meet `condition`, which PostgreSQL evaluates, are not compared. The manual shows `text`."""

    condition: str
    text: str


class Entry(NamedTuple):
    """Expressions over the operands `a` to `d`, and their signatures. Semicolons separate the choices in both.

    A signature has a type or a family for each operand, where `x|y` is either and `same` repeats the first operand's
    type. In an expression, `<name>` stands for each of those constants in the generator's `LEAVES`.
    """

    expressions: str
    signatures: str
    difference: Difference | None = None


class Section(NamedTuple):
    title: str
    entries: list[Entry]
    shape: Shape = Shape.ROW


class Cell(NamedTuple):
    expression: str
    kinds: tuple[str, ...]
    shape: Shape
    difference: Difference | None

    def __str__(self):
        return f"{self.expression} of {', '.join(self.kinds)}"


CONSTANT = re.compile(r"<([a-z]+)>")
_COMPARISONS = "a = b; a <> b; a < b; a <= b; a > b; a >= b; a IS DISTINCT FROM b; a IS NOT DISTINCT FROM b"
_CHOICES = "coalesce(a, b); nullif(a, b); CASE WHEN a IS NULL THEN b ELSE a END"
_IS_NOT_FINITE = "a::text ~ 'NaN|Infinity'"
_EQUAL_INTERVALS = "Of equal intervals, such as `1 day` and `24 hours`, another one can come first."
_TIED_PAIR = Difference("a = b AND a::text <> b::text", _EQUAL_INTERVALS)
_TIED_GROUP = Difference("a::text = '24:00:00'", _EQUAL_INTERVALS)
_LARGE_PRODUCT = Difference("abs(a::numeric * b) >= 1e12", "A product of 10¹² or more can fail with an overflow.")
_NAN_BY_ZERO = Difference("a = 'NaN' AND b = 0", "NaN divided by zero is an error.")
_NO_SPECIAL_NUMERIC = Difference(_IS_NOT_FINITE, "NaN and the infinities are an error.")
_LARGE_NUMERIC = Difference("abs(a) >= 1e20", "NaN, the infinities and values of 10²⁰ or more are an error.")
_EXTREME_POWER = Difference(
    "abs(a::float8) > 700", "An overflow gives infinity and an underflow 0, instead of an error."
)
_INFINITE_ANGLE = Difference("abs(a) = 'Infinity'", "An infinite angle gives NaN instead of an error.")
_NAN_BUCKET = Difference("a = 'NaN'", "NaN is above the last bucket, instead of an error.")
_ZERO_BYTE = Difference(r"position('\x00' IN a) > 0", "A zero byte becomes a character, instead of an error.")
_FIELD_ZERO = Difference("b = 0", "Field 0 is empty text instead of an error.")
_NEGATIVE_LENGTH = Difference(
    "c < 0 AND a || b IS NULL", "A negative length is an error even if another operand is null."
)
_EARLY_DIFFERENCE = Difference(
    "least(a, b) < '1970-01-01 00:00Z'::timestamptz",
    "Before 1970, the same length can be divided differently into days and a time.",
)
_MEAN_OF_MONTHS = Difference("a::text ~ 'mon|year'", "A mean of months or years can differ by a fraction of a second.")
_LARGE_DEVIATION = Difference("abs(a::numeric) > 1e6", "For values above a million, PostgreSQL keeps fewer digits.")
_NAN_REGRESSION = Difference(_IS_NOT_FINITE, "If an operand is NaN or infinite, the result is null instead of NaN.")
_COLLECTING = "json_agg(a ORDER BY a); array_agg(a ORDER BY a); array_agg(a ORDER BY a DESC)"

# fmt: off
SECTIONS = [
    Section("Comparisons and conditions", [
        Entry(_COMPARISONS, "number number; datetime datetime; text|boolean|bytea|time|interval|array same"),
        Entry("a BETWEEN b AND c; a IN (b, c); a NOT IN (b, c)", "sortable same same"),
        Entry("a IS NULL; a IS NOT NULL", "sortable|boolean|bytea|document|array"),
        Entry("a AND b; a OR b", "boolean boolean"),
        Entry("NOT a; a IS TRUE; a IS NOT TRUE; a IS FALSE; a IS NOT FALSE", "boolean"),
        Entry(_CHOICES, "sortable|boolean same; integer bigint|numeric|double; bigint|numeric|double integer"),
        Entry("greatest(a, b); least(a, b)", "number|text|boolean|datetime|time same; integer bigint|numeric|double"),
        Entry("greatest(a, b); least(a, b)", "interval interval", _TIED_PAIR),
        Entry("(a, b) = (c, d); (a, b) < (c, d)", "bigint text bigint text"),
    ]),
    Section("Numbers", [
        Entry("a + b; a - b", "number number"),
        Entry("a * b", "whole|float whole|float; numeric float; float numeric"),
        Entry("a * b", "exact numeric; numeric whole", _LARGE_PRODUCT),
        Entry("a / b", "exact number"),
        Entry("a / b", "float number", _NAN_BY_ZERO),
        Entry("a % b; mod(a, b); div(a, b)", "exact exact"),
        Entry("a & b; a | b", "whole whole"),
        Entry("gcd(a, b); lcm(a, b)", "integer|bigint same"),
        Entry("-a; abs(a); sign(a); round(a); trunc(a); floor(a); ceil(a); ceiling(a)", "number"),
        Entry("round(a, b); trunc(a, b)", "exact count"),
        Entry("round(a, 2); trunc(a, 1)", "exact"),
        Entry("round(a::numeric, 2)", "double", _LARGE_NUMERIC),
        Entry("sqrt(a); cbrt(a); ln(a); log(a); log10(a)", "number"),
        Entry("exp(a)", "number", _EXTREME_POWER),
        Entry("power(a, b); a ^ b", "number count"),
        Entry("sin(a); cos(a)", "double", _INFINITE_ANGLE),
        Entry("atan(a); degrees(a); radians(a)", "double"),
        Entry("width_bucket(a, 0, 10, 4)", "numeric|double", _NAN_BUCKET),
        Entry("to_hex(a)", "integer|bigint"),
        Entry("to_char(a, <digits>)", "number", _NO_SPECIAL_NUMERIC),
    ]),
    Section("Casts", [
        Entry("a::smallint; a::integer; a::bigint; a::numeric; a::real; a::float8", "number"),
        Entry("a::numeric(12, 2)", "number", _NO_SPECIAL_NUMERIC),
        Entry("a::integer", "boolean"),
        Entry("a::boolean", "integer"),
        Entry("a::text", "sortable|boolean|array"),
        Entry("a::varchar(3)", "text|bigint"),
        Entry("a::date; a::timestamp; a::timestamptz; date(a)", "datetime"),
        Entry("a::time; a::timestamp(0); a::timestamptz(3)", "timestamp|timestamptz"),
        Entry("a::json; a::jsonb", "document"),
    ]),
    Section("Text", [
        Entry("a || b", "text sortable|boolean; bigint|double|date text; bytea bytea"),
        Entry("concat(a, b); concat_ws('-', a, b); format('%s: %s', a, b)", "text sortable|boolean"),
        Entry("length(a); char_length(a); octet_length(a); ascii(a); md5(a)", "text"),
        Entry("lower(a); upper(a); initcap(a); reverse(a); quote_literal(a); quote_nullable(a)", "text"),
        Entry("trim(a); btrim(a); ltrim(a); rtrim(a)", "text"),
        Entry("btrim(a, b); ltrim(a, b); rtrim(a, b); trim(BOTH b FROM a)", "text text"),
        Entry("strpos(a, b); position(b IN a); starts_with(a, b); string_to_array(a, b)", "text text"),
        Entry("replace(a, b, c); translate(a, b, c)", "text text text"),
        Entry("left(a, b); right(a, b); repeat(a, b); substr(a, b); substring(a FROM b)", "text count"),
        Entry("lpad(a, b); rpad(a, b); lpad(a, b, '*'); rpad(a, b, '*')", "text count"),
        Entry("split_part(a, ' ', b)", "text count", _FIELD_ZERO),
        Entry("substr(a, b, c); substring(a FROM b FOR c)", "text count count", _NEGATIVE_LENGTH),
        Entry("length(a); octet_length(a); md5(a); sha256(a)", "bytea"),
        Entry("convert_from(a, 'UTF8')", "bytea", _ZERO_BYTE),
        Entry("encode(a, 'hex'); encode(a, 'base64'); encode(a, 'escape')", "bytea"),
        Entry("convert_to(a, 'UTF8')", "text"),
    ]),
    Section("Patterns", [
        Entry("a LIKE b; a ILIKE b", "text text"),
        Entry("a LIKE <like>; a NOT LIKE <like>; a ILIKE <like>; a NOT ILIKE <like>", "text"),
        Entry("a LIKE ANY (b); a ILIKE ANY (b); a NOT LIKE ALL (b)", "text text[]"),
        Entry("a ~ <pattern>; a ~* <pattern>; a !~ <pattern>; a !~* <pattern>", "text"),
        Entry("substring(a FROM <pattern>); regexp_match(a, <pattern>); regexp_split_to_array(a, <pattern>)", "text"),
        Entry(r"regexp_replace(a, <pattern>, '[\&]'); regexp_replace(a, <pattern>, '', 'gi')", "text"),
    ]),
    Section("Dates, times and intervals", [
        Entry("a + b; a - b", "datetime|time|interval interval; date count"),
        Entry("a + b", "interval datetime; date time"),
        Entry("a - b", "datetime|time same; date|timestamptz timestamp; timestamp date|timestamptz"),
        Entry("a - b", "date timestamptz; timestamptz date", _EARLY_DIFFERENCE),
        Entry("a * b; a / b", "interval count"),
        Entry("-a; a * 1.5", "interval"),
        Entry("age(a, b)", "timestamp|timestamptz same"),
        Entry("date_trunc('<unit>', a); extract(<part> FROM a); date_part('<part>', a)", "timestamp|timestamptz"),
        Entry("date_trunc('<unit>', a); date_part('<part>', a)", "date"),
        Entry("extract(year FROM a); extract(month FROM a); extract(day FROM a); extract(dow FROM a)", "date"),
        Entry("extract(<span> FROM a); date_part('<span>', a)", "interval"),
        Entry("extract(hour FROM a); extract(minute FROM a); extract(second FROM a); extract(epoch FROM a)", "time"),
        Entry("date_trunc('day', a, <zone>)", "timestamptz"),
        Entry("a AT TIME ZONE <zone>", "timestamp|timestamptz"),
        Entry("date_bin('6 hours', a, b)", "timestamp|timestamptz same"),
        Entry("to_char(a, <format>)", "datetime"),
        Entry("to_date(to_char(a, 'DD.MM.YYYY'), 'DD.MM.YYYY')", "date"),
        Entry("to_timestamp(to_char(a, 'YYYYMMDD HH24:MI'), 'YYYYMMDD HH24:MI')", "timestamp"),
        Entry("to_timestamp(a)", "integer|numeric"),
        Entry("make_date(2026, a, b); make_interval(days => a, hours => b)", "count count"),
        Entry("isfinite(a)", "datetime"),
    ]),
    Section("Arrays", [
        Entry("a[b]; a[b:2]; a[2:b]", "array count"),
        Entry("ARRAY[a, b]", "bigint|double|text|boolean|date|timestamptz same"),
        Entry("cardinality(a); array_length(a, 1); array_to_string(a, ','); array_to_string(a, ',', '?')", "array"),
        Entry("a || b; array_cat(a, b); a @> b; a <@ b; a && b", "array same"),
        Entry("a || b; array_append(a, b); array_remove(a, b); array_position(a, b)", "bigint[] bigint; text[] text"),
        Entry("a = ANY (b); a <> ALL (b); array_prepend(a, b)", "bigint bigint[]; text text[]"),
    ]),
    Section("JSON", [
        Entry("a -> <key>; a #> '{b,c}'; a #> '{l,-1}'; a -> 'b' ->> 'c'; a ->> 'a'; a #>> '{b,c}'", "document"),
        Entry("a -> b", "document text|count"),
        Entry("a @> b; a <@ b", "jsonb jsonb"),
        Entry("a @> <document>; a ? <key>; jsonb_typeof(a); jsonb_array_length(a -> 'l')", "jsonb"),
        Entry("a ? b", "jsonb text"),
        Entry("a ?| b; a ?& b", "jsonb text[]"),
        Entry("json_typeof(a); json_array_length(a -> 'l'); json_extract_path_text(a, 'b', 'c')", "json"),
        Entry("to_json(a); to_jsonb(a); json_build_object('v', a); json_build_array(a)", "sortable|boolean|array|json"),
    ]),
    Section("Functions that return rows", [
        Entry("unnest(a)", "array"),
        Entry("generate_series(a, b)", "count count"),
        Entry("generate_series(a, a + interval '3 days', interval '1 day')", "datetime"),
        Entry("regexp_split_to_table(a, ' ')", "text"),
        Entry("json_array_elements_text(a -> 'l')", "json"),
    ], Shape.SET),
    Section("Aggregate functions", [
        Entry("count(a); count(DISTINCT a)", "sortable|boolean|bytea"),
        Entry("count(*) FILTER (WHERE a); bool_and(a); bool_or(a)", "boolean"),
        Entry("min(a); max(a)", "sortable"),
        Entry("sum(a); percentile_cont(0.25) WITHIN GROUP (ORDER BY a)", "number|interval"),
        Entry("avg(a); variance(a); var_pop(a); var_samp(a)", "number"),
        Entry("avg(a)", "interval", _MEAN_OF_MONTHS),
        Entry("stddev(a); stddev_pop(a); stddev_samp(a)", "smallint|numeric|float"),
        Entry("stddev(a); stddev_pop(a); stddev_samp(a)", "integer|bigint", _LARGE_DEVIATION),
        Entry("covar_pop(a, b)", "double integer"),
        Entry("corr(a, b); regr_slope(a, b)", "double integer", _NAN_REGRESSION),
        Entry("bit_and(a); bit_or(a)", "whole"),
        Entry("string_agg(a, ',' ORDER BY a)", "text"),
        Entry(f"{_COLLECTING}; percentile_disc(0.5) WITHIN GROUP (ORDER BY a)", "number|text|boolean|datetime|time"),
        Entry(f"{_COLLECTING}; percentile_disc(0.5) WITHIN GROUP (ORDER BY a)", "interval", _TIED_GROUP),
    ], Shape.AGGREGATE),
    Section("Window functions", [
        Entry("rank() OVER (ORDER BY a); rank() OVER (ORDER BY a DESC); dense_rank() OVER (ORDER BY a)", "sortable"),
        Entry("percent_rank() OVER (ORDER BY a); cume_dist() OVER (ORDER BY a)", "sortable"),
        Entry("row_number() OVER w; ntile(3) OVER w", "bigint"),
        Entry("lag(a) OVER w; lead(a) OVER w; first_value(a) OVER w; last_value(a) OVER w", "sortable|boolean"),
        Entry("count(a) OVER w; min(a) OVER w; max(a) OVER w", "sortable"),
        Entry("sum(a) OVER w; avg(a) OVER w", "number"),
        Entry("count(*) OVER (ORDER BY a RANGE interval '1 day' PRECEDING)", "timestamp|timestamptz"),
    ], Shape.WINDOW),
]
# fmt: on


def list_constants(name: str) -> list[str]:
    return split_choices(LEAVES[name])


def expand_expression(expression):
    found = CONSTANT.search(expression)
    if found is None:
        return [expression]
    return [expression.replace(found[0], constant) for constant in list_constants(found[1])]


def expand_signature(signature):
    def list_kinds(operand):
        return [kind for name in operand.split("|") for kind in FAMILIES.get(name, name).split()]

    choices = map(list_kinds, signature.split())
    return [tuple(kinds[0] if kind == "same" else kind for kind in kinds) for kinds in product(*choices)]


def list_cells():
    cells = []
    for section in SECTIONS:
        for entry in section.entries:
            expressions = [one for choice in split_choices(entry.expressions) for one in expand_expression(choice)]
            signatures = [one for choice in split_choices(entry.signatures) for one in expand_signature(choice)]
            pairs = product(expressions, signatures)
            cells += [Cell(expression, kinds, section.shape, entry.difference) for expression, kinds in pairs]
    return cells
