"""Differential cases for the C functions of a seal: headers, digests, tick assignment and sums."""

import random
from collections.abc import Callable, Iterator
from contextlib import suppress
from types import ModuleType

import numpy as np
import pytest

from store import kernel
from store.errors import BatchError
from store.index.tick_emission import TickTable
from store.model.byte_spans import Spans, make_spans
from store.model.summaries import compensated_sum
from store.model.ticks import Tick
from store.records.batches import encode_headers
from store.runs.format import _header_crcs, headers_to_arrow, mix_numbers


def sealing_differences(rng: random.Random, compiled: ModuleType) -> Iterator[str]:
    numbers = np.random.default_rng(rng.getrandbits(64))
    for make_case in (_make_headers_case, _make_digest_case, _make_tick_case, _make_sum_case):
        for _ in range(10):
            case, results = make_case(rng, numbers), []
            for twin in (compiled, None):
                with pytest.MonkeyPatch.context() as patch:
                    patch.setattr(kernel, "compiled", twin)
                    results.append(repr(case()))
            if results[0] != results[1]:
                yield f"{make_case.__name__}: C returned {results[0]}, but Python returned {results[1]}"
    _pass_invalid_arrays(rng, compiled)


def _make_headers_case(rng: random.Random, numbers: np.random.Generator) -> Callable[[], object]:
    """Use the sizes at which MessagePack changes its encoding, names that are not UTF-8, and damaged sections."""

    def draw_size() -> int:
        return rng.choice((0, 1, 31, 32, 255, 256) * 20 + (65_535, 65_536))

    def draw_header() -> tuple[str, bytes | None]:
        name = rng.choice(("n" * draw_size(),) * 30 + ("é", "a\udcff"))
        return name, rng.choice((None, numbers.bytes(draw_size())))

    counts = rng.choices((0, 0, 1, 2, 15, 16), k=rng.randint(0, 5))
    sections = [encode_headers([draw_header() for _ in range(count)], "surrogateescape") for count in counts]
    if sections and rng.random() < 0.4:
        at = rng.randrange(min(len(sections[-1]), rng.choice((4, 1_000))))
        sections[-1] = sections[-1][:at] + numbers.bytes(1) + sections[-1][at + 1 :] * rng.randint(0, 1)
    data, starts, ends = make_spans(sections)
    spans, first = Spans(np.frombuffer(data, np.uint8).copy().data, starts, ends), rng.randint(0, 1)

    def convert() -> object:
        try:
            column = headers_to_arrow(spans)
        except BatchError as error:
            return error
        column.validate(full=True)
        return column.to_pylist(), _header_crcs(column[first:]).tolist()

    return convert


def _make_digest_case(rng: random.Random, numbers: np.random.Generator) -> Callable[[], object]:
    count, dtype = rng.choice((0, 1, 7, 33)), np.dtype(rng.choice(("i2", "i4", "i8")))
    start = np.frombuffer(numbers.bytes(8 * count), np.uint64, count)
    column = np.frombuffer(numbers.bytes(dtype.itemsize * count), dtype, count)

    def mix() -> list[int]:
        states = start.copy()
        mix_numbers(states, column)
        return states.tolist()

    return mix


def _make_tick_case(rng: random.Random, numbers: np.random.Generator) -> Callable[[], object]:
    height, width, count = rng.randint(1, 12), rng.randint(1, 4), rng.choice((0, 1, 200))
    watermarks = np.sort(numbers.integers(-10, 10, height)).tolist()
    cuts = np.sort(numbers.integers(0, 15, (height, width)), axis=0).tolist()
    before, *ticks = (Tick(number, watermarks[number], tuple(cuts[number])) for number in range(height))
    timestamps = numbers.choice([-(2**63), *range(-11, 11), 2**63 - 1], count)
    events = timestamps, numbers.integers(0, width, count, np.int32), numbers.integers(0, 16, count)
    return lambda: [column.tolist() for column in TickTable(before, ticks, width).classify(*events)]


def _make_sum_case(rng: random.Random, numbers: np.random.Generator) -> Callable[[], object]:
    count = rng.choice((0, 1, 2, 8_192, 16_384, rng.randint(3, 600), rng.randint(3, 16_384)))
    exponent = rng.choice((0, 20, 300))
    values = numbers.standard_normal(count) * 10.0 ** numbers.integers(-exponent, exponent + 1, count)
    if count and rng.random() < 0.3:
        values[numbers.integers(0, count, rng.choice((1, 3, 9 * count)))] = rng.choice((-0.0, 1.7e308, np.inf, np.nan))
    values = values[:: rng.choice((1, 1, -2))]
    return lambda: compensated_sum(values)


def _pass_invalid_arrays(rng: random.Random, compiled: ModuleType) -> None:
    """Pass arrays of wrong sizes and contents. The kernel may raise ValueError, but must not trip a sanitizer."""

    def make(dtype: str, count: int = 3) -> np.ndarray:
        return np.array(rng.choices((-1, 0, 0, 1, 1, 2), k=rng.choice((count,) * 9 + (0, 2, 4)))).astype(dtype)

    for _ in range(50):
        with suppress(ValueError):
            compiled.mix(make("u8"), make(rng.choice(("i1", "i2", "i4", "i8"))), rng.choice((-1, 0, 1, 2, 4, 8)))
        with suppress(ValueError):
            table = make("i8"), make("i8", 6), rng.choice((2, 2, 2, -1, 0, 3, 2**62))
            compiled.classify(*table, make("i8"), make("i4"), make("i8"), make("i8"), make("?"))
        with suppress(ValueError):
            compiled.scan_batches(make("i1"), make("i8", 26), 2, make("i8", 16), rng.choice((2, 2, -1, 3)))
        with suppress(ValueError):
            compiled.scan_headers(make("i1"), make("i8", 2), make("i8", 2), make("i8"))
        with suppress(ValueError):
            spans = make("i1"), make("i8", 1), make("i8", 1)
            compiled.header_crcs(make("i8"), *spans, *spans, make("i8", 2))
        with suppress(ValueError):
            compiled.sum_tree(make(rng.choice(("f4", "f8"))))
