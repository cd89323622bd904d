"""Numbers for the strings of one column that are valid across all dictionaries of a query."""

from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from itertools import count, islice
from typing import Final

import numpy as np

from ..limits.nonblocking import before_long_work
from ..model.blocks import Column, Int32Array, Int64Array

# A whole dictionary is translated if that is cheaper than finding the codes in use, which takes about an eighth as
# long per event as translating takes per string.
EVENTS_PER_STRING: Final = 8
SMALL_DICTIONARY: Final = 256
# Beyond this many strings, only those in use are numbered, so that their count stays proportional to the groups.
UNUSED_STRINGS_MAX: Final = 1 << 17
INLINE_STRINGS_MAX: Final = 16_384


class _Translation:
    """The numbers of one dictionary's codes. The first `known` are translated, and any other may still be 0."""

    __slots__ = ("dictionary", "known", "numbers")

    def __init__(self, dictionary: Sequence[str]) -> None:
        self.dictionary = dictionary
        self.known = 0
        # A live dictionary grows meanwhile, but the blocks of a snapshot use only codes that exist already.
        self.numbers: Int32Array = np.zeros(len(dictionary), np.int32)


class StringNumbers:
    """Numbers strings from 1 in order of appearance."""

    def __init__(self) -> None:
        self._numbers: defaultdict[str, int] = defaultdict(count(1).__next__)
        self._translations: dict[int, _Translation] = {}

    def list_strings(self) -> list[str]:
        """Return the strings by number. Number 0 is a placeholder for nulls."""
        return ["", *self._numbers]

    def number_strings(self, strings: Iterable[str]) -> Int64Array:
        return np.fromiter(map(self._numbers.__getitem__, strings), np.int64)

    def number_codes(self, dictionary: Sequence[str], codes: Int64Array) -> Int64Array:
        """Return the numbers of some entries of a dictionary."""
        used, inverse = np.unique(codes, return_inverse=True)
        return self.number_strings(map(dictionary.__getitem__, used.tolist()))[inverse]

    def translate(self, columns: Sequence[Column], find_codes: Callable[[int], Int32Array]) -> list[Int32Array]:
        """Return an array for each column that maps its codes to numbers.

        A large dictionary is translated only for `find_codes(i)`, the codes that the query uses in column `i`.
        """
        members: dict[int, list[int]] = {}
        for i, column in enumerate(columns):
            members.setdefault(id(column.dictionary), []).append(i)
        before, self._translations = self._translations, {}
        for identity, own in members.items():
            dictionary = columns[own[0]].dictionary
            assert dictionary is not None, "a string column has a dictionary"
            translation = before.get(identity)
            if translation is None or len(translation.numbers) < len(dictionary):
                translation = _Translation(dictionary)
            self._translations[identity] = translation
            numbers = translation.numbers
            if translation.known == len(numbers):
                continue
            affordable = SMALL_DICTIONARY + sum([len(columns[i].values) for i in own]) // EVENTS_PER_STRING
            if len(numbers) <= affordable and len(self._numbers) < UNUSED_STRINGS_MAX:
                self._check_work(len(numbers))
                numbers[:] = self.number_strings(islice(dictionary, len(numbers)))
                translation.known = len(numbers)
                continue
            codes = np.concatenate([find_codes(i) for i in own])
            missing = np.sort(codes[numbers.take(codes) == 0])
            missing = missing[np.diff(missing, prepend=-1) != 0]
            self._check_work(len(missing))
            numbers[missing] = self.number_strings(map(dictionary.__getitem__, missing.tolist()))
        return [self._translations[id(column.dictionary)].numbers for column in columns]

    def _check_work(self, string_count: int) -> None:
        if len(self._numbers) + string_count > INLINE_STRINGS_MAX:
            before_long_work()
