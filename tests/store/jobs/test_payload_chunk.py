"""A chunk ends with the batch that fills it, and has the same records whether they are copied in bulk or not."""

import math
import random
from unittest.mock import Mock

import numpy as np
import pytest

from store.encoding.compression import Compression
from store.jobs import payload_chunk
from store.jobs.payload_chunk import PayloadChunk
from store.model.byte_spans import make_spans
from store.records.batch_lists import list_batches
from store.records.batches import HEADER_BYTES, build_plain
from tests.fuzz.produce_messages import make_batch


def list_chunks(batches, is_wanted, chunk):
    chunks, first = [], 0
    while first < len(is_wanted):
        first += chunk.fill(batches.select(slice(first, None)), np.arange(first, len(is_wanted)), is_wanted[first:])
        records, headers, partitions = chunk.take()
        chunks.append((first, records.values(), headers.tolist(), partitions.tolist()))
    return chunks


@pytest.mark.usefixtures("twin")
@pytest.mark.parametrize(("bytes_max", "events_max"), [(2_000, 1_000), (100_000, 7), (1, 1)])
def test_both_ways_of_copying_agree_on_valid_and_invalid_batches(monkeypatch, bytes_max, events_max):
    rng = random.Random(events_max)
    batches = list_batches(make_spans([make_batch(rng) for _ in range(300)]))
    is_plain = batches.column("attributes") & 7 == 0
    is_wanted = is_plain & (np.arange(len(is_plain)) % 5 > 0)
    results = []
    for large_bytes in (0, math.inf):
        monkeypatch.setattr(payload_chunk, "LARGE_BATCH_BYTES", large_bytes)
        results.append(list_chunks(batches, is_wanted, PayloadChunk(bytes_max, events_max)))
    assert len(results[0]) > 10
    assert results[0] == results[1]


def test_no_batch_is_decompressed_beyond_the_one_that_fills_the_chunk(monkeypatch):
    read_payload = Mock(wraps=payload_chunk.read_payload)
    monkeypatch.setattr(payload_chunk, "read_payload", read_payload)
    batch = build_plain([5], [None], [bytes(10_000)], Compression.ZSTD)
    assert len(batch) < HEADER_BYTES + 100
    chunk = PayloadChunk(25_000, 1_000)
    assert chunk.fill(list_batches(make_spans([batch] * 50)), np.zeros(50, np.int64), np.ones(50, np.bool_)) == 3
    assert (chunk.is_full, read_payload.call_count) == (True, 3)
