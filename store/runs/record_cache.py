"""One topic's share of the node's `DecodedCache`, for columns that queries derive from its records.

Nothing invalidates an entry. Its key must identify the records, so that no query requests it once one of them is gone.
"""

from collections.abc import Hashable, Iterable, Sequence
from typing import Any, Final, NamedTuple, cast

import numpy as np
from numpy.typing import NDArray

from ..limits.scan_resistant_cache import SharedPart
from ..model.blocks import Column
from .columns import ENTRY_BYTES, DecodedCache


class RecordCache:
    """Its entries are removed when it is collected. Any thread may use it."""

    def __init__(self, cache: DecodedCache) -> None:
        self.shared: Final = cache
        self.owner_id: Final = cache.register(self)
        self._entries = cache.derived

    def get_many(self, keys: Iterable[Hashable]) -> list[Any]:
        return self._entries.get_many([(self.owner_id, key) for key in keys])

    def put(self, key: Hashable, value: object, size_bytes: int, shared: SharedPart | None = None) -> None:
        self.shared.remove_released()
        self._entries.put((self.owner_id, key), value, 2 * ENTRY_BYTES + size_bytes, shared)


class NarrowColumn(NamedTuple):
    """A copy of a column. Integers and codes are stored as their distances from `base`, in the narrowest type."""

    cells: NDArray[Any]
    base: Any
    null_bits: NDArray[np.uint8] | None
    dictionary: Sequence[str] | None

    @staticmethod
    def of(column: Column) -> "NarrowColumn":
        cells, base, dtype = cast("NDArray[Any]", column.values), None, column.values.dtype
        if dtype.kind == "i" and len(cells) and (width := int(cells.max()) - int(least := cells.min())) < 1 << 31:
            cells, base, dtype = cells - least, least, np.min_scalar_type(width)
        null_bits = None if column.is_null is None else np.packbits(column.is_null)
        return NarrowColumn(cells.astype(dtype), base, null_bits, column.dictionary)

    @property
    def size_bytes(self) -> int:
        """The size without the dictionary."""
        return self.cells.nbytes + (0 if self.null_bits is None else self.null_bits.nbytes)

    def widen_cells(self) -> NDArray[Any]:
        return self.cells if self.base is None else self.cells.astype(self.base.dtype) + self.base

    def widen(self) -> Column:
        bits = self.null_bits
        is_null = None if bits is None else np.unpackbits(bits, count=len(self.cells)).view(np.bool_)
        return Column(self.widen_cells(), is_null, self.dictionary)
