"""The syntax of numbers in text, and the SQL types that hold them."""

import re
from decimal import Decimal
from typing import Final

from store.decoding.stated_types import EXACT_DIGITS_MAX

NUMBER: Final = r"^\s*[+-]?([0-9]{1,100}(\.[0-9]{0,100})?|\.[0-9]{1,100})([eE][+-]?[0-9]{1,3})?\s*$"
DECIMAL_DIGITS_MAX: Final = 38


def count_digits(text: str) -> tuple[int, int]:
    """Return the digits that a number needs before and after its point. Other text has none."""
    whole, _, fraction = (format(Decimal(text).copy_abs(), "f") if re.match(NUMBER, text) else "").partition(".")
    return len(whole), len(fraction.rstrip("0"))


def choose_cast(*examples: str | None) -> str:
    """Return a type that holds these numbers exactly, if there is one, with room for longer ones on both sides."""
    digit_counts = [count_digits(example or "") for example in examples]
    whole = max(whole for whole, _ in digit_counts)
    scale = max(scale for _, scale in digit_counts)
    if (spare := DECIMAL_DIGITS_MAX - whole - scale) < 0:
        return "DOUBLE" if scale else "BIGNUM"
    return "DOUBLE" if whole + scale <= EXACT_DIGITS_MAX else f"DECIMAL({DECIMAL_DIGITS_MAX}, {scale + spare // 2})"
