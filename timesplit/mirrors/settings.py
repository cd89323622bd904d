"""The topic settings that a mirror copies. Their effective values are used, because the brokers' defaults differ."""

from collections.abc import Iterable
from typing import Final

from .source import Results, Source

_TIME_LIMITS: Final = ("message.timestamp.before.max.ms", "message.timestamp.after.max.ms")
_OLD_TIME_LIMIT: Final = "message.timestamp.difference.max.ms"
_UNLIMITED: Final = str((1 << 63) - 1)
COPIED_SETTINGS: Final = (
    "cleanup.policy", "retention.ms", "retention.bytes", "delete.retention.ms", "min.compaction.lag.ms",
    "max.compaction.lag.ms", "min.cleanable.dirty.ratio", "max.message.bytes", "message.timestamp.type", *_TIME_LIMITS,
)  # fmt: skip


def fetch_settings(source: Source, names: Iterable[str]) -> Results[str, dict[str, str]]:
    results = source.fetch_configs(names, [*COPIED_SETTINGS, _OLD_TIME_LIMIT])
    for values in results.found.values():
        # Redpanda reports -1 if it never removes tombstones.
        if values.get("delete.retention.ms") == "-1":
            values["delete.retention.ms"] = _UNLIMITED
        # In Kafka 3, the old limit applies in each direction that has no limit of its own (KIP-937).
        if (limit := values.pop(_OLD_TIME_LIMIT, None)) is not None:
            values.update({name: limit for name in _TIME_LIMITS if values.get(name, _UNLIMITED) == _UNLIMITED})
    return results
