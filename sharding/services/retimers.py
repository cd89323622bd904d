"""The retimers of this node's topics with `event.time.path`, and their access to the schema registry."""

import asyncio
from collections.abc import Callable, Collection, Mapping
from typing import Final
from uuid import UUID

from store.decoding.schema_cache import SchemaCache, SchemaId

from ..api.topics import Topic, TopicsApi
from ..shards.event_time_rules import EventTimeRule
from ..shards.retimer import Retimer
from ..streams.schema_lookup import SchemaLookup
from ..topics.configs import skipped_schemas

POLL_S: Final = 0.02


class Retimers:
    """Keeps one retimer per topic."""

    def __init__(self, topics: TopicsApi, lookup: SchemaLookup, now_ms: Callable[[], int]) -> None:
        self._topics = topics
        self._now_ms = now_ms
        self._schemas = RegistrySchemas(lookup)
        self._by_topic: dict[UUID, tuple[Mapping[str, str], Retimer]] = {}

    def get(self, topic: Topic) -> Retimer | None:
        """Return the retimer for a topic's current settings, or None if it keeps its producers' timestamps."""
        configs, previous = self._by_topic.get(topic.topic_id, (None, None))
        if configs == topic.configs:
            return previous
        if (rule := EventTimeRule.from_configs(topic.configs)) is None:
            self._by_topic.pop(topic.topic_id, None)
            return None
        retimer = Retimer(rule, self._schemas, self._now_ms, skipped_schemas(topic.configs))
        if previous is None:
            self._forget_deleted()
        else:
            retimer.inherit(previous)
        self._by_topic[topic.topic_id] = topic.configs, retimer
        return retimer

    def count_unusable(self) -> dict[str, int]:
        """Return, by topic name, how many records without a usable time this node has admitted as leader."""
        return {
            topic.name: self._by_topic[topic.topic_id][1].unusable_count if topic.topic_id in self._by_topic else 0
            for topic in self._topics.all()
            if topic.configs.get("event.time.path") and not topic.is_view
        }

    def _forget_deleted(self) -> None:
        existing = {topic.topic_id for topic in self._topics.all()}
        self._by_topic = {topic_id: one for topic_id, one in self._by_topic.items() if topic_id in existing}


class RegistrySchemas:
    """Implements `shards.retimer.WriterSchemas`."""

    def __init__(self, lookup: SchemaLookup) -> None:
        self._lookup = lookup

    @property
    def registered(self) -> SchemaCache:
        return self._lookup.registered

    def may_arrive(self, schema_id: SchemaId) -> bool:
        lookup = self._lookup
        if schema_id in lookup.registered.kinds:
            # It arrived after the batch was read, unless it is a schema that no reader supports.
            return lookup.registered.can_read(schema_id)
        return lookup.may_have(schema_id) and not lookup.is_denied(schema_id)

    async def wait_for(self, ids: Collection[SchemaId], deadline_s: float) -> bool:
        lookup, loop = self._lookup, asyncio.get_running_loop()
        for schema_id in ids:
            lookup.retry_soon(schema_id)
        while waiting := [one for one in ids if one not in lookup.registered.kinds and not lookup.is_denied(one)]:
            # A fetch that is backing off has just failed. Waiting for it would stall the producer's other topics.
            if loop.time() >= deadline_s or not all(map(lookup.is_expected, waiting)):
                return False
            await asyncio.sleep(POLL_S)
        return True

    def explain_missing(self, schema_id: SchemaId) -> str:
        return self._lookup.explain_missing(schema_id)
