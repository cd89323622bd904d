"""Fuzz cases for the fetch path: the C kernel and Python must agree on requests, on tails and on their records."""

import random
from collections.abc import Iterator
from contextlib import suppress
from types import ModuleType

import numpy as np
import pytest

from gateway.wire.messages import fetch
from gateway.wire.sliced_fetch import CODECS
from store import kernel
from store.errors import BatchError
from store.model.events import Record
from store.records import batches
from store.records.offset_index import OffsetIndex
from tests.fuzz.produce_messages import INT64S, Copy, compare_twins, make_batch
from tests.support.damage import damaged


def fetch_differences(rng: random.Random, compiled: ModuleType, copy_exact: Copy) -> Iterator[str]:
    for codec in (one for one in CODECS.values() if one.has_topic_ids):
        encoded = b"".join(fetch.REQUEST_ENCODERS[codec.version](_make_request(rng)))
        for data in (encoded, encoded[: rng.randrange(len(encoded))], *(damaged(rng, encoded, 0) for _ in range(15))):
            yield from compare_twins(compiled, data.hex(), codec.decode_request, memoryview(b"head" + data), 4)
    for _ in range(5):
        yield from _tail_differences(rng, compiled, copy_exact)
    for _ in range(30):
        yield from _plain_differences(rng, compiled, copy_exact)
        _pass_invalid_topics(rng, compiled)
        _pass_invalid_index(rng, compiled, copy_exact)


def _make_request(rng: random.Random) -> fetch.FetchRequest:
    """Return a request, sometimes with what the kernel leaves to Python: a repeated topic, a long count or a tag."""
    topic_ids = [rng.randbytes(16) for _ in range(12)]
    topics = [
        fetch.FetchTopic(
            topic_id=topic_id,
            partitions=[
                fetch.FetchPartition(index, rng.randint(-1, 3), rng.choice(INT64S), -1, -1, rng.getrandbits(31))
                for index in range(rng.choice((0, 1, 1, 3)) if rng.random() < 0.9 else rng.choice((126, 127)))
            ],
        )
        for topic_id in rng.choices(topic_ids, k=rng.choice((0, 1, 2, 4)))
    ]
    if topics and topics[-1].partitions and rng.random() < 0.3:
        rng.choice(topics[-1].partitions).replica_directory_id = rng.randbytes(16)
    return fetch.FetchRequest(topics=topics, rack_id=rng.choice(("", "rack")))


def _tail_differences(rng: random.Random, compiled: ModuleType, copy_exact: Copy) -> Iterator[str]:
    """Read from every offset of a small index, with size limits at and just below the size of the tail."""
    index, segments, rows = OffsetIndex(), [b""], []
    first = end = rng.choice((0, 7, 1 << 40))
    for _ in range(rng.choice((0, 1, 2, 8))):
        if rng.random() < 0.15:
            segments.append(b"")
        count, gap, length = rng.randint(1, 3), rng.choice((0, 62)), rng.randint(1, 200)
        rows.append((end, end + count - 1, len(segments) - 1, len(segments[-1]) + gap, length))
        index.add(*rows[-1], 0)
        segments[-1] += rng.randbytes(gap + length)
        end += count

    def read(segment: int, position: int, length: int) -> memoryview:
        return copy_exact(segments[segment][position : position + length])

    for offset in range(first - 1, end + 2):
        size = index.size_from(offset, end)
        for limit in (size, size - 1, rng.choice(INT64S)):
            subject = f"{limit} bytes from offset {offset} of {rows}"
            yield from compare_twins(compiled, subject, index.read_tail, offset, limit, read)


def _plain_differences(rng: random.Random, compiled: ModuleType, copy_exact: Copy) -> Iterator[str]:
    """Locate the records of consecutive batches. The kernel may decline only if one of them is unusual."""
    parts, is_plain = [], rng.random() < 0.3
    for base in range(0, rng.randint(1, 40), 10):
        keys = rng.choices((None, b"", b"key"), k=rng.randint(1, 4))
        rows = [Record(base + at, rng.randint(-99, 99), key, rng.randbytes(at * 40)) for at, key in enumerate(keys)]
        parts.append(batches.encode_batch(rows, base_offset=base))
    if not is_plain:
        parts.insert(rng.randint(0, len(parts)), make_batch(rng))
    data = copy_exact(b"".join(parts))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(kernel, "compiled", compiled)
        located, expected = batches.try_locate_plain(data), None
        if located is None and not is_plain:
            return
        patch.setattr(kernel, "compiled", None)
        with suppress(BatchError):
            found = [batches.locate_records(data[at:], header) for at, header in batches.split_batches(data)]
            expected = [row for one in found for row in _list_rows(one)]
    if located is None or _list_rows(located) != expected:
        yield f"batches {data.hex()}: the located records differ"


def _list_rows(located: batches.RecordPositions) -> list[tuple]:
    spans = located.key_spans(), located.value_spans(), located.header_spans()
    return [*zip(located.offsets.tolist(), located.timestamps.tolist(), *(one.to_list() for one in spans), strict=True)]


def _pass_invalid_topics(rng: random.Random, compiled: ModuleType) -> None:
    """Pass truncated topics with any position and count. The kernel must not trip a sanitizer."""
    stride, count = rng.choice((0, 1, 33, 255)), rng.choice((0, 1, 126))
    topic = rng.randbytes(16) + bytes([count + 1]) + bytes(count * stride + 1)
    data = np.frombuffer(topic[: rng.choice((16, 17, -2, -1, None))], np.uint8).copy()
    for position in (0, rng.choice(INT64S)):
        compiled.slice_topics(data, position, rng.choice(INT64S), stride, {})


def _pass_invalid_index(rng: random.Random, compiled: ModuleType, copy_exact: Copy) -> None:
    """Pass rows outside of the bytes read. The kernel may raise an error, but must not trip a sanitizer."""
    positions, lengths = rng.choices((-1, 0, 1, 50, 1 << 40), k=3), rng.choices((0, 1, 50), k=rng.choice((3, 3, 3, 2)))
    columns = [np.array(one, np.int64) for one in ((0, 1, 2), (0, 0, 0), positions, lengths)]
    covering = rng.choice((None, *(copy_exact(bytes(size)) for size in (0, 49, 50, 99))))
    with suppress(ValueError, TypeError):
        compiled.read_tail(*columns, rng.randrange(2), 1 << 20, lambda *_: covering)
