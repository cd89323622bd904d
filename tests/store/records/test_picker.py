"""The picker copies the same parts as decoding whole records gives, with and without the kernel."""

import random
from functools import partial

import numpy as np
import pytest

from store import kernel
from store.encoding.compression import Compression
from store.model.events import Record
from store.records.batches import encode_batch, encode_headers, locate_records
from store.records.picker import Part, RecordPicker
from tests.support.kernel import built_kernel


@pytest.mark.parametrize("is_compiled", [True, False])
@pytest.mark.parametrize("compression", [Compression.NONE, Compression.LZ4])
def test_the_requested_parts_are_returned_in_the_requested_order(monkeypatch, compression, is_compiled):
    monkeypatch.setattr(kernel, "compiled", built_kernel() if is_compiled else None)
    rng = random.Random(1)

    def draw():
        return rng.choice((None, b"", rng.randbytes(3), rng.randbytes(2_000)))

    records = {at: Record(at, at, draw(), draw(), [("h", draw())] * (at % 3)) for at in range(100) if at % 7 != 3}
    groups = [[one for one in records.values() if one.offset // 20 == number] for number in range(5)]
    batches = [memoryview(encode_batch(one, base_offset=one[0].offset, compression=compression)) for one in groups]

    def pick(offsets, parts):
        picker = RecordPicker(np.array(offsets, np.int64), parts)
        while (offset := picker.next_offset) is not None:
            if not picker.add(batch := batches[offset // 20], partial(locate_records, batch)):
                return offset
        return [one.to_list() for one in picker.finish()]

    for count in (0, 1, 5, 200):
        offsets, parts = rng.choices([*records], k=count), rng.sample([*Part], 1 + count % 3)
        rows = [(one.key, one.value, encode_headers(one.headers)) for one in map(records.get, offsets)]
        assert pick(offsets, parts) == [[row[part] for row in rows] for part in parts]
    assert pick([11, 10, 9], [Part.KEY]) == 10
    assert pick([58, 59], [Part.KEY]) == 59
