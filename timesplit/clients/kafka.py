"""A blocking Kafka client for jobs that read or write whole partitions batch by batch.

Leaders change and nodes restart while a job runs, so retriable failures are retried for `RETRY_TIMEOUT_S`.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple, Self, TypeVar, cast

from gateway.wire.error_codes import ErrorCode
from gateway.wire.errors import WireError
from gateway.wire.messages.delete_records import DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic
from gateway.wire.messages.describe_configs import DescribeConfigsRequest, DescribeConfigsResource
from gateway.wire.messages.fetch import FetchPartition, FetchRequest, FetchTopic, PartitionData
from gateway.wire.messages.find_coordinator import FindCoordinatorRequest
from gateway.wire.messages.init_producer_id import InitProducerIdRequest
from gateway.wire.messages.list_offsets import ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic
from gateway.wire.messages.metadata import MetadataRequest, MetadataRequestTopic
from gateway.wire.messages.offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
)
from gateway.wire.messages.offset_fetch import OffsetFetchRequest
from gateway.wire.primitives import INT32
from sharding.api.cuts import PartitionCut
from store.errors import BatchError
from store.model import source_configs
from store.records.batches import PREFIX_BYTES, Buffer, Producer, check_crc, read_header
from store.records.raw_batches import RawBatch, find_hidden_batches

from .connection import (
    CLIENT_ID,
    DELETE_RECORDS,
    DESCRIBE_CONFIGS,
    FETCH,
    FIND_COORDINATOR,
    INIT_PRODUCER_ID,
    LIST_OFFSETS,
    METADATA,
    OFFSET_COMMIT,
    OFFSET_FETCH,
    NodeConnection,
)
from .connector import Connector
from .errors import KafkaError, RetriesExhaustedError
from .listener_selection import Servers
from .retry import call_with_retry
from .routing import (
    Address,
    ConnectionPool,
    PartitionsByLeader,
    RoutingTable,
    TopicPartition,
    get_advertised_address,
    parse_address,
)

FETCH_BYTES: Final = 4 << 20
THROTTLED_FETCHES_MAX: Final = 100
FETCH_WAIT_MS: Final = 500
ADMIN_TIMEOUT_MS: Final = 30_000
EARLIEST: Final = -2
LATEST: Final = -1
TOPIC_RESOURCE: Final = 2

T = TypeVar("T")


class Bounds(NamedTuple):
    log_start: int
    end: int


class Commit(NamedTuple):
    """A consumer group's committed offset for one partition."""

    topic: str
    partition: int
    offset: int
    metadata: str


class GroupMember(NamedTuple):
    """The identity with which offsets are committed."""

    generation: int
    member_id: str
    instance_id: str | None


NO_MEMBER: Final = GroupMember(-1, "", None)


class BelowLogStartError(Exception):
    """The next offset to read has been deleted. The log now begins at `log_start`."""

    def __init__(self, log_start: int) -> None:
        super().__init__(log_start)
        self.log_start = log_start


class CodedKafkaError(KafkaError):
    """A node responded with an error code that is not retriable."""

    def __init__(self, what: str, code: ErrorCode) -> None:
        super().__init__(f"A Kafka request failed with {code.name} ({code.description}): {what}")
        self.code = code


class RetriableKafkaError(Exception):
    """A Kafka request failed for a temporary reason and can be retried."""


class KafkaCluster:
    """A Kafka client for a cluster, used as a context manager. It opens one connection per node on demand.

    Its methods can raise RetriesExhaustedError and LoginError.
    """

    def __init__(self, servers: Servers, client_id: str = CLIENT_ID, cluster_id: str | None = None) -> None:
        """`cluster_id` defaults to the first that responds. Raises SettingsError if the TLS files cannot be loaded."""
        self.cluster_id = cluster_id
        self._connector = Connector(servers, client_id)
        self._addresses = [parse_address(address) for address in servers.addresses]
        self._pool = ConnectionPool(self._open)
        self._routing = RoutingTable(self._locate)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._reset()

    def retry(self, what: str, work: Callable[[], T]) -> T:
        """Call `work` until it succeeds or the retry timeout expires, with new connections and leaders each time."""
        try:
            return call_with_retry(what, work, (RetriableKafkaError, OSError, WireError), self._reset)
        except RetriesExhaustedError:
            # Later requests must not receive the responses that this one has left unread.
            self._reset()
            raise

    def connect_to_leader(self, partition: TopicPartition) -> NodeConnection:
        """Return the connection to the leader of a partition. Raises RetriableKafkaError or OSError."""
        (leader,) = self._group_by_leader([partition])
        return self._pool.connect(leader)

    def fetch_bounds(
        self, partitions: Iterable[TopicPartition], *, is_read_committed: bool = False
    ) -> Mapping[TopicPartition, Bounds]:
        """Return the log start and end offsets of the partitions.

        The requests to all leaders are sent before any response is read, so that the offsets are from nearly the same
        time. With `is_read_committed`, a partition ends where its oldest open transaction begins.
        """
        requested = list(partitions)
        return self.retry(
            "listing the start and end offsets",
            lambda: self._list_bounds(requested, is_read_committed=is_read_committed),
        )

    def fetch_partition_cuts(self, partitions: Sequence[TopicPartition]) -> dict[TopicPartition, PartitionCut]:
        """Return each partition's end, and its log start and last stable offset, which are read afterwards."""
        ends = self.retry("listing the end offsets", lambda: self._list_offsets(partitions, LATEST))
        stable = self.fetch_bounds(partitions, is_read_committed=True)
        return {
            partition: PartitionCut(stable[partition].log_start, min(stable[partition].end, end), end)
            for partition, end in ends.items()
        }

    def find_offsets_at(self, partitions: Iterable[TopicPartition], time_ms: int) -> Mapping[TopicPartition, int]:
        """Return each partition's first offset with a timestamp of at least `time_ms`, if it has such a record."""
        requested = list(partitions)
        return self.retry("looking up offsets by timestamp", lambda: self._list_offsets(requested, time_ms))

    def read_batches(
        self, partition: TopicPartition, offset: int, end: int, *, is_read_committed: bool = False
    ) -> Iterator[RawBatch]:
        """Yield the batches of a partition, from the one that contains `offset` up to `end`, which must be committed.

        With `is_read_committed`, transaction markers and aborted batches are skipped, and `end` must come from
        `fetch_bounds` with the same option.

        Raises BelowLogStartError if retention has deleted the next batch, and RetriesExhaustedError if a fetch fails.
        """
        while offset < end:
            found, hidden = self.retry(
                f"fetching from partition {partition[1]} of {partition[0]}",
                lambda at=offset: self._fetch(partition, at, is_read_committed=is_read_committed),
            )
            if not found:
                bounds = self.fetch_bounds([partition])[partition]
                if bounds.log_start <= offset:
                    raise KafkaError(
                        f"Cannot read offset {offset} of partition {partition[1]} of {partition[0]}: the partition"
                        f" now ends at {bounds.end}."
                    )
                raise BelowLogStartError(bounds.log_start)
            for batch in found:
                if batch.header.base_offset >= end:
                    return
                if batch.header.base_offset not in hidden:
                    yield batch
                offset = batch.header.last_offset + 1

    def delete_records(self, topic: str, ends: Mapping[int, int]) -> None:
        """Delete the records below an offset in each of these partitions. A retry deletes nothing else."""

        def attempt() -> None:
            requests: dict[Address, DeleteRecordsRequest] = {}
            for leader, led in self._group_by_leader([(topic, index) for index in ends]).items():
                partitions = [DeleteRecordsPartition(index, ends[index]) for _, index in led]
                requests[leader] = DeleteRecordsRequest([DeleteRecordsTopic(topic, partitions)], ADMIN_TIMEOUT_MS)
            for response in self._pool.call_each(DELETE_RECORDS, requests).values():
                for result in response.topics[0].partitions:
                    check_code(result.error_code, f"deleting records of partition {result.partition_index} of {topic}")

        self.retry(f"deleting the records of {topic}", attempt)

    def connect_to_controller(self) -> NodeConnection:
        """Connect to the controller, which creates and deletes topics. Raises RetriableKafkaError or OSError."""
        response = self._connect_to_any().call(METADATA, MetadataRequest([], allow_auto_topic_creation=False))
        self._routing.update_brokers(response)
        controller = self._routing.brokers.get(response.controller_id)
        return self._connect_to_any() if controller is None else self._pool.connect(controller)

    def init_producer(self) -> Producer:
        def attempt() -> Producer:
            response = self._connect_to_any().call(INIT_PRODUCER_ID, InitProducerIdRequest(None, ADMIN_TIMEOUT_MS))
            check_code(response.error_code, "requesting a producer id")
            return Producer(response.producer_id, response.producer_epoch, 0)

        return self.retry("requesting a producer id", attempt)

    def fetch_source_configs(
        self, partition: TopicPartition, key: str = source_configs.REQUEST
    ) -> Mapping[str, str | None]:
        """Return a topic's `source_configs` from a partition's leader."""
        what = f"describing topic {partition[0]}"
        resource = DescribeConfigsResource(TOPIC_RESOURCE, partition[0], [key])

        def attempt() -> Mapping[str, str | None]:
            connection = self.connect_to_leader(partition)
            found = connection.call(DESCRIBE_CONFIGS, DescribeConfigsRequest([resource])).results[0]
            check_code(found.error_code, what)
            return {one.name: one.value for one in found.configs}

        return self.retry(what, attempt)

    def has_built_in_registry(self, topics: Sequence[str]) -> bool:
        """Return whether the built-in schema registry is in use. This needs only Read on one of the topics."""
        resources = [DescribeConfigsResource(TOPIC_RESOURCE, one, [source_configs.REQUEST]) for one in topics]

        def attempt() -> bool:
            results = self._connect_to_any().call(DESCRIBE_CONFIGS, DescribeConfigsRequest(resources)).results
            entries = [(one.name, one.value) for result in results for one in result.configs]
            return (source_configs.HAS_BUILT_IN_REGISTRY, "true") in entries

        return self.retry("looking for the schema registry", attempt)

    def fetch_commits(self, group: str) -> list[Commit]:
        def attempt() -> list[Commit]:
            response = self.connect_to_coordinator(group).call(OFFSET_FETCH, OffsetFetchRequest(group, None))
            check_code(response.error_code, f"fetching the offsets of group {group}")
            return [
                Commit(topic.name, one.partition_index, one.committed_offset, one.metadata or "")
                for topic in response.topics
                for one in topic.partitions
                if one.committed_offset >= 0
            ]

        return self.retry(f"fetching the offsets of group {group}", attempt)

    def commit(self, group: str, commits: Sequence[Commit], member: GroupMember = NO_MEMBER) -> ErrorCode:
        """Commit offsets for a group atomically, and return the error code.

        A code other than NONE means that nothing was committed, for example because the group has active members.
        """
        topics = {one.topic: list[OffsetCommitRequestPartition]() for one in commits}
        for one in commits:
            topics[one.topic].append(OffsetCommitRequestPartition(one.partition, one.offset, -1, one.metadata))

        def attempt() -> ErrorCode:
            request = OffsetCommitRequest(
                group,
                *member,
                topics=[OffsetCommitRequestTopic(name, partitions=partitions) for name, partitions in topics.items()],
            )
            response = self.connect_to_coordinator(group).call(OFFSET_COMMIT, request)
            codes = {ErrorCode(one.error_code) for topic in response.topics for one in topic.partitions}
            worst = next((code for code in codes if code), ErrorCode.NONE)
            if worst.is_retriable and worst is not ErrorCode.UNKNOWN_MEMBER_ID:
                raise RetriableKafkaError(worst.name)
            return worst

        try:
            return self.retry(f"committing the offsets of group {group}", attempt)
        except CodedKafkaError as error:
            if error.code is not ErrorCode.GROUP_AUTHORIZATION_FAILED:
                raise
            return error.code

    # Single attempts. These methods raise RetriableKafkaError, OSError and WireError.

    def _list_bounds(
        self, partitions: Sequence[TopicPartition], *, is_read_committed: bool
    ) -> Mapping[TopicPartition, Bounds]:
        starts = self._list_offsets(partitions, EARLIEST, is_read_committed=is_read_committed)
        ends = self._list_offsets(partitions, LATEST, is_read_committed=is_read_committed)
        return {partition: Bounds(starts[partition], ends[partition]) for partition in partitions}

    def _list_offsets(
        self, partitions: Sequence[TopicPartition], timestamp: int, *, is_read_committed: bool = False
    ) -> Mapping[TopicPartition, int]:
        requests = {
            leader: make_list_offsets(dict.fromkeys(led, -1), timestamp, int(is_read_committed))
            for leader, led in self._group_by_leader(partitions).items()
        }
        found: dict[TopicPartition, int] = {}
        for response in self._pool.call_each(LIST_OFFSETS, requests).values():
            for topic in response.topics:
                for partition in topic.partitions:
                    check_code(partition.error_code, f"partition {partition.partition_index} of {topic.name}")
                    if partition.offset >= 0:
                        found[topic.name, partition.partition_index] = partition.offset
        return found

    def _fetch(
        self, partition: TopicPartition, offset: int, *, is_read_committed: bool
    ) -> tuple[list[RawBatch], set[int]]:
        """Fetch the batches from `offset` on, and the base offsets of those to skip. Both are empty if out of range."""
        request = FetchPartition(partition[1], fetch_offset=offset, partition_max_bytes=FETCH_BYTES)
        fetch = FetchRequest(
            max_wait_ms=FETCH_WAIT_MS,
            min_bytes=1,
            max_bytes=FETCH_BYTES,
            isolation_level=int(is_read_committed),
            topics=[FetchTopic(partition[0], partitions=[request])],
        )
        # A node withholds records that exceed a quota (KIP-219), and delays the next attempt itself.
        for _ in range(THROTTLED_FETCHES_MAX):
            response = self.connect_to_leader(partition).call(FETCH, fetch)
            check_code(response.error_code, "fetching records")
            if response.responses:
                break
        else:
            raise RetriableKafkaError(f"The consumer_byte_rate quota leaves no room to fetch offset {offset}.")
        found = response.responses[0].partitions[0]
        if ErrorCode(found.error_code) is ErrorCode.OFFSET_OUT_OF_RANGE:
            return [], set()
        check_code(found.error_code, f"fetching offset {offset}")
        try:
            batches, hidden = split_fetched(found)
        except BatchError as error:
            raise RetriableKafkaError(f"A batch at or after offset {offset} is corrupt: {error}") from error
        if not batches:
            raise RetriableKafkaError(f"Offset {offset} is not available yet.")
        return batches, hidden if is_read_committed else set()

    def connect_to_coordinator(self, group: str) -> NodeConnection:
        found = self._connect_to_any().call(FIND_COORDINATOR, FindCoordinatorRequest(group, 0))
        check_code(found.error_code, f"finding the coordinator of group {group}")
        return self._pool.connect(self._locate(found.node_id, found.host, found.port))

    def connect_to_all(self) -> Iterator[NodeConnection]:
        return map(self._pool.connect, self._addresses)

    def _group_by_leader(self, partitions: Sequence[TopicPartition]) -> PartitionsByLeader:
        self._find_leaders(sorted({partition[0] for partition in partitions if partition not in self._routing.routes}))
        by_leader, leaderless = self._routing.group_by_leader(partitions)
        if leaderless:
            topic, index = leaderless[0]
            raise RetriableKafkaError(f"Partition {index} of topic {topic} has no leader.")
        return by_leader

    def _find_leaders(self, topics: Sequence[str]) -> None:
        if not topics:
            return
        request = MetadataRequest([MetadataRequestTopic(name=name) for name in topics], allow_auto_topic_creation=False)
        response = self._connect_to_any().call(METADATA, request)
        self._check_cluster_id(response.cluster_id)
        self._routing.update_brokers(response)
        self._addresses = list(dict.fromkeys([*self._routing.brokers.values(), *self._addresses]))
        for topic in response.topics:
            check_code(topic.error_code, f"topic {topic.name}")
            self._routing.update_leaders(topic)

    def _check_cluster_id(self, found: str | None) -> None:
        """Stop a job whose addresses were moved to a promoted standby, which would store a repeated batch twice."""
        if self.cluster_id and found and found != self.cluster_id:
            self._reset()
            raise KafkaError(
                f"The address of cluster {self.cluster_id} now leads to cluster {found}, which may or may not have the"
                " last records."
            )
        self.cluster_id = self.cluster_id or found

    def _connect_to_any(self) -> NodeConnection:
        """Return a connection to the first known node that accepts one."""
        last_error: OSError | None = None
        for address in self._addresses:
            try:
                return self._pool.connect(address)
            except OSError as error:
                # A node that has lost power would otherwise cost every request a timeout.
                last_error, self._addresses = error, [*self._addresses[1:], address]
        raise last_error or RetriableKafkaError("No node address is known.")

    def _locate(self, node_id: int, host: str, port: int) -> Address:
        return get_advertised_address(node_id, host, port)

    def _open(self, address: Address) -> NodeConnection:
        try:
            return self._connector.open(address)
        except OSError as error:
            raise ConnectionError(f"Cannot use the Kafka listener at {address[0]}:{address[1]} ({error}).") from error

    def _reset(self) -> None:
        self._pool.close()
        self._routing.forget(self._routing.routes)


def split_fetched(found: PartitionData, batches_max: int | None = None) -> tuple[list[RawBatch], set[int]]:
    """Return the complete batches, and the base offsets of those that a committed read skips. Raises BatchError."""
    records, batches, position = memoryview(cast("Buffer", found.records or b"")), list[RawBatch](), 0
    while (body := position + PREFIX_BYTES) <= len(records) and len(batches) != batches_max:
        end = body + max(0, INT32.unpack_from(records, body - INT32.size)[0])
        if end > len(records):
            break  # Kafka cuts a response at its size limit, even inside a batch.
        content, position = records[position:end], end
        check_crc(content, header := read_header(content))
        batches.append(RawBatch(content, header))
    aborted = [(one.first_offset, one.producer_id) for one in found.aborted_transactions or ()]
    return batches, find_hidden_batches(batches, aborted)


def make_list_offsets(epochs: Mapping[TopicPartition, int], timestamp: int, isolation_level: int) -> ListOffsetsRequest:
    topics: dict[str, list[ListOffsetsPartition]] = {}
    for (topic, partition), leader_epoch in epochs.items():
        topics.setdefault(topic, []).append(ListOffsetsPartition(partition, leader_epoch, timestamp))
    # Kafka ignores the isolation level unless the replica id is -1.
    return ListOffsetsRequest(-1, isolation_level, [ListOffsetsTopic(*one) for one in topics.items()])


def check_code(code: int, what: str) -> None:
    """Raise RetriableKafkaError or CodedKafkaError unless the Kafka error code is 0. `what` describes the request."""
    if not code:
        return
    error = ErrorCode(code)
    if error.is_retriable:
        raise RetriableKafkaError(f"{error.name}: {what}")
    raise CodedKafkaError(what, error)
