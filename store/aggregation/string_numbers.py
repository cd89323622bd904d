"""Numbers for the strings of one column that are valid across all dictionaries of a query."""

from collections.abc import Callable, Sequence
from typing import Final

import numpy as np

from ..limits.nonblocking import before_long_work
from ..model.blocks import Column, Int32Array, Int64Array
from ..model.dictionaries import add_strings, make_table

# A whole dictionary is translated if that is cheaper than finding the codes in use, which takes about a quarter as
# long per event as translating takes per string.
EVENTS_PER_STRING: Final = 4
SMALL_DICTIONARY: Final = 256
# Beyond this many strings, only those in use are numbered, so that their count stays proportional to the groups.
UNUSED_STRINGS_MAX: Final = 1 << 17
INLINE_STRINGS_MAX: Final = 32_768


class _Translation:
    """The numbers of one dictionary's codes. Unless it `is_complete`, any of them may still be 0."""

    __slots__ = ("dictionary", "is_complete", "numbers")

    def __init__(self, dictionary: Sequence[str]) -> None:
        self.dictionary = dictionary
        self.is_complete = False
        # A live dictionary grows meanwhile, but the blocks of a snapshot use only codes that exist already.
        self.numbers: Int32Array = np.zeros(len(dictionary), np.int32)


class StringNumbers:
    """Numbers strings in order of appearance. `strings` begins with the empty one, which also stands in for nulls."""

    def __init__(self) -> None:
        self.strings = make_table()
        self.strings.add([""], None, None)
        self._translations: dict[int, _Translation] = {}

    def number_codes(self, dictionary: Sequence[str], codes: Int64Array | Int32Array) -> Int32Array:
        """Return the numbers of some entries of a dictionary."""
        return add_strings(self.strings, dictionary, codes)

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
            if translation.is_complete:
                continue
            numbers = translation.numbers
            affordable = SMALL_DICTIONARY + sum([len(columns[i].values) for i in own]) // EVENTS_PER_STRING
            if len(numbers) <= affordable and len(self.strings) < UNUSED_STRINGS_MAX:
                self._check_work(len(numbers))
                translation.numbers, translation.is_complete = add_strings(self.strings, dictionary), True
                continue
            codes = np.concatenate([find_codes(i) for i in own])
            missing = codes[numbers.take(codes) == 0]
            self._check_work(min(len(missing), len(numbers)))
            numbers[missing] = self.number_codes(dictionary, missing)
        return [self._translations[id(column.dictionary)].numbers for column in columns]

    def _check_work(self, string_count: int) -> None:
        if len(self.strings) + string_count > INLINE_STRINGS_MAX:
            before_long_work()
