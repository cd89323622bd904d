"""The texts that producers and files have in place of a missing number, time or boolean.

A marker is null and no fault. In a string attribute it stays a string, because "NA" may be Namibia. Infinity is not a
marker, because a sum without it would be wrong.

Stored runs depend on this list, so a change of it needs a new `store.decoding.attributes.DECODER_VERSION`.
"""

from typing import Final

from .json_document import BLANKS

MARKERS: Final = (
    *("", "-", "\u2013", "na", "n/a", "null", "none", "nil"),
    *("nan", "<na>", "nat"),  # pandas
    "\\n",  # MySQL and Hive
    *("#n/a", "#div/0!", "#value!", "#ref!", "#name?", "#num!", "#null!"),  # spreadsheets
)
"""In lower case, and without the whitespace that may surround them."""

_MARKER_SET: Final = frozenset(MARKERS)


def is_marker(text: str) -> bool:
    return text.strip(BLANKS).lower() in _MARKER_SET
