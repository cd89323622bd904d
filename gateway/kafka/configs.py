"""Helpers for the config APIs: Kafka's codes for config sources and types, and validation of change requests.

Source: KIP-133, KIP-226, KIP-569.
"""

import re
from collections.abc import Collection, Sequence
from typing import Final

from sharding.api.configs import ConfigEntry
from sharding.api.node import NodeApi
from sharding.api.topics import Topic, TopicsApi
from sharding.errors import InvalidRequestError

from .validation import find_duplicates, get_valid_topic

TOPIC: Final = 2
BROKER: Final = 4
BROKER_LOGGER: Final = 8
CLIENT_METRICS: Final = 16
GROUP: Final = 32

TOPIC_SOURCE: Final = 1
BROKER_SOURCE: Final = 4
DEFAULT_SOURCE: Final = 5
_ORIGINS: Final = {"node": 2, "all": 3, "default": 5, "logger": 6}
"""Kafka's config source codes: dynamic per-broker, dynamic cluster-wide, default, and broker logger."""

_KINDS: Final = {"boolean": 1, "string": 2, "int": 3, "short": 4, "long": 5, "double": 6, "list": 7}
_UNKNOWN_KIND: Final = 0
_NODE_ID: Final = re.compile(r"[0-9]{1,10}")


def get_type_code(entry: ConfigEntry) -> int:
    return _KINDS.get(entry.kind, _UNKNOWN_KIND)


def get_source_code(entry: ConfigEntry, fallback: int = TOPIC_SOURCE) -> int:
    return DEFAULT_SOURCE if entry.is_default else _ORIGINS.get(entry.origin, fallback)


def origin_to_source_code(origin: str) -> int:
    """Return Kafka's config source code for the origin of a node setting."""
    return _ORIGINS.get(origin, BROKER_SOURCE)


def get_visible_value(entry: ConfigEntry) -> str | None:
    """Return the value to send to clients, which is None for a sensitive setting."""
    return None if entry.is_sensitive else entry.value


def resolve_topic(
    topics: TopicsApi, resource: tuple[int, str], changed: Sequence[str], duplicates: Collection[tuple[int, str]]
) -> Topic:
    """Validate a config change for a topic resource, and return the topic.

    `resource` is the resource's type and name, and `duplicates` holds the resources that the request lists more than
    once. Raises InvalidRequestError, InvalidTopicError or UnknownTopicError.
    """
    kind, name = resource
    check_no_duplicates(resource, changed, duplicates)
    if kind == GROUP:
        raise InvalidRequestError(f"The configs of group {name!r} cannot be changed. They are the same for all groups.")
    if kind != TOPIC:
        raise InvalidRequestError(
            f"Unsupported resource type {kind}. Only topics (2), brokers (4) and broker loggers (8) can be changed."
        )
    return get_valid_topic(topics, name)


def check_no_duplicates(
    resource: tuple[int, str], changed: Sequence[str], duplicates: Collection[tuple[int, str]]
) -> None:
    """Raise InvalidRequestError if the request lists the resource, or one of its config keys, more than once."""
    if resource in duplicates:
        raise InvalidRequestError(f"Resource {resource[1]!r} appears more than once in the request.")
    if duplicate_keys := find_duplicates(changed):
        raise InvalidRequestError(
            f"These config keys appear more than once in the request: {', '.join(sorted(duplicate_keys))}."
        )


def parse_broker_id(name: str) -> int | None:
    """Parse a broker resource name as a node id. An empty name means all nodes and gives None.

    Raises InvalidRequestError if the name is not a number.
    """
    if name and _NODE_ID.fullmatch(name) is None:
        raise InvalidRequestError(f"{name[:50]!r} is not a valid node id.")
    return int(name) if name else None


def check_is_this_node(node: NodeApi, name: str) -> None:
    """Raise InvalidRequestError unless the resource name is the id of this node."""
    if name != str(node.node_id):
        raise InvalidRequestError(f"This is node {node.node_id}. Send the request for node {name!r} to that node.")
