"""A view as a SQL table: the records of all partitions as Kafka clients see them, up to the high watermarks."""

# pyarrow carries partial types:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

import asyncio
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Final

from sharding.api.consistency import Finality
from sharding.api.node import NodeApi
from sharding.api.partitions import OffsetRange
from sharding.api.topics import Topic
from store.inspection.topic_warnings import TopicWarning
from store.limits.nonblocking import before_long_work
from store.model.events import ALL_TIME, Record
from store.model.schema import Schema
from store.query.column_arrays import to_arrow_array
from store.records.batches import decode_records, read_header, split_batches
from store.runs.timestamp_units import with_time_unit

from ...checks.checklist import run_checks
from ...checks.reads import ReadDescription
from ...decoding.decoder import RecordDecoder
from ...snapshots import take_snapshots
from ..binding.result_schema import table_schema
from ..binding.tables import COLUMNS
from ..engine.infinite_times import to_sql_column, to_timestamps
from ..engine.process import SqlConnection

if TYPE_CHECKING:
    import pyarrow as pa

READ_BYTES: Final = 1 << 20


class ViewTable:
    """A view that is streamed to DuckDB from the leaders of its partitions, which may be other nodes.

    Reads run on the node's event loop while the statement's thread waits.
    """

    error: Exception | None = None

    @classmethod
    async def open(cls, node: NodeApi, name: str, attributes: Schema | None) -> "ViewTable":
        """Return the table of the records that the view has now. Raises: NotLeaderError."""
        view = node.topics.get(name)
        ranges = await node.partition_reads.read_offset_ranges([(view, at) for at in range(view.partition_count)])
        return cls(node, view, ranges, attributes)

    def __init__(self, node: NodeApi, view: Topic, ranges: Sequence[OffsetRange], attributes: Schema | None) -> None:
        self._loop = asyncio.get_running_loop()
        self._node = node
        self._view = view
        self._ranges = ranges
        self._attributes = attributes
        self._decoder = RecordDecoder(node.topics.get(view.name.rpartition(".__")[0]), node.streams.writer_schemas)
        self.schema = with_time_unit(table_schema(attributes), "us")

    async def find_warnings(self) -> Sequence[TopicWarning]:
        """Return the topic's warnings about the table's attributes. They also count records outside the view."""
        if self._attributes is None:
            return self._node.mirrors.list_warnings(self._decoder.topic.name, ALL_TIME, None)
        spans = {self._decoder.topic.name: ALL_TIME}
        [snapshot] = (await take_snapshots(self._node, spans, Finality.NO_ATTRIBUTES)).values()
        try:
            read = ReadDescription(
                topic=self._decoder.topic.name,
                snapshot=snapshot,
                snapshot_span=ALL_TIME,
                span=ALL_TIME,
                columns=[*self._attributes.attributes],
            )
            return await run_checks(self._node, read)
        finally:
            snapshot.release()

    def define(self, connection: SqlConnection, name: str) -> None:
        connection.stream(name, self)

    def find_cause(self, message: str) -> Exception | None:
        del message
        return self.error

    def batches(self) -> "Iterator[pa.RecordBatch]":
        try:
            for index, (first, end) in enumerate(self._ranges):
                for rows in self._read(index, first, end):
                    yield self._make_batch(index, rows)
        except Exception as error:
            self.error = error
            raise

    def _read(self, index: int, first: int, end: int) -> Iterator[list[Record]]:
        offset = first
        while offset < end:
            before_long_work()
            read = self._node.partition_reads.read_view(self._view, index, offset, READ_BYTES)
            content = memoryview(asyncio.run_coroutine_threadsafe(read, self._loop).result())
            batches = [content[position:] for position, _ in split_batches(content)]
            if rows := [
                record for batch in batches for record in decode_records(batch) if offset <= record.offset < end
            ]:
                yield rows
            offset = read_header(batches[-1]).last_offset + 1

    def _make_batch(self, partition: int, rows: Sequence[Record]) -> "pa.RecordBatch":
        import pyarrow as pa

        columns = {
            "_ts": [row.timestamp_ms for row in rows],
            "_partition": [partition] * len(rows),
            "_offset": [row.offset for row in rows],
            "_key": [row.key for row in rows],
            "_value": [row.value for row in rows],
            "_headers": [[{"key": key, "value": value} for key, value in row.headers] for row in rows],
        }
        times = to_timestamps(pa.array(columns.pop("_ts"), pa.int64()))
        arrays = [times, *(pa.array(values, self.schema.field(name).type) for name, values in columns.items())]
        if self._attributes is not None:
            decoded = self._decoder.decode_attributes(pa.RecordBatch.from_arrays(arrays, [*COLUMNS]), self._attributes)
            arrays += [to_sql_column(to_arrow_array(decoded[one.name]), one) for one in [*self.schema][len(COLUMNS) :]]
        return pa.RecordBatch.from_arrays(arrays, schema=self.schema)
