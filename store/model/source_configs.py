"""The synthetic topic configs through which a consumer learns how a node decodes a topic.

A DescribeConfigs request for exactly `REQUEST` needs only Read on the topic, and returns these entries instead of the
topic's settings. Each attribute has an entry of its own, because a config value is limited to 32 KiB.

Keys that start with `SCHEMA_PREFIX` request writer schemas from the built-in registry. So a consumer needs no access to
the HTTP listener, and no second set of credentials.
"""

from collections.abc import Mapping
from enum import StrEnum
from itertools import count, takewhile
from typing import Final

REQUEST: Final = "timesplit.source"
TOPIC_ID: Final = "timesplit.source.topic.id"
REGISTRY_URL: Final = "timesplit.source.registry.url"
"""The URL of the node's schema registry without its user and password, or empty."""
HEADER_IDS: Final = "timesplit.source.schema.ids.headers"
"""The effective value of the topic setting `schema.ids.headers`."""
VALUE_FORMAT: Final = "timesplit.source.value.format"
"""The topic setting `value.format`. It is left out if it is the default."""
ATTRIBUTE_PREFIX: Final = "timesplit.source.attribute."
"""Followed by an attribute's name. The value is its declaration, without `logical` and its binding."""
BINDING_PREFIX: Final = "timesplit.source.binding."
"""Followed by the name of an attribute that has `logical` or a binding. The value is its full declaration."""
HAS_BUILT_IN_REGISTRY: Final = "timesplit.source.registry.built.in"
"""Whether the node decodes records with its built-in registry, as `true` or `false`."""
MIRROR_CAUGHT_UP_MS: Final = "timesplit.source.mirror.caught.up.ms"
"""When a mirror last had all records of its source, or 0. It is left out unless the topic is an unpromoted mirror."""
SCHEMA_PREFIX: Final = "timesplit.writer.schema."
"""Followed by a schema id or GUID. The value is a `SchemaStatus`. The response may omit all keys but the first.

For a schema that is found, the entries with the further suffixes `.0`, `.1` and so on have the parts of the JSON array
`[kind, text, references]`.
"""
SCHEMA_KEYS_MAX: Final = 1_000


class SchemaStatus(StrEnum):
    """`FOREIGN` means that the registry does not have the schema, and `UNUSABLE` that it cannot decode records."""

    FOUND = "found"
    UNUSABLE = "unusable"
    FOREIGN = "foreign"
    NO_REGISTRY = "no registry"


def join_schema_parts(values: Mapping[str, str | None], key: str) -> str:
    """Return the JSON array of a schema whose status is `FOUND`."""
    return "".join(takewhile(bool, (values.get(f"{key}.{index}") or "" for index in count())))
