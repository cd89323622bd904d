"""The search for the highest rate that a server sustains."""

import math
from collections.abc import Callable

RATE_MIN, RATE_MAX, PRECISION = 100, 1_000_000, 1.2


def find_peak_rate(
    is_sustained: Callable[[int], bool], rate: int, *, precision: float = PRECISION, stride: float = 2
) -> int:
    """Multiply or divide `rate` by `stride`, then bisect to within `precision`. Return 0 if no rate is sustained.

    A small stride suits a good estimate. It is squared after each step, up to 2.
    """
    passed = failed = 0
    while RATE_MIN <= rate <= RATE_MAX and not 0 < failed <= passed * precision:
        # The first failure caps the search, so it must repeat. It could have been a single pause.
        if is_sustained(rate) or (not failed and is_sustained(rate)):
            passed = rate
        else:
            failed = rate
        rate = math.isqrt(passed * failed) or int(passed * stride) or math.ceil(failed / stride)
        stride = min(2, stride**2)
    return passed
