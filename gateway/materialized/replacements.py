"""Checks that a definition fits its source, and that it can replace an earlier one."""

from typing import Final

from msgspec.structs import replace

from sharding.api.materialized import QueryKind, ViewDefinition
from sharding.api.node import NodeApi
from sharding.api.topics import Topic
from sharding.streams.runs.retention import HistoryBounds
from store.errors import InvalidQueryError
from store.model.schema import Schema

from .time_grids import compute_longest_ms, consists_of

FORMER_SOURCES_MAX: Final = 256


def check_windows(node: NodeApi, definition: ViewDefinition) -> None:
    """Raise InvalidQueryError if the source could never supply a whole window."""
    query, source = definition.query, node.topics.get(definition.source)
    needed_ms = compute_longest_ms(query.grid) + query.lookback_ms + definition.delay_ms
    if 0 <= (retention_ms := HistoryBounds.from_record(source).retention_ms) < needed_ms:
        raise InvalidQueryError(
            f"The window and the delay of the materialized view span {needed_ms} ms, but {source.name!r} keeps its"
            f" history for only {retention_ms} ms. Raise that retention, or build on one with shorter windows."
        )
    upstream = node.materialized.list_definitions().get(source.name)
    if upstream and query.kind is QueryKind.WINDOW and not consists_of(query.grid, upstream.query.grid):
        raise InvalidQueryError(
            f"Each window must consist of whole windows of the materialized view {source.name!r}. Use a multiple of"
            " its width, with the same origin and time zone."
        )


def make_replacement(view: Topic, before: ViewDefinition, after: ViewDefinition, schema: Schema) -> ViewDefinition:
    """Return `after` as the next version. Raises InvalidQueryError unless its rows can follow the existing ones."""
    old, new = before.query, after.query
    columns = {} if view.schema is None else view.schema.declared()
    changes = {
        f"kind ({old.kind})": old.kind != new.kind,
        "window": old.grid != new.grid or old.time_column != new.time_column,
        "key": old.keeps_key != new.keeps_key or ("_key" in old.columns) != ("_key" in new.columns),
    }
    if changed := [name for name, is_changed in changes.items() if is_changed]:
        raise InvalidQueryError(
            f"OR REPLACE keeps the rows of the materialized view {view.name!r}, so it cannot change its"
            f" {' or its '.join(changed)}. Create one with another name, or drop this one first."
        )
    wanted = schema.declared()
    for name in (one for one in (*columns, *wanted) if columns.get(one) != wanted.get(one)):
        raise InvalidQueryError(
            f"OR REPLACE keeps the rows of the materialized view {view.name!r}, so it cannot change the column"
            f" {name!r} from {columns.get(name, 'absent')} to {wanted.get(name, 'absent')}. Select the same columns,"
            " with a cast or * EXCLUDE (...) if necessary, or create one with another name."
        )
    former = tuple(sorted({*before.former_sources, before.source} - {after.source}))
    indirect = tuple(sorted({*before.indirect_sources, *after.indirect_sources}))
    joined = tuple(sorted({*before.lookup_sources, *after.lookup_sources}))
    if len(former) + len(indirect) + len(joined) > FORMER_SOURCES_MAX:
        raise InvalidQueryError(f"A materialized view can have rows from at most {FORMER_SOURCES_MAX} earlier sources.")
    return replace(
        after,
        version=before.version + 1,
        keeps_fractions=after.keeps_fractions and (before.keeps_fractions or after.text != before.text),
        former_sources=former,
        indirect_sources=indirect,
        lookup_sources=joined,
        has_derived_keys=before.has_derived_keys or after.has_derived_keys,
        expired_ms=min(before.expired_ms, after.expired_ms),
        offsets_epoch=before.offsets_epoch,
    )
