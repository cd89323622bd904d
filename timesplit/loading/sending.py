"""Records of files into the partitions of a topic, each once, in the order of the files.

Which partition a record goes to follows from the record and its place in the files alone. So a load that goes on counts
the records again, and leaves out as many in each partition as are stored there.
"""

import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import ExitStack
from itertools import count
from typing import Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

from gateway.files.ahead import ahead
from gateway.files.records import Records
from sharding.partitioning import partition_of
from sharding.record_batches import Headers
from store.batches import BatchHeader, build, build_plain, read_header
from store.compression import Compression
from store.events import Record

from ..clients.kafka import KafkaCluster
from ..clients.producing import PartitionProducer, parts_of
from ..clients.servers import Servers
from .journal import Journal, Stored

CLIENT_ID: Final = "timesplit-load"
NOTE_S: Final = 2.0
# Records without a key go to one partition for so long: batches stay large.
TURN_RECORDS: Final = 8_192
RECORD_BYTES: Final = 64
KEYS_KEPT: Final = 1 << 16


class Target(NamedTuple):
    """A topic, and how its nodes are reached."""

    servers: Servers
    topic: str
    partition_count: int
    batch_bytes_max: int


def send(target: Target, journal: Journal, pieces: Iterable[Records], on_piece: Callable[[int], None]) -> int:
    """Store what is not stored yet; how many records that were. Raises: GivenUpError, FileError."""
    producer, stored = journal.begin()
    with ExitStack() as stack:
        # A connection answers in the order of its requests: each partition has its own.
        clusters = [stack.enter_context(KafkaCluster(target.servers, CLIENT_ID)) for _ in stored]
        producers = [
            PartitionProducer(clusters[index], (target.topic, index), producer, stored[index].records)
            for index in range(target.partition_count)
        ]
        sender = _Sender(target, producers)
        noted_at = time.monotonic()
        for piece in ahead(pieces):
            sender.send(piece)
            on_piece(len(piece.values))
            if time.monotonic() > noted_at + NOTE_S:
                journal.save(producer, _settled(producers, stored))
                noted_at = time.monotonic()
        for one in producers:
            one.finish()
        journal.save(producer, _settled(producers, stored))
    return sender.sent_count


def _settled(producers: Sequence[PartitionProducer], before: Mapping[int, Stored]) -> dict[int, Stored]:
    return {
        index: before[index] if one.end_offset is None else Stored(one.stored_count, one.end_offset)
        for index, one in enumerate(producers)
    }


class _Places(dict[bytes | None, int]):
    """The partitions of the keys that were met lately."""

    def __init__(self, partition_count: int) -> None:
        self._partition_count = partition_count

    def __missing__(self, key: bytes) -> int:
        if len(self) >= KEYS_KEPT:
            self.clear()
        self[key] = place = partition_of(key, self._partition_count)
        return place


class _Sender:
    def __init__(self, target: Target, producers: Sequence[PartitionProducer]) -> None:
        self._target = target
        self._producers = producers
        self._row_count = 0
        # Of each partition: records met so far, and those that were stored before.
        self._met = [0] * len(producers)
        self._skipped = [one.stored_count for one in producers]
        self._places = _Places(len(producers))
        self.sent_count = 0

    def send(self, piece: Records) -> None:
        places = self._places_of(piece)
        self._row_count += len(piece.values)
        indexes: list[int] = np.unique(places).tolist()
        for index in indexes:
            rows = np.flatnonzero(places == index).tolist()
            left = rows[max(0, self._skipped[index] - self._met[index]) :]
            self._met[index] += len(rows)
            self.sent_count += len(left)
            if left:
                for part in _parts(taken := _taken(piece, left), self._target.batch_bytes_max):
                    self._producers[index].send(*_batch(taken, part))

    def _places_of(self, piece: Records) -> NDArray[np.int32]:
        """The partition of each record."""
        row_count = len(piece.values)
        if None not in piece.keys and piece.partitions.count(None) == row_count:
            return np.fromiter(map(self._places.__getitem__, piece.keys), np.int32, row_count)
        found = map(self._place, count(self._row_count), piece.keys, piece.partitions)
        return np.fromiter(found, np.int32, row_count)

    def _place(self, row: int, key: bytes | None, wanted: int | None) -> int:
        partition_count = len(self._producers)
        # A topic may have fewer partitions than the one that the file is from.
        if wanted is not None and wanted < partition_count:
            return wanted
        return row // TURN_RECORDS % partition_count if key is None else self._places[key]


def _taken(piece: Records, rows: Sequence[int]) -> Records:
    """These records of it; their partitions are known by now."""
    return Records(
        list(map(piece.values.__getitem__, rows)),
        list(map(piece.keys.__getitem__, rows)),
        list(map(piece.times_ms.__getitem__, rows)),
        list(map(piece.headers.__getitem__, rows)) if any(piece.headers) else (),
        (),
    )


def _parts(piece: Records, bytes_max: int) -> Iterable[slice]:
    """As many records as fit into a batch."""
    content_bytes = sum(map(len, filter(None, piece.values))) + sum(map(len, filter(None, piece.keys)))
    if content_bytes + len(piece.values) * RECORD_BYTES <= bytes_max and not piece.headers:
        yield slice(None)
        return
    sizes = [
        len(value or b"") + len(key or b"") + RECORD_BYTES for value, key in zip(piece.values, piece.keys, strict=True)
    ]
    if piece.headers:
        sizes = [size + _headers_bytes(headers) for size, headers in zip(sizes, piece.headers, strict=True)]
    for part in parts_of(sizes, bytes_max):
        yield slice(part.start, part.stop)


def _headers_bytes(headers: Headers) -> int:
    return sum(len(name) * 4 + len(value or b"") + RECORD_BYTES for name, value in headers)


def _batch(piece: Records, part: slice) -> tuple[bytearray, BatchHeader]:
    now_ms = time.time_ns() // 1_000_000
    times_ms = [now_ms if found is None else found for found in piece.times_ms[part]]
    keys, values = list(piece.keys[part]), list(piece.values[part])
    if piece.headers:
        records = map(Record, range(len(values)), times_ms, keys, values, piece.headers[part])
        content = build(list(records), base_offset=0, compression=Compression.ZSTD)
    else:
        content = build_plain(times_ms, keys, values, Compression.ZSTD)
    return bytearray(content), read_header(content)
