"""DuckDB's arithmetic for decimals, which the formulas of SQL and the expressions of patterns share. Pure.

A decimal's value is a `Decimal` or an `int`. Its scale, the number of digits after the point, belongs to its type.
"""

from decimal import MAX_PREC, ROUND_HALF_UP, Context, Decimal
from typing import Final

Exact = int | Decimal

EXACT_CONTEXT: Final = Context(prec=MAX_PREC, rounding=ROUND_HALF_UP)
"""A context that holds every sum and product, and rounds as DuckDB does. It cannot divide: a quotient is a double."""
EXACT_MAX: Final = 1 << 53
"""Every integer up to this one is exact as a double."""


def round_decimal(value: Exact, digits: int = 0) -> Decimal:
    """Round half away from zero, to `digits` places after the point."""
    return EXACT_CONTEXT.quantize(value, Decimal(1).scaleb(-digits))


def convert_to_double(value: Exact) -> float:
    """Return the nearest double. A decimal zero has no sign."""
    return float(value) if value else 0.0


def format_decimal(value: Exact, scale: int) -> str:
    """Format a decimal with all places of its scale. Zero has no sign."""
    return format(round_decimal(value or 0, scale), "f")
