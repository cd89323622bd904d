"""Seals that let retention free a disk that is short of space.

Retention keeps the records of a stream's open split, and its newest sealed split. Both usually wait for the next cut by
age or size, which a disk that rejects writes cannot afford. Small splits are left alone, so that cuts stay rare.
`quiet_streams` makes such seals whatever the disk's state, for the topics that have asked for it.
"""

import logging
from collections.abc import Callable
from dataclasses import dataclass

from ..errors import ShardingError
from ..streams.local_topics import StreamTopic
from ..streams.runs.tiered_space import SHORT_DISK_SPLIT_BYTES
from ..streams.spread.progress import TopicProgress
from ..streams.time_services import TimeServices


@dataclass(frozen=True, slots=True)
class SpaceSeals:
    """`is_short` tells whether this node's disk is short of space, or another node's is full."""

    time: TimeServices
    is_short: Callable[[], bool]
    logger: logging.Logger

    async def end_expired_split(self, topic_id: bytes) -> None:
        """End an open split that has expired records, so that they can be deleted. Raises: ShardingError."""
        if not self.is_short() or not self.time.is_started or (topic := self.time.topics.find(topic_id)) is None:
            return
        if (size_bytes := await self._measure_open_split(topic)) is not None and size_bytes >= SHORT_DISK_SPLIT_BYTES:
            await self.time.notifier.end_split(topic, is_urgent=True)

    async def replace_expired_newest(self) -> None:
        """Seal a successor, even an empty one, for each expired split that is kept only because it is the newest."""
        topics, sealer = self.time.topics, self.time.sealer
        for topic in topics.list_led() if self.is_short() else ():
            try:
                newest = topics.get_history(topic).last_published
                if (
                    newest is not None
                    and newest.size_bytes >= SHORT_DISK_SPLIT_BYTES
                    and self.time.expiry.is_newest_expired(topic)
                    and await self._measure_open_split(topic) is not None
                    and topics.target_split_number(topic) == newest.number + 1
                ):
                    await sealer.end_split(topic.topic_id, newest.last_tick.watermark_ms, allow_empty=True)
            except ShardingError as error:
                self.logger.info("Cannot seal topic %s to free disk space: %s", topic.name, error)

    async def _measure_open_split(self, topic: StreamTopic) -> int | None:
        """Return the size of the open split, or None if it cannot be sealed now. Raises: ShardingError."""
        progress = await self.read_sealable(topic)
        return None if progress is None else sum(one.size_bytes for one in progress.get_open())

    async def read_sealable(self, topic: StreamTopic) -> TopicProgress | None:
        """Return a topic's progress, or None if its open split cannot be sealed now. Raises: ShardingError."""
        if not topic.makes_runs or topic.is_restoring or not self.time.sealer.space.may_seal(topic):
            return None
        progress = await self.time.progress.read(topic)
        # Without a leader, the cut would wait for its timeout, and delay the other topics.
        return progress if progress.leaderless is None else None
