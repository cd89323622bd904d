"""Predicts the event times that the new topic will assign, so that its watermark can follow the copy safely.

Events stay in a node's memory until they are final, so the watermark must advance during a large copy. It may advance
only to below the earliest time that remains to be copied, which a first pass over the source determines.
"""

import time
from collections.abc import Mapping
from typing import Final, NamedTuple

import numpy as np

from sharding.shards.event_time_rules import EventTimeRule, find_usable
from sharding.streams.schema_lookup import SchemaRegistry
from store.decoding.schema_cache import SchemaCache, SchemaId
from store.errors import RegistryAwayError, UnreadableSchemaError
from store.model.events import TIMESTAMP_MS_MAX, TIMESTAMP_MS_MIN
from store.records.batches import locate_records

from .chunks import Chunk
from .errors import CopyError

# Values that are not framed can look like any schema id.
SCHEMAS_MAX: Final = 1_000


class ChunkTimes(NamedTuple):
    """`least_ms` is a lower bound on the chunk's event times, and `last_usable_ms` its last usable time, if any.

    `unusable_count` counts the records without a usable time, and `unread_count` those that may have one in a format
    that needs an unavailable schema. Neither includes tombstones.
    """

    least_ms: int
    last_usable_ms: int | None
    unusable_count: int = 0
    unread_count: int = 0


class TimePredictor:
    """Applies the event time settings in `configs` to chunks, as a partition's leader does."""

    def __init__(
        self, configs: Mapping[str, str], registry: SchemaRegistry | None, *, is_registry_optional: bool = False
    ) -> None:
        """An optional registry is dropped when it fails. The node's own may need a password or another network."""
        self._is_registry_optional = is_registry_optional
        self._rule = rule = EventTimeRule.from_configs(configs)
        self._registry = registry
        self._schemas = SchemaCache()
        self._requested: set[SchemaId] = set()
        self._reader = None if rule is None else rule.make_reader(self._schemas)

    def predict(self, chunk: Chunk, previous_ms: int | None = None) -> ChunkTimes:
        """`previous_ms` is the last usable time before the chunk in its partition. Raises: CopyError."""
        records = locate_records(chunk.content)
        if self._rule is None or self._reader is None:
            return ChunkTimes(int(records.timestamps.min()), int(records.timestamps[-1]))
        parts = records.value_spans(), records.key_spans(), records.header_spans()
        found = self._reader.read(*parts)
        if self._fetch_schemas(found.missing_schemas):
            found = self._reader.read(*parts)
        is_usable = find_usable(found.times_ms, self._rule.compute_bounds(time.time_ns() // 1_000_000))
        usable_ms = found.times_ms[is_usable]
        last_ms = int(usable_ms[-1]) if len(usable_ms) else None
        count = int(np.count_nonzero(~is_usable & (records.value_starts >= 0)))
        if found.missing_schemas and self._registry is None:
            return ChunkTimes(TIMESTAMP_MS_MIN, last_ms, unread_count=count)
        least_ms = int(usable_ms.min(initial=TIMESTAMP_MS_MAX))
        if previous_ms is not None and not is_usable.all():
            # Such a record takes the highest time before it, which is at least this one.
            least_ms = min(least_ms, previous_ms)
        return ChunkTimes(least_ms, last_ms, unusable_count=count)

    def _fetch_schemas(self, ids: frozenset[SchemaId]) -> bool:
        """Fetch the schemas that were not requested before, and return whether there were any."""
        if self._registry is None:
            return False
        wanted = [*ids - self._requested][: SCHEMAS_MAX - len(self._requested)]
        self._requested.update(wanted)
        for schema_id in wanted:
            try:
                self._schemas.add(schema_id, *self._registry.fetch(schema_id))
            except RegistryAwayError as error:
                if self._is_registry_optional:
                    self._registry = None
                    break
                raise CopyError(f"Cannot fetch schema {schema_id}: {error}. Run the command again.") from error
            except UnreadableSchemaError:
                continue  # Its records are counted as having no usable time.
        return bool(wanted)
