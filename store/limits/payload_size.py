"""The bound on the keys, values and headers that a query fetches at once.

Their sizes are unknown before the fetch, so a query starts with many rows and halves them after an OverflowError.
"""

from typing import Final

PAYLOAD_BYTES_MAX: Final = 256 << 20
"""This is well below the 2 GiB that a binary Arrow array can hold."""


def check_payload_size(size_bytes: int, row_count: int) -> None:
    """Raise OverflowError if these rows must be fetched in smaller pieces. A single row is always allowed."""
    if size_bytes > PAYLOAD_BYTES_MAX and row_count > 1:
        raise OverflowError(f"{row_count} rows have over {PAYLOAD_BYTES_MAX} bytes of keys, values and headers.")
