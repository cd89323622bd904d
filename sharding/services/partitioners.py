"""Chooses the partitioner with which our own writers place a topic's keys. Implements `PartitionersApi`.

The topic setting `partitioner` decides, and otherwise a sample of the topic's keys (docs/decisions/0190). Only counts
leave the replica that takes the sample, so the choice reveals no key to a user who may not read the topic.
"""

import asyncio
from collections import Counter
from collections.abc import Callable
from typing import Final, NamedTuple
from weakref import WeakValueDictionary

from ..api.data_formats import PARTITIONER_MIN_FORMAT
from ..api.partitions import PartitionerChoice
from ..api.topics import Topic
from ..errors import NotLeaderError, OffsetNotAvailableError
from ..runtime.expiring_cache import ExpiringCache
from ..topics.configs import PARTITIONER
from ..topics.hash_counts import list_used_partitioners
from ..topics.partitioner import DEFAULT_PARTITIONER
from .partition_reads import PartitionReads

SAMPLED_PARTITIONS_MAX: Final = 16
SAMPLE_TIMEOUT_S: Final = 20.0
CACHED_TOPICS_MAX: Final = 10_000
CHOICE_LIFETIME_S: Final = 300.0
OPEN_CHOICE_LIFETIME_S: Final = 5.0
"""The lifetime of a choice from a sample without a telling key, which the next records can change."""
_DEFAULT_CHOICE: Final = PartitionerChoice(DEFAULT_PARTITIONER)

_TopicKey = tuple[bytes, int]


class _CachedChoice(NamedTuple):
    choice: PartitionerChoice
    expiry_s: float
    sample_number: int


class Partitioners:
    def __init__(self, reads: PartitionReads, may_use: Callable[[int], bool]) -> None:
        self._reads = reads
        self._may_use = may_use
        self._cache = ExpiringCache[_CachedChoice](CACHED_TOPICS_MAX, CHOICE_LIFETIME_S)
        self._locks = WeakValueDictionary[_TopicKey, asyncio.Lock]()
        self._sample_count = 0

    def find(self, topic: Topic) -> PartitionerChoice | None:
        if (fixed := self._find_fixed(topic)) is not None:
            return fixed
        return self._find_cached(topic, first_sample_number=0)

    async def choose(self, topic: Topic, *, is_fresh: bool = False) -> PartitionerChoice:
        # A sample that begins after this call is fresh, also if another caller takes it.
        first_sample_number = self._sample_count if is_fresh else 0
        choice = self._find_fixed(topic) or self._find_cached(topic, first_sample_number)
        if choice is not None:
            return choice
        lock = self._locks.setdefault(_make_key(topic), asyncio.Lock())
        try:
            async with asyncio.timeout(SAMPLE_TIMEOUT_S), lock:
                # Concurrent callers share a sample, so each waits for at most two.
                return self._find_cached(topic, first_sample_number) or await self._choose_by_sample(topic)
        except (NotLeaderError, OffsetNotAvailableError, TimeoutError) as error:
            cause = str(error) or "The read timed out."
            raise NotLeaderError(
                is_rejected=True,
                message=f"Cannot read the keys of topic {topic.name!r}, which show the partitioner of its producers."
                f" {cause} Retry, or give the topic the setting partitioner=murmur2 or partitioner=crc32.",
            ) from error

    def _find_fixed(self, topic: Topic) -> PartitionerChoice | None:
        """Return the choice if it does not depend on the topic's records."""
        # An older node places all keys with the default, and it may get the retry of an insert.
        if not self._may_use(PARTITIONER_MIN_FORMAT):
            return _DEFAULT_CHOICE
        if PARTITIONER in topic.configs:
            return PartitionerChoice(topic.configs[PARTITIONER])
        if topic.partition_count == 1 or topic.is_view:
            return _DEFAULT_CHOICE
        return None

    def _find_cached(self, topic: Topic, first_sample_number: int) -> PartitionerChoice | None:
        cached = self._cache.get(_make_key(topic))
        if cached is None or cached.sample_number < first_sample_number:
            return None
        return cached.choice if asyncio.get_running_loop().time() < cached.expiry_s else None

    async def _choose_by_sample(self, topic: Topic) -> PartitionerChoice:
        sample_number = self._sample_count
        self._sample_count += 1
        counts = await self._count_hashes(topic)
        used = list_used_partitioners(counts, topic.partition_count)
        if len(used) == 1:
            choice = PartitionerChoice(used[0])
        else:
            choice = PartitionerChoice(DEFAULT_PARTITIONER, is_ambiguous=len(used) > 1)
        lifetime_s = CHOICE_LIFETIME_S if counts else OPEN_CHOICE_LIFETIME_S
        expiry_s = asyncio.get_running_loop().time() + lifetime_s
        self._cache.put(_make_key(topic), _CachedChoice(choice, expiry_s, sample_number))
        return choice

    async def _count_hashes(self, topic: Topic) -> Counter[str]:
        """Sample the reachable partitions. Raise the error of an unreadable one only if the others show nothing."""
        indexes = await self._list_filled_partitions(topic)
        reads = (self._reads.count_hashes(topic, index) for index in indexes[:SAMPLED_PARTITIONS_MAX])
        counts = Counter[str]()
        errors: list[BaseException] = []
        for result in await asyncio.gather(*reads, return_exceptions=True):
            if isinstance(result, BaseException):
                errors.append(result)
            else:
                counts.update(result)
        if errors and not counts:
            raise errors[0]
        return counts

    async def _list_filled_partitions(self, topic: Topic) -> list[int]:
        partitions = [(topic, index) for index in range(topic.partition_count)]
        listed = await self._reads.list_offset_ranges(partitions)
        filled = [index for index, offsets in enumerate(listed) if offsets is not None and offsets[0] < offsets[1]]
        if filled:
            return filled
        # A listing may lag behind acknowledged writes, so only a read with a quorum proves that the topic is empty.
        confirmed = await self._reads.read_offset_ranges(partitions)
        return [index for index, (start, end) in enumerate(confirmed) if start < end]


def _make_key(topic: Topic) -> _TopicKey:
    return topic.topic_id.bytes, topic.partition_count
