"""A consumer that decodes record batches as columns, which avoids aiokafka's object per record.

aiokafka still fetches and tracks positions. Its fetcher buffers each partition's data as an iterator of records. This
module replaces that iterator with one that decodes the same response bytes into `Columns`.
"""
# ruff: noqa: SLF001 - this module uses aiokafka's internals
# pyright: reportPrivateUsage=false, reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

from collections import OrderedDict
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Final, Protocol, cast

from aiokafka.consumer.fetcher import FetchResult
from aiokafka.errors import CorruptRecordException
from aiokafka.protocol.fetch import FetchRequest
from aiokafka.structs import TopicPartition

from store.errors import StoreError
from store.records.batches import HEADER_BYTES, MAGIC, MAGIC_POSITION, BatchHeader, locate_records, read_header

from ..engine.columns import Columns
from .closing import ClosingConsumer

ABORT: Final = b"\0\0\0\0"
"""The key of an abort marker: control record version 0, type 0 (KIP-98)."""

RecordBytes = dict[TopicPartition, bytes]


class ColumnConsumer(ClosingConsumer):
    """A consumer whose `getmany` returns each partition's records as `Columns`.

    It decodes whole batches until it has `max_records`. Records in formats before v2 are returned as aiokafka decodes
    them.
    """

    async def start(self) -> None:
        await super().start()
        record_bytes: RecordBytes = {}
        fetcher = cast("_Fetcher", self._fetcher)
        fetcher._client = _CapturingClient(fetcher._client, record_bytes)
        fetcher._records = self._fetched = _FetchBuffer(record_bytes)

    async def getmany(  # pyright: ignore[reportIncompatibleMethodOverride] - it reads all partitions
        self, *, timeout_ms: int, max_records: int
    ) -> Mapping[TopicPartition, Columns | Sequence[object]]:
        self._fetched.count_max = max_records
        found = await super().getmany(timeout_ms=timeout_ms, max_records=max(1, len(self.assignment())))
        return {topic_partition: _concatenate(parts) for topic_partition, parts in found.items()}


def _concatenate(parts: Sequence[object]) -> Columns | Sequence[object]:
    first, *others = parts
    if not isinstance(first, Columns):
        return parts
    for one in others:
        first.extend(cast("Columns", one))
    return first


class _FetchResponse(Protocol):
    topics: Sequence[tuple[str, Sequence[Sequence[object]]]]


class _Client(Protocol):
    async def send(self, node_id: int, request: object) -> _FetchResponse: ...


class _Records(Protocol):
    """aiokafka's iterator over the fetched records of one partition."""

    next_fetch_offset: int
    _aborted_transactions: Sequence[tuple[int, int]]


class _Result(Protocol):
    has_more: Callable[[], bool]
    _partition_records: "_Records | _ColumnIterator"


class _CapturingClient:
    """Wraps the fetcher's client to capture the record bytes of each Fetch response before the fetcher handles it."""

    def __init__(self, client: _Client, record_bytes: RecordBytes) -> None:
        self._client = client
        self._record_bytes = record_bytes

    def __getattr__(self, name: str) -> object:
        return getattr(self._client, name)

    async def send(self, node_id: int, request: object) -> _FetchResponse:
        response = await self._client.send(node_id, request)
        if isinstance(request, FetchRequest):
            for topic, partitions in response.topics:
                for partition, *_, records in partitions:
                    self._record_bytes[TopicPartition(topic, cast("int", partition))] = cast("bytes", records)
        return response


class _FetchBuffer(OrderedDict[TopicPartition, object]):
    """The fetcher's buffer of unread results. A `Columns` is complete once it has `count_max` records."""

    def __init__(self, record_bytes: RecordBytes) -> None:
        super().__init__()
        self._record_bytes = record_bytes
        self.count_max = 1

    def __setitem__(self, topic_partition: TopicPartition, result: object) -> None:
        records = self._record_bytes.pop(topic_partition, b"")
        if isinstance(result, FetchResult) and len(records) >= HEADER_BYTES and records[MAGIC_POSITION] == MAGIC:
            fetch_result = cast("_Result", result)
            original = cast("_Records", fetch_result._partition_records)
            fetch_result._partition_records = batches = _ColumnIterator(
                self, topic_partition.partition, records, original
            )
            fetch_result.has_more = batches.has_more  # Otherwise the next fetch would wait for the next poll.
        super().__setitem__(topic_partition, result)


class _Fetcher(Protocol):
    _client: _Client
    _records: _FetchBuffer


class _ColumnIterator(Iterator[Columns]):
    """Replaces aiokafka's record iterator. aiokafka reads `next_fetch_offset` from it."""

    def __init__(self, fetched: _FetchBuffer, partition: int, records: bytes, original: _Records) -> None:
        self.next_fetch_offset = original.next_fetch_offset
        self._fetched = fetched
        self._partition = partition
        self._records = memoryview(records)
        self._aborted = list(original._aborted_transactions)  # Sorted by first offset.
        self._aborting: set[int] = set()

    def __next__(self) -> Columns:
        found = Columns(self._partition)
        try:
            while len(found) < self._fetched.count_max and (header := self._peek_header()) is not None:
                batch, self._records = self._records[: header.length_bytes], self._records[header.length_bytes :]
                if not self._is_hidden(batch, header):
                    found.add(batch, header, self.next_fetch_offset)
                self.next_fetch_offset = max(self.next_fetch_offset, header.last_offset + 1)
        except StoreError as error:
            raise CorruptRecordException(f"partition {self._partition}, {self.next_fetch_offset}: {error}") from error
        if not found:
            raise StopIteration
        return found

    def has_more(self) -> bool:
        return self._peek_header() is not None

    def _peek_header(self) -> BatchHeader | None:
        """Return the header of the next batch, or None if there is none or the broker truncated it."""
        if len(self._records) < HEADER_BYTES:
            return None
        header = read_header(self._records)
        return header if HEADER_BYTES <= header.length_bytes <= len(self._records) else None

    def _is_hidden(self, batch: memoryview, header: BatchHeader) -> bool:
        """Return whether a batch is a transaction marker or belongs to an aborted transaction."""
        while self._aborted and self._aborted[0][1] <= header.base_offset:
            self._aborting.add(self._aborted.pop(0)[0])
        if header.is_control:
            if locate_records(batch, header).keys()[0] == ABORT:
                self._aborting.discard(header.producer_id)
            return True
        return header.is_transactional and header.producer_id in self._aborting
