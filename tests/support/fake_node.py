"""In-memory `NodeApi` for gateway tests. Appends commit in the next event loop iteration, or when the test says so."""

from __future__ import annotations

import asyncio
import uuid
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from types import SimpleNamespace

from raft.formats import CURRENT_RELEASE
from sharding.api.admission import QueryAdmission
from sharding.api.buffers import BufferState, Flushed
from sharding.api.cluster import (
    ClusterDescription,
    ClusterEvent,
    ClusterHistory,
    Endpoint,
    LeaderTerm,
    NodeAddress,
    NodeDescription,
    ReplicaDescription,
    ShardDescription,
)
from sharding.api.configs import ConfigEntry
from sharding.api.coordinators import FetchedOffsets
from sharding.api.erasures import ErasureDescription, ErasureOnNode
from sharding.api.groups import (
    CommittedOffset,
    ConsumerHeartbeat,
    GroupDescription,
    HeartbeatResult,
    JoinResult,
    JoinSpec,
    MemberDescription,
    SyncResult,
)
from sharding.api.partitions import (
    NOTHING_RESOLVED,
    AppendResult,
    CheckedBatch,
    FetchResult,
    OffsetAndTimestamp,
    PartitionPlacement,
    ProducerDescription,
    TxnMembership,
)
from sharding.api.standby_roles import ClusterRole
from sharding.api.storage import DataFolder, DiskDescription, TopicDiskUsage, WindowBytes
from sharding.api.streams import LeaseResult
from sharding.api.topics import HistoryDeletion, NewTopic, RetentionLimit, Topic, TopicRetention
from sharding.api.transactions import (
    AbortSpec,
    OffsetCommitSpec,
    ProducerIdentity,
    TransactionDescription,
    TransactionFilter,
)
from sharding.errors import (
    CoordinatorNotAvailableError,
    FencedLeaderEpochError,
    GroupNotFoundError,
    IllegalGenerationError,
    InvalidConfigError,
    InvalidPartitionsError,
    InvalidReplicasError,
    InvalidTopicError,
    MemberIdRequiredError,
    NonEmptyGroupError,
    NotLeaderError,
    OffsetOutOfRangeError,
    TopicExistsError,
    TransactionalIdNotFoundError,
    UnknownLeaderEpochError,
    UnknownMemberError,
    UnknownPartitionError,
    UnknownTopicError,
    UnknownTopicIdError,
)
from sharding.services.partition_reads import PartitionReads
from sharding.services.partitioners import Partitioners
from store.model.events import TimeRange
from store.records.batches import BatchHeader, decode_records, read_header, stamp, time_bounds
from tests.support.rpcs import make_rpc

from .fake_balancer import FakeBalancer
from .fake_cluster_admin import FakeClusterAdmin
from .fake_remote import FakeRemote
from .memory_access import memory_access

FORBIDDEN = {"", ".", ".."}


class FakePartition:
    """A partition that stores its batches in a list. Appends wait in `FakeNode.committing` until they commit."""

    def __init__(self, node: FakeNode, topic: Topic, index: int) -> None:
        self.node, self.topic, self.index = node, topic, index
        self.leader_epoch = 5
        self.takeover = None
        self.log_start = 0
        self.uploaded_end = None
        self.record_delay_ms = 0.0
        self.next_offset = 0
        self.high_watermark = 0
        self.batches: list[tuple[int, memoryview]] = []
        self.watchers: dict[object, Callable[[], None]] = {}
        self.rejection: Exception | None = None
        self.deposed_by: int | None = None
        self.is_slow = False
        self.known_producers: list[ProducerDescription] = []

    @property
    def last_stable_offset(self) -> int:
        return self.high_watermark

    def check_records(
        self, content: memoryview, header: BatchHeader, *, is_brief: bool = False, has_point_times: bool = False
    ) -> CheckedBatch | None:
        return None if is_brief and header.codec else CheckedBatch(content, header, time_bounds(content, header))

    def append(
        self,
        batch: CheckedBatch,
        *,
        acks: int,
        now_ms: int,
        on_done: Callable[[AppendResult | Exception], None],
        client_id: str | None = None,
        membership: TxnMembership | None = None,
    ) -> None:
        if self.rejection is not None:
            raise self.rejection
        if self.topic.is_view:
            raise InvalidTopicError(f"{self.topic.name} is a view")
        base = self.next_offset
        content, header = batch.content, batch.header
        stamp(content, base, self.leader_epoch)
        self.next_offset = base + header.last_offset_delta + 1
        self.batches.append((base, content))
        self.node.committing.append((self, self.next_offset, on_done, AppendResult(base, -1, self.log_start)))
        self.node.appended += 1
        self.node.commit_soon()

    def advance(self, end: int) -> None:
        self.high_watermark = end
        for on_change in tuple(self.watchers.values()):
            on_change()

    def read(
        self, offset: int, bytes_max: int, *, is_committed_only: bool = True
    ) -> FetchResult | Awaitable[FetchResult]:
        if self.rejection is not None:
            raise self.rejection
        if self.is_slow or self.topic.is_view:
            return self._read_slowly(offset, bytes_max)
        return self._read(offset, bytes_max)

    async def _read_slowly(self, offset: int, bytes_max: int) -> FetchResult:
        await asyncio.sleep(0)
        return self._read(offset, bytes_max)

    def _read(self, offset: int, bytes_max: int) -> FetchResult:
        if not self.log_start <= offset <= self.high_watermark:
            raise OffsetOutOfRangeError(offset, self.log_start, self.high_watermark)
        found: list[memoryview] = []
        size = 0
        is_cut = False
        starts = [base for base, _ in self.batches]
        for position, (base, batch) in enumerate(self.batches):
            end = starts[position + 1] if position + 1 < len(starts) else self.next_offset
            if end <= offset or base >= self.high_watermark:
                continue
            if found and size + len(batch) > bytes_max:
                is_cut = True
                break
            found.append(batch)
            size += len(batch)
        return FetchResult(found, size, self.high_watermark, self.high_watermark, self.log_start, is_cut)

    async def confirm_leadership(self) -> None:
        await asyncio.sleep(0)
        if self.deposed_by is not None:
            raise NotLeaderError(self.deposed_by)

    @property
    def local_start(self) -> int:
        return self.log_start

    async def raise_log_start(self, offset: int) -> int:
        if offset > self.high_watermark:
            raise OffsetOutOfRangeError(offset, self.log_start, self.high_watermark)
        self.log_start = max(self.log_start, self.high_watermark if offset == -1 else offset)
        return self.log_start

    def watch(self, on_change: Callable[[], None]) -> Callable[[], None]:
        key = object()
        self.watchers[key] = on_change
        return lambda: self.watchers.pop(key, None)

    async def find_offset_by_time(self, timestamp_ms: int) -> OffsetAndTimestamp | None:
        rows = [row for _, batch in self.batches for row in decode_records(batch)]
        found = next((row for row in rows if row.timestamp_ms >= timestamp_ms), None)
        return None if found is None else OffsetAndTimestamp(found.offset, found.timestamp_ms, self.leader_epoch)

    async def find_max_timestamp(self) -> OffsetAndTimestamp | None:
        rows = [row for _, batch in self.batches for row in decode_records(batch)]
        if not rows:
            return None
        found = max(rows, key=lambda row: row.timestamp_ms)
        return OffsetAndTimestamp(found.offset, found.timestamp_ms, self.leader_epoch)

    def find_epoch_end(self, leader_epoch: int) -> tuple[int, int]:
        return (self.leader_epoch, self.high_watermark) if leader_epoch >= self.leader_epoch else (-1, -1)

    def knows_producer(self, producer_id: int) -> bool:
        return any(read_header(batch).producer_id == producer_id for _, batch in self.batches)

    def producers(self) -> list[ProducerDescription]:
        if self.rejection is not None:
            raise self.rejection
        return self.known_producers

    def check_epoch(self, leader_epoch: int) -> None:
        if leader_epoch == -1:
            return
        if leader_epoch < self.leader_epoch:
            raise FencedLeaderEpochError(f"epoch {leader_epoch}, now {self.leader_epoch}")
        if leader_epoch > self.leader_epoch:
            raise UnknownLeaderEpochError(f"epoch {leader_epoch}, now {self.leader_epoch}")


class FakeGroups:
    """A group coordinator with one member per group, which is enough to check that every field is passed through."""

    def __init__(self) -> None:
        self.joined: dict[str, tuple[str, int, JoinSpec]] = {}
        self.assignments: dict[str, bytes] = {}
        self.offsets: dict[str, dict[tuple[str, int], CommittedOffset]] = {}
        self.pending: dict[str, dict[tuple[str, int], int]] = {}
        self.rejection: Exception | None = None
        self.join_gate: asyncio.Event | None = None
        self.members_made = 0

    def _raise_if_rejecting(self) -> None:
        if self.rejection is not None:
            raise self.rejection

    async def join(self, request: JoinSpec) -> JoinResult:
        self._raise_if_rejecting()
        if self.join_gate is not None:
            await self.join_gate.wait()
        member_id = request.member_id
        if not member_id:
            self.members_made += 1
            member_id = f"{request.client_id}-{self.members_made}"
            if request.needs_known_member_id and request.instance_id is None:
                raise MemberIdRequiredError(member_id)
        _, generation, _ = self.joined.get(request.group_id, ("", 0, request))
        self.joined[request.group_id] = (member_id, generation + 1, request)
        name, metadata = request.protocols[0]
        return JoinResult(
            generation=generation + 1,
            protocol_type=request.protocol_type,
            protocol=name,
            leader_id=member_id,
            member_id=member_id,
            members=[(member_id, request.instance_id, metadata)],
        )

    def _check(self, group_id: str, generation: int, member_id: str) -> JoinSpec:
        self._raise_if_rejecting()
        member, current, spec = self.joined.get(group_id, ("", 0, None))
        if spec is None or member != member_id:
            raise UnknownMemberError(f"{member_id!r} of {group_id!r}")
        if generation != current:
            raise IllegalGenerationError(f"{generation}, now {current}")
        return spec

    def get_unstable_offsets(self, group_id: str) -> Mapping[tuple[str, int], int]:
        return self.pending.get(group_id, {})

    async def sync(
        self,
        group_id: str,
        generation: int,
        member_id: str,
        instance_id: str | None,
        assignments: Mapping[str, bytes],
        *,
        protocol_type: str | None = None,
        protocol: str | None = None,
    ) -> SyncResult:
        spec = self._check(group_id, generation, member_id)
        self.assignments[group_id] = assignments.get(member_id, b"")
        return SyncResult(
            protocol_type=spec.protocol_type,
            protocol=spec.protocols[0][0],
            assignment=self.assignments[group_id],
        )

    def heartbeat(self, group_id: str, generation: int, member_id: str, instance_id: str | None) -> None:
        self._check(group_id, generation, member_id)

    async def consumer_heartbeat(self, group_id: str, heartbeat: ConsumerHeartbeat) -> HeartbeatResult:
        del group_id
        self._raise_if_rejecting()
        return HeartbeatResult(member_id=heartbeat.member_id, epoch=1, assigned=None)

    async def leave(self, group_id: str, members: Sequence[tuple[str, str | None]]) -> list[Exception | None]:
        self._raise_if_rejecting()
        outcomes: list[Exception | None] = []
        for member_id, _ in members:
            member, _, _ = self.joined.get(group_id, (None, 0, None))
            if member == member_id:
                del self.joined[group_id]
                outcomes.append(None)
            else:
                outcomes.append(UnknownMemberError(member_id))
        return outcomes

    async def commit(
        self,
        group_id: str,
        generation: int,
        member_id: str,
        instance_id: str | None,
        offsets: Mapping[tuple[str, int], CommittedOffset],
        *,
        is_writer_known: bool = True,
    ) -> None:
        self._raise_if_rejecting()
        if generation >= 0:
            self._check(group_id, generation, member_id)
        self.offsets.setdefault(group_id, {}).update(offsets)

    async def fetch(
        self, group_id: str, partitions: Sequence[tuple[str, int]] | None
    ) -> Mapping[tuple[str, int], CommittedOffset]:
        self._raise_if_rejecting()
        found = self.offsets.get(group_id, {})
        return {
            topic_partition: offset
            for topic_partition, offset in found.items()
            if partitions is None or topic_partition in partitions
        }

    def list(self) -> list[GroupDescription]:
        return [self.describe(group_id) for group_id in sorted({*self.joined, *self.offsets})]

    def describe(self, group_id: str) -> GroupDescription:
        self._raise_if_rejecting()
        if group_id not in self.joined:
            state = "Empty" if group_id in self.offsets else "Dead"
            return GroupDescription(group_id=group_id, state=state, protocol_type="", protocol="", generation=0)
        member_id, generation, spec = self.joined[group_id]
        name, metadata = spec.protocols[0]
        member = MemberDescription(
            member_id=member_id,
            instance_id=spec.instance_id,
            client_id=spec.client_id,
            client_host=spec.client_host,
            metadata=metadata,
            assignment=self.assignments.get(group_id, b""),
        )
        return GroupDescription(
            group_id=group_id,
            state="Stable",
            protocol_type=spec.protocol_type,
            protocol=name,
            generation=generation,
            members=[member],
        )

    async def delete(self, group_id: str) -> None:
        if group_id in self.joined:
            raise NonEmptyGroupError(group_id)
        if self.offsets.pop(group_id, None) is None:
            raise GroupNotFoundError(f"no group {group_id!r}")

    async def delete_offsets(self, group_id: str, partitions: Sequence[tuple[str, int]]) -> list[Exception | None]:
        if group_id not in self.offsets:
            raise GroupNotFoundError(f"no group {group_id!r}")
        for topic_partition in partitions:
            self.offsets[group_id].pop(topic_partition, None)
        return [None] * len(partitions)


class FakeTransactions:
    """A transaction coordinator that records its calls in `calls`, and raises `rejection` if that is set."""

    def __init__(self) -> None:
        self.rejection: Exception | None = None
        self.identity = ProducerIdentity(4_000, 0)
        self.calls: list[tuple[object, ...]] = []

    def _record(self, *call: object) -> None:
        self.calls.append(call)
        if self.rejection is not None:
            raise self.rejection

    async def init(self, name: str, timeout_ms: int, expected: ProducerIdentity | None = None) -> ProducerIdentity:
        self._record("init", name, timeout_ms, expected)
        return self.identity

    async def add(
        self,
        name: str,
        producer: ProducerIdentity,
        partitions: Sequence[tuple[bytes, int]] = (),
        groups: Sequence[str] = (),
    ) -> None:
        self._record("add", name, producer, tuple(partitions), tuple(groups))

    async def commit_offsets(
        self, name: str, producer: ProducerIdentity, request: OffsetCommitSpec, *, may_add: bool
    ) -> None:
        self._record("offsets", name, producer, request, may_add)

    async def end(
        self, name: str, producer: ProducerIdentity, *, is_commit: bool, bumps_epoch: bool = False
    ) -> ProducerIdentity:
        self._record("end", name, producer, is_commit, bumps_epoch)
        return ProducerIdentity(producer.producer_id, producer.epoch + bumps_epoch)


class FakeTransactionAdmin:
    """Describes the transactions in `described`, or raises `rejection`. `aborted` and `listed` record the calls."""

    def __init__(self) -> None:
        self.rejection: Exception | None = None
        self.described: dict[str, TransactionDescription] = {}
        self.listed: list[TransactionFilter] = []
        self.aborted: list[AbortSpec] = []

    def _raise_if_rejecting(self) -> None:
        if self.rejection is not None:
            raise self.rejection

    def describe(self, transactional_id: str) -> TransactionDescription:
        self._raise_if_rejecting()
        if transactional_id not in self.described:
            raise TransactionalIdNotFoundError(transactional_id)
        return self.described[transactional_id]

    async def list(self, txn_filter: TransactionFilter) -> list[TransactionDescription]:
        self._raise_if_rejecting()
        self.listed.append(txn_filter)
        return [*self.described.values()]

    async def abort(self, request: AbortSpec) -> None:
        self._raise_if_rejecting()
        self.aborted.append(request)


class FakeLeaders:
    """Fake leader lookup. If `is_electing` is set, an election finishes as soon as a caller waits for it."""

    def __init__(self, node: FakeNode) -> None:
        self.is_electing = False
        self._node = node

    def leads_all(self, topics: Iterable[Topic]) -> bool:
        return not [*topics] or (self._node.leader_id == self._node.node_id and not self._node.is_leaderless)

    async def wait_for_leaders(self, topics: Iterable[Topic]) -> None:
        assert all(self._node.topics.get(topic.name) == topic for topic in topics)
        if self.is_electing:
            self._node.is_leaderless = False

    async def wait_until_created(self, name: str) -> None:
        """Return at once, because fake topics are created immediately."""

    def explain_error(self, topic: Topic, index: int, error: NotLeaderError) -> NotLeaderError:
        return error


class NoBuffers:
    """Buffers nothing, like a node that is shutting down."""

    async def buffer_batch(self, topic_id: uuid.UUID, index: int, batch: memoryview) -> None:
        return None

    async def flush(self, topic_id: uuid.UUID) -> Flushed:
        return Flushed(0, [])

    def state(self) -> BufferState:
        return BufferState()


class FakeService:
    """Base of the fake node's services, which keep their state on the node."""

    def __init__(self, node: FakeNode) -> None:
        self._node = node


class FakeDeduplicationReports(FakeService):
    async def describe(self, topics: Sequence[Topic]) -> dict:
        assert not any("deduplicate.ms" in topic.configs for topic in topics), "The fake node does not deduplicate."
        return {}


class FakeTopics(FakeService):
    @property
    def change_count(self) -> int:
        return hash(tuple(map(repr, self.all())))

    def all(self) -> list[Topic]:
        return sorted((t for t in self._node.topics_by_name.values() if not t.is_view), key=lambda topic: topic.name)

    def get(self, name: str) -> Topic:
        found = self._node.topics_by_name.get(name)
        if found is None:
            raise UnknownTopicError(name)
        return found

    def find(self, name: str) -> Topic | None:
        return next((topic for topic in self.all() if topic.name == name), None)

    def get_by_id(self, topic_id: uuid.UUID) -> Topic:
        for topic in self._node.topics_by_name.values():
            if topic.topic_id == topic_id:
                return topic
        raise UnknownTopicIdError(str(topic_id))


class FakeForwarding(FakeService):
    async def append(self, topic: Topic, index: int, batch: memoryview) -> AppendResult:
        raise NotLeaderError(is_rejected=True)


class FakeTopicAdmin(FakeService):
    auto_creates_topics = True

    async def ensure_topic(self, name: str) -> Topic:
        if not self.auto_creates_topics:
            raise UnknownTopicError(name)
        return self._node.topics_by_name.get(name) or await self.create_topic(NewTopic(name=name))

    async def create_topic(self, request: NewTopic, *, is_dry_run: bool = False) -> Topic:
        if request.name in FORBIDDEN or "/" in request.name:
            raise InvalidTopicError(f"{request.name!r} is no topic name")
        if request.name in self._node.topics_by_name:
            raise TopicExistsError(request.name)
        self._assign_replicas(request.replicas)
        await self._node.commit_catalog_change()
        topic = self._node.add_topic(request.name, len(request.replicas) or max(request.partitions, 1))
        self._node.topic_settings[request.name] = dict(request.configs)
        if is_dry_run:
            del self._node.topics_by_name[request.name]
        return topic

    async def create_partitions(
        self,
        name: str,
        partition_count: int,
        *,
        replicas: Sequence[Sequence[int]] | None = None,
        is_dry_run: bool = False,
    ) -> None:
        if partition_count <= self._node.topics.get(name).partition_count:
            raise InvalidPartitionsError(f"{name} already has that many partitions")
        self._assign_replicas(replicas or ())
        await self._node.commit_catalog_change()
        if not is_dry_run:
            self._node.add_topic(name, partition_count)

    async def delete_topic(self, name: str) -> None:
        await self._node.commit_catalog_change()
        del self._node.topics_by_name[name]

    def topic_configs(self, topic: Topic) -> list[ConfigEntry]:
        overrides = self._node.topic_settings[topic.name]
        defaults = {"retention.ms": ("-1", "long"), "cleanup.policy": ("delete", "list")}
        return [
            ConfigEntry(
                name=key,
                value=overrides.get(key, default),
                is_default=key not in overrides,
                is_read_only=False,
                is_sensitive=False,
                kind=kind,
                documentation=f"about {key}",
                broker_name=f"log.{key}",
                broker_value=default,
            )
            for key, (default, kind) in defaults.items()
        ]

    def describe_retention(self, topic: Topic) -> TopicRetention:
        return TopicRetention(records=RetentionLimit(-1, -1), history=RetentionLimit(-1, -1))

    async def set_topic_configs(
        self,
        name: str,
        changes: Mapping[str, str | None],
        *,
        is_dry_run: bool = False,
        expected: Mapping[str, str | None] | None = None,
        declared_keys: Collection[str] | None = None,
        stores_restated_limits: bool = False,
    ) -> Sequence[HistoryDeletion]:
        self._node.topics.get(name)
        unknown = set(changes) - {"retention.ms", "cleanup.policy"}
        if unknown:
            raise InvalidConfigError(f"unknown: {unknown}")
        if not is_dry_run:
            await self._node.commit_catalog_change()
            for key, value in changes.items():
                if value is None:
                    self._node.topic_settings[name].pop(key, None)
                else:
                    self._node.topic_settings[name][key] = value
        return ()

    def _assign_replicas(self, replicas: Sequence[Sequence[int]]) -> None:
        if any(node_id not in self._node.replicas for one in replicas for node_id in one):
            raise InvalidReplicasError(f"{replicas}")
        self._node.placed = [[*one] for one in replicas]


class FakeConfigs(FakeService):
    def describe(self, *, is_for_all: bool = False) -> list[ConfigEntry]:
        if is_for_all:
            return []
        return [
            ConfigEntry(
                name="secret",
                value="hidden",
                is_default=False,
                is_read_only=True,
                is_sensitive=True,
                kind="string",
                documentation="about secret",
            )
        ]

    def get_override(self, name: str) -> str | None:
        return self._node.changed_configs.get(name)

    async def alter(self, node_id: int | None, changes: Mapping[str, str | None], *, is_dry_run: bool = False) -> None:
        await self._node.commit_catalog_change()
        self._node.changed_nodes.append((node_id, dict(changes), is_dry_run))


class FakePartitions(FakeService):
    def get_resolved(self):
        return NOTHING_RESOLVED

    def get(self, topic: Topic, index: int) -> FakePartition:
        found = self._node.logs.get((topic.name, index))
        if found is None:
            raise UnknownPartitionError(f"{topic.name}-{index}")
        return found

    def get_leader(self, topic: Topic, index: int) -> tuple[int, int, Sequence[int]]:
        return (-1 if self._node.is_leaderless else self._node.leader_id), 5, self._node.replicas

    def get_placement(self, topic: Topic, index: int) -> PartitionPlacement:
        leader_id, leader_epoch, replicas = self.get_leader(topic, index)
        return PartitionPlacement(
            shard_id=1,
            leader_id=leader_id,
            leader_epoch=leader_epoch,
            replicas=replicas,
            in_sync=[one for one in replicas if one not in self._node.offline],
            offline=[one for one in replicas if one in self._node.offline],
        )

    def list_placements(self, topic: Topic) -> list[PartitionPlacement]:
        return [self.get_placement(topic, index) for index in range(topic.partition_count)]

    def get_offset_range(self, topic: Topic, index: int) -> tuple[int, int] | None:
        if (found := self._node.logs.get((topic.name, index))) is None:
            return None
        return found.log_start, found.high_watermark


class FakeRackReads(FakeService):
    """The fake node has no rack and no followers."""

    def choose_follower(self, partition: FakePartition, rack: str) -> None: ...
    def open_follower(self, partition: FakePartition, rack: str) -> None: ...
    def find_fallback(self, topic: Topic, index: int, leader_epoch: int) -> None: ...


class FakeStreams(FakeService):
    schema_registry_url = ""

    def __init__(self, node: FakeNode) -> None:
        super().__init__(node)
        self.admission = QueryAdmission()

    def get(self, name: str) -> object:
        raise NotImplementedError

    async def set_lease(self, topic: Topic, lease_id: str, floor_ms: int | None) -> LeaseResult:
        return LeaseResult()

    def find_fenced_ms(self, topic: Topic) -> None: ...

    def views(self) -> list[Topic]:
        return [topic for topic in self._node.topics_by_name.values() if topic.is_view]


class FakeErasures(FakeService):
    def get_deletion_number(self, topic_id: bytes) -> int:
        return 0

    async def erase(self, name: str, key: bytes) -> ErasureDescription:
        self._node.topics.get(name)
        self._node.erased.append(key)
        return (await self.list_erasures(name))[-1]

    async def list_erasures(self, name: str) -> list[ErasureDescription]:
        self._node.topics.get(name)
        nodes = [ErasureOnNode(node_id=7, is_live=True, found=2, left=["records in packs"])]
        return [
            ErasureDescription(erasure_id=key.hex(), end_offsets={0: 9, 2: 8}, is_over=False, nodes=nodes)
            for key in self._node.erased
        ]


class FakeStorage(FakeService):
    async def stored_bytes(self) -> Mapping[tuple[uuid.UUID, int], int]:
        return {
            (found.topic.topic_id, found.index): sum(len(batch) for _, batch in found.batches)
            for found in self._node.logs.values()
        }

    async def describe_disks(self) -> list[DiskDescription]:
        usage = TopicDiskUsage(topic="t", kind="log", why="unpacked", bytes=600, kept="kept indefinitely")
        disk = DiskDescription(
            node_id=7, folder="/data", state=2, total_bytes=1000, free_bytes=4, reserve_bytes=50, held=[usage]
        )
        return [disk]

    async def disk_by_time(self, span: TimeRange, every_ms: int) -> Sequence[WindowBytes]:
        return [
            WindowBytes(first_ms=first_ms, end_ms=first_ms + every_ms, bytes={"run": 5, "pack": 0, "log": 1})
            for first_ms in range(span.first_ms, span.end_ms, every_ms)
        ]

    def data_folder(self) -> DataFolder:
        return DataFolder("/data", 1000, 400)


class FakeCluster(FakeService):
    controller_id = 7

    def nodes(self) -> list[NodeAddress]:
        own = NodeAddress(
            node_id=7, host="127.0.0.1", kafka_port=self._node.port, http_port=1, endpoints=self._node.endpoints
        )
        return [own, *self._node.others]

    def departed_nodes(self) -> frozenset[int]:
        return self.unreachable_nodes()

    def unreachable_nodes(self) -> frozenset[int]:
        return frozenset(self._node.offline)

    async def describe(self) -> ClusterDescription:
        highest = CURRENT_RELEASE.highest
        if self._node.described is not None:
            return self._node.described
        nodes = [
            NodeDescription(
                address=one,
                host="rack",
                disk_id="disk",
                incarnation=1,
                is_live=True,
                release="0.1.0",
                format_known=highest,
            )
            for one in self.nodes()
        ]
        replica = ReplicaDescription(node_id=7, is_voter=True, match=9, is_live=True)
        shard = ShardDescription(
            shard_id=1,
            replication_factor=1,
            target_replicas=[7],
            leader_id=7,
            term=3,
            applied=9,
            partition_count=2,
            replicas=[replica],
        )
        return ClusterDescription(
            cluster_id=self._node.cluster_id, node_id=7, controller_id=7, format=highest, nodes=nodes, shards=[shard]
        )

    def event_history(self) -> ClusterHistory:
        notes = [ClusterEvent(40, "moved", (("shard_id", 1), ("replicas", (7, 8))))]
        return ClusterHistory(30, self.list_leader_terms(1), notes)

    def list_leader_terms(self, shard_id: int) -> Sequence[LeaderTerm]:
        return [LeaderTerm(shard_id, 3, 7, 35)]


class FakeCoordinators(FakeService):
    def find_coordinator(self, kind: str, key: str) -> NodeAddress:
        if key == "lost":
            raise CoordinatorNotAvailableError(key)
        return self._node.cluster.nodes()[0]

    async def fetch_offsets(
        self, group_id: str, partitions: Sequence[tuple[str, int]] | None, deadline_s: float
    ) -> FetchedOffsets:
        groups = self._node.groups
        return FetchedOffsets(await groups.fetch(group_id, partitions), groups.get_unstable_offsets(group_id))

    async def list_all_groups(self) -> tuple[list[GroupDescription], bool]:
        return self._node.groups.list(), False


class FakeProducerIds(FakeService):
    def allocate_producer_id(self) -> int:
        self._node.last_producer_id += 1
        return self._node.last_producer_id


class NoBackupHolds:
    async def wait_for_release(self, _topic_id) -> None:
        pass


class NoSyncedTopics:
    """The listings of `SourcesApi` and `SyncApi` on a node that takes no part in edge sync."""

    def list_topics(self) -> list[str]:
        return []


class FakeNode:
    """Implements `sharding.api.node.NodeApi`, except for event-time queries."""

    def __init__(self) -> None:
        self.node_id = 7
        self.cluster_id = "fake-cluster"
        self.now_ms = lambda: 0
        self.topics = FakeTopics(self)
        self.forwarding = FakeForwarding(self)
        self.topic_admin = FakeTopicAdmin(self)
        self.configs = FakeConfigs(self)
        self.partitions = FakePartitions(self)
        self.partition_reads = PartitionReads(self, make_rpc(self.node_id), lambda _shard: True)
        # The fake logs cannot be sampled, so keys are placed as in a cluster of the previous format.
        self.partitioners = Partitioners(self.partition_reads, may_use=lambda _format: False)
        self.rack_reads = FakeRackReads(self)
        self.streams = FakeStreams(self)
        self.erasures = FakeErasures(self)
        self.deduplication_reports = FakeDeduplicationReports(self)
        self.sources = self.sync = NoSyncedTopics()
        self.storage = FakeStorage(self)
        self.cluster = FakeCluster(self)
        self.coordinators = FakeCoordinators(self)
        self.producer_ids = FakeProducerIds(self)
        self.backup_holds = NoBackupHolds()
        self.buffers = NoBuffers()
        self.groups = FakeGroups()
        self.access = memory_access()
        self.fake_transactions = FakeTransactions()
        self.transaction_admin = FakeTransactionAdmin()
        self.cluster_admin = FakeClusterAdmin()
        self.balancer = FakeBalancer()
        self.remote = FakeRemote()
        self.materialized = SimpleNamespace(list_definitions=dict)
        self.mirrors = SimpleNamespace(find_state=lambda _topic: None, list_warnings=lambda *_: [])
        self.standbys = SimpleNamespace(role=ClusterRole())
        self.described: ClusterDescription | None = None
        self.placed: list[list[int]] = []
        self.port = 0
        self.endpoints: Sequence[Endpoint] = ()
        self.leaders = FakeLeaders(self)
        self.is_leaderless = False
        self.erased: list[bytes] = []
        self.leader_id = 7
        self.replicas = [7]
        self.others: list[NodeAddress] = []
        self.offline: set[int] = set()
        self.catalog_rejection: Exception | None = None
        self.topics_by_name: dict[str, Topic] = {}
        self.logs: dict[tuple[str, int], FakePartition] = {}
        self.topic_settings: dict[str, dict[str, str]] = {}
        self.changed_configs: dict[str, str] = {}
        self.changed_nodes: list[tuple[int | None, dict[str, str | None], bool]] = []
        self.committing: list[tuple[FakePartition, int, Callable[[AppendResult | Exception], None], AppendResult]] = []
        self.holds_commits = False
        self.is_commit_due = False
        self.appended = 0
        self.last_producer_id = 1000

    @property
    def transactions(self) -> FakeTransactions:
        return self.fake_transactions

    def commit_soon(self) -> None:
        if not self.holds_commits and not self.is_commit_due:
            self.is_commit_due = True
            asyncio.get_running_loop().call_soon(self.commit)

    def commit(self, failure: Exception | None = None) -> None:
        """Complete all pending appends in order. They commit, or fail with `failure` if it is given."""
        self.is_commit_due = False
        committing, self.committing = self.committing, []
        ends: dict[FakePartition, int] = {}
        for partition, end, on_done, outcome in committing:
            ends[partition] = end
            on_done(outcome if failure is None else failure)
        if failure is None:
            for partition, end in ends.items():
                partition.advance(end)

    async def commit_catalog_change(self) -> None:
        """Simulate committing a catalog change, which fails if `catalog_rejection` is set."""
        await asyncio.sleep(0)
        if self.catalog_rejection is not None:
            raise self.catalog_rejection

    def add_topic(self, name: str, partitions: int = 1, *, is_view: bool = False) -> Topic:
        topic = Topic(
            topic_id=uuid.uuid5(uuid.NAMESPACE_URL, name),
            name=name,
            partition_count=partitions,
            replication_factor=1,
            configs={},
            schema=None,
            is_view=is_view,
        )
        self.topics_by_name[name] = topic
        self.topic_settings[name] = {}
        for index in range(partitions):
            self.logs[name, index] = FakePartition(self, topic, index)
        return topic
