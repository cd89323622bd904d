"""The uses of a field, which decide between the types that its values allow."""

from enum import Flag, auto
from typing import Final


class Use(Flag):
    NONE = 0
    ARITHMETIC = auto()
    """The values are computed with, or compared by size with a number that a double holds exactly."""
    ORDER = auto()
    """The values are sorted or compared by size, which is possible for both numbers and text."""
    CAST = auto()
    """The column itself is cast to a type other than JSON."""
    TRY_CAST = auto()
    """The column itself is converted by TRY_CAST, which accepts null for a value without a reading."""
    DOCUMENT = auto()
    """The values are read as JSON."""
    OTHER = auto()
    """The column is used in none of the ways above. For example, it is returned or grouped."""
    NUMBER = auto()
    """An expression may not accept text. This is assumed of every function that is not known to accept it."""
    OPERAND = auto()
    """An operator or a function such as `sum` computes with the values. Unlike a comparison, it rejects text."""
    SPELLING = auto()
    """The values are read as text, or equated with it."""
    TEXT = auto()
    """The values are read as text, or equated with a word such as 'N/A', which no number, time or boolean equals."""
    WORD = auto()
    """A condition looks for such a word among the values, with or without a cast to text."""


CASTS: Final = Use.CAST | Use.TRY_CAST | Use.TEXT | Use.WORD
"""The uses of a column that is only cast."""
