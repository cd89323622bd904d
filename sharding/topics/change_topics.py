"""Decides which topics hold the changes of a table, whose `__latest` catalogs list (docs/decisions/0140). Pure."""

from store.inspection.change_records import are_change_fields

from ..api.topics import Topic
from .configs import LATEST_LISTED


def is_change_topic(topic: Topic) -> bool:
    """Return whether the setting or the attributes say so. Both are replicated, so all nodes agree."""
    if LATEST_LISTED in topic.configs:
        return topic.configs[LATEST_LISTED].lower() == "true"
    if topic.schema is None or topic.is_materialized:
        return False
    return are_change_fields(topic.schema.field(column).path for column in topic.schema.attributes)
