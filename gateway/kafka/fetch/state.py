"""What a connection remembers between Fetch requests, so that a request costs only as much as has changed.

A partition is *quiet* if its consumer is at its end and it has not changed since it was read. Its response is then
known, and has no records. All other partitions are *due*: the next request reads them. The state never holds records,
and a change of the ACLs or of the principal ends every authorization in it.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from operator import attrgetter
from typing import Final

from sharding.api.partitions import PartitionReader, ShortPaths

from ...wire.messages.fetch import ForgottenTopic
from ...wire.primitives import Buffer
from ...wire.sliced_fetch import FetchCodec

PARTITION_BYTES: Final = 900
TOPIC_BYTES: Final = 500
SHARE_DIVISOR: Final = 2
IDLE_MS_MAX: Final = 120_000
"""An unused state is dropped after this time (Kafka's min.incremental.fetch.session.eviction.ms)."""
SESSION_NUMBER_MAX: Final = 2**31 - 1
NO_GAP: Final = range(0)


def next_session_number(number: int) -> int:
    """Return the session id or epoch that follows `number`. Both wrap around to 1."""
    return number % SESSION_NUMBER_MAX + 1


class FetchCache:
    """The memory budget and the session ids that the fetch states of all connections share."""

    def __init__(self, budget_bytes: int) -> None:
        self.used_bytes = 0
        self._budget_bytes = budget_bytes
        self._session_id = 0

    def resize(self, old_bytes: int, new_bytes: int) -> int:
        """Replace a reservation, and return the new one. That is 0 if it would take over half of the free budget.

        Small states thus displace large ones, and no client can take the whole budget.
        """
        self.used_bytes -= old_bytes
        if new_bytes * SHARE_DIVISOR > self._budget_bytes - self.used_bytes:
            return 0
        self.used_bytes += new_bytes
        return new_bytes

    def make_session_id(self) -> int:
        self._session_id = next_session_number(self._session_id)
        return self._session_id


class CachedTopic:
    """A fetched topic. `specs` is its part of the last full request, and `encoded` its response if all is quiet."""

    __slots__ = ("encoded", "key", "name", "partitions", "position", "specs", "topic_id")

    def __init__(self, key: bytes, name: str, topic_id: bytes) -> None:
        self.key, self.name, self.topic_id = key, name, topic_id
        self.partitions: dict[int, CachedPartition] = {}
        self.specs: bytes | None = None
        self.encoded = b""
        self.position = 0

    @property
    def size_bytes(self) -> int:
        return TOPIC_BYTES + 8 * len(self.key) + len(self.specs or b"") + PARTITION_BYTES * len(self.partitions)


class CachedPartition:
    """A fetched partition, which is quiet while `offset` equals `quiet_offset`.

    `reported` is its last response without the records. It is empty if the client has not learned its offsets.
    `short` is the authorized and watched partition. It is valid while the node's table of topics is `resolved`.
    `hidden_gap` is the range that its last hidden marker covered (see `gaps`).
    """

    __slots__ = (
        "_state", "_unwatch", "_watched", "bytes_max", "epoch", "hidden_gap", "index", "offset", "position",
        "quiet_offset", "reported", "resolved", "short", "topic",
    )  # fmt: skip

    def __init__(self, state: "FetchState", topic: CachedTopic, index: int) -> None:
        self._state = state
        self.topic, self.index = topic, index
        self.epoch = self.offset = self.bytes_max = self.position = -1
        self.quiet_offset: int | None = None
        self.reported = b""
        self.hidden_gap = NO_GAP
        self.short: ShortPaths | None = None
        self.resolved: object = None
        self._watched: PartitionReader | None = None
        self._unwatch: Callable[[], None] | None = None
        state.due[self] = None

    def mark_due(self) -> None:
        self.quiet_offset = None
        state = self._state
        state.due[self] = None
        if state.on_due is not None:
            state.on_due()

    def watch(self, partition: PartitionReader) -> None:
        if partition is not self._watched:
            self.unwatch()
            self._unwatch, self._watched = partition.watch(self.mark_due), partition

    def unwatch(self) -> None:
        if self._unwatch is not None:
            self._unwatch()
            self._unwatch = self._watched = self.short = None


class FetchState:
    """The partitions that one connection fetches, and its fetch session if `session_id` is not 0.

    One request uses it at a time, from `acquire` to `release`. `due` is in the order in which a session serves its
    partitions. Without a `cache`, nothing outlives the request.
    """

    def __init__(self, cache: FetchCache | None) -> None:
        self.topics: dict[bytes, CachedTopic] = {}
        self.due: dict[CachedPartition, None] = {}
        self.partition_count = 0
        self.codec: FetchCodec | None = None
        self.session_id = self.session_epoch = 0
        self.on_due: Callable[[], None] | None = None
        self.finish_request: Callable[[], None] | None = None
        """Ends the request that is using the state, or is None."""
        self.rechecked_s = 0.0
        """When the replicas for a consumer with a rack were last chosen for all partitions."""
        self._cache = cache
        self._conditions: object = None
        self._size_bytes = self._reserved_bytes = self._used_ms = 0

    # Requests

    def replace(self, codec: FetchCodec, requested: Mapping[bytes, bytes]) -> None:
        """Apply a full request. As in Kafka, the last entry of a repeated partition wins. Raises MalformedError."""
        if codec is not self.codec:
            self.clear()
            self.codec = codec
        known, topics = self.topics, dict[bytes, CachedTopic]()
        for key, specs in requested.items():
            topic = known.get(key) or self._add_topic(codec, key)
            if topic.specs != specs and not self._try_advance(codec, topic, specs):
                self._update_topic(codec, topic, specs, is_full=True)
            topic.position = len(topics)
            topics[key] = topic
        if len(known) > len(topics):
            for topic in [one for key, one in known.items() if key not in topics]:
                self._remove(topic, [*topic.partitions])
        self.topics = topics

    def update(self, codec: FetchCodec, requested: Mapping[bytes, bytes], forgotten: Sequence[ForgottenTopic]) -> None:
        """Apply an incremental request. Raises MalformedError."""
        for key, specs in requested.items():
            if not specs:
                continue
            topic = self.topics.get(key) or self._add_topic(codec, key)
            for index, epoch, offset, bytes_max in codec.decode_partitions(specs):
                if (one := topic.partitions.get(index)) is None or one.epoch != epoch or topic.specs is not None:
                    self._update_topic(codec, topic, specs, is_full=False)
                    break
                one.offset, one.bytes_max = offset, bytes_max
                if offset != one.quiet_offset:
                    self.due[one] = None
        for one in forgotten:
            if (topic := self.topics.get(codec.encode_key(one.topic, one.topic_id))) is not None:
                self._remove(topic, one.partitions)

    def _try_advance(self, codec: FetchCodec, topic: CachedTopic, specs: bytes) -> bool:
        """Apply a topic of a full request if it lists the same partitions and epochs as the last one."""
        if topic.specs is None or len(specs) != len(topic.specs):
            return False
        known = iter(topic.partitions.values())
        for index, epoch, offset, bytes_max in codec.decode_partitions(specs):
            if (one := next(known, None)) is None or one.index != index or one.epoch != epoch:
                return False
            one.offset, one.bytes_max = offset, bytes_max
            if offset != one.quiet_offset:
                self.due[one] = None
        topic.specs = specs
        return True

    def _add_topic(self, codec: FetchCodec, key: bytes) -> CachedTopic:
        topic = self.topics[key] = CachedTopic(key, *codec.decode_key(key))
        self._size_bytes += topic.size_bytes
        return topic

    def _update_topic(self, codec: FetchCodec, topic: CachedTopic, specs: bytes, *, is_full: bool) -> None:
        known, listed = topic.partitions, dict[int, CachedPartition]()
        count, specs_bytes = len(known), len(topic.specs or b"")
        for index, epoch, offset, bytes_max in codec.decode_partitions(specs):
            if (one := known.get(index)) is None:
                one = known[index] = CachedPartition(self, topic, index)
            if epoch != one.epoch:
                one.epoch, one.quiet_offset = epoch, None
            one.offset, one.bytes_max = offset, bytes_max
            if offset != one.quiet_offset:
                self.due[one] = None
            if index not in listed:
                one.position = len(listed)
                listed[index] = one
        if is_full:
            if len(known) > len(listed):
                self._discard(one for index, one in known.items() if index not in listed)
            topic.partitions = listed
        topic.specs, topic.encoded = specs if is_full else None, b""
        added = len(topic.partitions) - count
        self.partition_count += added
        self._size_bytes += added * PARTITION_BYTES + len(topic.specs or b"") - specs_bytes

    def _remove(self, topic: CachedTopic, indexes: Iterable[int]) -> None:
        """Remove partitions, and their topic if it has no others."""
        self._size_bytes -= topic.size_bytes
        removed = [topic.partitions.pop(index) for index in indexes if index in topic.partitions]
        self._discard(removed)
        self.partition_count -= len(removed)
        topic.specs, topic.encoded = None, b""
        if topic.partitions:
            self._size_bytes += topic.size_bytes
        else:
            del self.topics[topic.key]

    def _discard(self, partitions: Iterable[CachedPartition]) -> None:
        for one in partitions:
            one.unwatch()
            self.due.pop(one, None)

    def set_conditions(self, conditions: object) -> None:
        """Make all partitions due if the conditions on which their responses depend, such as ACLs, have changed."""
        if conditions != self._conditions:
            self._conditions = conditions
            for topic in self.topics.values():
                for one in topic.partitions.values():
                    one.short = None
                    one.mark_due()

    def take_due(self, *, in_request_order: bool) -> list[CachedPartition]:
        due = [one for one in self.due if one.offset != one.quiet_offset]
        self.due = {}
        if in_request_order:
            due.sort(key=attrgetter("topic.position", "position"))
        return due

    # Responses

    def encode_topics(
        self, codec: FetchCodec, news: Mapping[CachedPartition, Sequence[Buffer]], *, is_full: bool
    ) -> tuple[int, list[Buffer]]:
        """Return the count and the parts of a response's topics. A full response adds the partitions without news."""
        changed = defaultdict[CachedTopic, list[Sequence[Buffer]]](list)
        for one, encoded in news.items():
            changed[one.topic].append(encoded)
        parts: list[Buffer] = []
        for topic in self.topics.values() if is_full else changed:
            if listed := changed.get(topic):
                if is_full:
                    listed = [news.get(one) or (one.reported,) for one in topic.partitions.values()]
                parts += topic.key, codec.encode_length(len(listed))
                for encoded in listed:
                    parts += encoded
                parts.append(codec.no_tags)
                topic.encoded = b""
                continue
            if not topic.encoded:
                quiet = [one.reported for one in topic.partitions.values()]
                topic.encoded = b"".join([topic.key, codec.encode_length(len(quiet)), *quiet, codec.no_tags])
            parts.append(topic.encoded)
        return len(self.topics if is_full else changed), parts

    def take_back(self, partitions: Iterable[CachedPartition]) -> None:
        """Record that the news of these partitions were not sent, so that the next response starts with them."""
        if self.topics:
            unsent = dict.fromkeys(partitions)
            for one in unsent:
                one.reported, one.quiet_offset = b"", None
            self.due = unsent | self.due

    # Lifetime

    def acquire(self, finish_request: Callable[[], None]) -> None:
        assert self.finish_request is None, "Two requests use one fetch state."
        self.finish_request = finish_request

    def release(self, now_ms: int) -> None:
        """End a request, and keep the state if it has partitions and the memory budget allows it."""
        self.finish_request = self.on_due = None
        self._used_ms = now_ms
        if self._cache is not None:
            self._reserved_bytes = self._cache.resize(self._reserved_bytes, self._size_bytes)
        if not (self._reserved_bytes and self.partition_count):
            self.clear()

    def expire(self, now_ms: int) -> None:
        if self.topics and self.finish_request is None and now_ms - self._used_ms >= IDLE_MS_MAX:
            self.clear()

    def close(self) -> None:
        """Drop the state for good: now, or at the end of the request that is using it."""
        self._unreserve()
        self._cache = None
        if self.finish_request is None:
            self.clear()

    def clear(self) -> None:
        """Forget all partitions and end the session."""
        for topic in [*self.topics.values()]:
            self._remove(topic, [*topic.partitions])
        self.topics, self.due, self.session_id = {}, {}, 0
        self._unreserve()

    def _unreserve(self) -> None:
        if self._cache is not None:
            self._reserved_bytes = self._cache.resize(self._reserved_bytes, 0)
