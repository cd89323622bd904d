"""Models of how real consumers choose their records and their next offset, which is where they differ at gaps.

`tests/programs/test_removed_records.py` runs the real ones. Each model takes the batches of a response and its fetch
offset, and returns the offsets that the application gets and the next fetch offset.
"""

from collections.abc import Callable, Sequence
from typing import NamedTuple

from store.records.batches import BatchHeader, check_crc, decode_records, split_batches


class Batch(NamedTuple):
    header: BatchHeader
    offsets: list[int]


class GapReader(NamedTuple):
    """A client with its version of Fetch."""

    name: str
    version: int
    consume: Callable[[Sequence[Batch], int], tuple[list[int], int]]


def parse_batches(records: bytes | memoryview | None) -> list[Batch]:
    content = memoryview(records or b"")
    batches = []
    for position, header in split_batches(content):
        batch = content[position : position + header.length_bytes]
        check_crc(batch, header)
        batches.append(Batch(header, [record.offset for record in decode_records(batch)]))
    return batches


def _list_data_offsets(batches: Sequence[Batch], first: int) -> list[int]:
    return [offset for batch in batches if not batch.header.is_control for offset in batch.offsets if offset >= first]


def _consume_as_java(batches: Sequence[Batch], offset: int) -> tuple[list[int], int]:
    return _list_data_offsets(batches, offset), batches[-1].header.last_offset + 1


def _consume_as_kafka_go(batches: Sequence[Batch], offset: int) -> tuple[list[int], int]:
    """Deliver markers too, and continue after the last batch that had a record, or else at offset 1."""
    delivered = [found for batch in batches for found in batch.offsets if found >= offset]
    last_offsets = [batch.header.last_offset for batch in batches if batch.offsets]
    return delivered, last_offsets[-1] + 1 if last_offsets else 1


def _consume_by_records(batches: Sequence[Batch], offset: int) -> tuple[list[int], int]:
    """Continue after the last record or marker, or one offset further if all of them are below the fetch offset."""
    offsets = [found for batch in batches for found in batch.offsets]
    next_offset = max(offsets[-1], offset) + 1 if offsets else offset
    return _list_data_offsets(batches, offset), next_offset


JAVA = GapReader("Java", 17, _consume_as_java)
KAFKA_GO = GapReader("kafka-go", 10, _consume_as_kafka_go)
KAFKAJS = GapReader("KafkaJS", 11, _consume_by_records)
SARAMA = GapReader("Sarama", 10, _consume_by_records)
KAFKA_PYTHON = GapReader("kafka-python 2.0", 4, _consume_as_java)
READERS = (JAVA, KAFKA_GO, KAFKAJS, SARAMA, KAFKA_PYTHON)
