"""Operations whose last bit depends on the order of DuckDB's steps give its results."""

import math
import random
from decimal import Decimal, localcontext

import duckdb
import pyarrow as pa
import pytest

from query.decimals import EXACT_CONTEXT
from query.patterns.scalar_values import round_number
from query.sql.pushdown.binding import TIME_US_MAX
from query.sql.pushdown.formulas import values
from query.sql.pushdown.formulas.values import InexactError, convert_time_to_epoch, round_double

EXTREME_DOUBLES = (0.0, 5e-324, 1e-300, 0.49999999999999994, 2.0**52 - 0.5, 2.0**53, 1e22, 1.7e308, math.inf, math.nan)


@pytest.fixture(scope="module")
def compute_in_duckdb():
    with duckdb.connect(config={"threads": 1}) as database:

        def compute(expression, **columns):
            database.register("t", pa.table(columns))
            return [value for (value,) in database.execute(f"SELECT {expression} FROM t").fetchall()]

        yield compute


def generate_doubles(draw, digits):
    """Return halves at a number of digits, their neighbours, numbers of any size, and extreme ones, with both signs."""
    halves = [float(f"{draw.randrange(10 ** draw.randint(0, 16))}.5e{-digits}") for _ in range(100)]
    neighbours = [math.nextafter(half, draw.choice((0, math.inf))) for half in halves]
    others = [draw.random() * 10.0 ** draw.randint(-30, 30) for _ in range(30)]
    return [sign * number for number in (*halves, *neighbours, *others, *EXTREME_DOUBLES) for sign in (1, -1)]


def assert_equal_unless_declined(operation, numbers, expected):
    """Compare the texts, which tell 0.0 from -0.0."""
    compared_count = 0
    for number, wanted in zip(numbers, expected, strict=True):
        try:
            found = operation(number)
        except InexactError:
            continue
        assert repr(found) == repr(wanted), number
        compared_count += 1
    assert compared_count > len(numbers) / 4


def test_an_epoch_has_the_bits_of_duckdb_for_microseconds_and_late_years(compute_in_duckdb):
    draw = random.Random(1)
    times_us = [draw.randrange(end_us) for end_us in (10**8, 2 * 10**15, TIME_US_MAX) for _ in range(100)]
    times_us += [time_us // 1_000 * 1_000 for time_us in times_us]
    assert [*map(convert_time_to_epoch, times_us)] == compute_in_duckdb("epoch(make_timestamptz(x))", x=times_us)


def test_a_double_is_rounded_by_its_stored_value():
    """2.675 is stored as a little less, although its product with 100 is 267.5. 0.125 is exact."""
    numbers = (1.055, 2.675, -2.675, 19.995, 0.125, -0.125)
    assert [round_double(number, 2) for number in numbers] == [1.05, 2.67, -2.67, 20.0, 0.13, -0.13]


@pytest.mark.flow
def test_formulas_and_patterns_round_a_double_as_duckdb_does(compute_in_duckdb):
    draw = random.Random(2)
    for digits in (*range(-3, 25), -400, -309, -308, -22, 300, 308, 309):
        numbers = generate_doubles(draw, digits)
        expected = compute_in_duckdb(f"round(x, {digits})", x=numbers)
        assert [repr(round_number(number, digits)) for number in numbers] == [*map(repr, expected)], digits


def test_a_pattern_rounds_an_integer_as_duckdb_does(compute_in_duckdb):
    draw = random.Random(3)
    for digits in range(-20, 3):
        numbers = [draw.randint(-9_000, 9_000) * 5 * 10 ** draw.randint(0, 13) + draw.randint(-1, 1) for _ in range(99)]
        expected = compute_in_duckdb(f"round(x, {digits})", x=numbers)
        assert [round_number(number, digits) for number in numbers] == expected, digits


@pytest.mark.parametrize(
    ("expression", "operation"),
    [
        ("floor(x)", values.floor_double),
        ("ceil(x)", values.ceil_double),
        ("round(x)", round_double),
        ("round_even(x, 0)", lambda number: values.round_double_to_even(number, 0)),
        ("try_cast(x AS BIGINT)", lambda number: values.make_check(values.parse_type("BIGINT"))(round(number))),
        ("try(floor(log10(x)))", values.find_magnitude),
    ],
)
def test_a_double_becomes_whole_as_in_duckdb(compute_in_duckdb, expression, operation):
    numbers = [number for number in generate_doubles(random.Random(4), 0) if math.isfinite(number)]
    numbers += [10.0**exponent for exponent in range(-30, 30)]
    assert_equal_unless_declined(operation, numbers, compute_in_duckdb(expression, x=numbers))


@pytest.mark.parametrize(("precision", "scale"), [(4, 3), (9, 2), (18, 6), (38, 0), (38, 10), (38, 22)])
def test_a_decimal_is_rounded_and_becomes_a_double_as_in_duckdb(compute_in_duckdb, precision, scale):
    draw = random.Random(5)
    kind = values.ValueType(values.DECIMAL, precision, scale)
    with localcontext(EXACT_CONTEXT):
        limits = [10 ** draw.randint(1, precision - 1) // 5 for _ in range(300)]
        numbers = [Decimal(draw.randint(-limit, limit) * 5).scaleb(-scale) for limit in limits]
        column = pa.array(numbers, pa.decimal128(precision, scale))
        convert = values.make_conversion(kind, values.ValueType(values.DOUBLE))
        assert_equal_unless_declined(convert, numbers, compute_in_duckdb("x::DOUBLE", x=column))
        for digits in range(min(scale + 2, values.POWER_MAX)):
            expected = compute_in_duckdb(f"round(x, {digits})", x=column)
            assert [values.round_decimal(number, digits) for number in numbers] == expected, digits
