"""Approximate quantiles and distinct counts with Apache DataSketches, an extra that only large queries need."""

from collections import deque
from collections.abc import Generator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Self

import numpy as np
from numpy.typing import NDArray

from ..errors import QueryTooLargeError
from ..extras import describe_extra

if TYPE_CHECKING:
    from datasketches import hll_sketch, kll_doubles_sketch


class QuantileSketch:
    """A KLL quantile sketch (Karnin, Lang and Liberty, 2016), with a rank error of 0.1% to 1% depending on detail."""

    def __init__(self, sketch: "kll_doubles_sketch") -> None:
        self._sketch = sketch

    @classmethod
    def of(cls, detail: int) -> Self:
        """Create an empty sketch. Raises QueryTooLargeError if the `sketches` extra is not installed."""
        with _require_extra():
            from datasketches import kll_doubles_sketch
        return cls(kll_doubles_sketch(detail))

    @classmethod
    def deserialize(cls, data: bytes) -> Self:
        """Restore a sketch from `serialize`. Raises ValueError, or QueryTooLargeError without the extra."""
        with _require_extra():
            from datasketches import kll_doubles_sketch
        with _reject_damage():
            sketch = kll_doubles_sketch.deserialize(data)
        if sketch.is_empty():
            raise ValueError("a sketch is empty")
        return cls(sketch)

    def serialize(self) -> bytes:
        return self._sketch.serialize()

    def merge(self, other: Self) -> None:
        self._sketch.merge(other._sketch)

    @property
    def size(self) -> int:
        return self._sketch.num_retained

    def add(self, values: NDArray[np.generic]) -> None:
        self._sketch.update(values.astype(np.float64, copy=False))

    def coarsen(self, detail: int) -> Self:
        from datasketches import kll_doubles_sketch

        sketch = kll_doubles_sketch(detail)
        sketch.merge(self._sketch)
        return type(self)(sketch)

    def at(self, rank: float) -> float:
        return self._sketch.get_quantile(rank, inclusive=True)


class DistinctSketch:
    """A HyperLogLog sketch, with a typical error of 0.6% to 2.3% depending on detail."""

    def __init__(self, sketch: "hll_sketch", detail: int) -> None:
        self._sketch = sketch
        self._detail = detail

    @classmethod
    def of(cls, detail: int) -> Self:
        """Create an empty sketch. Raises QueryTooLargeError if the `sketches` extra is not installed."""
        with _require_extra():
            from datasketches import HLL_8, hll_sketch
        return cls(hll_sketch(_register_bits(detail), HLL_8), detail)

    @classmethod
    def deserialize(cls, data: bytes) -> Self:
        """Restore a sketch from `serialize`. Raises ValueError, or QueryTooLargeError without the extra."""
        with _require_extra():
            from datasketches import hll_sketch
        with _reject_damage():
            sketch = hll_sketch.deserialize(data)
        return cls(sketch, 1 << sketch.lg_config_k - 3)

    def serialize(self) -> bytes:
        return self._sketch.serialize_compact()

    def merge(self, other: Self) -> None:
        from datasketches import HLL_8, hll_union

        union = hll_union(_register_bits(self._detail))
        union.update(self._sketch)
        union.update(other._sketch)
        self._sketch = union.get_result(HLL_8)

    @property
    def size(self) -> int:
        # A register takes one byte, so the sketch is as large as this many values.
        return self._detail

    def add(self, values: NDArray[np.generic]) -> None:
        numbers: list[int] = values.tolist()
        deque(map(self._sketch.update, numbers), maxlen=0)

    def coarsen(self, detail: int) -> Self:
        from datasketches import HLL_8, hll_union

        union = hll_union(_register_bits(detail))
        union.update(self._sketch)
        return type(self)(union.get_result(HLL_8), detail)

    @property
    def count(self) -> int:
        return round(self._sketch.get_estimate())


def _register_bits(detail: int) -> int:
    """Return log2 of the register count that uses as much memory as `detail` 8-byte values."""
    return detail.bit_length() + 2


@contextmanager
def _reject_damage() -> Generator[None]:
    """Turn the errors with which DataSketches rejects serialized bytes into ValueError."""
    try:
        yield
    except (IndexError, RuntimeError) as error:
        raise ValueError(f"a sketch is invalid: {error}") from error


@contextmanager
def _require_extra() -> Generator[None]:
    """Turn a failed import of DataSketches into a QueryTooLargeError that names the extra."""
    try:
        yield
    except ImportError as error:
        raise QueryTooLargeError(
            f"Quantiles and distinct counts over this many values need {describe_extra('sketches')}. Install"
            " it, or use shorter windows or a shorter time range."
        ) from error
