"""The types of the API's JSON responses. They appear in the OpenAPI document, and tests validate responses by them.

The class names are OpenAPI schema names, which generated clients use, so they must not change.
"""

from collections.abc import Sequence
from typing import Literal

import msgspec

from sharding.api.balancing import MoveCause, MoveKind
from sharding.api.cluster import ReplicaShortage
from sharding.api.deduplication import DeduplicationReport
from sharding.api.mirrors import MirrorState
from sharding.api.topics import HistoryDeletion, TopicRetention
from store.inspection.topic_warnings import TopicWarning

from .health_reason import Reason


class Problem(msgspec.Struct):
    """An error response (RFC 9457). `title` is the Kafka error name, if there is one."""

    type: str
    title: str
    status: int
    detail: str


class TopicAnswer(msgspec.Struct):
    """A topic. `offsets` has the log start and end of each partition, or null if none of its replicas responds.

    `declarations` is the schema, and `bindings` has the full text of those with `logical` or a binding (`of`). `schema`
    omits paths and units. Only a topic with `deduplicate.ms` has `deduplication`. Only a topic that
    grows when nodes join has `wanted_replication_factor`.
    """

    name: str
    topic_id: str
    partitions: int
    replication_factor: int
    configs: dict[str, str] | None
    retention_ms: int
    retention: TopicRetention
    schema: dict[str, str] | None
    declarations: dict[str, str]
    bindings: dict[str, str]
    columns: dict[str, str]
    aggregates: list[str]
    indexes: list[str]
    offsets: list[list[int] | None]
    is_materialized: bool = False
    is_mirror: bool = False
    is_standby: bool = False
    mirror: MirrorState | None = None
    deduplication: DeduplicationReport | None = None
    wanted_replication_factor: int = 0


class ChangedTopic(TopicAnswer):
    """A topic after a change. `deletions` lists the Parquet history that the change deletes."""

    deletions: Sequence[HistoryDeletion] = ()
    warnings: Sequence[str] = ()


class TopicsAnswer(msgspec.Struct):
    topics: list[TopicAnswer]


class RecordPlace(msgspec.Struct, omit_defaults=True):
    """With `duplicate`, the record was dropped because of `deduplicate.ms`, and this is the place of its first copy."""

    partition: int
    offset: int
    duplicate: bool = False


class RecordsAnswer(msgspec.Struct):
    """The partition and offset of each record, in request order.

    A buffered record has offset -1 and is flushed within `rpo_ms`. With `positions=false`, `count` replaces `records`.
    `late_count` and `warnings` are present if records are late, or may have become late. `warnings` also names
    content of a file that was not stored. `duplicate_count` is present if `deduplicate.ms` has dropped records, which
    `count` does not include.
    """

    ack: Literal["quorum", "buffer"]
    records: list[RecordPlace] = []
    count: int = 0
    duplicate_count: int = 0
    rpo_ms: int = 0
    late_count: int = 0
    warnings: list[str] = []


class ErasureNode(msgspec.Struct):
    """The progress of an erasure on one node. `left` lists what remains to be erased, and is empty when it is done."""

    node_id: int
    is_live: bool
    found: int | None
    left: list[str]


class ErasureAnswer(msgspec.Struct, kw_only=True):
    """`versioned_objects` has the URLs of deleted objects whose old versions must be purged from the bucket by hand.

    Only the deletion of a time range has `from_ms` and `to_ms`.
    """

    id: str
    is_over: bool
    end_offsets: list[int | None]
    nodes: list[ErasureNode]
    versioned_objects: list[str]
    unknown_object_count: int
    unsearched_file_count: int
    is_unpropagated: bool = False
    from_ms: int | None = None
    to_ms: int | None = None


class LaggingSource(msgspec.Struct):
    name: str
    watermark_ms: int | None
    backlog_count: int


class DependentViewAnswer(msgspec.Struct):
    """A materialized view of the erased topic. `name` is null if the client may not describe it."""

    name: str | None
    is_covered: bool
    is_origin_known: bool
    is_synced: bool


class StartedErasure(ErasureAnswer):
    lagging_sources: list[LaggingSource]
    is_ledger_full: bool = False
    has_clock_jumped: bool = False
    was_mirrored: bool = False
    restored_from: list[str] = []
    hidden_original_count: int = 0
    ids: list[str] = []
    warning: str = ""
    materialized_views: list[DependentViewAnswer] = []


class ErasuresAnswer(msgspec.Struct):
    erasures: list[ErasureAnswer]


class SplitCounts(msgspec.Struct):
    live: int
    historic: int


class AnswerLevel(msgspec.Struct):
    """The consistency of a result. `lacks` lists the splits whose data is incomplete in the result.

    `missing_partitions` lists the partitions that are left out, because none of their replicas responded.
    `missing_schemas` lists the ids of unavailable writer schemas, because of which attributes may be null. Each is
    absent if it would be empty.
    """

    level: str
    age_ms: int | None
    lacks: list[int]
    missing_partitions: list[int] = []
    missing_schemas: list[int | str] = []


class Meta(msgspec.Struct):
    """Metadata of a result: its snapshot, watermark and consistency, and the node that served it."""

    as_of: str
    watermark: int | None
    splits: SplitCounts
    served_by: int
    consistency: AnswerLevel
    plan: dict[str, int]
    warnings: Sequence[TopicWarning] = ()


class RowsAnswer(msgspec.Struct):
    """Events or aggregates, with one object per row. `cursor` is the start of the next page.

    `warnings` has the warnings that arose after the first rows of a streamed result, which `meta` cannot cover.
    """

    meta: Meta
    rows: list[dict[str, object]]
    cursor: str | None = None
    warnings: Sequence[TopicWarning] = ()


class PartitionSpan(msgspec.Struct):
    partition: int
    first_offset: int
    end_offset: int
    count: int


class OffsetsAnswer(msgspec.Struct):
    partitions: list[PartitionSpan]
    meta: Meta


class SplitAnswer(msgspec.Struct):
    number: int
    state: str
    first_ms: int | None
    last_ms: int | None
    count: int
    bytes: int
    end_offsets: list[int]
    files: list[str]
    opened_ms: int
    sha256: dict[str, str]
    first_number: int
    has_schema: bool
    has_field_ids: bool
    has_narrow_numbers: bool
    has_missed_erasures: bool
    loss: str
    holders: list[int]
    storage: str
    objects: list[str]


class SplitsAnswer(msgspec.Struct):
    splits: list[SplitAnswer]


class EndAnswer(msgspec.Struct):
    """A partition with its highest timestamp and the client that produced it."""

    partition: int
    client_id: str | None
    last_ms: int | None


class HoldingAnswer(msgspec.Struct):
    """A transaction that holds back the watermark."""

    transactional_id: str
    partition: int
    first_offset: int
    client_id: str | None


class RecoveryAnswer(msgspec.Struct):
    """The period for which the watermark is held back after an outage. `remaining_ms` is null during the outage."""

    cause: str
    remaining_ms: int | None


class WatermarkAnswer(msgspec.Struct):
    tick: int
    watermark: int | None
    cut: list[int]
    late_count: int
    ahead: EndAnswer | None
    held_by: EndAnswer | None
    transaction: HoldingAnswer | None
    aborted: HoldingAnswer | None
    recovery: RecoveryAnswer | None
    source: str | None
    is_leased: bool
    reason: str


class UnreadRecord(msgspec.Struct):
    partition: int
    offset: int
    timestamp: int
    client_id: str | None
    cause: str


class AttributeCounts(msgspec.Struct):
    """The sampled records in which an attribute has a value, has none, or has one of another type."""

    set: int
    missing: int
    mistyped: int


class UnreadAnswer(msgspec.Struct):
    """Undecodable records, and the warnings and counts from the newest `sampled` records."""

    unread: list[UnreadRecord]
    warnings: list[TopicWarning]
    sampled: int
    attributes: dict[str, AttributeCounts]


class TickAnswer(msgspec.Struct):
    tick: int
    watermark: int
    cut: list[int]


class TicksAnswer(msgspec.Struct):
    ticks: list[TickAnswer]


class LedShard(msgspec.Struct):
    shard_id: int
    term: int
    leader_id: int
    since_ms: int


class PartitionReplica(msgspec.Struct):
    """A replica. `behind` is its lag in entries of the shard's log, or null if no leader reports it."""

    node_id: int
    is_live: bool
    behind: int | None


class PartitionAnswer(msgspec.Struct):
    """A partition. `log_start` and `high_watermark` are null if none of its replicas responds."""

    partition: int
    shard_id: int
    leader_id: int
    replicas: list[PartitionReplica]
    log_start: int | None
    high_watermark: int | None
    last_ms: int | None
    holds_watermark: bool


class PartitionsAnswer(msgspec.Struct):
    """A topic's partitions. `leaders` is the leadership history of their shards since `since_ms`."""

    partitions: list[PartitionAnswer]
    since_ms: int
    leaders: list[LedShard]
    may_alter: bool


class ChronicleAnswer(msgspec.Struct):
    """The cluster event history. Each event in `notes` has `at_ms`, `kind` and fields that identify its subject."""

    since_ms: int
    leaders: list[LedShard]
    notes: list[dict[str, object]]


class DiskTimesAnswer(msgspec.Struct):
    """One node's disk usage for each event-time window, in bytes per kind of file."""

    node_id: int
    windows: list[dict[str, int]]


class AppsAnswer(msgspec.Struct):
    """The latest status report of each cep app."""

    apps: list[dict[str, object]]


class MisfitsAnswer(msgspec.Struct):
    """The number of values that do not match a column's type, with the location and text of the first."""

    count: int
    place: str
    text: str


class PreviewColumn(msgspec.Struct):
    """A column of a previewed file. `type` is null if the column does not become an attribute."""

    name: str
    type: str | None
    has_times: bool
    values: list[object]
    misfits: MisfitsAnswer | None


class PreviewAnswer(msgspec.Struct):
    """A preview of how a file would be loaded.

    `questions` lists the ambiguities that the user must resolve. `part` describes where to cut the file to upload it in
    parts. `violation` names the first record that the topic would reject, and the reason. `warnings` names
    content that would not be stored.

    `schema` is a proposal for a new topic. `text_numbers` lists its string attributes that hold numbers.
    """

    format: str
    topic: str
    records: int
    time: str | None
    hours: str | None
    unit: str | None
    key: str | None
    is_timed: bool
    decimal: str | None
    dates: str | None
    schema: dict[str, str]
    columns: list[PreviewColumn]
    questions: list[dict[str, object]]
    violation: str | None
    times: dict[str, object] | None
    part: dict[str, object] | None
    warnings: list[str] = []
    text_numbers: list[str] = []


class StandingAnswer(msgspec.Struct):
    """Consumer lag in records (`lag`) and in event time (`behind_ms`).

    `event_ms` is the timestamp of the first unread event, or of the newest event if all have been read.
    """

    lag: int | None
    behind_ms: int | None
    event_ms: int | None


class StandingInTopic(StandingAnswer, kw_only=True):
    topic: str


class StandingPoint(msgspec.Struct):
    at_ms: int
    lag: int | None
    behind_ms: int | None


class StandingGroup(StandingAnswer, kw_only=True):
    """The lag of one consumer group. `history` is present only if the request names the group."""

    group: str
    history: list[StandingPoint] = []


class StandingsAnswer(msgspec.Struct):
    groups: list[StandingGroup]


class PlacedGroup(msgspec.Struct):
    """The effect of an offset reset on one partition.

    `shift` is the new offset minus the committed offset. `timestamp` is that of the first event at the new offset.
    """

    topic: str
    partition: int
    committed: int | None
    new: int | None
    shift: int | None
    lag: int | None
    timestamp: int | None


class MovedGroup(msgspec.Struct):
    group: str
    preview: bool
    offsets: list[PlacedGroup]


class GroupSummary(msgspec.Struct):
    group: str
    state: str
    kind: str
    protocol_type: str
    protocol: str
    generation: int
    member_count: int


class ListedGroup(GroupSummary):
    """A consumer group, with the id of its `coordinator` node and its lag in each of its `topics`."""

    coordinator: int | None
    topics: list[StandingInTopic]


class GroupsAnswer(msgspec.Struct):
    """A list of consumer groups. `is_partial` means that a coordinator did not respond, so groups may be missing."""

    groups: list[ListedGroup]
    is_partial: bool = False


class GroupMember(msgspec.Struct):
    """A group member. `assigned` and `target` are its current and target partitions, by topic."""

    member_id: str
    instance_id: str | None
    client_id: str
    host: str
    kind: str
    epoch: int
    assigned: dict[str, list[int]]
    target: dict[str, list[int]]


class GroupOffset(msgspec.Struct):
    topic: str
    partition: int
    committed: int | None
    pending: int | None
    end: int | None
    lag: int | None


class GroupAnswer(GroupSummary):
    members: list[GroupMember]
    offsets: list[GroupOffset]


class UserAnswer(msgspec.Struct):
    """A user. `mechanisms` maps each SCRAM mechanism to its iteration count."""

    name: str
    mechanisms: dict[str, int]
    is_super: bool


class ChangedUser(UserAnswer):
    """A created or changed user. `is_first` says that the cluster had no user, so clients must now log in."""

    is_first: bool


class UsersAnswer(msgspec.Struct):
    users: list[UserAnswer]


class AclAnswer(msgspec.Struct):
    principal: str
    permission: str
    operation: str
    resource_type: str
    name: str
    pattern: str
    host: str


class AclsAnswer(msgspec.Struct):
    acls: list[AclAnswer]


class RemovedAcls(msgspec.Struct):
    removed: list[AclAnswer]


class QuotaAnswer(msgspec.Struct):
    user: str | None
    client_id: str | None
    ip: str | None
    limits: dict[str, float]


class QuotasAnswer(msgspec.Struct):
    quotas: list[QuotaAnswer]


class NodeAnswer(msgspec.Struct):
    node_id: int
    kafka: str
    http: str
    listeners: dict[str, str]
    host: str
    rack: str | None
    disk_id: str
    incarnation: int
    is_live: bool
    release: str
    format_known: int


class ReplicaAnswer(msgspec.Struct):
    node_id: int
    is_voter: bool
    match: int
    is_live: bool


class ShardAnswer(msgspec.Struct):
    shard_id: int
    replication_factor: int
    leader_id: int
    is_lost: bool
    term: int
    applied: int
    partitions: int
    wanted: list[int]
    replicas: list[ReplicaAnswer]


class DamageAnswer(msgspec.Struct):
    node_id: int
    kind: str
    what: str


class ClusterAnswer(msgspec.Struct):
    """`missing_extras` has installation advice for each extra that the console uses and this node lacks.

    `replica_shortage` lists the topics that have fewer replicas than the default, and is null if there are none.
    """

    cluster_id: str
    node_id: int
    controller_id: int
    format: int
    nodes: list[NodeAnswer]
    shards: list[ShardAnswer]
    damages: list[DamageAnswer]
    replica_shortage: ReplicaShortage | None = None
    missing_extras: dict[str, str] = {}
    is_standby: bool = False


class Held(msgspec.Struct):
    topic: str
    kind: str
    why: str
    bytes: int
    kept: str
    is_tiered: bool = False


class DiskAnswer(msgspec.Struct):
    node_id: int
    folder: str
    state: Literal["roomy", "short", "full"]
    total_bytes: int
    free_bytes: int
    reserve_bytes: int
    verdict: str
    held: list[Held]


class DisksAnswer(msgspec.Struct):
    nodes: list[DiskAnswer]


class TopicSize(msgspec.Struct):
    topic: str
    topic_id: str
    size_bytes: int


class TopicSizesAnswer(msgspec.Struct):
    """The bytes that one node stores for each topic of which it has a replica, without those in the object store."""

    node_id: int
    topics: list[TopicSize]


class MovedShards(msgspec.Struct):
    """The shards whose replicas are being changed in the background. A move also lists the topics in them."""

    shards: list[int]
    topics: list[str] = []


class ChangedShards(msgspec.Struct):
    """The shards that were unpinned or removed."""

    shards: list[int]


class NodeLoadResponse(msgspec.Struct):
    """A node's share of the cluster's work.

    `load_cores` is the estimated CPU use of its replicas, and `cores` is the CPU that it may use. Those and the disk
    sizes are null if the node did not respond. `is_drained` means that the node is empty and can be removed.
    """

    node_id: int
    is_live: bool
    is_draining: bool
    is_drained: bool
    is_catalog_voter: bool
    load_cores: float | None
    cores: float | None
    disk_used_bytes: int | None
    disk_total_bytes: int | None
    led_shards: int
    shards: int
    led_partitions: int
    partitions: int
    files: int


class MoveResponse(msgspec.Struct):
    """A running or planned move from node `source` to node `destination`, which copies `size_bytes`.

    `is_waiting` marks a planned move that starts only after others have finished.
    """

    kind: MoveKind
    cause: MoveCause
    shards: list[int]
    topics: list[str]
    source: int | None
    destination: int | None
    size_bytes: int
    reason: str
    started_ms: int | None
    is_waiting: bool


class BalanceResponse(msgspec.Struct):
    """The state of the partition manager. `obstacles` explain why a repair, a drain or balancing cannot proceed."""

    is_enabled: bool
    nodes: list[NodeLoadResponse]
    running: list[MoveResponse]
    planned: list[MoveResponse]
    obstacles: list[str]
    pinned_shards: list[int]


class DrainResponse(msgspec.Struct):
    node_id: int
    is_draining: bool


class LoginAnswer(msgspec.Struct):
    """The current user, which is null if the client is not logged in.

    `is_guarded` says whether any ACL exists, and `needs_login` whether the node rejects all anonymous requests.
    """

    user: str | None
    is_guarded: bool
    needs_login: bool


class BufferedRecords(msgspec.Struct):
    """Records that were acknowledged with `ack=buffer` but are not committed yet.

    `oldest_ms` is the age of the oldest one. `lost_records` counts the buffered records lost since the node started.
    """

    records: int
    oldest_ms: int
    lost_records: int


class ReadyAnswer(msgspec.Struct):
    """The readiness of a node.

    `reasons` explains why it is not ready or, if it is ready, what is degraded. `warnings` lists security risks.
    """

    status: Literal["ready", "not ready"]
    buffered_rpo_ms: int
    buffered: BufferedRecords | None = None
    reasons: list[Reason] = []
    warnings: list[str] = []


class LiveAnswer(msgspec.Struct):
    status: Literal["live"]
    node_id: int
    cluster_id: str
