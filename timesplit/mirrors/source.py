"""Read-only access to the Kafka cluster that a mirror copies.

Each call makes one attempt, with one request for each broker, and reports failures by topic. Fetches carry the topic id
and leader epoch of the last `describe`, so they never continue unnoticed in a recreated or truncated log.
"""

import re
from base64 import urlsafe_b64encode
from collections.abc import Collection, Hashable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import groupby
from pathlib import Path
from typing import Final, Generic, Literal, NamedTuple, Self, TypeVar

from gateway.kafka.security_protocols import SecurityProtocol
from gateway.wire.error_codes import ErrorCode
from gateway.wire.messages.describe_acls import DescribeAclsRequest
from gateway.wire.messages.describe_configs import DescribeConfigsRequest, DescribeConfigsResource
from gateway.wire.messages.fetch import FetchPartition, FetchRequest, FetchTopic, PartitionData
from gateway.wire.messages.metadata import MetadataRequest, MetadataRequestTopic, MetadataResponse
from store.errors import BatchError, UnsupportedMagicError
from store.model.events import TIMESTAMP_MS_MIN

from ..backups.packs import trim_batch
from ..clients import kafka
from ..clients.command_config import read_credentials
from ..clients.connection import DESCRIBE_ACLS, DESCRIBE_CONFIGS, FETCH, LIST_OFFSETS, METADATA
from ..clients.credentials import NO_CREDENTIALS
from ..clients.kafka import Address, TopicPartition
from ..clients.listener_selection import Servers
from ..errors import SettingsError
from .brokers import USE_MIRROR_MAKER, SourceBrokers, SourceError

METADATA_WITH_IDS: Final = replace(METADATA, version=10)
PARTITION_BYTES_MIN: Final = 1 << 20
# With min_bytes=0, a broker waits only for its tiered storage.
FETCH_WAIT_MS: Final = 5_000
ANY: Final = 1
_TEMPORARY_CODES: Final = {ErrorCode.OFFSET_OUT_OF_RANGE, ErrorCode.UNKNOWN_SERVER_ERROR}

K = TypeVar("K")
V = TypeVar("V")


class SourceTopic(NamedTuple):
    name: str
    topic_id: str
    partition_count: int


class Fetched(NamedTuple):
    """The committed batches within `offsets`, which begin at the requested offset. The other offsets are gaps."""

    offsets: range
    content: memoryview
    batch_count: int
    max_timestamp_ms: int
    log_start: int
    stable_end: int


class Results(Generic[K, V]):
    """The values found, and by topic why others are missing. `problems` need an operator, and `delays` a retry."""

    def __init__(self) -> None:
        self.found: dict[K, V] = {}
        self.problems: dict[str, str] = {}
        self.delays: dict[str, str] = {}


@dataclass(slots=True)
class _Route:
    topic_id: bytes
    leader: Address
    leader_epoch: int
    last_fetch: int


def load_servers(addresses: str, config: Path | None) -> Servers:
    """Combine comma-separated addresses with the login in a properties file. Raises SettingsError."""
    login = NO_CREDENTIALS if config is None else read_credentials(config)
    protocol, listed = SecurityProtocol(login.protocol or "PLAINTEXT"), [one.strip() for one in addresses.split(",")]
    if not all(re.fullmatch(r"[^/\s]+:[0-9]{1,5}", one) and kafka.parse_address(one)[1] < 1 << 16 for one in listed):
        raise SettingsError(f"The source must be HOST:PORT, or several of them with commas, not {addresses!r}.")
    if protocol.has_sasl and not login.user:
        raise SettingsError(f"{config}: {protocol} needs sasl.jaas.config, or sasl.username and sasl.password.")
    return Servers(listed, protocol, login)


class Source:
    """A client for one thread. Its methods raise SourceError, SourceUnavailableError and LoginError."""

    def __init__(self, servers: Servers) -> None:
        self.brokers = SourceBrokers(servers)
        self._routes: dict[TopicPartition, _Route] = {}
        self._fetch_count = 0

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.brokers.close()

    def check(self) -> str:
        """Verify that the cluster can be mirrored, and return its id."""
        self.fetch_configs([*self.describe().found][:1], ())
        return self.brokers.cluster_id

    def has_acls(self) -> bool:
        """Return whether the cluster has an authorizer, which by default denies access even without any ACL."""
        request = DescribeAclsRequest(ANY, "kafka-cluster", ANY, None, None, ANY, ANY)
        return ErrorCode(self.brokers.call_any(DESCRIBE_ACLS, request).error_code) is not ErrorCode.SECURITY_DISABLED

    def fetch_metadata(self, names: Collection[str] | None) -> MetadataResponse:
        topics = None if names is None else [MetadataRequestTopic(name=name) for name in names]
        response = self.brokers.call_any(METADATA_WITH_IDS, MetadataRequest(topics, allow_auto_topic_creation=False))
        self.brokers.addresses = {one.node_id: (one.host, one.port) for one in response.brokers}
        return response

    def describe(self, names: Collection[str] | None = None) -> Results[str, SourceTopic]:
        """Look up those of the topics that exist, by default all but the internal ones, and remember their leaders."""
        results, response, before = Results[str, SourceTopic](), self.fetch_metadata(names), self._routes
        requested = set(names or ())
        self._routes = {} if names is None else {key: one for key, one in before.items() if key[0] not in requested}
        for topic in response.topics:
            name, is_unknown = topic.name or "", ErrorCode(topic.error_code) is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
            if topic.is_internal or is_unknown or not self._accept(results, name, topic.error_code):
                continue
            if not any(topic.topic_id):
                results.problems[name] = "It has no topic id. Raise the source's inter.broker.protocol.version to 3.0."
                continue
            topic_id = urlsafe_b64encode(topic.topic_id).decode().rstrip("=")
            results.found[name] = SourceTopic(name, topic_id, len(topic.partitions))
            for one in topic.partitions:
                if leader := self.brokers.addresses.get(one.leader_id):
                    old = before.get(key := (name, one.partition_index))
                    self._routes[key] = _Route(topic.topic_id, leader, one.leader_epoch, old.last_fetch if old else 0)
        return results

    def get_epoch(self, partition: TopicPartition) -> Hashable:
        """Return a value that changes whenever the partition's log may have been truncated."""
        route = self._routes.get(partition)
        return route and (route.topic_id, route.leader_epoch, self.brokers.failure_counts[route.leader])

    def fetch_configs(self, names: Iterable[str], keys: Sequence[str]) -> Results[str, dict[str, str]]:
        """Return the effective values of topic settings, including those that come from the broker's."""
        results = Results[str, dict[str, str]]()
        resources = [DescribeConfigsResource(kafka.TOPIC_RESOURCE, name, [*keys, "lateness.ms"]) for name in names]
        for topic in self.brokers.call_any(DESCRIBE_CONFIGS, DescribeConfigsRequest(resources)).results:
            values = {one.name: one.value for one in topic.configs if one.value is not None}
            if "lateness.ms" in values:
                raise SourceError(
                    "The source is a Timesplit cluster, whose ticks and erasures a mirror would not copy. Restore a"
                    " backup of it instead."
                )
            if self._accept(results, topic.resource_name, topic.error_code):
                results.found[topic.resource_name] = values
        return results

    def list_offsets(
        self, partitions: Iterable[TopicPartition], which: Literal["start", "end", "stable"]
    ) -> Results[TopicPartition, int]:
        """Unlike a fetch, this never returns the outdated high watermark of a new leader (KIP-207)."""
        results, timestamp = Results[TopicPartition, int](), kafka.EARLIEST if which == "start" else kafka.LATEST
        led = self._group_by_leader(partitions, results)
        epochs = {leader: {key: self._routes[key].leader_epoch for key in keys} for leader, keys in led.items()}
        requests = {one: kafka.make_list_offsets(epochs[one], timestamp, int(which == "stable")) for one in led}
        for leader, response in self.brokers.call_each(LIST_OFFSETS, requests).items():
            if isinstance(response, str):
                self._delay(results, led[leader], response)
                continue
            for name, one in ((topic.name, one) for topic in response.topics for one in topic.partitions):
                if self._accept(results, name, one.error_code or (one.offset < 0 and ErrorCode.OFFSET_NOT_AVAILABLE)):
                    results.found[name, one.partition_index] = one.offset
        return results

    def fetch(
        self, positions: Mapping[TopicPartition, int], max_bytes: int = 8 << 20, batches_max: int = 1 << 13
    ) -> Results[TopicPartition, Fetched]:
        """Fetch about `max_bytes` in all and at most `batches_max` batches per partition, without waiting for more."""
        results, api = Results[TopicPartition, Fetched](), self.brokers.fetch_api
        led = self._group_by_leader(positions, results)
        self._fetch_count += 1
        for keys in led.values():
            # A broker fills its response in the order of the request, so the partitions take turns (KIP-74).
            keys.sort(key=lambda key: self._routes[key].last_fetch)
        requests = {leader: self._make_fetch(keys, positions, max_bytes // len(led)) for leader, keys in led.items()}
        for leader, response in self.brokers.call_each(api, requests).items():
            if isinstance(response, str):
                self._delay(results, led[leader], response)
                continue
            parts = {
                (one.topic or one.topic_id, part.partition_index): part
                for one in response.responses
                for part in one.partitions
            }
            is_first = True
            for key in led[leader]:
                part = parts.get((key[0] if api is FETCH else self._routes[key].topic_id, key[1]))
                part = part or PartitionData(error_code=response.error_code or ErrorCode.THROTTLING_QUOTA_EXCEEDED)
                if part.records or part.error_code:
                    is_first, self._routes[key].last_fetch = False, self._fetch_count
                if self._accept(results, key[0], part.error_code):
                    is_gap = is_first and self._is_compacted_away(key[0], positions[key], part)
                    _add_fetched(
                        results,
                        key,
                        range(positions[key], part.last_stable_offset if is_gap else positions[key]),
                        part,
                        batches_max,
                    )
        if api is FETCH and results.found:
            # Kafka 3.0 fetches by name, so the ids are compared afterwards.
            ids = {one.topic_id for one in self.fetch_metadata({name for name, _ in results.found}).topics}
            for key in [key for key in results.found if self._routes[key].topic_id not in ids]:
                del results.found[key]
                self._accept(results, key[0], ErrorCode.UNKNOWN_TOPIC_ID)
        return results

    def _make_fetch(self, keys: list[TopicPartition], offsets: Mapping[TopicPartition, int], size: int) -> FetchRequest:
        share, topics = max(size // len(keys), PARTITION_BYTES_MIN), list[FetchTopic]()
        for (name, topic_id), run in groupby(keys, lambda key: (key[0], self._routes[key].topic_id)):
            parts = [FetchPartition(key[1], self._routes[key].leader_epoch, offsets[key], -1, -1, share) for key in run]
            topics.append(FetchTopic(name, topic_id, parts))
        return FetchRequest(max_wait_ms=FETCH_WAIT_MS, max_bytes=max(size, 1), isolation_level=1, topics=topics)

    def _is_compacted_away(self, name: str, offset: int, part: PartitionData) -> bool:
        """Return whether an empty response that had room for a batch proves that the log ends with a gap.

        The cleaner of Kafka 3 can remove a log's last batch. A slow read from tiered storage is empty too, but
        compacted topics are never tiered.
        """
        if offset >= part.last_stable_offset or part.preferred_read_replica >= 0:
            return False
        return "compact" in self.fetch_configs([name], ["cleanup.policy"]).found.get(name, {}).get("cleanup.policy", "")

    def _group_by_leader(
        self, keys: Iterable[TopicPartition], results: Results[K, V]
    ) -> dict[Address, list[TopicPartition]]:
        led: dict[Address, list[TopicPartition]] = {}
        for key in keys:
            if route := self._routes.get(key):
                led.setdefault(route.leader, []).append(key)
            else:
                self._delay(results, [key], f"Partition {key[1]} has no leader at the source.")
        return led

    def _delay(self, results: Results[K, V], keys: Iterable[TopicPartition], reason: str) -> None:
        if not results.delays:
            self.brokers.rotate()
        results.delays.update((name, reason) for name, _ in keys)

    def _accept(self, results: Results[K, V], name: str, code: int) -> bool:
        """Return whether a code means success, and record it otherwise."""
        if not code:
            return True
        error = ErrorCode(code)
        reason = f"The source responds with {error.name} ({error.description})."
        if error is ErrorCode.TOPIC_AUTHORIZATION_FAILED:
            results.problems[name] = "The source denies access. Add ACLs there for Read and DescribeConfigs on it."
        elif error.is_retriable or error in _TEMPORARY_CODES:
            self._delay(results, [(name, 0)], reason)
        else:
            results.problems[name] = f"{reason} See the broker's log."
        return False


def _add_fetched(
    results: Results[TopicPartition, Fetched], key: TopicPartition, gap: range, part: PartitionData, batches_max: int
) -> None:
    try:
        batches, hidden = kafka.split_fetched(part, batches_max)
        offsets = range(gap.start, batches[-1].header.last_offset + 1) if batches else gap
        kept = [one for one in batches if one.header.record_count and one.header.base_offset not in hidden]
        kept[:1] = trim_batch(kept[0], offsets.start, offsets.stop) if kept else ()
    except BatchError as error:
        fault = (
            "has the record format of Kafka before 0.11" if isinstance(error, UnsupportedMagicError) else "is corrupt"
        )
        remedy = USE_MIRROR_MAKER if isinstance(error, UnsupportedMagicError) else "Make another replica the leader."
        results.problems[key[0]] = f"Partition {key[1]} of the source {fault} at or after offset {gap.start}. {remedy}"
        return
    content = memoryview(b"".join([one.content for one in kept]))
    max_ms = max([one.header.max_timestamp_ms for one in kept], default=TIMESTAMP_MS_MIN)
    results.found[key] = Fetched(offsets, content, len(kept), max_ms, part.log_start_offset, part.last_stable_offset)
