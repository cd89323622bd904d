"""Handles pandas artifacts in Arrow tables: periods stored as integers, and unnamed indexes stored as columns.

File loading and `insert` share this code, so that both store the same values. pandas is not imported, because a node
does not have it.
"""
# The stubs of pyarrow know few of its functions, and not what they take:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false
# pyright: reportUnknownParameterType=false, reportMissingTypeArgument=false, reportCallIssue=false
# pyright: reportArgumentType=false, reportAttributeAccessIssue=false

import re
from collections.abc import Collection, Sequence
from typing import Final, cast

import numpy as np
import orjson
import pyarrow as pa

INDEX: Final = "index"
"""The name that pandas gives to an unnamed index."""
_UNNAMED: Final = re.compile(r"__index_level_\d+__")
_PERIOD: Final = "pandas.period"
# Matches frequencies such as `2M` or `W-SUN`. A period is stored as single units since 1970, whatever its multiple.
_FREQUENCY: Final = re.compile(r"\d*([A-Za-z]+)(?:-([A-Z]{3}))?")
# Maps pandas frequencies to numpy units. pandas before 2.2 used the upper-case forms.
_UNITS: Final = {
    "Y": "Y",
    "A": "Y",
    "M": "M",
    "D": "D",
    "h": "h",
    "H": "h",
    "min": "m",
    "T": "m",
    "s": "s",
    "S": "s",
    "ms": "ms",
    "L": "ms",
    "us": "us",
    "U": "us",
    "ns": "ns",
    "N": "ns",
}
_LAST_DAYS: Final = ("SUN", "MON", "TUE", "WED", "THU", "FRI", "SAT")
# The start of week 0 for weeks that end on Sunday, in days since 1970.
_FIRST_MONDAY: Final = -10


def find_unnamed_indexes(names: Sequence[str], requested: Collection[str]) -> dict[str, str]:
    """Map each column that is an unnamed pandas index to the name by which users can refer to it.

    Columns that are `requested` under their stored names are left out.
    """
    found = [name for name in names if _UNNAMED.fullmatch(name)]
    is_only_index = len(found) == 1 and INDEX not in map(str.casefold, names)
    # If all columns are indexes, keep them, because the table would otherwise have no rows.
    return {
        name: INDEX if is_only_index else name for name in found if name not in requested and len(found) < len(names)
    }


def is_row_number(field: pa.Field) -> bool:
    """Return whether an unnamed index only numbers the rows. Without pandas, periods have an integer type too."""
    is_period = (field.metadata or {}).get(b"ARROW:extension:name") == _PERIOD.encode()
    return pa.types.is_integer(field.type) and not is_period


def count_unnamed_levels(schema: pa.Schema) -> int:
    """Count the unnamed levels of the frame that a table was made from, including those that were dropped since."""
    try:
        metadata = cast("dict[str, list[object]]", schema.pandas_metadata or {})
        # A range has a description instead of a column.
        names = [level["name"] if isinstance(level, dict) else level for level in metadata.get("index_columns", ())]
    except ValueError, TypeError, KeyError, AttributeError:  # The metadata is not that of pandas.
        return 0
    return sum(name is None or str(name).startswith("__index_level_") for name in names)


def periods_as_text(field: pa.Field, cells: pa.Array) -> pa.Array:
    """Format a column of pandas periods as pandas prints them, such as `2026-01` or `2026Q1`.

    Other columns are returned unchanged. Raises: ValueError.
    """
    if (frequency := find_frequency(field)) is None:
        return cells
    cells = cells.storage if isinstance(cells, pa.ExtensionArray) else cells
    if pa.types.is_dictionary(cells.type):
        return periods_as_text(field, cells.dictionary).take(cells.indices)
    texts = _format_periods(np.asarray(cells.cast(pa.int64()).fill_null(0)), frequency)
    return pa.array(texts, pa.string(), mask=np.asarray(cells.is_null()))


def find_frequency(field: pa.Field) -> str | None:
    """Return the frequency of a pandas period column, or None for other columns. Raises: ValueError.

    The frequency is in the extension type if pandas has registered it with Arrow, and otherwise in the field's
    metadata.
    """
    kind = field.type.value_type if pa.types.is_dictionary(field.type) else field.type
    metadata = field.metadata or {}
    if getattr(kind, "extension_name", None) == _PERIOD:
        serialized = kind.__arrow_ext_serialize__()
    elif metadata.get(b"ARROW:extension:name") == _PERIOD.encode():
        serialized = metadata.get(b"ARROW:extension:metadata", b"")
    else:
        return None
    found = orjson.loads(serialized)
    return str(found.get("freq") if isinstance(found, dict) else found)


def _format_periods(counts: np.ndarray, frequency: str) -> list[str]:
    """Format period ordinals of the given frequency. Raise ValueError if the frequency is unknown."""
    parts = _FREQUENCY.fullmatch(frequency)
    unit, last = parts.groups("SUN") if parts else ("", "")
    if unit == "Q":
        return [f"{1970 + count // 4}Q{count % 4 + 1}" for count in counts.tolist()]
    if unit == "W" and last in _LAST_DAYS:
        days = 7 * counts + _FIRST_MONDAY + _LAST_DAYS.index(last)
        return [
            f"{first}/{end}"
            for first, end in zip(_format_periods(days, "D"), _format_periods(days + 6, "D"), strict=True)
        ]
    if unit == "B":
        weeks, days = np.divmod(counts + 3, 5)  # 1970 began three days after a Monday.
        return _format_periods(7 * weeks + days - 3, "D")
    if unit not in _UNITS:
        raise ValueError(
            f"the period frequency {frequency!r} is not supported: save the periods as text with .astype(str)"
        )
    times = counts.astype(f"datetime64[{_UNITS[unit]}]")
    texts = np.datetime_as_string(times, "m" if _UNITS[unit] == "h" else None)
    return [text.replace("T", " ") for text in texts.tolist()]
