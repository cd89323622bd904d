"""In-memory `sharding.api.streams.StreamApi` for gateway tests. A test can make its results endless or failing."""

from collections.abc import AsyncGenerator, Callable
from dataclasses import dataclass, field, replace

import anyio
import pyarrow as pa

from sharding.api.consistency import FULLY_FRESH, LINEARIZABLE, Consistency, Freshness
from sharding.api.lateness import LatenessReport
from sharding.api.streams import (
    AggregateResult,
    BlockingTransaction,
    DecodeFailureDescription,
    EventsResult,
    OffsetsResult,
    PartitionEnd,
    PartitionOffsetRange,
    ResultMetadata,
    RewriteProgress,
    SplitDescription,
    StreamApi,
    TickDescription,
    WatermarkDescription,
)
from sharding.api.topics import Topic
from store.inspection.attribute_warnings import NOTHING_INSPECTED, Inspection
from store.inspection.located_records import SampledRecord
from store.inspection.proposal import Proposal, propose
from store.inspection.samples import Sample
from store.inspection.time_survey import TimeSurvey
from store.model.events import Record, TimeRange
from store.model.queries import AggregateQuery, EventsQuery
from tests.support.fake_node import FakeNode, FakeStreams

META = ResultMetadata(
    as_of="token", watermark_ms=5, live_splits=1, historic_splits=2, served_by=7, plan={"leaves": 3, "events": 9}
)
SCHEMA = pa.schema([("_ts", pa.int64()), ("_value", pa.binary())])


def batch_of(first: int, count: int) -> pa.RecordBatch:
    rows = [{"_ts": first + i, "_value": b"v%d" % (first + i)} for i in range(count)]
    return pa.RecordBatch.from_pylist(rows, schema=SCHEMA)


@dataclass
class FakeStream:
    """Yields `batches` in order, and raises `error` at index `fails_at`. `yielded_count` counts the batches so far."""

    topic: Topic
    batches: list[pa.RecordBatch] = field(default_factory=lambda: [batch_of(0, 3), batch_of(3, 2)])
    fails_at: int | None = None
    error: Exception = field(default_factory=RuntimeError)
    rejection: Exception | None = None
    cursor: str | None = None
    before_batch: Callable[[], None] | None = None
    is_endless: bool = False
    yielded_count: int = 0
    is_closed: bool = False
    requests: list[object] = field(default_factory=list)
    levels: list[Consistency] = field(default_factory=list)
    freshness: Freshness = FULLY_FRESH

    @property
    def _meta(self) -> ResultMetadata:
        return replace(META, freshness=self.freshness)

    async def wait_for_records(self, as_of: str, wait_s: float) -> bool:
        self._record((as_of, wait_s))
        return len(self.requests) > 2

    async def wait_for_tick(self, number: int, wait_s: float) -> bool:
        self._record((number, wait_s))
        return False

    async def events(
        self, query: EventsQuery, *, after: str | None = None, consistency: Consistency = LINEARIZABLE
    ) -> EventsResult:
        self._record(query if after is None else (query, after))
        self.levels.append(consistency)
        return EventsResult(self._meta, SCHEMA, self._batches(), cursor=lambda: self.cursor)

    async def aggregate(
        self, query: AggregateQuery, *, after: str | None = None, consistency: Consistency = LINEARIZABLE
    ) -> AggregateResult:
        self._record(query if after is None else (query, after))
        self.levels.append(consistency)
        return AggregateResult(self._meta, pa.table({"window_start": [0, 10], "count": [2, 3]}))

    async def offsets(self, span: TimeRange, *, consistency: Consistency = LINEARIZABLE) -> OffsetsResult:
        self._record(span)
        self.levels.append(consistency)
        return OffsetsResult(self._meta, [PartitionOffsetRange(partition=0, first_offset=1, end_offset=4, count=2)])

    def describe_sealed_splits(self) -> list[SplitDescription]:
        return [
            SplitDescription(
                first_number=0,
                number=0, state="historic", first_ms=1, last_ms=2, count=2, bytes=9, end_offsets=[2], files=(),
                opened_ms=0,
            )
        ]  # fmt: skip

    async def describe_splits(self) -> list[SplitDescription]:
        self._record(None)
        return [
            SplitDescription(
                first_number=0,
                number=0, state="open", first_ms=None, last_ms=None, count=0, bytes=0, end_offsets=[0], files=(),
                opened_ms=1,
            )
        ]  # fmt: skip

    async def describe_watermark(self) -> WatermarkDescription:
        return self.watermark()

    def watermark(self) -> WatermarkDescription:
        self._record(None)
        ahead = PartitionEnd(partition=0, last_ms=9, client_id="<b>fast</b>\x1b")
        transaction = BlockingTransaction(transactional_id="<i>tx</i>", partition=0, first_offset=4, client_id=None)
        return WatermarkDescription(tick=3, watermark_ms=5, cut=[7], late_count=1, ahead=ahead, transaction=transaction)

    async def list_partition_ends(self) -> list[PartitionEnd]:
        self._record(None)
        return [PartitionEnd(partition=one, last_ms=9 - one, client_id=None) for one in range(3)]

    async def list_decode_failures(self) -> list[DecodeFailureDescription]:
        self._record(None)
        return [DecodeFailureDescription(partition=0, offset=3, timestamp_ms=5, client_id="<b>", cause="empty")]

    async def inspect(self) -> Inspection:
        return NOTHING_INSPECTED

    async def survey_time(self, path: str, time_format: str) -> TimeSurvey:
        return TimeSurvey(sampled=0)

    async def propose(self, *, omits_metadata: bool = False) -> Proposal:
        self._record(None)
        return propose(self.topic.name, None, Sample([SampledRecord(0, Record(0, 5, None, b'{"a": 1}'))]))

    async def seal(self, *, at_least_ms: int | None = None) -> SplitDescription | None:
        self._record(at_least_ms)
        return (await self.describe_splits())[0] if at_least_ms is not None else None

    async def add_field_ids(self) -> RewriteProgress:
        self._record(None)
        return RewriteProgress(splits=2, table_splits=0, error=None)

    async def ticks(self, after: int) -> list[TickDescription]:
        self._record(after)
        return [TickDescription(number, 10 * number, [number]) for number in range(after + 1, 4)]

    async def tick(self, watermark_ms: int, *, ends_split: bool = False) -> TickDescription:
        self._record((watermark_ms, ends_split))
        return TickDescription(4, watermark_ms, [7])

    def _record(self, request: object) -> None:
        self.requests.append(request)
        if self.rejection is not None:
            raise self.rejection

    async def _batches(self) -> AsyncGenerator[pa.RecordBatch]:
        try:
            while self.is_endless or self.yielded_count < len(self.batches):
                if self.yielded_count == self.fails_at:
                    raise self.error
                self.yielded_count += 1
                await anyio.lowlevel.checkpoint()
                yield self.batches[(self.yielded_count - 1) % len(self.batches)]
            if self.yielded_count == self.fails_at:
                raise self.error
        finally:
            self.is_closed = True


class FakeStreamsByName(FakeStreams):
    """Serves the streams that a test has added."""

    def __init__(self, node: FakeNode) -> None:
        super().__init__(node)
        self.by_name: dict[str, FakeStream] = {}

    def get(self, name: str) -> StreamApi:
        self._node.topics.get(name)
        return self.by_name[name]

    async def describe_lateness(self, topic: Topic, target: float) -> LatenessReport:
        counts = {"lateness_ms": 0, "event_count": 0, "late_count": 0, "idle_late_count": 0}
        return LatenessReport(since=None, buckets=[], clients=[], is_sampled=False, is_partial=False, **counts)


class FakeStreamNode(FakeNode):
    """A fake node that also serves event-time queries."""

    def __init__(self) -> None:
        super().__init__()
        self.streams = FakeStreamsByName(self)

    def add_stream(self, name: str) -> FakeStream:
        stream = self.streams.by_name[name] = FakeStream(self.add_topic(name, 3))
        return stream
