"""Rewriting the timestamps of a batch, in C and in Python."""

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from store.encoding.compression import Compression
from store.errors import InflatedTooLargeError
from store.model.events import TIMESTAMP_MS_MAX, Record
from store.records.batches import (
    HEADER_BYTES,
    Producer,
    decode_records,
    encode_batch,
    locate_records,
    read_header,
    validate_batch,
)
from store.records.retiming import PRODUCED_HEADER, producer_timestamp, retime_batch
from tests.support.tiers import example_count

PIECES = st.none() | st.binary(max_size=70)
HEADERS = st.lists(st.tuples(st.sampled_from(["", "h", "timesplit.producee"]), PIECES), max_size=2).map(tuple)
OLD_TIMES = st.integers(-(1 << 62) + 1, (1 << 62) - 1) | st.integers(-1, 3)
NEW_TIMES = st.integers(0, TIMESTAMP_MS_MAX) | st.integers(0, 3)
ROWS = st.lists(st.tuples(OLD_TIMES, NEW_TIMES, PIECES, PIECES, HEADERS), min_size=1, max_size=5)


def retime(batch, times, **options):
    return retime_batch(read_header(batch), locate_records(batch), np.array(times, np.int64), max(times), **options)


@pytest.mark.usefixtures("twin")
@settings(max_examples=example_count(40))
@given(ROWS, st.sampled_from(Compression), st.booleans())
def test_only_timestamps_change_and_the_old_ones_can_be_kept(rows, codec, keeps_produced):
    sent = [Record(offset, old, *rest) for offset, (old, _, *rest) in enumerate(rows)]
    times = [row[1] for row in rows]
    batch = encode_batch(sent, base_offset=0, compression=codec, producer=Producer(7, 2, 40, is_transactional=True))
    retimed = retime(batch, times, keeps_produced=keeps_produced)

    header = validate_batch(retimed)
    changed = {"base_timestamp_ms": times[0], "max_timestamp_ms": max(times)}
    assert header == read_header(batch)._replace(length_bytes=len(retimed), crc=header.crc, **changed)
    for before, time_ms, after in zip(sent, times, decode_records(retimed), strict=True):
        is_kept = keeps_produced and time_ms != before.timestamp_ms
        added = ((PRODUCED_HEADER, b"%d" % before.timestamp_ms),) if is_kept else ()
        assert after == before._replace(timestamp_ms=time_ms, headers=(*before.headers, *added))
        assert producer_timestamp(after) == (before.timestamp_ms if keeps_produced else time_ms)


@pytest.mark.usefixtures("twin")
def test_a_second_rewrite_keeps_the_first_producers_timestamp():
    # The 64th header makes the header count one byte longer.
    batch = encode_batch([Record(0, 5, None, b"v", (("h", None),) * 63)], base_offset=0)
    (record,) = decode_records(retime(retime(batch, [6], keeps_produced=True), [7], keeps_produced=True))
    assert (record.timestamp_ms, producer_timestamp(record), len(record.headers)) == (7, 5, 64)


@pytest.mark.parametrize("value", [None, b"", b"soon", b"1_0", b"9" * 19])
def test_a_malformed_header_gives_the_records_own_timestamp(value):
    assert producer_timestamp(Record(0, 5, None, None, ((PRODUCED_HEADER, value),))) == 5


@pytest.mark.usefixtures("twin")
def test_records_may_not_grow_beyond_the_limit():
    batch = encode_batch([Record(offset, 0, None, None, ()) for offset in range(2)], base_offset=0)
    size = len(batch) - HEADER_BYTES
    assert len(retime(batch, [0, 64], inflated_bytes_max=size + 1)) == len(batch) + 1
    with pytest.raises(InflatedTooLargeError):
        retime(batch, [0, 64], inflated_bytes_max=size)
