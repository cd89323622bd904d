"""Identifies all that a row depends on besides its source's events: the query, the lookup tables and erasures.

A window that is computed again from the same inputs differs from its stored rows only by its late events.
"""

from collections.abc import Sequence
from hashlib import blake2b
from typing import Final

from sharding.api.materialized import ViewDefinition
from sharding.api.node import NodeApi
from sharding.services.stream_access import open_stream

from .positions import Inputs
from .source_reader import TopicBounds, read_bounds

CHECKSUM_BYTES: Final = 7


async def read_inputs(node: NodeApi, view: str, definition: ViewDefinition) -> Inputs:
    tables = [await read_bounds(await open_stream(node, lookup.name)) for lookup in definition.lookups]
    return identify_inputs(node, view, definition, tables)


def identify_inputs(node: NodeApi, view: str, definition: ViewDefinition, tables: Sequence[TopicBounds]) -> Inputs:
    """`tables` has the bounds of the lookup tables, in the order of the definition."""
    marks = map(node.streams.admission.find_mark, (view, *definition.topics))
    erasure_counts = [0 if mark is None else mark.number for mark in marks]
    facts: list[object] = [definition.query.template, sorted(definition.pins.items()), erasure_counts]
    for lookup, bounds in zip(definition.lookups, tables, strict=True):
        facts += [lookup.topic_id, sorted(lookup.pins.items()), [*bounds.deleted_ends], [*bounds.ends]]
        # A key that retention removes blocks the view, until a replacement has recorded the new first offsets.
        facts.append([*lookup.first_offsets])
    checksum = int.from_bytes(blake2b(repr(facts).encode(), digest_size=CHECKSUM_BYTES).digest())

    has_first_query = definition.version == 1 or definition.has_first_query
    is_original = has_first_query and not definition.lookups and not any(erasure_counts)
    return Inputs(checksum or 1, is_original)
