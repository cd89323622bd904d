"""The bound on the keys, values and headers that a query fetches at once.

Their sizes are unknown before the fetch, so a query starts with many rows and halves them after an OverflowError.
"""

from typing import Final

from .nonblocking import get_fetch_bytes_max

PAYLOAD_BYTES_MAX: Final = 256 << 20
"""This is well below the 2 GiB that a binary Arrow array can hold."""


def check_payload_size(size_bytes: int, row_count: int) -> None:
    """Raise OverflowError if these rows must be fetched in smaller pieces. A single row is always allowed."""
    if size_bytes > min(PAYLOAD_BYTES_MAX, get_fetch_bytes_max()) and row_count > 1:
        raise OverflowError(f"{row_count} rows have {size_bytes} bytes of keys, values and headers.")
