"""The operators that compare the strings of an attribute as exact numbers (docs/decisions/0135).

Only the attributes in `schema.text.numbers` get them.
Their constants are strings too, which keeps all digits.
"""

from decimal import Decimal, InvalidOperation
from typing import Final

NUMERIC: Final = "numeric "
NUMERIC_OPERATORS: Final = {NUMERIC + sign: sign for sign in ("<", "<=", ">", ">=", "in", "not in")}
"""Each operator, with its counterpart for an attribute that is a number."""


def try_parse_decimal(text: str) -> Decimal | None:
    """Return the finite number that a text spells, if any."""
    try:
        number = Decimal(text)
    except InvalidOperation:
        return None
    return number if number.is_finite() and text.isascii() else None
