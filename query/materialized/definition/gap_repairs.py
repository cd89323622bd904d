"""Removes the range of a refresh from the column gaps in a materialized view's definition (docs/decisions/0161).

The definition changes after the rows, so a failure in between leaves a needless warning, which another refresh removes.
It is stored as the next version of the one that preceded the refresh, so a replacement in between rejects it.
"""
# pyarrow carries partial types:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

from contextlib import aclosing

from msgspec.structs import replace

from sharding.api.materialized import Ranges, RefreshResult, StepQuery, ViewDefinition
from sharding.api.node import NodeApi
from sharding.api.range_sets import intersect_ranges, merge_ranges, subtract_ranges, unite_ranges
from sharding.api.topics import Topic
from store.model.events import TIMESTAMP_MS_MAX, TIMESTAMP_MS_MIN, TimeRange

from ...sql.service import SqlService
from ...sql.syntax.quoting import quote_name
from ..steps.lookups import carry_floors
from .definitions import build_definition, restore_dialect
from .whole_values import find_widened_columns


async def refresh_and_close_gaps(node: NodeApi, sql: SqlService, view: Topic, wanted: TimeRange) -> RefreshResult:
    """Raises: ChangedMeanwhileError, after which the statement must be repeated."""
    topic_id = view.topic_id.bytes
    definition = node.materialized.list_definitions().get(view.name)
    if definition is None or definition.suspension or not _has_gaps(definition.query):
        return await node.materialized.refresh(topic_id, wanted)

    inherited, null_ranges = await _find_inherited_gaps(node, sql, definition)
    # The refresh must not set an aggregate to null whose input the view below has filled since.
    definition = await _store_query(node, view, definition, replace(definition.query, null_ranges=null_ranges))
    first_row_ms = await _find_first_row_ms(sql, view.name)
    lacks_rows = definition.query.time_column in definition.query.column_gaps
    if lacks_rows and node.topics.find(definition.source) is not None:
        # WHERE or QUALIFY has omitted rows, which may precede the first stored one.
        first_row_ms = min(first_row_ms, await _find_first_row_ms(sql, definition.source))
    position = (await node.materialized.fetch_status(topic_id)).position
    unwritten_ms = position.complete_before_ms + bool(position.partial_offsets)
    result = await node.materialized.refresh(topic_id, wanted)
    if result.error:
        return result

    # A gap begins at the earliest possible time, but no row before the first one can lack a column. An inherited
    # gap can end in an open window, which a step will now fill.
    refreshed = (result.span.first_ms, result.span.end_ms)
    filled = unite_ranges([(TIMESTAMP_MS_MIN, first_row_ms), refreshed, (unwritten_ms, TIMESTAMP_MS_MAX)])
    gaps: dict[str, Ranges] = {}
    for column in definition.query.columns:
        ranges = definition.query.column_gaps.get(column, ())
        # The refresh may have replaced rows that an earlier query had computed without the missing input.
        at_risk = unite_ranges([*ranges, refreshed])
        remaining = subtract_ranges(ranges, filled) + intersect_ranges(at_risk, inherited.get(column, ()))
        if remaining:
            gaps[column] = merge_ranges(remaining)
    await _store_query(node, view, definition, replace(definition.query, column_gaps=gaps))
    return result


def _has_gaps(query: StepQuery) -> bool:
    return bool(query.column_gaps or query.null_ranges)


async def _find_inherited_gaps(
    node: NodeApi, sql: SqlService, definition: ViewDefinition
) -> tuple[dict[str, Ranges], dict[str, Ranges]]:
    """Return the `column_gaps` and the `null_ranges` that follow from the present gaps of the source."""
    source = node.topics.find(definition.source)
    if source is None or source.topic_id.bytes != definition.source_id:  # The view is blocked.
        return definition.query.column_gaps, definition.query.null_ranges
    upstream = node.materialized.list_definitions().get(definition.source)
    if upstream is None or not upstream.query.column_gaps:
        return {}, {}
    widened = find_widened_columns(node, definition)
    built = await build_definition(node, sql, definition.text, None, restore_dialect(definition), widened)
    return built.definition.query.column_gaps, built.definition.query.null_ranges


async def _find_first_row_ms(sql: SqlService, name: str) -> int:
    text = f"SELECT epoch_ms(min(_ts)) FROM {quote_name(name)}"  # noqa: S608 - the name is quoted
    async with aclosing((await sql.query(text, (), None)).batches) as batches:
        values: list[object] = [value async for batch in batches for value in batch.column(0).to_pylist()]
    return min((value for value in values if isinstance(value, int)), default=TIMESTAMP_MS_MAX)


async def _store_query(node: NodeApi, view: Topic, before: ViewDefinition, query: StepQuery) -> ViewDefinition:
    if query == before.query:
        return before
    after = replace(before, query=query, version=before.version + 1, lookups=await carry_floors(node, view, before))
    await node.materialized.replace(view.topic_id.bytes, after)
    return after
