"""Scalar functions, CASE and CAST give the results, nulls and errors that DuckDB gives."""

from itertools import product

import duckdb
import pyarrow as pa
import pytest

from query.patterns.evaluator import compile_expression
from query.patterns.parser import NameScope, parse_expression
from query.patterns.syntax_tree import list_attributes
from store.errors import InvalidQueryError
from store.model.schema import AttributeType

VALUES = {
    "n": [None, 0, 1, -2, 7, -15, 1250, 2**40],
    "m": [None, 0, 1, 3, -1, -2, -9, 400],
    "x": [None, 0.0, 0.5, 2.5, -2.5, -0.3, 1.005, 0.49999999999999994, 1234.567, 1e20, 1e300],
    "s": [None, "", " Ab ", "héllo", "Straße İΣ", "12", " -2.5 ", "1e3", "true", "N", "\tx", "inf"],
    "b": [None, True, False],
}
KINDS = {"n": "long", "m": "long", "x": "double", "s": "string", "b": "boolean"}
ARROW = {"long": pa.int64(), "double": pa.float64(), "string": pa.string(), "boolean": pa.bool_()}
CLASSES = {"long": int, "double": float, "string": str, "boolean": bool}
NAMES = NameScope({name: AttributeType(kind) for name, kind in KINDS.items()}, now_ms=0)
EXPRESSIONS = [
    *(f"{name}({one})" for name in ("abs", "sign", "round", "floor", "ceil", "trunc", "sqrt", "exp") for one in "nx"),
    *(f"{name}(x)" for name in ("ln", "log2", "log10", "ceiling")),
    *(f"{name}(s)" for name in ("lower", "upper", "length", "trim", "ltrim", "rtrim")),
    *(f"{name}(s, 'h')" for name in ("trim", "starts_with", "ends_with", "contains", "nullif", "least")),
    *(f"{name}(n, {one})" for name in ("least", "greatest", "coalesce", "nullif", "concat") for one in "mx"),
    *(f"cast({one} AS {kind})" for one in "nxsb" for kind in ("bigint", "integer", "double", "varchar", "boolean")),
    *(f"round({one}, cast(m AS integer))" for one in "nx"),
    *("try_cast(s AS bigint)", "cast(n AS double precision)", "power(x, m)", "pow(m, x)", "mod(n, nullif(m, 0))"),
    *("n % -4 + 1", "greatest(sqrt(x), 1)", "least(sqrt(x), 1)", "b AND cast(m AS boolean)", "b OR cast(m AS boolean)"),
    *("mod(x, nullif(m, 0))", "substring(s, m)", "substring(s, m, 2)", "substr(s, 3, m)", "substring(s, m, -2)"),
    *("substring(s FROM 2 FOR m)", "concat(s, b, null)", "s || m + 1 || 'z'", "ifnull(s, 'z')", "abs(null)"),
    *(f"sqrt(x) {sign} {other}" for sign in ("<", "<=", "=", "!=", ">=", ">") for other in ("1", "sqrt(-x)")),
    *(
        "concat(-x)",
        "concat(n * 0.50)",
        "concat(coalesce(n, 1.50))",
        "cast(m * 0.5 AS bigint)",
        "concat(round(n * 1.15, -1))",
    ),
    *(f"json_array_length({one})" for one in ("'[1, [2, 3]]'", "'{}'", "'null'", "null")),
    "CASE WHEN x > 0 THEN ln(x) WHEN b THEN 1 END",
    "CASE m WHEN 1 THEN 'one' WHEN null THEN 'none' ELSE s END",
]


@pytest.fixture(scope="module")
def database():
    with duckdb.connect(config={"threads": 1}) as connection:
        yield connection


def evaluate(compute, row):
    try:
        return compute(row)
    except InvalidQueryError:
        return "error"


@pytest.mark.parametrize("text", EXPRESSIONS)
def test_an_expression_equals_duckdb(database, text):
    tree = parse_expression(text, NAMES)
    used = {name: VALUES[name] if name in list_attributes([tree]) else [None] for name in VALUES}
    rows = [dict(zip(used, one, strict=True)) for one in product(*used.values())]
    database.register("t", pa.Table.from_pylist(rows, pa.schema({name: ARROW[kind] for name, kind in KINDS.items()})))
    compute = compile_expression(tree).compute
    results = [evaluate(compute, row) for row in rows]
    for row, found, (expected,) in zip(
        rows, results, database.sql(f"SELECT TRY({text}) FROM t").fetchall(), strict=True
    ):
        if found == "error":
            assert expected is None, row
        elif isinstance(found, float):
            assert found == pytest.approx(expected, rel=1e-15, abs=0, nan_ok=True), row
        else:
            assert found == expected, row
        assert found in {None, "error"} or type(found) is CLASSES[tree.kind], row
    if "error" in results:
        with pytest.raises(duckdb.Error):
            database.sql(f"SELECT {text} FROM t").fetchall()
    else:
        assert len(database.sql(f"SELECT {text} FROM t").fetchall()) == len(rows)


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("s != '' AND cast(s AS int) > 1", False),
        ("s = '' OR cast(s AS int) > 1", True),
        ("1 % length(s)", None),
        ("coalesce(s = '', cast(s AS boolean))", True),
    ],
)
def test_guarded_casts_and_zero_divisors_do_not_fail(text, value):
    assert compile_expression(parse_expression(text, NAMES)).compute({"s": ""}) is value


def test_times_of_different_precision_are_converted_to_the_finer_one():
    names = NameScope({"ms": AttributeType.TIMESTAMP, "us": AttributeType.TIMESTAMP_US})
    tree = parse_expression("greatest(ms, us, '1970-01-01T00:00:00.001Z')", names)
    assert (tree.kind, compile_expression(tree).compute({"ms": 2, "us": 1_500})) == (AttributeType.TIMESTAMP_US, 2_000)


def test_keywords_of_case_remain_valid_attribute_names():
    names = NameScope(dict.fromkeys(("case", "end"), AttributeType.LONG))
    tree = parse_expression("case + case when end > case then end end", names)
    assert compile_expression(tree).compute({"case": 1, "end": 2}) == 3
