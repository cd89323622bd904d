"""Catalog log commands for the sources of a topic."""

from typing import TYPE_CHECKING, ClassVar, Final

import msgspec

from store.model.ticks import LatePolicy

from ..api.sources import SOURCES_MAX
from ..errors import PolicyViolationError, ShardingError, UnknownSourceError, UnknownTopicError
from ..shards.commands.command import CommandPosition, StructCommand
from ..topics.configs import late_policy
from .catalog import Catalog
from .sync_catalog import SourceRecord

if TYPE_CHECKING:
    from ..shards.shard_state import ShardState


class RegisterSource(StructCommand, frozen=True):
    """Register a source, or give `owner` to one that has none. The result is True or an error.

    With `is_explicit`, an administrator has asked: `owner` replaces the current one, and a retired source is
    reactivated.
    """

    TYPE: ClassVar[int] = 190

    topic_id: bytes
    name: str
    owner: str | None
    now_ms: int
    is_explicit: bool = False

    def execute(self, state: "ShardState", at: CommandPosition) -> bool | ShardingError:
        catalog = state.section(Catalog)
        if (topic := catalog.topics.get(self.topic_id)) is None:
            return UnknownTopicError("The topic was deleted.")
        if late_policy(topic.configs) is LatePolicy.REJECT:
            return make_late_policy_error(topic.name)
        sources = catalog.sync.get_sources(self.topic_id)
        if (record := sources.get(self.name)) is None:
            if len(sources) >= SOURCES_MAX:
                return _make_limit_error(topic.name)
            partition = catalog.sync.choose_partition(self.topic_id, topic.partition_count)
            record = SourceRecord(partition=partition, owner=self.owner, registered_ms=self.now_ms)
        elif self.is_explicit:
            registered_ms = self.now_ms if record.is_retired else record.registered_ms
            owner = self.owner or record.owner
            record = SourceRecord(partition=record.partition, owner=owner, registered_ms=registered_ms)
        elif record.owner is None and not record.is_retired:
            record = msgspec.structs.replace(record, owner=self.owner)
        catalog.change_sync(self.topic_id).sources.setdefault(self.topic_id, {})[self.name] = record
        return True


class RetireSource(StructCommand, frozen=True):
    """Retire a source. The result is True or an error."""

    TYPE: ClassVar[int] = 191

    topic_id: bytes
    name: str

    def execute(self, state: "ShardState", at: CommandPosition) -> bool | ShardingError:
        catalog = state.section(Catalog)
        if (record := catalog.sync.get_sources(self.topic_id).get(self.name)) is None:
            return UnknownSourceError(f"The topic has no source {self.name!r}. List them with `timesplit sources`.")
        retired = msgspec.structs.replace(record, is_retired=True)
        catalog.change_sync(self.topic_id).sources[self.topic_id][self.name] = retired
        return True


class RestoreSources(StructCommand, frozen=True):
    """Add sources from a backup, and keep existing ones. The result is True or an error."""

    TYPE: ClassVar[int] = 199

    topic_id: bytes
    records: dict[str, SourceRecord]

    def execute(self, state: "ShardState", at: CommandPosition) -> bool | ShardingError:
        catalog = state.section(Catalog)
        if (topic := catalog.topics.get(self.topic_id)) is None:
            return UnknownTopicError("The topic was deleted.")
        if late_policy(topic.configs) is LatePolicy.REJECT:
            return make_late_policy_error(topic.name)
        sources = catalog.sync.get_sources(self.topic_id)
        added = {name: record for name, record in self.records.items() if name not in sources}
        if len(sources) + len(added) > SOURCES_MAX:
            return _make_limit_error(topic.name)
        if added:
            catalog.change_sync(self.topic_id).sources.setdefault(self.topic_id, {}).update(added)
        return True


def _make_limit_error(topic_name: str) -> PolicyViolationError:
    return PolicyViolationError(
        f"Topic {topic_name!r} has {SOURCES_MAX} sources, which is the limit. Deliver to another topic."
    )


def make_late_policy_error(topic_name: str) -> PolicyViolationError:
    return PolicyViolationError(
        f"Topic {topic_name!r} cannot have both sources and late.policy=reject, because the first late record would"
        " block an edge. Use late.policy=side to keep late records out of final results."
    )


SOURCE_COMMANDS: Final = (RegisterSource, RetireSource, RestoreSources)
