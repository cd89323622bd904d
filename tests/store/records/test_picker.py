"""The picker copies the same parts as decoding whole records gives, with and without the kernel."""

import random
from functools import partial

import numpy as np
import pytest
from kafka.record.default_records import DefaultRecordBatchBuilder

from store import kernel
from store.encoding.compression import Compression
from store.model.events import Record
from store.records.batches import (
    LOG_APPEND_TIME,
    encode_batch,
    encode_headers,
    locate_batches,
    locate_records,
    read_header,
    read_payload,
)
from store.records.picker import Part, RecordPicker
from store.runs.format import headers_to_arrow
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
    monkeypatch.setattr("store.limits.payload_size.PAYLOAD_BYTES_MAX", 1_000)
    large = [at for at, one in records.items() if len(one.value or b"") > 1_000]
    assert pick(large[:1], [Part.VALUE]) == [[records[large[0]].value]]
    with pytest.raises(OverflowError):
        pick(large[:2], [Part.VALUE])


@pytest.mark.parametrize("is_compiled", [True, False])
@pytest.mark.parametrize("codec", [Compression.NONE, Compression.GZIP])
def test_the_compacted_batches_of_another_encoder_are_read_as_it_wrote_them(monkeypatch, codec, is_compiled):
    monkeypatch.setattr(kernel, "compiled", built_kernel() if is_compiled else None)
    headers = [[], [("", b""), ("é", None), ("é", b"x" * 200)], [("h", b"")] * 70]
    rows = [(2, 5_000, None, b""), (3, 0, b"", None), (300, 1 << 40, b"k" * 64, b"v" * 9_000)]
    builder = DefaultRecordBatchBuilder(2, int(codec), False, -1, -1, -1, 1 << 20)
    for row, own in zip(rows, headers, strict=True):
        builder.append(*row, own)
    batch = memoryview(bytes(builder.build()))
    header = read_header(batch)
    payload, stamped = read_payload(batch, header, 1 << 20), header._replace(attributes=LOG_APPEND_TIME)
    emptied = payload[:0], header._replace(record_count=0)
    found, _ = locate_batches([(payload, header), emptied, (payload, stamped._replace(base_offset=1_000))])
    assert found.offsets.tolist() == [2, 3, 300, 1_002, 1_003, 1_300]
    assert found.timestamps.tolist() == [5_000, 0, *[1 << 40] * 4]
    stored = [[{"key": key, "value": value} for key, value in own] for own in headers]
    assert headers_to_arrow(found.header_spans()).to_pylist() == stored * 2
    picker = RecordPicker(found.offsets[:3], [Part.KEY, Part.VALUE])
    assert picker.add(batch, partial(locate_records, batch))
    assert [one.to_list() for one in picker.finish()] == [[row[at] for row in rows] for at in (2, 3)]
