"""Names, ids and `Topic` values of a topic's views: `t.__time`, `t.__time.keyed`, `t.__ticks` and `t.__late`."""

from uuid import UUID, uuid5

from store.index.tick_emission import ViewKind

from ..api.topics import Topic
from ..topics.configs import reads_header_ids, reads_lines

KINDS_BY_LENGTH = sorted(ViewKind, key=lambda kind: -len(kind.value))


def view_name(topic_name: str, kind: ViewKind) -> str:
    return f"{topic_name}.{kind.value}"


def split_view_name(name: str) -> tuple[str, ViewKind] | None:
    """Split a view's name into the topic name and the view kind. Return None for any other name."""
    for kind in KINDS_BY_LENGTH:
        topic_name = name.removesuffix("." + kind.value)
        if topic_name != name and topic_name:
            return topic_name, kind
    return None


def view_id(topic_id: UUID, kind: ViewKind) -> UUID:
    """Derive a view's id from its topic's id, so that all nodes agree and a recreated topic gets new view ids."""
    return uuid5(topic_id, kind.value)


def view_topic(topic: Topic, kind: ViewKind) -> Topic:
    return Topic(
        topic_id=view_id(topic.topic_id, kind),
        name=view_name(topic.name, kind),
        partition_count=topic.partition_count if kind is ViewKind.KEYED else 1,
        replication_factor=topic.replication_factor,
        configs={"value.format": "line"} if reads_lines(topic.configs) and kind is not ViewKind.TICKS else {},
        reads_header_ids=reads_header_ids(topic.configs, default=topic.reads_header_ids),
        schema=topic.schema if kind is not ViewKind.TICKS else None,
        is_view=True,
    )
