"""The catalog log command for the destination of a topic."""

from typing import TYPE_CHECKING, ClassVar

from msgspec.structs import replace

from ..api.sources import CHANNELS_MAX
from ..api.standby_roles import make_standby_error
from ..errors import InvalidPartitionsError, PolicyViolationError, ShardingError, UnknownTopicError
from ..shards.commands.command import CommandPosition, StructCommand
from .catalog import Catalog
from .sync_catalog import DestinationRecord

if TYPE_CHECKING:
    from ..shards.shard_state import ShardState


class SetDestination(StructCommand, frozen=True):
    """Replace a topic's destination by compare-and-set. None means no destination.

    It also ends the hold of a topic that `awaits_destination`. The result is whether the topic now has `record`, or an
    error.
    """

    TYPE: ClassVar[int] = 192

    topic_id: bytes
    expected: DestinationRecord | None
    record: DestinationRecord | None

    def execute(self, state: "ShardState", at: CommandPosition) -> bool | ShardingError:
        catalog = state.section(Catalog)
        if (topic := catalog.topics.get(self.topic_id)) is None:
            return UnknownTopicError("The topic was deleted.")
        current = catalog.sync.destinations.get(self.topic_id)
        if current != self.record:
            if current != self.expected:
                return False
            if self.record is None:
                del catalog.change_sync(self.topic_id).destinations[self.topic_id]
            elif current is None and catalog.role.is_standby:
                return make_standby_error(f"sync {topic.name!r}")
            elif topic.partition_count > CHANNELS_MAX:
                return make_channel_limit_error(topic.name, topic.partition_count)
            else:
                catalog.change_sync(self.topic_id).destinations[self.topic_id] = self.record
        if topic.mirror is not None and topic.awaits_destination:
            catalog.replace_topic(replace(topic, mirror=replace(topic.mirror, was_synced=False)))
        return True


def make_channel_limit_error(topic_name: str, partition_count: int) -> InvalidPartitionsError:
    return InvalidPartitionsError(
        f"Topic {topic_name!r} cannot be synced with {partition_count} partitions. The limit is {CHANNELS_MAX}."
    )


def make_synced_topic_error(topic_name: str) -> PolicyViolationError:
    return PolicyViolationError(
        f"Cannot delete {topic_name!r} while it is synced, because it may have unsent records. First run"
        f" `timesplit sync remove {topic_name}`, or call remove() on the handle of sync()."
    )
