"""Generated arithmetic gives DuckDB's values, and the filters derived from comparisons select the same rows."""

import operator
import random
from decimal import Decimal

import duckdb
import pyarrow as pa
import pytest

from query.patterns.evaluator import compile_expression
from query.patterns.parser import NameScope, parse_expression
from query.patterns.predicate_pushdown import to_exact_conditions
from store.errors import InvalidQueryError
from store.model.schema import AttributeType
from tests.support.tiers import example_count

LONGS = [None, 0, 1, -1, 3, -7, 100, 110, 200, 220, 12_345, 2**53 + 1]
DOUBLES = [None, 0.0, 0.1, 0.3, 1.1, -2.5, 110.0, 1234.567, 2.0**53]
LITERALS = ["0", "2", "7", "100", "1.1", "0.1", "0.30", "2.5", "100.0", "0.125", "1e2", "1.1e0", "0.30000000000000004"]
COMPARISONS = {"<": operator.lt, "<=": operator.le, "=": operator.eq, "!=": operator.ne, ">": operator.gt}
FORMS = [
    *(f"({{}} {sign} {{}})" for sign in "+-**/%"),
    *(f"{name}({{}})" for name in ("-", "abs", "round", "floor", "ceil", "trunc", "sign")),
    *(f"{name}({{}}, {{}})" for name in ("coalesce", "greatest", "least", "nullif")),
    *("round({}, 1)", "round({}, -1)", "CAST({} AS DOUBLE)", "TRY_CAST({} AS BIGINT)"),
    "CASE WHEN {} < {} THEN {} ELSE {} END",
]
KINDS = {"a": AttributeType.LONG, "b": AttributeType.LONG, "x": AttributeType.DOUBLE}
NAMES = NameScope(KINDS, now_ms=0, rejects_zero_divisor=True)


def generate(rng: random.Random, depth: int) -> str:
    if not depth or rng.random() < 0.15:
        return rng.choice(LITERALS if rng.random() < 0.45 else "aabbx")
    form = rng.choice(FORMS)
    return form.format(*(generate(rng, depth - 1) for _ in range(form.count("{}"))))


@pytest.mark.parametrize("seed", range(3))
def test_generated_expressions_equal_duckdb(seed):
    rng = random.Random(seed)
    rows = [{"a": rng.choice(LONGS), "b": rng.choice(LONGS), "x": rng.choice(DOUBLES)} for _ in range(40)]
    compared_count = 0
    with duckdb.connect(config={"threads": 1}) as database:
        database.register("source", pa.Table.from_pylist(rows))
        database.execute("CREATE TABLE t AS FROM source")
        for _ in range(example_count(400)):
            text = generate(rng, 3)
            if rng.random() < 0.5:
                text += f" {rng.choice([*COMPARISONS])} {generate(rng, 2)}"
            compute = compile_expression(parse_expression(text, NAMES)).compute
            results = database.sql(f"SELECT TRY({{'value': {text}, 'double': ({text})::DOUBLE}}) FROM t").fetchall()
            for row, (result,) in zip(rows, results, strict=True):
                try:
                    found = compute(row)
                except InvalidQueryError as error:
                    assert "Division by zero" in str(error), (text, row)  # noqa: PT017 - only some rows fail
                    continue
                if result is None:  # DuckDB has overflowed.
                    continue
                expected = result["double"] if isinstance(result["value"], Decimal) else result["value"]
                assert (found, type(found)) == (expected, type(expected)), (text, row)
                compared_count += 1
    assert compared_count > 3_000


@pytest.mark.parametrize(
    "literal", [*LITERALS, "-0.5", "110.0", "109.99999999999999999", "9007199254740993.0", "1.5 + 1"]
)
def test_a_filter_for_the_index_selects_the_rows_of_its_comparison(literal):
    for name, values in (("a", LONGS), ("x", DOUBLES)):
        for sign, compare in COMPARISONS.items():
            tree = parse_expression(f"{name} {sign} {literal}", NAMES)
            conditions = to_exact_conditions(tree)
            if conditions is None:
                assert (name, literal) == ("a", "109.99999999999999999")
                continue
            (condition,) = conditions
            assert type(condition.value) in {int, float}
            for value in values[1:]:
                assert compile_expression(tree).compute({name: value}) is compare(value, condition.value)


@pytest.mark.parametrize("text", ["1 / a", "1.5 % a", "mod(x, a)", "1 / (a * 0.5)"])
def test_a_zero_divisor_is_an_error_or_null_as_the_scope_says(text):
    row = {"a": 0, "x": 1.0}
    with pytest.raises(InvalidQueryError, match="nullif"):
        compile_expression(parse_expression(text, NAMES)).compute(row)
    assert compile_expression(parse_expression(f"a != 0 AND {text} > 0", NAMES)).compute(row) is False
    assert compile_expression(parse_expression(text, NameScope(KINDS))).compute(row) is None
