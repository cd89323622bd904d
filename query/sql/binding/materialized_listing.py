"""The table `information_schema.materialized_views`, whose rows come from the leaders of the materialized views."""
# pyarrow carries partial types:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

import asyncio
from collections.abc import Callable, Collection, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final

from sharding.access.interfaces import Operation, Requester, ResourceType
from sharding.api.materialized import CHANGING, ViewDefinition, ViewStatus, format_lookup_wait
from sharding.api.mirrors import MIRROR_BEHIND_MS
from sharding.api.node import NodeApi
from sharding.errors import ShardingError
from sharding.services.lookup_states import LookupLag, LookupState, read_lookup_state
from sharding.services.lookup_watermarks import explain_table_watermark
from sharding.services.watermark_reasons import explain_copy, explain_watermark
from store.model.events import TIMESTAMP_MS_MAX, TIMESTAMP_MS_MIN

from .overlays import Overlay

if TYPE_CHECKING:
    import pyarrow as pa

MATERIALIZED_VIEWS: Final = "information_schema.materialized_views"


def list_view_queries(node: NodeApi, readable: Collection[str]) -> dict[str, str | None]:
    """Return the query of each readable materialized view, or None for one that reads an unreadable topic."""
    definitions = node.materialized.list_definitions()
    return {
        name: definitions[name].text if all(topic in readable for topic in definitions[name].topics) else None
        for name in readable
        if name in definitions
    }


async def fetch_view_rows(
    node: NodeApi, requester: Requester | None
) -> tuple[list[dict[str, object]], dict[str, Overlay]]:
    """Describe the readable materialized views. A query and its errors are shown only with `Read` on its topics."""

    def is_allowed(operation: Operation, name: str) -> bool:
        return requester is None or node.access.is_allowed(requester, operation, ResourceType.TOPIC, name)

    overlays: dict[str, Overlay] = {}  # They limit each view to the rows of its listed position.
    may_read = partial(is_allowed, Operation.READ)

    async def describe(name: str, definition: ViewDefinition) -> dict[str, object]:
        row: dict[str, object] = {
            "name": name,
            "source": definition.source if is_allowed(Operation.DESCRIBE, definition.source) else None,
            "kind": definition.query.kind.value,
            "delay_ms": definition.delay_ms,
            "owner": definition.owner,
            "lookup_wait": format_lookup_wait(
                for_mirrors=definition.waits_for_mirrors, for_watermarks=definition.waits_for_watermarks
            ),
        }
        try:
            status = await node.materialized.fetch_status((view := node.topics.get(name)).topic_id.bytes)
        except ShardingError as error:
            cause = f"The leader of the materialized view does not respond. {error}"
        else:
            cause, position = status.error, status.position
            skipped_ms = max([position.skipped_before_ms, *(one.end_ms for one in [position.incomplete] if one.count)])
            times = {"complete_before": position.complete_before_ms, "skipped_before": skipped_ms}
            assert status.end_offset is not None, "A status that was fetched from the leader has an end offset."
            overlays[name] = Overlay(view, status.end_offset, ((position.complete_before_ms, TIMESTAMP_MS_MAX),))
            row |= {column: ms for column, ms in times.items() if ms > TIMESTAMP_MS_MIN}
            row |= {"lag_ms": status.lag_ms, "missed_count": position.missed.count}
            row["unmatched_count"] = position.unmatched_count
            if cause == CHANGING and not position.is_blocked:
                cause = ""
                row["waiting_for"] = "The columns of the materialized view are being changed."
            elif not cause and row["source"]:
                may_describe = partial(is_allowed, Operation.DESCRIBE)
                row["waiting_for"] = await _explain_wait(node, name, definition, status, may_describe)
        row["state"] = "blocked" if cause else "running"
        return (
            row | {"error": cause or None, "definition": definition.text}
            if all(map(may_read, definition.topics))
            else row
        )

    definitions = node.materialized.list_definitions()
    rows = await asyncio.gather(*(describe(name, one) for name, one in definitions.items() if may_read(name)))
    return rows, overlays


async def _explain_wait(
    node: NodeApi, view: str, definition: ViewDefinition, status: ViewStatus, may_describe: Callable[[str], bool]
) -> str:
    def describe(lag: LookupLag, otherwise: str) -> str:
        return lag.message if may_describe(lag.table) and may_describe(lag.cause) else otherwise

    topic = node.topics.find(view)
    if topic is not None and (reason := explain_copy(node, topic)):
        return reason
    try:
        lookups = await read_lookup_state(node, view, definition, status.position)
        table = lookups.watermark.find_awaited_table(definition, status.position)
        if table is not None and lookups.wait is None:
            if not may_describe(table):
                return "The materialized view waits for the watermark of a lookup table."
            return await explain_table_watermark(node, table)
    except ShardingError:
        return "The state of a lookup table is not available. It, or a materialized view behind it, may have no leader."
    if lookups.wait is not None:
        return describe(lookups.wait, "The materialized view waits for a lookup table that is behind.")
    reason = await _explain_source(node, definition, status, lookups)
    if lookups.advice is not None:
        return f"{reason} {describe(lookups.advice, 'A lookup table is behind, and the view does not wait for it.')}"
    return reason


async def _explain_source(node: NodeApi, definition: ViewDefinition, status: ViewStatus, lookups: LookupState) -> str:
    if status.lag_ms and lookups.limit_ms < TIMESTAMP_MS_MAX and status.lag_ms < MIRROR_BEHIND_MS:
        return "The materialized view follows the mirrors of its lookup tables, which report every few seconds."
    if status.lag_ms:
        return "The materialized view is computing the time that its source's watermark has passed."
    delay = f" Rows wait for another delay.ms={definition.delay_ms} of event time." if definition.delay_ms else ""
    return await explain_watermark(node, definition.source) + delay


def build_view_listing(rows: Sequence[dict[str, object]]) -> "pa.Table":
    import pyarrow as pa

    text, time, number = pa.string(), pa.timestamp("ms", "UTC"), pa.int64()
    columns = {
        "name": text,
        "source": text,
        "kind": text,
        "state": text,
        "complete_before": time,
        "lag_ms": number,
        "missed_count": number,
        "skipped_before": time,
        "error": text,
        "owner": text,
        "delay_ms": number,
        "definition": text,
        "waiting_for": text,
        "unmatched_count": number,
        "lookup_wait": text,
    }
    return pa.Table.from_pylist([*rows], pa.schema(columns))
