"""The form in which a run's description stores its counts of faults (docs/decisions/0180).

During an upgrade, nodes of release 0.5 read and merge the runs of upgraded nodes. They look only for a column's name,
so that key counts both its mistyped values and its narrow numbers. Two more keys, which they ignore, count each kind.

A node of 0.5 that counts a run's faults again omits these two keys, and includes values that are converted today. Such
a count is recognized because its parts do not add up to it.
"""

from collections.abc import Mapping
from typing import Final

from ..decoding.faults import Fault, split_key
from .manifest import MistypedCount

_MISTYPED_PART: Final = "mistyped\1"


def encode_faults(counts: Mapping[str, MistypedCount]) -> dict[str, MistypedCount]:
    """Convert counts by the keys of `store.decoding.faults` into their stored form."""
    stored: dict[str, MistypedCount] = {}
    for key, part in counts.items():
        fault, column = split_key(key)
        stored[_MISTYPED_PART + column if fault is Fault.MISTYPED else key] = part
        if fault in {Fault.MISTYPED, Fault.NARROW}:
            before = stored.get(column) or MistypedCount(0, part.first_ms, part.last_ms)
            stored[column] = MistypedCount(
                before.count + part.count, min(before.first_ms, part.first_ms), max(before.last_ms, part.last_ms)
            )
    return stored


def decode_faults(stored: Mapping[str, MistypedCount]) -> dict[str, MistypedCount]:
    """Reverse `encode_faults`. A count of an earlier release stays under the column's name."""
    counts = {key: count for key, count in stored.items() if not _list_parts(stored, key)}
    return {key.removeprefix(_MISTYPED_PART): count for key, count in counts.items()}


def list_outdated_counts(stored: Mapping[str, MistypedCount]) -> list[str]:
    """Return the columns in which a decoder without conversion has counted mistyped values."""
    columns = [key for key in stored if split_key(key)[0] is Fault.MISTYPED and not key.startswith(_MISTYPED_PART)]
    return [
        column for column in columns if stored[column].count != sum(part.count for part in _list_parts(stored, column))
    ]


def _list_parts(stored: Mapping[str, MistypedCount], column: str) -> list[MistypedCount]:
    return [stored[key] for key in (_MISTYPED_PART + column, Fault.NARROW + column) if key in stored]
