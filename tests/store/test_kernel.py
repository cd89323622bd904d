"""Argument validation and CRCs of the compiled C kernel. Its other results are tested through their callers."""

from types import ModuleType
from zlib import crc32

import numpy as np
import pytest

from store.encoding.compression import Compression
from store.model.byte_spans import Spans, make_spans
from store.model.events import Record
from store.records.batches import NO_PRODUCER, Producer, decode_records, encode_batch, read_header, try_locate_plain
from tests.support.kernel import built_kernel, plan_member


@pytest.fixture(scope="module")
def compiled() -> ModuleType:
    return built_kernel()


def rows(*edges: int) -> np.ndarray:
    return np.array(edges, np.int64)


OUTSIDE = {
    "ends after the data": (rows(0, 1), rows(1, 4)),
    "ends before it starts": (rows(0, 2), rows(1, 1)),
    "starts after the data": (rows(0, 9), rows(1, 9)),
    "far away": (rows(0, 2**62), rows(1, 2**63 - 1)),
    "fewer ends": (rows(0, 1), rows(1)),
}


@pytest.mark.parametrize(("starts", "ends"), OUTSIDE.values(), ids=OUTSIDE)
def test_rows_outside_the_data_are_rejected(compiled: ModuleType, starts: np.ndarray, ends: np.ndarray) -> None:
    cells, crcs = np.empty((1, 2), np.int64), np.empty(2, np.uint32)
    inside = make_spans([b"a", b"b"])
    with pytest.raises(ValueError, match=r"outside of 3 bytes|not 2 aligned"):
        compiled.extract(plan_member(compiled, "a", "long"), b"{} ", starts, ends, (None,), cells)
    for keys, values in ((Spans(b"{} ", starts, ends), inside), (inside, Spans(b"{} ", starts, ends))):
        with pytest.raises(ValueError, match=r"outside of 3 bytes|not 2 aligned"):
            compiled.row_crcs(*keys, *values, crcs)


def test_arrays_of_the_wrong_size_are_rejected(compiled: ModuleType) -> None:
    shifted = np.zeros(65, np.uint8)[1:].view(np.int64)
    for wrong in (np.empty((8, 2), np.int64), np.empty((7, 1), np.int64), np.empty(63, np.uint8), shifted):
        with pytest.raises(ValueError, match="not 8 aligned items"):
            compiled.scan(b"", 1, 0, wrong)
    with pytest.raises(ValueError, match="at least 1"):
        compiled.scan(b"", 0, 0, None)
    with pytest.raises(ValueError, match="contiguous"):
        compiled.scan(b"", 1, 0, np.empty((1, 16), np.int64)[:, ::2])
    plan, values = plan_member(compiled, "a", "long"), make_spans([b"{}"])
    with pytest.raises(ValueError, match="not 1 aligned items"):
        compiled.extract(plan, *values, (None,), np.empty(2, np.int64))
    with pytest.raises(IndexError):
        compiled.extract(plan, *values, (), np.empty(1, np.int64))
    with pytest.raises(ValueError, match="PyCapsule"):
        compiled.extract(object(), *values, (None,), np.empty(1, np.int64))


@pytest.mark.parametrize("children", [(0, 1, 1, 1), (1, 2, 2, 2), (1, 0, 1, 1), (1, 1, 0, 1), (1, 1, 1, 0)])
def test_a_plan_with_children_outside_the_tree_is_rejected(compiled: ModuleType, children: tuple[int, ...]) -> None:
    with pytest.raises(ValueError, match="children of node 0"):
        compiled.plan_fields((("", -1, *children),), (), ())


@pytest.mark.parametrize("numbers", [(1, 0, 1000, 0), (0, -1, 1000, 0), (0, 0, 0, 0), (0, 0, 1000, -2)])
def test_a_plan_with_an_invalid_field_is_rejected(compiled: ModuleType, numbers: tuple[int, ...]) -> None:
    with pytest.raises(ValueError, match="field 0"):
        compiled.plan_fields((("", -1, 1, 1, 1, 1),), (("timestamp", *numbers),), ())


def test_a_string_field_needs_a_table(compiled: ModuleType) -> None:
    plan = plan_member(compiled, "a", "string")
    with pytest.raises(TypeError, match="StringTable"):
        compiled.extract(plan, *make_spans([b'{"a":"new"}']), ({},), np.empty(1, np.int64))


def test_a_row_crc_covers_key_and_value(compiled: ModuleType) -> None:
    keys, values = [None, b"", b"k", b"key" * 9], [b"value" * 20, None, b"v", b"12345678"]
    crcs = np.empty(4, np.uint32)
    compiled.row_crcs(*make_spans(keys), *make_spans(values), crcs)
    assert crcs.tolist() == [crc32((key or b"") + (value or b"")) for key, value in zip(keys, values, strict=True)]


def test_a_row_crc_equals_zlib_at_every_length(compiled: ModuleType) -> None:
    data = bytes(number * number % 251 for number in range(1500))
    values = [data[start:end] for start in (0, 1, 7) for end in (*range(7, 420), 1023, 1024, 1025, 1500)]
    crcs = np.empty(len(values), np.uint32)
    compiled.row_crcs(*make_spans([b"key"] * len(values)), *make_spans(values), crcs)
    assert crcs.tolist() == [crc32(value, crc32(b"key")) for value in values]


@pytest.mark.parametrize("value_bytes", [0, 1, 7, 8, 100, 1_900])
@pytest.mark.parametrize("producer", [NO_PRODUCER, Producer(7, 1, 20), Producer(7, 1, 20, is_transactional=True)])
def test_the_kernel_validates_a_small_batch_itself(compiled: ModuleType, value_bytes: int, producer: Producer) -> None:
    records = [Record(0, 50, b"k", b"v" * value_bytes), Record(1, -3, None, None)]
    batch = encode_batch(records, base_offset=0, producer=producer)
    assert compiled.check_header(batch) == read_header(batch)
    assert compiled.bound_times(batch) == (-3, 50)
    assert compiled.check_header(batch[:-1] + b"\x01") is None


def test_batches_are_located_in_place_unless_one_is_unusual(compiled: ModuleType) -> None:
    records = [Record(at, 50 - at, b"k" * at or None, b"v" * at, [("h", b"x")] * (at % 2)) for at in range(6)]
    first, second = encode_batch(records[:1], base_offset=0), encode_batch(records[1:], base_offset=1)
    located = try_locate_plain(memoryview(first + second))
    assert [located.record(row) for row in range(6)] == decode_records(first) + decode_records(second)
    for other in (
        encode_batch(records[1:], base_offset=1, compression=Compression.GZIP),
        encode_batch(records[1:], base_offset=1, producer=Producer(7, 1, 0, is_transactional=True)),
        encode_batch(records[1:], base_offset=1, last_offset=9),
        *(second[:end] for end in range(1, len(second))),
    ):
        assert try_locate_plain(memoryview(first + other)) is None
