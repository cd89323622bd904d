"""Catalog log commands that change a cluster's role, and a standby's topics and users.

Each result is an error or None, unless the command says otherwise. A command with a `writer` fails if that writer has
lost its right, so a client that outlives a promotion changes nothing.
"""

from typing import TYPE_CHECKING, ClassVar, Final

import msgspec
from msgspec.structs import replace

from ..access.state import AccessRules, AccessState
from ..api.mirrors import MirrorRecord
from ..api.standby_roles import UNBOUND, ClusterRole, CopyProgress, Promotion, Writer
from ..errors import ChangedMeanwhileError, InvalidConfigError, InvalidRequestError, ShardingError, UnknownTopicError
from ..shards.commands.command import CommandPosition, StructCommand
from ..topics.configs import is_restoring
from ..topics.names import INTERNAL_NAMES
from .catalog import Catalog, TopicRecord
from .sync_catalog import SourceRecord

if TYPE_CHECKING:
    from ..shards.shard_state import ShardState

# Only nodes of data format 11 take their producer ids from the catalog.
SKIPPED_PRODUCER_IDS: Final = 1 << 32
GENERATION_PRODUCER_IDS: Final = 1 << 40


def find_writer_error(catalog: Catalog, writer: Writer) -> ChangedMeanwhileError | None:
    if not catalog.role.is_standby:
        return ChangedMeanwhileError("This cluster is no longer a standby.")
    if catalog.role.writer != writer:
        return ChangedMeanwhileError("Another `timesplit standby` command has taken over.")
    return None


def check_writer(catalog: Catalog, writer: Writer) -> None:
    if (error := find_writer_error(catalog, writer)) is not None:
        raise error


def find_switch_obstacle(topic: TopicRecord) -> str:
    """Return why a primary with this topic cannot stop its writes, or an empty text."""
    if is_restoring(topic.configs):
        return f"Topic {topic.name!r} is being restored on the primary. Let that finish, or delete the topic."
    if topic.is_mirror and not topic.is_standby:
        return f"Topic {topic.name!r} mirrors Kafka. Promote it with `timesplit mirror promote` first."
    return ""


def get_copy(catalog: Catalog, writer: Writer, topic_id: bytes) -> TopicRecord:
    """Return a topic that the writer may change. Raises: ChangedMeanwhileError, UnknownTopicError."""
    check_writer(catalog, writer)
    record = catalog.topics.get(topic_id)
    if record is None or not record.is_standby:
        raise UnknownTopicError("The copy of the topic was deleted.")
    return record


class BecomeStandby(StructCommand, frozen=True):
    """Follow a primary under the next epoch, if the role still has `epoch`. A primary's topics become unbound copies.

    `topic_ids` must then list all topics, if it is given. The topics lose their sync destinations, unless the cluster
    `is_switching` and so may be reopened. The result is the new epoch or an error.
    """

    TYPE: ClassVar[int] = 242

    primary_id: str
    epoch: int
    generation: int
    now_ms: int
    is_switching: bool = False
    topic_ids: tuple[bytes, ...] | None = None

    def execute(self, state: "ShardState", at: CommandPosition) -> int | ShardingError:
        catalog = state.section(Catalog)
        role = catalog.role
        if role.epoch != self.epoch or (self.topic_ids is not None and {*self.topic_ids} != catalog.topics.keys()):
            return ChangedMeanwhileError("The cluster's role or its topics have just changed. Try again.")
        if not role.is_standby:
            obstacles = [*filter(None, map(find_switch_obstacle, catalog.topics.values()))]
            if self.is_switching and obstacles:
                return InvalidRequestError(obstacles[0])
            unbound = MirrorRecord(self.primary_id, UNBOUND, {}, self.now_ms, is_standby=True)
            for topic in [one for one in catalog.topics.values() if one.name not in INTERNAL_NAMES]:
                catalog.replace_topic(replace(topic, mirror=replace(unbound, was_synced=topic.awaits_destination)))
            catalog.caught_up_ms, catalog.backlog_ms, catalog.mirror_problems = {}, {}, {}
        if not self.is_switching:
            for topic_id in [*catalog.sync.destinations]:
                del catalog.change_sync(topic_id).destinations[topic_id]
                topic = catalog.topics[topic_id]
                if topic.mirror is not None:
                    catalog.replace_topic(replace(topic, mirror=replace(topic.mirror, was_synced=True)))
        changed = replace(role, standby_of=self.primary_id, epoch=role.epoch + 1, generation=self.generation)
        catalog.change_role(replace(changed, is_switching=self.is_switching, promotion=None))
        return changed.epoch


class FollowTopic(StructCommand, frozen=True):
    """Give a copy the settings, the defaults, the definition and the source that `topic` has."""

    TYPE: ClassVar[int] = 243

    writer: Writer
    topic: TopicRecord

    def execute(self, state: "ShardState", at: CommandPosition) -> ShardingError | None:
        catalog, wanted = state.section(Catalog), self.topic
        if (error := find_writer_error(catalog, self.writer)) is not None:
            return error
        if (copy := catalog.topics.get(wanted.topic_id)) is None:
            return None
        if copy.configs != wanted.configs:
            changes = [(name, wanted.configs.get(name)) for name in sorted({*copy.configs, *wanted.configs})]
            if (copy := catalog.set_configs(wanted.topic_id, changes)) is None:
                return InvalidConfigError("Its copy has sealed or uploaded files, which the new settings do not allow.")
        catalog.replace_topic(adopt_fields(copy, wanted))
        return None


def adopt_fields(copy: TopicRecord, source: TopicRecord) -> TopicRecord:
    """Return the copy with those fields of a record that do not describe its placement or its files."""
    return replace(
        copy,
        configs=source.configs,
        retention_ms=source.retention_ms,
        history_retention_ms=source.history_retention_ms,
        recovery_ms=source.recovery_ms,
        reads_header_ids=source.reads_header_ids,
        materialized=source.materialized,
        history_hold=source.history_hold,
        mirror=source.mirror,
        expires_newest_split=source.expires_newest_split,
    )


class FollowSources(StructCommand, frozen=True):
    """Replace the edges that deliver to a topic."""

    TYPE: ClassVar[int] = 248

    writer: Writer
    topic_id: bytes
    sources: dict[str, SourceRecord]

    def execute(self, state: "ShardState", at: CommandPosition) -> ShardingError | None:
        catalog = state.section(Catalog)
        if (error := find_writer_error(catalog, self.writer)) is None and self.topic_id in catalog.topics:
            catalog.change_sync(self.topic_id).sources[self.topic_id] = dict(self.sources)
        return error


class DeleteCopy(StructCommand, frozen=True):
    """The result is the copy's last record, as that of `DeleteTopic`, or an error."""

    TYPE: ClassVar[int] = 244

    writer: Writer
    topic_id: bytes

    def execute(self, state: "ShardState", at: CommandPosition) -> TopicRecord | ShardingError | None:
        catalog = state.section(Catalog)
        return find_writer_error(catalog, self.writer) or catalog.remove_topic(self.topic_id)


class FollowAccess(StructCommand, frozen=True):
    """Replace all users, ACLs and quotas."""

    TYPE: ClassVar[int] = 245

    writer: Writer
    rules: AccessRules

    def execute(self, state: "ShardState", at: CommandPosition) -> ShardingError | None:
        if (error := find_writer_error(state.section(Catalog), self.writer)) is None:
            state.section(AccessState).replace_rules(self.rules)
        return error


class RecordProgress(StructCommand, frozen=True):
    """Store the outcome of a round. It happens often, and so does not count as a change of the catalog."""

    TYPE: ClassVar[int] = 246

    writer: Writer
    progress: CopyProgress
    next_producer_id: int = 0

    def execute(self, state: "ShardState", at: CommandPosition) -> ShardingError | None:
        catalog = state.section(Catalog)
        if (error := find_writer_error(catalog, self.writer)) is None:
            catalog.role = replace(catalog.role, progress=self.progress)
            catalog.next_producer_id = max(catalog.next_producer_id, self.next_producer_id)
        return error


class PromotedEnds(msgspec.Struct, array_like=True, frozen=True):
    ends: tuple[int, ...] = ()
    tick: int = 0


class Promote(StructCommand, frozen=True):
    """Make the cluster a primary, and its copies ordinary topics. With `is_cancellation`, it has never been another."""

    TYPE: ClassVar[int] = 247

    writer: Writer
    now_ms: int
    ends: dict[bytes, PromotedEnds]
    is_cancellation: bool = False
    promotion: Promotion | None = None

    def execute(self, state: "ShardState", at: CommandPosition) -> ShardingError | None:
        catalog = state.section(Catalog)
        if (error := find_writer_error(catalog, self.writer)) is not None:
            return error
        forced = None
        if self.promotion is not None and not self.promotion.is_switching:
            forced = "exact" if self.promotion.is_exact else "inexact"
        for topic in [*catalog.topics.values()]:
            if topic.is_standby and topic.mirror is not None:
                found = self.ends.get(topic.topic_id, PromotedEnds())
                mirror = replace(topic.mirror, promoted_ends=found.ends, promoted_tick=found.tick)
                mirror = replace(mirror, promoted_ms=self.now_ms, forced_promotion=forced)
                catalog.replace_topic(replace(topic, mirror=mirror))
        catalog.backlog_ms, catalog.mirror_problems = {}, {}
        role = catalog.role
        promoted = ClusterRole(promoted_from=role.promoted_from, generation=role.generation, epoch=role.epoch + 1)
        if not self.is_cancellation:
            # The other cluster of an unfinished switch may have been promoted too.
            generation = role.generation + (2 if role.is_switching else 1)
            promoted = replace(promoted, promoted_from=role.standby_of, generation=generation, promotion=self.promotion)
            first_id = max(catalog.next_producer_id + SKIPPED_PRODUCER_IDS, generation * GENERATION_PRODUCER_IDS)
            catalog.next_producer_id = first_id
        catalog.change_role(promoted)
        return None


STANDBY_COMMANDS: Final = (BecomeStandby, FollowTopic, FollowSources, DeleteCopy, FollowAccess, RecordProgress, Promote)
