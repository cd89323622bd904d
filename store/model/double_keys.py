"""Integer keys for doubles, so that the code that groups by integers also groups by doubles."""

from typing import Final

import numpy as np
from numpy.typing import NDArray

from .blocks import Int64Array

_MAGNITUDE_BITS: Final = (1 << 63) - 1


def encode_doubles(values: NDArray[np.generic]) -> Int64Array:
    """Return keys with the order and the equality of these values. An attribute is never NaN."""
    without_negative_zero = values.astype(np.float64, copy=False) + 0.0
    return _flip_negatives(without_negative_zero.view(np.int64))


def decode_doubles(keys: Int64Array) -> NDArray[np.float64]:
    return _flip_negatives(keys).view(np.float64)


def _flip_negatives(words: Int64Array) -> Int64Array:
    """Reverse the order of the negative words, because a double stores its sign and its magnitude separately."""
    return words ^ (words >> 63 & _MAGNITUDE_BITS)
