"""Locating the records of many small batches at once."""

import random

import pytest

from store.encoding.compression import Compression
from store.model.events import Record
from store.records.batches import (
    HEADER_BYTES,
    Producer,
    decode_records,
    encode_batch,
    locate_batches,
    read_header,
    read_payload,
    stamp_append_time,
)

pytestmark = pytest.mark.usefixtures("twin")


def locate(batches):
    return locate_batches([(read_payload(batch, header, 1 << 20), header) for batch, header in batches])


def make_batch(rows, **options):
    batch = bytearray(encode_batch(rows, base_offset=rows[0].offset, **options))
    return batch, read_header(batch)


def test_joined_batches_have_the_same_records_as_each_batch_alone():
    draw, batches = random.Random(1), []
    for number in range(60):
        rows = [
            Record(
                10 * number + delta,
                draw.randrange(1 << 40),
                *draw.choices([None, b"", draw.randbytes(200)], k=2),
                draw.choice([(), [("a", b"b"), ("c", None)]]),
            )
            for delta in sorted(draw.sample(range(10), draw.randint(1, 5)))
        ]
        batch, header = make_batch(rows, compression=draw.choice([*Compression]), producer=Producer(7, 0, number))
        batches.append((batch, header if number % 5 else stamp_append_time(batch, header, 99)))
    joined, _ = locate(batches)
    expected = [record for batch, _ in batches for record in decode_records(batch)]
    assert [*map(joined.record, range(len(joined.offsets)))] == expected


@pytest.mark.parametrize("invalid", [0, 1, 2])
def test_an_invalid_batch_is_left_out(invalid):
    rows = [Record(at, at, None, b"%d" % at, ()) for at in range(3)]
    batches = [make_batch([row]) for row in rows]
    batches[invalid][0][HEADER_BYTES] += 2
    joined, headers = locate(batches)
    assert headers[:, -1].tolist() == [at != invalid for at in range(3)]
    assert [*map(joined.record, range(len(joined.offsets)))] == rows[:invalid] + rows[invalid + 1 :]


def test_no_batches_have_no_records():
    assert locate([])[0].values() == []
