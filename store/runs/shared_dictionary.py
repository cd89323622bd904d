"""The string dictionary that the row groups of one run share for a column.

Parquet stores a dictionary per row group. Translating their codes into one append-only dictionary lets a query look up
its strings and groups once per run instead of once per row group.
"""

from typing import Final

from ..model.dictionaries import STRING_BYTES, make_table

STRINGS_MAX: Final = 1 << 16
DICTIONARY_BYTES_MAX: Final = 16 << 20
# A table of up to this many strings keeps the Python objects that queries create, after the cache has measured it.
OBJECTS_MAX: Final = 8_192


class SharedDictionary:
    """A table of strings, and the row groups whose strings are all in it."""

    def __init__(self) -> None:
        self.strings = make_table()
        self.groups: set[int] = set()

    @property
    def size_bytes(self) -> int:
        count = len(self.strings)
        return self.strings.size_bytes + (STRING_BYTES * count if count <= OBJECTS_MAX else 0)

    def has_room(self, added_bytes: int) -> bool:
        """Return whether a row group with this many bytes of strings may be added."""
        return len(self.strings) <= STRINGS_MAX and self.strings.size_bytes + added_bytes <= DICTIONARY_BYTES_MAX
