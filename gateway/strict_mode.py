"""Fails a query instead of returning a result that may be wrong or incomplete.

A client's choice of `strict`, or else the node's setting, selects one of three levels:

| `strict` | The query fails |
|---|---|
| None | if data is unavailable, or if `fails_by_default` holds for a warning |
| True | if data is unavailable, or if any warning affects the result |
| False | never |

The interface that serves a client applies the level. Materialized views and the reads between nodes never see it.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Sequence
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from msgspec.structs import replace

from query.batched_result import BatchedResult
from sharding.api.consistency import ConsistencyLevel, Freshness
from sharding.api.streams import ResultMetadata
from store.errors import InvalidQueryError, UnreliableResultError, add_override
from store.inspection.topic_warnings import TopicWarning
from store.inspection.verdicts import fails_by_default
from store.inspection.warning_codes import WarningCode

if TYPE_CHECKING:
    import pyarrow as pa

LISTED_GAPS_MAX: Final = 20


def parse_strict(text: str | None, *, default: bool | None) -> bool | None:
    """Parse a client's choice, which overrides the node's `default`. Raises: InvalidQueryError."""
    if text is None:
        return default
    if text.lower() not in {"true", "false"}:
        raise InvalidQueryError(f"strict: {text[:100]!r} must be true or false.")
    return text.lower() == "true"


class ResultPolicy(NamedTuple):
    """The level that applies to a query. `override` tells its client how to choose `strict=false`."""

    strict: bool | None
    override: str

    def check_warnings(self, warnings: Sequence[TopicWarning]) -> None:
        """Raise UnreliableResultError for the first warning that fails the query."""
        if self.strict is False:
            return
        for warning in warnings:
            is_error = warning.affects_result if self.strict else fails_by_default(warning)
            if is_error:
                message = add_override(_explain(warning), self.override)
                raise UnreliableResultError(message, warning.topic, warning.command, warning.code)

    def check_metadata(self, meta: ResultMetadata) -> None:
        """Raise UnreliableResultError if some data was unavailable, or if a warning fails the query."""
        if self.strict is False:
            return
        self._check_gaps(meta.freshness)
        self.check_warnings(meta.warnings)

    async def guard(self, result: BatchedResult) -> BatchedResult:
        """Close a result and raise UnreliableResultError, or return one that raises it for a late warning."""
        if self.strict is False:
            return result
        try:
            self.check_metadata(result.meta)
        except UnreliableResultError:
            await result.batches.aclose()
            raise
        return replace(result, batches=_CheckedBatches(result, self)) if result.may_warn_late else result

    def _check_gaps(self, freshness: Freshness) -> None:
        if freshness.missing_schemas:
            message = (
                f"Some writer schemas are unavailable ({_list_gaps(freshness.missing_schemas)}), so their records"
                " cannot be decoded. Retry when the schema registry serves them. To accept null attributes instead,"
                " add these ids to the topic's setting schema.ids.skipped."
            )
            code = WarningCode.MISSING_WRITER_SCHEMAS.text
            raise UnreliableResultError(add_override(message, self.override), code=code)
        # A snapshot lacks data only if its client has accepted that with `allow_partial`.
        if freshness.level is ConsistencyLevel.SNAPSHOT and not self.strict:
            return
        for kind, gaps in (("partitions", freshness.missing_partitions), ("splits", freshness.incomplete_splits)):
            if gaps:
                message = (
                    f"Some {kind} are unavailable ({_list_gaps(gaps)}), so the result would lack their records. Retry"
                    " when their nodes are back."
                )
                raise UnreliableResultError(add_override(message, self.override))


def _explain(warning: TopicWarning) -> str:
    """Return a warning's message, and how to see its example. No fault of a value fails a query of `_value`."""
    if warning.offset < 0:
        return warning.message
    condition = f"_partition = {warning.partition} and _offset = {warning.offset}"
    return f"{warning.message}\nTo see that record, select _value where {condition}."


def _list_gaps(gaps: Sequence[int | str]) -> str:
    return ", ".join(map(str, gaps[:LISTED_GAPS_MAX]))


class _CheckedBatches(AsyncGenerator["pa.RecordBatch"]):
    """Unlike a generator function, this closes its source even if it has not started."""

    def __init__(self, result: BatchedResult, policy: ResultPolicy) -> None:
        self._result = result
        self._policy = policy

    async def asend(self, value: None) -> pa.RecordBatch:
        try:
            batch = await self._result.batches.asend(value)
        except StopAsyncIteration:
            self._policy.check_warnings(self._result.list_late_warnings())
            raise
        # The client may stop before the end, so a batch that a warning may concern is never handed out.
        self._policy.check_warnings(self._result.list_late_warnings())
        return batch

    async def athrow(self, *error: Any) -> pa.RecordBatch:  # noqa: ANN401 - as a generator has it
        return await self._result.batches.athrow(*error)

    async def aclose(self) -> None:
        await self._result.batches.aclose()
