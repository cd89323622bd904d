"""Widens a guessed `long` once a sealed run has a fraction in it, even if no query reads that run.

Iceberg tables, exports and standbys cannot widen an attribute themselves. The manifests count the fractions, so a topic
without any costs no read.
"""

import asyncio
from contextlib import suppress
from typing import Final
from uuid import UUID

from raft.errors import RaftError
from raft.tasks import TaskSet, start_service
from sharding.api.node import NodeApi
from sharding.api.topics import Topic
from sharding.errors import ShardingError
from sharding.services.stream_access import open_stream
from sharding.topics.configs import is_restoring
from store.decoding.faults import Fault
from store.errors import StoreError
from store.model.events import ALL_TIME
from store.model.fields import AttributeType

from .widening import list_guessed_columns, widen_attribute

PAUSE_S: Final = 1.0
"""The least time between two passes over the topics."""


class SealedWidener:
    """Runs between `start` and `close`, and has no timer while the catalog is unchanged."""

    def __init__(self, node: NodeApi) -> None:
        self._node = node
        self._tasks = TaskSet()
        self._handled_counts: dict[UUID, int] = {}
        """The fractions of each topic at its last attempt, so that only further ones cause another."""

    def start(self) -> None:
        self._tasks.add(start_service("widen guessed attributes", self._follow_catalog))

    async def close(self) -> None:
        await self._tasks.close()

    async def _follow_catalog(self) -> None:
        changed = asyncio.Event()
        unobserve = self._node.materialized.observe(changed.set)
        try:
            while True:
                changed.clear()
                await self._check_topics()
                await asyncio.sleep(PAUSE_S)
                await changed.wait()
        finally:
            unobserve()

    async def _check_topics(self) -> None:
        handled_counts: dict[UUID, int] = {}
        for topic in self._node.topics.all():
            columns = list_guessed_columns(topic, AttributeType.LONG)
            if not columns or topic.is_standby or is_restoring(topic.configs):
                continue
            keys = [Fault.NARROW + column for column in columns]
            # After an error, the next change of the catalog repeats the attempt.
            with suppress(ShardingError, StoreError, RaftError, OSError):
                count = self._node.materialized.count_sealed_faults(topic.topic_id.bytes, keys)
                if count and count != self._handled_counts.get(topic.topic_id):
                    await self._widen(topic)
                handled_counts[topic.topic_id] = count
        self._handled_counts = handled_counts

    async def _widen(self, topic: Topic) -> None:
        stream = await open_stream(self._node, topic.name)
        snapshot = await stream.take_snapshot(ALL_TIME)
        try:
            warnings = await snapshot.find_warnings(list_guessed_columns(topic, AttributeType.LONG))
        finally:
            snapshot.release()
        for warning in warnings:
            await widen_attribute(self._node, warning)
