"""Searches in the dictionaries of string columns."""

from collections.abc import Mapping, Sequence
from itertools import compress

from .. import kernel


class IndexedStrings(list[str]):
    """A dictionary of distinct strings whose writer keeps a hash table of their codes, which queries can use too."""

    __slots__ = ()

    def get_codes(self) -> Mapping[str, int] | None:
        """Return the table, or None if it has been released.

        It has the codes from 0 up to its length, which include all that columns use. Read it only with `get`, because
        indexing an encoder adds an unknown string.
        """
        raise NotImplementedError


def get_codes(dictionary: Sequence[str]) -> Mapping[str, int] | None:
    """Return a table of the codes of a dictionary's strings, if it has one."""
    return dictionary.get_codes() if isinstance(dictionary, IndexedStrings) else None


def find_members(wanted: frozenset[str], strings: Sequence[str], start: int, end: int) -> list[int]:
    """Scan for the positions in [start, end) of the strings that are in `wanted`."""
    if kernel.compiled is not None and isinstance(strings, list):
        return kernel.compiled.find_members(wanted, strings, start, end)
    return list(compress(range(start, end), map(wanted.__contains__, strings[start:end])))
