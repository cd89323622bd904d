"""The API for querying a topic by event time, and its results."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, NamedTuple, Protocol

import msgspec

from .admission import QueryAdmission
from .consistency import FULLY_FRESH, LINEARIZABLE, Consistency, Finality, Freshness
from .lateness import LatenessReport
from .topics import Topic

if TYPE_CHECKING:
    import pyarrow as pa

    from store.decoding.schema_cache import SchemaCache, SchemaId
    from store.inspection.attribute_warnings import Inspection
    from store.inspection.proposal import Proposal
    from store.inspection.time_survey import TimeSurvey
    from store.inspection.topic_warnings import TopicWarning
    from store.model.events import TimeRange
    from store.model.queries import AggregateQuery, EventsQuery, Filter
    from store.model.schema import Schema
    from store.query.planner import ScanPlan
    from store.query.prefix_cache import LogPrefix


@dataclass(frozen=True, slots=True, kw_only=True)
class PartitionOffsetRange:
    """The offsets of one partition that cover a time range, even if its records are out of timestamp order.

    `first_offset` is the first offset with a timestamp in the range, `end_offset` is the lowest offset at which a
    reader can safely stop, and `count` is the exact number of events in the range.
    """

    partition: int
    first_offset: int
    end_offset: int
    count: int


@dataclass(frozen=True, slots=True, kw_only=True)
class SplitDescription:
    """A time split of a topic. `state` is `open`, `sealing` or `historic`.

    `first_ms` and `last_ms` are None while the split is empty, and `end_offsets` has one offset per partition. Merged
    historic splits are described together, from `first_number` to `number`. `has_schema` is true if the files have the
    topic's current attributes and indexes; otherwise they are being rewritten, and queries read more data until then.
    `holders` are the nodes to which the files of a historic split are assigned. `storage` is `local`, `uploaded` if
    the object store has the files too, or `remote` if only it has them. `objects` are their URLs there.
    `has_missed_erasures` means that the files were lost during an erasure, and have not been rewritten since.
    `loss` says why the split cannot be repaired, if it is lost. `has_field_ids` is true if the split is historic and
    its files have the Parquet field ids that some Iceberg readers need. `has_narrow_numbers` means that its files have
    nulls in place of numbers that only a wider type would hold.
    """

    number: int
    state: str
    first_ms: int | None
    last_ms: int | None
    count: int
    bytes: int
    end_offsets: Sequence[int]
    files: Sequence[str]
    opened_ms: int
    sha256: Mapping[str, str] = field(default_factory=dict[str, str])
    first_number: int
    has_schema: bool = True
    holders: Sequence[int] = ()
    storage: str = "local"
    objects: Sequence[str] = ()
    has_missed_erasures: bool = False
    loss: str = ""
    has_field_ids: bool = False
    has_narrow_numbers: bool = False


class RewriteProgress(msgspec.Struct, frozen=True, kw_only=True):
    """The numbers of splits without field ids in a topic and in its Iceberg table, and why the rewrite has stopped."""

    splits: int
    table_splits: int
    error: str | None


@dataclass(frozen=True, slots=True, kw_only=True)
class PartitionEnd:
    """A partition's largest timestamp (None if it is empty) and the Kafka client that sent it.

    Only the partition's leader knows the client, and only for records received since it became the leader.
    """

    partition: int
    last_ms: int | None
    client_id: str | None


@dataclass(frozen=True, slots=True, kw_only=True)
class BlockingTransaction:
    """A transaction that holds back the watermark, and the offset of its first record in a partition.

    Only the leader that received the record knows `client_id`.
    """

    transactional_id: str
    partition: int
    first_offset: int
    client_id: str | None


@dataclass(frozen=True, slots=True, kw_only=True)
class RecoveryHold:
    """A pause of the watermark that lets producers deliver what they buffered during an outage (`recovery.ms`).

    `cause` is `restart`, `leader_change`, `stall`, `rejections` or `promotion`. `remaining_ms` is None in an outage.
    """

    cause: str
    remaining_ms: int | None


@dataclass(frozen=True, slots=True, kw_only=True)
class WatermarkDescription:
    """A topic's last committed tick, and the reasons why its watermark is not advancing.

    Before the first tick, `tick` is 0 and `watermark_ms` is None.

    - `ahead` is the partition that is furthest ahead of the node's clock.
    - `held_by` is the partition that the watermark is waiting for.
    - `transaction` is the open transaction that the watermark cannot pass.
    - `aborted` is the last transaction in `held_by`, if it was aborted and nothing has been committed since.
    - `recovery` is the pause after an outage.
    - `source` is the edge that the watermark is waiting for (`sync.hold.ms`).
    - `is_leased` means that a load, an upload or an insert holds the watermark.
    """

    tick: int
    watermark_ms: int | None
    cut: Sequence[int]
    late_count: int
    ahead: PartitionEnd | None = None
    held_by: PartitionEnd | None = None
    transaction: BlockingTransaction | None = None
    aborted: BlockingTransaction | None = None
    recovery: RecoveryHold | None = None
    source: str | None = None
    is_leased: bool = False


class LeaseResult(msgspec.Struct, frozen=True):
    """Records at or below `watermark` are late. `event_time_configs` is empty unless a field has the event time."""

    watermark: int | None = None
    event_time_configs: dict[str, str] = {}


@dataclass(frozen=True, slots=True, kw_only=True)
class DecodeFailureDescription:
    """A record whose value could not be decoded into attributes.

    `client_id` is known only if this node has led the partition since the record arrived.
    """

    partition: int
    offset: int
    timestamp_ms: int
    client_id: str | None
    cause: str


@dataclass(frozen=True, slots=True, kw_only=True)
class ResultMetadata:
    """Metadata of a query result.

    `as_of` is a token with the topic id, the tick and an offset per partition. `live_splits` and `historic_splits` are
    counts, and `plan` reports what the query read. `warnings` concern the attributes that it uses, and may quote
    records.
    """

    as_of: str
    watermark_ms: int | None
    live_splits: int
    historic_splits: int
    served_by: int
    plan: Mapping[str, int | str]
    freshness: Freshness = FULLY_FRESH
    warnings: Sequence[TopicWarning] = ()


@dataclass(frozen=True, slots=True)
class EventsResult:
    """The result of an events query. `batches` yields Arrow record batches in the requested order.

    The columns are `_ts`, `_partition`, `_offset`, `_key`, `_value` and `_headers`, followed by the attributes.
    `cursor` returns a token for continuing after the last batch yielded, or None if the limit did not truncate the
    result. The runs are pinned until `batches` is exhausted or closed.
    """

    meta: ResultMetadata
    schema: pa.Schema
    batches: AsyncIterator[pa.RecordBatch]
    cursor: Callable[[], str | None] = lambda: None


@dataclass(frozen=True, slots=True)
class AggregateResult:
    meta: ResultMetadata
    table: pa.Table


@dataclass(frozen=True, slots=True)
class OffsetsResult:
    meta: ResultMetadata
    partitions: Sequence[PartitionOffsetRange]


class TickDescription(NamedTuple):
    """A tick: its number, its watermark, and its cut, which has an end offset per partition."""

    number: int
    watermark_ms: int
    cut: Sequence[int]


class StreamSnapshot(msgspec.Struct, frozen=True):
    """A snapshot of a topic for callers that run their own queries. Its runs are pinned until `release`."""

    scan_plan: ScanPlan
    meta: Callable[[], ResultMetadata]
    report_damage: Callable[[Exception], Exception | None]
    """Reports a damaged file. Returns the error to raise instead if other replicas may have an intact copy."""
    find_warnings: Callable[[Collection[str] | None], Awaitable[Sequence[TopicWarning]]]
    """Returns the warnings for a query that uses these columns, or all of them for None."""
    release: Callable[[], None] = lambda: None
    deleted_ends: Sequence[int] = ()
    """For each partition, the offset below which a client has deleted the records, or `after` hides them."""
    prefix: LogPrefix | None = None
    """Set if the snapshot has the whole topic."""
    find_deleted: Callable[[Sequence[TimeRange]], Awaitable[Sequence[TimeRange]]] | None = None
    """Returns ranges that cover the events which clients have deleted within these."""
    list_append_times: Callable[[], Sequence[int]] = tuple
    """Returns for each partition a time after which nothing was appended, or nothing if a replica does not say."""


class StreamApi(Protocol):
    """Queries on a topic by event time. Each result covers both live and historic data.

    Every query raises SnapshotGoneError if it requests a snapshot that can no longer be read.
    """

    @property
    def topic(self) -> Topic: ...

    async def events(
        self, query: EventsQuery, *, after: str | None = None, consistency: Consistency = LINEARIZABLE
    ) -> EventsResult:
        """Return the events that match a query.

        If `after` is the `as_of` token of an earlier result, return only the events that arrived since, each exactly
        once.
        """
        ...

    async def wait_for_records(self, as_of: str, wait_s: float) -> bool:
        """Wait for records that are newer than the `as_of` token. Return False if `wait_s` elapses first."""
        ...

    async def wait_for_tick(self, number: int, wait_s: float) -> bool:
        """Wait for a tick with a number above `number`. Return False if `wait_s` elapses first."""
        ...

    async def aggregate(
        self, query: AggregateQuery, *, after: str | None = None, consistency: Consistency = LINEARIZABLE
    ) -> AggregateResult: ...
    async def take_snapshot(
        self,
        span: TimeRange,
        *,
        consistency: Consistency = LINEARIZABLE,
        finality: Finality = Finality.NEVER,
        after: str | None = None,
        conditions: Sequence[Filter] = (),
    ) -> StreamSnapshot:
        """Return a snapshot of the topic that is complete at least within the time range. See `events` for `after`.

        It may lack events that fail the `conditions`.
        """
        ...

    async def offsets(self, span: TimeRange, *, consistency: Consistency = LINEARIZABLE) -> OffsetsResult: ...
    def describe_sealed_splits(self) -> list[SplitDescription]:
        """Return the historic splits in this node's catalog, which needs no other node. `opened_ms` is 0."""
        ...

    async def describe_splits(self) -> list[SplitDescription]: ...
    async def describe_watermark(self) -> WatermarkDescription: ...
    def watermark(self) -> WatermarkDescription:
        """Return the watermark as this node knows it, without waiting. Raises NotReplicatedHereError."""
        ...

    async def list_partition_ends(self) -> list[PartitionEnd]:
        """Return the largest timestamp of each partition."""
        ...

    async def list_decode_failures(self) -> list[DecodeFailureDescription]:
        """Return the latest undecodable records, newest first, since a replica began indexing the topic."""
        ...

    async def inspect(self) -> Inspection:
        """Return all warnings about the topic, and the value counts of its newest records."""
        ...

    async def bind_attributes(self, schema: Schema, keys: Collection[str]) -> Schema:
        """Return `schema` with these attributes bound to the topic's writer schemas (`store.model.bindings`)."""
        ...

    async def propose(self, *, omits_metadata: bool = False) -> Proposal:
        """Propose further attributes and a time field from the newest records, or none for Debezium's metadata."""
        ...

    async def survey_time(self, path: str, time_format: str) -> TimeSurvey:
        """Examine a field of the newest records as event time. The arguments are values of `event.time.*` settings.

        The path must not be empty. Raises InvalidConfigError.
        """
        ...

    async def seal(self, *, at_least_ms: int | None = None) -> SplitDescription | None:
        """Seal the open split now, with its largest timestamp as the watermark.

        Return the split once it is historic, or None if it was empty. `at_least_ms` raises the watermark further, so
        that windows which extend past the last event close; the caller thereby declares that later events at or below
        it are late. It never raises the watermark above the clock, unless `clock.ahead.ms` is set. The watermark
        advances even if the split was empty.
        """
        ...

    async def add_field_ids(self) -> RewriteProgress:
        """Have the runs without field ids rewritten in the background. Repeat the call until none is left."""
        ...

    async def ticks(self, after: int) -> list[TickDescription]:
        """Return the next ticks after number `after` that determine the order in which events become final.

        The list is empty when there are no more.
        """
        ...

    async def tick(self, watermark_ms: int, *, ends_split: bool = False) -> TickDescription:
        """Commit a tick with exactly this watermark that covers all acknowledged records. Restores use this.

        With `ends_split`, the open split ends at the tick and is sealed in the background.
        """
        ...


class WriterSchemas(Protocol):
    """The schemas of the registry with which this node decodes Avro and Protobuf records."""

    @property
    def registered(self) -> SchemaCache: ...

    async def load(self, schema_id: SchemaId) -> bool:
        """Add a schema to `registered`, and return whether the registry has it. Raises: RegistryAwayError."""
        ...

    def explain_missing(self, schema_id: SchemaId) -> str: ...


class StreamsApi(Protocol):
    """Access to topics by event time, and to their views."""

    @property
    def admission(self) -> QueryAdmission: ...

    def get(self, name: str) -> StreamApi:
        """Return the event-time query interface of a topic.

        Raises UnknownTopicError, or InvalidRequestError for a view.
        """
        ...

    async def set_lease(self, topic: Topic, lease_id: str, floor_ms: int | None) -> LeaseResult:
        """Keep a stream's watermark below `floor_ms` for `LEASE_MS`, or release the lease if that is None.

        Raises NotLeaderError and TimedOutError.
        """
        ...

    async def describe_lateness(self, topic: Topic, target: float) -> LatenessReport:
        """Report the delays of recent late events, and how the share `target` of all events would be on time."""
        ...

    def find_fenced_ms(self, topic: Topic) -> int | None:
        """Return the time up to which a stream's records are late, or None if this node has none of its partitions."""
        ...

    def views(self) -> list[Topic]: ...

    @property
    def writer_schemas(self) -> WriterSchemas: ...

    @property
    def schema_registry_url(self) -> str:
        """The URL of the node's schema registry without credentials, or empty if it has none."""
        ...
