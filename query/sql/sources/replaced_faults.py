"""Limits a topic's warnings about faulty values to the rows of `__latest`.

The store counts the faults of all records. A statement examines its own rows only if that count has found some.
"""

from collections.abc import Collection, Sequence
from typing import cast

from sharding.api.node import NodeApi
from store.inspection.fault_reports import find_fault_key
from store.inspection.range_findings import RangeFindings
from store.inspection.range_warnings import QueriedRange, merge_warnings
from store.inspection.topic_warnings import TopicWarning
from store.inspection.value_counts import list_sources, map_fault_keys
from store.inspection.warning_codes import WarningCode
from store.model.events import TimeRange
from store.query.latest_faults import LatestFaultCounter, RowFaults
from store.query.latest_records import LatestRecords
from store.query.latest_source import LatestSource

from ...checks.reads import ReadDescription
from ..engine.executor import StatementExecutor


async def omit_replaced_faults(
    node: NodeApi,
    executor: StatementExecutor,
    read: ReadDescription,
    latest: LatestRecords,
    span: TimeRange,
    warnings: Sequence[TopicWarning],
) -> list[TopicWarning]:
    """Return a statement's warnings, in which those of one read count only its rows of a time range."""
    schema = latest.plan.schema
    own = [warning for warning in warnings if warning.topic == read.topic]
    if not own or schema is None or read.reads_history:
        return [*warnings]
    used = list_sources(schema, read.columns)
    keys = map_fault_keys(schema, used)
    counted = [warning for warning in own if find_fault_key(warning) in keys]
    missing = _select_missing(own, used)
    if not counted and not missing:
        return [*warnings]

    counted_keys = {find_fault_key(warning) for warning in counted}
    keys = {key: column for key, column in keys.items() if key in counted_keys}
    nullable = {warning.attribute for warning in missing if warning.attribute}
    registered = node.streams.writer_schemas.registered

    def count() -> RowFaults | None:
        chosen = latest if latest.add_unprobed is None else latest.add_unprobed()
        counter = LatestFaultCounter(cast("LatestSource", chosen.plan.sources[0]), span, schema, registered)
        return counter.count(read.topic, keys, nullable)

    faults = await executor.run(lambda _: count())
    if faults is None:
        return [*warnings]
    # The current rows must not bring back a spelling that the statement reads, or a field that only resembles one.
    causes = {warning.cause for warning in missing}
    spellings = [fault for fault in faults.found.sampled if fault.example.cause in causes]
    found = RangeFindings(faults.found.counted, spellings)
    current = merge_warnings(QueriedRange(read.topic, schema, faults.row_count), found, counted)
    replaced = [*counted, *missing]
    return [*(warning for warning in warnings if warning not in replaced), *current]


def _select_missing(warnings: Sequence[TopicWarning], columns: Collection[str]) -> list[TopicWarning]:
    """Return the warnings that some records have the fields of these columns under another spelling."""
    return [
        warning
        for warning in warnings
        if warning.code == WarningCode.MISSING_FIELD.text and warning.affects_result and warning.attribute in columns
    ]
