"""Finds or creates the topic that stores an InfluxDB database or bucket.

Agents create databases automatically, and Telegraf can take their names from a tag. `CREATE DATABASE` therefore
follows the same rules as a write to a missing topic: the `Create` ACL, `auto_create_topics` and a limit on the number.
"""

import math
from typing import Final

import anyio

from sharding.access.interfaces import Operation, Requester
from sharding.api.node import NodeApi
from sharding.api.topics import RESERVED_PREFIXES, NewTopic, Topic
from sharding.errors import TopicExistsError
from sharding.topics.configs import AUTO_TIME_FORMAT, get_config, reads_lines
from sharding.topics.materialized_rules import check_not_derived
from store.inspection.fix_commands import topics_command

from ...audit import AuditLog, AuditOutcome
from ..authorization import check_topic_or_cluster
from ..problems import HttpError
from .points import TIME_PATH

NEW_TOPIC_CONFIGS: Final = {
    "value.format": "line",
    # Kafka producers of the topic then get the same event time as HTTP writes.
    "event.time.path": TIME_PATH,
    "event.time.format": "ns",
    "view.enabled": "true",
    # Telegraf sends its points up to 10 s after it has collected them, so this allows for two failed attempts.
    "lateness.ms": "30000",
    # Telegraf's influxdb_v2 output waits up to 60 s between attempts.
    "recovery.ms": "90000",
}
NEW_TOPIC_PARTITIONS: Final = 1
"""With one partition, a request that fits into one batch is stored completely or not at all."""
CREATION_DEADLINE_S: Final = 30.0
LINE_FORMAT_OPTIONS: Final = ("--config", "value.format=line")


class TopicNotCreatedError(Exception):
    """A topic is missing, and the node's settings forbid creating it automatically."""

    def __init__(self, name: str, reason: str) -> None:
        command = topics_command("create", name, LINE_FORMAT_OPTIONS)
        super().__init__(f"Topic {name!r} is not created automatically, because {reason}. Create it with: {command}")


class Databases:
    """Resolves names to topics. It creates none while the cluster has `topics_max` topics with line protocol."""

    def __init__(self, node: NodeApi, audit: AuditLog, topics_max: int) -> None:
        self._node = node
        self._audit = audit
        self._topics_max = topics_max
        self._creation_lock = anyio.Lock()

    async def ensure_topic(self, name: str, requester: Requester) -> Topic:
        """Return the topic with this name, and first create it if it is missing.

        Raises: TopicNotCreatedError, HttpError 400 (it has another format) or 503, ForbiddenError, ShardingError.
        """
        return self._check_format(await self._node.topic_admin.find_topic(name) or await self._create(name, requester))

    def _check_format(self, topic: Topic) -> Topic:
        name = topic.name
        if topic.is_internal:
            raise HttpError(400, f"{name!r} is a view or an internal topic, which is read-only. Choose another name.")
        check_not_derived(topic, "write to")
        if not reads_lines(topic.configs):
            command = topics_command("alter", name, LINE_FORMAT_OPTIONS)
            raise HttpError(400, f"Topic {name!r} does not store line protocol. Choose another name, or run: {command}")
        time_format = get_config(topic.configs, "event.time.format")
        if get_config(topic.configs, "event.time.path") == TIME_PATH and time_format not in {AUTO_TIME_FORMAT, "ns"}:
            command = topics_command("alter", name, ["--config", "event.time.format=ns"])
            raise HttpError(
                400,
                f"Topic {name!r} reads the time of a point as {time_format}, but this endpoint stores it in"
                f" nanoseconds. Choose another name, or run: {command}",
            )
        return topic

    async def check_topic(self, name: str, requester: Requester) -> None:
        """Raise the errors of `ensure_topic` without creating anything."""
        if (topic := await self._node.topic_admin.find_topic(name)) is not None:
            self._check_format(topic)
        else:
            self._check_creation(name, requester)
            self._check_limit(name)

    def _check_creation(self, name: str, requester: Requester) -> None:
        if not self._node.topic_admin.auto_creates_topics:
            raise TopicNotCreatedError(name, "auto_create_topics is off")
        if name.startswith(RESERVED_PREFIXES):
            raise HttpError(
                400, f"Names that start with {' or '.join(RESERVED_PREFIXES)} are reserved. Choose another name."
            )
        check_topic_or_cluster(self._node.access, requester, Operation.CREATE, name)

    async def _create(self, name: str, requester: Requester) -> Topic:
        self._check_creation(name, requester)
        with anyio.move_on_after(CREATION_DEADLINE_S) as waiting:
            # Without the lock, concurrent requests would all pass the check of the limit.
            async with self._creation_lock:
                # A cancelled creation would continue without the lock, uncounted. It has deadlines of its own.
                waiting.deadline = math.inf
                return await self._node.topic_admin.find_topic(name) or await self._create_within_limit(name, requester)
        raise HttpError(503, f"Topic {name!r} was not created within {CREATION_DEADLINE_S:g} s. Retry later.")

    def _check_limit(self, name: str) -> None:
        if (count := sum(reads_lines(one.configs) for one in self._node.topics.all())) >= self._topics_max:
            raise TopicNotCreatedError(
                name, f"the cluster has {count} topics with line protocol and influx_topics_max is {self._topics_max}"
            )

    async def _create_within_limit(self, name: str, requester: Requester) -> Topic:
        self._check_limit(name)
        # `is_from_kafka` selects the retention that other auto-created topics have.
        request = NewTopic(
            name=name, partitions=NEW_TOPIC_PARTITIONS, configs=NEW_TOPIC_CONFIGS, is_from_kafka=True, is_automatic=True
        )
        principal, action = str(requester.principal), f"create topic {name!r}"
        try:
            topic = await self._node.topic_admin.create_topic(request)
        except TopicExistsError:
            return self._node.topics.get(name)
        except BaseException as error:
            # After a timeout, a cancellation or a leader change, the topic may exist nevertheless.
            self._audit.record(principal, requester.host, action, AuditOutcome.FAILED, str(error))
            raise
        self._audit.record(principal, requester.host, action, AuditOutcome.DONE)
        return topic
