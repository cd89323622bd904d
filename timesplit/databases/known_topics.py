"""Remembers the descriptions of topics for a few seconds, to save a request for each insert."""

import math
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from sharding.api.topics import Topic
from sharding.errors import ShardingError
from store.errors import StoreError
from store.model.fields import Field

from ..errors import TimesplitError
from .lost_digits import select_lossy_fields
from .whole_floats import LongPath, list_long_paths

AGE_S_MAX: Final = 5.0
TOPICS_MAX: Final = 1_000


class TopicFields(NamedTuple):
    """The attributes that can lose digits, by key, and the fields whose whole floats are written as integers.

    `sets_time` means that the topic replaces the timestamps of its records.
    """

    lossy: Mapping[str, Field]
    long_paths: Sequence[LongPath]
    sets_time: bool


_NO_FIELDS: Final = TopicFields({}, (), sets_time=False)


def replaces_times(configs: Mapping[str, str]) -> bool:
    """Return whether a topic with these settings takes its timestamps from a field or from its own clock."""
    return bool(configs.get("event.time.path")) or configs.get("message.timestamp.type") == "LogAppendTime"


class KnownTopics:
    def __init__(self, describe: Callable[[str], Topic]) -> None:
        self._describe = describe
        self._known: dict[str, tuple[float, TopicFields]] = {}

    def find(self, name: str) -> TopicFields:
        """Return the fields of a topic. If it cannot be described now, return the last known ones, or no fields."""
        now_s = time.monotonic()
        fetched_s, fields = self._known.get(name, (-math.inf, _NO_FIELDS))
        if now_s - fetched_s < AGE_S_MAX:
            return fields
        # The insert reports its own errors, and may be allowed without the description.
        with suppress(TimesplitError, ShardingError, StoreError):
            topic = self._describe(name)
            lossy = {} if topic.schema is None else select_lossy_fields(topic.schema)
            fields = TopicFields(lossy, list_long_paths(topic), replaces_times(topic.configs))
        if len(self._known) >= TOPICS_MAX:
            self._known.clear()
        self._known[name] = (now_s, fields)
        return fields

    def is_current(self, name: str) -> bool:
        """Return whether `find` needs no request."""
        known = self._known.get(name)
        return known is not None and time.monotonic() - known[0] < AGE_S_MAX

    def forget(self, name: str) -> None:
        self._known.pop(name, None)
