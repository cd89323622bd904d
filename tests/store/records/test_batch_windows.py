"""Windows have the same records as the whole batch."""

from random import Random

import pytest

from store.encoding import compression
from store.encoding.compression import Compression
from store.errors import BatchError
from store.model.events import Record
from store.records.batch_windows import OversizedRecord, iter_windows
from store.records.batches import encode_batch, read_header


def read_windows(batch, header):
    found = []
    for window in iter_windows(batch, header, count_max=4, record_bytes_max=500):
        if isinstance(window, OversizedRecord):
            found.append(window.offset)
        else:
            assert len(window.offsets) <= 4
            found += map(window.record, range(len(window.offsets)))
    return found


def make_rows():
    random = Random(1)
    sizes = [900, *(random.choice([0, 1, 30, 200, 900]) for _ in range(100)), 900]
    return [
        Record(7 + 3 * at, random.randrange(1 << 40), None, random.randbytes(size), (("h", b"v"),) * (at % 2))
        for at, size in enumerate(sizes)
    ]


@pytest.mark.parametrize("codec", Compression)
@pytest.mark.parametrize(("piece_bytes", "whole_bytes"), [(5, 1), (333, 1), (1 << 20, 1 << 20)])
def test_windows_have_all_records_but_the_oversized_ones(monkeypatch, codec, piece_bytes, whole_bytes):
    monkeypatch.setattr(compression, "MEASURED_PIECE_BYTES", piece_bytes)
    monkeypatch.setattr(compression, "WHOLE_BYTES_MAX", whole_bytes)
    batch = encode_batch(rows := make_rows(), base_offset=5, compression=codec)
    assert read_windows(batch, read_header(batch)) == [one if len(one.value) < 500 else one.offset for one in rows]


@pytest.mark.parametrize("codec", Compression)
def test_a_truncated_batch_and_a_wrong_count_are_rejected(monkeypatch, codec):
    monkeypatch.setattr(compression, "WHOLE_BYTES_MAX", 1)
    header = read_header(batch := encode_batch(make_rows(), base_offset=5, compression=codec))
    for change in ({"length_bytes": len(batch) - 100}, {"record_count": header.record_count + 1}):
        with pytest.raises(BatchError):
            read_windows(batch, header._replace(**change))
