"""Executes an aggregate query in parts, such as one per node: aggregate, merge and finish.

Each part's sources must be disjoint from the others'. Any division gives the result of `aggregate` over all sources,
except for the last bits of variances. Quantiles and distinct counts keep their values until the end, so their
budget applies to the whole time range, whereas `aggregate` applies it to each window.
"""

from collections.abc import Sequence
from hashlib import blake2b
from typing import Final

from ..aggregation.group_table import EXPORT_COPIES, Grouping, GroupTable
from ..aggregation.partial_aggregate import Coverage, PartialAggregate, merge_coverage, unpack_partial
from ..errors import InvalidQueryError
from ..limits.nonblocking import before_short_work, reserve_memory
from ..model.queries import AggregateQuery
from ..model.schema import Schema
from .aggregate_executor import AggregateRows, SourceReader, build_result, plan_grouping
from .planner import ScanPlan

# Estimates for non-blocking mode. The first includes merging the values that quantiles and distinct counts keep.
ENCODED_BYTE_NS: Final = 20
GROUP_NS: Final = 500


def aggregate_partial(scan_plan: ScanPlan, query: AggregateQuery) -> PartialAggregate:
    """Aggregate the plan's sources without finishing the result. Raises InvalidQueryError or QueryTooLargeError."""
    table = GroupTable(plan_grouping(query, scan_plan.schema), is_portable=True)
    reader = SourceReader(scan_plan, query, table)
    reader.fold_range(reader.span)
    before_short_work(GROUP_NS * len(table))
    return PartialAggregate(_sign(query, table.grouping), reader.coverage, table.export())


def merge_partials(
    query: AggregateQuery, schema: Schema | None, partials: Sequence[PartialAggregate]
) -> PartialAggregate:
    """Merge partial aggregates of a query into one. Raises InvalidQueryError or QueryTooLargeError."""
    table, coverage = _merge(query, schema, partials)
    return PartialAggregate(partials[0].signature, coverage, table.export())


def finish_partials(
    query: AggregateQuery, schema: Schema | None, partials: Sequence[PartialAggregate]
) -> AggregateRows:
    """Merge partial aggregates of a query into its result. Raises InvalidQueryError or QueryTooLargeError."""
    table, coverage = _merge(query, schema, partials)
    table.finalize()
    return build_result(query, table, coverage)


def decode_partial(query: AggregateQuery, schema: Schema | None, data: bytes) -> PartialAggregate:
    """Decode and validate the output of `encode_partial` for a query.

    Raises DamagedPartialError, InvalidQueryError or QueryTooLargeError.
    """
    before_short_work(ENCODED_BYTE_NS * len(data))
    reserve_memory(EXPORT_COPIES * len(data))
    grouping = plan_grouping(query, schema)
    return unpack_partial(data, grouping, _sign(query, grouping))


def _merge(
    query: AggregateQuery, schema: Schema | None, partials: Sequence[PartialAggregate]
) -> tuple[GroupTable, Coverage]:
    table = GroupTable(plan_grouping(query, schema), is_portable=True)
    if {one.signature for one in partials} != {_sign(query, table.grouping)}:
        raise InvalidQueryError(
            f"Cannot merge {len(partials)} partial aggregates: there must be at least one, and all must belong to this"
            " query and schema. If the schema has just changed, run the query again."
        )
    for partial in partials:
        before_short_work(GROUP_NS * len(partial.groups.counts))
        table.merge(partial.groups)
    return table, merge_coverage([one.coverage for one in partials])


def _sign(query: AggregateQuery, grouping: Grouping) -> bytes:
    """Hash the time range, windows, columns and measures of a query, which determine the meaning of its states."""
    windows = query.every_ms, query.every_months, query.origin_ms, str(query.zone)
    types = [(name, kind.value) for kinds in (grouping.by, grouping.kinds) for name, kind in kinds.items()]
    measures = [(one.function.value, one.attribute, one.rank) for one in query.measures]
    described = query.span.first_ms, query.span.end_ms, query.complete.value, windows, types, measures
    return blake2b(ascii(described).encode(), digest_size=16).digest()
