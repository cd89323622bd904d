"""The words after an attribute's type that say how the operators of an app that is not strict read its members."""

from typing import Final

CONVERTED: Final = " converted"
"""A value with one exact reading is converted. A marker such as "N/A" is null, and so is any other value."""
LENIENT: Final = " lenient"
"""Text is parsed, and stays text if that fails. Only the pins of release 0.5 and earlier ones have such attributes."""
LOGICAL: Final = " logical"


def strip_reading(kind: str | None) -> str:
    return (kind or "").partition(" ")[0]
