"""The columnar consumer returns the same records as aiokafka for the same fetch response."""

import random
from collections.abc import Iterator
from types import SimpleNamespace

import pytest
from aiokafka.consumer.fetcher import FetchResult, PartitionRecords
from aiokafka.errors import CorruptRecordException
from aiokafka.record.memory_records import MemoryRecords
from aiokafka.structs import TopicPartition

from cep.engine.columns import Columns, decode_attributes
from cep.engine.records import decode_events
from cep.kafka.column_consumer import _FetchBuffer
from store.encoding.compression import Compression
from store.model.events import Record
from store.records import batches
from tests.support.tiers import sampled

PARTITION = TopicPartition("trades", 3)
READ_COMMITTED = 1
FLAT = [b'{"x": 1}', b'{"y": "timesplit.late", "x": [1, "}"]}', b'{"x": 2 } ']
OTHERS = [b'{"x": {"y": 1}}', b'{"x": "{"}', b"[1]", b"{x", b"", None]


def make_response(rng: random.Random) -> tuple[bytes, list[tuple[int, int]]]:
    """Generate plain and transactional batches with offset gaps, and the list of aborted transactions."""
    found, aborted, offset = b"", list[tuple[int, int]](), 0
    for _ in range(rng.randrange(1, 12)):
        is_transactional, producer_id = rng.random() < 0.4, rng.randrange(3)
        is_aborted = is_transactional and rng.random() < 0.5
        if is_aborted:
            aborted.append((producer_id, offset))
        rows = list(records(rng, offset))
        last_offset = rows[-1].offset + rng.randrange(3)
        producer = batches.Producer(producer_id, 0, 0, is_transactional) if is_transactional else batches.NO_PRODUCER
        codec = rng.choice([Compression.NONE, Compression.GZIP, Compression.LZ4])
        found += batches.encode_batch(
            rows, base_offset=offset, compression=codec, producer=producer, last_offset=last_offset
        )
        offset = last_offset + 1
        if is_transactional:
            found += batches.build_marker(offset, 5, producer, is_commit=not is_aborted, coordinator_epoch=0)
            offset += 1
        if rng.random() < 0.2:
            found += batches.empty_batch(offset, offset + 4)
            offset += 5
    return found, aborted


def records(rng: random.Random, offset: int) -> Iterator[Record]:
    values = FLAT if rng.random() < 0.5 else FLAT + OTHERS
    for _ in range(rng.randrange(1, 30)):
        headers = [("timesplit.origin", b"0:1")] * rng.randrange(2) + [("timesplit.late", b"1")] * (rng.random() < 0.1)
        value = rng.choice(values)
        yield Record(offset, rng.randrange(-99, 99), rng.choice([None, b"", b"key"]), value, tuple(headers))
        offset += rng.choice([1, 1, 1, 4])


def make_partition_records(response: bytes, aborted: list[tuple[int, int]], first: int) -> PartitionRecords:
    return PartitionRecords(PARTITION, MemoryRecords(response), aborted, first, None, None, True, READ_COMMITTED)


@pytest.mark.parametrize("seed", sampled(range(60), quick_count=20))
def test_columns_equal_the_records_that_aiokafka_returns(seed: int) -> None:
    rng = random.Random(seed)
    response, aborted = make_response(rng)
    # a response starts with the batch that contains the fetch offset
    first = rng.randint(0, batches.read_header(response).last_offset)
    response = response[: len(response) - rng.choice([0, 0, 30])]  # a broker may truncate the last batch
    known = make_partition_records(response, aborted, first)
    expected = list(known)

    fetched = _FetchBuffer({PARTITION: response})
    fetched.count_max = rng.choice([1, 20, 10_000])
    assignment = SimpleNamespace(active=True)
    fetched[PARTITION] = FetchResult(
        PARTITION, assignment=assignment, partition_records=make_partition_records(response, aborted, first), backoff=0
    )
    parts = fetched[PARTITION]._partition_records
    found = Columns(PARTITION.partition)
    for part in parts:
        assert len(part) < fetched.count_max + 30
        found.extend(part)
    assert decode_events(found, 2) == decode_events(expected, 2)
    assert parts.next_fetch_offset == known.next_fetch_offset


def test_a_damaged_batch_raises_the_same_error_as_in_aiokafka() -> None:
    response = bytearray(batches.encode_batch([Record(0, 1, None, b"{}", ())], base_offset=0))
    response[-3] ^= 1
    fetched = _FetchBuffer({PARTITION: bytes(response)})
    fetched[PARTITION] = FetchResult(
        PARTITION, assignment=None, partition_records=make_partition_records(bytes(response), [], 0), backoff=0
    )
    with pytest.raises(CorruptRecordException, match=r"partition 3, 0: .*CRC"):
        next(fetched[PARTITION]._partition_records)


@pytest.mark.parametrize(
    "values",
    [
        [b'{"a":1},{"b":2', b'"c":3}'],
        [b'{"a":1},{"b":2', b'{"c":3}'],
        [b'{"a":"x}', b'{","b":1}'],
        [b'{"a":[{}', b'{"b":1}]}'],
        [b'{"a":[1', b'{"b":2}]},{}'],
        [b'{"a":[1', b'{"b":2}]},5'],
        [b'{"a":1}', b'{"b":2},5'],
        [b'{"a":1},', b'{"b":2}'],
        [b'{"a":1', b"}"],
        [b'{"a":1}]', b'[{"b":2}'],
        [b'{"a":NaN}', b'{"b":1}'],
    ],
)
def test_parsing_a_value_never_reads_into_the_next(values: list[bytes]) -> None:
    rows = [Record(offset, 1, None, value) for offset, value in enumerate(values)]
    batch = batches.encode_batch(rows, base_offset=0)
    found = Columns(0)
    found.add(batch, batches.read_header(batch), 0)
    assert found.parse_values() == [decode_attributes(value) for value in values]
