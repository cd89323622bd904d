"""The synthetic topic configs through which a consumer learns how a node decodes a topic.

A DescribeConfigs request for exactly `REQUEST` needs only Read on the topic, and returns these entries instead of the
topic's settings. Each attribute has an entry of its own, because a config value is limited to 32 KiB.
"""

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
"""Followed by an attribute's name. The value is its declaration."""
