"""The tables `topic.__latest`, which have the last record of each key of a topic."""

from collections.abc import Mapping, Sequence

from sharding.api.materialized import QueryKind
from sharding.api.node import NodeApi
from sharding.api.streams import StreamSnapshot, WriterSchemas
from store.errors import RegistryAwayError
from store.inspection.topic_warnings import TopicWarning
from store.model.queries import AnyOf, Filter
from store.query.latest_records import LatestRecords, select_latest
from store.query.planner import ScanPlan

from .execution import StatementExecutor
from .pushdown.table_filters import TableFilters
from .statement import Statement
from .table_names import LATEST_SUFFIX


async def open_latest_tables(
    node: NodeApi,
    statement: Statement,
    snapshots: Mapping[str, StreamSnapshot],
    filters: TableFilters,
    executor: StatementExecutor,
) -> tuple[dict[str, ScanPlan], list[TopicWarning]]:
    """Return the events of each such table by its name in the statement, and warnings about omitted or stale rows.

    `snapshots` has those of the topics, and they must cover all time.
    """
    if not statement.latest:
        return {}, []
    plans = {name: snapshots[statement.tables[name]].scan_plan for name in statement.latest}

    def select(_: object) -> dict[str, LatestRecords]:
        alternatives = dict[str, list[Sequence[Filter]]]()
        for name in sorted(plans):
            conditions = filters.list_conditions(name, plans[name])
            alternatives.setdefault(statement.tables[name], []).append(conditions)
        return {topic: select_latest(snapshots[topic].scan_plan, [AnyOf(own)]) for topic, own in alternatives.items()}

    found = await executor.run(select)
    scans = {name: found[statement.tables[name]].plan for name in statement.latest}
    warnings: list[TopicWarning] = []
    views = node.materialized.list_definitions()
    for topic, one in found.items():
        if one.keyless_count:
            warnings.append(_describe_keyless(topic, one))
        if one.has_mixed_key_schemas or await _are_several_schemas(one.key_schema_ids, node.streams.writer_schemas):
            cause = "its keys have different schemas, and are compared as bytes"
            advice = "If the key's type has changed, delete the topic and take a new snapshot."
            warnings.append(_describe_stale(topic, one, cause, advice))
        # The last window or match of a key does not claim to be the key's current state.
        if topic in views and views[topic].query.kind in {QueryKind.ROW, QueryKind.DEDUPLICATION}:
            cause = "a materialized view passes on neither tombstones nor the updates that its query omits"
            advice = "For the current rows, query __latest of the original topic."
            warnings.append(_describe_stale(topic, one, cause, advice))
    return scans, warnings


async def _are_several_schemas(ids: Sequence[int], schemas: WriterSchemas) -> bool:
    """Return whether there are several ids, and the registry does not deny the first two."""
    try:
        return len(ids) > 1 and 0 not in ids and await schemas.load(ids[0]) and await schemas.load(ids[1])
    except RegistryAwayError:
        return True


def _describe_stale(topic: str, found: LatestRecords, cause: str, advice: str) -> TopicWarning:
    return TopicWarning(
        topic=topic,
        problem="unchecked",
        count=found.read_count,
        total=found.read_count,
        partition=-1,
        offset=-1,
        cause=cause,
        message=f"{topic}{LATEST_SUFFIX} may have deleted or outdated rows, because {cause}. {advice}",
    )


def _describe_keyless(topic: str, found: LatestRecords) -> TopicWarning:
    partition, offset = found.keyless_at
    return TopicWarning(
        topic=topic,
        problem="missing",
        count=found.keyless_count,
        total=found.read_count,
        partition=partition,
        offset=offset,
        cause="the record has no key",
        message=(
            f"{topic}{LATEST_SUFFIX} omits {found.keyless_count:,} of {found.read_count:,} records because they have no"
            f" key, such as the one at offset {offset} of partition {partition}. Produce each record with a key."
        ),
    )
