"""Recognition of the files that `timesplit events --output` writes, whose rows are records and not values.

Other programs use the same column names: InfluxDB has `_value` beside `_time` and `_field`, and Cosmos DB has `_ts`
beside `_etag`. Treating their files as exports would drop every other column.
"""

from collections.abc import Callable, Collection, Iterable
from typing import Final

SYSTEM_COLUMNS: Final = frozenset(("_ts", "_partition", "_offset", "_key", "_headers", "_unsettled", "_late"))
_COMPLETE: Final = frozenset(("_ts", "_partition", "_offset", "_value"))
_EXPORTED: Final = SYSTEM_COLUMNS | {"_value"}


def may_be_export(names: Collection[str]) -> bool:
    """Return whether an export could have these columns. That of an attribute never starts with an underscore."""
    return _COMPLETE.issubset(names) or not any(name.startswith("_") for name in names if name not in _EXPORTED)


def is_export(names: Collection[str], first_values: Callable[[], Iterable[object]]) -> bool:
    """Return whether a table with these columns was written by `timesplit events --output`.

    `first_values` reads the column `_value` of the first rows.
    """
    if _COMPLETE.issubset(names):
        return True
    if not may_be_export(names):
        return False
    others = [name for name in names if name not in _EXPORTED]
    if "_value" not in names:
        return "_ts" in names
    values = [value for value in first_values() if value is not None]
    if not all(isinstance(value, str | bytes) or _is_base64(value) for value in values):
        return False
    if not values:
        return not others or not SYSTEM_COLUMNS.isdisjoint(names)
    # Attributes come from JSON objects, or from values in a schema registry's framing.
    return not others or any(not isinstance(value, str) or value.lstrip().startswith(("{", "\0")) for value in values)


def _is_base64(value: object) -> bool:
    match value:
        case {"base64": str()}:
            return True
        case _:
            return False
