"""Times of day without colons, such as 9, 0930, 09.30.00 and 9 PM, in a column that is named like a time or an hour.

All cells decide together, because a number has lost its leading zeros: 15 is an hour unless another cell is 930.
"""
# The stubs of pyarrow know few of its functions, and not what they take:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false
# pyright: reportUnknownParameterType=false, reportMissingTypeArgument=false, reportCallIssue=false
# pyright: reportArgumentType=false, reportAttributeAccessIssue=false

from typing import Final, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from .time_names import has_clock_word, has_hour_word
from .value_formats import parse_times_of_day


class _Spelling(NamedTuple):
    """Cells are padded with zeros to `width` and rewritten with colons. The longest must have at least `length_min`."""

    pattern: str
    rewritten: str
    width: int = 0
    length_min: int = 0


_WHOLE_HOURS: Final = _Spelling(r"^(\d\d?)$", r"\1:00")
_SPELLINGS: Final = (
    _Spelling(r"^(\d\d)(\d\d)$", r"\1:\2", width=4, length_min=3),
    _Spelling(r"^(\d\d)(\d\d)(\d\d)$", r"\1:\2:\3", width=6, length_min=5),
    _Spelling(r"^(\d\d?)\.(\d\d)\.(\d\d(?:[.,]\d+)?)$", r"\1:\2:\3"),
    _Spelling(r"^(\d\d?)h(\d\d)$", r"\1:\2"),
    _Spelling(r"^(\d\d?) ?([AaPp][Mm])$", r"\1:00 \2"),
)
# pandas writes 9.0 for 9 in a column that has an empty cell.
_WHOLE_FLOAT: Final = r"^(\d+)[.,]0$"


class SpellingSurvey:
    """Finds the spelling that all cells of a column have."""

    def __init__(self, name: str) -> None:
        self._spellings: list[_Spelling] = []
        if has_hour_word(name):
            self._spellings.append(_WHOLE_HOURS)
        if has_clock_word(name):
            self._spellings.extend(_SPELLINGS)
        self._length_max = 0

    def observe(self, cells: pa.Array) -> None:
        if not self._spellings:
            return
        cells = cells.drop_null()
        # The first cell rules out most columns.
        for sample in (cells[:1], cells):
            if self._spellings and len(sample):
                texts = _to_texts(sample.unique())
                self._spellings = [one for one in self._spellings if not _parse(texts, one).null_count]
                self._length_max = max(self._length_max, pc.max(pc.utf8_length(texts)).as_py())

    def rule_out(self) -> None:
        self._spellings.clear()

    @property
    def has_spelling(self) -> bool:
        return self._find_spelling() is not None

    def parse(self, cells: pa.Array) -> pa.Array:
        """Return microseconds since midnight."""
        spelling = self._find_spelling()
        assert spelling is not None, "The cells have no common spelling."
        return _parse(_to_texts(cells), spelling)

    def _find_spelling(self) -> _Spelling | None:
        return next((one for one in self._spellings if self._length_max >= max(one.length_min, 1)), None)


def _to_texts(cells: pa.Array) -> pa.Array:
    return pc.replace_substring_regex(cells.cast(pa.string()), _WHOLE_FLOAT, r"\1")


def _parse(texts: pa.Array, spelling: _Spelling) -> pa.Array:
    padded = pc.utf8_lpad(texts, spelling.width, "0")
    matching = pc.if_else(pc.match_substring_regex(padded, spelling.pattern), padded, pa.scalar(None, pa.string()))
    return parse_times_of_day(pc.replace_substring_regex(matching, spelling.pattern, spelling.rewritten))
